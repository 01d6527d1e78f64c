"""Tests for showing and replacing the read-only link on the Settings page."""

import pytest
from starlette.testclient import TestClient

from tests.support.admin_browser import AdminBrowser
from thirdvote.dashboard.access import credentials
from thirdvote.dashboard.web.app import make_app


@pytest.fixture
def token(tmp_path):
    return credentials.ensure_token(tmp_path)


@pytest.fixture
def admin(tmp_path, token):
    return AdminBrowser(tmp_path, dashboard_access="token")


def test_link_is_replaced_and_the_owner_keeps_access(admin, token, tmp_path):
    assert f"http://testserver/?token={token}" in admin.browser.get("/settings").text

    page = admin.browser.post("/replace-link", data={"csrf": admin.csrf}).text

    assert token not in page
    assert f"/?token={credentials.ensure_token(tmp_path)}" in page
    restarted = TestClient(make_app(admin.dashboard.context), cookies=dict(admin.browser.cookies))
    assert restarted.get("/settings").status_code == 200


def test_link_needs_a_login(admin, token, tmp_path):
    for bearer in (token, credentials.create_write_token(tmp_path)):
        client = TestClient(admin.app, headers={"Authorization": f"Bearer {bearer}"})
        assert token not in client.get("/settings").text
        assert client.post("/replace-link").status_code == 403
