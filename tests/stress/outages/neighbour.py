"""A healthy cluster of two simulated nodes that reconnect after every disconnect.

Usage: `python -m tests.stress.outages.neighbour CLUSTER ADDRESS ADDRESS`. Each node connects to a
different local address of the arbitrator, which then is its source address too.
"""

import asyncio
import sys
from contextlib import suppress
from pathlib import Path

from tests.e2e.lab.arbitrator import DATA_DIR
from tests.support.fakes.nodes import ArbitratorAddress, FakeNode, create_cluster_tls_context
from thirdvote.core.portable.quorum_device import VOTE_PORT
from thirdvote.types import ClusterName

NODE_IDS = (1, 2)
# The default of the stock daemon.
HEARTBEAT_MS = 8_000

RETRY_S = 1.0


async def stay_connected(cluster, *addresses):
    """Connect the nodes, and reconnect them forever."""
    context = create_cluster_tls_context(Path(DATA_DIR), cluster)
    targets = [ArbitratorAddress(address, VOTE_PORT, context) for address in addresses]
    nodes = [
        FakeNode(ClusterName(cluster.encode()), node, NODE_IDS, target, HEARTBEAT_MS)
        for node, target in zip(NODE_IDS, targets, strict=True)
    ]
    for node in nodes:
        node.closed = "not connected yet"
    while True:
        for node in nodes:
            if node.closed is not None:
                with suppress(OSError):
                    await node.power_on()
        await asyncio.sleep(RETRY_S)


if __name__ == "__main__":
    asyncio.run(stay_connected(*sys.argv[1:]))
