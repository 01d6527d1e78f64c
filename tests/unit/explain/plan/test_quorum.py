"""Tests for the model that predicts which partitions have quorum after failures."""

from dataclasses import replace

import pytest

from tests.support.samples.clusters import build_cluster, build_node, build_split_cluster
from tests.support.samples.voting_views import LOWEST, ids, prefer_node
from thirdvote.errors import UserError
from thirdvote.explain.plan.quorum import (
    ARBITRATOR_DOWN_REASON,
    MAX_NODES,
    MAX_WEIGHTED_NODES,
    VOTE_RETAINED_REASON,
    Device,
    Failure,
    QuorumSetup,
    apply_failure,
    healthy_state,
    model_cluster,
    parse_tie_breaker,
    quorate_partitions,
    state_with_nodes,
    uniform_setup,
    validate_setup,
)
from thirdvote.types import Algorithm, NodeId

FFSPLIT = Algorithm.FFSPLIT
LMS = Algorithm.LMS
TWO_NODE_LMS = Algorithm.TWO_NODE_LMS
ONE_NODE = {NodeId(1): 1}
TWO_NODES = {NodeId(1): 1, NodeId(2): 1}
ARBITRATOR_DOWN = Failure(arbitrator_fails=True)
SPLIT = Failure(parts=(ids(1), ids(2)))


def node_failure(*node_ids):
    return Failure(ids(*node_ids))


def apply_failures(setup, *failures):
    state = healthy_state(setup)
    for failure in failures:
        state = apply_failure(setup, state, failure)
    return state


def quorate_node_sets(setup, *failures):
    """Apply the failures in order, and return the node IDs of each quorate partition."""
    state = apply_failures(setup, *failures)
    return [set(partition.nodes) for partition in quorate_partitions(setup, state)]


@pytest.mark.parametrize(
    ("setup", "expected", "quorum"),
    [
        (uniform_setup(2, algorithm=None), 2, 2),
        (uniform_setup(4, FFSPLIT), 5, 3),
        (uniform_setup(15, LMS), 29, 15),
        (uniform_setup(15, LMS, votes=1), 16, 9),
        (QuorumSetup(TWO_NODES, two_node=True), 2, 1),
        (QuorumSetup(TWO_NODES, Device(FFSPLIT, votes=1), configured_expected_votes=5), 5, 3),
    ],
)
def test_votes_are_counted_as_corosync_counts_them(setup, expected, quorum):
    assert setup.expected_votes == expected
    assert setup.quorum == quorum


@pytest.mark.parametrize(
    "setup",
    [
        QuorumSetup(dict.fromkeys(map(NodeId, range(1, MAX_NODES + 2)), 1)),
        QuorumSetup({}),
        QuorumSetup({NodeId(number): number for number in range(1, MAX_WEIGHTED_NODES + 2)}),
        QuorumSetup(TWO_NODES, Device(FFSPLIT, votes=2)),
        QuorumSetup({NodeId(1): 2, NodeId(2): 1}, Device(FFSPLIT, votes=1)),
        QuorumSetup(ONE_NODE, Device(TWO_NODE_LMS, votes=1)),
        QuorumSetup(ONE_NODE, Device(Algorithm.TEST, votes=1)),
    ],
    ids=[
        "too many nodes",
        "no nodes",
        "too many weighted nodes",
        "ffsplit with two votes",
        "ffsplit with weighted nodes",
        "2nodelms with one node",
        "test algorithm",
    ],
)
def test_impossible_clusters_are_refused_with_a_hint(setup):
    with pytest.raises(UserError) as caught:
        validate_setup(setup)
    assert caught.value.hint


@pytest.mark.parametrize("algorithm", [FFSPLIT, LMS, TWO_NODE_LMS])
def test_two_nodes_survive_any_single_failure(algorithm):
    setup = uniform_setup(2, algorithm)
    assert quorate_node_sets(setup, node_failure(2)) == [{1}]
    assert quorate_node_sets(setup, node_failure(1)) == [{2}]
    assert quorate_node_sets(setup, ARBITRATOR_DOWN) == [{1, 2}]
    assert quorate_node_sets(setup, SPLIT) == [{1}]


def test_two_nodes_do_not_survive_two_failures():
    setup = uniform_setup(2, FFSPLIT)
    assert quorate_node_sets(setup, node_failure(2), node_failure(1)) == []
    assert quorate_node_sets(setup, node_failure(2), ARBITRATOR_DOWN) == []
    assert quorate_node_sets(setup, Failure(down=ids(2), arbitrator_fails=True)) == []


def test_plain_lms_loses_its_vote_with_the_arbitrator():
    assert quorate_node_sets(uniform_setup(2, LMS), node_failure(2), ARBITRATOR_DOWN) == []


def test_vote_moves_when_holder_fails():
    setup = uniform_setup(2, FFSPLIT)
    assert quorate_node_sets(setup, SPLIT, node_failure(1)) == [{2}]


def test_no_partition_has_the_vote_without_arbitrator():
    state = apply_failures(uniform_setup(2, FFSPLIT), SPLIT, ARBITRATOR_DOWN)
    assert [partition.reason for partition in state.partitions] == [ARBITRATOR_DOWN_REASON] * 2


def test_fifteen_nodes_match_proxmox_ve_documentation():
    """Without a device, 7 nodes may fail.

    With lms, 14 may fail, but none while the arbitrator is down.
    """
    without_device = uniform_setup(15, algorithm=None)
    with_device = uniform_setup(15, LMS)

    assert quorate_node_sets(without_device, node_failure(*range(1, 8))) == [set(range(8, 16))]
    assert quorate_node_sets(without_device, node_failure(*range(1, 9))) == []
    assert quorate_node_sets(with_device, node_failure(*range(1, 15))) == [{15}]
    assert quorate_node_sets(with_device, ARBITRATOR_DOWN) == [set(range(1, 16))]
    assert quorate_node_sets(with_device, ARBITRATOR_DOWN, node_failure(15)) == []


def test_two_node_keeps_both_partitions_quorate():
    assert quorate_node_sets(QuorumSetup(TWO_NODES, two_node=True), SPLIT) == [{1}, {2}]


@pytest.mark.parametrize(
    "setup",
    [replace(uniform_setup(2, LMS), wait_for_all=True), uniform_setup(2, TWO_NODE_LMS)],
    ids=["lms with wait_for_all", "2nodelms"],
)
def test_some_devices_keep_their_vote_until_the_ring_changes(setup):
    (partition,) = apply_failures(setup, node_failure(2), ARBITRATOR_DOWN).partitions

    assert partition.reason == VOTE_RETAINED_REASON
    assert quorate_node_sets(setup, node_failure(2), ARBITRATOR_DOWN) == [{1}]
    assert quorate_node_sets(setup, ARBITRATOR_DOWN, node_failure(2)) == []


def test_cluster_may_run_without_its_arbitrator():
    (partition,) = state_with_nodes(
        uniform_setup(2, FFSPLIT), ids(1), is_arbitrator_up=False
    ).partitions
    assert partition.voted == ids()
    assert partition.reason == ARBITRATOR_DOWN_REASON


def test_setup_and_state_are_derived_from_snapshot():
    setup, state = model_cluster(build_cluster(tie_breaker="2"))

    assert setup.device.tie_breaker == prefer_node(2)
    assert setup.expected_votes == 3
    (partition,) = state.partitions
    assert partition.nodes == ids(1, 2)
    assert partition.voted == ids(1, 2)


def test_split_is_derived_from_snapshot():
    _, state = model_cluster(build_split_cluster())

    winner, loser = state.partitions
    assert winner.nodes == ids(1)
    assert winner.voted == ids(1)
    assert loser.nodes == ids(2)
    assert loser.voted == ids()
    assert state.ffsplit_winner == ids(1)
    assert loser.ring_id.sequence == 0xE  # from the sample's ring "2.e"


def test_newer_ring_overrides_an_old_membership():
    _, state = model_cluster(
        build_cluster(build_node(1), build_node(2, [2], "2.e", has_vote=False), algorithm="lms")
    )
    assert [partition.nodes for partition in state.partitions] == [ids(2)]


def test_algorithm_test_has_no_plan():
    with pytest.raises(UserError, match="algorithm test"):
        model_cluster(build_cluster(algorithm="test"))


def test_tie_breaker_parses_corosync_conf_values():
    assert [parse_tie_breaker(text) for text in ("lowest", "3")] == [LOWEST, prefer_node(3)]
    assert parse_tie_breaker("highest").choose_node([NodeId(1), NodeId(2)]) == 2
    for invalid in ("", "0", "middle", "²"):
        with pytest.raises(KeyError):
            parse_tie_breaker(invalid)
