"""Tests for `CallQueue`, which passes calls from other threads to the event loop."""

from unittest.mock import Mock

from thirdvote.arbitrator.ledger.link import CallQueue


def test_queued_calls_share_one_wakeup():
    """Each wake-up uses space in the pipe that also delivers signals."""
    wakeups = []
    calls = []
    queue = CallQueue(Mock(call_soon_threadsafe=wakeups.append))
    for number in range(1_000):
        queue.submit(calls.append, number)
    assert len(wakeups) == 1

    run_queued_calls = wakeups.pop()
    run_queued_calls()
    assert calls == [*range(1_000)]

    queue.submit(calls.append, "later")
    assert len(wakeups) == 1
