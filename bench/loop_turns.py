"""Measure the longest turn of the arbitrator's event loop, in CPU time.

No node is served during a turn, so this is the longest stall that clusters can cause each other.
``python -m bench.loop_turns --write`` puts the table into bench/README.md.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import socket
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from bench import documents
from bench.crowd import raise_file_limit
from bench.machine import describe_invocation
from bench.measurements import LOOP_TURNS_PATH
from bench.nodes import RING_STEP
from tests.support.fakes.nodes import ArbitratorAddress, FakeNode
from tests.support.servers.arbitrator_process import ArbitratorProcess
from thirdvote.types import ClusterName, NodeId, RingId, Vote

# The longest turn that a single cluster may cause.
TARGET_S = 0.25

# Pairs of (clusters, nodes in each cluster).
DEFAULT_FLEETS = ((1, 128), (1_000, 2))

# A membership change of 128 nodes takes seconds of CPU time in total, during which that cluster's
# own echoes wait. With a stock node's 8 s, its nodes would disconnect on a busy machine.
HEARTBEAT_MS = 20_000

PHASE_TIMEOUT_S = 300.0
LIST_INTERVAL_S = 1.0
SETTLE_S = 0.2

# Unlike real nodes, the simulated ones do not try again if connecting takes more than 8 s.
JOIN_BATCH_SIZE = 256


class Fleet:
    """Clusters of simulated nodes that are connected to one real arbitrator."""

    def __init__(self, arbitrator: ArbitratorProcess, cluster_count: int, node_count: int) -> None:
        self._arbitrator = arbitrator
        self._ring_sequence = 1
        self._node_ids = tuple(range(1, node_count + 1))
        # The lower half has the tie-breaker's node, and so wins a split.
        self._winners = self._node_ids[: node_count // 2]
        self._losers = self._node_ids[node_count // 2 :]

        address = ArbitratorAddress("127.0.0.1", arbitrator.port, None)
        self._nodes = []
        for index in range(cluster_count):
            name = ClusterName(b"cluster-%d" % index)
            for node_id in self._node_ids:
                self._nodes.append(FakeNode(name, node_id, self._node_ids, address, HEARTBEAT_MS))

    async def join(self) -> None:
        await self._switch_on(self._nodes)
        await self._wait_for_vote(self._node_ids, Vote.ACK)

    async def list_clusters(self) -> None:
        """Send the requests of `thirdvote clusters` and of `corosync-qnetd-tool -l -v`."""
        await asyncio.to_thread(self._arbitrator.clusters)
        await asyncio.to_thread(self._list_with_stock_tool)

    def _list_with_stock_tool(self) -> None:
        with socket.socket(socket.AF_UNIX) as tool:
            tool.connect(str(self._arbitrator.qnetd_path))
            tool.sendall(b"list verbose\n")
            while tool.recv(65_536):
                pass

    async def split(self) -> None:
        self._form_ring(self._winners)
        self._form_ring(self._losers)
        await self._wait_for_vote(self._winners, Vote.ACK)
        await self._wait_for_vote(self._losers, Vote.NACK)

    async def heal(self) -> None:
        self._form_ring(self._node_ids)
        await self._wait_for_vote(self._node_ids, Vote.ACK)

    async def silence_half(self) -> None:
        """Cut the power of the upper half, and list the clusters until it is disconnected.

        The phase does not wait for the vote: with 128 nodes, Corosync's timeouts make that minutes.
        """
        for node in self._select(self._losers):
            node.cut_power()
        self._form_ring(self._winners)
        await self._list_until_connections(len(self._select(self._winners)))

    async def rejoin(self) -> None:
        self._form_ring(self._node_ids)
        await self._switch_on(self._select(self._losers))
        await self._wait_for_vote(self._node_ids, Vote.ACK)

    async def silence_all(self) -> None:
        """Cut the power of all nodes, and list the clusters until they are disconnected."""
        for node in self._nodes:
            node.cut_power()
        await self._list_until_connections(0)

    async def _list_until_connections(self, expected: int) -> None:
        while True:
            await self.list_clusters()
            status = await asyncio.to_thread(self._arbitrator.status)
            if status["connections"] <= expected:
                return
            await asyncio.sleep(LIST_INTERVAL_S)

    def close(self) -> None:
        for node in self._nodes:
            node.leave()

    async def _switch_on(self, nodes: list[FakeNode]) -> None:
        for start in range(0, len(nodes), JOIN_BATCH_SIZE):
            batch = nodes[start : start + JOIN_BATCH_SIZE]
            for node in batch:
                await node.power_on()
            await batch[-1].wait_for(Vote.ACK, PHASE_TIMEOUT_S)

    def _select(self, node_ids: tuple[int, ...]) -> list[FakeNode]:
        return [node for node in self._nodes if node.node_id in node_ids]

    def _form_ring(self, members: tuple[int, ...]) -> None:
        self._ring_sequence += RING_STEP
        ring_id = RingId(NodeId(members[0]), self._ring_sequence)
        for node in self._select(members):
            node.enter_ring(ring_id, *members)

    async def _wait_for_vote(self, node_ids: tuple[int, ...], vote: Vote) -> None:
        for node in self._select(node_ids):
            await node.wait_for(vote, PHASE_TIMEOUT_S)


PHASES: dict[str, Callable[[Fleet], Awaitable[None]]] = {
    "the nodes join": Fleet.join,
    "the clusters are listed": Fleet.list_clusters,
    "they split into halves": Fleet.split,
    "the split heals": Fleet.heal,
    "one half goes silent, and they are listed": Fleet.silence_half,
    "that half returns": Fleet.rejoin,
    "all nodes go silent, and they are listed": Fleet.silence_all,
    "the offline clusters are listed": Fleet.list_clusters,
}


def read_longest_turn(recording: Path, since: float) -> float:
    """Return the CPU time of the longest recorded turn that ended after `since`."""
    longest_s = 0.0
    for line in recording.read_text(encoding="ascii").splitlines():
        ended_at, turn_s = map(float, line.split())
        if ended_at > since:
            longest_s = max(longest_s, turn_s)
    return longest_s


async def measure(directory: Path, cluster_count: int, node_count: int) -> dict[str, float]:
    """Return the longest turn of each phase, in seconds."""
    recording = directory / "turns.txt"
    arbitrator = ArbitratorProcess(directory, "--tls", "off")
    module_index = arbitrator.command.index("thirdvote")
    arbitrator.command[module_index : module_index + 1] = ["bench.turn_recorder", str(recording)]

    fleet = Fleet(arbitrator, cluster_count, node_count)
    longest_turns = {}
    try:
        arbitrator.start()
        await asyncio.sleep(SETTLE_S)  # leaves out the turn in which the arbitrator starts
        for phase, run_phase in PHASES.items():
            started_at = time.monotonic()
            async with asyncio.timeout(PHASE_TIMEOUT_S):
                await run_phase(fleet)
            await asyncio.sleep(SETTLE_S)  # the last turn may not be recorded yet
            longest_turns[phase] = read_longest_turn(recording, since=started_at)
            print(
                f"{cluster_count} × {node_count}: {phase}: {1_000 * longest_turns[phase]:.0f} ms",
                file=sys.stderr,
                flush=True,
            )
    finally:
        fleet.close()
        arbitrator.stop()
    return longest_turns


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.loop_turns", description=__doc__)
    parser.add_argument(
        "--fleet",
        type=int,
        nargs=2,
        action="append",
        metavar=("CLUSTERS", "NODES"),
        help="may be repeated",
    )
    parser.add_argument("--write", action="store_true", help="put the results into bench/README.md")
    arguments = parser.parse_args()
    raise_file_limit()

    results = {}
    is_target_met = True
    for cluster_count, node_count in arguments.fleet or DEFAULT_FLEETS:
        with tempfile.TemporaryDirectory(prefix="thirdvote-turns-") as directory:
            longest_turns = asyncio.run(measure(Path(directory), cluster_count, node_count))
        results[f"{cluster_count:,} × {node_count} nodes"] = {
            phase: round(turn_s, 4) for phase, turn_s in longest_turns.items()
        }
        if cluster_count == 1 and max(longest_turns.values()) > TARGET_S:
            is_target_met = False

    if arguments.write:
        document = {"run": describe_invocation("bench.loop_turns"), "fleets": results}
        LOOP_TURNS_PATH.write_text(
            json.dumps(document, indent=1, ensure_ascii=False) + "\n", encoding="utf-8"
        )
        documents.main()

    if not is_target_met:
        print(
            f"missed: a single cluster caused a turn of more than {1_000 * TARGET_S:.0f} ms",
            file=sys.stderr,
        )
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
