"""Tests for the Connect page, from its first button to the announcement of the vote."""

import html
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from starlette.testclient import TestClient

from tests.support.fakes.dashboard_services import FakeContainerEnrolment
from tests.support.samples.certificate_requests import make_issued_certificate
from tests.support.samples.clusters import build_cluster, build_node
from tests.support.servers.dashboard import NOW, create_dashboard, log_in
from thirdvote.certificates import inventory, paths
from thirdvote.dashboard.context import DashboardContext
from thirdvote.dashboard.web.app import make_app
from thirdvote.explain.phrases.node_commands import ADDRESS_PLACEHOLDER

CONNECTED = 'id="connected" role="status"'


@pytest.fixture(autouse=True)
def enrolment(monkeypatch):
    fake = FakeContainerEnrolment()
    monkeypatch.setattr(DashboardContext, "enrolment", fake)
    return fake


def open_enrolment(dashboard, host="192.0.2.20:5480"):
    """Log in, click "Show the command", and return the browser."""
    browser = TestClient(make_app(dashboard.context), headers={"Host": host})
    browser.post("/act/open-window", data={"csrf": log_in(browser, dashboard), "next": "/enrol"})
    return browser


def visit(browser):
    return html.unescape(browser.get("/enrol", headers={"Accept": "text/html"}).text)


def refresh(browser):
    return browser.get("/enrol", headers={"X-Refresh": "1"}).text


def connect(dashboard, *nodes, **overrides):
    cluster = build_cluster(*nodes, name="home", **overrides)
    dashboard.context.live_state.set_cluster("home", cluster, NOW)


def test_command_stays_after_refresh_and_reload(tmp_path, enrolment):
    browser = open_enrolment(create_dashboard(tmp_path))
    for page in (visit(browser), refresh(browser), visit(browser)):
        assert "secret-token" in page
        assert "Enrolment is open until" in page
        assert CONNECTED not in page

    enrolment.is_down = True
    assert "secret-token" in refresh(browser)


def test_command_is_hidden_from_other_visitors(tmp_path):
    dashboard = create_dashboard(tmp_path)
    other = TestClient(open_enrolment(dashboard).app)
    assert "secret-token" not in visit(other)
    log_in(other, dashboard)
    assert "secret-token" not in visit(other)


def test_success_needs_the_vote_on_every_node(tmp_path, enrolment):
    dashboard = create_dashboard(tmp_path)
    browser = open_enrolment(dashboard)

    enrolment.issue_certificate("home")
    assert CONNECTED not in refresh(browser)
    connect(dashboard, build_node(1), missing=(2,))
    assert CONNECTED not in refresh(browser)
    connect(dashboard, build_node(1), build_node(2, has_vote=False))
    assert CONNECTED not in refresh(browser)

    connect(dashboard)
    page = refresh(browser)
    assert CONNECTED in page
    assert '<a href="/clusters/home"><bdi>home</bdi></a> has its third vote' in page
    assert 'href="/settings">Set up notifications' in page
    assert "secret-token" not in page
    assert "New cluster" not in page
    assert "Open enrolments" not in page
    assert "Show the command" in visit(browser), "a new visit starts afresh"


def test_notifications_are_suggested_only_if_missing(tmp_path, enrolment):
    dashboard = create_dashboard(tmp_path, notify="json://127.0.0.1/hook")
    browser = open_enrolment(dashboard)
    enrolment.issue_certificate("home")
    connect(dashboard)
    page = refresh(browser)
    assert CONNECTED in page
    assert "Set up notifications" not in page


def test_connected_cluster_must_reconnect_to_succeed(tmp_path, enrolment):
    dashboard = create_dashboard(tmp_path)
    connect(dashboard)
    browser = open_enrolment(dashboard)
    enrolment.issue_certificate("home")
    assert CONNECTED not in refresh(browser)

    connect(dashboard, *(build_node(node, address=f"192.0.2.{node}:50000") for node in (1, 2)))
    assert CONNECTED in refresh(browser)


def test_second_enrolment_waits_for_its_own_cluster(tmp_path, enrolment):
    dashboard = create_dashboard(tmp_path)
    open_enrolment(dashboard)
    enrolment.issue_certificate("office")
    assert CONNECTED not in visit(open_enrolment(dashboard))


def test_reconnection_is_not_called_a_new_cluster(tmp_path):
    dashboard = create_dashboard(tmp_path)
    browser = TestClient(make_app(dashboard.context))
    form = {"csrf": log_in(browser, dashboard), "cluster": "office", "replace": "on"}
    browser.post("/act/open-window", data=form)
    assert "Reconnect <bdi>office</bdi>" in visit(browser)
    assert "New cluster" not in visit(browser)


def test_used_command_does_not_look_pending(tmp_path, enrolment):
    other = TestClient(open_enrolment(create_dashboard(tmp_path)).app)
    enrolment.issue_certificate("home")
    assert "Used by <bdi>home</bdi>" in visit(other)


def test_expired_command_is_removed(tmp_path, enrolment):
    browser = open_enrolment(create_dashboard(tmp_path))
    enrolment.windows.clear()

    page = refresh(browser)
    assert "the command no longer works" in page
    assert "Show the command" in page
    assert "secret-token" not in page
    assert "no longer works" not in visit(browser)


def test_tab_that_was_hidden_still_announces_success(tmp_path, enrolment):
    dashboard = create_dashboard(tmp_path)
    browser = open_enrolment(dashboard)
    connect(dashboard)
    enrolment.windows.clear()
    assert "<bdi>home</bdi></a> has its third vote" in refresh(browser)


def record_certificate(dashboard, serial_number, cluster, way="https", revoked_at=None):
    pki_dir = paths.pki_layout(dashboard.context.data).path
    pki_dir.mkdir(mode=0o700, exist_ok=True)
    entry = replace(make_issued_certificate(serial_number, cluster), way=way, revoked_at=revoked_at)
    inventory.add(pki_dir, [entry], datetime.now(UTC))


@pytest.mark.parametrize("window_cluster", ["home", ""], ids=["named", "unnamed"])
@pytest.mark.parametrize(
    ("new_certificate", "is_confirmed"),
    [
        pytest.param(None, False, id="never pasted"),
        pytest.param(("lab", "https"), False, id="another cluster enrols"),
        pytest.param(("home", "seen"), False, id="old certificate is recorded"),
        pytest.param(("home", "https", datetime(2026, 1, 1, tzinfo=UTC)), False, id="given back"),
        pytest.param(("home", "https"), True, id="pasted while the tab was hidden"),
        pytest.param(("home", "ssh"), True, id="password used while the tab was hidden"),
    ],
)
def test_closed_reconnect_needs_a_new_certificate(
    tmp_path, enrolment, window_cluster, new_certificate, is_confirmed
):
    dashboard = create_dashboard(tmp_path)
    record_certificate(dashboard, "a1", "home")
    connect(dashboard)
    browser = TestClient(make_app(dashboard.context))
    form = {"csrf": log_in(browser, dashboard), "cluster": window_cluster, "replace": "on"}
    browser.post("/act/open-window", data=form)

    if new_certificate:
        record_certificate(dashboard, "a2", *new_certificate)
    enrolment.windows.clear()
    connect(dashboard, *(build_node(node, address=f"192.0.2.{node}:50000") for node in (1, 2)))

    page = refresh(browser)
    assert (CONNECTED in page) == is_confirmed
    assert ("the command no longer works" in page) != is_confirmed


@pytest.mark.parametrize(
    ("host", "address", "in_url"),
    [
        ("192.0.2.20:5480", "192.0.2.20", "192.0.2.20"),
        ("[2001:db8::9]:5480", "2001:db8::9", r"\[2001:db8::9\]"),
    ],
)
def test_commands_contain_the_browsers_address(tmp_path, host, address, in_url):
    page = visit(open_enrolment(create_dashboard(tmp_path), host))
    assert f" https://{in_url}:5443/join | " in page
    assert f'HTTPSConnection("{address}",5443' in page
    assert f"pvecm qdevice setup {address}" in page
    assert f"The nodes will connect to {address}." in page
    assert "Warning" not in page


@pytest.mark.parametrize(
    "host", ["localhost:5480", "app.localhost", "127.0.0.1", "[::1]:5480", "[fe80::1]", "0.0.0.0"]
)
def test_local_address_is_not_put_into_the_command(tmp_path, host):
    before, _, command = visit(open_enrolment(create_dashboard(tmp_path), host)).partition("<pre")
    assert f"https://{ADDRESS_PLACEHOLDER}:5443/join" in command
    assert "Warning: the command is incomplete" in before


@pytest.mark.parametrize(
    ("host", "warning"),
    [
        ("nas.local:5480", "Warning: nodes often cannot resolve a name like nas.local"),
        ("vote.example.org", "Warning: if vote.example.org is a reverse proxy"),
    ],
)
def test_name_in_command_or_token_has_a_warning(tmp_path, enrolment, host, warning):
    dashboard = create_dashboard(tmp_path, dashboard_url=f"http://{host}")
    browser = open_enrolment(dashboard, host)
    assert warning in visit(browser)

    enrolment.windows.clear()
    form = {"csrf": log_in(browser, dashboard), "next": "/enrol", "cluster": "office"}
    browser.post("/act/make-token", data=form)
    assert warning in visit(browser)


def test_unknown_certificates_are_not_shown_as_fine(tmp_path):
    page = TestClient(make_app(create_dashboard(tmp_path).context)).get("/certificates").text
    assert "cannot be checked" in page
    assert "No certificate expires" not in page


def test_nothing_is_offered_while_enrolment_is_off(tmp_path, enrolment):
    enrolment.is_down = True
    dashboard = create_dashboard(tmp_path, enroll_ssh="off", enroll_https="off")
    page = visit(TestClient(make_app(dashboard.context)))
    assert "enrolment is turned off" in page
    assert "pvecm" not in page
