"""Home Assistant shows the same condition as the dashboard and the commands."""

import json
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from hypothesis import given

from tests.support.samples.cluster_health import (
    TIMESTAMP,
    connected_clusters,
    offline_clusters,
)
from tests.support.samples.clusters import build_checked_cluster, build_degraded_cluster, build_view
from tests.support.samples.problems import STATUS_BY_FINDING
from thirdvote.api.codec import from_json
from thirdvote.api.shapes import Cluster, ClusterView, Status
from thirdvote.explain.advice.steps import format_short_paragraph
from thirdvote.explain.health.arbitrator_health import find_problems
from thirdvote.explain.health.cluster_health import (
    assess_cluster,
    assess_offline_cluster,
)
from thirdvote.explain.health.guests import summarize_obstacles
from thirdvote.extras.mqtt.messages import (
    MAX_STATE_LENGTH,
    build_arbitrator_state,
    build_cluster_state,
    truncate_state,
)


@given(connected_clusters() | offline_clusters)
def test_cluster_values_match_its_condition(cluster):
    is_connected = isinstance(cluster, Cluster)
    health = assess_cluster(cluster) if is_connected else assess_offline_cluster(cluster)
    view = ClusterView(
        name="office",
        condition=health,
        seen_at=TIMESTAMP,
        cluster=cluster if is_connected else None,
    )
    has_problem = bool(health.warning or health.problems)

    values = json.loads(build_cluster_state(view))
    assert values["condition"] == truncate_state(health.sentence)
    assert values["to-do"] == (format_short_paragraph(health.steps, MAX_STATE_LENGTH) or "nothing")
    assert values["problem"] == ("ON" if has_problem else "OFF")


def read_to_do(view):
    return json.loads(build_cluster_state(view))["to-do"]


def test_to_do_names_an_obstacle_and_its_remedy():
    to_do = read_to_do(build_view(build_checked_cluster("vm:100=disk ct:101=ok")))

    assert to_do.startswith("VM 100 would stay down")
    assert "`thirdvote-cluster check`" in to_do
    assert read_to_do(build_view(build_checked_cluster("vm:100=ok"))) == "nothing"


def test_to_do_keeps_only_the_remedy_of_many_obstacles():
    view = build_view(build_checked_cluster("vm:100=disk vm:101=iso vm:102=old vm:103=ha"))

    assert read_to_do(view) == summarize_obstacles(view).hint


def test_to_do_prefers_an_outage_to_an_obstacle():
    outage = build_view(build_degraded_cluster())
    obstructed = replace(outage, cluster=build_checked_cluster("vm:100=disk"))

    assert read_to_do(obstructed) == format_short_paragraph(
        outage.condition.steps, MAX_STATE_LENGTH
    )


def test_to_do_names_an_obstacle_while_a_node_may_be_off():
    view = build_view(build_checked_cluster("vm:100=disk"))
    alone = build_view(build_degraded_cluster()).condition
    view = replace(view, condition=replace(alone, steps=()))

    assert read_to_do(view) == summarize_obstacles(view).sentence


@pytest.mark.parametrize("kind", STATUS_BY_FINDING)
def test_arbitrator_values_match_its_problem(kind):
    status = STATUS_BY_FINDING[kind]
    (problem,) = find_problems(status)
    parsed_status = from_json(Status, status)

    values = json.loads(
        build_arbitrator_state(parsed_status, [problem], datetime(2026, 12, 20, tzinfo=UTC))
    )
    expected = {
        "problem": "ON",
        "condition": truncate_state(problem.sentence),
        "to-do": problem.hint or "nothing",
    }
    assert expected.items() <= values.items()
