"""Tests for an ACK that reaches a node after its ring has broken, and waits in Corosync's queue.

`tests/e2e/test_reunion.py` has such stories on real nodes.
"""

from dataclasses import replace
from itertools import pairwise

import pytest

from tests.support.ha_model import PASTED_SETUP, USUAL_SETUPS
from thirdvote.core.voting.safe_handover import SafeHandover
from thirdvote.sim.faults import run
from thirdvote.sim.schedule import (
    ARBITRATOR,
    ChangeSettings,
    HangDaemon,
    Schedule,
    Split,
    StopDaemon,
)

UNTIL_S = 150.0


def queue_vote_on_node_1(at):
    """Return faults after which node 1 connects again just as it has lost contact with node 2."""
    return StopDaemon(at - 1.0, node=1, restart_s=1.5), Split(at, ((1, ARBITRATOR), (2,)))


def list_lone_quorums(outcome):
    """Return the start and the length of each period in which node 1 was quorate alone."""
    changes = [change for change in outcome.changes if change.node == 1]
    return [
        (change.at, following.at - change.at)
        for change, following in pairwise(changes)
        if change.report.quorate and change.report.members == {1} and change.at < UNTIL_S
    ]


def make_long_wait(*faults):
    """With this token timeout in the settings, node 1 has to wait beyond its `sync_timeout`."""
    setup = replace(PASTED_SETUP, sync_timeout_ms=5_000)
    all_faults = (ChangeSettings(5.0, token_ms=30_000), *queue_vote_on_node_1(at=20.0), *faults)
    return Schedule(1, setup, all_faults, UNTIL_S)


def test_vote_that_outlasts_the_sync_wait_is_revoked():
    outcome = run(make_long_wait())

    assert outcome.failure is None
    (queued_at, queued_s), (granted_at, _) = list_lone_quorums(outcome)
    assert queued_at == pytest.approx(20.0 + 6.5 + 5.0, abs=0.5)
    assert queued_s < 0.1
    assert granted_at > 55.0


def test_vote_would_last_without_the_revocation(monkeypatch):
    monkeypatch.setattr(SafeHandover, "_revoke_queued_vote", lambda *_: None)

    ((queued_at, queued_s),) = list_lone_quorums(run(make_long_wait()))

    assert queued_at < 35.0
    assert queued_at + queued_s > UNTIL_S


def test_vote_lasts_if_the_daemon_stops_in_the_sync_wait():
    """The manual lists this exception."""
    ((_, queued_s),) = list_lone_quorums(run(make_long_wait(StopDaemon(28.0, node=1))))

    assert queued_s > 100.0


def make_node_1_stale():
    return Split(5.0, ((1,), (2, ARBITRATOR))), Split(40.0, ((1,), (2,)))


@pytest.mark.parametrize("setup", USUAL_SETUPS, ids=["pasted", "pvecm"])
def test_stale_node_loses_its_queued_vote_at_once(setup):
    faults = (*make_node_1_stale(), Split(60.0), *queue_vote_on_node_1(at=63.0))

    outcome = run(Schedule(1, setup, faults, UNTIL_S))

    assert outcome.failure is None
    ((queued_at, queued_s),) = list_lone_quorums(outcome)
    assert queued_at < 63.0 + 8.0
    assert queued_s < 0.1


def test_vote_in_an_unfinished_ring_never_counts():
    faults = (
        *make_node_1_stale(),
        HangDaemon(59.9, node=2, seconds=20.0),
        Split(60.0),
        *queue_vote_on_node_1(at=63.0),
    )

    outcome = run(Schedule(1, USUAL_SETUPS[1], faults, UNTIL_S))

    assert outcome.failure is None
    assert list_lone_quorums(outcome) == []
