"""A process with well-behaved clusters that records how a fault affects them.

One cluster has both nodes. In each degraded cluster one node has left, so the survivor is quorate
only through the arbitrator's vote. The survivors send echo requests continuously.

Each line on standard input is a number of further echoes to wait for. The reply is a line of JSON
with everything since the previous one: `round_trips` in seconds, and `troubles`, which lists lost
votes and connections.
"""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path

from tests.support.fakes.nodes import ArbitratorAddress, FakeNode
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.common.net.tls import create_client_context
from thirdvote.core.protocol.client_session import Close, EchoAnswered, VoteReceived
from thirdvote.types import ClusterName, NodeId, RingId, Vote

HEALTHY_CLUSTER = "whole"
DEGRADED_CLUSTERS = ("halved-1", "halved-2")
NODES = len((HEALTHY_CLUSTER, *DEGRADED_CLUSTERS)) + 1
NODE_IDS = (1, 2)

# The default of a stock node.
HEARTBEAT_MS = 8_000

# Time for the kernel to acknowledge received data. The arbitrator could take an earlier disconnect
# for a daemon that has given up.
TCP_ACK_DELAY_S = 0.1

# The pause between an echo reply and the next request.
PAUSE_S = 0.005


class Bystander(FakeNode):
    """A simulated node that records its echo round trips, and lost votes and connections."""

    def __init__(self, cluster, node_id, server_address):
        super().__init__(
            ClusterName(cluster.encode()), node_id, NODE_IDS, server_address, HEARTBEAT_MS
        )
        self.name = f"{cluster} node {node_id}"
        self.errors: list[str] = []
        self.round_trips: list[float] = []
        # Once the node has settled, WAIT_FOR_REPLY and ASK_LATER cost its vote just as NACK does.
        self.must_have_vote = False
        self._is_echoing = False
        self._loop = asyncio.get_running_loop()

    def start_echoing(self):
        self._is_echoing = True
        self._send_echo()

    def _send_echo(self):
        assert self._connection is not None
        self._connection.apply_outputs(self._connection.session.send_echo(self._loop.time()))

    def _on_event(self, connection, event):
        super()._on_event(connection, event)
        match event:
            case EchoAnswered(sent_at) if self._is_echoing:
                self.round_trips.append(self._loop.time() - sent_at)
                self._loop.call_later(PAUSE_S, self._send_echo)
            case VoteReceived(vote) if vote is Vote.NACK or (
                self.must_have_vote and self.vote is not Vote.ACK
            ):
                self.errors.append(f"{self.name} was told that it has no vote")
            case Close(_, _, reason):
                self.errors.append(f"{self.name} lost the arbitrator: {reason}")

    async def await_echoes(self, count):
        """Wait for `count` more echo replies, or until the connection closes."""
        target_count = len(self.round_trips) + count
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while len(self.round_trips) < target_count and self.closed is None:
                self._event_received.clear()
                await self._event_received.wait()


async def connect_pair(cluster, port, authority, directory):
    """Connect both nodes of a cluster, and return them once they have the vote."""
    server_address = ArbitratorAddress(
        "127.0.0.1", port, tls_context(authority, directory / f"{cluster}.pem")
    )
    first, second = (Bystander(cluster, node_id, server_address) for node_id in NODE_IDS)
    for node in (first, second):
        await node.power_on()
    for node in (first, second):
        await node.wait_for(Vote.ACK, WAIT_TIMEOUT_S)
    return first, second


async def connect_survivor(cluster, port, authority, directory):
    """Connect a cluster, disconnect node 2, and return node 1 once it has the vote alone."""
    first, second = await connect_pair(cluster, port, authority, directory)
    await asyncio.sleep(TCP_ACK_DELAY_S)
    second.leave()
    first.start_echoing()
    # The arbitrator has seen the disconnect by the second echo. Otherwise it would wait for node 2.
    await first.await_echoes(2)
    first.enter_ring(RingId(NodeId(1), 5), 1)
    await first.wait_for(Vote.ACK, WAIT_TIMEOUT_S)
    return first


def tls_context(authority, certificate):
    """Return a TLS client context for a cluster's certificate."""
    return create_client_context(authority, certificate)


async def main(port, authority, directory):
    """Connect the clusters, and reply to each line of standard input."""
    survivors = [
        await connect_survivor(cluster, port, authority, directory) for cluster in DEGRADED_CLUSTERS
    ]
    nodes = [*survivors, *await connect_pair(HEALTHY_CLUSTER, port, authority, directory)]
    for node in nodes:
        node.must_have_vote = True
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), sys.stdin
    )
    while line := await reader.readline():
        for node in survivors:
            await node.await_echoes(int(line))
        errors = [error for node in nodes for error in node.errors]
        round_trips = [trip for node in survivors for trip in node.round_trips]
        print(json.dumps({"round_trips": round_trips, "troubles": errors}), flush=True)
        for node in nodes:
            node.errors = []
            node.round_trips = []
    for node in nodes:
        node.leave()


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]), Path(sys.argv[2]), Path(sys.argv[3])))
