"""A fake cluster that splits at random, and whose nodes read their votes late."""

import random
from dataclasses import dataclass, field

from tests.support.fakes.world import FakeClient, VotingWorld, ring
from thirdvote.core.protocol.messages import Message, NodeListReply, VoteInfo, VoteInfoReply
from thirdvote.types import Algorithm, Heuristics, RingId, Vote

NODE_COUNT = 4
# A kind is repeated to make it more likely.
STEP_KINDS = ("split", "settle", "report", "report", "read", "read", "read", "leave", "join")


@dataclass
class SplittingCluster:
    """A fake cluster whose Corosync forms arbitrary rings.

    A node reads the arbitrator's messages only when it replies, so it can act on an old vote
    indefinitely. As in the stock client, only votes for the last reported ring count.

    Attributes:
        clients: The connected nodes. This and the other dictionaries are keyed by node ID.
        actual: The ring and members that a node's Corosync has installed.
        unread: The messages that have arrived at a node, and that it has yet to process.
        reported_rings: The ring that a node last reported to the arbitrator.
        ack_rings: The ring for which a node has an ACK.
        sequence: The sequence number of the newest ring.
    """

    world: VotingWorld
    algorithm: Algorithm
    clients: dict[int, FakeClient] = field(default_factory=dict)
    actual: dict[int, tuple[RingId, tuple[int, ...]]] = field(default_factory=dict)
    unread: dict[int, list[Message]] = field(default_factory=dict)
    reported_rings: dict[int, RingId] = field(default_factory=dict)
    ack_rings: dict[int, RingId] = field(default_factory=dict)
    sequence: int = 10
    node_count: int = NODE_COUNT

    @property
    def configured(self):
        return range(1, self.node_count + 1)

    def split(self, groups):
        """Form new rings. `groups[i]` is the partition of node i + 1."""
        self.sequence += 4
        for group in set(groups):
            members = tuple(node_id for node_id in self.configured if groups[node_id - 1] == group)
            for node_id in members:
                self.actual[node_id] = (ring(members[0], self.sequence), members)

    def heal(self):
        """Put all nodes in one ring."""
        self.split([0] * self.node_count)

    def join(self, node_id):
        if node_id not in self.clients:
            client = self.world.join(node_id, *self.configured, algorithm=self.algorithm)
            client.auto_reply = False
            self.clients[node_id] = client
            self.unread[node_id] = []
            self.report(node_id)

    def report(self, node_id, heuristics=None):
        """Make a connected node report its actual ring, which discards its vote."""
        if node_id in self.clients:
            self.ack_rings.pop(node_id, None)
            ring_id, members = self.actual[node_id]
            self.reported_rings[node_id] = ring_id
            self.unread[node_id] += self.clients[node_id].membership(
                ring_id, *members, heuristics=heuristics
            )

    def read_next_vote(self, node_id):
        """Process pending messages up to the first VOTE_INFO, and reply to it."""
        unread = self.unread.get(node_id, [])
        while unread:
            message = unread.pop(0)
            has_vote = isinstance(message, VoteInfo | NodeListReply)
            if has_vote and message.ring_id == self.reported_rings[node_id]:
                self.apply_vote(node_id, message.vote)
            if isinstance(message, VoteInfo):
                unread += self.clients[node_id].send(VoteInfoReply(message.sequence_number))
                return

    def apply_vote(self, node_id, vote):
        if vote is Vote.ACK:
            self.ack_rings[node_id] = self.reported_rings[node_id]
        elif vote is not Vote.NO_CHANGE:
            self.ack_rings.pop(node_id, None)

    def collect_messages(self):
        for node_id, client in self.clients.items():
            self.unread[node_id] += client.drain()

    def leave(self, node_id):
        if node_id in self.clients:
            self.clients.pop(node_id).leave()
            for table in (self.unread, self.reported_rings, self.ack_rings):
                table.pop(node_id, None)


def random_steps(seed):
    """Return 20 random steps, weighted so that ring changes often meet unread votes."""
    rng = random.Random(seed)

    def random_groups():
        return [rng.randrange(rng.choice((1, 2, 2, 3))) for _ in range(NODE_COUNT)]

    def random_step():
        node_id = rng.randint(1, NODE_COUNT)
        match rng.choice(STEP_KINDS):
            case "split":
                return ("split", random_groups())
            case "settle":
                return ("settle", random_groups())
            case "report":
                return ("report", node_id, rng.choice((None, Heuristics.PASS, Heuristics.FAIL)))
            case kind:
                return (kind, node_id)

    return [random_step() for _ in range(20)]


def play_steps(algorithm, steps, check):
    """Run the steps on a fully connected cluster, call `check` after each, and return it."""
    cluster = SplittingCluster(VotingWorld(), algorithm)
    cluster.heal()
    for node_id in cluster.configured:
        cluster.join(node_id)
    for step in steps:
        match step:
            case ("split", list(groups)):
                cluster.split(groups)
            case ("settle", list(groups)):
                cluster.split(groups)
                settle(cluster)
            case ("report", int(node_id), heuristics):
                assert heuristics is None or isinstance(heuristics, Heuristics)
                cluster.report(node_id, heuristics)
            case ("read", int(node_id)):
                cluster.read_next_vote(node_id)
            case ("leave", int(node_id)):
                cluster.leave(node_id)
            case ("join", int(node_id)):
                cluster.join(node_id)
        cluster.collect_messages()
        check(cluster)
    return cluster


def settle(cluster):
    """Make all nodes report their actual ring and reply until no messages remain."""
    for node_id in cluster.clients:
        cluster.report(node_id)
    cluster.collect_messages()
    while any(cluster.unread.values()):
        for node_id in cluster.clients:
            cluster.read_next_vote(node_id)
        cluster.collect_messages()


def no_check(cluster):
    """Check nothing between steps."""
