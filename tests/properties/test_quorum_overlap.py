"""Randomized tests that no two partitions are quorate at once, as time passes.

Nodes send echoes, give up, are killed, and stay frozen after a ring change. The disk is slow.

Under `safe`, no ring gets the vote while a node outside it may still report quorum. Under every
policy, an ACK is sent only to a node that is in the ledger, and a fully connected cluster has all
its votes.
"""

from __future__ import annotations

import random
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from math import inf

import pytest

from tests.support.fakes.splitting_cluster import NODE_COUNT, SplittingCluster
from tests.support.fakes.world import SAFE_SETTINGS, VotingWorld
from tests.support.hypothesis_examples import scale_examples
from thirdvote.core.protocol.messages import EchoReply, NodeListReply, VoteInfo
from thirdvote.core.voting.interface import ConnectionEnd
from thirdvote.types import Algorithm, ClusterName, Handover, Heuristics, NodeId, RingId, Vote

pytestmark = pytest.mark.slow

RUNS = scale_examples(20)
CLUSTER = ClusterName(b"c")
# The defaults of corosync-qdevice.
HEARTBEAT_S = 8.0
DEVICE_TIMEOUT_S = 10.0
SYNC_TIMEOUT_S = 30.0
# Seconds after a ring change until the timer of a daemon that has given up casts "no".
LAST_POLL_S = 5.3
FAST_SETTINGS = replace(SAFE_SETTINGS, handover=Handover.FAST)


@dataclass
class TimedCluster(SplittingCluster):
    """A `SplittingCluster` with a clock.

    As with Corosync, time passes only after every connected node has reported its actual ring.

    Attributes:
        quorate_rings: For each node that may be quorate through a vote, the ring of that vote.
        quorate_until: When that quorum ends, if the daemon was killed or keeps voting on its own.
        awaiting_echo: The nodes that have not read the reply to their last echo.
        still_voting: The disconnected nodes whose daemon votes without the arbitrator.
        check_overlap: Whether to call `assert_no_overlap` as time passes.
    """

    quorate_rings: dict[int, RingId] = field(default_factory=dict)
    quorate_until: dict[int, float] = field(default_factory=dict)
    next_echo_at: dict[int, float] = field(default_factory=dict)
    awaiting_echo: set[int] = field(default_factory=set)
    ring_changed_at: dict[int, float] = field(default_factory=dict)
    still_voting: set[int] = field(default_factory=set)
    check_overlap: bool = True

    def split(self, groups):
        before = dict(self.actual)
        super().split(groups)
        for node_id, (ring_id, members) in before.items():
            _, new_members = self.actual[node_id]
            if new_members == members:
                self.actual[node_id] = ring_id, members
            else:
                self.on_ring_change(node_id)

    def on_ring_change(self, node_id):
        now = self.world.now
        self.ring_changed_at[node_id] = now
        if self.quorate_until.get(node_id, 0.0) > now:
            delay = LAST_POLL_S if node_id in self.still_voting else SYNC_TIMEOUT_S
            self.quorate_until[node_id] = now + delay

    def join(self, node_id):
        if node_id not in self.clients:
            self.next_echo_at[node_id] = self.world.now + HEARTBEAT_S
            self.still_voting.discard(node_id)
            self.awaiting_echo.discard(node_id)
            super().join(node_id)

    def apply_vote(self, node_id, vote):
        super().apply_vote(node_id, vote)
        if vote in (Vote.ACK, Vote.NACK):
            self.quorate_rings.pop(node_id, None)
            self.quorate_until.pop(node_id, None)
        if vote is Vote.ACK:
            self.quorate_rings[node_id] = self.reported_rings[node_id]
            record = self.world.ledger.get(CLUSTER)
            assert record is not None, "an ACK was sent before the cluster was in the ledger"
            assert NodeId(node_id) in {holder.node_id for holder in record.holders}, (
                f"node {node_id} has an ACK, and is not in the ledger"
            )

    def read_all(self, node_id):
        """Process all pending messages, including those that the replies trigger."""
        while self.unread.get(node_id):
            message = self.unread[node_id].pop(0)
            self.handle_message(node_id, message)
            if isinstance(message, VoteInfo):
                self.unread[node_id] += self.clients[node_id].reply_to(message)
            self.collect_messages()

    def handle_message(self, node_id, message):
        if isinstance(message, EchoReply):
            self.awaiting_echo.discard(node_id)
        has_vote = isinstance(message, VoteInfo | NodeListReply)
        if has_vote and message.ring_id == self.reported_rings[node_id]:
            self.apply_vote(node_id, message.vote)

    def leave(self, node_id, ending=ConnectionEnd.GOODBYE, *, keeps_voting=False):
        """Stop or kill the node's daemon. After a kill, Corosync uses its last poll for a while.

        With `keeps_voting`, the daemon keeps casting its vote.
        """
        if node_id not in self.clients:
            return
        client = self.clients.pop(node_id)
        if ending is ConnectionEnd.GOODBYE and not keeps_voting:
            self.quorate_rings.pop(node_id, None)
        elif node_id in self.quorate_rings:
            self.quorate_until[node_id] = self.quorum_end(node_id, keeps_voting)
            if keeps_voting:
                self.still_voting.add(node_id)
        for table in (self.unread, self.reported_rings, self.ack_rings):
            table.pop(node_id, None)
        client.leave(ending)

    def quorum_end(self, node_id, keeps_voting):
        """Return until when a quorate node stays quorate if it disconnects now."""
        if self.actual_ring(node_id) != self.quorate_rings[node_id]:
            # Corosync keeps reporting the old ring's quorum while it waits for a poll.
            return self.ring_changed_at[node_id] + SYNC_TIMEOUT_S
        return inf if keeps_voting else self.world.now + DEVICE_TIMEOUT_S

    def actual_ring(self, node_id):
        ring_id, _members = self.actual[node_id]
        return ring_id

    def has_reported_ring(self, node_id):
        return self.reported_rings.get(node_id) == self.actual_ring(node_id)

    def pass_time(self, seconds, awake):
        """Advance time. Nodes in `awake` read their messages, and the others appear to hang."""
        for node_id in self.clients:
            if not self.has_reported_ring(node_id):
                self.report(node_id)

        end = self.world.now + seconds
        while self.world.now < end:
            for node_id in sorted(awake & self.clients.keys()):
                self.read_all(node_id)
            self.complete_writes()
            self.advance_clock(end)
            self.collect_messages()
            self.send_due_echoes()
            self.expire_quorums()
            if self.check_overlap:
                assert_no_overlap(self)

    def advance_clock(self, end):
        """Advance by 0.01 to 0.5 seconds, stopping at the next echo or at `end` if possible."""
        echo_times = [self.next_echo_at[node_id] for node_id in self.clients]
        remaining_s = min([end, *echo_times]) - self.world.now
        self.world.pass_time(max(0.01, min(0.5, remaining_s)))

    def expire_quorums(self):
        self.quorate_until = {
            node_id: until
            for node_id, until in self.quorate_until.items()
            if until > self.world.now
        }
        self.quorate_rings = {
            node_id: ring_id
            for node_id, ring_id in self.quorate_rings.items()
            if node_id in self.clients or node_id in self.quorate_until
        }

    def send_due_echoes(self):
        """A daemon gives up instead if its connection is closed or its last echo is unanswered."""
        due = [node_id for node_id in self.clients if self.next_echo_at[node_id] <= self.world.now]
        for node_id in due:
            if self.clients[node_id].closed is not None or node_id in self.awaiting_echo:
                self.leave(node_id, keeps_voting=self.algorithm is Algorithm.TWO_NODE_LMS)
            else:
                self.next_echo_at[node_id] += HEARTBEAT_S
                self.awaiting_echo.add(node_id)
                self.unread[node_id] += self.clients[node_id].echo()

    def complete_writes(self):
        """Complete all pending ledger writes."""
        while self.world.persists:
            waiting = self.world.persists
            self.world.persists = []
            self.world.complete_writes(*waiting)
            self.collect_messages()


def assert_no_overlap(cluster):
    """Assert that every node quorate in another ring is a member of the voting ring."""
    for node_id, vote_ring in cluster.ack_rings.items():
        actual_ring, members = cluster.actual[node_id]
        if actual_ring != vote_ring:
            members = cluster.configured  # A vote for an old ring does not count.
        others = {other for other, ring_id in cluster.quorate_rings.items() if ring_id != vote_ring}
        assert others <= set(members), (
            f"{others} may report quorum without node {node_id}, "
            f"which has the vote for ring {vote_ring} with {members}"
        )


# A kind is repeated to make it more likely.
STEP_KINDS = (
    "split",
    "settle",
    "report",
    "read",
    "read",
    "leave",
    "kill",
    "join",
    "join",
    "pass",
    "pass",
    "disk",
    "heuristics",
)


def script(seed, nodes=NODE_COUNT):
    """Return 25 random steps for `apply_step`."""
    all_nodes = range(1, nodes + 1)
    rng = random.Random(seed)

    def random_step():
        node_id = rng.choice(all_nodes)
        match rng.choice(STEP_KINDS):
            case "split":
                return ("split", [rng.randrange(2) for _ in all_nodes])
            case "pass":
                awake = [candidate for candidate in all_nodes if rng.random() < 0.8]
                return ("pass", rng.choice((0.3, 1.5, 4.0, 12.0, 25.0)), awake)
            case "heuristics":
                return ("heuristics", node_id, rng.choice((Heuristics.PASS, Heuristics.FAIL)))
            case kind:
                return (kind, node_id)

    return [random_step() for _ in range(25)]


def play(settings, algorithm, steps, *, check_overlap, nodes=NODE_COUNT):
    """Run the steps on a new cluster whose disk writes only when told to, and return it."""
    cluster = TimedCluster(VotingWorld(settings), algorithm, node_count=nodes)
    cluster.world.is_disk_blocked = True
    cluster.check_overlap = check_overlap
    cluster.heal()
    for node_id in cluster.configured:
        cluster.join(node_id)
    for step in steps:
        apply_step(cluster, step)
        cluster.collect_messages()
        if check_overlap:
            assert_no_overlap(cluster)
    return cluster


def apply_step(cluster, step):
    match step:
        case ("split", list(groups)) if all(map(cluster.has_reported_ring, cluster.clients)):
            cluster.split(groups)  # Connected nodes report every change.
        case ("settle", _):
            cluster.pass_time(0.1, awake=set(cluster.configured))
        case ("report", int(node_id)):
            cluster.report(node_id)
        case ("heuristics", int(node_id), Heuristics() as value):
            if node_id in cluster.clients:
                cluster.unread[node_id] += cluster.clients[node_id].heuristics(value)
        case ("read", int(node_id)):
            cluster.read_all(node_id)
        case ("leave", int(node_id)):
            cluster.leave(node_id)
        case ("kill", int(node_id)):
            cluster.leave(node_id, ConnectionEnd.CLOSED)
        case ("join", int(node_id)):
            cluster.join(node_id)
        case ("pass", float(seconds), list(awake)):
            cluster.pass_time(seconds, set(awake))
        case ("disk", _):
            cluster.complete_writes()


@contextmanager
def report_seed(seed):
    """Add the seed to a failed assertion."""
    try:
        yield
    except AssertionError as error:
        error.add_note(f"seed {seed}")
        raise


CLUSTER_KINDS = [
    pytest.param(Algorithm.FFSPLIT, 4, id="ffsplit-4"),
    pytest.param(Algorithm.LMS, 4, id="lms-4"),
    pytest.param(Algorithm.FFSPLIT, 2, id="ffsplit-2"),
    pytest.param(Algorithm.LMS, 2, id="lms-2"),
    pytest.param(Algorithm.TWO_NODE_LMS, 2, id="2nodelms"),
]


@pytest.mark.parametrize(("algorithm", "nodes"), CLUSTER_KINDS)
@pytest.mark.parametrize("block", range(2))
def test_safe_never_overlaps(algorithm, nodes, block):
    for seed in range(block * RUNS, (block + 1) * RUNS):
        with report_seed(seed):
            play(SAFE_SETTINGS, algorithm, script(seed, nodes), check_overlap=True, nodes=nodes)


def test_check_detects_overlap_under_fast():
    """Under `fast`, a killed daemon's node stays quorate for a while, so the check must fail."""

    def overlaps(seed):
        try:
            play(FAST_SETTINGS, Algorithm.FFSPLIT, script(seed), check_overlap=True)
        except AssertionError as error:
            return "may report quorum without" in str(error)
        return False

    assert any(map(overlaps, range(20)))


@pytest.mark.parametrize("settings", [SAFE_SETTINGS, FAST_SETTINGS], ids=["safe", "fast"])
@pytest.mark.parametrize(("algorithm", "nodes"), CLUSTER_KINDS)
def test_healed_cluster_regains_all_votes(settings, algorithm, nodes):
    for seed in range(RUNS):
        with report_seed(seed):
            cluster = play(
                settings, algorithm, script(seed, nodes), check_overlap=False, nodes=nodes
            )

            cluster.heal()
            for node_id in cluster.configured:
                if node_id in cluster.clients and cluster.clients[node_id].closed is not None:
                    cluster.leave(node_id)
                cluster.join(node_id)
            cluster.pass_time(20.0, awake=set(cluster.configured))

            assert sorted(cluster.ack_rings) == list(cluster.configured)
            assert cluster.world.snapshot().summary == "all nodes are connected and have the vote"
            assert cluster.world.snapshot().waiting == ""
