"""The roster: which arbitrators belong to a group, and what state they are in.

The roster feeds the status, monitoring, and an unreachable leader's decision to step down
(`step_down.py`). The safety of the vote does not depend on it.

Each arbitrator rewrites its entry `members/ID` every few seconds, as a heartbeat
(`roster_publisher.py`). The key expires a week after the last write, so an arbitrator that is gone
stays listed.

Comparing clocks takes no extra requests. Every arbitrator reads all entries with the election's
snapshot, twice a second on a standby. So it knows between which two times on its own clock an entry
was written, and the entry holds the same moment on the writer's clock.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import Any

from thirdvote.api.group import RUNNING, ArbitratorState
from thirdvote.common.system.tracebacks import report_exception
from thirdvote.core.settings.etcd_url import EtcdUrl
from thirdvote.errors import NotFound, UserError
from thirdvote.extras.group import etcd_operations
from thirdvote.extras.group.election import Leader
from thirdvote.extras.group.etcd import EtcdClient, EtcdError
from thirdvote.extras.group.etcd_operations import ElectionSnapshot
from thirdvote.extras.group.identity import Identity
from thirdvote.extras.group.membership import GroupKey
from thirdvote.extras.group.roster_entry import (
    HEARTBEAT_INTERVAL_S,
    MAX_CLOCK_SKEW_S,
    MAX_MISSED_HEARTBEATS,
    ObservedArbitrator,
    StoredEntry,
    delete_entry,
    infer_state,
    parse_entry,
)
from thirdvote.extras.group.step_down import StepDownTimer

# A clock offset is the median of several samples. Each is off by up to half a second, and a slow
# write causes an outlier.
CLOCK_SAMPLES = 5
MIN_CLOCK_SAMPLES = 3

# The timeout for an etcd operation, and for writing the final entry at shutdown.
REQUEST_TIMEOUT_S = 2.0


@dataclass(frozen=True, slots=True)
class _Observation:
    """What we have learned from watching one arbitrator's entry."""

    # The latest revision of the entry, and the monotonic time at which we first saw it.
    revision: int
    seen_at: float
    # Whether the entry was rewritten while we were watching.
    has_changed: bool
    # How far the writer's clock was ahead at each recent write.
    samples: tuple[float, ...]


class Roster:
    """The group's arbitrators, as of the election's last snapshot.

    The thread that runs the election's request calls `on_snapshot`, and a worker thread calls
    `forget`. Any thread can read the roster without a lock, because `arbitrators` and
    `replaced_ids` are replaced as a whole.

    `get_term` returns this arbitrator's term, or 0 on a standby.
    """

    def __init__(
        self, data_dir: Path, url: EtcdUrl, identity: Identity, get_term: Callable[[], int]
    ) -> None:
        self._url = url
        self._identity = identity
        self._get_term = get_term
        # Verifies the entries, and signs this arbitrator's own.
        self.group_key = GroupKey(data_dir)
        self.step_down_timer = StepDownTimer()

        # `GroupMember` also sets `leader` before the first snapshot.
        self.leader: Leader | None = None
        # In the order for display.
        self.arbitrators: tuple[ObservedArbitrator, ...] = ()
        # Reinstalled arbitrators' old IDs, whose entries are to be deleted.
        self.replaced_ids: set[str] = set()
        # An internal error in processing the snapshot, which leaves the roster out of date.
        self.snapshot_error: EtcdError | None = None
        self._observations: dict[str, _Observation] = {}
        # The monotonic time at which the last snapshot was requested.
        self._last_poll_at = -inf

    def on_snapshot(self, snapshot: ElectionSnapshot, sent_at: float) -> None:
        """Update the roster from a snapshot that was requested at the monotonic time `sent_at`."""
        try:
            self._apply_snapshot(snapshot, sent_at)
            self.snapshot_error = None
        except Exception as error:
            # This runs as part of the election, and a bug here must not stop a leader.
            self.snapshot_error = stale_roster_error(error)

    def _apply_snapshot(self, snapshot: ElectionSnapshot, sent_at: float) -> None:
        now = time.monotonic()
        unix_now = time.time()
        signer = self.group_key.get_signer()
        # An entry that has changed was written between the previous request and this response.
        write_age_s = (now - self._last_poll_at) / 2
        written_at = unix_now - write_age_s
        self._last_poll_at = sent_at
        # A leader with a long `hold_s` polls too rarely for a useful sample.
        is_precise = write_age_s < MAX_CLOCK_SKEW_S

        parsed = [parse_entry(key, signer) for key in snapshot.members]
        entries = [stored for stored in parsed if stored is not None]
        for stored in entries:
            previous = self._observations.get(stored.id)
            if previous is not None and previous.revision == stored.revision:
                continue
            has_changed = previous is not None
            # Only a standby learns from the entries when a node was last connected. A leader would
            # read back its own value, a bit later each time.
            if not self._get_term():
                self.step_down_timer.record_entry(stored.entry, now, unix_now, is_new=has_changed)
            samples = () if previous is None else previous.samples
            if is_precise and has_changed and stored.id != self._identity.id:
                samples = (*samples, stored.entry.at - written_at)[-CLOCK_SAMPLES:]
            self._observations[stored.id] = _Observation(stored.revision, now, has_changed, samples)

        arbitrators = [self._observe(stored, snapshot.leader, now) for stored in entries]
        listed = tuple(sort_for_display(without_replaced(arbitrators)))
        self.leader = snapshot.leader
        self.arbitrators = listed
        listed_ids = {arbitrator.id for arbitrator in self.arbitrators}
        self.replaced_ids = {arbitrator.id for arbitrator in arbitrators} - listed_ids

    def _observe(
        self, stored: StoredEntry, leader: Leader | None, now: float
    ) -> ObservedArbitrator:
        observation = self._observations[stored.id]
        timeout_s = MAX_MISSED_HEARTBEATS * HEARTBEAT_INTERVAL_S
        # Until we see the entry change, we depend on its timestamp. If our clock is behind, an old
        # entry appears to be from the future, hence `abs`.
        was_recent = observation.has_changed or abs(time.time() - stored.entry.at) < timeout_s
        is_fresh = was_recent and now - observation.seen_at < timeout_s
        clock_offset_s = median_offset_s(observation.samples)
        is_local = stored.id == self._identity.id
        return infer_state(stored, leader, clock_offset_s, is_fresh=is_fresh, is_local=is_local)

    def list_members(self, *, has_leader: bool) -> list[dict[str, Any]]:
        """Return the last known state of the arbitrators, for `members` in the status.

        Unless `has_leader` is true, the last known leader is shown as a standby.
        """
        members = [arbitrator.to_status() for arbitrator in self.arbitrators]
        for member in members:
            if member["state"] == ArbitratorState.LEADS and not has_leader:
                member["state"] = ArbitratorState.STANDS_BY.value
        return members

    def forget(self, arbitrator_id: str) -> None:
        """Remove a decommissioned arbitrator from the roster. It returns if it is started again.

        This blocks on etcd, and raises `UserError` on failure.
        """
        arbitrator = next(
            (arbitrator for arbitrator in self.arbitrators if arbitrator.id == arbitrator_id), None
        )
        if arbitrator is None:
            raise NotFound(
                "the group has no such arbitrator", "`thirdvote status` lists all of them"
            )
        if arbitrator.state in RUNNING:
            hint = (
                "an earlier one of its name is no longer listed. To remove this one, stop it first"
            )
            raise UserError(f"the arbitrator {arbitrator.entry.name} is running", hint)
        with closing(EtcdClient(self._url)) as client:
            client.run(delete_entry(client.group, arbitrator_id), REQUEST_TIMEOUT_S)
        self.arbitrators = tuple(other for other in self.arbitrators if other.id != arbitrator_id)

    def notifies(self, name: str) -> bool:
        """Return whether the arbitrator with this name sends notifications while it leads."""
        flags = [
            arbitrator.entry.notifies
            for arbitrator in self.arbitrators
            if arbitrator.entry.name == name
        ]
        return bool(flags) and all(flags)

    def addresses(self) -> tuple[str, ...]:
        """Return the distinct HOST:PORT addresses at which nodes reach the arbitrators.

        This includes arbitrators that are off, because they may be the only ones to come back.
        """
        addresses = [arbitrator.entry.address for arbitrator in self.arbitrators]
        return tuple(dict.fromkeys(address for address in addresses if address))

    def check_step_down(self, silent_s: float | None) -> bool:
        """Record the leader's contact with nodes, and return whether it should step down.

        Call this periodically while leading. `silent_s` is the time since any node was heard from.
        It is 0 while a node responds or was recently rejected, and None if no node is connected.
        """
        return self.step_down_timer.check(self.arbitrators, time.monotonic(), silent_s)


def stale_roster_error(error: Exception) -> EtcdError:
    """Report an unexpected exception, and return an error for the status."""
    return EtcdError(
        f"the list of arbitrators is stale: {report_exception(error)}", "please report it"
    )


def median_offset_s(samples: Sequence[float]) -> float | None:
    """Return the median of the clock offsets, or None if there are too few."""
    if len(samples) < MIN_CLOCK_SAMPLES:
        return None
    return round(sorted(samples)[len(samples) // 2], 1)


def without_replaced(arbitrators: Sequence[ObservedArbitrator]) -> list[ObservedArbitrator]:
    """Drop the entries that arbitrators left behind when they were reinstalled."""
    return [
        arbitrator
        for arbitrator in arbitrators
        if not any(_replaces(other, arbitrator) for other in arbitrators)
    ]


def _replaces(new: ObservedArbitrator, old: ObservedArbitrator) -> bool:
    """Return whether `new` is a reinstallation of `old`."""
    has_same_name = new.entry.name == old.entry.name.removesuffix(etcd_operations.UNSIGNED_SUFFIX)
    has_same_address = old.stored.claimed_address in (new.entry.address, "")
    # Two hosts can share a name and an address. If their writes overlap, they are different hosts.
    ended_before = old.state not in RUNNING and old.stored.revision < new.stored.created
    return has_same_name and has_same_address and ended_before


def sort_for_display(arbitrators: Iterable[ObservedArbitrator]) -> list[ObservedArbitrator]:
    """Sort arbitrators for display: by state, with the leader first, and then by name."""
    order = list(ArbitratorState)
    return sorted(
        arbitrators,
        key=lambda arbitrator: (
            order.index(arbitrator.state),
            arbitrator.entry.name,
            arbitrator.entry.address,
            arbitrator.id,
        ),
    )
