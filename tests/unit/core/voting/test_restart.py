"""A restart of the arbitrator, or a reload on the nodes, must not shorten a wait."""

import pytest

from tests.support.fakes.world import SAFE_SETTINGS, VotingWorld, ring
from thirdvote.core.voting.interface import RecoveredState
from thirdvote.types import Heuristics, Vote


def measure_wait(heuristics, restart=None):
    """Lose node 2, and return how long node 1 waits in its new ring."""
    world = VotingWorld(SAFE_SETTINGS)
    survivor, lost = world.join(1, 1, 2), world.join(2, 1, 2)
    for node in (survivor, lost):
        node.membership(ring(1, 10), 1, 2, heuristics=heuristics)
    for node in (survivor, lost):
        node.quorum(1, 2)
    world.pass_time(12, survivor, lost)
    lost.auto_reply = False

    if restart is not None:
        records = world.ledger if restart == "with the ledger" else {}
        world = VotingWorld(SAFE_SETTINGS, RecoveredState(1_000.0, records, complete=bool(records)))
        survivor = world.connect()
        survivor.preinit()
        survivor.init(1, ring_id=ring(1, 10))
        survivor.config(1, 2)
        survivor.membership(ring(1, 10), 1, 2, heuristics=heuristics)

    world.pass_time(7, survivor)
    survivor.membership(ring(1, 14), 1, heuristics=heuristics)
    for waited_s in range(120):
        if survivor.effective_vote is Vote.ACK:
            return waited_s
        world.pass_time(1, survivor)
    pytest.fail("node 1 never got the vote")


@pytest.mark.parametrize("restart", ["with the ledger", "without it"])
@pytest.mark.parametrize("heuristics", [None, Heuristics.PASS])
def test_restart_does_not_shorten_the_wait(heuristics, restart):
    # The arbitrator cannot know for how long node 2 had been silent, and may round differently.
    assert measure_wait(heuristics, restart) >= measure_wait(heuristics) - 1


@pytest.mark.parametrize("reported", ["between rings", "in the new ring"])
def test_heuristics_enabled_by_a_reload_lengthen_the_wait(reported):
    """Without them, the wait is 10 s. They can suspend the lost node's polls for 15 s more."""
    world = VotingWorld(SAFE_SETTINGS)
    survivor, lost = world.connect_cluster(1, 2)
    if reported == "between rings":
        lost.heuristics(Heuristics.PASS)
    world.pass_time(12, survivor, lost)
    lost.auto_reply = False
    world.pass_time(7, survivor)
    result = Heuristics.PASS if reported == "in the new ring" else None
    survivor.membership(ring(1, 14), 1, heuristics=result)

    world.pass_time(20, survivor)
    assert survivor.effective_vote is not Vote.ACK
    world.pass_time(15, survivor)
    assert survivor.effective_vote is Vote.ACK
