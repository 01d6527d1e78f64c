"""The current state of the arbitrator and its clusters, and a stream of its changes.

`poller` keeps the `LiveState` up to date. Pages, the API, metrics and notifications read it instead
of requesting their own snapshots. `ChangeFeed` streams its changes to browsers and programs as
server-sent events.

Each cluster has a `ClusterView`, and is in one of three states:

    connected   At least one node is connected. The view is in `LiveState.clusters`.
    offline     No node is connected. The view is in `clusters` too, but its `cluster` is None. The
                API's model for such a cluster has the frozen name `Absent`.
    awaited     It is offline, but the arbitrator has just started, and the nodes have not had time
                to reconnect. The view is in `LiveState.awaited`, and is not published as a change.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections import OrderedDict, deque
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from operator import attrgetter
from typing import Any, NamedTuple

from thirdvote.api.codec import fields_of, members
from thirdvote.api.shapes import (
    Absent,
    Cluster,
    ClusterChanges,
    ClusterView,
    Event,
    Group,
    Holder,
    Node,
    NodeName,
    Status,
)
from thirdvote.common.explain.cluster_health import (
    assess_cluster,
    assess_offline_cluster,
    list_nodes_by_id,
)
from thirdvote.common.system.formatting import format_iso
from thirdvote.common.system.tasks import wait_with_timeout
from thirdvote.core.model.events import EventKind
from thirdvote.core.model.reasons import ReasonCode

# The status is polled every 5 s, and this allows for one slow response. It cannot be much longer:
# if a group's leader hangs, another arbitrator may start voting after 5 s.
STATUS_TTL_S = 8.0


def since_boot() -> float:
    """Return the time of a monotonic clock that keeps running while the host is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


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
        return self.status if self.now() < self._answered_at_s + STATUS_TTL_S else None

    @property
    def not_ready_reason(self) -> str | None:
        """Why the arbitrator cannot grant new votes, or None if it can."""
        status = self.fresh_status
        if status is None:
            return "the arbitrator does not answer"
        if status.ledger.state != "ok":
            return "the arbitrator cannot give its vote to nodes that do not have it yet"
        return None

    @property
    def all_clusters(self) -> Mapping[str, ClusterView]:
        """All clusters including the awaited ones, sorted by name."""
        if not self.awaited:
            return self.clusters
        return dict(sorted((self.awaited | self.clusters).items()))

    def set_status(self, status: Status | None) -> None:
        """Store a status, or None if the request failed.

        Every status is published as a change, because its counters differ each time.
        """
        if status is not None:
            self.answered_at = format_iso(time.time())
            self._answered_at_s = self.now()
        if status is not None or self.status is not None:
            self.status = status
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
        self.awaited = {}
        changed = []
        # Include the current names, to handle clusters that are missing from the snapshot.
        for name in dict.fromkeys([*connected_by_name, *offline_by_name, *self.clusters]):
            if self._update_view(name, connected_by_name.get(name), offline_by_name.get(name), now):
                changed.append(name)
        self._sort_and_publish(changed)

    def set_cluster(
        self, name: str, cluster: Cluster | None, now: str, offline: Absent | None = None
    ) -> None:
        """Apply a snapshot of one cluster.

        If no node is connected, `cluster` is None, and `offline` is what the arbitrator remembers.
        """
        if self._update_view(name, cluster, offline, now):
            self._sort_and_publish([name])

    def forget(self, name: str) -> None:
        """Remove a cluster that the arbitrator has just forgotten."""
        self.awaited.pop(name, None)
        if self.clusters.pop(name, None) is not None:
            self._publish(Change((name,)))

    def set_node_names(self, name: str, names: tuple[NodeName, ...]) -> None:
        """Apply new node names at once. Texts from the arbitrator follow with the next snapshot."""
        previous = self.clusters.get(name)
        if previous is None or previous.names == names:
            return
        if previous.cluster is None:
            self.clusters[name] = replace(previous, names=names)
        else:
            self.clusters[name] = _build_view(
                replace(previous.cluster, names=names), previous.seen_at
            )
        self._publish(Change((name,)))

    def publish_event(self, event: Event) -> None:
        self._publish(Change(event=event))

    def _update_view(
        self, name: str, cluster: Cluster | None, offline: Absent | None, taken_at: str
    ) -> bool:
        """Update or remove a cluster's view, and return whether `clusters` has changed."""
        previous = self.clusters.get(name)
        if cluster is not None:
            if previous is not None and previous.cluster == cluster:
                return False
            view = _build_view(cluster, taken_at)
        elif offline is not None:
            view = _build_offline_view(offline, taken_at if previous is None else previous.seen_at)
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
                name=name, nodes=tuple(list_nodes_by_id(previous)), names=previous.names
            )
            view = _build_offline_view(offline, taken_at)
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


def _build_view(cluster: Cluster, seen_at: str) -> ClusterView:
    return ClusterView(
        name=cluster.name,
        condition=assess_cluster(cluster),
        seen_at=seen_at,
        cluster=cluster,
        names=cluster.names,
    )


def _build_offline_view(offline: Absent, seen_at: str) -> ClusterView:
    """Build a view. `seen_at` applies if the arbitrator does not know when the last node left."""
    since = offline.since or seen_at
    return ClusterView(
        name=offline.name,
        condition=assess_offline_cluster(offline),
        seen_at=since,
        cluster=None,
        names=offline.names,
    )


# Proxies close connections that have been silent for about a minute.
KEEPALIVE_INTERVAL_S = 15.0

# How long a browser waits before it reconnects.
RETRY_MS = 2_000

# The most clusters in one chunk. At about 3 KB per cluster, a full chunk has about 150 KB, and
# takes a few milliseconds to encode.
ENCODE_BATCH_SIZE = 50

# A reader that falls further behind must start over from the current state. The events that it
# missed are in the history.
MAX_BUFFERED_EVENTS = 1_000

# The same limit for removed clusters.
MAX_BUFFERED_REMOVALS = 1_000

# How many encoded chunks are cached for other readers. After a restart, many readers may need the
# state of a thousand clusters at once, which is 20 full chunks.
ENCODE_CACHE_SIZE = 32

# Fields that differ in every snapshot, and so do not count as a change. Their consequences show in
# the cluster's condition, which does count.
VOLATILE_FIELDS = frozenset(
    {
        "connected_for_s",
        "last_heard_s",
        "round_trip_s",
        "unconnected",
        "until",
        "until_s",
        "waiting_until",
        "waiting_s",
    }
)

# The name of a server-sent event, and its data as an API object.
Message = tuple[str, Any]


class _ClusterVersion(NamedTuple):
    """A cluster's latest change."""

    sequence: int
    # None if the cluster was removed.
    content_hash: int | None


class _Chunk(NamedTuple):
    """Encoded server-sent events, and the position of a reader that has received them."""

    data: bytes
    position: int


class _ChunkKey(NamedTuple):
    """Identifies a chunk in the cache."""

    position: int
    # For a batch of the complete state, the index of its first cluster. None for the changes after
    # `position`.
    state_offset: int | None


class ChangeFeed:
    """Streams the changes of a `LiveState` as server-sent events. Use it only from the event loop.

    Readers have no queues. Each change gets a sequence number, and only a cluster's latest change
    is retained. A reader has a *position*, the last number that it received, and gets whatever is
    newer. A slow reader thus skips intermediate states, and hundreds of readers need no more
    memory than one. Nearly all readers are at the same position, and share the encoded chunks.

    For example, cluster A changes (101), an event arrives (102), and A changes again (103). A
    reader at position 100 gets one chunk, with the event and A's current view, and is then at 103.
    The position is sent as the ID of a server-sent event, so a reconnecting client resumes there.
    """

    def __init__(self, state: LiveState, now: Callable[[], float] = time.time) -> None:
        self._state = state
        # Start from the clock, so that a position from a previous process is not taken for ours.
        self._latest = int(now() * 1_000)
        # The lowest position from which a reader can still catch up.
        self._oldest = self._latest
        # Ordered by sequence number.
        self._clusters: dict[str, _ClusterVersion] = {}
        self._events: deque[tuple[int, Event]] = deque()
        self._status_sequence = 0
        # Set, and replaced by a new event, on every change.
        self._changed = asyncio.Event()
        self._chunk_cache: OrderedDict[_ChunkKey, _Chunk] = OrderedDict()
        self._on_change(Change(tuple(state.clusters)))
        state.subscribe(self._on_change)

    async def read(self, after: int | None, begins_with_state: bool = True) -> AsyncIterator[bytes]:
        """Yield the changes after position `after`, until the reader falls too far behind.

        If `after` is None or out of range, start at the current position, and first yield the
        complete state if `begins_with_state` is true.
        """
        position = self._latest
        yield b"retry: %d\n\n" % RETRY_MS
        if after is not None and self._oldest <= after <= self._latest:
            position = after
        elif begins_with_state:
            async for data in self._encode_state():
                yield data
        while position >= self._oldest:
            changed = self._changed
            if position < self._latest:
                encode = partial(self._encode_changes, position)
                changes = self._encode_cached(_ChunkKey(position, state_offset=None), encode)
                position = changes.position
                yield changes.data
            elif not await wait_with_timeout(changed.wait(), KEEPALIVE_INTERVAL_S):
                yield b": nothing new\n\n"

    def _on_change(self, change: Change) -> None:
        for name in change.clusters:
            self._record_cluster_change(name)
        if change.status:
            self._status_sequence = self._next_sequence()
        if change.event is not None:
            self._events.append((self._next_sequence(), change.event))
            if len(self._events) > MAX_BUFFERED_EVENTS:
                dropped_sequence, _ = self._events.popleft()
                self._oldest = max(self._oldest, dropped_sequence)
        self._changed.set()
        self._changed = asyncio.Event()

    def _record_cluster_change(self, name: str) -> None:
        views = self._state.clusters
        view = views.get(name)
        content_hash = None if view is None else _hash_stable_fields(view)
        previous = self._clusters.get(name)
        if previous is None or previous.content_hash != content_hash:
            # Reinsert the entry, to keep the dictionary in sequence order.
            self._clusters.pop(name, None)
            self._clusters[name] = _ClusterVersion(self._next_sequence(), content_hash)
        if len(self._clusters) > len(views) + MAX_BUFFERED_REMOVALS:
            oldest_removed = next(name for name in self._clusters if name not in views)
            self._oldest = max(self._oldest, self._clusters.pop(oldest_removed).sequence)

    def _next_sequence(self) -> int:
        self._latest += 1
        return self._latest

    async def _encode_state(self) -> AsyncIterator[bytes]:
        """Yield the complete current state. `read` sends any concurrent changes afterwards."""
        position = self._latest
        views = tuple(self._state.clusters.values())

        def encode_batch(start: int) -> _Chunk:
            end = start + ENCODE_BATCH_SIZE
            batch = ClusterChanges(clusters=views[start:end], anew=start == 0)
            is_last = end >= len(views)
            data = _encode_messages([("clusters", batch)], position if is_last else None)
            return _Chunk(data, position)

        yield _encode_messages([("status", self._state.status)], None)
        # Send one batch even if there are no clusters, so that the reader clears its list.
        for start in range(0, max(len(views), 1), ENCODE_BATCH_SIZE):
            key = _ChunkKey(position, state_offset=start)
            yield self._encode_cached(key, partial(encode_batch, start)).data

    def _encode_changes(self, position: int) -> _Chunk:
        """Return the next chunk for a reader at `position`."""
        changed_names = []
        for name, version in reversed(self._clusters.items()):
            if version.sequence <= position:
                break
            changed_names.append(name)
        changed_names.reverse()

        until = self._latest
        if len(changed_names) > ENCODE_BATCH_SIZE:
            del changed_names[ENCODE_BATCH_SIZE:]
            until = self._clusters[changed_names[-1]].sequence

        messages: list[Message] = [
            ("event", event) for sequence, event in self._events if position < sequence <= until
        ]
        if position < self._status_sequence <= until:
            messages.append(("status", self._state.status))
        if changed_names:
            views = self._state.clusters
            changes = ClusterChanges(
                clusters=tuple(views[name] for name in changed_names if name in views),
                forgotten=tuple(name for name in changed_names if name not in views),
            )
            messages.append(("clusters", changes))
        return _Chunk(_encode_messages(messages, until), until)

    def _encode_cached(self, key: _ChunkKey, encode: Callable[[], _Chunk]) -> _Chunk:
        """Return the result of `encode`, sharing it between readers.

        An old chunk is still usable, because a cluster that has changed since is sent again.
        """
        if key not in self._chunk_cache:
            self._chunk_cache[key] = encode()
            if len(self._chunk_cache) > ENCODE_CACHE_SIZE:
                self._chunk_cache.popitem(last=False)
        return self._chunk_cache[key]


def _hash_stable_fields(view: ClusterView) -> int:
    """Hash a view, ignoring `VOLATILE_FIELDS`."""
    cluster = view.cluster
    if cluster is None:
        return hash((view.condition, view.names))
    nodes = tuple(map(_stable_node_fields, cluster.nodes))
    holders = tuple(map(_stable_holder_fields, cluster.holders))
    return hash((view.condition, _stable_cluster_fields(cluster), nodes, holders))


def _stable_fields_getter(model: type) -> Callable[[Any], Any]:
    # Nodes and holders have volatile fields of their own, so they are hashed separately.
    excluded = VOLATILE_FIELDS | {"nodes", "holders"}
    names = [field.name for field, _ in fields_of(model) if field.name not in excluded]
    return attrgetter(*names)


_stable_cluster_fields = _stable_fields_getter(Cluster)
_stable_node_fields = _stable_fields_getter(Node)
_stable_holder_fields = _stable_fields_getter(Holder)


def _encode_messages(messages: Sequence[Message], position: int | None) -> bytes:
    """Encode messages as server-sent events.

    Only the last one has `position` as its ID, so a reader that is cut off midway receives the
    whole chunk again.
    """
    events = [
        f"event: {kind}\ndata: {json.dumps(value, separators=(',', ':'), default=members)}\n"
        for kind, value in messages
    ]
    text = "\n".join(events)
    if position is not None:
        text += f"id: {position}\n"
    return text.encode() + b"\n"
