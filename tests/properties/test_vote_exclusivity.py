"""Randomized tests that no two partitions hold the vote, whatever the order of messages.

Nodes are honest: a list includes its sender, and the nodes of a ring send the same list. Everything
else is arbitrary: rings have any shape, reports are partial, replies to VOTE_INFO are delayed, and
nodes leave and return.
"""

from __future__ import annotations

from contextlib import contextmanager

import pytest

from tests.support.fakes.splitting_cluster import no_check, play_steps, random_steps, settle
from tests.support.hypothesis_examples import scale_examples
from thirdvote.types import Algorithm

pytestmark = pytest.mark.slow

RUNS = scale_examples(150)


def assert_one_voting_ring(cluster):
    assert len(set(cluster.ack_rings.values())) <= 1, cluster.ack_rings


@pytest.mark.parametrize("block", range(8))
def test_ffsplit_never_has_two_voting_rings(block):
    for seed in range(block * RUNS, (block + 1) * RUNS):
        with report_seed(seed):
            play_steps(Algorithm.FFSPLIT, random_steps(seed), assert_one_voting_ring)


@pytest.mark.parametrize("block", range(4))
def test_lms_has_one_voting_ring_after_all_reports(block):
    """A node keeps its old vote until it reports its new ring, but Corosync ignores that vote."""
    for seed in range(block * RUNS, (block + 1) * RUNS):
        with report_seed(seed):
            cluster = play_steps(Algorithm.LMS, random_steps(seed), no_check)
            settle(cluster)
            assert_one_voting_ring(cluster)


@pytest.mark.parametrize("algorithm", [Algorithm.FFSPLIT, Algorithm.LMS])
def test_healed_cluster_regains_all_votes(algorithm):
    for seed in range(RUNS):
        with report_seed(seed):
            cluster = play_steps(algorithm, random_steps(seed), no_check)

            cluster.heal()
            for node_id in cluster.configured:
                cluster.join(node_id)
            settle(cluster)

            assert sorted(cluster.ack_rings) == list(cluster.configured)
            assert cluster.world.snapshot().summary == "all nodes are connected and have the vote"


@contextmanager
def report_seed(seed):
    """Add the seed to a failed assertion.

    `play_steps(algorithm, random_steps(seed), print)` replays it.
    """
    try:
        yield
    except AssertionError as error:
        error.add_note(f"seed {seed}: {random_steps(seed)}")
        raise
