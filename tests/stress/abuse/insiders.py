"""Attacks by a client that has one cluster's certificate and misbehaves as its nodes."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import count

from tests.stress.abuse.crowd import attack_with, client_context
from tests.stress.abuse.harness import OWN_CLUSTER, Attack
from tests.support.servers.arbitrator_process import make_node_infos, ring
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import EchoRequest, HeuristicsChange, Init, NodeList, StartTls
from thirdvote.types import Algorithm, Heuristics, NodeId, NodeListType, TieBreaker, TieBreakerMode

# The largest number of nodes in a cluster.
NODES = 128

ECHO = EchoRequest(encode(StartTls(7))[6:])


def join(connection, node_id):
    """Complete the TLS handshake and INIT as a node of `OWN_CLUSTER`."""
    yield from connection.start_tls(OWN_CLUSTER.encode(), client_context(connection.target))
    yield from send_init(connection, node_id)


def send_init(connection, node_id):
    """Send INIT and wait for the reply."""
    init = Init(
        3,
        (),
        (),
        NodeId(node_id),
        Algorithm.FFSPLIT,
        8_000,
        TieBreaker(TieBreakerMode.LOWEST),
        ring(node_id, 1),
    )
    yield from connection.send(init)
    yield from connection.await_data()


def node_lists(node_id, sequence, configured, members):
    """Return a node's initial configuration list and its membership list."""
    return (
        NodeList(4, NodeListType.INITIAL_CONFIG, nodes=configured),
        NodeList(5, NodeListType.MEMBERSHIP, ring_id=ring(node_id, sequence), nodes=members),
    )


def flood_echoes(connection):
    """Send echo requests continuously, and read the replies."""
    yield from join(connection, 1 + connection.number % NODES)
    while True:
        yield from connection.send(*[ECHO] * 300)
        connection.read_available()
        yield


def flood_echoes_unread(connection):
    """Send echo requests continuously, and never read."""
    yield from join(connection, 1 + connection.number % NODES)
    while True:
        yield from connection.send(*[ECHO] * 300)
        yield


def flap_rings(connection):
    """Alternate between a ring of all nodes and a ring of this node alone."""
    node_id = 1 + connection.number % NODES
    yield from join(connection, node_id)
    all_nodes = make_node_infos(tuple(range(1, NODES + 1)))
    yield from connection.send(*node_lists(node_id, 5, all_nodes, all_nodes))
    for sequence in count(9, 4):
        members = all_nodes if sequence % 8 == 1 else make_node_infos((node_id,))
        yield from connection.send(node_lists(node_id, sequence, all_nodes, members)[1])
        connection.read_available()
        yield


def long_lists(connection):
    """Send lists of 31 KiB that repeat each node many times."""
    node_id = 1 + connection.number % NODES
    yield from join(connection, node_id)
    repeated = make_node_infos(tuple(1 + number % NODES for number in range(1_900)))
    for sequence in count(5, 4):
        yield from connection.send(*node_lists(node_id, sequence, repeated, repeated))
        connection.read_available()
        yield


def flap_vote(connection):
    """Split and merge two nodes, so that each change of holder is written to the ledger."""
    node_id = 1 + connection.number % 2
    yield from join(connection, node_id)
    for sequence in count(5, 4):
        members = (1, 2) if sequence % 8 == 1 else (node_id,)
        yield from connection.send(
            *node_lists(node_id, sequence, make_node_infos((1, 2)), make_node_infos(members))
        )
        connection.read_available()
        yield


def flap_heuristics(connection):
    """Alternate between passing and failing heuristics."""
    node_id = 1 + connection.number % 2
    yield from join(connection, node_id)
    yield from connection.send(
        *node_lists(node_id, 5, make_node_infos((1, 2)), make_node_infos((node_id,)))
    )
    for number in count(6):
        yield from connection.send(
            HeuristicsChange(number, Heuristics.PASS if number % 2 else Heuristics.FAIL)
        )
        connection.read_available()
        yield


def join_and_leave(connection):
    """Join with a new node ID, report a membership, and disconnect."""
    yield from join(connection, 1 + connection.number)
    yield from connection.send(
        *node_lists(
            1 + connection.number,
            5,
            make_node_infos((1, 2)),
            make_node_infos((1 + connection.number,)),
        )
    )
    yield from connection.await_data()


def duplicate_node_id(connection):
    """Join as node 1, like every other connection."""
    yield from join(connection, 1)
    yield from connection.await_data()


def impersonate_cluster(connection):
    """Claim a bystander's cluster name with the wrong certificate."""
    yield from connection.start_tls(b"whole", client_context(connection.target))
    yield from send_init(connection, 1)


ATTACKS: Mapping[str, Attack] = {
    "another cluster's name": attack_with(impersonate_cluster, 64),
    "one node, connected again and again": attack_with(duplicate_node_id, 64),
    "nodes that join and leave, each with another id": attack_with(join_and_leave, 64),
    "128 nodes with echoes without end": attack_with(flood_echoes, NODES),
    "128 nodes that never read": attack_with(flood_echoes_unread, NODES),
    "128 nodes whose rings change without end": attack_with(flap_rings, NODES),
    "lists of 31 KiB with every node many times": attack_with(long_lists, 32),
    "a vote that moves without end": attack_with(flap_vote, 2),
    "heuristics that flap": attack_with(flap_heuristics, 2),
}
