"""Tests that a program with the write token can submit forms as it did in earlier releases."""

import pytest
from starlette.testclient import TestClient

from tests.support.samples.clusters import build_stale_waiting_cluster
from tests.support.servers.dashboard import create_dashboard, log_in
from thirdvote.dashboard.access.credentials import Credentials, create_write_token
from thirdvote.dashboard.state.arbitrator_client import AsyncControlClient
from thirdvote.dashboard.web.app import make_app
from thirdvote.errors import UserError

# Forms for a connected cluster, as released. Never add a field to a form here.
FORMS = {
    "open-window": {},
    "close-window": {},
    "make-token": {"cluster": "office"},
    "release": {"cluster": "office", "node": "1"},
    "name-node": {"cluster": "office", "node": "1", "name": "pve1"},
    "may-be-off": {"cluster": "office", "node": "1"},
    "revoke": {"certificate": "office"},
    "forget-arbitrator": {"arbitrator": "arbiter-c"},
}

for_confirmed_forms = pytest.mark.parametrize("form", ["release", "revoke"])


@pytest.fixture
def dashboard(tmp_path):
    return create_dashboard(tmp_path, build_stale_waiting_cluster())


@pytest.fixture
def client(dashboard):
    return TestClient(make_app(dashboard.context))


@pytest.fixture
def requests(monkeypatch):
    """The requests that the dashboard has passed on to a control socket."""
    requests = []

    async def record(self, request):
        requests.append(request)
        raise UserError("this arbitrator is a fake")

    monkeypatch.setattr(AsyncControlClient, "request", record)
    return requests


def submit(client, form, token, **fields):
    headers = {"Authorization": f"Bearer {token}"}
    client.post(f"/act/{form}", data=FORMS[form] | fields, headers=headers, follow_redirects=False)


@pytest.mark.parametrize("form", FORMS)
def test_released_form_needs_no_new_field(client, requests, tmp_path, form):
    submit(client, form, create_write_token(tmp_path))
    assert requests


@for_confirmed_forms
def test_wrong_confirmation_of_a_program_is_refused(client, requests, tmp_path, form):
    submit(client, form, create_write_token(tmp_path), confirmation="other")
    assert requests == []


@for_confirmed_forms
def test_read_token_does_not_replace_the_confirmation(client, dashboard, requests, tmp_path, form):
    csrf = log_in(client, dashboard)
    requests.clear()
    submit(client, form, Credentials(tmp_path).token, csrf=csrf)
    assert requests == []
