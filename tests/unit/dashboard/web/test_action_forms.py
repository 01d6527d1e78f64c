"""Tests for the notices and log entries of forms, with faked responses of the control sockets."""

import asyncio

import pytest

from tests.support.admin_browser import AdminBrowser
from tests.support.samples.clusters import build_checked_cluster
from tests.support.servers.dashboard import NOW, STATUS, create_dashboard
from thirdvote.api.shapes import RevokedCertificate, Window
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.dashboard.context import Principal
from thirdvote.dashboard.state.arbitrator_client import AsyncControlClient
from thirdvote.dashboard.web.actions import audit
from thirdvote.dashboard.web.pages.rendering import REFRESH_HEADER

WINDOW = Window(
    window=1,
    cluster=None,
    taken_by=None,
    done=False,
    replace=False,
    lasting=False,
    until=None,
    signed=0,
    keys=0,
)
CERTIFICATE = RevokedCertificate(serial_number="1a", cluster="office", valid_until="2036-01-31")


@pytest.fixture
def admin(tmp_path):
    return AdminBrowser(tmp_path)


@pytest.fixture
def responses(monkeypatch):
    """Return a dictionary in which the test puts the response to each command."""
    responses = {}

    async def respond(self, request):
        return to_json(responses[request["command"]])

    monkeypatch.setattr(AsyncControlClient, "request", respond)
    return responses


def submit(admin, path, **fields):
    """Submit a form, and return the page to which it redirects."""
    return admin.browser.post(path, data={"csrf": admin.csrf, "next": "/events", **fields}).text


@pytest.mark.parametrize(
    ("count", "notice"), [(1, "Enrolment is closed"), (2, "2 enrolments are closed")]
)
def test_closed_windows_are_counted(admin, responses, count, notice):
    responses["close"] = {"closed": (WINDOW,) * count}
    assert notice in submit(admin, "/act/close-window")


@pytest.mark.parametrize(
    ("count", "notice"),
    [
        (0, "No valid certificate was left"),
        (1, "The certificate is revoked"),
        (2, "2 certificates are revoked"),
    ],
)
def test_revoked_certificates_are_counted(admin, responses, count, notice):
    responses["revoke"] = {"revoked": (CERTIFICATE,) * count, "ended": 0}
    assert notice in submit(admin, "/act/revoke", certificate="office", confirmation="office")


@pytest.mark.parametrize("fields", [{}, {"confirmation": ""}, {"confirmation": "branch"}])
def test_unconfirmed_revocation_sends_no_request(admin, responses, fields):
    assert "Nothing was changed" in submit(admin, "/act/revoke", certificate="office", **fields)


def test_failed_revocation_keeps_its_reason(admin, responses):
    fields = {"certificate": "office", "confirmation": "ofice", "because": "sold"}
    page = submit(admin, "/act/revoke", **fields, next="/settings?cluster=office")

    assert 'id="revoke" open' in page
    assert 'value="sold"' in page


def test_forgetting_an_arbitrator_refreshes_the_status(admin, responses):
    responses["forget-arbitrator"] = {}
    responses["status"] = {"status": to_json(STATUS) | {"connections": 42}}

    page = submit(admin, "/act/forget-arbitrator", arbitrator="arbiter-c")

    assert "The arbitrator is no longer listed" in page
    assert admin.dashboard.context.live_state.status.connections == 42
    assert admin.dashboard.events[-1]["text"].endswith("'arbiter-c' from the list: done")


def test_forget_names_the_short_command_if_nodes_have_it(admin):
    assert "thirdvote-cluster" not in submit(admin, "/act/forget", cluster="office")

    admin.dashboard.context.live_state.set_clusters([build_checked_cluster("vm:100=ok")], NOW)
    assert "thirdvote-cluster remove" in submit(admin, "/act/forget", cluster="office")


def test_failed_action_shows_its_error_once(admin):
    page = submit(admin, "/act/forget", cluster="office")

    assert "its nodes are connected" in page.lower()
    assert "its nodes are connected" not in admin.browser.get("/events").text.lower()
    assert admin.dashboard.events[-1]["text"].endswith("not done, its nodes are connected")
    assert "office" in admin.dashboard.context.live_state.clusters


async def test_cancelled_action_is_logged_as_uncertain(tmp_path):
    dashboard = create_dashboard(tmp_path)
    with pytest.raises(asyncio.CancelledError):
        async with audit(dashboard.context.report, Principal("admin"), "release node 2"):
            raise asyncio.CancelledError

    (entry,) = dashboard.events
    assert entry["text"] == "admin asked to release node 2: it is not known whether this was done"


def test_open_tab_does_not_wake_the_idle_enrolment(admin, responses):
    responses["status"] = {"status": {"enrolment": {"idle": True}}}
    assert admin.browser.get("/enrol", headers={REFRESH_HEADER: "1"}).status_code == 204


def test_api_error_does_not_reveal_the_socket_path(admin, tmp_path):
    response = admin.browser.get("/api/v1/enrolment")

    assert response.status_code == 503
    assert "the enrolment does not answer" in response.text
    assert str(tmp_path) not in response.text
