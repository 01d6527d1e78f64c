"""Tests for which results of a fault sequence count as failures."""

import pytest

from tests.e2e.lab.fleet import Result
from tests.e2e.lab.random_steps import PARTITION_STEPS, random_fault
from tests.e2e.lab.scene import Outcome
from tests.e2e.lab.watch import Change, State
from tests.stress.faults.clusters import KINDS, Tally, record_result

pytestmark = pytest.mark.slow

BOTH = frozenset({1, 2})
# The first kind of cluster uses thirdvote, and the last uses corosync-qnetd.
SAFE_CLUSTER = KINDS[0]
STOCK_CLUSTER = KINDS[-1]

INQUORATE_IN_FULL_RING = Change(5.0, 1, State(members=BOTH, ring=BOTH))
INQUORATE_ALONE = Change(5.0, 1, State(members=BOTH, ring=frozenset({1})))


def tally_result(kind, *, gentle=False, overlap_s=0.0, lost=(), votes_missing=False):
    """Tally one fake result. A `gentle` sequence never separates the nodes."""
    tally = Tally()
    fault = random_fault(1, without=PARTITION_STEPS if gentle else frozenset())
    if votes_missing:
        error = AssertionError("votes are missing")
        result = Result(kind.plan, fault, outcome=None, error=error, logs="")
    else:
        outcome = Outcome(
            start=0.0,
            winners=BOTH,
            detected_s=None,
            handover_s=0.0,
            overlap_s=overlap_s,
            lost=lost,
            gave_up_s={},
            ring_s={},
            evidence="the steps",
        )
        result = Result(kind.plan, fault, outcome, error=None, logs="")
    record_result(kind, result, tally, lambda line, evidence: None)
    return tally


def test_overlap_fails_only_with_safe_arbitrator():
    assert len(tally_result(SAFE_CLUSTER, overlap_s=0.5).failures) == 1
    assert tally_result(STOCK_CLUSTER, overlap_s=0.5).failures == []


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)
def test_missing_votes_are_a_failure(kind):
    (failure,) = tally_result(kind, votes_missing=True).failures
    assert "votes are missing" in failure


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)
def test_lost_quorum_fails_only_in_gentle_sequence(kind):
    assert len(tally_result(kind, gentle=True, lost=(INQUORATE_IN_FULL_RING,)).failures) == 1
    assert tally_result(kind, lost=(INQUORATE_IN_FULL_RING,)).failures == []


def test_token_loss_on_busy_machine_is_not_a_failure():
    tally = tally_result(SAFE_CLUSTER, gentle=True, lost=(INQUORATE_ALONE,))
    assert tally.failures == []
    assert tally.disturbed == 1
