"""Tests for actions through the API and through HTML forms, against a real arbitrator.

All tests share one arbitrator and one dashboard, so each test changes a different cluster. The
dashboard starts with the sample clusters of `create_dashboard`: "office" is healthy, "branch" is
split, and "attic" has lost node 2.
"""

from __future__ import annotations

from contextlib import contextmanager

import pytest

from tests.support.samples.clusters import build_degraded_cluster
from tests.support.servers.arbitrator_process import ring
from tests.support.servers.dashboard import NOW, log_in
from tests.support.servers.dashboard_actions import run_action_harness
from tests.support.waiting import poll_until
from thirdvote.api import operations
from thirdvote.api.shapes import OpenWindow, Release
from thirdvote.dashboard.web.actions import parse_form
from thirdvote.errors import UsageError


@pytest.fixture(scope="module")
def harness(tmp_path_factory):
    with run_action_harness(tmp_path_factory.mktemp("a"), enroll_ssh="off") as harness:
        yield harness


def join_both_nodes(harness, cluster, node1, node2):
    """Connect two nodes and wait until both have the vote."""
    for node_id, node in ((1, node1), (2, node2)):
        node.join(cluster.encode(), node_id, harness.arbitrator.client_context(cluster))
        node.send_node_lists(ring(1, 1), (1, 2), (1, 2))
    for node in (node1, node2):
        while type(node.receive()).__name__ != "VoteInfo":
            pass


@pytest.mark.parametrize(
    ("operation", "form", "arguments"),
    [
        pytest.param(
            operations.OPEN_WINDOW,
            {"cluster": [" web "], "for_s": ["60"], "replace": [""]},
            {"body": OpenWindow(cluster="web", for_s=60, replace=True)},
            id="text, number and checkbox",
        ),
        pytest.param(
            operations.OPEN_WINDOW,
            {"cluster": [""], "for_s": [""]},
            {"body": OpenWindow()},
            id="empty fields",
        ),
        pytest.param(
            operations.RELEASE,
            {"cluster": ["web"], "node": ["2", "", "3"]},
            {"cluster": "web", "body": Release(nodes=(2, 3))},
            id="repeated field",
        ),
        pytest.param(
            operations.CLOSE_WINDOWS, {"window": [""]}, {"window": None}, id="empty parameter"
        ),
    ],
)
def test_form_is_parsed_into_operation_arguments(operation, form, arguments):
    assert parse_form(operation, form) == arguments


def test_form_with_negative_number_is_rejected():
    with pytest.raises(UsageError, match="is not a number"):
        parse_form(operations.RELEASE, {"node": ["-1"]})


def test_form_without_required_field_is_rejected():
    with pytest.raises(UsageError, match="node is missing"):
        parse_form(operations.NAME_NODE, {"cluster": ["web"], "name": ["pve1"]})


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/clusters/nope/release", {"nodes": [2]}),
        ("/clusters/nope/names", {"node": 2, "name": "pve2"}),
        ("/clusters/nowhere/names", {"node": 1, "name": "x"}),
    ],
)
def test_unknown_cluster_is_not_found(harness, path, body):
    error = harness.call_api("POST", path, body, status=404)
    assert error["detail"] == "there is no such cluster"


def test_token_is_shown_but_not_logged(harness):
    created = harness.call_api("POST", "/enrolment/tokens", {"cluster": "web"})

    assert created["url"].startswith("https://127.0.0.1:")
    # The message may mention a token only where it names the principal and the action.
    remainder = (
        harness.last_log_message().replace("the token to act", "").replace("create a token", "")
    )
    assert "token" not in remainder


@pytest.mark.parametrize(
    "body", [None, {}, {"cluster": 1}, {"cluster": "web", "for_s": "long"}, [], "web"]
)
def test_invalid_body_hint_names_expected_model(harness, body):
    error = harness.call_api("POST", "/enrolment/tokens", body, status=400)
    assert "MakeToken" in error["hint"]


@contextmanager
def cluster_without_node_2(harness, name):
    """Connect a two-node cluster, disconnect node 2, and yield node 1."""
    with harness.arbitrator.node() as node1:
        with harness.arbitrator.node() as node2:
            join_both_nodes(harness, name, node1, node2)
        harness.arbitrator.wait_for_log(f'cluster "{name}" node 2', "left")
        node1.send_node_lists(ring(1, 2), (1, 2), (1,))
        harness.live_state.set_cluster(name, build_degraded_cluster(name=name), NOW)
        yield node1


def release_and_wait_for_vote(harness, name):
    """Release node 2, wait until node 1 has the vote, and return the API's response."""

    def node_1_has_vote():
        (node1,) = harness.arbitrator.clusters()[name]["nodes"]
        return node1["has_vote"]

    response = harness.call_api("POST", f"/clusters/{name}/release", {"nodes": [2]})
    poll_until(node_1_has_vote, "node 1 gets the vote")
    return response


def test_only_a_lost_node_can_be_released(harness):
    stale_request = {"nodes": [2], "seen_at": "2026-01-01T00:00:00+00:00"}
    path = "/clusters/shop/release"

    with cluster_without_node_2(harness, "shop"):
        no_node = harness.call_api("POST", path, {"nodes": []}, status=409)
        connected_node = harness.call_api("POST", path, {"nodes": [1]}, status=409)
        reconnected_node = harness.call_api("POST", path, stale_request, status=409)
        released = release_and_wait_for_vote(harness, "shop")

    assert no_node["detail"] == "no node is named"
    assert "is connected" in connected_node["detail"]
    assert "has connected again in the meantime" in reconnected_node["detail"]
    assert released == {"nodes": [2], "waiting_s": None, "to_do": ""}
    harness.arbitrator.wait_for_log(
        "a program with the token to act (testclient:50000), through user"
    )


def test_revocation_that_costs_quorum_needs_force(harness):
    with cluster_without_node_2(harness, "out") as node1:
        release_and_wait_for_vote(harness, "out")

        error = harness.call_api("POST", "/certificates/revoke", {"certificate": "out"}, status=409)
        assert "node 1 of out has quorum only with the arbitrator's vote" in error["detail"]

        # A token that replaces the certificate is rejected for the same reason.
        replacement = {"cluster": "out", "replace": True}
        error = harness.call_api("POST", "/enrolment/tokens", replacement, status=409)
        assert "quorum only" in error["detail"]

        forced = {"certificate": "out", "because": "sold", "force": True}
        result = harness.call_api("POST", "/certificates/revoke", forced)
        assert {certificate["cluster"] for certificate in result["revoked"]} == {"out"}
        assert result["ended"] == 1

        node1.wait_until_closed()


def test_locking_out_a_waiting_node_needs_force(harness):
    with cluster_without_node_2(harness, "wait") as node1:
        poll_until(
            lambda: not harness.arbitrator.clusters()["wait"]["nodes"][0]["has_vote"],
            "node 1 waits for the vote",
        )
        error = harness.call_api(
            "POST", "/certificates/revoke", {"certificate": "wait"}, status=409
        )
        assert "would be locked out" in error["detail"]

        harness.call_api("POST", "/enrolment/tokens", {"cluster": "wait", "replace": True})
        harness.call_api("POST", "/certificates/revoke", {"certificate": "wait", "force": True})
        node1.wait_until_closed()


def test_name_node_through_api(harness):
    """Name a node, try invalid names for the others, and then remove the name."""
    path = "/clusters/attic/names"

    result = harness.call_api("POST", path, {"node": 2, "name": " Büro 2 "})
    assert result["names"] == [{"node": 2, "name": "Büro 2", "source": "administrator"}]
    view = harness.live_state.clusters["attic"]
    assert view.condition.sentence == "Büro 2 is offline; node 1 keeps running"
    assert (
        harness.last_log_message() == "a program with the token to act asked to name a node: done"
    )

    for invalid_body, detail in (
        ({"node": 1, "name": "büro 2"}, "would both be called"),
        ({"node": 1, "name": "<b>"}, "this name cannot be used"),
        ({"node": 3, "name": "pve3"}, "the cluster has no node 3"),
    ):
        error = harness.call_api("POST", path, invalid_body, status=409)
        assert detail in error["detail"]

    # An empty name removes the name, even while the cluster is offline.
    harness.live_state.set_cluster("attic", None, NOW)
    result = harness.call_api("POST", path, {"node": 2, "name": ""})
    assert result == {"names": [], "warnings": []}
    assert harness.dashboard.context.history.node_names["attic"] == ()


def test_only_offline_cluster_can_be_removed(harness):
    error = harness.call_api("DELETE", "/clusters/office", status=409)
    assert "connected" in error["detail"]

    harness.live_state.set_cluster("office", None, NOW)
    result = harness.call_api("DELETE", "/clusters/office")
    assert result == {}
    assert "office" not in harness.live_state.clusters

    error = harness.call_api("DELETE", "/clusters/office", status=404)
    assert error["detail"] == "there is no such cluster"


def test_form_redirects_back_to_its_page(harness):
    csrf = log_in(harness.client, harness.dashboard)
    form = {"csrf": csrf, "cluster": "web", "next": "/enrol"}

    response = harness.client.post("/act/make-token", data=form, follow_redirects=False)

    assert response.status_code == 303
    assert response.headers["location"] == "/enrol"
    assert harness.last_log_message() == "admin asked to create a token for the cluster: done"


def test_form_without_csrf_token_is_rejected(harness):
    log_in(harness.client, harness.dashboard)
    response = harness.client.post("/act/make-token", data={"cluster": "web"})
    assert response.status_code == 403


def test_name_node_through_form(harness):
    csrf = log_in(harness.client, harness.dashboard)
    form = {"csrf": csrf, "cluster": "branch", "node": "1", "next": "/clusters/branch"}

    response = harness.client.post(
        "/act/name-node", data={**form, "name": "pve1"}, headers={"Accept": "text/html"}
    )
    assert "The name is saved." in response.text
    assert "pve1 keeps running." in response.text

    forged = harness.client.post("/act/name-node", data={**form, "csrf": "", "name": "pve2"})
    assert forged.status_code == 403
