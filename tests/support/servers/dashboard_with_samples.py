"""A real dashboard with sample data, for browser tests and screenshots.

It shows clusters in a range of states, and the last hours of one cluster's history.
"""

import asyncio
import json
import math
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta

from tests.support.deliveries import record_attempt
from tests.support.samples.clusters import build_cluster, build_log_event, build_node
from tests.support.samples.histories import EventScript, build_week
from tests.support.servers.dashboard import FakeHistoryStore, create_dashboard, serve_dashboard
from thirdvote.api.shapes import Bounds, Event, Holder, Level, RoundTrip
from thirdvote.arbitrator.clusters.node_names import NodeNameRegistry
from thirdvote.common.history.legacy_details import recover_details
from thirdvote.core.model.event_details import DisconnectKind, EventDetails, deserialize
from thirdvote.core.model.node_names import SOURCE_CLUSTER
from thirdvote.core.settings import Settings
from thirdvote.dashboard.context import HeartbeatResult
from thirdvote.dashboard.notify.queue.outbox import Outbox
from thirdvote.dashboard.notify.targets.parsing import load_targets
from thirdvote.dashboard.state.store_file import StoredHistory
from thirdvote.explain.phrases.node_commands import join_command, join_command_without_curl

FOUR_NODE_IDS = (1, 2, 3, 4)
NODE_NAMES = {node: f"pve{node}" for node in FOUR_NODE_IDS}
WINNER_REASON = "this half has pve1, the tie-breaker"
LOSER_REASON = "the other half has pve1, the tie-breaker"
BOUNDS = Bounds(handover_s=0.6, overlap_s=0.0, advice="", after_failure_s=7.4)
# The failover times of a cluster that was set up with the pasted join command.
JOIN_COMMAND_BOUNDS = Bounds(handover_s=4.7, overlap_s=0.0, advice="", after_failure_s=11.9)


def _make_split_pair(name):
    winner = build_node(1, [1], "1.1a", because=WINNER_REASON)
    loser = build_node(2, [2], "2.1a", has_vote=False, because=LOSER_REASON)
    return build_cluster(winner, loser, name=name)


def make_split_four_node_cluster(name):
    """Return a four-node cluster that is split in half. Nodes 1 and 2 have the vote."""
    winners = (1, 2)
    losers = (3, 4)
    nodes = [
        build_node(node, winners, "1.1c", configured=FOUR_NODE_IDS, because=WINNER_REASON)
        for node in winners
    ]
    nodes += [
        build_node(
            node, losers, "3.1c", has_vote=False, configured=FOUR_NODE_IDS, because=LOSER_REASON
        )
        for node in losers
    ]
    return build_cluster(*nodes, name=name, bounds=BOUNDS)


def _make_waiting_cluster(name, now):
    """Return a cluster whose vote waits for node 1, which is lost but may still be quorate."""
    until = (now + timedelta(seconds=14)).isoformat(timespec="seconds")
    reason = f"silent since {now - timedelta(seconds=3):%H:%M:%S}"
    nodes = (
        build_node(
            2,
            [2],
            "2.1c",
            has_vote=False,
            quorate=False,
            because="pve1 may still report quorum by the vote that it had",
        ),
    )
    holder = Holder(node=1, connected=False, because=reason, until=until, until_s=14.0)
    text = f"for pve1, which may still report quorum: {reason}"
    return build_cluster(
        *nodes, name=name, waiting=text, waiting_until=until, waiting_s=14.0, holders=(holder,)
    )


def _add_node_names(cluster):
    """Return the cluster as the arbitrator would report it for Proxmox VE."""
    node_ids = {peer.node for node in cluster.nodes for peer in node.config_list}
    registry = NodeNameRegistry(Settings())
    registry.update(cluster.name, SOURCE_CLUSTER, {node: NODE_NAMES[node] for node in node_ids})
    return replace(cluster, ha_guests="possible", names=registry.get(cluster.name).current)


def make_sample_clusters(now):
    """Return the clusters that the dashboard shows by default."""
    samples = (
        build_cluster(name="office", bounds=JOIN_COMMAND_BOUNDS),
        build_cluster(name="warehouse", bounds=BOUNDS),
        _make_split_pair("branch-lyon"),
        build_cluster(
            build_node(1, [1], "1.e", because="the other half is not connected"), name="attic"
        ),
        _make_waiting_cluster("shop-porto", now),
        make_split_four_node_cluster("datacenter"),
    )
    return tuple(map(_add_node_names, samples))


# Each row is (minutes ago, node ID, event, text). Node 2 was restarted during the night, and the
# nodes lost contact an hour ago.
SAMPLE_EVENTS = (
    (330, 1, "joined", "joined with ffsplit, heartbeat 8000 ms, TLS"),
    (330, 2, "joined", "joined with ffsplit, heartbeat 8000 ms, TLS"),
    (330, 1, "changed", "reports nodes 1, 2 in ring 1.e"),
    (330, 2, "changed", "reports nodes 1, 2 in ring 1.e"),
    (329, 1, "vote-sent", "vote: its last report includes the other node"),
    (329, 2, "vote-sent", "vote: its last report includes the other node"),
    (204, 2, "left", "is gone: the node closed the connection"),
    (204, 1, "changed", "reports node 1 in ring 1.12"),
    (198, 2, "joined", "joined with ffsplit, heartbeat 8000 ms, TLS"),
    (198, 1, "changed", "reports nodes 1, 2 in ring 1.16"),
    (198, 2, "changed", "reports nodes 1, 2 in ring 1.16"),
    (197, 2, "vote-sent", "vote: its last report includes the other node"),
    (62, 1, "changed", "reports node 1 in ring 1.1a"),
    (62, 2, "changed", "reports node 2 in ring 2.1a"),
    (62, 2, "vote-sent", "no vote: the other half has node 1, the tie-breaker"),
    (61.8, None, "held-back", "the vote waits for node 2, which may still report quorum"),
    (61.6, 1, "vote-sent", "vote: this half has node 1, the tie-breaker"),
)


def parse_reason_code(event, text):
    """Return the reason code for an event's text, or None if it has none."""
    reason = deserialize(recover_details(event, text)).reason
    return None if reason is None else reason.code


def make_sample_log_events(now):
    """Return `SAMPLE_EVENTS` as log events, from which incidents are built."""
    at = now.timestamp()
    return tuple(
        build_log_event(at - 60 * minutes, event, node, deserialize(recover_details(event, text)))
        for minutes, node, event, text in SAMPLE_EVENTS
    )


def make_sample_api_events(cluster, now, first_id=1):
    """Return `SAMPLE_EVENTS` as API events of a cluster, with node names."""
    return tuple(
        Event(
            id=first_id + index,
            time=(now - timedelta(minutes=minutes)).isoformat(timespec="milliseconds"),
            level=Level.INFO,
            event=event,
            text=text.replace("nodes 1, 2", "pve1, pve2")
            .replace("node 1", "pve1")
            .replace("node 2", "pve2"),
            why=parse_reason_code(event, text),
            cluster=cluster,
            node=node,
            node_name=NODE_NAMES.get(node),
            address=None if node is None else f"::ffff:192.0.2.{node}:40001",
        )
        for index, (minutes, node, event, text) in enumerate(SAMPLE_EVENTS)
    )


def _make_round_trips(now):
    """Return six hours of round-trip times for two nodes. Node 2 has one slow hour."""
    return tuple(
        _make_round_trip(now - timedelta(minutes=5 * number), node, number)
        for number in range(71, -1, -1)
        for node in (1, 2)
    )


def _make_round_trip(at, node, index):
    mean_s = 0.0011 + 0.0002 * math.sin(index * 1.7 + node)
    if node == 2 and 30 < index < 42:
        mean_s += 0.004
    return RoundTrip(
        time=at.isoformat(),
        node=node,
        shortest_s=mean_s * 0.7,
        mean_s=mean_s,
        longest_s=mean_s * (1.6 + math.sin(index) / 3),
    )


def _make_certificates(now):
    """Return the nodes' certificates as the arbitrator lists them. That of "attic" expires soon."""
    days = {
        "attic": 23,
        "branch-lyon": 2_900,
        "datacenter": 3_400,
        "office": 3_011,
        "shop-porto": 2_200,
        "warehouse": 3_100,
    }
    return [
        {
            "subject": cluster,
            "authority": "QNet CA",
            "serial_number": f"{number:x}",
            "fingerprint_sha256": f"{number:02X}",
            "valid_from": (now - timedelta(days=400)).isoformat(),
            "valid_until": (now + timedelta(days=days_left)).isoformat(),
            "cluster": cluster,
            "node": node,
            "node_name": NODE_NAMES[node],
            "address": f"192.0.2.{node}:40001",
        }
        for number, (cluster, days_left) in enumerate(days.items())
        for node in (1, 2)
    ]


def _make_window(now, window_id, cluster):
    until = (now + timedelta(minutes=14)).isoformat(timespec="seconds")
    window = {"window": window_id, "cluster": cluster, "taken_by": None, "until": until}
    return window | {"done": False, "replace": False, "lasting": False, "signed": 0, "keys": 0}


def _make_control_responses(now):
    server_certificates = {
        name: {
            "subject": f"CN={subject}",
            "issuer": "CN=QNet CA",
            "serial_number": "1",
            "fingerprint_sha256": subject,
            "valid_from": now.isoformat(),
            "valid_until": (now + timedelta(days=days)).isoformat(),
        }
        for name, subject, days in (
            ("authority", "QNet CA", 3_301),
            ("server", "Qnetd Server", 3_602),
        )
    }
    return {
        "status": {"status": {"certificates": server_certificates, "enrolment": {"idle": False}}},
        "certificates": {"certificates": _make_certificates(now)},
    }


def _make_enrolment_responses(now):
    keys = {"ED25519": "SHA256:uNiVztksCsDhcc0u9e8BgrJXVGDOvPy0ePSZeeUhk1E"}
    windows = [_make_window(now, 1, "garage"), _make_window(now, 2, None)]
    ssh = {"listen": "[::]:2222", "problem": None, "windows": windows}
    opened = {
        "window": windows[1],
        "password": "otter-maple-copper-42",
        "address": "192.0.2.20",
        "port": 22,
        "host_keys": keys,
    }
    token = "AcGf4yZzE4lQgal9kchpaoX2atz5u_875ITX7SRDjllX4TNrPR4BKla-A4vESREVrvnVU6-RfMil"
    opened["join_command"] = join_command(
        "https://192.0.2.20:5443/join", "Kvuw21IknZPS27Wqg/eMGmTMDisklpb/2ynG3lYDtVM=", token
    )
    opened["join_command_without_curl"] = join_command_without_curl(
        "192.0.2.20", 5443, "/join", "4c54c4ec" * 8, token
    )
    opened["address_guessed"] = True
    return {
        "status": {
            "status": {
                "ssh": ssh,
                "https": {"listen": "[::]:5443", "problem": None, "open_tokens": 1},
            }
        },
        "open": opened,
    }


@asynccontextmanager
async def _fake_control_socket(path, responses):
    """Serve a Unix socket with a fixed response for each command."""

    async def respond(reader, writer):
        request = json.loads(await reader.readline())
        writer.write(json.dumps({"ok": True} | responses[request["command"]]).encode() + b"\n")
        writer.close()

    async with await asyncio.start_unix_server(respond, path):
        yield


class FakeSampleHistory(FakeHistoryStore):
    """A history that leads to the state of each of the sample clusters."""

    async def read_history(self, cluster):
        return StoredHistory(self._list_events(cluster))

    def _list_events(self, cluster):
        now = datetime.now(UTC)
        if cluster == "branch-lyon":
            # The history needs the nodes' own reports to know which side has lost the split.
            split_at = now.timestamp() - 62 * 60
            reports = [
                build_log_event(split_at + 1, "quorum", node, EventDetails(quorate=node == 1))
                for node in (1, 2)
            ]
            return sorted([*make_sample_log_events(now), *reports], key=lambda event: event.at)
        if cluster == "datacenter":
            return make_sample_log_events(now)
        if cluster == "office":
            return build_week(now.timestamp())
        script = EventScript((now - timedelta(days=8)).timestamp())
        if cluster == "attic":
            script.cut_power(now.timestamp() - 300, 2)
        if cluster == "shop-porto":
            script.add(now.timestamp() - 3, "left", 1, disconnect_kind=DisconnectKind.SILENT)
            script.add(now.timestamp() - 2, "changed", 2, members=(2,), configured=(1, 2))
        return script.events


# The settings that `record_deliveries` needs. Nothing is sent to these URLs.
ALERT_SETTINGS = {"notify": "json://127.0.0.1/hook", "heartbeat_url": "http://127.0.0.1/ping"}


def record_deliveries(dashboard):
    """Pretend that a notification and a heartbeat have been delivered."""
    context = dashboard.context
    now = datetime.now(UTC).timestamp()
    (target,) = load_targets(context.settings)
    record_attempt(Outbox(context.data), target, now - 4 * 86_400)
    context.heartbeat_results[context.settings.heartbeat_url] = HeartbeatResult(now - 20, "", 0)


@asynccontextmanager
async def run_sample_dashboard(directory, *custom_clusters, **settings):
    """Run the dashboard, and yield its URL and its `DashboardHarness`."""
    now = datetime.now(UTC)
    history = FakeSampleHistory(
        make_sample_api_events("branch-lyon", now),
        trips=_make_round_trips(now),
    )
    dashboard = create_dashboard(directory, history=history, **settings)
    live_state = dashboard.context.live_state
    live_state.clusters.clear()
    live_state.set_clusters(
        custom_clusters or make_sample_clusters(now), now.isoformat(timespec="seconds")
    )
    async with (
        _fake_control_socket(directory / "control.sock", _make_control_responses(now)),
        _fake_control_socket(directory / "enroll.sock", _make_enrolment_responses(now)),
        serve_dashboard(dashboard) as port,
    ):
        yield f"http://127.0.0.1:{port}", dashboard
