"""Tests for the commands and forms in the card "What to do now"."""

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
    build_node_names,
    build_stale_waiting_cluster,
)
from tests.support.servers.dashboard import NOW, create_dashboard, log_in
from thirdvote.core.model.node_names import SOURCE_DNS
from thirdvote.dashboard.state.arbitrator_client import ArbitratorClient
from thirdvote.dashboard.web.app import make_app

on_both_pages = pytest.mark.parametrize("path", ["/", "/clusters/office"])


@pytest.fixture(autouse=True)
def released(monkeypatch):
    """Fake the arbitrator, and return the list of the nodes that it has released."""
    nodes = []

    async def request(self, message):
        nodes.extend(message.get("node", ()))
        return await fake_release_request(self, message)

    monkeypatch.setattr(ArbitratorClient, "request", request)
    return nodes


def build_waiting_cluster(**overrides):
    """Return a cluster without HA guests whose vote waits for node 1."""
    holder = replace(LAST_QUORATE_HOLDER, why="silent")
    node = build_node(2, [2], has_vote=False, quorate=False)
    return build_cluster(node, holders=(holder,), **overrides)


def open_browser(tmp_path, cluster):
    dashboard = create_dashboard(tmp_path, cluster)
    return TestClient(make_app(dashboard.context), headers={"Accept": "text/html"}), dashboard


def get_card(browser, path):
    """Return the HTML of the card."""
    rest = html.unescape(browser.get(path).text).partition("What to do now")[2]
    return rest.partition("</section>")[0]


@on_both_pages
def test_release_command_becomes_a_form_after_login(tmp_path, path):
    browser, dashboard = open_browser(tmp_path, build_waiting_cluster())
    card = get_card(browser, path)
    assert "thirdvote release office</pre>" in card
    assert f'<a href="/login?next={path}">log in</a>' in card
    assert "/act/release" not in card

    log_in(browser, dashboard)
    card = get_card(browser, path)
    assert "both sides may write to shared storage" in card
    assert f'name="seen_at" value="{NOW}"' in card
    assert f'name="next" value="{path}"' in card
    assert "</pre>" not in card
    assert browser.get(path).text.count("/act/release") == 1


def test_takeover_command_replaces_the_release_form(tmp_path):
    cluster = build_stale_waiting_cluster(times=BOOT_GUARD_TIMEOUTS)
    browser, dashboard = open_browser(tmp_path, cluster)
    log_in(browser, dashboard)

    before, _ = get_card(browser, "/").split("thirdvote-take-over</pre>")
    assert "You lose all changes" in before
    assert "/act/release" not in browser.get("/").text


NAMES = build_node_names("pve1", "pve2")
DNS_NAMES = tuple(replace(name, source=SOURCE_DNS) for name in NAMES)


@pytest.mark.parametrize(
    ("names", "right", "wrong"), [(NAMES, "pve1", "1"), (DNS_NAMES, "1", "pve1"), ((), "1", "2")]
)
@pytest.mark.sample("names2-1-2")
def test_release_needs_the_name_that_the_form_shows(tmp_path, released, names, right, wrong):
    browser, dashboard = open_browser(tmp_path, build_stale_waiting_cluster(names=names))
    form = {"csrf": log_in(browser, dashboard), "cluster": "office", "node": "1"}
    before, _ = get_card(browser, "/").split(f"Type <strong>{right}</strong>")
    assert "You lose all changes" in before

    for fields in ({}, {"confirmation": wrong}, {"confirmation": right, "node": ["1", "2"]}):
        assert "Nothing was changed" in browser.post("/act/release", data=form | fields).text
    assert released == []

    result = browser.post("/act/release", data=form | {"confirmation": f"{right} "})
    assert released == [1]
    assert "is released.</strong> Before you start or reconnect" in " ".join(result.text.split())


def test_name_is_typed_as_a_browser_displays_it(tmp_path, released):
    cluster = build_waiting_cluster(names=build_node_names("old  server", "pve2"))
    browser, dashboard = open_browser(tmp_path, cluster)
    form = {"csrf": log_in(browser, dashboard), "cluster": "office", "node": "1"}
    browser.post("/act/release", data=form | {"confirmation": "old server"})
    assert released == [1]


def test_only_the_arbitrators_commands_use_docker(tmp_path, monkeypatch):
    target = "thirdvote.dashboard.web.pages.advice.format_host_command"
    monkeypatch.setattr(target, lambda line, name: f"{name} {line}")
    monkeypatch.setenv("ARBITRATOR_CONTAINER", "qdevice")
    browser, dashboard = open_browser(tmp_path, build_waiting_cluster())
    assert ">qdevice thirdvote release office</pre>" in get_card(browser, "/")

    dashboard.context.live_state.set_cluster("office", build_degraded_cluster(), NOW)
    assert ">systemctl status corosync</pre>" in get_card(browser, "/")


def test_release_is_not_suggested_during_a_short_wait(tmp_path):
    cluster = build_waiting_cluster(waiting="for node 1", waiting_until=NOW, waiting_s=5.0)
    browser, dashboard = open_browser(tmp_path, cluster)
    log_in(browser, dashboard)

    advice, fold = get_card(browser, "/").split("<details")
    assert "/act/release" not in advice
    assert "/act/release" in fold


def test_cluster_name_cannot_change_the_command(tmp_path):
    browser, _ = open_browser(tmp_path, build_waiting_cluster(name="a`; `thirdvote release b"))
    assert ">thirdvote release 'a`; `thirdvote release b'</pre>" in get_card(browser, "/")


def build_cluster_with_several_waiting_nodes():
    """Return a Proxmox VE cluster whose nodes 2 and 3 wait for node 1."""
    nodes = [build_node(node_id, [2, 3], has_vote=False, quorate=False) for node_id in (2, 3)]
    return replace(build_stale_waiting_cluster(times=BOOT_GUARD_TIMEOUTS), nodes=tuple(nodes))


def build_split_cluster_without_ledger():
    """Return a split Proxmox VE cluster in which either node may have had quorum last."""
    nodes = [
        build_node(node_id, [node_id], f"{node_id}.b", has_vote=False, quorate=False)
        for node_id in (1, 2)
    ]
    holders = [replace(LAST_QUORATE_HOLDER, node=node_id, connected=True) for node_id in (1, 2)]
    return build_cluster(*nodes, holders=tuple(holders), ha_guests="possible")


@pytest.mark.parametrize(
    ("cluster", "expected"),
    [
        (build_cluster_with_several_waiting_nodes(), "/act/release"),
        (build_split_cluster_without_ledger(), "thirdvote release office NODE</pre>"),
    ],
    ids=["several waiting", "no ledger"],
)
def test_release_remains_if_a_takeover_would_refuse(tmp_path, cluster, expected):
    browser, dashboard = open_browser(tmp_path, cluster)
    log_in(browser, dashboard)
    assert expected in get_card(browser, "/")


def test_card_links_to_what_the_page_shows_itself(tmp_path):
    browser, _ = open_browser(tmp_path, build_cluster(build_node(1), build_node(2, has_vote=False)))
    card = get_card(browser, "/")
    assert "thirdvote clusters" not in card
    assert 'href="#protocol"' in card
    assert 'id="protocol"' in browser.get("/").text
