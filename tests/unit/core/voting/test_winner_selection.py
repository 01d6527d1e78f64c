"""Tests for `WinnerSelector`: which nodes the algorithm sees, and what it remembers."""

from dataclasses import replace

import pytest

from tests.support.samples.voting_views import LOWEST, ids
from tests.unit.core.voting.nodes import connected
from thirdvote.core.model.reasons import ReasonCode
from thirdvote.core.voting.ha_guests import HaGuestRules
from thirdvote.core.voting.handover import ClusterContext
from thirdvote.core.voting.holder_registry import HolderRegistry
from thirdvote.core.voting.outbox import Outbox
from thirdvote.core.voting.release_rules import ReleaseRules
from thirdvote.core.voting.winner_selection import WinnerSelector
from thirdvote.types import Algorithm, ClusterName, Heuristics, NodeId, Vote

ACK = Vote.ACK
NACK = Vote.NACK
WAIT = Vote.WAIT_FOR_REPLY


def make_node(node_id, *peers, ring=12, config=(1, 2), version=1):
    """Return a node that is in a ring with these peers."""
    node = connected(node_id, ring, (node_id, *peers))
    node.view = replace(node.view, config_list=ids(*config), keep_active_partition=True)
    node.config_version = version
    return node


def make_selector(algorithm, *nodes, last_winners=(), is_proxmox=False):
    """Return a selector for these nodes. On Proxmox VE, only `last_winners` are up to date."""
    by_id = {node.node_id: node for node in nodes}
    context = ClusterContext(ClusterName(b"c"), algorithm, LOWEST, Outbox(), by_id)
    holders = HolderRegistry(algorithm, configured=ids(*by_id), has_config_version=is_proxmox)
    holders.set_partition(ids(*last_winners), ring=8, heartbeat_ms=8000, now=0.0)
    return WinnerSelector(
        context, holders, HaGuestRules(context, holders, ReleaseRules(context, holders))
    )


def decide_votes(selector, requester=None):
    return {node_id: verdict.vote for node_id, verdict in selector.decide(requester).items()}


def decide_outcomes(selector, requester=None):
    verdicts = selector.decide(requester)
    return {node_id: (verdict.vote, verdict.reason.code) for node_id, verdict in verdicts.items()}


class TestHiddenNodes:
    @pytest.mark.parametrize(
        ("algorithm", "code"),
        [(Algorithm.FFSPLIT, ReasonCode.ENOUGH), (Algorithm.LMS, ReasonCode.ONLY_PARTITION)],
    )
    def test_removed_node_is_denied(self, algorithm, code):
        selector = make_selector(algorithm, make_node(1), make_node(2, config=(2,), version=2))
        assert decide_outcomes(selector, requester=1) == {
            1: (NACK, ReasonCode.NOT_CONFIGURED),
            2: (ACK, code),
        }

    @pytest.mark.parametrize(
        ("behind_since", "unanswered_since", "votes"),
        [
            (-5.0, -5.0, {1: ACK}),
            (-5.0, None, {1: WAIT, 2: WAIT}),
            (None, -5.0, {1: WAIT, 2: WAIT}),
        ],
    )
    def test_only_unresponsive_laggard_is_ignored(self, behind_since, unanswered_since, votes):
        laggard = make_node(2, 1, ring=8)
        laggard.behind_since = behind_since
        laggard.unanswered_since = unanswered_since
        assert decide_votes(make_selector(Algorithm.FFSPLIT, make_node(1), laggard)) == votes


class TestStalePartitions:
    @pytest.mark.parametrize(
        "algorithm", [Algorithm.FFSPLIT, Algorithm.LMS, Algorithm.TWO_NODE_LMS]
    )
    def test_current_node_beats_stale_tie_breaker(self, algorithm):
        nodes = (make_node(1), make_node(2))
        selector = make_selector(algorithm, *nodes, last_winners=(2,), is_proxmox=True)
        assert decide_outcomes(selector, requester=1) == {
            1: (NACK, ReasonCode.OUT_OF_DATE),
            2: (ACK, ReasonCode.UP_TO_DATE),
        }

    def test_contest_of_current_nodes_keeps_its_reasons(self):
        nodes = (make_node(1), make_node(2), make_node(3))
        selector = make_selector(Algorithm.LMS, *nodes, last_winners=(2, 3), is_proxmox=True)
        assert decide_outcomes(selector) == {
            1: (NACK, ReasonCode.OUT_OF_DATE),
            2: (ACK, ReasonCode.TIE),
            3: (NACK, ReasonCode.CAME_LATER),
        }

    def test_stale_half_wins_if_no_current_one_can(self):
        config = (1, 2, 3, 4)
        nodes = (make_node(1, 2, config=config), make_node(3, config=config))
        selector = make_selector(Algorithm.FFSPLIT, *nodes, last_winners=(3,), is_proxmox=True)
        assert decide_outcomes(selector) == {
            1: (ACK, ReasonCode.ONLY_HALF),
            3: (NACK, ReasonCode.TOO_FEW),
        }

    def test_stale_requester_counts_in_second_run(self):
        """Node 2 has the vote but loses the tie, so it gives the vote up when it asks."""
        nodes = (make_node(1), make_node(2))
        selector = make_selector(Algorithm.LMS, *nodes, last_winners=(3,), is_proxmox=True)
        selector.mark_granted(NodeId(2))
        assert decide_votes(selector) == {1: NACK, 2: ACK}
        assert decide_votes(selector, requester=2) == {1: ACK, 2: NACK}


class TestMemory:
    def test_ffsplit_keeps_last_winner_active(self):
        selector = make_selector(Algorithm.FFSPLIT, make_node(1), make_node(2), last_winners=(2,))
        assert decide_votes(selector) == {1: NACK, 2: ACK}

    def test_holder_keeps_vote_until_it_asks(self):
        selector = make_selector(Algorithm.LMS, make_node(1), make_node(2))
        selector.mark_granted(NodeId(2))
        assert decide_votes(selector) == {1: NACK, 2: ACK}
        assert decide_votes(selector, requester=2) == {1: ACK, 2: NACK}
        assert decide_votes(selector) == {1: ACK, 2: NACK}

    def test_disconnected_holder_returns_as_newcomer(self):
        selector = make_selector(Algorithm.LMS, make_node(1), make_node(2))
        selector.mark_granted(NodeId(2))
        selector.forget(NodeId(2))
        selector.forget(NodeId(3))
        assert decide_votes(selector) == {1: ACK, 2: NACK}

    def test_winner_has_no_vote_to_keep_until_granted(self):
        node1 = make_node(1)
        node2 = make_node(2)
        selector = make_selector(Algorithm.LMS, node1, node2)
        assert decide_votes(selector) == {1: ACK, 2: NACK}

        node2.view = replace(node2.view, heuristics=Heuristics.PASS)
        assert decide_votes(selector) == {1: NACK, 2: ACK}
