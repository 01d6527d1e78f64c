"""Keep the `LiveState` and the dashboard's history in sync with the arbitrator.

`StatePoller` fetches a cluster's snapshot whenever an event mentions that cluster. A periodic
snapshot of all clusters picks up what causes no event (round trips, ages, expiring warnings) and
anything that was missed. Requests are spaced out to leave the arbitrator time for its nodes.

It also runs the `EventReader`, which copies the arbitrator's events into the history.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence

from thirdvote.api.shapes import Cluster, ClusterView, Event, ProblemKind, Verdict
from thirdvote.common.system.formatting import format_iso_ms
from thirdvote.common.system.tasks import spawn_task, wait_with_timeout
from thirdvote.common.system.tracebacks import report_exception
from thirdvote.dashboard.context import await_or_default
from thirdvote.dashboard.state.arbitrator_client import ArbitratorClient
from thirdvote.dashboard.state.event_reader import EventReader
from thirdvote.dashboard.state.live_state import LiveState
from thirdvote.dashboard.state.store import Store
from thirdvote.errors import UserError
from thirdvote.explain.health.cluster_health import collect_node_answers
from thirdvote.explain.rules.cluster_state import JOIN_GRACE_S
from thirdvote.explain.rules.migration_rule import find_ha_wait_s

# The delay between snapshots of all clusters is the longer of this interval and this multiple of
# the time that the last one took.
FULL_REFRESH_INTERVAL_S = 30.0
FULL_REFRESH_BACKOFF_FACTOR = 30

STATUS_INTERVAL_S = 5.0

# How often a cluster is fetched while a machine has to wait before it may be shut down.
ANSWER_INTERVAL_S = 3.0

# The delay between an event and the request that it causes, so that a burst causes only one.
DEBOUNCE_S = 0.1

# If more clusters than this have changed, one snapshot of all is cheaper.
MAX_INDIVIDUAL_REFRESHES = 16

# The delay after refreshing changed clusters, as a multiple of the time that it took. The
# arbitrator thus spends at most a fifth of its time on these requests.
BACKOFF_FACTOR = 4

# Caps both of these delays. A refresh also takes long if the process is suspended, which must
# not delay alerts many times over.
MAX_BACKOFF_S = 120.0

RETRY_INTERVAL_S = 1.0

# How long a refresh waits for its snapshot to be stored. Alerts need the next refresh.
STORE_TIMEOUT_S = 1.0

# The number of distinct internal errors that are reported as events.
MAX_REPORTED_ERRORS = 20


class StatePoller:
    """Updates a `LiveState` and a `Store` from the arbitrator's control socket."""

    def __init__(
        self,
        arbitrator: ArbitratorClient,
        state: LiveState,
        store: Store,
        report_error: Callable[[str], object],
    ) -> None:
        self._arbitrator = arbitrator
        self._state = state
        self._store = store
        self._report_error = report_error
        self._events = EventReader(arbitrator, store, self._publish_event, self._mark_changed)
        self._reported_errors: set[str] = set()
        self._writes: set[asyncio.Task[None]] = set()
        # Clusters whose snapshot is out of date. None stands for all of them.
        self._changed: set[str | None] = set()
        # False if only timers have asked for them. Storing those snapshots would wake the disk.
        self._should_record = False
        self._recheck_timers: dict[str, asyncio.TimerHandle] = {}
        self._has_changed = asyncio.Event()
        self._subscription_ended = asyncio.Event()
        # Serializes snapshots. Otherwise a slow one of all clusters could overwrite a newer one of
        # a single cluster.
        self._snapshot_lock = asyncio.Lock()

    async def run(self) -> None:
        """Poll until cancelled, retrying while the arbitrator does not respond."""
        loops = (
            self._listen,
            self._events.read,
            self._poll_all_clusters,
            self._poll_status,
            self._poll_changed_clusters,
        )
        async with asyncio.TaskGroup() as tasks:
            for loop in loops:
                tasks.create_task(self._run_with_retry(loop))

    async def _run_with_retry(self, loop: Callable[[], Awaitable[None]]) -> None:
        while True:
            try:
                await loop()
            except UserError:
                # `_poll_status` already shows users that the arbitrator does not respond.
                pass
            except Exception as error:
                # A bug or a malformed response must not stop the other loops.
                self._report_once(error)
            await asyncio.sleep(RETRY_INTERVAL_S)

    def _report_once(self, error: Exception) -> None:
        """Report each distinct error once: the report is an event, and could trigger it again."""
        text = report_exception(error)
        if text not in self._reported_errors and len(self._reported_errors) < MAX_REPORTED_ERRORS:
            self._reported_errors.add(text)
            self._report_error(text)

    async def _listen(self) -> None:
        try:
            await self._events.listen()
        finally:
            self._subscription_ended.set()

    def _mark_changed(self, cluster: str | None) -> None:
        self._should_record = True
        self._request_refresh(cluster)

    def _request_refresh(self, cluster: str | None) -> None:
        self._changed.add(cluster)
        self._has_changed.set()

    def _publish_event(self, event: Event) -> None:
        try:
            self._state.publish_event(event)
        except Exception as error:
            # A failing subscriber must not keep the following events from being published.
            self._report_once(error)

    async def _poll_status(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            # A request to a hung arbitrator fails only long after the last status has gone stale.
            expiry = loop.call_later(
                self._state.status_ttl_s + DEBOUNCE_S, self._state.expire_answers
            )
            try:
                status = await self._arbitrator.status()
                self._state.set_status(status)
            except UserError:
                self._state.set_status(None)
                raise
            finally:
                expiry.cancel()
            if self._state.has_expired_answers:
                self._request_refresh(None)
            # No event names the clusters whose outlook changes with the state of the ledger.
            is_ledger_failing = status["ledger"]["state"] != "ok"
            for name, view in self._state.clusters.items():
                if view.cluster and view.cluster.is_ledger_failing != is_ledger_failing:
                    self._mark_changed(name)
            self._subscription_ended.clear()
            # Poll at once if the subscription ends, because the arbitrator may have stopped.
            await wait_with_timeout(self._subscription_ended.wait(), STATUS_INTERVAL_S)

    async def _poll_all_clusters(self) -> None:
        while True:
            started_at = time.monotonic()
            await self._update_all()
            # Just after the arbitrator starts, offline clusters are *awaited*: they may still
            # reconnect, and are not reported yet. That phase is brief, so poll faster during it.
            interval_s = STATUS_INTERVAL_S if self._state.awaited else FULL_REFRESH_INTERVAL_S
            backoff_s = _compute_backoff_s(FULL_REFRESH_BACKOFF_FACTOR, started_at)
            await asyncio.sleep(max(interval_s, backoff_s))

    async def _poll_changed_clusters(self) -> None:
        while True:
            await self._has_changed.wait()
            await asyncio.sleep(DEBOUNCE_S)
            self._has_changed.clear()
            names = self._changed
            self._changed = set()
            should_record = self._should_record
            self._should_record = False
            started_at = time.monotonic()
            try:
                if None in names or len(names) > MAX_INDIVIDUAL_REFRESHES:
                    await self._update_all(should_record)
                else:
                    await self._update([name for name in names if name is not None], should_record)
            except UserError:
                self._changed |= names
                self._should_record |= should_record
                self._has_changed.set()
                raise
            await asyncio.sleep(_compute_backoff_s(BACKOFF_FACTOR, started_at))

    async def _update(self, names: Iterable[str], should_record: bool = True) -> None:
        """Fetch and apply a snapshot of each of the named clusters."""
        known_until = self._events.known_until()
        connected = []
        for name in names:
            async with self._snapshot_lock:
                clusters, offline = await self._arbitrator.clusters(name)
                self._state.set_cluster(
                    name,
                    next(iter(clusters), None),
                    format_iso_ms(time.time()),
                    next(iter(offline), None),
                )
            self._schedule_recheck(name)
            connected += clusters
        if should_record:
            await self._record(connected, known_until)

    async def _update_all(self, should_record: bool = True) -> None:
        known_until = self._events.known_until()
        async with self._snapshot_lock:
            clusters, offline = await self._arbitrator.clusters()
            self._state.set_clusters(clusters, format_iso_ms(time.time()), offline)
        for name in {*self._state.clusters, *self._recheck_timers}:
            self._schedule_recheck(name)
        if should_record:
            await self._record(clusters, known_until)

    async def _record(self, clusters: Sequence[Cluster], known_until: float | None) -> None:
        """Store a snapshot. On a slow disk, that continues in the background."""
        write = await_or_default(self._store.record_snapshot(clusters, known_until), None)
        await wait_with_timeout(asyncio.shield(spawn_task(self._writes, write)), STORE_TIMEOUT_S)

    def _schedule_recheck(self, name: str) -> None:
        """Replace the timer of a cluster, which may be about to change without an event."""
        if timer := self._recheck_timers.pop(name, None):
            timer.cancel()
        view = self._state.clusters.get(name)
        if view is not None and (delays_s := list(_iter_recheck_delays_s(view))):
            loop = asyncio.get_running_loop()
            self._recheck_timers[name] = loop.call_later(min(delays_s), self._request_refresh, name)


def _iter_recheck_delays_s(view: ClusterView) -> Iterator[float]:
    """Yield the times from now at which a cluster may change without an event."""
    cluster = view.cluster
    if cluster is None:
        return
    # A node that has just booted may be alone for a while. If it stays alone, the cluster is split.
    is_split = any(problem.kind is ProblemKind.SPLIT for problem in view.condition.problems)
    if len(view.condition.partitions) > 1 and not is_split:
        yield JOIN_GRACE_S

    answers = [cluster.arbitrator_ok_to_stop, *collect_node_answers(view).values()]
    if cluster.stopping is not None or any(answer.verdict is Verdict.NOT_YET for answer in answers):
        yield ANSWER_INTERVAL_S
    yield from (answer.wait_s for answer in answers if answer.wait_s)
    if ha_wait_s := cluster.migrate_not_before and find_ha_wait_s(cluster):
        yield ha_wait_s


def _compute_backoff_s(factor: float, started_at: float) -> float:
    return min(factor * (time.monotonic() - started_at), MAX_BACKOFF_S)


async def poll_group(arbitrator: ArbitratorClient, state: LiveState) -> None:
    """Poll the state of the group until cancelled. A standby runs this instead of the poller."""
    while True:
        state.set_group(await await_or_default(arbitrator.group(), None))
        await asyncio.sleep(RETRY_INTERVAL_S if state.group is None else STATUS_INTERVAL_S)
