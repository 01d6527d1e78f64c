"""Tests for reporting an unknown time zone and suggesting the intended one."""

import time

import pytest

from thirdvote.common.system.time_zone import check_time_zone


@pytest.fixture
def check_zone(monkeypatch):
    """Return a function that sets TZ and returns the result of checking it."""

    def check(name):
        monkeypatch.setenv("TZ", name)
        time.tzset()
        return check_time_zone(name)

    yield check
    monkeypatch.undo()
    time.tzset()


@pytest.mark.parametrize(
    ("name", "suggestion"),
    [
        ("Berlin", "Europe/Berlin"),
        ("europe/berlin", "Europe/Berlin"),
        ('"Europe/Berlin"', "Europe/Berlin"),
        ("new york", "America/New_York"),
        ("Buenos_Aires", "America/Argentina/Buenos_Aires"),
        ("CEST", "Europe/Berlin, for example"),
    ],
)
def test_unknown_time_zone_gets_a_suggestion(check_zone, name, suggestion):
    error = check_zone(name)
    assert error.effect == "times are in UTC"
    assert error.hint == f"write TZ={suggestion}"


@pytest.mark.parametrize(
    "name",
    [
        "Europe/Berlin",
        "Europe/London",
        "Africa/Accra",
        "UTC",
        "GMT",
        "CET-1CEST",
        "<+00>0",
        ":Asia/Tokyo",
    ],
)
def test_known_time_zone_is_accepted(check_zone, name):
    assert check_zone(name) is None
