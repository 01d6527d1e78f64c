"""Tests for the time zone of notifications."""

import time
from datetime import UTC, datetime

import pytest

from tests.support.servers.dashboard import (
    DASHBOARD_PASSWORD,
    create_dashboard,
    create_test_client,
    set_password,
)
from thirdvote.dashboard.owner_time import ZONE_FILE, load_time_formatter, record_login_zone
from thirdvote.dashboard.web.app import make_app

NOW = datetime(2026, 3, 14, 3, 10, tzinfo=UTC).timestamp()


@pytest.fixture(autouse=True)
def set_tz():
    """Yield a function that sets TZ. It starts out empty, as the Compose file leaves it."""
    with pytest.MonkeyPatch.context() as patch:

        def set_variable(value):
            patch.setenv("TZ", value)
            time.tzset()

        set_variable("")
        yield set_variable
    time.tzset()


def format_time(data, at=NOW):
    return load_time_formatter(data, NOW)(at)


@pytest.mark.parametrize(
    ("variable", "browser", "expected"),
    [
        ("Europe/Berlin", "Asia/Tokyo", "04:10"),
        ("", "Asia/Tokyo", "12:10"),
        ("Berlin", "Asia/Tokyo", "12:10"),
        ("", "UTC", "03:10 UTC"),
        ("", "", "03:10 UTC"),
        ("Berlin", "", "03:10 UTC"),
    ],
)
def test_zone_is_named_only_as_a_fallback(tmp_path, set_tz, variable, browser, expected):
    set_tz(variable)
    record_login_zone(tmp_path, browser)
    assert format_time(tmp_path) == expected


def test_date_is_added_for_another_day_of_the_owner(tmp_path):
    record_login_zone(tmp_path, "Asia/Tokyo")
    assert format_time(tmp_path, NOW - 12 * 3600) == "00:10"
    assert format_time(tmp_path, NOW - 13 * 3600) == "23:10 on 13 Mar"


@pytest.mark.parametrize("name", ["", "Europe", "Mars/Base", "../UTC", "leapseconds", "a/" * 500])
def test_invalid_zone_keeps_the_previous_one(tmp_path, name):
    record_login_zone(tmp_path, "Asia/Tokyo")
    record_login_zone(tmp_path, name)
    assert format_time(tmp_path) == "12:10"


def test_corrupt_file_is_ignored(tmp_path):
    (tmp_path / ZONE_FILE).write_bytes(b"\xff\0")
    assert format_time(tmp_path) == "03:10 UTC"


def test_only_a_successful_login_sets_the_zone(tmp_path):
    dashboard = create_dashboard(tmp_path)
    set_password(dashboard)
    browser = create_test_client(make_app(dashboard.context))

    browser.post("/login", data={"password": "wrong", "zone": "Asia/Tokyo"})
    assert format_time(tmp_path) == "03:10 UTC"

    browser.post("/login", data={"password": DASHBOARD_PASSWORD, "zone": "Asia/Tokyo"})
    assert format_time(tmp_path) == "12:10"
