"""Tests for closing and expiring windows, together with their tokens and passwords."""

import pytest

from tests.support.samples.certificate_requests import CLUSTER_NEEDING_VOTE, fake_arbitrator_socket
from tests.support.servers.enrolment_https import run_https_service
from thirdvote.errors import UserError


@pytest.fixture
def harness(tmp_path):
    with run_https_service(tmp_path) as running:
        yield running


def open_window(harness, **request):
    """Open a window and return its number."""
    return harness.run(harness.service.commands()["open"](request))["window"]["window"]


def close_windows(harness, **request):
    """Close the matching windows and return their numbers."""
    reply = harness.run(harness.service.commands()["close"](request))
    return [window["window"] for window in reply["closed"]]


def open_window_numbers(harness):
    return [window["window"] for window in harness.service.status()["windows"]]


def claim_window(harness, number, cluster):
    """Record that the cluster has used the window's password to get a certificate."""
    windows = harness.service._windows

    async def sign():
        token = windows.state.acquire_window({number}, cluster)
        windows.record_ssh_certificate(token, cluster, "4f", "")

    harness.run(sign())


def test_windows_are_closed_by_number_cluster_or_all(harness):
    for_a = open_window(harness, cluster="a")
    unclaimed = open_window(harness, cluster=None)
    claimed = open_window(harness, cluster=None)
    for_b = open_window(harness, cluster="b")
    claim_window(harness, claimed, "c")
    assert [for_a, unclaimed, claimed, for_b] == [1, 2, 3, 4]

    assert close_windows(harness, cluster="c") == [claimed]
    assert close_windows(harness, window=unclaimed) == [unclaimed]
    assert close_windows(harness) == [for_a, for_b]
    assert open_window_numbers(harness) == []


@pytest.mark.parametrize(
    ("fields", "first_stays_open"),
    [
        ({}, True),
        ({"replace": True}, False),
        ({"cluster": "a"}, False),
        ({"cluster": "b", "replace": True}, True),
    ],
)
def test_new_window_replaces_window_of_same_cluster(harness, fields, first_stays_open):
    """A window with `--replace` and no name may be meant for the same cluster."""
    first = open_window(harness)
    claim_window(harness, first, "a")

    second = open_window(harness, **fields)

    expected = [first, second] if first_stays_open else [second]
    assert open_window_numbers(harness) == expected


def test_replace_needs_force_while_vote_is_needed(harness):
    reply = {"ok": True, "snapshot": {"clusters": [CLUSTER_NEEDING_VOTE]}}
    with (
        fake_arbitrator_socket(harness.data / "control.sock", reply),
        pytest.raises(UserError, match=r"node 1 of web .* would lose it"),
    ):
        open_window(harness, cluster="web", replace=True, force=False)
    open_window(harness, cluster="web", replace=True, force=True)


def test_window_expires_by_wall_clock(harness):
    open_window(harness, for_s=60)
    harness.clock.now += 60
    assert open_window_numbers(harness) == []


def test_window_can_be_closed_while_clock_is_wrong(harness):
    """Otherwise the window would reopen when the clock is corrected."""
    first = open_window(harness)
    harness.clock.now -= 86_400
    assert open_window_numbers(harness) == []
    assert close_windows(harness, window=first) == [first]

    harness.clock.now += 86_400
    assert open_window_numbers(harness) == []
