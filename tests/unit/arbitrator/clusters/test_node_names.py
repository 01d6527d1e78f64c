"""Tests for `NodeNameRegistry`, and for adding node names to the arbitrator's output."""

from __future__ import annotations

import json
from datetime import UTC, datetime

import pytest

from tests.support.fakes.cluster_records import TrackerWithRecords, make_records
from tests.support.fakes.world import make_split_pair
from thirdvote.arbitrator.clusters.node_names import (
    NodeNameRegistry,
    format_name_changes,
    to_log_event,
)
from thirdvote.arbitrator.control.codec import ClockReading
from thirdvote.common.system.log import FORMATTERS
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.model.node_names import (
    SOURCE_ADMINISTRATOR,
    SOURCE_CLUSTER,
    SOURCE_DNS,
    names_by_id,
)
from thirdvote.core.model.reasons import Reason, ReasonCode, make_reason
from thirdvote.core.settings import ClusterSettings, Limits, Settings
from thirdvote.core.voting.interface import EmitEvent
from thirdvote.types import ClusterName, LogLevel, NodeId

CLUSTER = ClusterName(b"c")
NAMES = {1: "pve1", 2: "pve2"}


@pytest.fixture
def registry():
    """A registry for 3 clusters of 4 nodes, in which cluster "c" has reported `NAMES`."""
    registry = NodeNameRegistry(Settings(limits=Limits(clusters=3, nodes_per_cluster=4)))
    registry.update("c", SOURCE_CLUSTER, NAMES)
    return registry


def test_update_returns_changed_names(registry):
    changes = registry.update("c", SOURCE_CLUSTER, NAMES)
    assert changes == {}

    changes = registry.update("c", SOURCE_CLUSTER, NAMES | {2: "pve3", 3: "pve4"})
    assert changes == {2: "pve3", 3: "pve4"}

    changes = registry.update("c", SOURCE_ADMINISTRATOR, {2: "below", 9: "far"})
    assert changes == {2: "below", 9: "far"}

    # An empty name clears a name, and node 8 has none to clear.
    changes = registry.update("c", SOURCE_ADMINISTRATOR, {2: "", 8: ""})
    assert changes == {2: ""}
    assert registry.get("c").by_node == {1: "pve1", 2: "pve3", 3: "pve4", 9: "far"}


def authoritative_names(registry):
    return {entry.node: entry.name for entry in registry.get_authoritative_names("c")}


@pytest.mark.parametrize(
    ("named_version", "reported_version", "is_certain"),
    [(4, 4, True), (4, 3, True), (4, 5, False), (None, None, False), (None, 1, False)],
    ids=["same", "older", "newer", "both unknown", "unknown when named"],
)
def test_newer_config_version_makes_names_uncertain(
    registry, named_version, reported_version, is_certain
):
    """corosync-qdevice reports the version when it starts, but no names."""
    registry.update("c", SOURCE_CLUSTER, NAMES, named_version)
    assert authoritative_names(registry) == NAMES

    registry.on_config_version("c", reported_version)
    assert authoritative_names(registry) == (NAMES if is_certain else {})
    assert registry.get("c").by_node == NAMES, "uncertain names are still displayed"
    assert registry.update("c", SOURCE_CLUSTER, NAMES, reported_version) == {}
    assert authoritative_names(registry) == NAMES


def test_manual_name_yields_to_node_with_that_name(registry):
    registry.update("c", SOURCE_ADMINISTRATOR, {1: "upstairs", 2: "PVE2"})
    registry.update("c", SOURCE_CLUSTER, {1: "pve2", 2: "attic"})
    assert registry.get("c").by_node == {1: "upstairs", 2: "attic"}


def test_replacement_node_takes_over_the_name(registry):
    changes = registry.update("c", SOURCE_CLUSTER, {1: "pve1", 3: "pve2"})

    names = registry.get("c")
    assert changes == {2: "", 3: "pve2"}
    assert [(entry.node, entry.name) for entry in names.current] == [(1, "pve1"), (3, "pve2")]
    # Old events of node 2 still need a name, which must differ from that of node 3.
    assert names.by_node == {1: "pve1", 2: "pve2 (node 2)", 3: "pve2"}


def test_cleared_name_falls_back_to_next_source(registry):
    registry.update("c", SOURCE_ADMINISTRATOR, {1: "upstairs"})
    assert [(entry.name, entry.source) for entry in registry.get("c").current] == [
        ("upstairs", SOURCE_ADMINISTRATOR),
        ("pve2", SOURCE_CLUSTER),
    ]
    registry.update("c", SOURCE_ADMINISTRATOR, {1: ""})
    assert registry.get("c").by_node == NAMES


def settings_with_names(cluster, names):
    return Settings(clusters={ClusterName(cluster): ClusterSettings(names=names)})


def test_configured_names_apply_until_reconfigured(registry):
    registry.update("c", SOURCE_ADMINISTRATOR, {2: "below"})

    registry.configure(settings_with_names(b"c", {1: "above"}))
    assert registry.get("c").by_node == {1: "above", 2: "below"}

    registry.configure(settings_with_names(b"c", names=None))
    assert registry.get("c").by_node == {1: "pve1", 2: "below"}


def test_configured_names_are_not_forgotten(registry):
    registry.configure(settings_with_names(b"d", {1: "new"}))
    assert registry.get("d").by_node == {1: "new"}

    registry.forget("d")
    assert registry.get("d").by_node == {1: "new"}


def test_names_per_cluster_are_bounded(registry):
    registry.update("c", SOURCE_CLUSTER, {node: f"n{node}" for node in range(3, 100)})

    assert names_by_id(registry.get("c").current) == {node: f"n{node}" for node in range(96, 100)}


def test_number_of_clusters_is_bounded(registry):
    for cluster in ("d", "e", "f"):
        registry.update(cluster, SOURCE_DNS, NAMES)

    assert registry.get("c").by_node == {}
    assert registry.get("d").by_node == NAMES


def test_event_without_names_is_not_copied():
    event = LogEvent(LogLevel.INFO, "decided", text="node 2 has the vote", cluster="c")
    assert NodeNameRegistry(Settings()).annotate_event(event) is event


def make_event(kind, reason, node, address):
    effect = EmitEvent(
        LogLevel.INFO,
        kind,
        reason,
        cluster=CLUSTER,
        node=NodeId(node),
        connection=7,
        address=address,
    )
    return to_log_event(effect, float)


def test_event_is_annotated_with_node_names(registry):
    reason = make_reason(ReasonCode.NO_VOTE, Reason(ReasonCode.OLD_RING, (NodeId(1),)))
    event = make_event(EventKind.VOTE_SENT, reason, node=2, address="192.0.2.2:4000")
    timestamp = datetime(2026, 11, 24, 22, 30, tzinfo=UTC)

    annotated = registry.annotate_event(event)
    text_line = FORMATTERS["text"](annotated, timestamp)
    json_line = json.loads(FORMATTERS["json"](annotated, timestamp))

    assert annotated.text == "no vote: pve1 has not reported the new ring yet"
    assert annotated.node_name == "pve2"
    assert text_line.endswith(
        f'vote-sent: cluster "c" pve2 (node 2, 192.0.2.2:4000): {annotated.text}'
    )
    assert json_line["node"] == 2
    assert json_line["node_name"] == "pve2"


def test_event_without_address_names_its_node():
    registry = NodeNameRegistry(Settings())
    registry.update("c", SOURCE_ADMINISTRATOR, {2: "Rack 3"})
    event = LogEvent(LogLevel.INFO, "released", text="it counts as off", cluster="c", node=2)

    line = FORMATTERS["journal"](registry.annotate_event(event), datetime.now(UTC))

    assert 'cluster "c" Rack 3 (node 2): it' in line


def test_rejected_node_is_not_named(registry):
    """Its node ID is only a claim."""
    reason = Reason(
        ReasonCode.NOT_IN_RING, nodes=(NodeId(1),), figures=(2,), detail="192.0.2.1:4000"
    )
    event = make_event(EventKind.REFUSED, reason, node=2, address="192.0.2.66:4000")
    annotated = registry.annotate_event(event)
    assert annotated.node_name is None
    assert annotated.text.startswith("node 2 cannot join, because ")
    assert "in the same ring as pve1" in annotated.text

    # The log has the same text and hint as the status.
    tracker = TrackerWithRecords()
    tracker.on_event(event, 0.0, is_certified=True)
    (peer,) = tracker.list_peers(0.0)
    model = registry.annotate_rejected_peer(peer, str)
    assert annotated.text == f"{model.text} (hint: {model.remedy})"


def test_cluster_snapshot_uses_node_names(registry):
    world, _, _ = make_split_pair()
    format_reason = ClockReading(world.now, datetime.now(UTC)).make_reason_formatter(NAMES)
    snapshot = world.state_machine.snapshot(CLUSTER, world.now, format_reason=format_reason)

    records = make_records()
    records.names = registry
    cluster = records.annotate(snapshot, CLUSTER, world.now)

    # The snapshot has both a list of names, and texts that use them.
    assert [(entry.node, entry.name, entry.source) for entry in cluster.names] == [
        (1, "pve1", SOURCE_CLUSTER),
        (2, "pve2", SOURCE_CLUSTER),
    ]
    assert "pve2" in cluster.waiting + cluster.summary + cluster.nodes[0].because


def test_long_list_of_name_changes_is_truncated():
    assert format_name_changes({1: "pve1", 2: ""}) == "1 is pve1, 2 has no name"
    assert format_name_changes(dict.fromkeys(range(1, 12), "x")).endswith("8 is x, and 3 more")
