"""Home Assistant shows the same condition as the dashboard and the commands."""

import json
from datetime import UTC, datetime

import pytest
from hypothesis import given

from tests.support.samples.cluster_health import (
    TIMESTAMP,
    connected_clusters,
    offline_clusters,
)
from tests.support.samples.problems import STATUS_BY_FINDING
from thirdvote.api.codec import from_json
from thirdvote.api.shapes import Cluster, ClusterView, Status
from thirdvote.explain.arbitrator_health import find_problems
from thirdvote.explain.cluster_health import (
    assess_cluster,
    assess_offline_cluster,
)
from thirdvote.explain.steps import format_short_paragraph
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
