"""Tests for listing and closing tokens, and for what a new password closes."""

import asyncio
import io
import re

import pytest
from starlette.testclient import TestClient

from tests.support.command_line import run_thirdvote
from tests.support.servers.dashboard import DASHBOARD_PASSWORD, log_in, serve_dashboard
from tests.support.servers.dashboard_actions import run_action_harness
from thirdvote.api.shapes import MakeToken
from thirdvote.certificates.token_store import TokenStore
from thirdvote.client import Client
from thirdvote.control_client import ControlClient
from thirdvote.core.settings import ENROLMENT_SOCKET

pytestmark = pytest.mark.slow

NEW_PASSWORD = "five other plain words"


@pytest.fixture
def harness(tmp_path):
    with run_action_harness(tmp_path, enroll_ssh="off") as harness:
        yield harness


def open_from_both_sides(harness):
    harness.call_api("POST", "/enrolment/tokens", {"cluster": "thief"})
    harness.call_api("POST", "/enrolment/windows", {})
    with ControlClient(harness.arbitrator.data / ENROLMENT_SOCKET) as client:
        # This is the request of `ca renew --all`.
        client.request({"command": "tokens", "clusters": ["renewed"], "replace": True})
        client.request({"command": "open", "cluster": "typed"})


def list_owners(data):
    return [token.owner for token in TokenStore(data).current.unspent()]


def reset_password(data, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(NEW_PASSWORD.encode())))
    assert run_thirdvote("dashboard", "password", "--data", data) == 0


def test_token_is_listed_and_closed_alone(harness):
    urls = [harness.call_api("POST", "/enrolment/tokens", {"cluster": "web"})["url"] for _ in "12"]
    browser = TestClient(harness.client.app, headers={"Accept": "text/html"})
    form = {"csrf": log_in(browser, harness.dashboard), "next": "/enrol"}
    page = browser.get("/enrol").text
    first, second = re.findall('name="token" value="(.+?)"', page)
    assert not any(url.rpartition("/")[2] in page for url in urls)

    assert "no such token" in browser.post("/act/close-token", data=form).text
    assert "is closed" in browser.post("/act/close-token", data=form | {"token": first}).text

    assert [token["id"] for token in harness.call_api("GET", "/enrolment")["https"]["tokens"]] == [
        second
    ]
    harness.call_api("DELETE", f"/enrolment/tokens/{second}")
    assert list_owners(harness.arbitrator.data) == []


async def test_python_client_closes_a_token(harness):
    def make_and_close(api):
        api.make_token(MakeToken(cluster="web"))
        (token,) = api.enrolment().https.tokens
        api.close_token(token.id)
        return api.enrolment().https.tokens

    async with serve_dashboard(harness.dashboard) as port:
        api = Client(f"http://127.0.0.1:{port}", harness.token)
        assert await asyncio.to_thread(make_and_close, api) == ()


def test_reset_closes_only_what_the_dashboard_opened(harness, monkeypatch, capsys):
    open_from_both_sides(harness)
    reset_password(harness.arbitrator.data, monkeypatch)

    assert list_owners(harness.arbitrator.data) == ["renewed", "typed"]
    assert re.search("closed 2 .*\n.*still open, for .*renewed.*typed", capsys.readouterr().out)


def test_reset_closes_them_while_the_arbitrator_is_stopped(tmp_path, monkeypatch, capsys):
    with run_action_harness(tmp_path, enroll_ssh="off") as harness:
        open_from_both_sides(harness)
    reset_password(harness.arbitrator.data, monkeypatch)

    assert list_owners(harness.arbitrator.data) == ["renewed", "typed"]
    assert re.search("closed 2 .*\n.*still open, for .*renewed.*typed", capsys.readouterr().out)


def test_change_in_settings_closes_them_too(harness):
    open_from_both_sides(harness)
    browser = TestClient(harness.client.app, headers={"Accept": "text/html"})
    form = {"current": DASHBOARD_PASSWORD, "password": NEW_PASSWORD, "again": NEW_PASSWORD}
    form["csrf"] = log_in(browser, harness.dashboard)

    page = browser.post("/change-password", data=form).text

    assert list_owners(harness.arbitrator.data) == ["renewed", "typed"]
    assert re.search("still open, for .*renewed.*typed", page)
