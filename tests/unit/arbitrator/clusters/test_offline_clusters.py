"""Tests for listing the known clusters that have no connected node."""

import asyncio
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from tests.support.fakes.cluster_records import TrackerWithRecords
from tests.support.samples.clusters import REJECTED_NODE
from thirdvote.api.shapes import Absent
from thirdvote.arbitrator.clusters import offline_clusters
from thirdvote.arbitrator.clusters.offline_clusters import OfflineClusters
from thirdvote.certificates.worker_client import ServerCredentials
from thirdvote.core.model.event_details import NO_DETAILS, DisconnectKind, EventDetails
from thirdvote.core.model.events import LogEvent
from thirdvote.core.settings import RECONNECT_GRACE_S, Limits
from thirdvote.errors import UserError
from thirdvote.explain.health.cluster_health import assess_offline_cluster
from thirdvote.explain.rules.cluster_state import (
    OfflineState,
    classify_offline_cluster,
    replay_events,
)
from thirdvote.types import LogLevel

STARTED_AT = datetime(2026, 1, 31, 12, tzinfo=UTC).timestamp()
DAY_S = 86_400.0


def make_event(kind, cluster, node=1, **fields):
    return LogEvent(LogLevel.INFO, kind, text="", cluster=cluster, node=node, **fields)


def left_event(cluster, disconnect_kind=DisconnectKind.STOPPED, at=0.0):
    return make_event("left", cluster, details=EventDetails(disconnect_kind=disconnect_kind), at=at)


class FakeServer:
    """A fake that serves as both the server and the history of an `OfflineClusters`.

    `offline` lists the clusters that have holders in the ledger. `history` is a list of events from
    before startup, or an error to raise. `hosts` maps addresses to the cluster that joined from
    them, and `certified` maps clusters to the last use of their certificate.
    """

    def __init__(self, connected=(), offline=(), history=None, hosts=None, certified=None):
        self.limits = Limits()
        self.wall_time = STARTED_AT
        self.uptime_s = 0.0
        self.voting = SimpleNamespace(
            get_cluster_names=lambda: connected,
            get_cluster_size=lambda name: 2 if name in connected else 0,
            iter_offline_clusters=lambda: iter(offline),
            snapshot_offline=lambda name, now: Absent(name=name.decode(), nodes=(1, 2)),
        )
        self.rejections = TrackerWithRecords()
        self.records = self.rejections.records
        self.records.known.clock = lambda: self.wall_time
        self.records.known.credentials = ServerCredentials(last_use_by_cluster=certified or {})
        for host, cluster in (hosts or {}).items():
            self.join(cluster, host)
        self.history = history
        self.offline_clusters = OfflineClusters(self, None if history is None else self)

    def now(self):
        return self.uptime_s

    async def load_cluster_states(self, until):
        if isinstance(self.history, UserError):
            raise self.history
        return replay_events(self.history, -until)

    def join(self, cluster, host="192.0.2.1", local_address=""):
        details = EventDetails(local_address=local_address)
        event = make_event("joined", cluster, address=f"{host}:1", details=details)
        self.rejections.on_event(event, 0.0, is_certified=True)

    def leave(self, cluster, ending=DisconnectKind.STOPPED):
        self.join(cluster)
        self.rejections.on_event(left_event(cluster, ending), 0.0, is_certified=False)

    def remove(self, cluster):
        self.rejections.on_event(make_event("removed", cluster, node=None), 0.0, is_certified=False)

    async def find(self, rejected=(), name_filter=None):
        """Return the offline clusters by name."""
        clusters = await self.offline_clusters.find(rejected, name_filter)
        return {cluster.name: cluster for cluster in clusters}


async def test_cluster_is_stopped_if_its_last_node_was():
    """A cluster that was removed, or stopped 31 days ago, is not listed at all."""
    server = FakeServer(
        history=[
            left_event("lab", at=STARTED_AT - DAY_S),
            left_event("attic", at=STARTED_AT - 31 * DAY_S),
            make_event("removed", "gone"),
        ]
    )
    server.leave("office")
    server.leave("shop", DisconnectKind.SILENT)
    server.leave("old")
    server.remove("old")
    clusters = await server.find()
    stopped_since = {name: cluster.since for name, cluster in clusters.items() if cluster.stopped}
    assert stopped_since == {
        "lab": "2026-01-30T12:00:00+00:00",
        "office": "2026-01-31T12:00:00+00:00",
    }
    assert list(clusters) == ["lab", "office", "shop"]
    assert list(await server.find(name_filter={"lab"})) == ["lab"]

    server.remove("lab")
    assert list(await server.find()) == ["office", "shop"]


async def test_cluster_is_expected_without_ledger_record():
    """It is known from the history or, failing that, from its certificate."""
    history = [
        left_event("office", DisconnectKind.SILENT, at=STARTED_AT - 60),
        make_event("joined", "shop", at=STARTED_AT - 90 * DAY_S),
    ]
    server = FakeServer(
        history=[*history, make_event("removed", "gone")],
        certified={
            "lab": STARTED_AT - DAY_S,
            "gone": STARTED_AT,
            "unused": STARTED_AT - 31 * DAY_S,
        },
    )

    clusters = await server.find()
    assert {name: cluster.since for name, cluster in clusters.items()} == {
        "lab": None,
        "office": "2026-01-31T11:59:00+00:00",
        "shop": None,
    }
    assert all(cluster.awaited for cluster in clusters.values())

    server.uptime_s += RECONNECT_GRACE_S
    clusters = await server.find()
    assert not any(cluster.awaited for cluster in clusters.values())
    assert not any(cluster.stopped for cluster in clusters.values())


async def test_cluster_is_awaited_briefly_after_startup():
    server = FakeServer(offline=(b"office", b"shop"), history=UserError("the disk hangs"))
    # Setting the clock does not end the wait.
    server.wall_time += DAY_S
    server.leave("shop", DisconnectKind.SILENT)

    clusters = await server.find()
    assert {name: cluster.awaited for name, cluster in clusters.items()} == {
        "office": True,
        "shop": False,
    }

    server.uptime_s += RECONNECT_GRACE_S
    clusters = await server.find()
    assert not clusters["office"].awaited


# `REJECTED_NODE` claims to belong to "office". Its host has earlier joined as "before".
RENAMED_HOSTS = {REJECTED_NODE.address: "before"}


async def test_rejected_node_is_matched_to_previous_cluster():
    server = FakeServer(offline=(b"before", b"other"), hosts=RENAMED_HOSTS)

    clusters = await server.find([REJECTED_NODE])

    assert [cluster.refused for cluster in clusters.values()] == [REJECTED_NODE, None]


async def test_rejected_node_of_connected_cluster_is_not_matched():
    server = FakeServer(connected=(b"office",), offline=(b"before", b"other"), hosts=RENAMED_HOSTS)

    clusters = await server.find([REJECTED_NODE])

    assert clusters["before"].refused is None


async def test_rejection_from_unknown_host_is_not_attributed():
    server = FakeServer(offline=(b"office",), hosts={"192.0.2.77": "office"})

    clusters = await server.find([REJECTED_NODE])

    assert clusters["office"].refused is None


def make_restart_history():
    """Corosync was restarted on node 1 and then on node 2, and neither daemon came back."""
    both_members = EventDetails(members=(1, 2), configured=(1, 2))
    stopped = EventDetails(disconnect_kind=DisconnectKind.STOPPED)
    rows = [
        (1, "joined", NO_DETAILS),
        (2, "joined", NO_DETAILS),
        (1, "changed", both_members),
        (2, "changed", both_members),
        (1, "left", stopped),
        (2, "changed", EventDetails(members=(2,))),
        (2, "changed", both_members),
        (2, "left", stopped),
    ]
    return [
        make_event(kind, "office", node, details=details, at=STARTED_AT - 60 + index, id=index)
        for index, (node, kind, details) in enumerate(rows)
    ]


async def test_cluster_is_off_if_only_its_stop_is_known():
    *_, last_stop = make_restart_history()

    clusters = await FakeServer(history=[last_stop]).find()

    assert classify_offline_cluster(clusters["office"]) is OfflineState.OFF


async def test_cluster_running_without_daemons_is_not_off():
    clusters = await FakeServer(history=make_restart_history()).find()

    assert classify_offline_cluster(clusters["office"]) is OfflineState.RUNS
    assert clusters["office"].unconnected[0].returned is True


@pytest.mark.parametrize(
    ("is_container", "lost_address", "own_addresses"),
    [(False, "192.0.2.20", ("192.0.2.21",)), (True, None, ())],
    ids=["host", "container"],
)
async def test_lost_local_address_is_reported(
    monkeypatch, is_container, lost_address, own_addresses
):
    """In a container with published ports, the host's addresses are unknown."""
    local_addresses = {"172.17.0.1": True, "192.0.2.21": False}
    monkeypatch.setattr(offline_clusters, "has_isolated_network", lambda: is_container)
    monkeypatch.setattr(offline_clusters, "get_local_addresses", lambda: local_addresses)
    details = EventDetails(local_address="192.0.2.20")
    server = FakeServer(
        history=[make_event("joined", "office", details=details, at=STARTED_AT - 60)]
    )
    server.join("home", local_address="192.0.2.20")
    server.join("shop", local_address="127.0.0.1")

    clusters = await server.find()
    for name in ("home", "office"):
        assert clusters[name].lost_address == lost_address
        assert clusters[name].own_addresses == own_addresses
    assert clusters["shop"].lost_address is None
    assert clusters["shop"].own_addresses == ()

    server.join("office", local_address="127.0.0.1")
    clusters = await server.find()
    assert clusters["office"].lost_address is None


async def test_listing_yields_and_omits_clusters_that_return():
    names = [b"cluster-%03d" % index for index in range(2 * offline_clusters.CLUSTERS_PER_BATCH)]
    connected = []
    server = FakeServer(connected=connected, offline=names)
    asyncio.get_running_loop().call_soon(connected.append, names[-1])

    offline = await server.offline_clusters.find(())

    assert [cluster.name.encode() for cluster in offline] == names[:-1]


@pytest.mark.parametrize(("configured", "is_expected"), [((1,), False), ((1, 2), True), ((), True)])
async def test_deleted_node_is_not_expected(configured, is_expected):
    """The ledger still has node 2, because node 1 has taken over from it."""
    history = [make_event("joined", "office", node) for node in (1, 2)]
    history.append(make_event("left", "office", node=2))
    if configured:
        details = EventDetails(members=(1,), configured=configured)
        history.append(make_event("changed", "office", details=details))
    history.append(left_event("office", at=STARTED_AT))
    server = FakeServer(history=history)
    server.voting.snapshot_offline = lambda name, now: Absent(
        name="office", nodes=(1, 2), last=(1,), released=(2,), needed_vote=True
    )
    condition = assess_offline_cluster((await server.find())["office"])

    assert ("node 2" in condition.to_do) is is_expected
    assert "the rest of the cluster" not in condition.to_do
    assert ("reconnect the cluster" in condition.to_do) is not is_expected
