"""Tests for the commands and forms in the box "What to do now"."""

import html
from dataclasses import replace

import pytest
from starlette.testclient import TestClient

from tests.support.fakes.dashboard_services import fake_release_request
from tests.support.samples.clusters import (
    BOOT_GUARD_TIMEOUTS,
    LAST_QUORATE_HOLDER,
    build_cluster,
    build_degraded_cluster,
    build_node,
    build_stale_waiting_cluster,
)
from tests.support.servers.dashboard import NOW, create_dashboard, log_in
from thirdvote.api.shapes import ClusterView
from thirdvote.common.explain.cluster_health import assess_cluster
from thirdvote.dashboard.app import make_app
from thirdvote.dashboard.arbitrator_client import ArbitratorClient
from thirdvote.dashboard.pages.cluster import find_confirmation_command

on_both_pages = pytest.mark.parametrize("path", ["/", "/clusters/office"])


@pytest.fixture(autouse=True)
def fake_arbitrator(monkeypatch):
    monkeypatch.setattr(ArbitratorClient, "request", fake_release_request)


def build_waiting_cluster(**overrides):
    """Return a cluster without HA guests whose vote waits for node 1."""
    holder = replace(LAST_QUORATE_HOLDER, why="silent")
    node = build_node(2, [2], has_vote=False, quorate=False)
    return build_cluster(node, holders=(holder,), **overrides)


def open_browser(tmp_path, cluster):
    dashboard = create_dashboard(tmp_path, cluster)
    return TestClient(make_app(dashboard.context), headers={"Accept": "text/html"}), dashboard


def get_box(browser, path):
    """Return the HTML from the box's heading to the next heading or diagram."""
    rest = html.unescape(browser.get(path).text).partition("What to do now")[2]
    return rest.partition("<svg")[0].partition("<h2")[0]


@on_both_pages
def test_release_command_becomes_a_form_after_login(tmp_path, path):
    browser, dashboard = open_browser(tmp_path, build_waiting_cluster())
    box = get_box(browser, path)
    assert "thirdvote release office</pre>" in box
    assert f'<a href="/login?next={path}">log in</a>' in box
    assert "/act/release" not in box

    log_in(browser, dashboard)
    box = get_box(browser, path)
    assert "Do this only if you know that this node is powered off" in box
    assert f'name="seen_at" value="{NOW}"' in box
    assert f'name="next" value="{path}"' in box
    assert "</pre>" not in box
    assert browser.get(path).text.count("/act/release") == 1


@on_both_pages
def test_takeover_command_comes_before_the_release_form(tmp_path, path):
    cluster = build_stale_waiting_cluster(times=BOOT_GUARD_TIMEOUTS)
    browser, dashboard = open_browser(tmp_path, cluster)
    assert "thirdvote-take-over</pre>" in get_box(browser, path)

    csrf = log_in(browser, dashboard)
    before, _, form = get_box(browser, path).partition("/act/release")
    assert "thirdvote-take-over</pre>" in before
    assert "You lose all changes" in form
    assert "It is safer to run <code>thirdvote-take-over</code> on node 2 instead." in form

    result = browser.post("/act/release", data={"csrf": csrf, "cluster": "office", "node": "1"})
    assert "you still have to run <code>thirdvote-take-over</code> on node 2." in result.text


def test_release_is_not_suggested_during_a_short_wait(tmp_path):
    cluster = build_waiting_cluster(waiting="for node 1", waiting_until=NOW, waiting_s=5.0)
    browser, dashboard = open_browser(tmp_path, cluster)
    log_in(browser, dashboard)

    assert "/act/release" not in browser.get("/").text
    advice, _, actions = browser.get("/clusters/office").text.partition('<h2 id="act">')
    assert "/act/release" not in advice
    assert "/act/release" in actions


def test_cluster_name_cannot_change_the_command(tmp_path):
    browser, _ = open_browser(tmp_path, build_waiting_cluster(name="a`; `thirdvote release b"))
    assert ">thirdvote release 'a`; `thirdvote release b'</pre>" in get_box(browser, "/")


def build_cluster_with_several_waiting_nodes():
    """Return a Proxmox VE cluster whose nodes 2 and 3 wait for node 1."""
    nodes = [build_node(node_id, [2, 3], has_vote=False, quorate=False) for node_id in (2, 3)]
    return replace(build_stale_waiting_cluster(), nodes=tuple(nodes))


def build_split_cluster_without_ledger():
    """Return a split Proxmox VE cluster in which either node may have had quorum last."""
    nodes = [
        build_node(node_id, [node_id], f"{node_id}.b", has_vote=False, quorate=False)
        for node_id in (1, 2)
    ]
    holders = [replace(LAST_QUORATE_HOLDER, node=node_id, connected=True) for node_id in (1, 2)]
    return build_cluster(*nodes, holders=tuple(holders), ha_guests="possible")


@pytest.mark.parametrize(
    ("cluster", "command"),
    [
        (build_waiting_cluster(), "thirdvote release office"),
        (build_cluster_with_several_waiting_nodes(), "thirdvote release office"),
        (build_split_cluster_without_ledger(), "thirdvote release office NODE"),
        (build_stale_waiting_cluster(), "thirdvote-take-over"),
        (build_degraded_cluster(released=(2,)), "thirdvote-take-over"),
        (build_degraded_cluster(), ""),
    ],
    ids=["lost holder", "several waiting", "no ledger", "one waiting", "unmarked", "no wait"],
)
def test_command_is_found_in_each_kind_of_advice(cluster, command):
    """The dashboard searches the advice for the command, so a rewording could hide the form."""
    view = ClusterView(
        name=cluster.name, condition=assess_cluster(cluster), seen_at=NOW, cluster=cluster
    )
    assert find_confirmation_command(view) == command
