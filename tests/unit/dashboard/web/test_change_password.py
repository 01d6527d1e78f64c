"""Tests for changing the dashboard's password, and for the help with a forgotten one."""

import asyncio
import time

import httpx2
import pytest
from starlette.testclient import TestClient

from tests.support.servers.dashboard import DASHBOARD_PASSWORD, create_dashboard, log_in
from thirdvote.certificates import files, server_certificates
from thirdvote.certificates.token_store import TokenStore
from thirdvote.core.portable.join_url import Token
from thirdvote.dashboard.access import credentials
from thirdvote.dashboard.web.app import make_app
from thirdvote.dashboard.web.login import AUTH_BURST
from thirdvote.errors import UserError

NEW_PASSWORD = "neue Wörter & mehr"
FORM = {"current": DASHBOARD_PASSWORD, "password": NEW_PASSWORD, "again": NEW_PASSWORD}


class Admin:
    """A browser that is logged in to a dashboard without public access."""

    def __init__(self, directory, **settings):
        self.dashboard = create_dashboard(directory, dashboard_access="token", **settings)
        self.app = make_app(self.dashboard.context)
        self.browser = TestClient(self.app, headers={"Accept": "text/html"})
        self.csrf = log_in(self.browser, self.dashboard)

    def change(self, **fields):
        return self.browser.post("/change-password", data=FORM | {"csrf": self.csrf} | fields).text

    def has_stored(self, password):
        return credentials.Credentials(self.dashboard.context.data).check_password(password)


@pytest.fixture
def admin(tmp_path):
    return Admin(tmp_path)


def test_change_logs_out_everyone_else(admin):
    other = TestClient(admin.app)
    other.post("/login", data={"password": DASHBOARD_PASSWORD})
    copy = TestClient(admin.app, cookies=dict(admin.browser.cookies))
    assert [client.get("/settings").status_code for client in (other, copy)] == [200, 200]

    page = admin.change()

    assert "The password is changed" in page
    assert admin.has_stored(NEW_PASSWORD)
    assert [client.get("/settings").status_code for client in (other, copy)] == [401, 401]
    assert "Wörter" not in page + str(admin.dashboard.events)


def test_own_read_access_still_outlasts_the_session(admin):
    admin.change()
    restarted = TestClient(make_app(admin.dashboard.context), cookies=dict(admin.browser.cookies))
    assert restarted.get("/settings").status_code == 200


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"current": ""}, "the current password is wrong"),
        ({"again": "something else"}, "the two passwords differ"),
        ({"password": "short"}, "is too short. Use 12 to 128 characters"),
        ({"password": "x" * 129}, "is too long. Use 12 to 128 characters"),
        ({"password": " " * 12}, "only of spaces. Use other characters"),
        ({"password": "correct\u200bhorse"}, "zero width space). Enter it without"),
        ({"csrf": "wrong"}, "belongs to an earlier login"),
    ],
)
@pytest.mark.sample("fields4-only of spaces. Use other characters")
def test_invalid_form_keeps_the_password(admin, fields, message):
    assert message in admin.change(**fields)
    assert admin.has_stored(DASHBOARD_PASSWORD)


def test_guesses_share_the_rate_limit_of_the_login(admin):
    for _ in range(AUTH_BURST):
        admin.change(current="wrong")

    assert "too many attempts" in admin.change()
    assert admin.has_stored(DASHBOARD_PASSWORD)
    assert TestClient(admin.app).post("/login", data={"password": "wrong"}).status_code == 429


def test_write_token_cannot_change_the_password(admin, tmp_path):
    headers = {"Authorization": f"Bearer {credentials.create_write_token(tmp_path)}"}
    response = TestClient(admin.app).post("/change-password", data=FORM, headers=headers)
    assert response.status_code == 403


@pytest.mark.slow
def test_full_disk_is_reported_and_keeps_the_login(admin, monkeypatch):
    def fail(*_):
        raise UserError("the disk is full")

    monkeypatch.setattr(files, "write", fail)
    assert "The password was not changed: the disk is full" in admin.change()


def test_login_page_has_the_reset_command(admin):
    assert "thirdvote dashboard password</code>" in TestClient(admin.app).get("/login").text


def test_password_file_rules_out_the_form_and_the_command(tmp_path):
    file = tmp_path / "secret"
    file.write_text(DASHBOARD_PASSWORD)
    admin = Admin(tmp_path, dashboard_password_file=str(file))

    page = admin.change()
    login_page = TestClient(admin.app).get("/login").text

    assert "The password was not changed" in page
    assert "/change-password" not in page
    assert not admin.has_stored(NEW_PASSWORD)
    assert "dashboard-password-file" in login_page
    assert "thirdvote dashboard password" not in login_page


def test_correct_login_neither_uses_nor_restores_attempts(admin):
    def attempt(password):
        browser = TestClient(admin.app, follow_redirects=False)
        return browser.post("/login", data={"password": password}).status_code

    for _ in range(AUTH_BURST):
        assert [attempt(DASHBOARD_PASSWORD), attempt(DASHBOARD_PASSWORD)] == [303, 303]
        assert attempt("wrong") == 403
    assert attempt(DASHBOARD_PASSWORD) == 429


async def test_simultaneous_correct_logins_all_succeed(admin):
    transport = httpx2.ASGITransport(admin.app)
    async with httpx2.AsyncClient(transport=transport, base_url="http://testserver") as client:
        form = {"password": DASHBOARD_PASSWORD}
        logins = [client.post("/login", data=form) for _ in range(2 * AUTH_BURST)]
        assert {response.status_code for response in await asyncio.gather(*logins)} == {303}


def test_no_break_space_is_named(admin):
    pasted = DASHBOARD_PASSWORD.replace(" ", "\N{NO-BREAK SPACE}")
    assert "no-break space" in admin.change(password=pasted, again=pasted)
    assert "no-break space" in admin.change(current=pasted)
    assert "no-break space" in TestClient(admin.app).post("/login", data={"password": pasted}).text


def test_change_closes_tokens_while_enrolment_is_off(tmp_path):
    admin = Admin(tmp_path, enroll_ssh="off", enroll_https="off")
    data = admin.dashboard.context.data
    server_certificates.ensure(data)
    store = TokenStore(data)
    for cluster, from_dashboard in (("thief", True), ("typed", False)):
        token = Token(number=cluster.encode().ljust(8), secret=bytes(16), fingerprint=bytes(32))
        new = [(token, cluster)]
        store.save(store.current.with_new(new, time.time(), 600, from_dashboard=from_dashboard))

    assert "still open, for typed" in admin.change()
    assert [token.owner for token in TokenStore(data).current.unspent()] == ["typed"]
