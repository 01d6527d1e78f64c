"""Generate the events of clusters whose second node is shut down every night.

The simulator runs the real voting code, so the events have its kinds, texts and details.
"""

from __future__ import annotations

import time
from contextlib import closing
from dataclasses import replace
from operator import attrgetter
from pathlib import Path
from unittest.mock import patch

from thirdvote.arbitrator.clusters.node_names import to_log_event
from thirdvote.common.history.history_file import DASHBOARD_FILE, HistoryFile
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.model.reasons import ReasonCode, convert_times
from thirdvote.core.settings import Limits
from thirdvote.core.voting.interface import EmitEvent
from thirdvote.dashboard.state.store_file import DAY_S, ReadCursor, StoreFile
from thirdvote.sim import faults
from thirdvote.sim.arbitrator import Arbitrator
from thirdvote.sim.schedule import PowerOn, Schedule, Setup, Shutdown
from thirdvote.types import LogLevel

CLUSTERS = tuple(f"site{number}" for number in range(50))
NIGHTS = 89

# The simulated time between a shutdown and a start. Each such step stands for half a day.
STEP_S = 30.0


def simulate_nights(began_at: float) -> list[LogEvent]:
    """Return the events of one cluster, from its first connection at a Unix time."""
    events = []

    def record(arbitrator: Arbitrator, effect: EmitEvent) -> None:
        steps, seconds = divmod(arbitrator.clock.to_true_time(arbitrator.clock.now()), STEP_S)
        at = began_at + steps * DAY_S / 2 + seconds
        if effect.level >= LogLevel.INFO:
            events.append(replace(to_log_event(effect, lambda _: at), at=at))

    steps = range(1, 2 * NIGHTS + 1)
    nights = tuple((Shutdown if step % 2 else PowerOn)(step * STEP_S, 2) for step in steps)
    with patch.object(Arbitrator, "_handle_event", record):
        outcome = faults.run(
            Schedule(setup=Setup(), faults=nights, until=steps.stop * STEP_S, seed=0)
        )
    assert outcome.failure is None, outcome.failure
    return events


def copy_event(event: LogEvent, cluster: str, number: int) -> LogEvent:
    """Return the event for another cluster, which has its own times and ring IDs."""
    reason = event.details.reason
    if reason is not None:
        reason = convert_times(reason, lambda at: at + number)
        if reason.code is ReasonCode.RING:
            leader, _, sequence = reason.detail.partition(".")
            reason = replace(reason, detail=f"{leader}.{int(sequence, 16) + 1_000 * number:x}")
    details = replace(event.details, reason=reason)
    return replace(event, cluster=cluster, at=event.at + number, details=details)


def fill_nightly_histories(data: Path) -> None:
    """Store the events of all clusters, as a running arbitrator and its dashboard would have."""
    now = time.time()
    began_at = now - (NIGHTS + 0.25) * DAY_S
    template = simulate_nights(began_at)
    events = [LogEvent(LogLevel.INFO, EventKind.STARTED, "started", at=began_at)]
    for number, cluster in enumerate(CLUSTERS):
        events += (copy_event(event, cluster, number) for event in template)
    events.sort(key=attrgetter("at"))
    events.append(LogEvent(LogLevel.INFO, EventKind.STOPPED, "stopped", at=now))

    data.mkdir(mode=0o700)
    limits = Limits()
    path = data / "history.db"
    with closing(HistoryFile(path, limits.history_events, limits.history_per_cluster)) as history:
        last_id = history.append(events) + len(events) - 1
    with closing(StoreFile(data / DASHBOARD_FILE, len(events) * 2)) as file:
        file.add_events(events, (), ReadCursor(last_id, now), 0)
