"""Generate random scenarios: lists of actions by the nodes of one cluster.

A scenario depends only on its seed, not on a server's replies. The generator simulates nodes that
start, stop and become partitioned. Each change queues reports on the affected nodes, which are sent
in any order, late or never. Some scenarios also contain messages that no healthy node would send. A
*slot* identifies a connection, and is normally the node ID.

The player skips impossible actions, such as a message from a disconnected node. Every subsequence
of a scenario is therefore valid too, which makes shrinking possible.
"""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, replace

from tests.stress.lockstep.servers import HEARTBEAT_MS
from thirdvote.core.protocol.messages import (
    AskForVote,
    ClientMessage,
    HeuristicsChange,
    Init,
    NodeList,
    Preinit,
    SetOption,
    VoteInfoReply,
)
from thirdvote.types import (
    Algorithm,
    ClusterName,
    Heuristics,
    NodeId,
    NodeInfo,
    NodeListType,
    RingId,
    TieBreaker,
    TieBreakerMode,
)

# Added to a node's slot for a second connection that claims the same node ID.
INTRUDER_SLOT = 1000

# Node IDs that are derived from an IPv4 address can exceed this.
LARGE_ID = 2**31 - 1


@dataclass(frozen=True)
class Connect:
    """Open a connection."""

    slot: int


@dataclass(frozen=True)
class Disconnect:
    """Close a connection."""

    slot: int


@dataclass(frozen=True)
class SendMessage:
    """Send a message. The player fills in the cluster name of a PREINIT."""

    slot: int
    message: ClientMessage


@dataclass(frozen=True)
class Withhold:
    """Stop (`on`) or resume replying to VOTE_INFO automatically."""

    slot: int
    on: bool


@dataclass(frozen=True)
class ReplyToVoteInfo:
    """Reply to the oldest unanswered VOTE_INFO."""

    slot: int


Action = Connect | Disconnect | SendMessage | Withhold | ReplyToVoteInfo


@dataclass(frozen=True)
class Scenario:
    """A cluster's settings and the actions of its nodes."""

    seed: int
    algorithm: Algorithm
    tie_breaker: TieBreaker
    actions: tuple[Action, ...]


def generate_scenario(seed, algorithm=None, *, allow_invalid=True):
    """Generate the scenario for a seed.

    With `allow_invalid`, about one scenario in four has messages that no healthy node sends.
    """
    return _Generator(seed, algorithm, allow_invalid).generate()


def with_initial_lists(scenario):
    """Return the scenario with every configuration list marked as the initial one."""
    return replace(scenario, actions=tuple(map(_with_initial_list, scenario.actions)))


def _with_initial_list(action):
    if (
        not isinstance(action, SendMessage)
        or getattr(action.message, "list_type", None) is not NodeListType.CHANGED_CONFIG
    ):
        return action
    return replace(action, message=replace(action.message, list_type=NodeListType.INITIAL_CONFIG))


NO_RING = RingId(NodeId(0), 0)


@dataclass
class _Node:
    node_id: int
    up: bool = False
    heuristics: Heuristics = Heuristics.UNDEFINED
    ring: RingId = NO_RING
    number: int = 0


class _Generator:
    """Simulates a cluster and records what its nodes send."""

    def __init__(self, seed, algorithm, allow_invalid):
        self.seed = seed
        self.requested_algorithm = algorithm
        self.allow_invalid = allow_invalid
        self.actions: list[Action] = []
        # The messages that each node has queued but not yet sent.
        self.queued: dict[int, list[ClientMessage]] = defaultdict(list)

    def generate(self):
        self.rng = random.Random(self.seed)
        rng = self.rng
        self.algorithm = self.requested_algorithm or rng.choice(
            [Algorithm.FFSPLIT, Algorithm.FFSPLIT, Algorithm.LMS, Algorithm.TWO_NODE_LMS]
        )
        self.sends_invalid = self.allow_invalid and rng.random() < 0.25
        count = (
            2
            if self.algorithm is Algorithm.TWO_NODE_LMS
            else rng.choice([1, 2, 2, 2, 3, 3, 4, 4, 5, 6])
        )
        ids = sorted(rng.sample(range(1, 9), count))
        if self.algorithm is Algorithm.LMS and rng.random() < 0.1:
            ids = [
                LARGE_ID + node_id if position or rng.random() < 0.7 else node_id
                for position, node_id in enumerate(ids)
            ]
        self.configured = (
            ids
            if self.algorithm is Algorithm.TWO_NODE_LMS or rng.random() < 0.8
            else sorted({*ids, rng.randint(1, 9)})
        )
        mode = rng.choice(list(TieBreakerMode))
        self.tie_breaker = TieBreaker(
            mode, NodeId(rng.choice(ids) if mode is TieBreakerMode.NODE_ID else 0)
        )
        self.nodes = {node_id: _Node(node_id) for node_id in ids}
        self.uses_heuristics = rng.random() < 0.4
        self.sequence = rng.randint(1, 20)
        self.partitions = [set(ids)]
        self.replies_slowly = rng.random() < 0.2
        self.keep_active = rng.choice([True, True, False, None])
        if rng.random() < 0.5:
            self._start_together()
        for _ in range(rng.randint(5, 25) * (2 if self.replies_slowly else 1)):
            self._random_event()
        self._send_queued(len(self.actions))
        return Scenario(self.seed, self.algorithm, self.tie_breaker, tuple(self.actions))

    def _start_together(self):
        for node in self.nodes.values():
            self._start_node(node)
        self._send_queued(100)

    def _random_event(self):
        events: list[tuple[int, Callable[[], None]]] = [
            (4, self._start_random_node),
            (2, self._stop_random_node),
            (4, self._split),
            (3, self._heal),
            (1, self._drop_connection),
            (1 if self.uses_heuristics else 0, self._change_heuristics),
            (1, self._change_configuration),
            (1, self._change_keep_active),
            (1, self._send_redundant_message),
            (1, self._withhold),
            (12 if self.replies_slowly else 1, self._reply_to_vote_info),
            (2 if self.sends_invalid else 0, self._send_invalid_message),
        ]
        (event,) = self.rng.choices(
            [event for _, event in events], [weight for weight, _ in events]
        )
        event()
        self._send_queued(self.rng.choice([0, 1, 2, 4, 100, 100]))

    def _send_queued(self, count):
        """Send up to `count` queued messages, preserving the order within each node."""
        for _ in range(count):
            waiting = [node_id for node_id, messages in self.queued.items() if messages]
            if not waiting:
                return
            node_id = self.rng.choice(waiting)
            self.actions.append(SendMessage(node_id, self.queued[node_id].pop(0)))

    def _random_node(self, *, up):
        nodes = [node for node in self.nodes.values() if node.up is up]
        return self.rng.choice(nodes) if nodes else None

    def _partition(self, node):
        return next(partition for partition in self.partitions if node.node_id in partition)

    def _members(self, node):
        return sorted(other for other in self._partition(node) if self.nodes[other].up)

    def _start_random_node(self):
        node = self._random_node(up=False)
        if node is not None:
            self._start_node(node)

    def _start_node(self, node):
        node.up = True
        self._new_ring(self._partition(node), joining=node)
        self._connect(node)

    def _connect(self, node):
        """Send the stock client's opening messages. Those after INIT may be delayed."""
        slot = node.node_id
        rng = self.rng
        self.actions.append(Connect(slot))
        if self.replies_slowly:
            self.actions.append(Withhold(slot, True))
        node.number = rng.randint(0, 5)
        self.queued[slot].clear()
        if self.uses_heuristics:
            node.heuristics = rng.choice(list(Heuristics))
        burst: list[ClientMessage] = [Preinit(self._next_sequence_number(node), ClusterName(b""))]
        burst.append(self._init(node))
        if self.keep_active is not None:
            burst.append(SetOption(self._next_sequence_number(node), None, self.keep_active))
        burst += [self._config(node, NodeListType.INITIAL_CONFIG), self._membership(node)]
        burst.append(self._quorum(node))
        at_once = len(burst) if rng.random() < 0.7 else rng.randint(2, len(burst))
        self.actions += [SendMessage(slot, message) for message in burst[:at_once]]
        self.queued[slot] += burst[at_once:]

    def _stop_random_node(self):
        node = self._random_node(up=True)
        if node is None:
            return
        node.up = False
        self.queued[node.node_id].clear()
        close = Disconnect(node.node_id)
        early = self.rng.random() < 0.5
        if early:
            self.actions.append(close)
        self._new_ring(self._partition(node))
        if not early:
            self._send_queued(self.rng.choice([0, 1, 100]))
            self.actions.append(close)

    def _drop_connection(self):
        node = self._random_node(up=True)
        if node is not None:
            self.actions.append(Disconnect(node.node_id))
            if self.rng.random() < 0.7:
                self._connect(node)

    def _split(self):
        partition = max(self.partitions, key=len)
        if len(partition) < 2:
            return
        part = set(self.rng.sample(sorted(partition), self.rng.randint(1, len(partition) - 1)))
        self.partitions.remove(partition)
        for half in (part, partition - part):
            self.partitions.append(half)
            self._new_ring(half)

    def _heal(self):
        if len(self.partitions) < 2:
            return
        self.rng.shuffle(self.partitions)
        merged = self.partitions.pop() | self.partitions.pop()
        self.partitions.append(merged)
        self._new_ring(merged)

    def _new_ring(self, partition, joining=None):
        """Install a new ring and queue reports, except on a `joining` node, which sends its own."""
        members = sorted(node_id for node_id in partition if self.nodes[node_id].up)
        if not members:
            return
        self.sequence += self.rng.choice([1, 4, 4])
        ring_id = RingId(NodeId(members[0]), self.sequence)
        for node_id in members:
            node = self.nodes[node_id]
            node.ring = ring_id
            if node is not joining:
                if self.uses_heuristics and self.rng.random() < 0.3:
                    node.heuristics = self.rng.choice(list(Heuristics))
                self._queue(node, self._membership(node))
                if self.rng.random() < 0.8:
                    self._queue(node, self._quorum(node))

    def _change_heuristics(self):
        node = self._random_node(up=True)
        if node is not None:
            node.heuristics = self.rng.choice([Heuristics.PASS, Heuristics.FAIL])
            self._queue(node, HeuristicsChange(self._next_sequence_number(node), node.heuristics))

    def _change_configuration(self):
        if self.algorithm is not Algorithm.TWO_NODE_LMS or self.sends_invalid:
            self.configured = sorted(
                set(self.configured) ^ {self.rng.randint(1, 9)} | set(self.nodes)
            )
        for node in self.nodes.values():
            if node.up:
                self._queue(node, self._config(node, NodeListType.CHANGED_CONFIG))

    def _change_keep_active(self):
        node = self._random_node(up=True)
        if node is not None:
            self._queue(
                node, SetOption(self._next_sequence_number(node), None, self.rng.random() < 0.5)
            )

    def _send_redundant_message(self):
        node = self._random_node(up=True)
        if node is None:
            return
        messages: list[ClientMessage] = [
            self._membership(node),
            self._quorum(node),
            self._config(node, NodeListType.CHANGED_CONFIG),
            AskForVote(self._next_sequence_number(node)),
            VoteInfoReply(self.rng.randint(0, 12)),
            replace(self._init(node), sequence_number=self._next_sequence_number(node)),
            SetOption(
                self._next_sequence_number(node), self.rng.choice([HEARTBEAT_MS, 1, 1 << 31])
            ),
        ]
        message = self.rng.choice(messages)
        if self.rng.random() < 0.5:
            self.actions.append(SendMessage(node.node_id, message))
        else:
            self._queue(node, message)

    def _withhold(self):
        node = self._random_node(up=True)
        if node is not None:
            self.actions.append(Withhold(node.node_id, self.rng.random() < 0.6))

    def _reply_to_vote_info(self):
        node = self._random_node(up=True)
        if node is not None:
            self.actions.append(ReplyToVoteInfo(node.node_id))

    def _send_invalid_message(self):
        node = self._random_node(up=True)
        if node is None:
            return
        random_nodes = tuple(
            NodeInfo(NodeId(self.rng.randint(1, 9))) for _ in range(self.rng.randint(0, 4))
        )
        sender = NodeInfo(NodeId(node.node_id))
        messages: list[ClientMessage] = [
            replace(self._membership(node), nodes=random_nodes),
            replace(self._membership(node), nodes=(*random_nodes, sender)),
            replace(self._membership(node), nodes=(sender, sender)),
            replace(self._config(node, NodeListType.CHANGED_CONFIG), nodes=random_nodes),
            replace(self._config(node, NodeListType.CHANGED_CONFIG), nodes=(*random_nodes, sender)),
        ]
        if self.rng.random() < 0.3:
            self._intrude(node)
        else:
            self._queue(node, self.rng.choice(messages))

    def _intrude(self, node):
        """Connect a second client whose INIT conflicts with the cluster."""
        slot = INTRUDER_SLOT + node.node_id
        other = TieBreaker(TieBreakerMode.NODE_ID, NodeId(99))
        other_algorithm = Algorithm.FFSPLIT if self.algorithm is Algorithm.LMS else Algorithm.LMS
        init = self.rng.choice(
            [
                self._init(node),
                replace(self._init(node), tie_breaker=other),
                replace(self._init(node), node_id=NodeId(77), algorithm=int(other_algorithm)),
            ]
        )
        self.actions += [
            Connect(slot),
            SendMessage(slot, Preinit(1, ClusterName(b""))),
            SendMessage(slot, init),
            Disconnect(slot),
        ]

    def _queue(self, node, message):
        self.queued[node.node_id].append(message)

    def _next_sequence_number(self, node):
        node.number += 1
        return node.number

    def _init(self, node):
        # All message types and all option types.
        supported = tuple(range(18)), tuple(range(24))
        number = self._next_sequence_number(node)
        node_id = NodeId(node.node_id)
        algorithm = int(self.algorithm)
        return Init(
            number, *supported, node_id, algorithm, HEARTBEAT_MS, self.tie_breaker, node.ring
        )

    def _config(self, node, kind):
        nodes = tuple(NodeInfo(NodeId(node_id)) for node_id in self.configured)
        return NodeList(
            self._next_sequence_number(node), kind, self.rng.choice([None, 1, 2]), nodes=nodes
        )

    def _membership(self, node):
        nodes = tuple(NodeInfo(NodeId(node_id)) for node_id in self._members(node))
        heuristics = None if node.heuristics is Heuristics.UNDEFINED else node.heuristics
        return NodeList(
            self._next_sequence_number(node),
            NodeListType.MEMBERSHIP,
            None,
            node.ring,
            nodes=nodes,
            heuristics=heuristics,
        )

    def _quorum(self, node):
        nodes = tuple(NodeInfo(NodeId(node_id)) for node_id in self._members(node))
        return NodeList(
            self._next_sequence_number(node),
            NodeListType.QUORUM,
            quorate=self.rng.random() < 0.5,
            nodes=nodes,
        )
