"""Tests for how the dashboard sets and shows that a node may be off."""

import pytest

from tests.support.admin_browser import AdminBrowser
from tests.support.samples.clusters import build_cluster, build_node
from tests.support.servers.dashboard import NOW
from thirdvote.api.shapes import Absent, KnownNode
from thirdvote.dashboard.access.credentials import create_write_token
from thirdvote.dashboard.state.arbitrator_client import AsyncControlClient
from thirdvote.dashboard.web.badge import draw_cluster
from thirdvote.errors import UserError
from thirdvote.explain.cluster_health import is_off_as_planned

SHUT_DOWN = KnownNode(node=2, ending="stopped", stopped_cleanly=True)
PAGE = "/clusters/office"


@pytest.fixture
def admin(tmp_path, monkeypatch):
    """A dashboard whose only cluster runs without node 2, which was shut down."""

    async def respond(self, request):
        if request["command"] != "may-be-off":
            raise UserError("the arbitrator does not answer", "see its log")
        return {"may_be_off": [request["node"]] if request["allowed"] else []}

    monkeypatch.setattr(AsyncControlClient, "request", respond)
    admin = AdminBrowser(tmp_path)
    live_state = admin.dashboard.context.live_state
    live_state.clusters.clear()
    cluster = build_cluster(
        build_node(1, members=(1,)), unconnected=(SHUT_DOWN,), ha_guests="possible"
    )
    live_state.set_clusters([cluster], NOW)
    return admin


def submit(admin, **fields):
    form = {"csrf": admin.csrf, "next": PAGE, "cluster": "office", "node": "2", **fields}
    return admin.browser.post("/act/may-be-off", data=form).text


def test_form_turns_the_switch_on_and_off(admin):
    before = admin.browser.get(PAGE).text
    assert before.count('name="allowed"') == 2
    assert "fences itself" in before
    assert "only after a confirmation" in before
    warning = "node 2 does not come back from a reboot, you are not notified, and its HA guests"
    assert before.count(warning) == 1

    page = submit(admin, allowed="on")
    assert 'class="banner off"' in page
    assert 'class="moon"' in page
    # It is now also outside the fold.
    assert page.count(warning) == 2
    assert page.count('name="allowed"') == 1
    assert "are online" not in page + admin.browser.get("/").text

    page = submit(admin)
    assert 'class="banner odd"' in page
    assert 'class="moon"' not in page


def test_switches_lead_to_the_login_without_a_session(admin):
    submit(admin, allowed="on")
    admin.browser.cookies.clear()
    page = admin.browser.get(PAGE).text

    assert page.count(f'class="may-be-off no" href="/login?next={PAGE}"') == 1
    assert page.count(f'class="may-be-off yes" href="/login?next={PAGE}"') == 1


def test_form_needs_the_csrf_token(admin):
    submit(admin, allowed="on", csrf="")
    assert not admin.dashboard.context.live_state.clusters["office"].may_be_off


def test_api_call_reaches_badge_and_metrics(admin, tmp_path):
    headers = {"Authorization": f"Bearer {create_write_token(tmp_path)}"}
    response = admin.browser.post(f"/api/v1{PAGE}/may-be-off", json={"node": 2}, headers=headers)
    assert response.json() == {"may_be_off": [2]}

    metrics = admin.browser.get("/metrics", headers=headers).text
    assert 'thirdvote_node_planned_off{cluster="office",node="1"} 0' in metrics
    assert 'thirdvote_node_planned_off{cluster="office",node="2"} 1' in metrics
    badge = draw_cluster(admin.dashboard.context.live_state, "office", 0.0)
    assert "healthy" in badge
    assert "node 2 was shut down" in badge


@pytest.mark.parametrize(
    ("node", "value"), [(SHUT_DOWN, 1), (KnownNode(node=2, ending="silent"), 0)]
)
def test_metric_shows_a_shutdown_without_the_switch(admin, tmp_path, node, value):
    cluster = build_cluster(build_node(1, members=(1,)), unconnected=(node,))
    admin.dashboard.context.live_state.set_clusters([cluster], NOW)

    headers = {"Authorization": f"Bearer {create_write_token(tmp_path)}"}
    metrics = admin.browser.get("/metrics", headers=headers).text
    assert 'thirdvote_node_shut_down{cluster="office",node="1"} 0' in metrics
    assert f'thirdvote_node_shut_down{{cluster="office",node="2"}} {value}' in metrics


@pytest.mark.parametrize(("may_be_off", "is_planned"), [((1, 2), True), ((2,), False)])
def test_offline_cluster_keeps_its_switches(admin, may_be_off, is_planned):
    live_state = admin.dashboard.context.live_state
    offline = Absent(name="office", nodes=(1, 2), stopped=True, may_be_off=may_be_off)
    live_state.set_cluster("office", None, NOW, offline)

    assert is_off_as_planned(live_state.clusters["office"], 2) is is_planned
    assert 'aria-label="node 2 may be off: yes"' in admin.browser.get(PAGE).text
