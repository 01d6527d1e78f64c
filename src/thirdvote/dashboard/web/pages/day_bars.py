"""Compute the column *Last 7 days* of the cluster list in the background, and cache it."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from typing import NamedTuple

from thirdvote.api.shapes import ClusterView, Health
from thirdvote.common.system.formatting import format_iso_ms
from thirdvote.dashboard.context import DashboardContext
from thirdvote.dashboard.web.pages.history import HistoryLoader
from thirdvote.dashboard.web.pages.history_view import list_days

# Even without an event, the days move on.
MAX_AGE_S = 300.0

# How long the list waits for its bars. Its next refresh shows the rest.
WAIT_TIMEOUT_S = 0.25

# After an update, outdated bars are kept for this many times its duration. An open list thus spends
# at most a tenth of its time on them, however many events there are.
PAUSE_FACTOR = 9

Days = tuple[Health | None, ...]


class _Entry(NamedTuple):
    # The revision of the cluster's record, its health, and whether the arbitrator was responding.
    key: tuple[int, Health, bool]
    computed_at: float
    days: Days


class DayBars:
    """Provides the health of each recent day, for the clusters on one page of the list."""

    def __init__(self, context: DashboardContext, histories: HistoryLoader) -> None:
        self._context = context
        self._histories = histories
        self._entries: dict[str, _Entry] = {}
        self._task: asyncio.Task[None] | None = None
        self._update_after = 0.0

    async def load(self, views: Sequence[ClusterView]) -> dict[str, Days]:
        """Return the days by cluster name. They are outdated or missing if not ready in time."""
        if self._task is None or self._task.done():
            due = [view for view in views if view.name not in self._entries]
            if time.monotonic() >= self._update_after:
                due += filter(self._is_outdated, views)
            self._task = asyncio.create_task(self._update(due)) if due else None
        if self._task is not None:
            await asyncio.wait({self._task}, timeout=WAIT_TIMEOUT_S)
        return {name: entry.days for name, entry in self._entries.items()}

    def _is_outdated(self, view: ClusterView) -> bool:
        entry = self._entries.get(view.name)
        if entry is None:
            return False
        return entry.key != self._get_key(view) or time.monotonic() - entry.computed_at > MAX_AGE_S

    def _get_key(self, view: ClusterView) -> tuple[int, Health, bool]:
        is_responding = self._context.live_state.fresh_status is not None
        return self._context.history.get_revision(view.name), view.condition.health, is_responding

    async def _update(self, views: Sequence[ClusterView]) -> None:
        started_at = time.monotonic()
        for removed in self._entries.keys() - self._context.live_state.all_clusters.keys():
            del self._entries[removed]
        for view in views:
            # Take the key first, so that an event during the computation outdates the result.
            key = self._get_key(view)
            days = await self._assess_days(view)
            self._entries[view.name] = _Entry(key, time.monotonic(), days)
        finished_at = time.monotonic()
        self._update_after = finished_at + PAUSE_FACTOR * (finished_at - started_at)

    async def _assess_days(self, view: ClusterView) -> Days:
        """Return a cluster's days. Those before a burst of events are read separately."""
        history = await self._histories.load(view)
        days = list(history.days)
        *earlier_days, _ = enumerate(list_days(history.now))
        for index, day in reversed(earlier_days):
            if history.is_left_out(day):
                history = await self._histories.load(view, {"until": format_iso_ms(day.until)})
            days[index] = history.assess_day(day)
        return tuple(days)
