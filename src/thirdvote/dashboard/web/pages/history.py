"""Load the history of clusters for the pages, and cache it until the next event."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime
from math import inf
from typing import NamedTuple

from thirdvote.api.shapes import ClusterView, DeadLink
from thirdvote.dashboard.context import DashboardContext
from thirdvote.dashboard.state.store_file import DAY_S, StoredHistory, parse_timestamp
from thirdvote.dashboard.web.pages.history_view import ClusterHistory, find_connect_times
from thirdvote.dashboard.web.pages.timeline import Timeline, build_timeline
from thirdvote.dashboard.web.pages.window import parse_window
from thirdvote.errors import UserError
from thirdvote.explain.health.cluster_health import list_nodes_by_id
from thirdvote.explain.rules.cluster_state import MAX_SHUTDOWN_S

# Old events are deleted this often.
CACHE_TTL_S = 3_600.0

# For this long after the last event, an ongoing incident can change through time alone. For
# example, a stopped daemon no longer counts as a shutdown. Its timeline is cached only briefly.
UNSETTLED_S = MAX_SHUTDOWN_S
UNSETTLED_CACHE_TTL_S = 5.0

# Enough for a page of the cluster list.
MAX_CACHED_TIMELINES = 100


# The revision of the cluster's record, whether it was fully connected, and its dead links.
_CacheKey = tuple[int, bool, tuple[DeadLink, ...] | None]


class _CacheEntry(NamedTuple):
    key: _CacheKey
    computed_at: float
    ttl_s: float
    timeline: Timeline


class HistoryLoader:
    """Provides the history of each cluster. All pages share one instance."""

    def __init__(self, context: DashboardContext) -> None:
        self._context = context
        # By cluster name, the oldest first.
        self._cache: dict[str, _CacheEntry] = {}

    async def load(
        self, view: ClusterView, query: Mapping[str, str] | None = None
    ) -> ClusterHistory:
        """Return the history for the window in `query`, or for the last 7 days.

        If the history cannot be read, the result says so, and is empty.
        """
        window = parse_window(query or {}, datetime.fromtimestamp(time.time(), UTC))
        try:
            timeline = await self._load_timeline(view)
            is_left_out = timeline.is_cut and window.since.timestamp() < timeline.known_since
            if is_left_out and not window.is_now:
                until = window.until.timestamp()
                stored = await self._context.history.read_earlier_history(view.name, until)
                timeline = await _build_timeline(view, stored, time.time())
        except UserError:
            timeline = build_timeline(StoredHistory(()), time.time())
            return replace(self._select(view, timeline, query or {}), is_readable=False)
        return self._select(view, timeline, query or {})

    def _select(
        self, view: ClusterView, timeline: Timeline, query: Mapping[str, str]
    ) -> ClusterHistory:
        now = time.time()
        window = parse_window(query, datetime.fromtimestamp(now, UTC))
        if timeline.known_since < inf:
            window = window.trim(datetime.fromtimestamp(timeline.known_since, UTC))
        state = self._context.live_state
        known_until = inf if state.fresh_status else parse_timestamp(state.answered_at, now)
        return ClusterHistory(view, timeline, window, now, known_until=known_until)

    def _get_key(self, view: ClusterView) -> _CacheKey:
        revision = self._context.history.get_revision(view.name)
        return revision, _is_fully_connected(view), _get_dead_links(view)

    def _get_cached(self, view: ClusterView) -> Timeline | None:
        entry = self._cache.get(view.name)
        if entry is None or entry.key != self._get_key(view):
            return None
        return entry.timeline if 0 <= time.time() - entry.computed_at < entry.ttl_s else None

    async def _load_timeline(self, view: ClusterView) -> Timeline:
        if (cached := self._get_cached(view)) is not None:
            return cached
        # Take the key first, so that an event during the computation invalidates the result.
        key = self._get_key(view)
        stored = await self._context.history.read_history(view.name)
        now = time.time()
        is_fully_connected = _is_fully_connected(view)
        timeline = await _build_timeline(view, stored, now)
        if timeline.known_since == inf and is_fully_connected:
            # A healthy cluster has no new events, and earlier releases deleted all its old ones.
            expired_at = now - self._context.settings.history_days * DAY_S
            known_since = max(expired_at, *find_connect_times(view).values())
            timeline = replace(timeline, known_since=known_since)

        is_recent = bool(stored.events) and now <= stored.events[-1].at + UNSETTLED_S
        ttl_s = UNSETTLED_CACHE_TTL_S if is_recent and not is_fully_connected else CACHE_TTL_S
        self._cache.pop(view.name, None)
        self._cache[view.name] = _CacheEntry(key, now, ttl_s, timeline)
        if len(self._cache) > MAX_CACHED_TIMELINES:
            del self._cache[next(iter(self._cache))]
        return timeline


async def _build_timeline(view: ClusterView, stored: StoredHistory, now: float) -> Timeline:
    connected = find_connect_times(view)
    return await asyncio.to_thread(build_timeline, stored, now, connected, _get_dead_links(view))


def _get_dead_links(view: ClusterView) -> tuple[DeadLink, ...] | None:
    return None if view.cluster is None else view.cluster.dead_links


def _is_fully_connected(view: ClusterView) -> bool:
    """Return whether all nodes are connected, in one partition, and have quorum."""
    is_one_quorate_partition = [part.quorate for part in view.condition.partitions] == [True]
    return is_one_quorate_partition and all(list_nodes_by_id(view).values())
