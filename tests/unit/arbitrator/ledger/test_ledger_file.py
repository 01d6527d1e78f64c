"""Tests for `LedgerFile` in every state it can have at startup, on real file systems.

`WEB` and `DB` are cluster names. `make_record(1, 2)` is a record in which nodes 1 and 2 have the
vote, and `create_ledger_file` writes a complete ledger with that record for `WEB`.

tests/properties/test_ledger.py writes arbitrary batches of records, and
tests/e2e/test_ledger_kill.py kills the process at arbitrary moments.
"""

import errno
import os
import shutil
import sqlite3
import stat
import subprocess
import sys
from contextlib import closing, contextmanager
from dataclasses import asdict, replace
from unittest.mock import Mock

import pytest

from tests.support.rights import needs_loop_device, needs_mount
from tests.support.samples.ledgers import (
    DB,
    WEB,
    create_ledger_file,
    fill_file_system,
    make_record,
    mount_image,
    mount_tmpfs,
    remount,
    run_and_crash,
)
from thirdvote.arbitrator.ledger import file as ledger_file
from thirdvote.arbitrator.ledger.file import (
    MIGRATIONS,
    Generation,
    LedgerError,
    LedgerFile,
    LedgerLoadResult,
    read_generation,
    record_from_row,
    record_to_row,
    write_generation,
)
from thirdvote.backup.archive import LOST_LEDGER_GENERATION
from thirdvote.common.system.inode_version import InodeVersion
from thirdvote.core.voting.interface import ClusterRecord, HolderRecord, RecordedPolicy
from thirdvote.types import Algorithm, ClusterName, Lease, NodeId

# The value of `PRAGMA synchronous` in FULL mode.
SYNCHRONOUS_FULL = 2

COPIED_REASON = "the ledger is a copy or was restored, so its latest records may be missing"
STILL_INCOMPLETE_REASON = "earlier votes were missing at an earlier start"
OUTDATED_REASON = (
    "the ledger is older than the one of the last start, so its latest records may be missing"
)


@pytest.fixture
def path(tmp_path):
    return tmp_path / "ledger.db"


@contextmanager
def open_ledger(path):
    ledger = LedgerFile(path)
    result = ledger.open()
    try:
        yield ledger, result
    finally:
        ledger.close()


def load(path):
    with open_ledger(path) as (_, result):
        return result


def replace_with_copy(path):
    """Give the file a new inode, as restoring it from a backup does."""
    original = path.rename(path.with_suffix(".old"))
    shutil.copy(original, path)


def test_records_survive_restart_and_kill(path):
    with open_ledger(path) as (ledger, result):
        assert result == LedgerLoadResult(
            {}, incomplete_reason="no earlier votes are on record", is_first_start=True
        )

        ledger.write({WEB: make_record(1, 2), DB: make_record(3)})
        ledger.write({WEB: make_record(2), DB: None})
        assert ledger.record_count == 1
        assert {stat.S_IMODE(file.stat().st_mode) for file in path.parent.iterdir()} == {0o600}
        ledger.mark_complete()
    assert load(path) == LedgerLoadResult({WEB: make_record(2)})

    run_and_crash(path, "ledger.write({DB: make_record(4)})")
    assert load(path) == LedgerLoadResult({WEB: make_record(2), DB: make_record(4)})


def test_writes_are_fully_synchronous(path):
    """SQLite's other modes lose the latest records in a power cut, which no test can cause."""
    with open_ledger(path) as (ledger, _):
        assert ledger._database.execute("PRAGMA synchronous").fetchone() == (SYNCHRONOUS_FULL,)


def test_kill_between_generation_updates_is_harmless(path):
    """The generation is stored both in the database and in a separate file."""
    create_ledger_file(path)
    before = read_generation(path.with_suffix(".generation"))
    run_and_crash(path, "pass")
    write_generation(path.with_suffix(".generation"), before)
    assert load(path).incomplete_reason == ""


@pytest.mark.parametrize(("lead", "is_stale"), [(-1, True), (0, False), (1, False), (2, True)])
def test_database_may_only_be_one_generation_ahead(path, lead, is_stale):
    create_ledger_file(path)
    number = read_generation(path.with_suffix(".generation")).number
    write_generation(path.with_suffix(".generation"), Generation(number - lead, closed=True))

    assert load(path).is_stale is is_stale


def test_ledger_stays_incomplete_until_marked_complete(path):
    path.touch()
    assert load(path).is_first_start
    with open_ledger(path) as (ledger, result):
        assert result == LedgerLoadResult(
            {}, incomplete_reason=STILL_INCOMPLETE_REASON, already_reported=True
        )
        ledger.mark_complete()
    assert load(path).incomplete_reason == ""


def test_removed_ledger_is_still_incomplete_next_start(path):
    create_ledger_file(path)
    path.unlink()
    assert load(path).incomplete_reason == "the ledger was removed or emptied"
    assert load(path) == LedgerLoadResult(
        {}, incomplete_reason=STILL_INCOMPLETE_REASON, already_reported=True
    )


def test_failed_close_is_treated_like_a_kill(path):
    create_ledger_file(path)
    ledger = LedgerFile(path)
    ledger.open()
    ledger.write({DB: make_record(4)})
    with closing(sqlite3.connect(path, isolation_level=None)) as other:
        other.execute("BEGIN")
        # An active reader prevents the removal of the write-ahead log.
        other.execute("SELECT * FROM cluster").fetchall()
        ledger.close()

    assert read_generation(path.with_suffix(".generation")) == Generation(4, closed=False)
    assert load(path).records == {WEB: make_record(1, 2), DB: make_record(4)}


def test_has_records_tells_a_used_ledger_from_a_new_one(path):
    load(path)
    assert not ledger_file.has_records(path)

    create_ledger_file(path)
    assert ledger_file.has_records(path)


def test_removed_ledger_is_detected(path):
    create_ledger_file(path)
    path.unlink()
    assert load(path) == LedgerLoadResult({}, incomplete_reason="the ledger was removed or emptied")


def test_restored_backup_is_incomplete(path):
    path.with_suffix(".generation").write_bytes(LOST_LEDGER_GENERATION)
    assert load(path) == LedgerLoadResult(
        {}, incomplete_reason="the arbitrator was restored from a backup, which has no votes"
    )


def test_copied_ledger_is_loaded_as_stale(path, monkeypatch):
    # Only a ledger on a disk counts as moved, but /tmp may be in memory.
    monkeypatch.setattr(ledger_file, "detect_memory_storage", lambda directory: None)
    create_ledger_file(path)
    replace_with_copy(path)
    assert load(path) == LedgerLoadResult(
        {WEB: make_record(1, 2)}, incomplete_reason=COPIED_REASON, is_stale=True, is_moved=True
    )


def fake_inode_version(monkeypatch, version):
    monkeypatch.setattr(ledger_file, "read_inode_version", lambda path: version)


@pytest.mark.parametrize(
    ("before", "after", "is_stale"),
    [
        (InodeVersion("ext4", 1), InodeVersion("ext4", 2), True),
        (InodeVersion("ext4", 0), InodeVersion("ext4", 2**32 - 1), True),
        (InodeVersion("ext4", 2**32 - 1), InodeVersion("ext4", 0), True),
        (InodeVersion("ext4", 1), InodeVersion("ext4", 1), False),
        (InodeVersion("ext4", 1), InodeVersion("btrfs", 2), False),
        (None, InodeVersion("ext4", 1), False),
        (InodeVersion("ext4", 1), None, False),
    ],
)
def test_inode_version_reveals_a_reused_number(path, monkeypatch, before, after, is_stale):
    fake_inode_version(monkeypatch, before)
    create_ledger_file(path)
    fake_inode_version(monkeypatch, after)

    assert fail_to_open(path).is_stale is is_stale
    assert load(path).is_stale is is_stale
    assert not load(path).is_stale


@pytest.mark.parametrize("was_killed", [False, True])
def test_reused_inode_is_treated_like_any_other_copy(path, monkeypatch, was_killed):
    """A move to a new disk often yields the old number too."""
    monkeypatch.setattr(ledger_file, "detect_memory_storage", lambda directory: None)
    fake_inode_version(monkeypatch, InodeVersion("ext4", 1))
    create_ledger_file(path)
    if was_killed:
        generation = read_generation(path.with_suffix(".generation"))
        write_generation(path.with_suffix(".generation"), replace(generation, closed=False))
    fake_inode_version(monkeypatch, InodeVersion("ext4", 2))

    assert load(path) == LedgerLoadResult(
        {WEB: make_record(1, 2)}, COPIED_REASON, is_stale=True, is_moved=not was_killed
    )


def test_version_is_compared_if_the_file_is_read_only(path, monkeypatch):
    fake_inode_version(monkeypatch, InodeVersion("ext4", 1))
    create_ledger_file(path)
    fake_inode_version(monkeypatch, InodeVersion("ext4", 2))
    error = OSError(errno.EROFS, "Read-only file system")
    monkeypatch.setattr(ledger_file, "open_private", Mock(side_effect=error))

    with pytest.raises(LedgerError) as caught:
        LedgerFile(path).open()

    assert caught.value.recovered.is_stale


def test_open_ledger_keeps_its_posix_lock(path):
    """Closing any descriptor of the file would release the lock."""
    program = "import fcntl as f, sys; f.lockf(open(sys.argv[1], 'r+'), f.LOCK_EX | f.LOCK_NB)"
    with open_ledger(path):
        result = subprocess.run([sys.executable, "-c", program, path], capture_output=True)

    assert b"BlockingIOError" in result.stderr


def test_copy_stays_stale_after_a_kill_during_the_start(path):
    """Storing the new identity before the records are flagged would make them look current."""
    create_ledger_file(path)
    replace_with_copy(path)
    killed = LedgerFile(path)
    killed._replace_records = Mock(side_effect=SystemExit)
    with pytest.raises(SystemExit):
        killed.open()

    # A kill leaves the WAL behind. Closing the connection first would remove it, which alone makes
    # the ledger stale.
    try:
        assert load(path).incomplete_reason == COPIED_REASON
    finally:
        killed._close_connection()


def mark_stale_as_earlier_releases_did(path):
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        database.execute("UPDATE about SET doubtful = 1")


@pytest.mark.parametrize("damage", [replace_with_copy, mark_stale_as_earlier_releases_did])
def test_record_stays_stale_until_it_is_rewritten(path, damage):
    create_ledger_file(path)
    damage(path)
    with open_ledger(path) as (ledger, result):
        assert result.is_stale
        ledger.write({DB: make_record(4)})

    records = {WEB: replace(make_record(1, 2), is_stale=True), DB: make_record(4)}
    with open_ledger(path) as (ledger, result):
        assert result == LedgerLoadResult(records, STILL_INCOMPLETE_REASON, already_reported=True)
        ledger.mark_complete()
    assert load(path) == LedgerLoadResult(records)


def test_rolled_back_ledger_is_loaded_as_stale(path):
    create_ledger_file(path)
    old_bytes = path.read_bytes()
    with open_ledger(path) as (ledger, _):
        ledger.write({WEB: make_record(7)})
    path.write_bytes(old_bytes)
    assert load(path) == LedgerLoadResult(
        {WEB: make_record(1, 2)}, incomplete_reason=OUTDATED_REASON, is_stale=True
    )

    path.with_suffix(".generation").unlink()
    assert "or ledger.generation was removed" in load(path).incomplete_reason


def test_second_rollback_is_detected_too(path):
    """If the first rollback reused generations, the second copy would look current."""
    copies = []
    for _ in range(2):
        create_ledger_file(path)
        copies.append(path.read_bytes())

    for copy in copies:
        path.write_bytes(copy)
        assert load(path).is_stale


def test_live_backup_from_finished_run_is_outdated(path):
    create_ledger_file(path)
    with open_ledger(path) as (ledger, _):
        copy = path.with_suffix(".copy")
        with closing(sqlite3.connect(path)) as source, closing(sqlite3.connect(copy)) as target:
            source.backup(target)
        ledger.write({WEB: make_record(7)})
    path.write_bytes(copy.read_bytes())

    assert load(path).incomplete_reason == OUTDATED_REASON


def test_rollback_while_open_is_detected(path):
    """The restored file is from the same run, but lacks its last grants."""
    ledger = LedgerFile(path)
    ledger.open()
    ledger.mark_complete()
    ledger.close()
    ledger.open()
    old_bytes = path.read_bytes()
    ledger.write({WEB: make_record(1)})
    path.write_bytes(old_bytes)
    ledger.close()

    assert load(path).incomplete_reason


@pytest.mark.parametrize(
    ("name", "change"),
    [("ledger.db-wal", replace_with_copy), ("ledger.db", lambda path: os.utime(path, (0, 0)))],
    ids=["log replaced", "file modified"],
)
def test_write_fails_after_an_outside_change(path, name, change):
    """SQLite would report success, although the next start may not find the record."""
    with open_ledger(path) as (ledger, _):
        change(path.with_name(name))

        with pytest.raises(LedgerError, match="was removed, replaced or changed"):
            ledger.write({WEB: make_record(1)})


def test_missing_wal_is_detected(path):
    create_ledger_file(path)
    run_and_crash(path, "ledger.write({DB: make_record(4)})")
    path.with_name("ledger.db-wal").unlink()
    # The reason depends on whether SQLite had already checkpointed the new generation.
    assert load(path).incomplete_reason

    run_and_crash(
        path, "ledger.mark_complete(); ledger._database.execute('PRAGMA wal_checkpoint(TRUNCATE)')"
    )
    path.with_name("ledger.db-wal").unlink()
    reason = load(path).incomplete_reason
    assert reason == "the ledger's log (-wal) was removed, and the latest records with it"


def fail_to_open(path):
    """Fail before the first write, and return what could be read. SQLite then merges the log."""
    ledger = LedgerFile(path)
    ledger._configure = Mock(side_effect=OSError(errno.ENOSPC, "No space left on device"))
    with pytest.raises(LedgerError) as caught:
        ledger.open()
    return caught.value.recovered


@pytest.mark.parametrize("is_wal_removed", [False, True])
def test_failed_open_tells_a_merged_wal_from_a_removed_one(path, is_wal_removed):
    create_ledger_file(path)
    run_and_crash(path, "ledger._database.execute('PRAGMA wal_checkpoint')")
    if is_wal_removed:
        path.with_name("ledger.db-wal").unlink()

    assert fail_to_open(path).is_stale is is_wal_removed
    assert load(path).is_stale is is_wal_removed


def test_failed_open_does_not_make_a_live_copy_look_moved(path, monkeypatch):
    """The arbitrator may have granted more votes after the copy was made."""
    monkeypatch.setattr(ledger_file, "detect_memory_storage", lambda directory: None)
    create_ledger_file(path)
    run_and_crash(path, "pass")
    replace_with_copy(path)

    assert not fail_to_open(path).is_moved
    assert not load(path).is_moved


def test_wal_of_another_ledger_is_ignored(path):
    create_ledger_file(path)
    run_and_crash(path, "ledger.write({DB: make_record(4)})")
    path.rename(path.with_suffix(".broken"))
    assert path.with_name("ledger.db-wal").exists()

    with open_ledger(path) as (ledger, result):
        assert result == LedgerLoadResult({}, incomplete_reason="the ledger was removed or emptied")
        ledger.write({WEB: make_record(5)})
    assert load(path).records == {WEB: make_record(5)}


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"a text" * 1_000, "file is not a database"),
        (bytes(8_192), "file is not a database"),
        (b"x", "too short"),
    ],
    ids=["text", "zeros", "one byte"],
)
def test_non_database_file_is_not_modified(path, content, reason):
    path.write_bytes(content)
    with pytest.raises(LedgerError) as caught:
        LedgerFile(path).open()
    assert path.read_bytes() == content
    assert caught.value.recovered is None
    assert str(caught.value).startswith(f"the ledger {path} is damaged ({reason}")
    assert f"`mv {path} {path}.broken`" in caught.value.hint


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("UPDATE cluster SET holders = 'node 1'", "is damaged (a record that cannot be read: "),
        (f"PRAGMA user_version = {len(MIGRATIONS) + 1}", "a later version of thirdvote"),
        ("PRAGMA user_version = 7", "(schema 7, known up to 5)"),
        ("PRAGMA application_id = 7", "is a database of another program"),
    ],
)
def test_foreign_changes_make_open_fail(path, change, message):
    create_ledger_file(path)
    with closing(sqlite3.connect(path)) as database:
        database.execute(change)
        database.commit()
    with pytest.raises(LedgerError) as caught:
        LedgerFile(path).open()
    assert message in str(caught.value)


@pytest.mark.parametrize("offset", [100, -4_096], ids=["first page", "last page"])
def test_corrupt_page_is_detected_at_startup(path, offset):
    create_ledger_file(path)
    content = bytearray(path.read_bytes())
    start = offset % len(content)
    content[start : start + 64] = b"\xa5" * 64
    path.write_bytes(content)
    with pytest.raises(LedgerError, match="is damaged"):
        LedgerFile(path).open()


def test_undecodable_schema_counts_as_damage(path):
    create_ledger_file(path)
    path.write_bytes(path.read_bytes().replace(b"CREATE TABLE", b"CREATE T\xc1BLE"))
    with pytest.raises(LedgerError, match="is damaged"):
        LedgerFile(path).open()


@pytest.fixture
def other_program(path, monkeypatch):
    """Create the ledger, and yield a second connection to its database."""
    monkeypatch.setattr(ledger_file, "BUSY_TIMEOUT_S", 0.01)
    create_ledger_file(path)
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        yield database


def test_locked_ledger_can_be_read(path, other_program):
    other_program.execute("BEGIN IMMEDIATE")

    with pytest.raises(LedgerError, match=f"{path} is locked by another program") as caught:
        LedgerFile(path).open()

    assert caught.value.recovered == LedgerLoadResult({WEB: make_record(1, 2)})


def test_other_writer_blocks_writes_but_reader_does_not(path, other_program):
    with open_ledger(path) as (ledger, _):
        other_program.execute("BEGIN IMMEDIATE")
        with pytest.raises(LedgerError, match="is locked by another program") as caught:
            ledger.write({WEB: None})
        own_process = f"process {os.getpid()} is the arbitrator itself"
        assert caught.value.needs_reopen is False
        assert caught.value.hint == f"find it with `fuser {path}` and end it; {own_process}"

        other_program.execute("ROLLBACK")
        other_program.execute("BEGIN")
        other_program.execute("SELECT * FROM cluster").fetchall()
        ledger.write({DB: make_record(4)})
    other_program.close()

    assert load(path).records == {WEB: make_record(1, 2), DB: make_record(4)}


def test_directory_in_place_of_ledger_is_explained(path):
    path.mkdir()

    with pytest.raises(LedgerError, match=r"cannot be used \(is a directory\)"):
        LedgerFile(path).open()


def test_missing_directory_is_explained(tmp_path):
    with pytest.raises(
        LedgerError, match=r"cannot be used \(no such file or directory\)"
    ) as caught:
        LedgerFile(tmp_path / "none" / "ledger.db").open()

    assert "can write to" in caught.value.hint
    assert "--data" not in caught.value.hint


def write_until_it_fails(ledger):
    """Return the number of successful writes, and the error that ended them."""
    for number in range(10_000):
        try:
            ledger.write({ClusterName(b"%d" % number): make_record(1)})
        except LedgerError as error:
            return number, error
    raise AssertionError("the file system never filled up")


@needs_mount
def test_full_file_system_loses_no_record(tmp_path):
    directory = tmp_path / "full"
    with mount_tmpfs(directory), open_ledger(directory / "ledger.db") as (ledger, _):
        (directory / "other").write_bytes(b"x" * 90_000)
        write_count, error = write_until_it_fails(ledger)
        assert 0 < write_count < 10_000
        assert str(error) == (
            f"the ledger {directory}/ledger.db cannot be written, because its file system is full"
        )
        assert error.hint == (
            "free up space, and do not restart the arbitrator first. "
            f"`df -h {directory}` shows how full the disk is"
        )
        with pytest.raises(LedgerError, match="is full"):
            ledger.mark_complete()

        (directory / "other").unlink()
        ledger.close()
        reopened = ledger.open()
        assert set(reopened.records) >= {ClusterName(b"%d" % index) for index in range(write_count)}
        ledger.write({WEB: make_record(1)})


@needs_mount
def test_full_file_system_is_detected_before_a_write(tmp_path):
    """This holds even while the write-ahead log still has space for a record."""
    directory = tmp_path / "full"
    with mount_tmpfs(directory), open_ledger(directory / "ledger.db") as (ledger, _):
        ledger.check_writable()
        fill_file_system(directory / "other")
        for operation in (ledger.check_writable, ledger.mark_complete):
            with pytest.raises(LedgerError, match="its file system is full"):
                operation()
        (directory / "other").unlink()
        ledger.mark_complete()

        assert sorted(path.name for path in directory.iterdir()) == [
            "ledger.db",
            "ledger.db-shm",
            "ledger.db-wal",
            "ledger.generation",
        ]


@needs_loop_device
def test_aborted_file_system_is_detected_as_read_only(tmp_path):
    """The kernel still reports such a file system as writable."""
    directory = tmp_path / "disk"
    with (
        mount_image(directory, "ext4", 16 << 20),
        open_ledger(directory / "ledger.db") as (ledger, _),
    ):
        ledger.check_writable()
        remount(directory, "abort")

        with pytest.raises(LedgerError, match="its file system is read-only"):
            ledger.check_writable()
        with pytest.raises(LedgerError, match="its file system is read-only"):
            ledger.write({WEB: make_record(1)})


@needs_mount
@pytest.mark.parametrize("killed", [False, True])
def test_ledger_on_full_file_system_can_be_read(tmp_path, killed):
    directory = tmp_path / "full"
    with mount_tmpfs(directory):
        create_ledger_file(directory / "ledger.db")
        if killed:
            run_and_crash(directory / "ledger.db", "ledger.write({WEB: make_record(3)})")
        fill_file_system(directory / "other")
        with pytest.raises(LedgerError, match="its file system is full") as caught:
            LedgerFile(directory / "ledger.db").open()

        latest_record = make_record(3) if killed else make_record(1, 2)
        assert caught.value.recovered == LedgerLoadResult({WEB: latest_record})

        (directory / "other").unlink()
        assert load(directory / "ledger.db").records == caught.value.recovered.records


@needs_mount
def test_ledger_on_read_only_file_system_can_be_read(tmp_path):
    directory = tmp_path / "ro"
    with mount_tmpfs(directory):
        create_ledger_file(directory / "ledger.db")
        remount(directory, "ro")
        with pytest.raises(LedgerError, match=r"its file system is read-only") as caught:
            LedgerFile(directory / "ledger.db").open()
        assert caught.value.recovered == LedgerLoadResult({WEB: make_record(1, 2)})

        remount(directory, "rw")
        assert load(directory / "ledger.db") == LedgerLoadResult({WEB: make_record(1, 2)})


LEASE = Lease(lease_ms=1_000, timeout_ms=500, sync_timeout_ms=1_000)
LONE = make_record(1, ring=9)


def with_holder(**changes):
    return replace(LONE, holders=(replace(LONE.holders[0], **changes),))


@pytest.mark.parametrize(
    ("stored", "deferred", "is_abandoned"),
    [
        (LONE, [with_holder(presumed=True), with_holder(ring=13)], False),
        (LONE, [None], False),
        (with_holder(lease=LEASE.lone_lease), [with_holder(lease=LEASE)], False),
        (with_holder(lease=LEASE), [with_holder(lease=LEASE.lone_lease)], True),
        (LONE, [with_holder(lease=LEASE)], True),
        (LONE, [with_holder(heartbeat_ms=9_000)], True),
        (LONE, [with_holder(unattended=True)], True),
        (LONE, [replace(LONE, holders=make_record(1, 2).holders)], True),
        (LONE, [replace(LONE, partition=frozenset({1, 2}))], True),
        (LONE, [replace(LONE, algorithm=Algorithm.TWO_NODE_LMS)], True),
        (make_record(1, 2), [replace(make_record(1, 2), holders=make_record(1, 3).holders)], True),
        (LONE, [replace(LONE, policy=RecordedPolicy(sync_timeout_ms=60_000))], True),
        (LONE, [replace(LONE, policy=RecordedPolicy(sync_timeout_ms=5_000))], False),
        (None, [LONE], True),
        # The failed deletion may have reached the disk.
        (LONE, [None, LONE], True),
    ],
)
def test_ledger_is_abandoned_only_if_it_would_mislead(path, stored, deferred, is_abandoned):
    create_ledger_file(path)
    with open_ledger(path) as (ledger, _):
        ledger.write({WEB: stored})
        for record in deferred:
            assert ledger.defer({WEB: record, DB: None})

    assert load(path).is_stale is is_abandoned


@pytest.mark.parametrize("call", ["unlink", "fsync"])
def test_nothing_is_deferred_without_a_durable_mark(path, monkeypatch, call):
    """On a copy-on-write file system, even a deletion can need space."""

    def fail(*arguments, **keywords):
        raise OSError(errno.ENOSPC, "No space left on device")

    with open_ledger(path) as (ledger, _), monkeypatch.context() as patch:
        patch.setattr(os, call, fail)
        assert not ledger.defer({WEB: LONE})
        assert not ledger.defer({WEB: LONE})


@pytest.mark.parametrize("is_replaced", [False, True])
def test_ledger_is_abandoned_in_a_renamed_directory(tmp_path, is_replaced):
    data = tmp_path / "data"
    data.mkdir()
    create_ledger_file(data / "ledger.db")
    with open_ledger(data / "ledger.db") as (ledger, _):
        data.rename(tmp_path / "elsewhere")
        with pytest.raises(LedgerError):
            ledger.write({WEB: LONE})
        if is_replaced:
            data.mkdir()
            ledger.open()
        else:
            assert ledger.defer({WEB: LONE})

    assert load(tmp_path / "elsewhere" / "ledger.db").is_stale


def test_health_check_does_not_flush_an_idle_disk(path, monkeypatch):
    with open_ledger(path) as (ledger, _):
        synced = []
        monkeypatch.setattr(os, "fsync", synced.append)
        ledger.check_writable()
        assert synced == []


def test_health_check_restores_generation_unless_abandoned(path):
    generation_path = path.with_suffix(".generation")
    with open_ledger(path) as (ledger, _):
        generation_path.unlink()
        ledger.check_writable()
        assert read_generation(generation_path) == Generation(1, closed=False)

        ledger.defer({WEB: LONE})
        ledger.check_writable()
        assert not generation_path.exists()

        ledger.write({WEB: LONE})
        assert read_generation(generation_path) == Generation(1, closed=False)


def test_deleted_record_does_not_cover_a_later_grant(path):
    with open_ledger(path) as (ledger, _):
        ledger.write({WEB: LONE})
        ledger.write({WEB: None})
        assert ledger.defer({WEB: LONE})

    assert load(path).is_stale


@pytest.mark.parametrize("field", ["unsynced", "unflushed"])
def test_record_does_not_cover_a_node_that_has_returned(path, field):
    create_ledger_file(path)
    with open_ledger(path) as (ledger, _):
        assert ledger.defer({WEB: replace(make_record(1, 2), **{field: frozenset({2})})})

    assert load(path).is_stale


def test_abandoned_ledger_is_trusted_again_after_a_write(path):
    create_ledger_file(path)
    with open_ledger(path) as (ledger, _):
        ledger.defer({WEB: LONE})
        ledger.write({WEB: LONE})

    assert load(path) == LedgerLoadResult({WEB: LONE})


def test_unreadable_ledger_is_not_abandoned(path):
    create_ledger_file(path)
    path.write_bytes(b"x")
    ledger = LedgerFile(path)
    with pytest.raises(LedgerError):
        ledger.open()

    assert not ledger.defer({WEB: LONE})
    assert path.with_suffix(".generation").exists()


@needs_mount
def test_lone_node_can_reboot_on_a_read_only_disk(tmp_path):
    path = tmp_path / "ro" / "ledger.db"
    with mount_tmpfs(path.parent):
        with open_ledger(path) as (ledger, _):
            ledger.write({WEB: LONE})
        remount(path.parent, "ro")
        ledger = LedgerFile(path)
        with pytest.raises(LedgerError) as caught:
            ledger.open()

        assert caught.value.recovered.records[WEB] == LONE
        assert ledger.defer({WEB: with_holder(ring=13)})
        assert not ledger.defer({WEB: make_record(2)})


@needs_mount
def test_ledger_in_memory_is_stale_after_a_reboot(tmp_path):
    """An overlay brings back the file from the disk below it, with the same inode."""
    path = tmp_path / "memory" / "ledger.db"
    with mount_tmpfs(path.parent):
        create_ledger_file(path)
        with closing(sqlite3.connect(path, isolation_level=None)) as database:
            database.execute("UPDATE about SET inode = ?", (path.stat().st_ino,))

        result = load(path)

    assert result.is_stale
    assert not result.is_moved


def test_schema_migration_is_atomic(path, monkeypatch):
    """The ledger of the first release is tested in tests/compat."""
    monkeypatch.setattr(ledger_file, "MIGRATIONS", MIGRATIONS[:2])
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        for statement in (
            *MIGRATIONS[0],
            f"PRAGMA application_id = {ledger_file.APPLICATION_ID}",
            "PRAGMA user_version = 2",
        ):
            database.execute(statement)
        database.execute("INSERT INTO cluster VALUES (x'776562', 1, '[1]', '[[1, 8000, false]]')")

    # The second statement of this migration fails, so the first must be rolled back.
    failing_migration = ("DROP TABLE cluster", "DROP TABLE nowhere")
    monkeypatch.setattr(ledger_file, "MIGRATIONS", (*MIGRATIONS, failing_migration))
    with pytest.raises(LedgerError, match=r"cannot be used \(no such table: nowhere\)"):
        LedgerFile(path).open()

    monkeypatch.setattr(ledger_file, "MIGRATIONS", MIGRATIONS)
    (record,) = load(path).records.values()
    assert record.holders == (HolderRecord(NodeId(1), heartbeat_ms=8_000),)
    assert record.nodes == 0


COLUMNS = ("name", "algorithm", "partition", "holders", "nodes", "certificates", "times")
NAME = ClusterName(b"a\x00\xff\"'")
HOLDERS = (
    HolderRecord(NodeId(1), heartbeat_ms=8_000, unattended=True),
    HolderRecord(
        NodeId(2),
        heartbeat_ms=1_000,
        lease=Lease(lease_ms=1_000, timeout_ms=500, sync_timeout_ms=1_000, token_ms=2_300),
    ),
)
RECORD = ClusterRecord(
    Algorithm.LMS,
    partition=frozenset({NodeId(2), NodeId(1)}),
    holders=HOLDERS,
    nodes=3,
    certificates=(b"\x0a\xff",),
    strangers=(b"s",),
)


def to_columns(record):
    return dict(zip(COLUMNS, record_to_row(NAME, record), strict=True))


def assert_round_trip(record):
    assert record_from_row(record_to_row(NAME, record)) == (NAME, record)


def test_row_is_human_readable():
    assert to_columns(RECORD) == {
        "name": NAME,
        "algorithm": 3,
        "partition": "[1, 2]",
        "holders": "[[1, 8000, true, false], [2, 1000, false, false, [1000, 500, 1000, 2300]]]",
        "nodes": 3,
        "certificates": '[["0aff"], ["73"]]',
        "times": "null",
    }
    assert_round_trip(RECORD)


def test_row_stores_previous_timeouts_and_algorithms():
    policy = RecordedPolicy(sync_timeout_ms=60_000, token_ms=10_000, wait_for_all=True)
    record = replace(
        RECORD,
        holders=(HOLDERS[0], replace(HOLDERS[1], algorithm=Algorithm.TWO_NODE_LMS)),
        policy=policy,
    )
    policy_json = (
        '{"timeout": null, "sync_timeout": 60000, "token": 10000, "wait_for_all": true, '
        '"algorithms": {"2": 2}}'
    )

    assert to_columns(record)["times"] == policy_json
    assert_round_trip(record)


def test_row_stores_every_field_of_recorded_policy():
    changed = {
        name: True if isinstance(default, bool) else 12_345
        for name, default in asdict(RecordedPolicy()).items()
    }
    policy = RecordedPolicy(**changed)

    assert RecordedPolicy.from_policy(policy.to_policy()) == policy
    assert_round_trip(replace(RECORD, policy=policy))


def test_row_stores_reported_token_timeout():
    record = replace(RECORD, policy=RecordedPolicy(told_token_ms=5_000))
    assert_round_trip(record)


def test_row_stores_nodes_with_stale_configuration():
    """Older versions can read the row, and ignore these nodes."""
    record = replace(RECORD, old_copies=frozenset({NodeId(3)}))
    assert '"old_copies": [3]' in to_columns(record)["times"]
    assert_round_trip(record)


@pytest.mark.parametrize(
    "fields", [{"rejoined": frozenset({NodeId(3)})}, {"may_run_twice": True}, {"is_stale": True}]
)
def test_row_stores_warnings(fields):
    assert_round_trip(replace(RECORD, **fields))


@pytest.mark.parametrize(
    "fields", [{"presumed": True}, {"ring": 1 << 40}, {"lease": LEASE, "ring": 12}]
)
def test_row_stores_details_of_a_holder(fields):
    assert_round_trip(with_holder(**fields))


def test_row_stores_takeover_mark():
    marked = replace(RECORD, old_copies=frozenset({NodeId(3)}), is_marked=True)
    assert_round_trip(marked)


@pytest.mark.parametrize(
    ("column", "value"),
    [
        ("name", "text"),
        ("algorithm", 9),
        ("algorithm", "3"),
        ("partition", "[1"),
        ("partition", "1"),
        ("partition", '["1"]'),
        ("partition", "[-1]"),
        ("partition", "[true]"),
        ("partition", "[4294967296]"),
        ("holders", "[[1]]"),
        ("holders", "[[1, 8000]]"),
        ("holders", "[[1, 8000, 1]]"),
        ("holders", "[1]"),
        ("holders", "[[1, 8000, false, false, [1000, 500]]]"),
        ("partition", None),
        pytest.param("partition", "[" * 100_000, id="deep nesting"),
        ("nodes", None),
        ("nodes", -1),
        ("certificates", '[["a1", "xy"], []]'),
        ("certificates", "[[1], []]"),
        ("certificates", None),
        ("certificates", "[[], [], []]"),
        ("times", None),
        ("times", "[1]"),
        ("times", "{"),
        ("times", '{"timeout": 1}'),
    ],
)
def test_invalid_row_raises_value_error(column, value):
    row = [b"c", 3, "[1]", "[]", 2, "[[], []]", "null"]
    record_from_row(tuple(row))  # The row is valid so far.

    row[COLUMNS.index(column)] = value
    with pytest.raises(ValueError):
        record_from_row(tuple(row))


@pytest.mark.parametrize(
    "content",
    [b"", b"5", b"5 ajar\n", b"-1 open\n", b"\xff\x00", b"1" * 1_000 + b" open\n", b"5 open\nmore"],
    ids=["empty", "no state", "bad state", "negative", "binary", "too long", "extra line"],
)
def test_invalid_generation_file_reads_as_none(tmp_path, content):
    (tmp_path / "g").write_bytes(content)
    assert read_generation(tmp_path / "g") is None


def test_generation_write_syncs_file_and_directory(tmp_path, monkeypatch):
    synced_paths = []

    def record_fsync(descriptor):
        synced_paths.append(os.readlink(f"/proc/self/fd/{descriptor}"))  # noqa: PTH115

    monkeypatch.setattr(os, "fsync", record_fsync)

    write_generation(tmp_path / "g", Generation(1, closed=False))

    assert synced_paths == [str(tmp_path / ".new-g"), str(tmp_path)]


def test_failed_generation_write_keeps_old_value(tmp_path, monkeypatch):
    def raise_disk_full(descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    write_generation(tmp_path / "g", Generation(1, closed=False))
    monkeypatch.setattr(os, "fsync", raise_disk_full)

    with pytest.raises(OSError, match="No space"):
        write_generation(tmp_path / "g", Generation(2, closed=False))

    assert read_generation(tmp_path / "g") == Generation(1, closed=False)
