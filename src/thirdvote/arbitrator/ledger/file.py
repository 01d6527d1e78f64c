"""Store the ledger in an SQLite file.

The ledger records which nodes of each cluster may have the vote. If a granted vote were missing
after a restart, the arbitrator could grant it to a second partition. So a ledger that may lack
votes is reported as *incomplete*, and as *stale* if even the records that it has may be outdated.
Opening a stale ledger flags each record, which is then distrusted until its cluster gets the vote.

Checksums cannot reveal the following cases, so they are detected separately:

* The file was removed.
* The file is a copy. Its inode differs from the one stored in it. A restored file often gets the
  number of the one that it replaces, so the inode's version is compared too, where there is one.
* The file is in memory and was last opened before this boot, so later records were lost.
* An older version of the file was put back. Its *generation*, a counter that increases whenever the
  ledger is opened or closed, is lower than the one in `ledger.generation` next to it.
* SQLite's write-ahead log (WAL) was removed. After a kill, that log holds the latest records.

The generation is stored twice: in the database, and with the word "open" or "closed" in
`ledger.generation`. The database is always updated first. At startup, they compare like this:

    Database    ledger.generation   Meaning
    7           7 closed            A clean shutdown.
    7           7 open              A kill or a power failure. Stale if the WAL is missing.
    8           7 open or closed    A crash between the two updates, which loses nothing.
    any other   7, or no file       Stale.

A ledger that cannot be written would go out of date without showing it. It is therefore *abandoned*
as soon as it would be wrong about who has the vote, or for how long: `ledger.generation` is
deleted, which needs no space on most file systems. The next start would then distrust every record,
and wait as if the ledger were lost, so votes can be given from memory. The next successful write
brings the records up to date, and restores the generation file.

A file that cannot be opened is left as it is, because an administrator may want to inspect it.
"""

from __future__ import annotations

import errno
import os
import re
import shlex
import sqlite3
import weakref
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TypeVar

from thirdvote.arbitrator.ledger.records import record_from_row, record_to_row
from thirdvote.common.storage.database import open_sqlite, quarantine, sqlite_uri, stat_signature
from thirdvote.common.storage.private_file import is_read_only, open_private, write_atomically
from thirdvote.common.system.deployment import (
    disk_usage_command,
    format_host_command,
    read_only_hint,
)
from thirdvote.common.system.inode_version import InodeVersion, read_inode_version
from thirdvote.common.system.storage import detect_memory_storage, is_mmap_unsafe
from thirdvote.core.portable.quoting import format_command
from thirdvote.core.voting.interface import ClusterRecord, HolderRecord, RecoveredState
from thirdvote.core.voting.timing import merge_longest_timeouts
from thirdvote.errors import UserError, describe_error
from thirdvote.types import ClusterName

# "3VOT" in the database header, which lets the `file` command identify a ledger.
APPLICATION_ID = 0x33564F54

# How long to wait if another program has locked the file. This also delays a vote.
BUSY_TIMEOUT_S = 1.0

# The size of SQLite's header. A shorter file that is not empty is corrupt.
HEADER_BYTES = 100

# A disk with less free space counts as full, because other files will soon use up the rest.
MIN_FREE_BYTES = 1 << 20

# Below this, the reported free space is verified by allocating some. File systems reserve space for
# root or for themselves.
LOW_SPACE_BYTES = 32 << 20

# SQLite's page cache, which is enough for about 2,000 clusters.
CACHE_KIB = 256

# Values of the column `about.doubtful`. In an incomplete ledger, only clusters without a record may
# have unrecorded votes. In a stale one, any cluster may. Only earlier releases leave a ledger
# stale as a whole, instead of flagging its records.
_COMPLETE = 0
_STALE = 1
_INCOMPLETE = 2

# The statements at index N upgrade the schema from version N (`PRAGMA user_version`) to N + 1. An
# empty file has version 0.
#
# The first row of `about` describes the file itself: its identity, its generation, and one of the
# three values above. `cluster` has the records, as described in `records.py`.
#
# An optional second row of `about` has the inode's version in place of the identity, such as
# "ext4:1234".
MIGRATIONS: tuple[tuple[str, ...], ...] = (
    (
        "CREATE TABLE about (inode TEXT NOT NULL, generation INTEGER NOT NULL,"
        " doubtful INTEGER NOT NULL)",
        "INSERT INTO about VALUES ('', 0, 1)",
        "CREATE TABLE cluster (name BLOB PRIMARY KEY, algorithm INTEGER NOT NULL,"
        " partition TEXT NOT NULL, holders TEXT NOT NULL) WITHOUT ROWID",
    ),
    # Version 2 only allows a fourth value for each holder. See `records.py`.
    (),
    ("ALTER TABLE cluster ADD COLUMN nodes INTEGER NOT NULL DEFAULT 0",),
    ("ALTER TABLE cluster ADD COLUMN certificates TEXT NOT NULL DEFAULT '[[], []]'",),
    ("ALTER TABLE cluster ADD COLUMN times TEXT NOT NULL DEFAULT 'null'",),
)

_NO_SPACE_ERRNOS = (errno.ENOSPC, errno.EDQUOT)

_GENERATION_RE = re.compile(rb"([0-9]{1,18}) (open|closed)\n?")

_INODE_VERSION_RE = re.compile(r"(\w+):([0-9]{1,10})")

# Records to write together. None deletes the cluster's record.
Batch = Mapping[ClusterName, ClusterRecord | None]

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class LedgerLoadResult:
    """The records from previous runs, and how far they can be trusted."""

    records: Mapping[ClusterName, ClusterRecord] = field(default_factory=dict)
    # Why votes may be missing from `records`. Empty if the ledger is complete.
    incomplete_reason: str = ""
    # This is the arbitrator's first start.
    is_first_start: bool = False
    # A previous run found the ledger incomplete and logged that. Clusters with a record need not
    # wait.
    already_reported: bool = False
    # The records may predate the last votes, so clusters with a record must wait too.
    is_stale: bool = False
    # The ledger is stale only because it is a copy, which was made after a clean shutdown.
    is_moved: bool = False
    # An additional message to log at startup.
    log_message: str = ""

    def to_recovered_state(self, started_at: float) -> RecoveredState:
        """Return the state from which the voting state machine starts."""
        return RecoveredState(
            started_at,
            self.records,
            complete=not self.incomplete_reason,
            stale=self.is_stale,
            moved=self.is_moved,
        )


@dataclass(frozen=True, slots=True)
class Generation:
    """The content of the file `ledger.generation`."""

    number: int
    # The ledger was closed cleanly, so all records are in the main file and none are in the WAL.
    closed: bool


class LedgerError(UserError):
    """The ledger cannot be used at the moment.

    Attributes:
        needs_reopen: The ledger must be closed and opened again before the next attempt.
        recovered: The content of a ledger that failed to open for writing but could be read.
    """

    def __init__(
        self, message: str, hint: str | None = None, command: str = "", *, needs_reopen: bool = True
    ) -> None:
        super().__init__(message, hint, command)
        self.needs_reopen = needs_reopen
        self.recovered: LedgerLoadResult | None = None


def apply_batch(records: dict[ClusterName, ClusterRecord], batch: Batch) -> None:
    """Replace and delete entries of `records`, as writing the batch does in a ledger."""
    for name, record in batch.items():
        if record is None:
            records.pop(name, None)
        else:
            records[name] = record


def flag_as_stale(records: Mapping[ClusterName, ClusterRecord]) -> dict[ClusterName, ClusterRecord]:
    """Return the records, each flagged as possibly lacking its cluster's latest grants."""
    return {name: replace(record, is_stale=True) for name, record in records.items()}


def has_records(path: Path) -> bool:
    """Return whether the ledger at `path` has any record, without modifying it.

    Raises:
        sqlite3.Error: If the file cannot be read.
    """
    with closing(open_sqlite(sqlite_uri(path), uri=True, timeout=BUSY_TIMEOUT_S)) as database:
        return bool(database.execute("SELECT EXISTS (SELECT 1 FROM cluster)").fetchone()[0])


class LedgerFile:
    """The SQLite implementation of `LedgerStore`.

    Calls may come from different threads, but must not overlap. All public methods except `close`
    and `defer` may raise `LedgerError`.
    """

    def __init__(self, path: Path) -> None:
        self.record_count = 0
        self._path = path.absolute()
        self._generation_path = self._path.with_suffix(".generation")
        self._wal_path = self._path.with_name(f"{self._path.name}-wal")
        self._database: sqlite3.Connection | None = None
        self._inode = 0
        self._inode_version: InodeVersion | None = None
        # The suffix from `_identify_memory_storage`, which is empty for a ledger on a disk.
        self._memory_id = ""
        self._generation = 0
        # Whether a WAL existed before any attempt to open the file.
        self._had_wal = False
        # The file's inode, size and mtime after the last write, to detect outside changes.
        self._last_signature = stat_signature(self._path)
        self._wal_inode = 0
        # The directory in which the ledger was last read. None if it has never been readable.
        self._directory_fd: int | None = None
        # The records that are certain to be in the file.
        self._stored: dict[ClusterName, ClusterRecord] = {}
        self._is_abandoned = False

    @property
    def location(self) -> str:
        return str(self._path)

    @property
    def _identity(self) -> str:
        """The value for the column `inode`, which identifies this file as opposed to a copy."""
        return f"{self._inode}{self._memory_id}"

    def open(self) -> LedgerLoadResult:
        """Open or create the file, and load its records.

        An incomplete ledger stays incomplete, even across restarts, until `mark_complete`.
        """
        self._stored = {}
        try:
            return self._translate_errors(self._open)
        except LedgerError as error:
            self._close_connection()
            error.recovered = self.try_read_only()
            # A copy of a running ledger would otherwise pass for one that was closed and moved.
            if error.recovered is None or not error.recovered.is_stale:
                self._record_wal_checkpoint()
            raise

    def write(self, batch: Batch) -> None:
        """Write a batch atomically, and return once it would survive a power failure.

        The batch must include every cluster that was deferred since the last successful write.
        """
        self._translate_errors(lambda: self._write(batch))

    def defer(self, batch: Batch) -> bool:
        """Try to make it safe to vote without these records, and return whether it is."""
        changed = {
            name: record
            for name, record in batch.items()
            if not _has_same_holders(self._stored.get(name), record)
        }
        for name in changed:
            # The failed write may have reached the disk anyway.
            self._stored.pop(name, None)
        # A record that should have been deleted can only delay a vote.
        is_misleading = any(record is not None for record in changed.values())
        return not is_misleading or self._abandon()

    def mark_complete(self) -> None:
        """Mark the ledger as complete. Call this once any unrecorded votes have expired."""
        # On a full disk, this small update could still fit into the WAL and hide the error.
        self.check_writable()
        self._translate_errors(lambda: self._commit_statement("UPDATE about SET doubtful = 0"))

    def check_writable(self) -> None:
        """Raise an error if the file was removed or changed, or its disk is read-only or full.

        This writes nothing while the files are intact and there is enough space.
        """
        self._translate_errors(self._check_writable)

    def close(self) -> None:
        """Close the file if it is open, merging the WAL into it if possible."""
        # If the close cannot be recorded, the next start treats it like a kill.
        with suppress(sqlite3.Error, OSError):
            is_current = self._database is not None and not self._is_abandoned
            if is_current and not self._was_changed_externally():
                self._record_close()
        self._close_connection()

    def _abandon(self) -> bool:
        """Make the next start distrust every record, and return whether that has worked."""
        if self._directory_fd is None:
            # The ledger was never readable, and may be intact. Keep it valid for the next start.
            return False
        self._is_abandoned = True
        try:
            with suppress(FileNotFoundError):
                os.unlink(self._generation_path.name, dir_fd=self._directory_fd)
            os.fsync(self._directory_fd)
        except OSError:
            return False
        return True

    def _hold_directory(self) -> None:
        """Keep the directory open, so that `_abandon` finds it even if it is moved or unmounted."""
        if self._directory_fd is not None:
            if os.path.samestat(os.fstat(self._directory_fd), self._path.parent.stat()):
                return
            # The old directory may come back, but its ledger gets no more records.
            self._abandon()
        self._directory_fd = os.open(self._path.parent, os.O_RDONLY)
        # `close` must leave it open, because `defer` is also called on a closed ledger.
        weakref.finalize(self, os.close, self._directory_fd)

    def _open(self) -> LedgerLoadResult:
        self._memory_id = _identify_memory_storage(self._path.parent)
        self._create_file()
        # This must precede `_connect`, because it would release SQLite's locks.
        self._inode_version = read_inode_version(self._path)
        self._had_wal = self._had_wal or self._has_wal_data()
        database = self._connect(str(self._path))
        self._database = database
        is_empty = self._validate_database(database)
        self._configure(database)

        generation = read_generation(self._generation_path)
        if is_empty:
            result = LedgerLoadResult(incomplete_reason=_explain_empty_ledger(generation))
        else:
            result = self._check_completeness(database, generation)
        records = self._load_records(database)
        if result.is_stale:
            # This must precede `_record_open`, which removes the signs of staleness.
            self._replace_records(flag_as_stale(records))
        self._record_open(database, generation, result)
        self._wal_inode = stat_signature(self._wal_path).inode

        self.record_count = len(records)
        return replace(result, records=records, is_first_start=is_empty and generation is None)

    def try_read_only(self) -> LedgerLoadResult | None:
        """Read a ledger that is locked or on a full disk, so that its holders keep the vote.

        Returns None if it cannot be read either.
        """
        uri = sqlite_uri(self._path)
        with suppress(sqlite3.Error, OSError, LedgerError):
            self._inode, _, _ = stat_signature(self._path)
            # No connection is open at this point, so there are no locks to lose.
            self._inode_version = read_inode_version(self._path)
            if not self._has_wal_data():
                # Otherwise SQLite creates auxiliary files, for which there may be no space.
                uri += "&immutable=1"
            elif is_mmap_unsafe(self._path.parent):
                # A read-only connection cannot take the exclusive lock, so use no locks.
                uri += "&vfs=unix-none"
            with closing(self._connect(uri, is_uri=True)) as database:
                is_empty = self._validate_database(database)
                if is_empty or _read_pragma(database, "user_version") != len(MIGRATIONS):
                    return None
                result = self._check_completeness(database, read_generation(self._generation_path))
                return replace(result, records=self._load_records(database))
        return None

    def _has_wal_data(self) -> bool:
        # An empty WAL proves nothing: any reader, or a failed start, can leave one behind.
        return stat_signature(self._wal_path).size > 0

    def _record_wal_checkpoint(self) -> None:
        """Record that SQLite merged the WAL when it closed the file after a failed open.

        Otherwise the next start would conclude that the WAL was lost.
        """
        with suppress(OSError):
            generation = read_generation(self._generation_path)
            was_merged = self._had_wal and not self._wal_path.exists()
            if was_merged and generation is not None and not generation.closed:
                write_generation(self._generation_path, replace(generation, closed=True))

    def _create_file(self) -> None:
        """Create the file if necessary. SQLite would make it readable for other users."""
        descriptor = open_private(self._path, os.O_RDWR)
        self._inode = os.fstat(descriptor).st_ino
        # Closing any descriptor drops the process's POSIX locks, so do it before SQLite takes them.
        os.close(descriptor)

    def _connect(self, location: str, *, is_uri: bool = False) -> sqlite3.Connection:
        database = open_sqlite(
            location,
            timeout=BUSY_TIMEOUT_S,
            isolation_level=None,
            check_same_thread=False,
            cached_statements=16,
            uri=is_uri,
        )
        if is_mmap_unsafe(self._path.parent):
            # Keep the WAL's index out of a memory-mapped file. This locks out all other readers.
            database.execute("PRAGMA locking_mode = EXCLUSIVE")
        return database

    def _validate_database(self, database: sqlite3.Connection) -> bool:
        """Check that the file is an intact ledger or empty, and return whether it is empty."""
        application_id = _read_pragma(database, "application_id")
        version = _read_pragma(database, "user_version")
        (table_count,) = database.execute("SELECT count(*) FROM sqlite_master").fetchone()
        if not table_count and not version:
            # SQLite can treat a truncated header as an empty database, and would overwrite it.
            if 0 < self._path.stat().st_size < HEADER_BYTES:
                raise self._corruption_error("too short for a database")
            return True

        if application_id != APPLICATION_ID:
            message = f"{self._path} is a database of another program"
            raise LedgerError(message, self._move_away_hint())
        if version > len(MIGRATIONS):
            raise LedgerError(
                f"a later version of thirdvote has written the ledger {self._path} "
                f"(schema {version}, known up to {len(MIGRATIONS)})",
                f"install that version again; or {self._move_away_hint()}",
            )
        (integrity,) = database.execute("PRAGMA quick_check(1)").fetchone()
        if integrity != "ok":
            raise self._corruption_error(str(integrity).splitlines()[-1])
        return False

    def _check_completeness(
        self, database: sqlite3.Connection, generation: Generation | None
    ) -> LedgerLoadResult:
        """Determine whether votes may be missing. The result contains no records yet."""
        identity, stored_generation, completeness = database.execute(
            "SELECT inode, generation, doubtful FROM about ORDER BY rowid"
        ).fetchone()
        stale_reason = self._explain_staleness(
            identity, _load_inode_version(database), stored_generation, generation
        )
        if stale_reason:
            was_closed_cleanly = generation == Generation(stored_generation, closed=True)
            # A ledger in memory reverts at each boot, usually to a cleanly closed copy.
            is_on_disk = identity.isdigit() and not self._memory_id
            is_moved = was_closed_cleanly and is_on_disk and completeness != _STALE
            return LedgerLoadResult(
                incomplete_reason=stale_reason, is_stale=True, is_moved=is_moved
            )
        if not completeness:
            return LedgerLoadResult()

        is_stale = completeness == _STALE
        return LedgerLoadResult(
            incomplete_reason="earlier votes were missing at an earlier start",
            already_reported=not is_stale,
            is_stale=is_stale,
        )

    def _explain_staleness(
        self,
        identity: str,
        inode_version: InodeVersion | None,
        stored_generation: int,
        generation: Generation | None,
    ) -> str | None:
        """Return why the file may lack what the previous run wrote, or None if it does not."""
        # An overlay file system reverts the ledger together with its inode and its generation file,
        # so the checks below would pass.
        if not identity.endswith(self._memory_id):
            return "the ledger is in memory, so records from before this boot may be missing"
        if identity != self._identity or _is_inode_reused(inode_version, self._inode_version):
            return "the ledger is a copy or was restored, so its latest records may be missing"
        if generation is None:
            return (
                "the ledger could not be written, or ledger.generation was removed, "
                "so its latest records may be missing"
            )
        # The database may be one generation ahead. See `_record_open`.
        if stored_generation not in (generation.number, generation.number + 1):
            return (
                "the ledger is older than the one of the last start, "
                "so its latest records may be missing"
            )
        should_have_wal = stored_generation == generation.number and not generation.closed
        if should_have_wal and not self._had_wal:
            return "the ledger's log (-wal) was removed, and the latest records with it"
        return None

    def _configure(self, database: sqlite3.Connection) -> None:
        """Set the connection's options and upgrade the schema."""
        (mode,) = database.execute("PRAGMA journal_mode = WAL").fetchone()
        if mode != "wal":
            raise LedgerError(
                f"the ledger {self._path} cannot have a log (journal mode {mode})",
                self._permissions_hint(),
            )
        # With NORMAL, a commit would not be durable until the next checkpoint.
        database.execute("PRAGMA synchronous = FULL")
        database.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
        for version in range(_read_pragma(database, "user_version"), len(MIGRATIONS)):
            self._migrate(version)

    def _migrate(self, from_version: int) -> None:
        with self._transaction() as database:
            for statement in MIGRATIONS[from_version]:
                database.execute(statement)
            database.execute(f"PRAGMA application_id = {APPLICATION_ID}")
            database.execute(f"PRAGMA user_version = {from_version + 1}")

    def _record_open(
        self, database: sqlite3.Connection, generation: Generation | None, result: LedgerLoadResult
    ) -> None:
        """Start a new generation, and store the file's identity and completeness."""
        completeness = _INCOMPLETE if result.incomplete_reason else _COMPLETE
        stored_generation = int(database.execute("SELECT generation FROM about").fetchone()[0])
        if generation is not None and not result.is_stale:
            # If only the second write below fails, repeated attempts must not widen the gap.
            number = generation.number + 1
        else:
            number = max(stored_generation, generation.number if generation else 0) + 1

        rows = [(self._identity, number, completeness)]
        if version := self._inode_version:
            rows.append((f"{version.fs_type}:{version.number}", number, completeness))

        # Update the database first. A crash between the two writes leaves it one generation ahead,
        # which is harmless because it cannot have received a record since.
        with self._transaction():
            # SQLite would skip an UPDATE that changes nothing, and leave the WAL empty.
            database.execute("DELETE FROM about")
            database.executemany("INSERT INTO about VALUES (?, ?, ?)", rows)
        write_generation(self._generation_path, Generation(number, closed=False))
        self._generation = number

    def _record_close(self) -> None:
        """Close with a new generation, so that copies made during this run count as outdated."""
        assert self._database is not None, "the ledger is open"
        # After a checkpoint, SQLite reuses the WAL, so the update usually needs no more space.
        self._database.execute("PRAGMA wal_checkpoint")
        number = self._generation + 1
        self._commit_statement("UPDATE about SET generation = ?", (number,))
        self._close_connection()
        is_merged = not self._wal_path.exists()
        write_generation(self._generation_path, Generation(number, closed=is_merged))

    def _load_records(self, database: sqlite3.Connection) -> dict[ClusterName, ClusterRecord]:
        rows = database.execute(
            "SELECT name, algorithm, partition, holders, nodes, certificates, times FROM cluster"
        )
        try:
            records = dict(map(record_from_row, rows))
        except ValueError as error:
            raise self._corruption_error(f"a record that cannot be read: {error}") from None
        self._stored = dict(records)
        self._hold_directory()
        return records

    def _check_unchanged(self) -> None:
        if self._was_changed_externally():
            self._stored = {}
            self._close_connection()
            with suppress(FileNotFoundError):
                quarantine(self._path)
            raise LedgerError(
                f"the ledger {self._path} was removed, replaced or changed "
                "while the arbitrator ran",
                "a new one begins, with all records of this one",
            )

    def _write(self, batch: Batch) -> None:
        self._check_unchanged()
        self._replace_records(batch)
        if self._is_abandoned:
            write_generation(self._generation_path, Generation(self._generation, closed=False))
            self._is_abandoned = False

    def _replace_records(self, batch: Batch) -> None:
        names = [(name,) for name in batch]
        rows = [record_to_row(name, record) for name, record in batch.items() if record is not None]
        with self._transaction() as database:
            deleted = database.executemany("DELETE FROM cluster WHERE name = ?", names).rowcount
            database.executemany("INSERT INTO cluster VALUES (?, ?, ?, ?, ?, ?, ?)", rows)
        self.record_count += len(rows) - deleted
        apply_batch(self._stored, batch)

    def _was_changed_externally(self) -> bool:
        signature = stat_signature(self._path)
        # `_last_signature` alone would miss a file that was removed during the last write.
        inodes = (signature.inode, stat_signature(self._wal_path).inode)
        was_replaced = inodes != (self._inode, self._wal_inode)
        return was_replaced or signature != self._last_signature or not self._has_wal_data()

    def _commit_statement(self, sql: str, parameters: tuple[object, ...] = ()) -> None:
        with self._transaction() as database:
            database.execute(sql, parameters)

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        database = self._database
        assert database is not None, "the ledger is open"
        database.execute("BEGIN IMMEDIATE")
        try:
            yield database
            database.execute("COMMIT")
        except BaseException:
            # After some errors, SQLite has already rolled back.
            with suppress(sqlite3.Error):
                database.execute("ROLLBACK")
            raise
        finally:
            # SQLite may have merged the WAL into the file.
            self._last_signature = stat_signature(self._path)

    def _close_connection(self) -> None:
        database = self._database
        self._database = None
        if database is not None:
            with suppress(sqlite3.Error):
                database.close()

    def _check_writable(self) -> None:
        self._check_unchanged()
        # `is_read_only` syncs, which makes ext4 on older kernels send a flush even to an idle disk.
        # Opening a file does not. Opening the ledger itself would release SQLite's locks.
        if not _can_open_for_writing(self._generation_path) and is_read_only(self._path.parent):
            raise self._read_only_error()
        usage = os.statvfs(self._path.parent)
        is_low = usage.f_bavail * usage.f_frsize < LOW_SPACE_BYTES
        if is_low and self._probe_disk_full():
            raise self._disk_full_error()
        if not self._is_abandoned and not self._generation_path.exists():
            # Somebody has deleted it, which would make the ledger stale after a crash.
            write_generation(self._generation_path, Generation(self._generation, closed=False))

    def _probe_disk_full(self) -> bool:
        """Return whether the disk or the user's quota is full, by allocating a temporary file."""
        probe_path = self._path.with_suffix(".trial")
        try:
            with open(probe_path, "wb", opener=open_private) as file:
                os.posix_fallocate(file.fileno(), 0, MIN_FREE_BYTES)
        except OSError as error:
            return error.errno in _NO_SPACE_ERRNOS
        finally:
            with suppress(OSError):
                probe_path.unlink()
        return False

    def _translate_errors(self, operation: Callable[[], T]) -> T:
        """Run `operation`, and convert its errors to `LedgerError`."""
        try:
            return operation()
        except sqlite3.Error as error:
            raise self._from_sqlite_error(error) from None
        except OSError as error:
            if error.errno in _NO_SPACE_ERRNOS:
                raise self._disk_full_error() from None
            raise self._unusable_error(describe_error(error)) from None

    def _from_sqlite_error(self, error: sqlite3.Error) -> LedgerError:
        # The low byte of an extended result code is the primary code.
        code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & 0xFF
        if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
            return self._locked_error()
        if code == sqlite3.SQLITE_FULL:
            return self._disk_full_error()
        # SQLite reports some writes to a full disk as I/O errors.
        if code == sqlite3.SQLITE_IOERR and self._probe_disk_full():
            return self._disk_full_error()
        if code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
            return self._corruption_error(str(error))
        return self._unusable_error(str(error))

    def _locked_error(self) -> LedgerError:
        return LedgerError(
            f"the ledger {self._path} is locked by another program",
            f"find it with `{format_command('fuser', self.location)}` and end it; "
            f"process {os.getpid()} is the arbitrator itself",
            needs_reopen=False,
        )

    def _read_only_error(self) -> LedgerError:
        return LedgerError(
            f"the ledger {self._path} cannot be written, because its file system is read-only",
            read_only_hint(self._path.parent),
        )

    def _disk_full_error(self) -> LedgerError:
        return LedgerError(
            f"the ledger {self._path} cannot be written, because its file system is full",
            "free up space, and do not restart the arbitrator first. "
            f"`{disk_usage_command(self._path.parent)}` shows how full the disk is",
            needs_reopen=False,
        )

    def _corruption_error(self, reason: str) -> LedgerError:
        return LedgerError(f"the ledger {self._path} is damaged ({reason})", self._move_away_hint())

    def _unusable_error(self, reason: str) -> LedgerError:
        with suppress(OSError):
            if is_read_only(self._path.parent):
                return self._read_only_error()
        message = f"the ledger {self._path} cannot be used ({reason})"
        return LedgerError(message, self._permissions_hint())

    def _move_away_hint(self) -> str:
        command = format_host_command(
            format_command("mv", self.location, f"{self.location}.broken")
        )
        return (
            f"begin a new one with `{command}`; each cluster with a missing node then waits once, "
            "with Proxmox VE until that node is back or you take over"
        )

    def _permissions_hint(self) -> str:
        directory = shlex.quote(str(self._path.parent))
        return (
            f"check that user {os.geteuid()}, group {os.getegid()}, can write to {directory} "
            "and the files in it"
        )


def _can_open_for_writing(path: Path) -> bool:
    try:
        os.close(os.open(path, os.O_WRONLY))
    except OSError:
        return False
    return True


def _has_same_holders(stored: ClusterRecord | None, current: ClusterRecord | None) -> bool:
    """Return whether a restart would wait for the same nodes, and find the same nodes stale."""
    if stored is None or current is None:
        return False
    stored_policy = stored.policy.to_policy()
    longest_policy = merge_longest_timeouts(stored_policy, current.policy.to_policy())
    return (
        stored.partition == current.partition
        and stored.unsynced >= current.unsynced
        and stored.unsynced | stored.unflushed >= current.unflushed
        and stored.algorithm is current.algorithm
        and stored_policy == longest_policy
        and len(stored.holders) == len(current.holders)
        and all(map(_is_same_holder, stored.holders, current.holders))
    )


def _is_same_holder(stored: HolderRecord, current: HolderRecord) -> bool:
    """Compare two holders, ignoring what changes when a lone node reboots.

    A restart also waits for a presumed holder, and allows for rings that it has not seen. A lone
    lease on record only makes it wait longer.
    """
    if current.lease is not None and stored.lease == current.lease.lone_lease:
        current = replace(current, lease=stored.lease)
    return stored == replace(current, presumed=stored.presumed, ring=stored.ring)


def _identify_memory_storage(directory: Path) -> str:
    """Return a suffix for the ledger's identity, which is empty if `directory` is on a disk.

    A file system in memory gets a new random ID at each boot, and keeps it when only the
    arbitrator restarts. Before Linux 5.13, the ID of a tmpfs is 0. The suffix then still differs
    from that of a ledger that was written to the disk below an overlay.
    """
    if detect_memory_storage(directory) is None:
        return ""
    return f"@{os.statvfs(directory).f_fsid:x}"


def _load_inode_version(database: sqlite3.Connection) -> InodeVersion | None:
    """Return the version that the file had when it was last opened, or None if that is unknown."""
    row = database.execute("SELECT inode FROM about ORDER BY rowid LIMIT 1 OFFSET 1").fetchone()
    if row and (match := _INODE_VERSION_RE.fullmatch(str(row[0]))):
        return InodeVersion(match[1], int(match[2]))
    return None


def _is_inode_reused(stored: InodeVersion | None, current: InodeVersion | None) -> bool:
    """Return whether the versions prove that these are two files. In doubt, they do not."""
    if stored is None or current is None:
        return False
    return stored.fs_type == current.fs_type and stored.number != current.number


def _read_pragma(database: sqlite3.Connection, name: str) -> int:
    return int(database.execute(f"PRAGMA {name}").fetchone()[0])


def _explain_empty_ledger(generation: Generation | None) -> str:
    if generation is None:
        return "no earlier votes are on record"
    # Backups contain no ledger, and a generation file with the number 0.
    if generation.number == 0:
        return "the arbitrator was restored from a backup, which has no votes"
    return "the ledger was removed or emptied"


def read_generation(path: Path) -> Generation | None:
    """Read a generation file. Return None if it is missing or malformed.

    Raises:
        OSError: If the file exists but cannot be read.
    """
    try:
        with path.open("rb") as file:
            match = _GENERATION_RE.fullmatch(file.read(64))
    except FileNotFoundError:
        return None
    if match is None:
        return None
    return Generation(int(match[1]), closed=match[2] == b"closed")


def write_generation(path: Path, generation: Generation) -> None:
    """Replace a generation file atomically, or raise OSError.

    This syncs the directory, which also makes the entry of a newly created ledger durable.
    """
    state = "closed" if generation.closed else "open"
    write_atomically(path, [f"{generation.number} {state}\n"])
