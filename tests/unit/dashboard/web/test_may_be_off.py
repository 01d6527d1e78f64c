"""Tests for how the dashboard sets and shows that a node may be off."""

import asyncio
import re

import pytest

from tests.support.admin_browser import AdminBrowser
from tests.support.samples.clusters import build_cluster, build_node, build_node_names
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.servers.dashboard import DASHBOARD_PASSWORD, NOW
from thirdvote.api.shapes import Absent, KnownNode
from thirdvote.arbitrator.clusters.metadata_file import NOT_SAVED_YET_TEXT
from thirdvote.dashboard.access.credentials import create_write_token
from thirdvote.dashboard.state.arbitrator_client import AsyncControlClient
from thirdvote.dashboard.state.store import Store
from thirdvote.dashboard.web import actions
from thirdvote.dashboard.web.badge import draw_cluster
from thirdvote.errors import UserError
from thirdvote.explain.health.cluster_health import is_off_as_planned

SHUT_DOWN = KnownNode(node=2, ending="stopped", stopped_cleanly=True)
PAGE = "/clusters/office"


@pytest.fixture
def admin(tmp_path, monkeypatch):
    """A dashboard whose only cluster runs without node 2, which was shut down."""

    async def respond(self, request):
        if request["command"] != "may-be-off":
            raise UserError("the arbitrator does not answer", "see its log")
        if not request["allowed"]:
            return {"may_be_off": []}
        limit = {"node": request["node"], "for_s": request["for_s"]}
        return {"may_be_off": [request["node"]], "off_limits": [limit] if limit["for_s"] else []}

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
    assert before.count('name="allowed"') == 3
    assert 'aria-label="Shutdown alert: on, for node 2"' in before
    assert before.count("failed reboots of node 2 then send no alert") == 2

    page = submit(admin, allowed="on")
    assert 'class="banner off"' in page
    assert 'class="moon"' in page
    assert "Node 2 can now be shut down without an alert" in page
    assert "failed reboots of node 2 send no alert" in page
    assert page.count("to be off</button>") == 1
    assert "are online" not in page + admin.browser.get("/").text

    page = submit(admin)
    assert 'class="banner odd"' in page
    assert 'class="moon"' not in page
    assert "Node 2 must be on" in page


def test_form_sets_and_removes_a_limit(admin):
    page = submit(admin, allowed="on", for_s="5400")
    assert "Node 2 can now be shut down without an alert for up to 1 h 30 min" in page
    assert "Shutdown alert: after 1 h 30 min" in page
    assert '<option value="5400" selected>' in page

    assert "Shutdown alert: off" in submit(admin, allowed="on", for_s="")


def read_steps(page):
    return re.search('<ol class="steps".*?</ol>', page, re.DOTALL)[0]


def test_first_night_has_at_most_85_words_of_steps(admin):
    """Commands are copied rather than read, so they do not count, and nor does a menu."""
    live_state = admin.dashboard.context.live_state
    live_state.set_node_names("office", build_node_names("pve1", "pve2"))
    steps = read_steps(admin.browser.get(PAGE).text)
    text = re.sub(r'(?s)<div class="command">.*?</div>|<select.*?</select>|<.*?>', " ", steps)

    assert "unreplicated changes" in text
    assert len(text.split()) <= 85


def test_first_night_needs_a_login_and_one_button(admin):
    admin.browser.cookies.clear()
    steps = read_steps(admin.browser.get(PAGE).text)
    assert "<form" not in steps
    assert f'href="/login?next={PAGE}"' in steps

    page = admin.browser.post("/login", data={"password": DASHBOARD_PASSWORD, "next": PAGE}).text
    fields = dict(re.findall(r'name="(\w+)" value="(.*?)"', read_steps(page)))
    page = admin.browser.post("/act/may-be-off", data=fields).text

    assert 'class="banner off"' in page
    assert "What to do now" not in page


def test_form_and_api_pass_on_the_warning(admin, tmp_path, monkeypatch):
    response = {"may_be_off": [2], "warnings": ["the others lose quorum"], "off_limits": []}

    async def respond(self, request):
        return response

    monkeypatch.setattr(AsyncControlClient, "request", respond)
    assert "The others lose quorum" in submit(admin, allowed="on")
    headers = {"Authorization": f"Bearer {create_write_token(tmp_path)}"}
    answer = admin.browser.post(f"/api/v1{PAGE}/may-be-off", json={"node": 2}, headers=headers)
    assert answer.json() == response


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
    assert response.json() == {"may_be_off": [2], "warnings": [], "off_limits": []}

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
    assert 'aria-label="Shutdown alert: off, for node 2"' in admin.browser.get(PAGE).text


@pytest.mark.parametrize(
    ("action", "fields"), [("may-be-off", {"allowed": "on"}), ("name-node", {"name": "pve2"})]
)
def test_form_reports_a_change_that_is_not_saved_yet(admin, monkeypatch, action, fields):
    async def respond(self, request):
        return {"may_be_off": [2], "names": [], "warnings": [NOT_SAVED_YET_TEXT]}

    async def stall(self, cluster, names):
        await asyncio.sleep(WAIT_TIMEOUT_S)
        pytest.fail("the form has waited for the history")

    monkeypatch.setattr(AsyncControlClient, "request", respond)
    monkeypatch.setattr(Store, "set_node_names", stall)
    monkeypatch.setattr(actions, "STORE_TIMEOUT_S", 0.0)
    form = {"csrf": admin.csrf, "next": PAGE, "cluster": "office", "node": "2", **fields}

    page = admin.browser.post(f"/act/{action}", data=form).text

    assert "The change applies, but is not saved yet" in page
    assert "The name is saved" not in page
