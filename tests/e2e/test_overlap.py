"""Tests for the overlap measurement that all cluster tests rely on, with fake reports.

A `Change` has a time in seconds, a node ID, and the state that the node has from then on.
"""

from dataclasses import replace

import pytest

from tests.e2e.lab.watch import Change, State, overlaps, was_cast_in_failing_ring

pytestmark = pytest.mark.slow

BOTH = frozenset({1, 2})
# The time at which each measurement ends.
END = 9.0


def quorate(*members):
    return State(quorate=True, members=frozenset(members))


def inquorate(*members):
    return State(quorate=False, members=frozenset(members))


WITH_VOTE = State(
    quorate=True, members=BOTH, ring=BOTH, total_votes=3, expected_votes=3, device=True, cast=True
)
WITHOUT_VOTE = replace(WITH_VOTE, total_votes=2, cast=False)

TOGETHER = [Change(0.0, 1, quorate(1, 2)), Change(0.0, 2, quorate(1, 2))]


def test_shared_ring_is_no_overlap():
    assert overlaps(TOGETHER, END) == []


def test_overlap_lasts_until_loser_is_inquorate():
    changes = [
        *TOGETHER,
        Change(2.0, 1, quorate(1)),
        Change(5.5, 2, inquorate(2)),
        Change(6.0, 2, inquorate(2)),
    ]
    assert overlaps(changes, END) == [(2.0, 5.5)]


def test_no_overlap_if_loser_is_inquorate_first():
    changes = [*TOGETHER, Change(2.0, 2, inquorate(2)), Change(2.1, 1, quorate(1))]
    assert overlaps(changes, END) == []


def test_open_overlap_lasts_until_end():
    changes = [*TOGETHER, Change(2.0, 1, quorate(1)), Change(3.0, 2, quorate(2))]
    assert overlaps(changes, END) == [(2.0, END)]


@pytest.mark.parametrize(
    ("ring_of_node_1", "expected"),
    [
        pytest.param(BOTH, [], id="merged"),
        pytest.param(frozenset({1}), [(1.0, END)], id="separate"),
    ],
)
def test_merged_ring_is_no_overlap(ring_of_node_1, expected):
    """Node 2 is quorate in the merged ring, while node 1 still has its old membership."""
    changes = [
        Change(0.0, 1, replace(quorate(1), ring=ring_of_node_1)),
        Change(0.0, 2, inquorate(2)),
        Change(1.0, 2, replace(quorate(1, 2), ring=BOTH)),
    ]
    assert overlaps(changes, END) == expected


def test_powered_off_node_causes_no_overlap():
    changes = [*TOGETHER, Change(2.0, 2, State()), Change(3.0, 1, quorate(1))]
    assert overlaps(changes, END) == []


def test_every_overlap_interval_is_reported():
    changes = [
        *TOGETHER,
        Change(1.0, 1, quorate(1)),
        Change(2.0, 1, inquorate(1)),
        Change(3.0, 1, quorate(1)),
        Change(4.0, 1, quorate(1, 2)),
    ]
    assert overlaps(changes, END) == [(1.0, 2.0), (3.0, 4.0)]


def test_monitor_events_build_state():
    state = State()
    for event in (
        {"kind": "ring", "members": [1, 2]},
        {"kind": "quorum", "quorate": True, "members": [1, 2]},
        {"kind": "votes", "total": 3, "expected": 3, "quorum": 2, "device": True, "cast": True},
        {"kind": "ring", "members": [1]},
    ):
        state = state.after(event)

    assert state == replace(WITH_VOTE, ring=frozenset({1}))
    assert state.after({"kind": "gone"}) == State()


# Node 2 is granted the vote 1.2 s before its ring loses node 1.
NO_VOTE_YET = Change(0.0, 2, WITHOUT_VOTE)


GRANT = Change(1.0, 2, WITH_VOTE)


RING_BREAKS = Change(2.2, 2, replace(WITH_VOTE, ring=frozenset({2})))


LATE_GRANT = [NO_VOTE_YET, GRANT, RING_BREAKS]


def test_grant_in_breaking_ring_is_recognized():
    assert was_cast_in_failing_ring(LATE_GRANT, node=2, detection_s=2.2)


def test_grant_to_another_node_is_ignored():
    assert not was_cast_in_failing_ring(LATE_GRANT, node=1, detection_s=2.2)


def test_grant_before_ring_began_to_fail_is_ignored():
    assert not was_cast_in_failing_ring(LATE_GRANT, node=2, detection_s=1.0)


def test_vote_that_node_had_from_the_start_is_ignored():
    assert not was_cast_in_failing_ring([GRANT, RING_BREAKS], node=2, detection_s=2.2)


def test_exit_of_corosync_is_no_breaking_ring():
    changes = [NO_VOTE_YET, GRANT, Change(2.2, 2, State())]
    assert not was_cast_in_failing_ring(changes, node=2, detection_s=2.2)
