"""Tests for the Prometheus metrics."""

from __future__ import annotations

import math
import re
from dataclasses import replace

import pytest
from prometheus_client.openmetrics.parser import text_string_to_metric_families as read_openmetrics
from prometheus_client.parser import text_string_to_metric_families as read_text
from starlette.testclient import TestClient

from tests.style.tree import ROOT
from tests.support.samples.clusters import (
    REJECTED_NODE,
    UNAUTHENTICATED_PEERS,
    build_cluster,
    build_degraded_cluster,
    build_node_names,
    build_split_cluster,
    build_stale_waiting_cluster,
)
from tests.support.samples.groups import with_third_arbitrator
from tests.support.servers.dashboard import NOW, STATUS, create_dashboard
from tests.support.servers.dashboard_with_samples import parse_reason_code
from thirdvote.api.shapes import (
    Absent,
    Bounds,
    Certificate,
    Certificates,
    Event,
    Ledger,
    Level,
    OwnCertificate,
)
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.dashboard.state.event_counters import EventCounters
from thirdvote.dashboard.state.live_state import LiveState
from thirdvote.dashboard.web.app import make_app
from thirdvote.dashboard.web.metrics import (
    arbitrator_metrics,
    certificate_metric,
    cluster_metrics,
    event_metrics_since_start,
)

OPENMETRICS = "application/openmetrics-text"

# 2026-01-31 12:00 UTC
NOON_UNIX_TIME = 1_769_860_800


def emit_event(live_state, event, second=0, text="", cluster="web", why=None):
    time = f"2026-01-31T12:00:{second:02}.000+00:00"
    live_state.publish_event(
        Event(
            id=1,
            time=time,
            level=Level.INFO,
            event=event,
            text=text,
            cluster=cluster,
            why=why or parse_reason_code(event, text),
        )
    )


def counter_values(counters):
    """Return the values of the unlabelled counters, by name without the common prefix."""
    all_samples = [
        sample for metric in event_metrics_since_start(counters) for sample in metric.samples
    ]
    return {
        sample.name.removeprefix("thirdvote_"): sample.value
        for sample in all_samples
        if not sample.labels
    }


@pytest.mark.parametrize(
    ("accept", "content_type", "parse"),
    [("", "text/plain", read_text), (OPENMETRICS, OPENMETRICS, read_openmetrics)],
    ids=["Prometheus", "OpenMetrics"],
)
def test_format_follows_accept_header(tmp_path, accept, content_type, parse):
    name = 'a "b" \\\\ c'
    client = TestClient(make_app(create_dashboard(tmp_path, build_cluster(name=name)).context))

    response = client.get("/metrics", headers={"Accept": accept})

    assert response.headers["Content-Type"].startswith(content_type)
    metrics = {metric.name: metric for metric in parse(response.text)}
    (health,) = metrics["thirdvote_cluster_health"].samples
    assert health.labels == {"cluster": name}
    assert "_created" not in response.text


def test_cluster_limit_is_a_query_parameter(tmp_path):
    client = TestClient(make_app(create_dashboard(tmp_path).context))
    assert "thirdvote_clusters_left_out 2.0" in client.get("/metrics?clusters=1").text
    assert client.get("/metrics?clusters=99999").status_code == 400


def test_wait_lasts_from_the_decision_to_the_vote():
    live_state = LiveState()
    counters = EventCounters(live_state)
    emit_event(live_state, "decided")
    emit_event(live_state, "held-back", second=1)
    emit_event(live_state, "vote-sent", second=2, text="no vote: the other side has it")
    emit_event(live_state, "held-back", second=3)
    emit_event(live_state, "vote-sent", second=9, text="vote: node 1 is alone here")
    emit_event(
        live_state, "vote-sent", second=10, text="vote: its partition has 2 of 2 configured nodes"
    )
    values = counter_values(counters)

    assert values["decisions_total"] == 1
    assert values["handover_wait_seconds_count"] == 1
    assert values["handover_wait_seconds_sum"] == 8


def test_wait_without_a_vote_is_not_counted():
    live_state = LiveState()
    counters = EventCounters(live_state)
    live_state.set_cluster("web", build_cluster(name="web", waiting="for node 1"), NOW)
    emit_event(live_state, "held-back")
    for handover in ("safe", "fast"):
        live_state.set_cluster("web", build_cluster(name="web", handover=handover), NOW)
    emit_event(
        live_state, "vote-sent", second=50, text="vote: its partition has 2 of 2 configured nodes"
    )

    assert counter_values(counters)["handover_wait_seconds_count"] == 0
    assert counters._waiting_since == {}


def test_round_trips_are_counted():
    live_state = LiveState()
    counters = EventCounters(live_state)
    live_state.set_cluster("web", build_cluster(name="web"), NOW)
    values = counter_values(counters)

    assert values["round_trip_seconds_count"] == 2
    assert round(values["round_trip_seconds_sum"], 6) == 0.0024


def sample_values(metrics):
    """Return the values by name, or by (name, *labels) for samples that have labels."""
    values = {}
    for metric in metrics:
        for sample in metric.samples:
            key = (sample.name, *sample.labels.values()) if sample.labels else sample.name
            values[key] = sample.value
    return values


def test_refusals_are_counted_by_the_arbitrator():
    status = replace(STATUS, refused_connections=3, tls_failures=2)
    values = sample_values(arbitrator_metrics(status, problem_count=0))

    assert values["thirdvote_refused_connections_total"] == 3
    assert values["thirdvote_tls_failures_total"] == 2


def cluster_samples(*clusters, limit=1_000):
    live_state = LiveState()
    live_state.set_clusters(clusters, NOW)
    return sample_values(cluster_metrics([*live_state.clusters.values()], limit))


@pytest.mark.parametrize(
    "metric", ["thirdvote_node_connected", "thirdvote_node_member", "thirdvote_node_vote"]
)
def test_lost_node_has_the_value_0(metric):
    values = cluster_samples(build_degraded_cluster())

    assert values[metric, "office", "1"] == 1
    assert values[metric, "office", "2"] == 0


def test_lost_node_has_no_round_trip():
    values = cluster_samples(build_degraded_cluster())
    assert ("thirdvote_node_round_trip_seconds", "office", "2") not in values


def test_last_node_is_no_member_after_it_fails():
    live_state = LiveState()
    offline = Absent(name="office", nodes=(1, 2), last=(1,), needed_vote=True, expected_votes=3)
    live_state.set_clusters([], NOW, [offline])

    values = sample_values(cluster_metrics([*live_state.clusters.values()], 10))

    assert values["thirdvote_node_member", "office", "1"] == 0


def test_offline_cluster_has_the_value_0():
    live_state = LiveState()
    live_state.set_clusters([build_cluster()], NOW)
    live_state.set_clusters([], NOW)

    values = sample_values(cluster_metrics([*live_state.clusters.values()], 10))

    assert values["thirdvote_cluster_health", "office"] == 0
    assert values["thirdvote_cluster_quorate", "office"] == 0
    assert values["thirdvote_node_connected", "office", "1"] == 0
    assert values["thirdvote_node_connected", "office", "2"] == 0


@pytest.mark.parametrize(
    ("cluster", "expected"),
    [
        (build_degraded_cluster(), 0),
        (build_degraded_cluster(released=(2,)), 1),
        (build_degraded_cluster(released=(2,), marked=True), 0),
        (build_stale_waiting_cluster(), 1),
    ],
    ids=["lost", "stale", "marked", "unguarded"],
)
def test_guests_are_at_risk_during_a_warning(cluster, expected):
    assert cluster_samples(cluster)["thirdvote_cluster_guests_at_risk", "office"] == expected


def test_node_names_are_a_separate_metric():
    name = 'the "old" one\\'

    cluster = build_degraded_cluster(names=build_node_names(None, name))
    values = cluster_samples(cluster)

    assert values["thirdvote_node_info", "office", "1", "node 1"] == 1
    assert values["thirdvote_node_info", "office", "2", name] == 1
    assert values["thirdvote_node_connected", "office", "2"] == 0


def test_split_cluster_metrics():
    bounds = Bounds(handover_s=None, overlap_s=0.0, advice="")
    values = cluster_samples(build_split_cluster(waiting="for node 1", bounds=bounds))
    assert values["thirdvote_cluster_partitions", "office"] == 2
    assert values["thirdvote_cluster_vote_waits", "office"] == 1
    assert values["thirdvote_cluster_handover_limit_seconds", "office"] == math.inf
    assert [values["thirdvote_node_vote", "office", node] for node in "12"] == [1, 0]


def test_clusters_beyond_the_limit_are_counted():
    clusters = [build_cluster(name=name) for name in "abcd"]

    values = cluster_samples(*clusters, limit=3)

    assert values["thirdvote_clusters_left_out"] == 1
    assert values["thirdvote_clusters", "good"] == 4
    listed = [name for name in "abcd" if ("thirdvote_node_vote", name, "1") in values]
    assert listed == ["a", "b", "c"]


def test_arbitrator_metrics():
    certificate = OwnCertificate(subject="a", valid_until="2026-01-31T12:00:00+00:00")
    ledger = Ledger(
        state="failing", problem="full", hint=None, records=3, commits=12, last_commit_ms=0.6
    )
    refused = (REJECTED_NODE, replace(REJECTED_NODE, way="enrolment"))
    status = replace(
        STATUS,
        ledger=ledger,
        certificates=Certificates(server=certificate),
        refused=refused,
        strangers=UNAUTHENTICATED_PEERS,
    )
    values = sample_values(arbitrator_metrics(status, problem_count=0))

    assert values["thirdvote_arbitrator_up"] == 1
    assert values["thirdvote_ledger_ok"] == 0
    assert values["thirdvote_refused_nodes"] == 1
    assert values["thirdvote_ledger_last_commit_seconds"] == pytest.approx(0.0006)
    assert values["thirdvote_server_certificate_end_time_seconds"] == NOON_UNIX_TIME
    assert "thirdvote_authority_end_time_seconds" not in values
    assert sample_values(arbitrator_metrics(None, problem_count=0)) == {
        "thirdvote_arbitrator_up": 0
    }


def test_certificate_metrics_cover_only_listed_clusters():
    fields = {
        "subject": "a",
        "authority": "b",
        "serial_number": "1",
        "fingerprint_sha256": "0",
        "valid_from": NOW,
    }
    certificates = [
        Certificate(cluster=name, node=1, valid_until="2026-01-31T12:00:00+00:00", **fields)
        for name in (None, "a", "b")
    ]
    values = sample_values([certificate_metric(certificates, frozenset("a"))])
    assert values == {("thirdvote_node_certificate_end_time_seconds", "a", "1"): NOON_UNIX_TIME}


METRIC = re.compile(r"\b(?:thirdvote|process)_[a-z_]+[a-z]\b")


@pytest.fixture(scope="module")
def names(tmp_path_factory):
    """Return the names of all series and histograms."""
    dashboard = create_dashboard(tmp_path_factory.mktemp("names"))
    certificate = OwnCertificate(subject="CN=a", valid_until=NOW)
    dashboard.context.live_state.set_status(
        to_json(
            replace(
                STATUS,
                certificates=Certificates(server=certificate, authority=certificate),
                group=with_third_arbitrator(),
            )
        )
    )
    families = list(read_text(TestClient(make_app(dashboard.context)).get("/metrics").text))
    without_samples = {
        family.name for family in families if family.type == "histogram" or not family.samples
    }
    return without_samples | {sample.name for family in families for sample in family.samples}


@pytest.mark.parametrize(
    "path", ["packaging/grafana/thirdvote.json", "packaging/prometheus/thirdvote.rules.yaml"]
)
def test_metrics_used_by_packaged_files_exist(path, names):
    used_names = set(METRIC.findall((ROOT / path).read_text(encoding="utf-8")))
    assert len(used_names) > 8
    assert used_names - names - {"thirdvote_arbitrator_process"} == set()


def test_group_metrics():
    values = sample_values(
        arbitrator_metrics(replace(STATUS, group=with_third_arbitrator()), problem_count=0)
    )

    assert values["thirdvote_group_leads"] == 1
    assert values["thirdvote_group_term"] == 12
    assert values["thirdvote_group_etcd_ok"] == 1
    assert values["thirdvote_group_members", "leads"] == 1
    assert values["thirdvote_group_members", "stands_by"] == 1
    assert values["thirdvote_group_members", "gone"] == 1
    assert values["thirdvote_group_members", "stopped"] == 0
