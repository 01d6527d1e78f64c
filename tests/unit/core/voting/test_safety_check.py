"""Tests for the independent lower bound on how long a node is quorate."""

from dataclasses import replace
from math import inf

import pytest

from tests.unit.core.voting.nodes import connected
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.voting.holder import Blocker, LossKind, NodeLoss
from thirdvote.core.voting.safety_check import SafetyCheck
from thirdvote.core.voting.timing import NodeTiming

TIMING = NodeTiming(
    heartbeat=8.0,
    timeout=10.0,
    sync_timeout=30.0,
    heuristics=0.0,
    token=5.0,
    token_known=True,
    votes_without_arbitrator=False,
)


def make_check():
    """Return a check that counts node 2 as quorate."""
    check = SafetyCheck()
    check.mark_quorate(2)
    return check


def find_waits(check, vote_expiries=None, now=100.0):
    """Return until when each node blocks a grant to node 1."""
    blockers = check.find_blockers({1}, vote_expiries or {}, now)
    return {blocker.node_id: blocker.until for blocker in blockers}


def test_quorate_outsider_blocks_until_it_is_cleared():
    check = make_check()
    check.mark_quorate(1)
    assert check.find_blockers({1}, {}, 100.0) == [Blocker(2, Reason(ReasonCode.FINAL_CHECK), None)]

    check.clear(2)
    check.clear(3)
    assert find_waits(check) == {}


@pytest.mark.parametrize(("now", "expected"), [(109.99, {2: 110.0}), (110.0, {})])
def test_earliest_expiry_ends_the_quorum(now, expected):
    check = make_check()
    for at in (120.0, 110.0, 130.0):
        check.expire_at(2, at)
    check.expire_at(3, 120.0)  # Node 3 was never quorate.
    check.mark_quorate(4)
    check.expire_at(4, 50.0)

    assert find_waits(check, now=now) == expected


def test_new_grant_cancels_the_expiry():
    check = make_check()
    check.expire_at(2, 90.0)
    check.mark_quorate(2)
    assert find_waits(check) == {2: None}


@pytest.mark.parametrize(
    ("members", "quorate", "sync_timeout", "until"),
    [
        # It may need a new ring: 2.25 token timeouts, and two token holds of 0.955 s.
        ((2, 3), True, 30.0, 113.16),
        # Otherwise two token holds, or the sync wait if that is shorter.
        ((2,), True, 30.0, 101.91),
        ((2, 3), None, 30.0, 101.91),
        ((2, 3), False, 1.0, 101.0),
    ],
)
def test_confirmed_nack_takes_time_to_apply(members, quorate, sync_timeout, until):
    check = make_check()
    node = connected(2, 14, members)
    node.on_quorum(quorate)
    check.on_nack_confirmed(node, replace(TIMING, sync_timeout=sync_timeout), now=100.0)

    assert find_waits(check) == {2: pytest.approx(until)}


@pytest.mark.parametrize(
    ("kind", "sync_timeout", "expected"),
    [
        (LossKind.STOPPED, 30.0, {}),
        (LossKind.GAVE_UP, 30.0, {}),
        (LossKind.KILLED, 30.0, {2: 110.0}),  # T after the kill.
        (LossKind.KILLED, 12.0, {2: 107.0}),  # S after the last answered echo.
        (LossKind.SILENT, 30.0, {2: 111.0}),  # Two heartbeats after that echo.
        (LossKind.HANGS, 30.0, {2: 111.0}),
        (LossKind.DROPPED, 12.0, {2: 107.0}),
    ],
)
def test_lost_node_is_quorate_until_its_vote_ends(kind, sync_timeout, expected):
    check = make_check()
    loss = NodeLoss(kind, at=100.0, answered_echo_at=95.0, last_echo_at=98.0, last_alive_at=99.0)
    check.on_lost(2, loss, replace(TIMING, sync_timeout=sync_timeout))

    assert find_waits(check) == expected


@pytest.mark.parametrize(
    ("vote_expiries", "expected"),
    [
        ({2: 105.0, 3: 105.0}, {2: 105.0}),
        ({2: 115.0}, {2: 110.0}),
        ({2: inf, 3: inf}, {2: None, 3: None}),
    ],
)
def test_connected_node_is_bounded_by_its_echoes(vote_expiries, expected):
    """An expiry of `inf` marks a node that reports quorum despite a NACK."""
    check = make_check()
    check.expire_at(2, 110.0)
    assert find_waits(check, vote_expiries) == expected
