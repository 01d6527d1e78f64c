"""The roster: which arbitrators belong to a group, and what state they are in.

It feeds the status, monitoring, and an unreachable leader's decision to step down. The safety of
the vote does not depend on it.

Each arbitrator rewrites its entry `members/ID` every few seconds, as a heartbeat. The key expires a
week after the last write, so an arbitrator that is gone stays listed.

Comparing clocks takes no extra requests. Every arbitrator reads all entries with the election's
snapshot, twice a second on a standby. So it knows between which two times on its own clock an entry
was written, and the entry holds the same moment on the writer's clock.
"""

from __future__ import annotations

import hashlib
import json
import os
import secrets
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import asdict, dataclass, fields, replace
from datetime import datetime
from math import inf
from pathlib import Path
from typing import Any

from thirdvote import __version__
from thirdvote.api.group import RUNNING, ArbitratorState
from thirdvote.common.certificates import paths
from thirdvote.common.children.dashboard_settings import DashboardSettings, has_notification_targets
from thirdvote.common.net.tcp import format_listen_address
from thirdvote.common.system.deployment import has_isolated_network
from thirdvote.common.system.formatting import format_iso
from thirdvote.common.system.log import report_exception
from thirdvote.core.portable.parsing import is_loopback
from thirdvote.core.portable.quoting import escape_unprintable
from thirdvote.core.settings import GROUP_STATE_FILE, OFF, Settings
from thirdvote.core.settings.etcd_url import EtcdUrl
from thirdvote.core.settings.options import parse_listen, specific_address
from thirdvote.errors import NotFound, UserError
from thirdvote.extras.group import etcd_operations
from thirdvote.extras.group.election import Leader
from thirdvote.extras.group.etcd import EtcdClient, EtcdError
from thirdvote.extras.group.etcd_compaction import CompactionTracker
from thirdvote.extras.group.etcd_members import EtcdMemberMonitor
from thirdvote.extras.group.etcd_operations import (
    ElectionSnapshot,
    Group,
    KeyValue,
    Range,
    RequestGenerator,
    Transaction,
    as_result,
    is_authentic,
)
from thirdvote.extras.group.membership import ID_LENGTH, GroupKey, create_id, load_or_create_id
from thirdvote.extras.group.signing import Signer

# How long an arbitrator that is gone stays listed.
RETENTION_S = 7 * 86_400

# An arbitrator that has not written its entry for this many intervals is gone.
MAX_MISSED_HEARTBEATS = 2

# A clock offset is the median of several samples. Each is off by up to half a second, and a slow
# write causes an outlier.
CLOCK_SAMPLES = 5
MIN_CLOCK_SAMPLES = 3

# A larger clock offset is reported.
MAX_CLOCK_SKEW_S = 1.0

# How long a leader that has lost all nodes waits before it steps down. Nodes retry within 8 s.
ISOLATED_STEP_DOWN_S = 10.0

# The minimum wait for a leader that no node has reached yet. Nodes may try other addresses first.
UNREACHED_STEP_DOWN_S = 60.0

# The time between heartbeats. Arbitrators assume that the others use the same value.
HEARTBEAT_INTERVAL_S = 5.0

# The timeout for an etcd operation, and for writing the final entry at shutdown.
REQUEST_TIMEOUT_S = 2.0

# How long the first heartbeat waits to learn whether this arbitrator is fit to lead.
ELIGIBILITY_TIMEOUT_S = 3.0

MAX_OBSTACLE_LENGTH = 300

# Carries "ID SECONDS" across a restart of the process by itself: the arbitrator's ID, and how long
# that has been unique. This lets reloaded settings apply sooner. The variable's name must not have
# the prefix of a setting.
UNIQUE_ID_ENV_VAR = "_ARBITRATOR_ALONE"


@dataclass(frozen=True, slots=True)
class RosterEntry:
    """What an arbitrator publishes about itself. The field names are JSON keys in etcd."""

    name: str
    version: str
    address: str
    # The URL of its dashboard, or empty.
    page: str
    started_at: str
    # The Unix time of this write, by its own clock.
    at: float
    # 0 while it is a standby.
    term: int = 0
    # Whether it was stopped.
    ended: bool = False
    # A hash of its CA certificate.
    authority: str = ""
    # The last time that it knows a node to have been connected to any arbitrator, or 0.
    reached: float = 0.0
    # Whether it is configured to send notifications.
    notifies: bool = False
    # A random string that is new at each start.
    process: str = ""
    # Why it is currently unfit to lead, or empty.
    obstacle: str = ""


@dataclass(frozen=True, slots=True)
class StoredEntry:
    """An entry together with its metadata from etcd."""

    id: str
    entry: RosterEntry
    # The revision of the latest write.
    revision: int
    # The revision of the first write.
    created: int
    # Whether the writer has the group key.
    is_authentic: bool = True
    # The address that the entry claims. Unlike `entry.address`, it is set even without a tag.
    claimed_address: str = ""


@dataclass(frozen=True, slots=True)
class ObservedArbitrator:
    """An arbitrator's entry, and the state that this arbitrator infers from it."""

    stored: StoredEntry
    state: ArbitratorState
    # When it entered that state.
    since: str
    # How far its clock is ahead of ours, or None if that is not known yet.
    clock_offset_s: float | None
    is_local: bool

    @property
    def id(self) -> str:
        return self.stored.id

    @property
    def entry(self) -> RosterEntry:
        return self.stored.entry

    def to_status(self) -> dict[str, Any]:
        """Return its item for `members` in the status."""
        entry = self.entry
        offset_s = self.clock_offset_s
        return {
            "id": self.id,
            "name": entry.name,
            "state": self.state.value,
            "since": self.since,
            "version": entry.version,
            "address": entry.address,
            "page": entry.page or None,
            "authority": entry.authority or None,
            "clock_s": offset_s,
            "clock_differs": offset_s is not None and abs(offset_s) > MAX_CLOCK_SKEW_S,
            "is_this": self.is_local,
            "proven": self.stored.is_authentic,
            "obstacle": entry.obstacle or None,
        }


def _entry_lease_id(arbitrator_id: str) -> int:
    """Derive the lease of an entry from the arbitrator's ID, so that the next process reuses it."""
    # The ID has 64 bits, but a lease ID is signed. Dropping two bits keeps it positive.
    positive = int(arbitrator_id, 16) >> 2
    # Setting the lowest bit rules out 0, which means "no lease".
    return positive | 1


def write_entry(
    group: Group,
    arbitrator_id: str,
    lease: int,
    entry: RosterEntry,
    signer: Signer | None = None,
    last_written: KeyValue | None = None,
) -> RequestGenerator[tuple[KeyValue, bool]]:
    """Write this arbitrator's entry.

    `last_written` is the key as this process last wrote it. Passing it saves a read, because the
    tag depends on the key's version.

    Return the new key, and whether another process has written it since `last_written`.
    """
    renewal = yield etcd_operations.KeepAlive(lease)
    assert isinstance(renewal, etcd_operations.EtcdLease), renewal
    if not renewal.seconds:
        yield etcd_operations.GrantLease(lease, RETENTION_S)
    key = group.key("members/") + arbitrator_id.encode()
    entry_fields = asdict(entry)

    def put_if_unchanged(value: bytes, revision: int) -> Transaction:
        # The condition makes a late request fail. Its tag would be out of date, and the others
        # would take this arbitrator for unauthenticated.
        condition = etcd_operations.ModRevisionIs(key, revision)
        put = etcd_operations.Put(key, value, lease)
        return Transaction((condition,), (put, Range(key)), (Range(key),))

    has_written_before = last_written is not None and last_written.key == key
    matches: tuple[KeyValue, ...]
    if last_written is not None and has_written_before:
        matches = (last_written,)
    else:
        matches = as_result((yield Transaction((), (Range(key),)))).ranges[0]
    has_other_writer = False
    while True:
        if not matches:
            # Create the key first, as the tag covers its revision. An empty entry is not listed.
            matches = as_result((yield put_if_unchanged(b"", 0))).ranges[0]
        (current,) = matches
        if signer is None:
            value = json.dumps(entry_fields).encode()
        else:
            value = signer.sign(entry_fields, key, current.create_revision, current.version + 1)
        result = as_result((yield put_if_unchanged(value, current.mod_revision)))
        (matches,) = result.ranges
        if result.succeeded:
            return matches[0], has_other_writer
        # The conflict is either a late request of this process, or another process with our ID.
        stored = parse_entry(matches[0], signer) if matches and has_written_before else None
        if stored is not None and stored.is_authentic and stored.entry.process != entry.process:
            has_other_writer = True


def delete_entry(group: Group, arbitrator_id: str) -> RequestGenerator[None]:
    """Delete an arbitrator's entry."""
    yield Transaction((), (etcd_operations.Delete(group.key(f"members/{arbitrator_id}")),))


def parse_entry(key: KeyValue, signer: Signer | None) -> StoredEntry | None:
    """Parse an entry, or return None if the value is not a valid one."""
    try:
        value = json.loads(key.value)
        names = [field.name for field in fields(RosterEntry) if field.name in value]
        entry = RosterEntry(**{name: value[name] for name in names})
        texts = (
            entry.name,
            entry.version,
            entry.address,
            entry.page,
            entry.started_at,
            entry.authority,
            entry.process,
            entry.obstacle,
        )
        if not all(isinstance(text, str) and text.isprintable() for text in texts):
            return None
        # These raise if a time is invalid.
        datetime.fromisoformat(entry.started_at)
        format_iso(entry.at)
        format_iso(entry.reached)

        claimed_address = entry.address
        is_signed = is_authentic(key, signer)
        if not is_signed:
            # List the arbitrator, which may be of version 0.1.0, but do not send nodes or browsers
            # to an address that could be forged.
            name = entry.name + etcd_operations.UNSIGNED_SUFFIX
            entry = replace(entry, name=name, address="", page="", authority="")
        arbitrator_id = key.key.rpartition(b"/")[2].decode(errors="replace")
        return StoredEntry(
            arbitrator_id, entry, key.mod_revision, key.create_revision, is_signed, claimed_address
        )
    except (ValueError, KeyError, TypeError, OverflowError, OSError):
        return None


def median_offset_s(samples: Sequence[float]) -> float | None:
    """Return the median of the clock offsets, or None if there are too few."""
    if len(samples) < MIN_CLOCK_SAMPLES:
        return None
    return round(sorted(samples)[len(samples) // 2], 1)


def infer_state(
    stored: StoredEntry,
    leader: Leader | None,
    clock_offset_s: float | None,
    is_fresh: bool,
    is_local: bool,
) -> ObservedArbitrator:
    """Infer an arbitrator's state from its entry. `is_fresh` means recently written."""
    entry = stored.entry

    def observed(state: ArbitratorState, since: str) -> ObservedArbitrator:
        return ObservedArbitrator(stored, state, since, clock_offset_s, is_local)

    if leader is not None and leader.id == stored.id and leader.leads:
        return observed(ArbitratorState.LEADS, leader.since)
    if is_local:
        # We are evidently running, even if the entry is from before our last start.
        return observed(ArbitratorState.STANDS_BY, entry.started_at)
    if entry.ended:
        return observed(ArbitratorState.STOPPED, format_iso(entry.at))
    if not is_fresh or entry.term:
        # A deposed leader that was still alive would have written an entry without a term at once.
        return observed(ArbitratorState.GONE, format_iso(entry.at))
    return observed(ArbitratorState.STANDS_BY, entry.started_at)


def without_replaced(observed: Iterable[ObservedArbitrator]) -> list[ObservedArbitrator]:
    """Drop the entries that arbitrators left behind when they were reinstalled."""
    arbitrators = list(observed)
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


def last_contact_time(entry: RosterEntry, now: float, is_new: bool) -> float:
    """Convert `entry.reached` to our clock. `is_new` means that the entry was just written."""
    if not entry.reached:
        return 0.0
    estimate = now - max(0.0, entry.at - entry.reached)
    # An entry that is not new may be days old. Then use the writer's clock, unless it is ahead.
    return estimate if is_new else min(estimate, entry.reached)


def should_step_down(
    arbitrators: Iterable[ObservedArbitrator],
    now: float,
    leads_since: float,
    last_contact_at: float,
) -> bool:
    """Return whether a leader that no node can reach should let a standby try.

    `last_contact_at` is when a node was last connected to any arbitrator, or 0 if that is unknown.

    For example, if all nodes go silent at time 0 and changes of leader take no time, the leader
    steps down at 10 s, and its successors at 70 s, 140 s, 280 s and so on.
    """
    has_fit_standby = any(
        arbitrator.state is ArbitratorState.STANDS_BY and not arbitrator.entry.obstacle
        for arbitrator in arbitrators
    )
    if not last_contact_at or not has_fit_standby:
        return False
    if last_contact_at >= leads_since:
        return now >= last_contact_at + ISOLATED_STEP_DOWN_S
    # No node has reached this leader yet. Wait for as long as they had been gone when it took over,
    # so that leadership changes less and less often while the nodes are off.
    return now >= leads_since + max(UNREACHED_STEP_DOWN_S, leads_since - last_contact_at)


class CloneDetector:
    """Detects another arbitrator with the same ID.

    A copy of the data directory, as in a cloned virtual machine, has the same ID. Both arbitrators
    then write the same entry. Each notices this as a *conflict*: the other process has written the
    entry since its own last write.

    The ID counts as unique after two heartbeat intervals without a conflict. A second conflict
    before then counts as a clone. Otherwise, the answer is not known yet.
    """

    def __init__(self, unique_s: float = 0.0) -> None:
        # How long no other process has written the entry. It can carry over from before a restart.
        self.unique_s = unique_s
        self._last_write_at = inf
        self._conflict_count = 0

    def record_write(self, has_other_writer: bool, now: float) -> None:
        """Record a write. `has_other_writer` is whether another process wrote since the last."""
        if has_other_writer:
            self.unique_s = 0.0
        else:
            # Count at most one interval, because a clone cannot write during an etcd outage either.
            self.unique_s += max(0.0, min(HEARTBEAT_INTERVAL_S, now - self._last_write_at))
        if self.is_unique:
            self._conflict_count = 0
        elif has_other_writer:
            self._conflict_count += 1
        self._last_write_at = now

    @property
    def is_unique(self) -> bool:
        """Whether enough time has passed that a clone would have written the entry."""
        return self.unique_s >= MAX_MISSED_HEARTBEATS * HEARTBEAT_INTERVAL_S

    @property
    def has_clone(self) -> bool:
        """Whether there is a clone. One conflict may be a late request from before a restart."""
        return self._conflict_count > 1


class Roster:
    """Publishes this arbitrator's entry from a background thread, and tracks the others.

    Three kinds of thread use it, without a lock:

    * Its own thread sends the heartbeats. It also polls etcd's members and compacts its history.
    * The thread that runs the election's request calls `on_snapshot` with everyone's entries.
    * The event loop and its worker threads query and control the roster. Any thread can iterate
      over the arbitrators at any time, because that tuple is replaced as a whole.

    `get_term` returns this arbitrator's term, or 0 on a standby. `get_obstacle` returns why it is
    unfit to lead, or an empty string.
    """

    def __init__(
        self,
        settings: Settings,
        url: EtcdUrl,
        name: str,
        get_term: Callable[[], int],
        get_obstacle: Callable[[], str] = lambda: "",
    ) -> None:
        # The event loop replaces these two in `renew_id`.
        self.id = load_or_create_id(Path(settings.data))
        self.clone_detector = CloneDetector(_pop_inherited_unique_s(self.id))

        self._settings = settings
        self._url = url
        self._get_term = get_term
        self._get_obstacle = get_obstacle
        self._group_key = GroupKey(Path(settings.data))

        # Written by the roster's thread.
        self._client = EtcdClient(url)
        self.etcd = EtcdMemberMonitor(url)
        self._compaction = CompactionTracker()
        self._entry = RosterEntry(
            name=name,
            version=__version__,
            address="",
            page="",
            started_at=format_iso(time.time()),
            at=0.0,
            process=secrets.token_hex(8),
        )
        self._last_written: KeyValue | None = None
        # Why heartbeats fail although etcd responds. A full etcd can still report who leads.
        self.heartbeat_error: EtcdError | None = None
        self._rejected_count = 0

        # Written by `on_snapshot`: the group as of the last snapshot. `GroupMember` also sets
        # `leader` before the first one, and `forget` removes an arbitrator.
        self.leader: Leader | None = None
        self._arbitrators: tuple[ObservedArbitrator, ...] = ()
        self._observations: dict[str, _Observation] = {}
        # The Unix time at which that snapshot was requested.
        self._last_poll_at = -inf
        # Reinstalled arbitrators' old IDs, whose entries are to be deleted.
        self._replaced_ids: set[str] = set()
        # An internal error in processing the snapshot, which leaves the roster out of date.
        self.snapshot_error: EtcdError | None = None

        # Written by `check_step_down`, in the event loop. Both are Unix times, or 0 if unknown.
        self._leads_since = 0.0
        # When a node last reached any arbitrator. On a standby, `on_snapshot` sets it instead.
        self._last_contact_at = 0.0

        # Set once it is known whether this arbitrator is fit to lead. The first heartbeat waits for
        # it, or an arbitrator in a restart loop would clear its reported obstacle each time.
        self.eligibility_known = threading.Event()
        self._wakeup = threading.Event()
        self._stop_requested = False
        # Whether the arbitrator stops for good, rather than to restart.
        self._is_final = False
        self._thread = threading.Thread(target=self._run, name="roster", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def on_snapshot(self, snapshot: ElectionSnapshot, sent_at: float) -> None:
        """Update the roster from a snapshot that was requested at the Unix time `sent_at`."""
        try:
            self._apply_snapshot(snapshot, sent_at)
            self.snapshot_error = None
        except Exception as error:
            # This runs as part of the election, and a bug here must not stop a leader.
            self.snapshot_error = _internal_error(error)

    def _apply_snapshot(self, snapshot: ElectionSnapshot, sent_at: float) -> None:
        now = time.monotonic()
        received_at = time.time()
        signer = self._group_key.get_signer()
        # An entry that has changed was written between the previous request and this response.
        written_at = (self._last_poll_at + received_at) / 2
        self._last_poll_at = sent_at
        # A leader with a long `hold_s` polls too rarely for a useful sample.
        is_precise = received_at - written_at < MAX_CLOCK_SKEW_S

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
                contact_at = last_contact_time(stored.entry, received_at, is_new=has_changed)
                self._last_contact_at = max(self._last_contact_at, contact_at)
            samples = () if previous is None else previous.samples
            if is_precise and has_changed and stored.id != self.id:
                samples = (*samples, stored.entry.at - written_at)[-CLOCK_SAMPLES:]
            self._observations[stored.id] = _Observation(stored.revision, now, has_changed, samples)

        arbitrators = [self._observe(stored, snapshot.leader, now) for stored in entries]
        listed = tuple(sort_for_display(without_replaced(arbitrators)))
        self.leader = snapshot.leader
        self._arbitrators = listed
        listed_ids = {arbitrator.id for arbitrator in self._arbitrators}
        self._replaced_ids = {arbitrator.id for arbitrator in arbitrators} - listed_ids

    def request_heartbeat(self) -> None:
        """Send the next heartbeat now, for example because the leader has changed."""
        self._wakeup.set()

    def renew_id(self) -> None:
        """Take a new ID after detecting a clone. Both do, as neither knows which is the copy."""
        self.id = create_id(Path(self._settings.data))
        self.clone_detector = CloneDetector()
        self.request_heartbeat()

    def stop(self, is_final: bool) -> None:
        """Stop the thread, without waiting long for etcd. `is_final` is false for a restart."""
        self._is_final = is_final
        self._stop_requested = True
        os.environ[UNIQUE_ID_ENV_VAR] = f"{self.id} {self.clone_detector.unique_s}"
        self.eligibility_known.set()
        self._wakeup.set()
        if self._thread.ident is not None:
            self._thread.join(REQUEST_TIMEOUT_S)

    def status(self, *, has_leader: bool) -> dict[str, Any]:
        """Return the last known state of the arbitrators and of etcd's members.

        Unless `has_leader` is true, the last known leader is shown as a standby.
        """
        members = [arbitrator.to_status() for arbitrator in self._arbitrators]
        for member in members:
            if member["state"] == ArbitratorState.LEADS and not has_leader:
                member["state"] = ArbitratorState.STANDS_BY.value
        return {
            "members": members,
            "etcd": list(self.etcd.statuses),
            "etcd_grows": self._compaction.etcd_grows,
        }

    def forget(self, arbitrator_id: str) -> None:
        """Remove a decommissioned arbitrator from the roster. It returns if it is started again.

        This blocks on etcd, and raises `UserError` on failure.
        """
        arbitrator = next(
            (arbitrator for arbitrator in self._arbitrators if arbitrator.id == arbitrator_id), None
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
            client.run(delete_entry(self._client.group, arbitrator_id), REQUEST_TIMEOUT_S)
        self._arbitrators = tuple(other for other in self._arbitrators if other.id != arbitrator_id)

    def notifies(self, name: str) -> bool:
        """Return whether the arbitrator with this name sends notifications while it leads."""
        flags = [
            arbitrator.entry.notifies is True
            for arbitrator in self._arbitrators
            if arbitrator.entry.name == name
        ]
        return bool(flags) and all(flags)

    def addresses(self) -> tuple[str, ...]:
        """Return the distinct HOST:PORT addresses at which nodes reach the arbitrators.

        This includes arbitrators that are off, because they may be the only ones to come back.
        """
        addresses = [arbitrator.entry.address for arbitrator in self._arbitrators]
        return tuple(dict.fromkeys(address for address in addresses if address))

    def check_step_down(self, silent_s: float | None) -> bool:
        """Record the leader's contact with nodes, and return whether it should step down.

        Call this periodically while leading. `silent_s` is the time since any node was heard from.
        It is 0 while a node responds or was recently rejected, and None if no node is connected.
        """
        now = time.time()
        self._leads_since = self._leads_since or now
        if silent_s is not None:
            self._last_contact_at = now - silent_s
        return should_step_down(self._arbitrators, now, self._leads_since, self._last_contact_at)

    def _run(self) -> None:
        self.etcd.poll(self._client.write_s)
        self.eligibility_known.wait(ELIGIBILITY_TIMEOUT_S)
        while not self._stop_requested:
            self._heartbeat()
            self.etcd.poll(self._client.write_s)
            self._wakeup.wait(HEARTBEAT_INTERVAL_S)
            self._wakeup.clear()
        # Tell the others that this arbitrator has stopped, or why it is unfit to lead.
        if self._is_final or self._get_obstacle():
            with suppress(EtcdError):
                self._write(replace(self._entry, ended=self._is_final))
        self._client.close()
        self.etcd.close()

    def _heartbeat(self) -> None:
        """Write our entry, and remove what etcd no longer needs."""
        try:
            self._write(self._entry)
            self.heartbeat_error = None
            self._rejected_count = 0
            self.remove_replaced()
            if revision := self._compaction.advance(self._client.revision, time.monotonic()):
                self._compact_history(revision, time.monotonic())
        except EtcdError as error:
            # Count only rejections. The election notices an unresponsive etcd sooner than we do.
            self._rejected_count = 0 if error.is_unanswered else self._rejected_count + 1
            self.heartbeat_error = error if self._rejected_count >= MAX_MISSED_HEARTBEATS else None
        except Exception as error:
            # Keep the thread alive: a leader needs the roster to decide whether to step down.
            self.heartbeat_error = _internal_error(error)

    def remove_replaced(self) -> None:
        """Delete replaced entries, which would reappear in the list when their successor is off."""
        for arbitrator_id in self._replaced_ids:
            self._client.run(delete_entry(self._client.group, arbitrator_id), REQUEST_TIMEOUT_S)

    def _compact_history(self, revision: int, now: float) -> None:
        self._compaction.compact(self._client, revision, now, REQUEST_TIMEOUT_S)

    def _write(self, entry: RosterEntry) -> None:
        """Fill in the fields of `entry` that change over time, and write it to etcd."""
        if not entry.address and (host := self._advertised_address()):
            entry = replace(entry, address=format_listen_address(host, self._settings.vote_port))
            self._entry = entry
        # `renew_id` may replace these while the request is in flight.
        arbitrator_id = self.id
        clone_detector = self.clone_detector
        lease = _entry_lease_id(arbitrator_id)
        dashboard_host = self.dashboard_host() or self._advertised_address()
        entry = replace(
            entry,
            page=_dashboard_url(self._settings, dashboard_host),
            authority=_authority_hash(Path(self._settings.data)),
            obstacle=escape_unprintable(self._get_obstacle())[:MAX_OBSTACLE_LENGTH],
            notifies=has_notification_targets(self._settings),
            at=time.time(),
            term=self._get_term(),
            reached=self._last_contact_at,
        )
        signer = self._group_key.get_signer()
        operation = write_entry(
            self._client.group, arbitrator_id, lease, entry, signer, self._last_written
        )
        self._last_written, has_other_writer = self._client.run(operation, REQUEST_TIMEOUT_S)
        clone_detector.record_write(has_other_writer, time.monotonic())

    def dashboard_host(self) -> str:
        """Return this host's address if its dashboard needs it, otherwise an empty string.

        If the arbitrators share one name, that name would lead a browser to any of them. A
        dashboard with its own certificate has to keep the name anyway.
        """
        is_shared = any(
            other.entry.address == self._entry.address
            for other in self._arbitrators
            if not other.is_local
        )
        return self.local_host() if is_shared and not self._settings.dashboard_certificate else ""

    def local_host(self) -> str:
        """Return the address from which we reach etcd, or "" if other hosts cannot use it."""
        address = _without_zone(self._client.local_address)
        return "" if is_loopback(address) or has_isolated_network() else address

    def _advertised_address(self) -> str:
        """Return where nodes can reach this arbitrator.

        That is the configured address, or else the one from which we reach etcd. If that is a
        loopback address, it is the host name.
        """
        settings = self._settings
        if configured := settings.enroll_address or specific_address(settings.listen_host):
            return configured
        address = self._client.local_address
        return self._entry.name if address and is_loopback(_without_zone(address)) else address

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
        return infer_state(
            stored, leader, clock_offset_s, is_fresh=is_fresh, is_local=stored.id == self.id
        )


def _pop_inherited_unique_s(arbitrator_id: str) -> float:
    """Return how long the ID had been unique before the process restarted itself, or 0."""
    previous_id, _, unique_s = os.environ.pop(UNIQUE_ID_ENV_VAR, "").partition(" ")
    return float(unique_s) if previous_id == arbitrator_id else 0.0


def _internal_error(error: Exception) -> EtcdError:
    return EtcdError(
        f"the list of arbitrators is stale: {report_exception(error)}", "please report it"
    )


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


def _without_zone(address: str) -> str:
    """Remove the zone from an IPv6 address such as `fe80::1%eth0`."""
    return address.partition("%")[0]


def _dashboard_url(settings: Settings, default_host: str) -> str:
    """Return the dashboard's URL for other hosts, or an empty string if they cannot reach it."""
    if settings.dashboard == OFF:
        return ""
    if settings.dashboard_url:
        return settings.dashboard_url
    listen_host, port = parse_listen(settings.dashboard)
    host = listen_host or default_host
    if not host or is_loopback(host):
        return ""
    scheme = "https" if DashboardSettings.from_settings(settings).uses_tls else "http"
    return f"{scheme}://{format_listen_address(host, port)}"


def _authority_hash(data_dir: Path) -> str:
    """Return a short hash of the group's CA certificate, or an empty string if we lack it."""
    with suppress(OSError):
        # This raises until the shared files are synchronized. A CA before that is not the group's.
        (data_dir / GROUP_STATE_FILE).stat()
        certificate = paths.server_paths(data_dir).ca_certificate.read_bytes()
        return hashlib.sha256(certificate).hexdigest()[:ID_LENGTH]
    return ""
