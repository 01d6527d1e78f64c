"""Tests for the read-only part of the HTTP API, and for how it parses parameters.

Unless a test passes its own clusters, `create_dashboard` has three, one of which is "office".
"""

from __future__ import annotations

from dataclasses import replace
from urllib.parse import quote

import pytest
from starlette.testclient import TestClient

from tests.support.ports import free_port
from tests.support.samples.clusters import build_cluster, build_split_cluster
from tests.support.servers.arbitrator_process import arbitrator_process
from tests.support.servers.dashboard import FakeHistoryStore, create_dashboard
from thirdvote.api.operations import CLUSTER, CLUSTERS, EVENTS, STREAM
from thirdvote.api.shapes import Absent, Event, Health, Level
from thirdvote.dashboard.access.credentials import create_write_token
from thirdvote.dashboard.web.api import parse_arguments
from thirdvote.dashboard.web.app import make_app
from thirdvote.errors import UsageError
from thirdvote.types import ClusterName, format_cluster_name

UNUSUAL_NAMES = [
    "a/b",
    "a",
    "a/plan",
    "%2F",
    "..",
    ".",
    r"\x2e",
    "<script>alert(1)</script>",
    "née \u202e\n?#&",
    " ",
    "x" * 65_000,
    "\udcff",
]


def cluster_names(page):
    return [view["name"] for view in page["clusters"]]


def event_ids(page):
    return [event["id"] for event in page["events"]]


def make_client(directory, *clusters, history=None):
    return TestClient(make_app(create_dashboard(directory, *clusters, history=history).context))


def test_clusters_are_paginated_and_filtered(tmp_path):
    healthy = [build_cluster(name=name) for name in "abcd"]
    client = make_client(tmp_path, *healthy, build_split_cluster(name="e"))

    first = client.get("/api/v1/clusters?limit=3").json()
    second = client.get("/api/v1/clusters", params={"limit": 3, "after": first["next"]}).json()
    unhealthy = client.get("/api/v1/clusters?health=odd&health=bad").json()

    assert cluster_names(first) == ["a", "b", "c"]
    assert first["next"] == "c"
    assert cluster_names(second) == ["d", "e"]
    assert second["next"] is None
    assert cluster_names(unhealthy) == ["e"]


def test_status_is_503_without_arbitrator(tmp_path):
    dashboard = create_dashboard(tmp_path)
    client = TestClient(make_app(dashboard.context))
    assert client.get("/api/v1/status").json()["clusters"] == 3

    dashboard.context.live_state.set_status(None)
    response = client.get("/api/v1/status")
    assert response.status_code == 503
    assert response.headers["Content-Type"] == "application/problem+json"
    assert response.json() == {
        "type": "about:blank",
        "title": "Service Unavailable",
        "status": 503,
        "detail": "the arbitrator does not answer",
        "hint": "its log says why",
    }


def test_cluster_awaited_after_restart_is_listed(tmp_path):
    """If it were missing, an API client would assume that it is healthy or was removed."""
    dashboard = create_dashboard(tmp_path, build_cluster())
    live_state = dashboard.context.live_state
    client = TestClient(make_app(dashboard.context))
    live_state.set_clusters(
        [build_cluster()], "2026-01-31T12:00:00+00:00", [Absent(name="db", awaited=True)]
    )
    awaited, office = client.get("/api/v1/clusters").json()["clusters"]
    assert office["name"] == "office"
    assert office["condition"]["health"] == "good"
    assert awaited["name"] == "db"
    assert awaited["cluster"] is None
    assert awaited["condition"]["health"] == "odd"
    assert client.get("/api/v1/clusters/db").json() == awaited

    live_state.has_full_snapshot = False
    assert client.get("/api/v1/clusters").status_code == 503


@pytest.mark.slow
def test_cluster_with_unusual_name_is_reachable(tmp_path):
    names = [
        format_cluster_name(ClusterName(name.encode("utf-8", "surrogateescape")))
        for name in UNUSUAL_NAMES
    ]
    client = make_client(tmp_path, *(build_cluster(name=name) for name in names))
    for name in names:
        in_path = quote(name.replace(".", r"\x2e") if name in (".", "..") else name, safe="")
        assert client.get(f"/api/v1/clusters/{in_path}").json()["name"] == name
        assert client.get(f"/api/v1/clusters/{in_path}/plan").json()["setup"]["quorum"] == 2
        assert client.get(f"/api/v1/clusters/{in_path}/round-trips").json() == []


def test_disconnected_cluster_has_no_plan(tmp_path):
    dashboard = create_dashboard(tmp_path, build_cluster())
    dashboard.context.live_state.set_clusters([], "2026-01-31T12:00:05.000+00:00")
    client = TestClient(make_app(dashboard.context))
    assert client.get("/api/v1/clusters/office").json()["cluster"] is None

    error = client.get("/api/v1/clusters/office/plan").json()
    assert "no node of the cluster is connected" in error["detail"]


def test_events_are_filtered_by_query_parameters(tmp_path):
    stored_events = [
        Event(
            id=number,
            time=f"2026-01-31T12:00:0{number}.000+00:00",
            level=Level.INFO,
            event="joined",
            text="came",
            cluster="db",
            node=number,
        )
        for number in range(1, 6)
    ]
    client = make_client(tmp_path, history=FakeHistoryStore(stored_events))
    params: dict[str, str | int] = {
        "cluster": "db",
        "since": "2026-01-31T12:00:02Z",
        "event": "joined",
        "text": "CAME",
        "level": "info",
        "limit": 2,
    }

    first = client.get("/api/v1/events", params=params).json()
    second = client.get("/api/v1/events", params={**params, "before": 4}).json()
    of_node_1 = client.get("/api/v1/events?node=1").json()

    assert event_ids(first) == [5, 4]
    assert first["older"] == 4
    assert event_ids(second) == [3, 2]
    assert event_ids(of_node_1) == [1]


def test_matching_etag_returns_304(tmp_path):
    client = make_client(tmp_path)
    tag = client.get("/api/v1/clusters").headers["ETag"]
    cached = client.get("/api/v1/clusters", headers={"If-None-Match": tag})

    assert cached.status_code == 304
    assert cached.content == b""


@pytest.mark.parametrize(
    "path", ["/api/v1/clusters/nobody", "/api/v1/clusters/a/b", "/api/v1/dance", "/api/"]
)
def test_unknown_path_returns_problem_details(tmp_path, path):
    response = make_client(tmp_path).get(path)
    assert response.status_code == 404
    assert response.json()["title"] == "Not Found"


def test_wrong_method_lists_the_allowed_ones(tmp_path):
    client = make_client(tmp_path)
    headers = {"Authorization": f"Bearer {create_write_token(tmp_path)}"}

    response = client.put("/api/v1/clusters/office", headers=headers)

    assert response.status_code == 405
    assert response.headers["Allow"] == "DELETE, GET"
    assert response.json()["hint"] == "use DELETE, GET"


def test_invalid_limit_hint_gives_the_range(tmp_path):
    error = make_client(tmp_path).get("/api/v1/clusters?limit=many").json()
    assert error["hint"] == "it takes a number from 1 to 500"


def test_missing_parameters_have_defaults():
    arguments = parse_event_query()

    assert arguments["limit"] == 100
    assert arguments["level"] == Level.INFO
    assert arguments["event"] == ()
    assert arguments["cluster"] is None


def test_internal_error_details_are_only_logged(tmp_path, monkeypatch):
    dashboard = create_dashboard(tmp_path)

    def raise_error(*_):
        raise RuntimeError("a secret")

    monkeypatch.setattr(FakeHistoryStore, "events", raise_error)
    response = TestClient(make_app(dashboard.context)).get("/api/v1/events")
    assert response.status_code == 500
    assert "secret" not in response.text
    assert "a secret" in dashboard.events[-1]["text"]


@pytest.mark.slow
def test_certificates_and_enrolment_with_real_arbitrator(tmp_path):
    client = make_client(tmp_path / "data")
    assert client.get("/api/v1/certificates").json()["detail"] == "the arbitrator does not answer"
    assert str(tmp_path) not in client.get("/api/v1/enrolment").text

    with arbitrator_process(tmp_path, "--enroll-ssh", f"127.0.0.1:{free_port()}") as arbitrator:
        arbitrator.wait_for_log("enrolment: ", "127.0.0.1")
        context = create_dashboard(arbitrator.data).context
        settings = replace(context.settings, control=str(arbitrator.control_path))
        client = TestClient(make_app(replace(context, settings=settings)))
        assert client.get("/enrol", headers={"X-Refresh": "1"}).status_code == 204
        assert arbitrator.status()["enrolment"]["idle"], "a refresh must not start enrolment"
        assert "cannot be connected now" not in client.get("/enrol").text

        certificates, enrolment = (
            client.get(f"/api/v1/{endpoint}").json() for endpoint in ("certificates", "enrolment")
        )
    assert {certificate["subject"] for certificate in certificates} == {"Qnetd Server", "QNet CA"}
    assert enrolment["ssh"]["problem"] is None
    assert enrolment["ssh"]["windows"] == []
    assert enrolment["https"] is None


def parse_event_query(*query):
    return parse_arguments(EVENTS, {}, query, {})


def test_parameters_are_parsed_by_type():
    time = parse_event_query(("since", "2026-01-31t13:00:00+01:00"))
    repeated = parse_event_query(("event", "joined"), ("event", "vote-sent"))
    enum = parse_arguments(CLUSTERS, {}, [("health", "bad")], {})
    header = parse_arguments(STREAM, {}, [], {"Last-Event-ID": "7"})

    assert time["since"] == "2026-01-31T12:00:00.000+00:00"
    assert repeated["event"] == ("joined", "vote-sent")
    assert enum["health"] == (Health.BAD,)
    assert header["Last-Event-ID"] == "7"


@pytest.mark.parametrize(
    ("sent", "name"),
    [("a%2Fb%25", "a/b%"), ("%5Cx2e%5Cx2e", ".."), ("%5Cx2e", "."), ("%5C%5Cx2e", r"\\x2e")],
)
def test_names_in_the_path_are_decoded_once(sent, name):
    assert parse_arguments(CLUSTER, {"cluster": sent}, [], {}) == {"cluster": name}


@pytest.mark.parametrize(
    ("query", "hint"),
    [
        ([("limit", "0")], "a number from 1 to 1000"),
        ([("limit", "٣")], "a number from 1 to 1000"),
        ([("limit", "1"), ("limit", "2")], "give it once"),
        ([("level", "loud")], "debug, info, warning, error"),
        ([("since", "2026-01-31T12:00:00")], "with its offset"),
        ([("since", "0001-01-01T00:00:00+14:00")], "with its offset"),
        ([("event", "Joined!")], "lower-case letters"),
        ([("text", "")], "1 to 1000 characters"),
        ([("text", 1_001 * "x")], "1 to 1000 characters"),
        ([("mood", "good")], "cluster, node, since"),
    ],
)
def test_invalid_parameter_error_has_name_and_hint(query, hint):
    name, _value = query[0]
    with pytest.raises(UsageError, match=name) as raised:
        parse_event_query(*query)
    assert hint in (raised.value.hint or "")
