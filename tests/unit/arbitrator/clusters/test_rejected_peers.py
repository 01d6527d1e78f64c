"""Tests for how rejected peers are tracked and shown in the status.

The async tests connect to a real arbitrator over TLS and query its control socket. The others feed
events to a `RejectionTracker`. In the status, "refused" lists the peers that are probably real
nodes, and "strangers" summarizes all other unauthenticated peers.
"""

import asyncio
import socket
from dataclasses import replace
from datetime import timedelta
from math import inf

import pytest

from tests.support.fakes.cluster_records import TrackerWithRecords
from tests.support.fakes.tls_node import arbitrator_context, connect_tls_node
from tests.support.fakes.world import format_plain_reason
from tests.support.loop_clock import wait_until
from tests.support.samples.tls_material import VALID_DAYS, make_authority
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.unit.arbitrator.control.helpers import run_control_server
from thirdvote.arbitrator.clusters.rejected_peers import (
    ENTRY_TTL_S,
    MAX_PEERS,
    MAX_PEERS_PER_CLUSTER,
)
from thirdvote.arbitrator.history import History
from thirdvote.certificates.revocation_list import RevocationList
from thirdvote.certificates.worker_client import ServerCredentials
from thirdvote.common.net.tls import create_server_context
from thirdvote.core.model.event_details import EventDetails
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import Preinit
from thirdvote.core.settings import Limits, Settings
from thirdvote.types import (
    Algorithm,
    ClusterName,
    LogLevel,
    NodeId,
    strip_port,
)

OFFICE = "office"
# Issuing a certificate this long ago makes it expired now.
EXPIRED = timedelta(days=-VALID_DAYS - 1)


async def wait_for_status(client, field):
    """Poll the status until `field` is not empty, and return it."""
    async with asyncio.timeout(WAIT_TIMEOUT_S):
        while True:
            status = (await client.call(command="status"))["status"]
            if status[field]:
                return status
            await asyncio.sleep(0.02)


async def wait_for_rejected_peer(client):
    status = await wait_for_status(client, "refused")
    (peer,) = status["refused"]
    return peer


def send_preinit(harness, cluster):
    """Open a plain connection, send the first message of a node, and return the socket."""
    connection = socket.create_connection(("127.0.0.1", harness.port), WAIT_TIMEOUT_S)
    connection.sendall(encode(Preinit(1, ClusterName(cluster))))
    return connection


@pytest.fixture
def ca(tmp_path):
    """The arbitrator's certificate authority."""
    return make_authority(tmp_path / "own")


def credentials_for(*clusters):
    """Return credentials in which these clusters have a certificate that was never used."""
    return ServerCredentials(last_use_by_cluster=dict.fromkeys(clusters, -inf))


async def test_refusals_beyond_the_logs_limit_are_counted(tmp_path):
    async with run_control_server(tmp_path) as harness:
        for code in [ReasonCode.TLS_FAILED] * 100 + [ReasonCode.INIT_TIMEOUT]:
            event = LogEvent(LogLevel.WARNING, EventKind.REFUSED, "", address="192.0.2.1:1")
            harness.server.emit(replace(event, details=EventDetails(reason=Reason(code))))
        rejections = harness.server.rejections

    assert (rejections.refusal_count, rejections.tls_failure_count) == (101, 100)


def issue_forged(authority, directory):
    """Return an expired certificate that names our CA but is signed by another key."""
    return make_authority(directory / "forged", "Test CA").issue("office", EXPIRED)


def issue_from_other_ca(authority, directory):
    return make_authority(directory / "other", "Other CA").issue("office")


def issue_nothing(authority, directory):
    return None


@pytest.mark.parametrize(
    ("issue_certificate", "text", "hint"),
    [
        (issue_nothing, "did not return a certificate", "connect its cluster again"),
        (issue_from_other_ca, "is not accepted", "a certificate from another arbitrator"),
        (issue_forged, "is not accepted", "a certificate from another arbitrator"),
    ],
    ids=["none", "other CA", "forged"],
)
async def test_peer_without_our_certificate_is_only_counted(
    tmp_path, ca, issue_certificate, text, hint
):
    async with run_control_server(tmp_path, context=arbitrator_context(ca)) as harness:
        client = await harness.connect()
        with await connect_tls_node(harness, issue_certificate(ca, tmp_path)):
            status = await wait_for_status(client, "strangers")

    peer = status["strangers"]["latest"]

    assert text in peer["text"]
    assert hint in peer["remedy"]
    assert peer["address"] == "127.0.0.1"
    assert peer["cluster"] == "office"
    assert status["refused"] == []


@pytest.mark.parametrize(
    ("issue_arguments", "text", "hint"),
    [
        pytest.param(
            ("office", EXPIRED), "certificate has expired", "thirdvote enroll open", id="expired"
        ),
        pytest.param(("web",), "the client certificate is for 'web'", "", id="other cluster"),
    ],
)
async def test_invalid_certificate_is_listed(tmp_path, ca, issue_arguments, text, hint):
    async with run_control_server(tmp_path, context=arbitrator_context(ca)) as harness:
        client = await harness.connect()
        with await connect_tls_node(harness, ca.issue(*issue_arguments)):
            peer = await wait_for_rejected_peer(client)

    assert text in peer["text"]
    assert hint in peer["remedy"]
    assert peer["address"] == "127.0.0.1"
    assert peer["cluster"] == "office"


async def test_local_address_of_cluster_is_recorded(tmp_path, ca):
    async with run_control_server(tmp_path, context=arbitrator_context(ca)) as harness:
        known_clusters = harness.server.records.known
        with await connect_tls_node(harness, ca.issue("office")):
            await wait_until(lambda: known_clusters.get("office").own_address == "127.0.0.1")


async def test_peer_trusting_old_ca_is_listed_until_any_join(tmp_path, ca):
    old_ca = make_authority(tmp_path / "earlier")
    async with run_control_server(tmp_path, context=arbitrator_context(ca)) as harness:
        client = await harness.connect()
        with (
            await connect_tls_node(harness, certificate=None, trusts=old_ca),
            await connect_tls_node(harness, certificate=None, trusts=old_ca),
        ):
            peer = await wait_for_rejected_peer(client)
        assert peer["cluster"] == "office"
        assert peer["why"] == "server-not-trusted"
        assert peer["remedy"].startswith(
            "its cluster knows an earlier arbitrator. If that one's data directory is still there"
        )
        assert "thirdvote enroll open --cluster office --replace" in peer["remedy"]

        with (
            await connect_tls_node(harness, ca.issue("home"), cluster="home"),
            await connect_tls_node(harness, certificate=None, trusts=old_ca),
        ):
            status = await wait_for_status(client, "strangers")
        assert status["refused"] == [], "another cluster has joined, so the CA is trusted"
        assert status["strangers"]["latest"]["remedy"] == peer["remedy"]


async def test_known_cluster_distrusting_server_stays_listed(tmp_path, ca):
    """After a restore from an old backup, the clusters are enrolled again one at a time."""
    newer_ca = make_authority(tmp_path / "later")
    async with run_control_server(tmp_path, context=arbitrator_context(ca)) as harness:
        harness.server.records.known.credentials = credentials_for("home", "office")
        client = await harness.connect()
        with (
            await connect_tls_node(harness, ca.issue("home"), cluster="home"),
            await connect_tls_node(harness, certificate=None, trusts=newer_ca),
        ):
            peer = await wait_for_rejected_peer(client)

        assert peer["cluster"] == "office"
        assert peer["why"] == "server-not-trusted"


async def test_expired_server_certificate_hints_at_clocks(tmp_path, ca):
    expired = ca.issue("Qnetd Server", EXPIRED)
    context = create_server_context(expired, expired, ca.path)
    async with run_control_server(tmp_path, context=context) as harness:
        client = await harness.connect()
        with await connect_tls_node(harness, certificate=None, trusts=ca):
            peer = await wait_for_rejected_peer(client)

        assert peer["cluster"] == "office"
        assert peer["why"] == "server-not-valid"
        assert peer["remedy"] == "compare the clocks of the node and of this host"


async def test_node_without_tls_is_listed(tmp_path, ca):
    """It disconnects on learning that TLS is required."""
    async with run_control_server(tmp_path, context=arbitrator_context(ca)) as harness:
        with send_preinit(harness, b"office") as connection:
            assert await asyncio.to_thread(connection.recv, 4096)
        peer = await wait_for_rejected_peer(await harness.connect())

    assert peer["cluster"] == "office"
    assert "`tls: off`" in peer["remedy"]


async def test_health_check_is_not_listed(tmp_path, ca):
    """Like a node without TLS, it disconnects after the first reply."""
    async with run_control_server(tmp_path, context=arbitrator_context(ca)) as harness:
        with send_preinit(harness, b"thirdvote doctor") as connection:
            assert await asyncio.to_thread(connection.recv, 4096)
        client = await harness.connect()
        response = await client.call(command="status")

    assert response["status"]["refused"] == []


async def test_node_that_left_before_reply_is_not_listed(tmp_path, ca):
    """The arbitrator was paused and replied too late, so the node may well support TLS."""
    async with run_control_server(tmp_path, context=arbitrator_context(ca)) as harness:
        client = await harness.connect()
        log = harness.log
        counts_before = harness.server.voting.get_counts()

        send_preinit(harness, b"office").close()
        await wait_until(
            lambda: any("end of stream" in line or "connection error" in line for line in log)
        )

        assert harness.server.voting.get_counts() == counts_before
        status = (await client.call(command="status"))["status"]
        assert status["refused"] == []
        assert status["strangers"] is None


async def test_node_requiring_tls_is_listed_if_tls_is_off(tmp_path):
    async with run_control_server(tmp_path) as harness:
        with send_preinit(harness, b"office") as connection:
            assert await asyncio.to_thread(connection.recv, 4096)
        peer = await wait_for_rejected_peer(await harness.connect())

    assert peer["cluster"] == "office"
    assert peer["why"] == "left-for-tls"


async def test_revoked_certificate_is_listed(tmp_path, ca):
    async with run_control_server(tmp_path, context=arbitrator_context(ca)) as harness:
        revocations = RevocationList(clusters={b"office": frozenset()})
        harness.server.tls_policy = replace(harness.server.tls_policy, revocations=revocations)
        client = await harness.connect()
        with await connect_tls_node(harness, ca.issue("office")):
            peer = await wait_for_rejected_peer(client)
        assert "is revoked" in peer["text"]
        assert "put ` remove` at the end" in peer["remedy"]


@pytest.mark.parametrize(
    ("init", "hint"),
    [
        ({"algorithm": 7}, "`algorithm: ffsplit`"),
        ({"heartbeat_ms": 5}, "quorum.device.timeout"),
        ({"algorithm": Algorithm.LMS}, "same `algorithm`"),
    ],
)
async def test_node_with_unsupported_settings_is_listed(tmp_path, ca, init, hint):
    async with run_control_server(tmp_path, context=arbitrator_context(ca)) as harness:
        client = await harness.connect()
        certificate = ca.issue("office")
        with (
            await connect_tls_node(harness, certificate),
            await connect_tls_node(harness, certificate, **{"node_id": NodeId(2)} | init),
        ):
            peer = await wait_for_rejected_peer(client)

        assert hint in peer["remedy"]


def rejection_event(cluster=OFFICE, host="192.0.2.3", **overrides):
    """Return the event for a peer at `host` whose node ID is in use by a node at 192.0.2.1."""
    fields = {"node": 1, "address": f"::ffff:{host}:40000", "rival": "::ffff:192.0.2.1:40001"}
    text = "node 1 cannot join: there is another one"
    return LogEvent(
        LogLevel.WARNING, EventKind.REFUSED, text=text, cluster=cluster, **(fields | overrides)
    )


def unauthenticated_event(**fields):
    """Return the event for a peer that was rejected before it sent a node ID."""
    return rejection_event(node=None, rival=None, **fields)


def joined_event(node, host, cluster=OFFICE):
    return LogEvent(
        LogLevel.INFO,
        EventKind.JOINED,
        text="is connected",
        cluster=cluster,
        node=node,
        connection=5,
        address=f"::ffff:{host}:40002",
    )


def feed(tracker, event, now):
    """Pass on an event about a peer that has not presented a certificate from our CA."""
    tracker.on_event(event, now, is_certified=False)


@pytest.fixture
def tracker():
    return TrackerWithRecords()


def test_repeated_rejections_share_one_entry(tracker):
    feed(tracker, rejection_event(), now=0.0)
    feed(tracker, rejection_event(), now=5.0)

    (peer,) = tracker.list_peers(now=5.0)
    model = peer.to_model(str, format_plain_reason)
    assert model.address == "192.0.2.3"
    assert model.rival == "192.0.2.1"
    assert model.count == 2
    assert model.since == "0.0"
    assert model.last == "5.0"


def test_rejection_clears_only_on_join_from_same_host(tracker):
    feed(tracker, rejection_event(host="192.0.2.3"), now=5.0)
    (peer,) = tracker.list_peers(now=5.0)

    feed(tracker, joined_event(node=1, host="192.0.2.1"), now=6.0)
    assert tracker.list_peers(now=6.0) == [peer]

    feed(tracker, joined_event(node=1, host="192.0.2.3"), now=7.0)
    assert tracker.list_peers(now=7.0) == []


def test_rejection_expires(tracker):
    feed(tracker, rejection_event(), now=8.0)

    assert tracker.list_peers(now=8.0 + ENTRY_TTL_S)
    assert tracker.list_peers(now=9.0 + ENTRY_TTL_S) == []


@pytest.mark.parametrize(
    ("code", "expected"),
    [(ReasonCode.CERTIFICATE_REVOKED, True), (ReasonCode.CERTIFICATE_NOT_YET_VALID, False)],
)
def test_clock_rejection_does_not_prove_reachability(tracker, code, expected):
    event = rejection_event(details=EventDetails(reason=Reason(code)))
    tracker.on_event(event, now=0.0, is_certified=True)
    assert tracker.proves_reachability(now=1.0) is expected


@pytest.mark.parametrize(
    "event",
    [rejection_event(cluster="its-old-name"), rejection_event(node=None, connection=7)],
    ids=["renamed cluster", "no node ID"],
)
def test_rejection_clears_on_join_under_another_name(tracker, event):
    feed(tracker, event, now=0.0)
    feed(tracker, joined_event(node=1, host="192.0.2.3"), now=7.0)
    assert tracker.list_peers(now=7.0) == []
    assert tracker.list_unauthenticated(now=7.0) == []


def distrust_event(cluster, host, connection):
    """Return the event for a node that does not trust the arbitrator's certificate."""
    details = EventDetails(reason=Reason(ReasonCode.SERVER_NOT_TRUSTED))
    return unauthenticated_event(cluster=cluster, host=host, connection=connection, details=details)


def listed_clusters(tracker, now=1.0):
    return [peer.event.cluster for peer in tracker.list_peers(now)]


def test_distrusting_clusters_stay_listed_until_they_join(tracker):
    """This happens after the arbitrator was restored from an old backup."""
    tracker.records.known.credentials = credentials_for(OFFICE, "rack", "slow")
    feed(tracker, distrust_event("rack", "192.0.2.11", connection=1), now=1.0)
    feed(tracker, joined_event(node=1, host="192.0.2.1"), now=1.0)
    assert listed_clusters(tracker) == ["rack"]

    # Any peer can claim a name, so a cluster that has joined or is unknown is not listed.
    feed(tracker, distrust_event("slow", "192.0.2.12", connection=2), now=1.0)
    feed(tracker, distrust_event(OFFICE, "192.0.2.13", connection=3), now=1.0)
    feed(tracker, distrust_event("unknown", "192.0.2.14", connection=4), now=1.0)
    assert listed_clusters(tracker) == ["rack", "slow"]

    feed(tracker, joined_event(node=1, host="192.0.2.12", cluster="rack"), now=1.0)
    feed(tracker, distrust_event("rack", "198.51.100.7", connection=9), now=1.0)
    assert "rack" not in listed_clusters(tracker)


def test_known_cluster_is_listed_for_any_reason(tracker):
    """For example, the arbitrator was restarted with a different TLS setting."""
    tracker.records.known.credentials = credentials_for(OFFICE, "rack")
    feed(tracker, joined_event(node=1, host="192.0.2.1", cluster=OFFICE), now=1.0)
    tls_off = EventDetails(reason=Reason(ReasonCode.TLS_OFF))

    for name in (OFFICE, "rack"):
        feed(tracker, unauthenticated_event(cluster=name, details=tls_off), now=1.0)

    assert listed_clusters(tracker) == ["rack"]


def test_unknown_cluster_stays_listed_when_another_joins(tracker):
    """This arbitrator started on an empty disk, and the clusters still trust its predecessor."""
    feed(tracker, distrust_event("rack", "192.0.2.10", connection=0), now=1.0)
    feed(tracker, distrust_event("slow", "192.0.2.11", connection=1), now=1.0)
    feed(tracker, joined_event(node=1, host="192.0.2.1"), now=1.0)

    # Only "rack" tries again before its entry expires.
    feed(tracker, distrust_event("rack", "192.0.2.10", connection=5), now=ENTRY_TTL_S)

    assert listed_clusters(tracker, now=ENTRY_TTL_S + 2) == ["rack"]


def test_unauthenticated_peer_is_listed_only_if_known(tracker):
    """Other unauthenticated peers are only counted."""
    for number in range(300):
        event = unauthenticated_event(host=f"198.51.100.{number % 200}", connection=number)
        feed(tracker, event, now=1.0)
    peers = tracker.list_unauthenticated(now=1.0)
    assert sum(peer.count for peer in peers) == 300
    assert len(peers) == 200
    assert tracker.list_peers(now=1.0) == []

    feed(tracker, joined_event(node=2, host="192.0.2.2"), now=2.0)
    feed(tracker, unauthenticated_event(host="192.0.2.2"), now=3.0)
    (peer,) = tracker.list_peers(now=3.0)
    assert strip_port(peer.event.address) == "192.0.2.2"
    assert tracker.list_unauthenticated(now=2.0 + ENTRY_TTL_S) == []


def test_unauthenticated_peer_is_forgotten_on_join(tracker):
    for number, host in enumerate(("192.0.2.2", "192.0.2.3", "192.0.2.3")):
        feed(tracker, unauthenticated_event(host=host, connection=number), now=1.0)
    assert [peer.count for peer in tracker.list_unauthenticated(now=1.0)] == [1, 2]

    feed(tracker, joined_event(node=1, host="192.0.2.2"), now=2.0)
    assert [peer.count for peer in tracker.list_unauthenticated(now=2.0)] == [2]


def test_alternating_peers_are_counted_separately(tracker):
    for number, host in enumerate(["192.0.2.2", "192.0.2.3"] * 66):
        feed(tracker, unauthenticated_event(host=host, connection=number), now=1.0)

    assert [peer.count for peer in tracker.list_unauthenticated(now=1.0)] == [66, 66]


def test_failed_enrolment_is_listed_until_it_succeeds(tracker):
    def emit(level, text):
        event = LogEvent(level, "enrolment", text=text, cluster=OFFICE, address="192.0.2.3:50000")
        feed(tracker, event, now=0.0)

    emit(LogLevel.WARNING, "no certificate was signed: the request is damaged")
    (peer,) = tracker.list_peers(now=0.0)
    assert peer.channel == "enrolment"
    assert strip_port(peer.event.address) == "192.0.2.3"

    emit(LogLevel.INFO, "a certificate was signed in window 1")
    assert tracker.list_peers(now=0.0) == []


def test_flood_is_bounded_per_cluster_and_in_total(tracker):
    feed(tracker, rejection_event(cluster="calm"), now=0.0)
    for number in range(3 * MAX_PEERS):
        feed(tracker, rejection_event(host=f"198.51.{number // 256}.{number % 256}"), now=1.0)
    assert len(tracker.list_peers(now=1.0)) == 1 + MAX_PEERS_PER_CLUSTER
    for number in range(2 * MAX_PEERS):
        feed(tracker, rejection_event(cluster=f"c{number}"), now=2.0)
    assert len(tracker.list_peers(now=2.0)) == MAX_PEERS


async def test_addresses_survive_disconnect(tmp_path, ca):
    async with run_control_server(tmp_path, context=arbitrator_context(ca)) as harness:
        client = await harness.connect()
        assert await client.call(command="addresses", cluster="office") == {"ok": True, "nodes": []}

        with await connect_tls_node(harness, ca.issue("office")):
            nodes = (await client.call(command="addresses", cluster="office"))["nodes"]
            assert nodes == [{"node": 1, "address": "127.0.0.1", "connected": True}]
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while nodes[0]["connected"]:
                nodes = (await client.call(command="addresses", cluster="office"))["nodes"]
        assert nodes == [{"node": 1, "address": "127.0.0.1", "connected": False}]


async def test_addresses_survive_restart(tmp_path):
    """They come from the history, even from one that a released version wrote."""
    path = tmp_path / "history.db"
    previous_run = History(path, Limits(), lambda level, text: None)
    for node, host in ((1, "192.0.2.7"), (1, "192.0.2.1"), (2, "192.0.2.2")):
        previous_run.append(joined_event(node, host))
    previous_run.append(rejection_event(node=3, host="192.0.2.3"))
    previous_run.stop()
    history = History(path, Limits(), lambda level, text: None)
    async with run_control_server(tmp_path, history=history) as harness:
        client = await harness.connect()
        response = await client.call(command="addresses", cluster="office")
    history.stop()

    assert response["nodes"] == [
        {"node": 1, "address": "192.0.2.1", "connected": False},
        {"node": 2, "address": "192.0.2.2", "connected": False},
    ]


@pytest.mark.parametrize(
    ("limits", "text"),
    [
        (Limits(heartbeat_ms_min=9_000), "8000 ms is below limits.heartbeat-ms-min (9000)"),
        (Limits(heartbeat_ms_max=7_000), "8000 ms is above limits.heartbeat-ms-max (7000)"),
    ],
)
async def test_limit_that_rejects_a_heartbeat_is_named(tmp_path, ca, limits, text):
    async with run_control_server(tmp_path, context=arbitrator_context(ca)) as harness:
        harness.server.reconfigure(Settings(limits=limits), max_connections=100)
        client = await harness.connect()
        with await connect_tls_node(harness, ca.issue("office"), heartbeat_ms=8_000):
            peer = await wait_for_rejected_peer(client)

    assert text in peer["text"]
    assert "remove this limit" in peer["remedy"]


@pytest.mark.parametrize(
    "ending",
    [joined_event(1, "192.0.2.3"), LogEvent(LogLevel.INFO, EventKind.REMOVED, "gone", OFFICE)],
    ids=["joined", "removed"],
)
def test_known_node_that_has_exited_stays_listed(tracker, ending):
    reason = Reason(ReasonCode.ERROR_SENT, parts=(Reason(ReasonCode.HEARTBEAT_LIMIT),))
    feed(tracker, joined_event(1, "192.0.2.3"), now=0.0)
    for host in ("192.0.2.3", "192.0.2.99"):
        event = unauthenticated_event(host=host, details=EventDetails(reason=reason))
        tracker.on_event(event, now=1.0, is_certified=True)
    later = 100 * ENTRY_TTL_S

    assert [strip_port(peer.event.address) for peer in tracker.list_peers(later)] == ["192.0.2.3"]
    assert not tracker.proves_reachability(later)
    feed(tracker, ending, later)
    assert tracker.list_peers(later) == []
