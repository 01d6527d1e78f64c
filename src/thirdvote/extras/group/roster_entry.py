"""An arbitrator's entry in the roster, and the state that the other arbitrators infer from it.

An entry takes three forms. An arbitrator writes a `RosterEntry` to etcd, every arbitrator reads it
back as a `StoredEntry`, and `infer_state` turns that into an `ObservedArbitrator`.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, replace
from datetime import datetime
from typing import Any

from thirdvote.api.codec import from_json
from thirdvote.api.group import ArbitratorState
from thirdvote.common.system.formatting import format_iso
from thirdvote.errors import UserError
from thirdvote.extras.group import etcd_operations
from thirdvote.extras.group.election import Leader
from thirdvote.extras.group.etcd_operations import (
    Group,
    KeyValue,
    Range,
    RequestGenerator,
    Transaction,
    as_result,
    is_authentic,
)
from thirdvote.extras.group.signing import Signer

# The time between two writes of an entry. Arbitrators assume that the others use the same value.
HEARTBEAT_INTERVAL_S = 5.0

# An arbitrator that has not written its entry for this many intervals is gone.
MAX_MISSED_HEARTBEATS = 2

# How long an arbitrator that is gone stays listed.
RETENTION_S = 7 * 86_400

# A larger clock offset is reported.
MAX_CLOCK_SKEW_S = 1.0


@dataclass(frozen=True, slots=True)
class RosterEntry:
    """What an arbitrator publishes about itself. The field names are JSON keys in etcd."""

    name: str
    version: str
    address: str
    # The URL of the arbitrator's dashboard, or empty.
    page: str
    started_at: str
    # The Unix time of this write, by the writer's clock.
    at: float
    # 0 while the arbitrator is a standby.
    term: int = 0
    # Whether the arbitrator was stopped.
    ended: bool = False
    # A hash of the CA certificate.
    authority: str = ""
    # When a node was last connected to any arbitrator, as far as the writer knows, or 0.
    reached: float = 0.0
    # Whether the arbitrator is configured to send notifications.
    notifies: bool = False
    # A random string that is new at each start.
    process: str = ""
    # Why the arbitrator is currently unfit to lead, or empty.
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
    # When the arbitrator entered that state.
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
        """Return the arbitrator's item for `members` in the status."""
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


def entry_lease_id(arbitrator_id: str) -> int:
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
        entry = from_json(RosterEntry, json.loads(key.value))
        texts = [value for value in asdict(entry).values() if isinstance(value, str)]
        if not all(text.isprintable() for text in texts):
            return None
        # These raise if a time is invalid.
        datetime.fromisoformat(entry.started_at)
        format_iso(entry.at)
        format_iso(entry.reached)

        claimed_address = entry.address
        is_signed = is_authentic(key, signer)
        if not is_signed:
            # List the arbitrator, but do not send anyone to an address that could be forged.
            name = entry.name + etcd_operations.UNSIGNED_SUFFIX
            entry = replace(entry, name=name, address="", page="", authority="")
        arbitrator_id = key.key.rpartition(b"/")[2].decode(errors="replace")
        return StoredEntry(
            arbitrator_id, entry, key.mod_revision, key.create_revision, is_signed, claimed_address
        )
    except (UserError, ValueError, KeyError, TypeError, OverflowError, OSError):
        return None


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
