"""Tests for the dashboard of a standby, while another arbitrator leads."""

import asyncio
import json
import socket
import subprocess
import sys
import urllib.error
import urllib.request
from contextlib import contextmanager
from subprocess import PIPE
from typing import NamedTuple

import pytest
from starlette.testclient import TestClient

from tests.support.fakes.control_socket import fake_control_socket
from tests.support.ports import free_port
from tests.support.samples.groups import as_standby, make_isolated_standby
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.servers.dashboard import create_dashboard
from tests.support.waiting import poll_until
from thirdvote.api.codec import from_json
from thirdvote.api.group import Group
from thirdvote.certificates import server_certificates
from thirdvote.common.children.child_process import build_environment, encode_settings
from thirdvote.common.children.dashboard_settings import DashboardSettings
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.dashboard.access.credentials import create_read_token
from thirdvote.dashboard.state.live_state import LiveState
from thirdvote.dashboard.web import listener
from thirdvote.dashboard.web.app import make_app
from thirdvote.dashboard.web.auth_middleware import SECURITY_HEADERS
from thirdvote.dashboard.web.standby_page import StandbyApp


class Response(NamedTuple):
    status: int
    text: str


GROUP = to_json(as_standby())


@contextmanager
def running_dashboard(directory):
    """Run the real dashboard process, and yield a function that sends it a request."""
    port = free_port()
    settings = DashboardSettings(
        data=str(directory),
        control=str(directory / "c"),
        dashboard=f"127.0.0.1:{port}",
        stands_by=True,
    )
    process = subprocess.Popen(
        [sys.executable, "-m", "thirdvote.dashboard"],
        stdin=PIPE,
        stdout=PIPE,
        env=build_environment(),
    )
    process.stdin.write(encode_settings(settings))
    process.stdin.flush()

    def fetch(path, **options):
        request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", **options)
        try:
            response = urllib.request.urlopen(request, timeout=WAIT_TIMEOUT_S)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            assert {name: response.headers[name] for name in SECURITY_HEADERS} == SECURITY_HEADERS
            return Response(response.status, response.read().decode())

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        poll_until(is_listening, "the dashboard listens")
        yield fetch
    finally:
        process.stdin.close()
        process.stdout.close()
        assert process.wait(WAIT_TIMEOUT_S) == 0


@pytest.fixture
def fetch(tmp_path):
    with (
        fake_control_socket(tmp_path / "c", status={"group": GROUP}),
        running_dashboard(tmp_path) as fetch,
    ):
        poll_until(lambda: fetch("/metrics").status == 200, "the dashboard knows the leader")
        yield fetch


@pytest.mark.slow
def test_standby_is_healthy_but_not_ready(fetch):
    assert fetch("/healthz") == (200, "ok\n")
    assert fetch("/readyz") == (503, "this arbitrator is a standby\n")


def test_other_pages_link_to_leader(fetch):
    status, text = fetch("/clusters/caf%C3%A9?token=a&b=%22")
    assert status == 503
    assert "arbiter-a has led since 2026-01-31" in text
    assert 'href="https://192.0.2.1:5480/clusters/caf%C3%A9?token=a&amp;b=%22"' in text
    assert fetch("/static/page.css").status == 200


@pytest.mark.slow
def test_api_error_names_leader(fetch):
    status, text = fetch("/api/v1/clusters", data=b"{}", method="POST")
    problem = json.loads(text)
    assert status == 503
    assert problem["status"] == 503
    assert problem["detail"].startswith("this arbitrator is a standby: arbiter-a has led since ")
    assert problem["hint"] == "ask arbiter-a at https://192.0.2.1:5480"


@pytest.mark.slow
def test_metrics_describe_the_group(fetch):
    status, text = fetch("/metrics")
    assert status == 200
    assert "thirdvote_group_leads 0.0\n" in text
    assert 'thirdvote_group_members{state="stands_by"} 1.0\n' in text


@pytest.mark.parametrize("path", ["/", "/api/v1/status", "/badge/office.svg", "/metrics"])
def test_unknown_host_name_needs_the_token(tmp_path, path):
    dashboard = create_dashboard(tmp_path, stands_by=True)
    dashboard.context.live_state.group = as_standby()
    reader = {"Authorization": f"Bearer {create_read_token(tmp_path)}"}
    client = TestClient(make_app(dashboard.context), "https://rebind.example.com")

    assert client.get(path).status_code == 421
    assert "IP address" in client.get(path).text
    assert client.get(path, headers=reader).status_code in (200, 503)
    assert client.get("/healthz").status_code == 200


@pytest.mark.slow
def test_leader_is_unknown_without_arbitrator(tmp_path):
    with running_dashboard(tmp_path) as fetch:
        assert "The current leader is not known" in fetch("/").text
        assert fetch("/metrics").status == 503


async def test_page_waits_for_the_certificate_of_a_new_group(tmp_path, monkeypatch):
    monkeypatch.setattr(listener, "LISTEN_RETRY_S", 0.01)
    dashboard = create_dashboard(tmp_path, dashboard_tls="on", stands_by=True)
    with socket.create_server(("127.0.0.1", 0)) as port:
        opening = asyncio.create_task(listener._open_port(dashboard.context, port))
        await asyncio.sleep(0.1)
        assert not opening.done()

        server_certificates.ensure(tmp_path)
        _, certificate = await opening

    assert certificate is not None
    assert dashboard.events == [{"effect": "", "text": "", "hint": "", "command": ""}]


def render_page(group, path):
    scope = {
        "type": "http",
        "path": path,
        "raw_path": path.encode(),
        "query_string": b"",
        "method": "GET",
    }
    app = StandbyApp(LiveState(group=from_json(Group, group)))
    return asyncio.run(app._response(scope)).body.decode()


def test_page_without_etcd_names_no_leader():
    html = render_page(to_json(make_isolated_standby()), "/")
    assert "The current leader is not known. The last known leader was arbiter-a." in html
    assert "has led since" not in html


def test_names_are_escaped():
    member = GROUP["members"][0] | {"page": 'https://a"><b>'}
    html = render_page(GROUP | {"leader": "<b>", "members": [member]}, "/")
    assert "<b>" not in html


def test_badge_names_the_leader():
    assert "arbiter-a leads" in render_page(GROUP, "/badge/office.svg")
    assert "have no leader" in render_page(GROUP | {"leader": None}, "/badge/office.svg")


def test_request_target_cannot_extend_the_leaders_host():
    member = GROUP["members"][0] | {"page": "https://arbiter-a"}
    html = render_page(GROUP | {"members": [member]}, ".example.org/")
    assert 'href="https://arbiter-a/"' in html
