"""The current state of the arbitrator and its clusters, and a stream of its changes.

`poller` keeps the `LiveState` up to date. Pages, the API, metrics and notifications read it instead
of requesting their own snapshots. `change_feed` streams its changes to browsers and programs as
server-sent events.

Each cluster has a `ClusterView`, and is in one of three states:

    connected   At least one node is connected. The view is in `LiveState.clusters`.
    offline     No node is connected. The view is in `clusters` too, but its `cluster` is None. The
                API's model for such a cluster is `Absent`.
    awaited     It is offline, but the arbitrator has just started, and the nodes have not had time
                to reconnect. The view is in `LiveState.awaited`, and is not published as a change.

The views and the status also say whether each machine may be shut down. Unlike the rest, these
*answers* must not outlive the arbitrator's responses, so `expire_answers` removes them.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from thirdvote.api.codec import from_json
from thirdvote.api.shapes import (
    Absent,
    Cluster,
    ClusterView,
    Event,
    Group,
    MayBeOff,
    NodeName,
    OkToStop,
    Status,
)
from thirdvote.common.system.formatting import format_iso
from thirdvote.common.system.wall_clock import since_boot
from thirdvote.core.model.events import EventKind
from thirdvote.core.model.ok_to_stop import NOT_ASSESSED
from thirdvote.core.model.reasons import ReasonCode
from thirdvote.explain import LEDGER_FAILING_TEXT
from thirdvote.explain.health.arbitrator_health import ArbitratorProblem, find_problems
from thirdvote.explain.health.cluster_health import (
    list_nodes_by_id,
)
from thirdvote.explain.health.problems import build_view
from thirdvote.explain.rules.ok_to_stop import combine_for_arbitrator
from thirdvote.explain.status_response import StatusResponse

# The status is polled every 5 s, and this allows for one slow response. It cannot be much longer:
# if a group's leader hangs, another arbitrator may start voting after 5 s.
STATUS_TTL_S = 8.0


def is_grant(event: Event) -> bool:
    """Return whether the event is a grant. `vote-sent` events also report denials."""
    return event.event == EventKind.VOTE_SENT and event.why == ReasonCode.VOTE


@dataclass(frozen=True, slots=True)
class Change:
    """A notification from `LiveState` to its subscribers."""

    # The names of clusters that were added, changed or removed.
    clusters: tuple[str, ...] = ()
    # Whether the status or the group was updated, possibly to None.
    status: bool = False
    event: Event | None = None
    # Whether a notification target was saved or removed.
    targets: bool = False


# A listener must neither block nor raise.
Listener = Callable[[Change], None]


@dataclass(slots=True)
class LiveState:
    """The latest known state. Use it only from the event loop."""

    # None while the arbitrator does not respond. The clusters then keep their last known state.
    status: Status | None = None
    # Sorted by name.
    clusters: dict[str, ClusterView] = field(default_factory=dict)
    now: Callable[[], float] = since_boot
    # All that a standby knows. None on any other arbitrator, or if the standby does not respond.
    group: Group | None = None
    # The time of the last status response: in ISO 8601, and on the clock `now`.
    answered_at: str | None = None
    _answered_at_s: float = 0.0
    # Whether a snapshot of all clusters has been received.
    has_full_snapshot: bool = False
    # Clusters that are expected to reconnect, because the arbitrator has just started.
    awaited: dict[str, ClusterView] = field(default_factory=dict)
    # The arbitrator's problems, as of its last response.
    problems: tuple[ArbitratorProblem, ...] = ()
    tune_command: str | None = None
    # True from `expire_answers` until the next snapshot of all clusters.
    has_expired_answers: bool = False
    # The arbitrator's answer as far as each cluster is concerned, including the awaited ones.
    _arbitrator_answers: dict[str, OkToStop] = field(default_factory=dict)
    _listeners: list[Listener] = field(default_factory=list)

    def subscribe(self, listener: Listener) -> Callable[[], None]:
        """Register a listener, and return a function that unsubscribes it."""
        self._listeners.append(listener)
        return lambda: self._listeners.remove(listener)

    @property
    def fresh_status(self) -> Status | None:
        """The status, or None if it is stale.

        This detects a hung arbitrator before the pending request times out.
        """
        return self.status if self.status_ttl_s > 0 else None

    @property
    def status_ttl_s(self) -> float:
        """The time until the last status is stale. It is negative after that."""
        return self._answered_at_s + STATUS_TTL_S - self.now()

    @property
    def not_ready_reason(self) -> str | None:
        """Why the arbitrator cannot be relied on for a failover, or None if it can."""
        status = self.fresh_status
        if status is None:
            return "the arbitrator does not answer"
        if status.ledger.state != "ok":
            return LEDGER_FAILING_TEXT
        return None

    @property
    def all_clusters(self) -> Mapping[str, ClusterView]:
        """All clusters including the awaited ones, sorted by name."""
        if not self.awaited:
            return self.clusters
        return dict(sorted((self.awaited | self.clusters).items()))

    def set_status(self, response: StatusResponse | None) -> None:
        """Store a status and its problems. `response` is None if the request failed.

        Every status is published as a change, because its counters differ each time.
        """
        status = None
        if response is not None:
            # A response after a pause must not revive the answers from before it.
            self.expire_answers()
            status = replace(from_json(Status, response), ok_to_stop=self._combine_answers())
            self.problems = tuple(find_problems(response))
            self.tune_command = response.get("tune_command")
            self.answered_at = format_iso(time.time())
            self._answered_at_s = self.now()
        if status is not None or self.status is not None:
            self.status = status
            self._publish(Change(status=True))
        self.expire_answers()

    def expire_answers(self) -> None:
        """Replace every answer with a no if the arbitrator has stopped responding."""
        if self.answered_at is None or self.fresh_status is not None:
            return
        self.has_expired_answers = True
        self._arbitrator_answers = {}
        changed = []
        for name, view in self.clusters.items():
            if view.cluster is not None and view.cluster.arbitrator_ok_to_stop != NOT_ASSESSED:
                self.clusters[name] = replace(view, cluster=_remove_answers(view.cluster))
                changed.append(name)
        self._sort_and_publish(changed)
        self._update_arbitrator_answer()

    def _combine_answers(self) -> OkToStop:
        if not self.has_full_snapshot or self.has_expired_answers:
            return NOT_ASSESSED
        return combine_for_arbitrator(sorted(self._arbitrator_answers.items()))

    def _update_arbitrator_answer(self) -> None:
        if self.status is None:
            return
        previous = self.status.ok_to_stop
        answer = self._combine_answers()
        self.status = replace(self.status, ok_to_stop=answer)
        if (answer.verdict, answer.why) != (previous.verdict, previous.why):
            self._publish(Change(status=True))

    def publish_targets_change(self) -> None:
        """Tell the subscribers that a notification target was saved or removed."""
        self._publish(Change(targets=True))

    def set_group(self, group: Group | None) -> None:
        self.group = group
        self._publish(Change(status=True))

    def set_clusters(
        self, clusters: Iterable[Cluster], now: str, offline: Iterable[Absent] = ()
    ) -> None:
        """Apply a snapshot of all connected and offline clusters, taken at the ISO time `now`."""
        connected_by_name = {cluster.name: cluster for cluster in clusters}
        offline_by_name = {cluster.name: cluster for cluster in offline}
        self.has_full_snapshot = True
        self.has_expired_answers = False
        self._arbitrator_answers = {}
        self.awaited = {}
        changed = []
        # Include the current names, to handle clusters that are missing from the snapshot.
        for name in dict.fromkeys([*connected_by_name, *offline_by_name, *self.clusters]):
            if self._update_view(name, connected_by_name.get(name), offline_by_name.get(name), now):
                changed.append(name)
        self._sort_and_publish(changed)
        self.expire_answers()
        self._update_arbitrator_answer()

    def set_cluster(
        self, name: str, cluster: Cluster | None, now: str, offline: Absent | None = None
    ) -> None:
        """Apply a snapshot of one cluster.

        If no node is connected, `cluster` is None, and `offline` is what the arbitrator remembers.
        """
        if self._update_view(name, cluster, offline, now):
            self._sort_and_publish([name])
        self.expire_answers()
        self._update_arbitrator_answer()

    def forget(self, name: str) -> None:
        """Remove a cluster that the arbitrator has just forgotten."""
        self.awaited.pop(name, None)
        self._arbitrator_answers.pop(name, None)
        if self.clusters.pop(name, None) is not None:
            self._publish(Change((name,)))

    def set_node_names(self, name: str, names: tuple[NodeName, ...]) -> None:
        """Apply new node names at once. Texts from the arbitrator follow with the next snapshot."""
        previous = self.clusters.get(name)
        if previous is not None and previous.names != names:
            self._amend_view(name, names=names)

    def set_may_be_off(self, name: str, switches: MayBeOff) -> None:
        """Apply the switches at once. An offline cluster is assessed with the next snapshot."""
        if name in self.clusters:
            self._amend_view(name, may_be_off=switches.may_be_off, off_limits=switches.off_limits)

    def _amend_view(self, name: str, **fields: Any) -> None:
        previous = self.clusters[name]
        if previous.cluster is None:
            self.clusters[name] = replace(previous, **fields)
        else:
            self.clusters[name] = build_view(replace(previous.cluster, **fields), previous.seen_at)
        self._publish(Change((name,)))

    def publish_event(self, event: Event) -> None:
        self._publish(Change(event=event))

    def _update_view(
        self, name: str, cluster: Cluster | None, offline: Absent | None, taken_at: str
    ) -> bool:
        """Update or remove a cluster's view, and return whether `clusters` has changed."""
        previous = self.clusters.get(name)
        if snapshot := cluster or offline:
            self._arbitrator_answers[name] = snapshot.arbitrator_ok_to_stop
        elif previous is not None and previous.cluster is not None:
            self._arbitrator_answers[name] = NOT_ASSESSED
        else:
            self._arbitrator_answers.pop(name, None)

        if cluster is not None:
            if previous is not None and previous.cluster == cluster:
                return False
            view = build_view(cluster, taken_at)
        elif offline is not None:
            view = build_view(offline, taken_at if previous is None else previous.seen_at)
            if offline.awaited:
                self.awaited[name] = view
                return False
        elif previous is None:
            return False
        elif previous.cluster is None:
            # The arbitrator no longer expects this offline cluster.
            del self.clusters[name]
            return True
        else:
            # Its last node left while the arbitrator was building the snapshot.
            offline = Absent(
                name=name,
                nodes=tuple(list_nodes_by_id(previous)),
                names=previous.names,
                may_be_off=previous.may_be_off,
                off_limits=previous.off_limits,
                ha_guests=previous.cluster.ha_guests,
                is_without_ha=previous.cluster.is_without_ha,
                proxmox=previous.cluster.is_proxmox,
            )
            view = build_view(offline, taken_at)
        self.clusters[name] = view
        return view != previous

    def _sort_and_publish(self, changed: list[str]) -> None:
        if changed:
            self.awaited = {
                name: view for name, view in self.awaited.items() if name not in self.clusters
            }
            self.clusters = dict(sorted(self.clusters.items()))
            self._publish(Change(tuple(changed)))

    def _publish(self, change: Change) -> None:
        for listener in tuple(self._listeners):
            listener(change)


def _remove_answers(cluster: Cluster) -> Cluster:
    return replace(
        cluster,
        nodes=tuple(replace(node, ok_to_stop=NOT_ASSESSED) for node in cluster.nodes),
        unconnected=tuple(replace(node, ok_to_stop=NOT_ASSESSED) for node in cluster.unconnected),
        arbitrator_ok_to_stop=NOT_ASSESSED,
    )
