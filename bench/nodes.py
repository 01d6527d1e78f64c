"""The identity and Corosync state of the simulated two-node clusters."""

from __future__ import annotations

from dataclasses import replace

from thirdvote.core.protocol.client_session import CorosyncState, NodeIdentity
from thirdvote.types import (
    Algorithm,
    ClusterName,
    NodeId,
    NodeInfo,
    RingId,
    TieBreaker,
    TieBreakerMode,
    TlsSupport,
)

# Connection types, as command-line arguments of the load generators.
PLAIN = "plain"
TLS = "tls"

# The longest heartbeat that the servers allow. It keeps thousands of connected nodes quiet while
# another node's messages are timed.
HEARTBEAT_MS = 120_000

# How long a stock node allows from the start of a connection until it has joined.
CONNECT_TIMEOUT_S = 8.0

# Corosync numbers its rings in steps of this size.
RING_STEP = 4

BOTH_NODES = (NodeInfo(NodeId(1)), NodeInfo(NodeId(2)))
INITIAL_RING = RingId(NodeId(1), 1)
INITIAL_STATE = CorosyncState(INITIAL_RING, BOTH_NODES, BOTH_NODES, BOTH_NODES, quorate=True)


def build_identity(cluster: str, node_id: int, *, tls: bool) -> NodeIdentity:
    """Return the identity of a node that uses `ffsplit` and the longest heartbeat."""
    return NodeIdentity(
        ClusterName(cluster.encode()),
        NodeId(node_id),
        Algorithm.FFSPLIT,
        TieBreaker(TieBreakerMode.LOWEST),
        heartbeat_ms=HEARTBEAT_MS,
        tls=TlsSupport.REQUIRED if tls else TlsSupport.UNSUPPORTED,
        connect_timeout_ms=int(CONNECT_TIMEOUT_S * 1000),
    )


def next_state_alone(node_id: int, previous: CorosyncState) -> CorosyncState:
    """Return the state after the node has formed a new ring that contains only itself."""
    members = tuple(info for info in BOTH_NODES if info.node_id == node_id)
    ring_id = RingId(NodeId(node_id), previous.ring_id.sequence + RING_STEP)
    return replace(previous, ring_id=ring_id, members=members)
