"""Actions and seed scenarios for the `server` target."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from enum import IntEnum
from random import Random

from tests.golden.vectors.reader import exchanges
from tests.stress.fuzz.records import Record, Scenario, write
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import (
    AskForVote,
    EchoReply,
    EchoRequest,
    HeuristicsChange,
    Init,
    Message,
    NodeList,
    Preinit,
    SetOption,
    StartTls,
    VoteInfoReply,
)
from thirdvote.types import (
    Algorithm,
    ClusterName,
    Heuristics,
    Lease,
    NodeId,
    NodeInfo,
    NodeListType,
    NodeState,
    RingId,
    TieBreaker,
    TieBreakerMode,
)

LOWEST = TieBreaker(TieBreakerMode.LOWEST)
# The number of simultaneous connections. Each half belongs to one of the two clusters.
SLOTS = 6
CLUSTERS = (ClusterName(b"left"), ClusterName(b"right"))


class Action(IntEnum):
    """What a record does to the connection slot that its operand selects."""

    # The node sends the payload, after connecting if necessary.
    RECEIVE = 0
    DISCONNECT = 1
    # A pending TLS handshake succeeds. The payload is the name in the client certificate.
    SECURE = 2
    # Time passes. The payload's first byte is the duration in eighths of a second.
    WAIT = 3
    RECEIVE_CHUNKED = 4
    # Ledger writes start to fail or, if there is a payload, succeed again.
    FILL_DISK = 5
    # The operator releases all disconnected nodes of the slot's cluster.
    RELEASE = 6
    # The arbitrator is killed, and restarts from its ledger.
    RESTART = 7
    # The payload's first byte selects the handover policy: `safe`, `fast` or `stock`.
    CHANGE_POLICY = 8


def cluster_for_slot(slot):
    """Return the name of the cluster that a slot belongs to."""
    return CLUSTERS[slot // (SLOTS // 2)]


def seeds():
    """Return the captured exchanges and 80 generated scenarios, encoded."""
    rng = Random(5403)
    scenarios = (
        *_captured_scenarios(),
        *(_message_scenario(rng) for _ in range(40)),
        *(_partition_scenario(rng) for _ in range(40)),
    )
    return [write(scenario) for scenario in scenarios]


def _captured_scenarios():
    """Yield the captured exchanges, each played on two connections of one cluster."""
    for settings, exchange in enumerate(exchanges()):
        steps = [step.client for step in exchange.steps]
        if sum(map(len, steps)) < 10_000:
            records = [
                Record(Action.RECEIVE, slot, _with_cluster_name(slot, data))
                for data in steps
                for slot in (0, 1)
            ]
            yield Scenario(settings % 256, tuple(records))


def _with_cluster_name(slot, data):
    """Replace a PREINIT (message type 0) with one for the slot's cluster."""
    is_preinit = data[:2] == b"\0\0" and len(data) > 14
    return encode(Preinit(1, cluster_for_slot(slot))) if is_preinit else data


def _message_scenario(rng):
    """Return a scenario in which nodes join and then send random well-formed messages."""
    algorithm = rng.choice(tuple(Algorithm))
    tls = rng.randrange(3)
    records: list[Record] = []
    for slot in range(rng.randrange(1, SLOTS + 1)):
        records += _join_records(rng, slot, algorithm, secure=tls > 0)
    records += [
        Record(Action.RECEIVE, rng.randrange(SLOTS), encode(random_message(rng)))
        for _ in range(rng.randrange(5, 40))
    ]
    return Scenario(tls + 3 * rng.randrange(4), tuple(records))


def _join_records(rng, slot, algorithm, *, secure):
    tls = (
        [
            Record(Action.RECEIVE, slot, encode(StartTls(2))),
            Record(Action.SECURE, slot, cluster_for_slot(slot)),
        ]
        if secure
        else []
    )
    lease = rng.choice((None, None, Lease(1_000, 500, 1_000)))
    init = replace(
        _random_init(rng),
        node_id=NodeId(slot % 3 + 1),
        algorithm=algorithm,
        tie_breaker=LOWEST,
        lease=lease,
    )
    return [
        Record(Action.RECEIVE, slot, encode(Preinit(1, cluster_for_slot(slot)))),
        *tls,
        Record(Action.RECEIVE, slot, encode(init)),
    ]


# Settings bytes without TLS and with automatic VOTE_INFO replies: `safe` (twice), `safe` with late
# answers, `stock` and `fast`.
AUTO_REPLY_SETTINGS = (66, 66, 78, 192, 225)


def _partition_scenario(rng):
    """Return a scenario in which a cluster splits and merges at random.

    The nodes report their true membership, and reconnect when necessary.
    """
    nodes = range(1, rng.choice((2, 2, 3)) + 1)
    algorithm = rng.choice(
        (Algorithm.FFSPLIT, Algorithm.FFSPLIT, Algorithm.LMS, Algorithm.TWO_NODE_LMS)
    )
    config = NodeList(4, NodeListType.INITIAL_CONFIG, nodes=_node_infos(nodes))
    records: list[Record] = []
    connected: set[int] = set()
    for sequence in range(4, rng.choice((12, 16, 28)), 4):
        partitions = {node_id: rng.choice((1, 1, 2)) if records else 1 for node_id in nodes}
        for node_id in rng.sample(nodes, rng.choice((len(nodes), len(nodes), 1))):
            if node_id not in connected:
                records += [
                    *_join_records(rng, node_id - 1, algorithm, secure=False),
                    _message_record(node_id, config),
                ]
                connected.add(node_id)
            members = [other for other in nodes if partitions[other] == partitions[node_id]]
            ring = RingId(NodeId(members[0]), sequence)
            records.append(
                _message_record(
                    node_id,
                    NodeList(
                        sequence, NodeListType.MEMBERSHIP, ring_id=ring, nodes=_node_infos(members)
                    ),
                )
            )
        records.append(_interruption(rng))
        if records[-1].action == Action.RESTART:
            connected.clear()
        elif records[-1].action == Action.DISCONNECT:
            connected.discard(records[-1].operand + 1)
    return Scenario(rng.choice(AUTO_REPLY_SETTINGS), tuple(records))


def _message_record(node_id, message):
    return Record(Action.RECEIVE, node_id - 1, encode(message))


def _interruption(rng):
    """Return a restart, a wait or a disconnect."""
    if rng.random() < 0.2:
        return Record(Action.RESTART)
    if rng.random() < 0.7:
        return Record(Action.WAIT, 0, bytes((rng.choice((1, 16, 80, 200)),)))
    return Record(Action.DISCONNECT, rng.randrange(3), rng.choice((b"", b"in order")))


def _node_infos(node_ids):
    return tuple(NodeInfo(NodeId(node_id)) for node_id in node_ids)


def _random_ring(rng):
    return RingId(NodeId(rng.randrange(1, 4)), rng.randrange(3))


def _random_nodes(rng):
    states = (None, *NodeState)
    return tuple(
        NodeInfo(NodeId(rng.randrange(1, 5)), state=rng.choice(states))
        for _ in range(rng.randrange(4))
    )


def _random_init(rng):
    tie_breaker = TieBreaker(rng.choice(tuple(TieBreakerMode)))
    heartbeat_ms = rng.choice((1_000, 8_000, 120_000))
    return Init(
        3,
        (0,),
        (0,),
        NodeId(rng.randrange(4)),
        rng.randrange(4),
        heartbeat_ms,
        tie_breaker,
        _random_ring(rng),
    )


def _random_node_list(rng):
    kind = rng.choice(tuple(NodeListType))
    heuristics = rng.choice((None, *Heuristics))
    return NodeList(
        rng.randrange(9),
        kind,
        rng.choice((None, 1)),
        _random_ring(rng),
        rng.random() < 0.5,
        _random_nodes(rng),
        heuristics,
    )


_MESSAGE_FACTORIES: Sequence[Callable[[Random], Message]] = (
    _random_node_list,
    _random_node_list,
    _random_node_list,
    lambda rng: HeuristicsChange(8, rng.choice((Heuristics.PASS, Heuristics.FAIL))),
    lambda rng: VoteInfoReply(rng.randrange(1, 6)),
    lambda rng: SetOption(9, rng.choice((None, 1_000, 5_000)), rng.choice((None, True, False))),
    lambda rng: AskForVote(10),
    lambda rng: EchoRequest(encode(VoteInfoReply(rng.randrange(9)))[6:]),
    lambda rng: EchoReply(bytes(8)),
    _random_init,
    lambda rng: Preinit(1, rng.choice(CLUSTERS)),
)


def random_message(rng):
    """Return a well-formed message. Few node IDs and rings are used, so messages interact."""
    return rng.choice(_MESSAGE_FACTORIES)(rng)


def random_record(rng):
    """Return a random record to insert anywhere in a scenario."""
    if rng.random() < 0.5:
        return Record(rng.choice(tuple(Action)), rng.randrange(SLOTS), rng.randbytes(1))
    return Record(Action.RECEIVE_CHUNKED, rng.randrange(SLOTS), encode(random_message(rng)))
