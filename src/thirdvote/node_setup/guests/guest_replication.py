"""Tell a replication that has stopped from one that is only slow, rare, or between two retries."""

from __future__ import annotations

import re

from thirdvote.core.portable.guest_states import NOTE, OLD, UNKNOWN
from thirdvote.node_setup.guests.guest_config import Section
from thirdvote.node_setup.guests.guest_facts import NodeProbe

# An older replica is reported, even if its job is due that rarely.
OLD_REPLICA_S = 26 * 3600
# A daily job in the hour that summer time skips leaves a gap of 47 hours.
OLD_DAILY_REPLICA_S = 48 * 3600
# A job that runs at least weekly gets two more days, as its nodes may be off when it is due.
OLD_WEEKLY_REPLICA_S = 9 * 86400
# Proxmox VE retries a job every 30 minutes, and only while its target is on. This takes a day.
MAX_FAILURES = 48
# A job that has run for longer hangs, or a crash has left its state behind.
MAX_TRANSFER_S = 48 * 3600
# A disk without a replica must be copied in full, which can take days.
MAX_FIRST_TRANSFER_S = 7 * 86400

_WEEKDAY_PATTERN = r"(mon|tues?|wed(nes)?|thu(rs)?|fri|sat(ur)?|sun)(day)?"
# The oldest replica that a working job leaves, by its schedule. Any other schedule names dates.
_MAX_AGES_S = (
    (r"minutely|hourly|(\*(/\d+)?:[\d*/:,. ]*)|[\d*/,. ]*", OLD_REPLICA_S),
    (r"daily|[\d*/:,. ]*", OLD_DAILY_REPLICA_S),
    (rf"weekly|({_WEEKDAY_PATTERN}[,.]*)+( [\d*/:,. ]*)?", OLD_WEEKLY_REPLICA_S),
)


class Replication:
    """The jobs of the guest that owns a disk. `source` is the probe of the node that runs them."""

    def __init__(self, vmid: int, jobs: list[Section], source: NodeProbe, now: float) -> None:
        self._schedules = [
            re.sub(r"\s*utc$", "", job.get("schedule").lower())
            for job in jobs
            if not job.get("remove_job") and not job.is_on("disable")
        ]
        self._failures = source.replication_failures.get(str(vmid))
        self._has_stopped = not self._schedules or (self._failures or 0) >= MAX_FAILURES
        # A node runs one job at a time, so this guest's job may be waiting for another's.
        self._transfer_s = now - source.replicating_since
        # A job that waits for a suspended pool may never end, and then counts no failure.
        # If this guest was replicated since that job began, a crash has only left its state behind.
        synced_at = source.synced_at.get(str(vmid), 0)
        limit_s = MAX_TRANSFER_S if synced_at else MAX_FIRST_TRANSFER_S
        hangs = synced_at < source.replicating_since and self._transfer_s >= limit_s
        # Whether the jobs have failed for a day, or have hung for longer than any transfer takes.
        self.is_stuck = bool(jobs) and (hangs or (self._failures or 0) >= MAX_FAILURES)

    @property
    def is_pending(self) -> bool:
        """Whether a missing replica may be on its way."""
        is_node_busy = self._transfer_s < MAX_FIRST_TRANSFER_S
        return not self._has_stopped and (is_node_busy or self._failures is None)

    def judge_age(self, age_s: float) -> str:
        """Return the word for a replica of this age, if the report mentions it."""
        if self._has_stopped:
            return OLD if age_s > OLD_REPLICA_S or not self._schedules else NOTE
        is_overdue = any(
            age_s > max_age_s and re.fullmatch(pattern, schedule)
            for schedule in self._schedules
            for pattern, max_age_s in _MAX_AGES_S
        )
        if not is_overdue:
            return NOTE
        return UNKNOWN if self._transfer_s < MAX_TRANSFER_S else OLD
