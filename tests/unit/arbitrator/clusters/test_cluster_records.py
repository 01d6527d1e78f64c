"""Every change to a cluster's record is saved by itself, without the help of an earlier one."""

import time
from contextlib import asynccontextmanager
from random import Random

import pytest

from tests.unit.arbitrator.control.helpers import TIMES, encode_join, run_control_server
from thirdvote.arbitrator.clusters import metadata_file
from thirdvote.arbitrator.clusters.fault_watch import FaultWatcher
from thirdvote.arbitrator.clusters.metadata_file import MetadataPersister
from thirdvote.arbitrator.clusters.offline_clusters import OfflineClusters
from thirdvote.core.model.event_details import DisconnectKind, EventDetails
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import NodeList
from thirdvote.core.protocol.options import NodeListType
from thirdvote.core.voting.interface import Connected, ConnectionEnd, Disconnected, Received
from thirdvote.types import LogLevel, NodeInfo, RingId

NODES = (1, 2)
REVOKED = Reason(ReasonCode.CERTIFICATE_REVOKED)
# The last address is not that of a node.
HOSTS = ("192.0.2.1", "192.0.2.2", "192.0.2.99")
SAVED_FIELDS = ("names", "may_be_off", "is_without_ha", "revoked", "dead_links")
SAVED_TIMES = ("token_ms", "consensus_ms", "timeout_ms", "sync_timeout_ms", "has_timer")
STEP_COUNT = 100


class Story:
    """The life of the cluster "c" on a real arbitrator. Each of `STEPS` makes one change."""

    def __init__(self, harness, client, persister, random):
        self.server = harness.server
        self.client = client
        self.persister = persister
        self.random = random
        self.connected = set()
        self.watcher = FaultWatcher(self.server, OfflineClusters(self.server, None))

    async def call(self, command, **fields):
        return await self.client.call(command=command, cluster="c", **fields)

    def choose(self, *values):
        return self.random.choice(values)

    async def report_setup(self):
        names = [{"node": node, "name": f"pve{node}"} for node in self.choose((), NODES)]
        times = TIMES | {"config_version": 4, "timer": True, "names": names}
        times |= {"token": self.choose(3_000, 5_000), "has_ha": self.choose(False, True)}
        await self.call("tell-times", times=self.choose(times, times, times, None))

    async def report_node(self):
        node = self.choose(*NODES)
        report = TIMES | {"node": node, "ring": "1.1", "config_version": 4, "wait_for_all": False}
        report |= {"consensus": self.choose(6_000, 12_000), "votes": 1, "expected_votes": 3}
        report |= {"links": [0, 1], "links_down": self.choose([], [[1, 3 - node]])}
        report |= {"watchdog": False, "files": {"/thirdvote-report.timer": ""}}
        await self.call("node-report", report=report)

    async def name_node(self):
        node = self.choose(*NODES)
        names = [{"node": node, "name": self.choose("", f"up{node}", f"Zürich{node}")}]
        await self.call("name-nodes", names=names)

    async def mark_node(self):
        allowed = self.choose(True, True, False)
        for_s = self.choose(None, 60, 90)
        await self.call("may-be-off", node=self.choose(*NODES), allowed=allowed, for_s=for_s)

    async def connect(self):
        nodes = tuple(map(NodeInfo, NODES))
        config = NodeList(3, NodeListType.INITIAL_CONFIG, nodes=nodes, config_version=4)
        ring = NodeList(4, NodeListType.MEMBERSHIP, nodes=nodes, ring_id=RingId(1, 1))
        for node in sorted(set(NODES) - self.connected):
            self.server.feed(Connected(node, f"{HOSTS[node - 1]}:1"))
            self.server.feed(
                Received(node, encode_join(b"c", node) + encode(config) + encode(ring))
            )
        self.connected = set(NODES)

    async def revoke(self):
        self.disconnect(REVOKED)

    async def shut_down(self):
        self.disconnect(Reason(ReasonCode.SEND_FAILED))
        self.emit(EventKind.LEFT, node=2, disconnect_kind=DisconnectKind.STOPPED)

    async def remove(self):
        await self.call("forget-names", removed=self.choose(False, True))

    async def dismiss(self):
        self.reject(self.choose(*HOSTS))
        await self.call("dismiss")

    async def record_faults(self):
        await self.watcher.check_all()

    STEPS = (
        *(report_setup, report_node, report_node, report_node, name_node, mark_node, mark_node),
        *(connect, connect, revoke, shut_down, remove, dismiss, record_faults),
    )

    def disconnect(self, reason):
        while self.connected:
            self.server.feed(Disconnected(self.connected.pop(), ConnectionEnd.GOODBYE, reason))

    def reject(self, host):
        self.emit(EventKind.REFUSED, address=f"{host}:1", reason=REVOKED)

    def emit(self, kind, node=None, address=None, **details):
        details = EventDetails(**details)
        self.server.emit(
            LogEvent(LogLevel.INFO, kind, "", "c", node, None, address, details=details)
        )

    async def get_saved_state(self):
        """Return the parts of the snapshot that must not depend on the ledger or the history."""
        snapshot = await self.client.get_snapshot()
        state = {"dismissed": {peer["address"]: peer["dismissed"] for peer in snapshot["refused"]}}
        for cluster in snapshot["clusters"] + snapshot["absent"]:
            state |= {key: cluster.get(key) for key in SAVED_FIELDS}
            state |= {key: (cluster.get("times") or {}).get(key) for key in SAVED_TIMES}
            state["limits"] = {limit["node"]: limit["for_s"] for limit in cluster["off_limits"]}
        return state


@asynccontextmanager
async def start(directory, path, random):
    directory.mkdir()
    async with run_control_server(directory) as harness:
        harness.server.records.known.clock = time.time
        persister = MetadataPersister(path, harness.server)
        client = await harness.connect()
        try:
            yield Story(harness, client, persister, random)
        finally:
            client.writer.close()
            await persister.stop()


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.sample("0", "1")
async def test_every_change_is_saved_by_itself(tmp_path, monkeypatch, seed):
    clock = [1_800_000_000.0]
    monkeypatch.setattr(time, "time", lambda: clock[0])
    monkeypatch.setattr(OfflineClusters, "is_in_grace_period", lambda _: False)
    monkeypatch.setattr(metadata_file, "write_atomically", write_without_sync)
    path = tmp_path / "names.jsonl"
    random = Random(seed)
    compared = []
    async with start(tmp_path / "first", path, random) as story:
        await story.connect()
        await story.server.records.save()
        for index, step in enumerate(random.choices(Story.STEPS, k=STEP_COUNT)):
            clock[0] += 100
            await step(story)
            await story.persister.flush()
            saved = path.read_bytes()
            # This writes the file even if nothing has announced a change.
            await story.server.records.save()
            assert saved == path.read_bytes(), step.__name__

            expected = await story.get_saved_state()
            if (saved, expected) in compared:
                continue
            compared.append((saved, expected))
            copy = tmp_path / f"{index}.jsonl"
            copy.write_bytes(saved)
            async with start(tmp_path / str(index), copy, random) as restarted:
                # Without a history, it takes events to make the cluster and its nodes known.
                restarted.emit(EventKind.CHANGED, node=1, members=(1,), configured=NODES)
                restarted.emit(EventKind.LEFT, node=1)
                if story.connected:
                    await restarted.connect()
                for host in expected["dismissed"]:
                    restarted.reject(host)
                assert await restarted.get_saved_state() == expected, step.__name__


def write_without_sync(path, lines):
    path.write_text("".join(lines), encoding="utf-8")
