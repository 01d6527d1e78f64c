"""Produce the headlines of Status and of alerts, each with the sections that its advice links to.

The code that words them for real clusters is applied to examples, so Help follows every change of
a headline or a link. Help is public, and must never use the real clusters. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import product
from typing import Any

from thirdvote.api import shapes
from thirdvote.api.shapes import (
    Absent,
    Cluster,
    ClusterView,
    Hazard,
    Health,
    KnownNode,
    ManualSection,
    Node,
    Peer,
)
from thirdvote.core.model.event_details import DisconnectKind
from thirdvote.core.model.node_names import SOURCE_CLUSTER
from thirdvote.core.model.reasons import ReasonCode
from thirdvote.dashboard.notify.alerting.alerts import Alert, find_cluster_alerts
from thirdvote.dashboard.notify.alerting.messages import CHECK_GUESTS_TEXT, build_items
from thirdvote.dashboard.notify.alerting.rules import AlertChanges, AlertState
from thirdvote.explain.advice import manual
from thirdvote.explain.health.problems import build_view
from thirdvote.explain.screens import banner

# The names have digits, which is how `manual_headlines` recognizes them.
_CLUSTER = "cluster0"
_BOTH = (1, 2)
_COMMON: dict[str, Any] = {
    "name": _CLUSTER,
    "names": tuple(
        shapes.NodeName(node=node, name=f"node{node}", source=SOURCE_CLUSTER) for node in _BOTH
    ),
    "ha_guests": "possible",
}
_FAILED = KnownNode(node=2, ending=DisconnectKind.SILENT)
_STOPPED = KnownNode(node=2, ending=DisconnectKind.STOPPED, stopped_cleanly=True)
_EXCEEDED_LIMITS = (shapes.OffLimit(node=2, for_s=3_600, exceeded=True),)


def list_headlines() -> Iterator[tuple[str, list[str]]]:
    """Yield headlines, each with the paths of its sections. The likeliest situations come first."""
    clusters: list[Cluster | Absent] = [*_list_connected_clusters(), *_list_offline_clusters()]
    for cluster in clusters:
        view = build_view(cluster)
        paths = [section.path for section in _list_sections(view)]
        # "Both nodes are online" is not about any advice that remains.
        if view.condition.health is not Health.GOOD:
            yield banner.headline(view), paths
        for title in _list_titles(view):
            yield title, paths
    # This reminder outlasts the warning, and the warning's advice.
    yield CHECK_GUESTS_TEXT, [manual.GUEST_RUNS_TWICE.path]


def _list_sections(view: ClusterView) -> list[ManualSection]:
    """Return the sections that the advice links to, or else the one about the cluster's problem."""
    sections = [step.manual for step in view.condition.steps if step.manual]
    if sections or view.cluster is None or not view.condition.problems:
        return sections
    return [manual.FAILED_NODE if view.condition.lost else manual.MISSING_VOTE]


def _list_titles(view: ClusterView) -> Iterator[str]:
    """Yield the titles of the cluster's alerts, and of the all-clear after a takeover."""
    state = AlertState(0.0, (0.0,))
    active = dict.fromkeys(find_cluster_alerts(view), state)
    resolutions: list[dict[Alert, AlertState]] = [{}]
    if view.cluster is not None and view.cluster.marked:
        resolutions.append({Alert(Hazard.STALE_NODE, _CLUSTER, 2): replace(state, ended_at=1.0)})
    for resolved in resolutions:
        changes = AlertChanges(_CLUSTER, active, resolved)
        for item in build_items(changes, view, None, {}, str):
            yield item.title.removeprefix(_CLUSTER).lstrip(": ")


def _list_connected_clusters() -> Iterator[Cluster]:
    alone = _build_node(1, (1,))
    survivor = _build_cluster(alone, unconnected=(_FAILED,))
    yield from _vary_absence(survivor)
    yield from _vary_takeover(survivor)

    holder = shapes.Holder(
        node=2, connected=False, because="", until=None, until_s=None, why=ReasonCode.KNOWS_GUESTS
    )
    denied = _build_node(1, (1,), has_vote=False)
    waiting = _build_cluster(denied, unconnected=(_FAILED,), holders=(holder,), waiting="for node2")
    times = shapes.ClusterTimes(
        token_ms=3_000, timeout_ms=2_500, sync_timeout_ms=30_000, wait_for_all=False, proxmox=True
    )
    for has_guard in (True, False):
        guarded = replace(times, boot_guard=has_guard, take_over=has_guard)
        yield from _vary_absence(replace(waiting, times=guarded))
    yield from _vary_absence(replace(waiting, waiting="", times=replace(times, boot_guard=True)))

    failing_over = replace(survivor, nodes=(replace(denied, quorate=None),), waiting="for node2")
    yield replace(failing_over, waiting_until="2026-01-01T00:00:00+00:00", waiting_s=5.0)

    split = _build_cluster(alone, _build_node(2, (2,), has_vote=False))
    yield split
    yield from _vary_takeover(split)
    yield replace(split, nodes=(denied, split.nodes[1]))
    for known in (_FAILED, KnownNode(node=2, ending=DisconnectKind.KILLED)):
        running = replace(known, reached=True, reached_s=3_600.0)
        yield _build_cluster(_build_node(1), unconnected=(running,))
    yield _build_cluster(_build_node(1), _build_node(2, has_vote=False, is_quorate=True))
    yield _build_cluster(*(_build_node(node, has_vote=False) for node in _BOTH))

    complete = _build_cluster(*map(_build_node, _BOTH))
    yield replace(complete, released=(2,), rejoined=(2,), may_run_twice=True)
    yield replace(complete, released=(2,), rejoined=(2,), marked=True)
    links = (shapes.NodeLinks(node=node, links=(0, 1), down=((1, 3 - node),)) for node in _BOTH)
    yield replace(complete, links=tuple(links), times=replace(times, has_timer=True))


def _vary_absence(cluster: Cluster) -> Iterator[Cluster]:
    """Yield a cluster whose node 2 has failed, and the same with each other kind of absence."""
    yield cluster
    yield replace(cluster, unsure=(2,))
    shut_down = replace(cluster, unconnected=(_STOPPED,), stopped=(2,))
    yield shut_down
    yield replace(shut_down, may_be_off=(2,), off_limits=_EXCEEDED_LIMITS)


def _vary_takeover(cluster: Cluster) -> Iterator[Cluster]:
    """Yield the stages of node 1's takeover from node 2."""
    released = replace(cluster, released=(2,))
    yield released
    for has_replication in (True, False):
        yield replace(released, marked=True, has_replication=has_replication)


def _list_offline_clusters() -> Iterator[Absent]:
    cluster = Absent(nodes=_BOTH, last=_BOTH, expected_votes=3, **_COMMON)
    yield cluster
    yield replace(cluster, revoked=True)
    yield replace(cluster, lost_address="192.0.2.9", own_addresses=("192.0.2.8",))
    cluster = replace(cluster, last=(1,), needed_vote=True)
    for last, first in product((_FAILED, _STOPPED, KnownNode(node=1)), (_FAILED, _STOPPED)):
        unconnected = (replace(last, node=1), first)
        yield replace(cluster, stopped=last.stopped_cleanly, unconnected=unconnected)
    unconnected = (replace(_STOPPED, node=1), _STOPPED)
    yield replace(cluster, stopped=True, unconnected=unconnected, released=(2,))
    yield replace(cluster, stopped=True, unconnected=unconnected, off_limits=_EXCEEDED_LIMITS)


def _build_node(
    node: int, members: tuple[int, ...] = _BOTH, *, has_vote: bool = True, is_quorate: bool = False
) -> Node:
    vote = "ack" if has_vote else "nack"
    return Node(
        node=node,
        connection=node,
        address=f"192.0.2.{node}:1",
        has_vote=has_vote,
        quorate=has_vote or is_quorate,
        because="",
        last_vote=vote,
        last_ack_or_nack=vote,
        ring_id=f"{members[0]}.a",
        config_version=1,
        config_list=tuple(Peer(node=peer) for peer in _BOTH),
        membership_list=tuple(Peer(node=peer, state="member") for peer in members),
        heartbeat_ms=8_000,
        heuristics="undefined",
        heuristics_membership="undefined",
        heuristics_regular="undefined",
        keep_active_partition=False,
        tls=True,
        certificate_verified=True,
        connected_for_s=3_600.0,
        membership_for_s=3_600.0,
        ring_for_s=3_600.0,
        last_heard_s=1.0,
        round_trip_s=None,
        answers_late=False,
    )


def _build_cluster(*nodes: Node, waiting: str = "", **details: Any) -> Cluster:
    return Cluster(
        algorithm="ffsplit",
        tie_breaker="lowest",
        keep_active_partition=False,
        handover="safe",
        summary="",
        waiting=waiting,
        waiting_until=None,
        waiting_s=None,
        bounds=shapes.Bounds(handover_s=20.0, overlap_s=0.0, advice=""),
        missing=_BOTH[len(nodes) :],
        nodes=nodes,
        **{"holders": (), **_COMMON, **details},
    )
