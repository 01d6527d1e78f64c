"""Fake two-node clusters that split and heal on demand.

They run in the test's event loop, and connect to a real arbitrator without TLS.
"""

from contextlib import asynccontextmanager

from tests.support.fakes.nodes import ArbitratorAddress, FakeNode
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.types import ClusterName, NodeId, RingId, Vote

NODE_IDS = (1, 2)
HEARTBEAT_MS = 1_000


class FakeNodePair:
    """The two fake nodes of one cluster. Each async method waits for the resulting votes."""

    def __init__(self, arbitrator, cluster):
        address = ArbitratorAddress("127.0.0.1", arbitrator.port, None)
        name = ClusterName(cluster.encode())
        self._node1 = FakeNode(name, 1, NODE_IDS, address, HEARTBEAT_MS)
        self._node2 = FakeNode(name, 2, NODE_IDS, address, HEARTBEAT_MS)
        self._ring_sequence = 1

    async def join(self):
        for node in (self._node1, self._node2):
            await node.power_on()
        await self._wait_for_votes(Vote.ACK, Vote.ACK)

    async def split(self):
        """Put each node in its own ring. Node 1 keeps the vote."""
        self._ring_sequence += 4
        for node in (self._node1, self._node2):
            node.enter_ring(RingId(NodeId(node.node_id), self._ring_sequence), node.node_id)
        await self._wait_for_votes(Vote.ACK, Vote.NACK)

    async def heal(self):
        self._ring_sequence += 4
        for node in (self._node2, self._node1):
            node.enter_ring(RingId(NodeId(1), self._ring_sequence), *NODE_IDS)
        await self._wait_for_votes(Vote.ACK, Vote.ACK)

    async def lose_node_1(self):
        """Disconnect node 1 after a split, and wait until node 2 has the vote.

        The vote may be delayed if the cluster can have HA guests.
        """
        self._node1.leave()
        await self._node2.wait_for(Vote.ACK, WAIT_TIMEOUT_S)

    def leave(self):
        for node in (self._node1, self._node2):
            node.leave()

    async def _wait_for_votes(self, node1_vote, node2_vote):
        await self._node1.wait_for(node1_vote, WAIT_TIMEOUT_S)
        await self._node2.wait_for(node2_vote, WAIT_TIMEOUT_S)


@asynccontextmanager
async def connect_fake_pairs(arbitrator, *clusters):
    """Yield a connected `FakeNodePair` for each cluster name."""
    node_pairs = [FakeNodePair(arbitrator, cluster) for cluster in clusters]
    try:
        for pair in node_pairs:
            await pair.join()
        yield node_pairs
    finally:
        for pair in node_pairs:
            pair.leave()
