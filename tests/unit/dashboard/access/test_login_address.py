"""Tests for the address of the last login, to which notifications link."""

from __future__ import annotations

import errno
import os
import time
from dataclasses import replace

import pytest

from tests.support.servers.dashboard import (
    DASHBOARD_PASSWORD,
    create_dashboard,
    create_test_client,
    set_password,
)
from thirdvote.core.settings import Settings
from thirdvote.dashboard.access.credentials import Credentials, ensure_token
from thirdvote.dashboard.access.login_address import (
    ORIGIN_FILE,
    find_dashboard_url,
    record_login_origin,
)
from thirdvote.dashboard.web.app import make_app

ORIGIN = "https://192.0.2.20:5480"


def find_url(data):
    return find_dashboard_url(Settings(data=str(data)))


def open_browser(dashboard):
    return create_test_client(make_app(dashboard.context), base=ORIGIN)


def test_only_a_successful_login_is_recorded(tmp_path):
    dashboard = create_dashboard(tmp_path)
    set_password(dashboard)
    browser = open_browser(dashboard)

    browser.get("/", params={"token": ensure_token(tmp_path)})
    browser.post("/login", data={"password": "wrong"})
    assert find_url(tmp_path) == ""

    browser.post("/login", data={"password": DASHBOARD_PASSWORD})
    assert find_url(tmp_path) == ORIGIN


def test_first_password_is_recorded(tmp_path):
    key = Credentials(tmp_path).create_setup_link(time.time())
    form = {"key": key, "password": DASHBOARD_PASSWORD, "again": DASHBOARD_PASSWORD}
    open_browser(create_dashboard(tmp_path)).post("/password", data=form)
    assert find_url(tmp_path) == ORIGIN


def test_login_through_proxy_records_the_public_address(tmp_path):
    dashboard = create_dashboard(tmp_path, dashboard_proxy_address="198.51.100.7/32")
    set_password(dashboard)
    browser = create_test_client(make_app(dashboard.context))
    headers = {"X-Forwarded-Host": "vote.home.arpa", "X-Forwarded-Proto": "https"}
    browser.post("/login", data={"password": DASHBOARD_PASSWORD}, headers=headers)
    assert find_url(tmp_path) == "https://vote.home.arpa"


def test_setting_takes_precedence(tmp_path):
    record_login_origin(tmp_path, "nas.lan", secure=True)
    settings = replace(Settings(data=str(tmp_path)), dashboard_url="https://example.com/vote")
    assert find_dashboard_url(settings) == "https://example.com/vote"


@pytest.mark.parametrize("host", ["nas", "NAS.lan:5480", "192.0.2.20:80", "[2001:db8::1]:5480"])
def test_valid_host_replaces_the_previous_one(tmp_path, host):
    record_login_origin(tmp_path, "previous.lan", secure=True)
    record_login_origin(tmp_path, host, secure=False)
    assert find_url(tmp_path) == f"http://{host.lower()}"


@pytest.mark.parametrize(
    "host",
    ["", "a/b", "a@b", "a, b", "a?token=x", "a\n", "<a>", "a:", "a:65536", "[::1", "ä", "a" * 300],
)
def test_invalid_host_is_ignored(tmp_path, host):
    record_login_origin(tmp_path, "nas.lan", secure=True)
    record_login_origin(tmp_path, host, secure=True)
    assert find_url(tmp_path) == "https://nas.lan"


@pytest.mark.parametrize("host", ["localhost:5480", "vote.localhost", "127.0.0.1", "[::1]:5480"])
def test_ssh_tunnel_does_not_replace_a_remote_address(tmp_path, host):
    record_login_origin(tmp_path, "nas.lan", secure=True)
    record_login_origin(tmp_path, host, secure=True)
    assert find_url(tmp_path) == "https://nas.lan"


def test_localhost_is_used_until_another_address_is_known(tmp_path):
    for host in ("localhost:5480", "localhost:8443", "nas.lan"):
        record_login_origin(tmp_path, host, secure=True)
        assert find_url(tmp_path) == f"https://{host}"


def test_unchanged_origin_is_not_written_again(tmp_path):
    record_login_origin(tmp_path, "nas.lan", secure=True)
    inode = (tmp_path / ORIGIN_FILE).stat().st_ino
    record_login_origin(tmp_path, "nas.lan", secure=True)
    assert (tmp_path / ORIGIN_FILE).stat().st_ino == inode


def test_corrupt_file_is_ignored(tmp_path):
    (tmp_path / ORIGIN_FILE).write_bytes(b"https://\xff\0")
    assert find_url(tmp_path) == ""


def test_login_succeeds_on_a_full_disk(tmp_path, monkeypatch):
    def fail(descriptor):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    dashboard = create_dashboard(tmp_path)
    set_password(dashboard)
    monkeypatch.setattr(os, "fsync", fail)
    response = open_browser(dashboard).post("/login", data={"password": DASHBOARD_PASSWORD})

    assert response.status_code == 303
    assert find_url(tmp_path) == ""


def test_setup_link_can_be_used_again_after_a_full_disk(tmp_path, monkeypatch):
    def fail(descriptor):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    key = Credentials(tmp_path).create_setup_link(time.time())
    form = {"key": key, "password": DASHBOARD_PASSWORD, "again": DASHBOARD_PASSWORD}
    browser = open_browser(create_dashboard(tmp_path))
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fail)
        response = browser.post("/password", data=form)
    assert response.status_code == 503
    assert find_url(tmp_path) == ""

    browser.post("/password", data=form)
    assert find_url(tmp_path) == ORIGIN
