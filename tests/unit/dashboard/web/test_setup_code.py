"""Tests for setting the first password with the setup code from the log."""

from __future__ import annotations

import asyncio
import errno
import json
import os
import re
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest
from anyio.from_thread import start_blocking_portal
from starlette.routing import Router

from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.servers.dashboard import (
    DASHBOARD_PASSWORD,
    create_dashboard,
    create_test_client,
    follow_cookie_check,
)
from thirdvote.certificates import cluster_certificates, server_certificates
from thirdvote.dashboard.access import credentials
from thirdvote.dashboard.state.arbitrator_client import ArbitratorClient
from thirdvote.dashboard.web import setup_code
from thirdvote.dashboard.web.auth import Authenticator
from thirdvote.dashboard.web.auth_middleware import AuthMiddleware
from thirdvote.dashboard.web.login import AUTH_BURST, login_routes
from thirdvote.errors import UserError
from thirdvote.types import TlsSupport

CODE_RE = re.compile(r"setup code: ([A-Z2-9]{4}-[A-Z2-9]{4}-[A-Z2-9]{4})\b")
CODE_FIELD = 'name="code"'
WRONG_CODE = "AAAA-AAAA-AAAA"


class LoginHarness:
    """The login views, with a manual clock and a fake status. A status of None does not answer."""

    def __init__(self, directory, capfd):
        self.data = directory
        self.now = 0.0
        self.status = {"has_had_clusters": False}
        self.log = ""
        self._capfd = capfd
        self.start()

    def start(self, **settings):
        self.dashboard = create_dashboard(self.data, dashboard_access="token", **settings)
        authenticator = Authenticator(self.dashboard.context, lambda: self.now)
        routes = login_routes(self.dashboard.context, authenticator)
        self.browser = create_test_client(AuthMiddleware(Router(routes), authenticator))

    async def answer(self, request):
        if self.status is None:
            raise UserError("the arbitrator does not answer")
        return {"status": self.status}

    def read_codes(self):
        self.log += self._capfd.readouterr().err
        return CODE_RE.findall(self.log)

    def fetch_code(self):
        assert CODE_FIELD in self.browser.get("/login").text
        return self.read_codes()[-1]

    def submit(self, code, password=DASHBOARD_PASSWORD, again=None):
        form = {"code": code, "password": password, "again": again or password}
        return self.browser.post("/login", data=form)

    @property
    def has_password(self):
        return credentials.Credentials(self.data).had_password


@pytest.fixture
def harness(tmp_path, capfd, monkeypatch):
    # On a busy machine, the login page could otherwise appear before its code is in the log.
    monkeypatch.setattr("thirdvote.common.system.log.SHUTDOWN_FLUSH_TIMEOUT_S", WAIT_TIMEOUT_S)
    harness = LoginHarness(tmp_path, capfd)
    monkeypatch.setattr(ArbitratorClient, "request", harness.answer)
    return harness


def test_code_sets_password_and_logs_in(harness):
    assert harness.read_codes() == []
    response = harness.submit(harness.fetch_code())

    assert follow_cookie_check(harness.browser, response) == "/enrol"
    assert 'name="csrf"' in harness.browser.get("/logout").text
    assert credentials.Credentials(harness.data).check_password(DASHBOARD_PASSWORD)


def test_code_works_only_once(harness):
    code = harness.fetch_code()
    harness.submit(code)

    assert harness.submit(code, "other words here").status_code == 403
    assert credentials.Credentials(harness.data).check_password(DASHBOARD_PASSWORD)


def test_only_one_of_two_concurrent_submissions_succeeds(harness):
    code = harness.fetch_code()
    with start_blocking_portal() as portal, ThreadPoolExecutor(2) as pool:
        # Without a shared portal, each request would have its own event loop.
        harness.browser.portal = portal
        responses = pool.map(harness.submit, [code, code], [DASHBOARD_PASSWORD, "other words here"])
        first, second = sorted(responses, key=lambda response: response.status_code)

    assert (first.status_code, second.status_code) == (303, 403)
    assert "already set" in second.text
    assert 'autocomplete="current-password"' in second.text


def test_failed_form_asks_for_the_code_again(harness):
    assert "Enter the code" in harness.submit(harness.fetch_code(), again="other words").text


@pytest.mark.parametrize("separator", ["-", "", " "])
@pytest.mark.slow
def test_case_dashes_and_spaces_are_ignored(harness, separator):
    code = harness.fetch_code().lower().replace("-", separator)
    assert harness.submit(f" {code}\t").status_code == 303


@pytest.mark.slow
def test_reloading_neither_logs_nor_replaces_the_code(harness):
    code = harness.fetch_code()
    for _ in range(20):
        harness.now += 60
        harness.browser.get("/login")

    assert harness.read_codes() == [code]
    assert harness.submit(code).status_code == 303


def test_expired_code_is_replaced(harness):
    code = harness.fetch_code()
    harness.now += setup_code.CODE_TTL_S

    assert harness.submit(code).status_code == 403
    _, new_code = harness.read_codes()
    assert harness.submit(code).status_code == 403
    assert harness.submit(new_code).status_code == 303


def test_mistakes_neither_use_up_nor_reveal_the_code(harness):
    code = harness.fetch_code()
    responses = [
        harness.submit(WRONG_CODE),
        harness.submit("äöü"),
        harness.submit(code, "short"),
        harness.submit(code, again="other words here"),
        harness.submit(code),
    ]

    assert [response.status_code for response in responses] == [403, 403, 400, 400, 303]
    assert not any(code in response.text for response in responses)
    assert code not in str(harness.dashboard.events)
    assert harness.read_codes() == [code]


def test_empty_code_fails_before_a_code_exists(harness):
    assert harness.submit("").status_code == 403


def test_guessing_is_rate_limited(harness):
    code = harness.fetch_code()
    for _ in range(AUTH_BURST):
        harness.submit(WRONG_CODE)

    response = harness.submit(code)
    assert response.status_code == 429
    assert CODE_FIELD in response.text
    harness.now += int(response.headers["Retry-After"]) + 1
    assert harness.submit(code).status_code == 303


def test_full_disk_does_not_use_up_the_code(harness, monkeypatch):
    def fail(descriptor):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    code = harness.fetch_code()
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fail)
        assert harness.submit(code).status_code == 503
    assert harness.submit(code).status_code == 303


def assert_no_code_is_offered(harness):
    assert CODE_FIELD not in harness.browser.get("/login").text
    assert harness.submit("").status_code == 403
    assert harness.read_codes() == []


@pytest.mark.parametrize("status", [{"has_had_clusters": True}, {}, None])
def test_used_or_silent_arbitrator_offers_no_code(harness, status):
    harness.status = status
    assert_no_code_is_offered(harness)


def test_hung_arbitrator_offers_no_code(harness, monkeypatch):
    monkeypatch.setattr(ArbitratorClient, "request", lambda *_: asyncio.Event().wait())
    monkeypatch.setattr(setup_code, "CHECK_TIMEOUT_S", 0.01)
    assert_no_code_is_offered(harness)


def test_lost_password_offers_no_code(harness):
    credentials.set_password(harness.data, DASHBOARD_PASSWORD)
    (harness.data / "dashboard" / "password").unlink()
    assert_no_code_is_offered(harness)


@pytest.mark.parametrize(
    "settings",
    [
        {"dashboard_password_file": "not-mounted"},
        {"client_certificate": False},
        {"tls": TlsSupport.SUPPORTED},
        {"log_target": "syslog"},
    ],
)
def test_some_settings_rule_out_the_code(harness, settings):
    harness.start(**settings)
    assert_no_code_is_offered(harness)


def test_connecting_a_cluster_invalidates_the_code(harness):
    code = harness.fetch_code()
    harness.status = {"has_had_clusters": True}
    assert harness.submit(code).status_code == 403

    harness.status = {"has_had_clusters": False}
    assert harness.submit(code).status_code == 403
    assert not harness.has_password


def test_enrolling_a_cluster_invalidates_the_code(harness):
    server_certificates.ensure(harness.data, datetime.now(UTC))
    code = harness.fetch_code()
    cluster_certificates.sign(harness.data, make_csr("office"), "office")

    assert harness.submit(code).status_code == 403
    assert not harness.has_password


@pytest.mark.slow
def test_code_works_only_while_the_arbitrator_answers(harness):
    code = harness.fetch_code()
    harness.status = None
    assert harness.submit(code).status_code == 403

    harness.status = {"has_had_clusters": False}
    assert harness.submit(code).status_code == 303


def test_code_is_logged_as_json_at_any_log_level(harness):
    harness.start(log_format="json", log_level="error")
    code = harness.fetch_code()
    assert f"setup code: {code}" in json.loads(harness.log)["text"]


def test_code_is_logged_in_the_format_of_the_journal(harness, monkeypatch):
    stderr = os.fstat(2)
    monkeypatch.setenv("JOURNAL_STREAM", f"{stderr.st_dev}:{stderr.st_ino}")
    code = harness.fetch_code()
    assert harness.log.startswith(f"<6>dashboard: setup code: {code}")


@pytest.mark.parametrize(
    ("variables", "hint"),
    [
        ({}, " logs thirdvote</code>"),
        ({"ARBITRATOR_CONTAINER": "second"}, " logs second</code>"),
        ({"KUBERNETES_SERVICE_HOST": "192.0.2.1"}, "kubectl logs deploy/thirdvote"),
        ({"SUPERVISOR_SOCKET": "x"}, "Log tab"),
        ({"SUPERVISOR_TOKEN": "x"}, "Log tab"),
    ],
)
def test_page_says_where_the_log_is(harness, monkeypatch, variables, hint):
    for name in ("ARBITRATOR_CONTAINER", "KUBERNETES_SERVICE_HOST", "SUPERVISOR_TOKEN"):
        monkeypatch.delenv(name, raising=False)
    for name, value in {"container": "oci", **variables}.items():
        monkeypatch.setenv(name, value)
    assert hint in harness.browser.get("/login").text
