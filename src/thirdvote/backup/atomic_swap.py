"""Replace files in the data directory: all or none, even after a crash or a power failure.

The new files are staged in `.exchange/new`. Before the first file moves, the plan is written to a
journal, `.exchange/moves`, which is deleted after the last move. If the next start finds the
journal, it rolls everything back. Each file is in exactly one location at any time, so a rollback
can safely be interrupted too.

Call `begin`, write the new files to the directory that it returns, and call `commit`. Finally, call
`roll_back` even after a success, because it also removes `.exchange`. The replaced files are not
deleted: `commit` moves them to a *backup directory* inside the data directory.

The caller must hold the lock on the data directory. To change certificates while the arbitrator is
running, use `files.atomic_update` instead.
"""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from pathlib import Path
from typing import TypedDict

from thirdvote.common.storage.private_file import (
    copy_owner,
    fsync_path,
    make_unique_directory,
    write_atomically,
)
from thirdvote.common.system.deployment import format_repair_command
from thirdvote.errors import UserError, describe_error

WORK_DIRECTORY = ".exchange"
_STAGING_DIRECTORY = "new"
_JOURNAL_FILE = "moves"


class _Journal(TypedDict):
    """The JSON in the journal file."""

    # The names of the staged files and directories.
    new: list[str]
    # The name of the backup directory, or None if there are no old files.
    aside: str | None


def begin(data_dir: Path) -> Path:
    """Create and return an empty staging directory for the new files. May raise `OSError`."""
    staging = data_dir / WORK_DIRECTORY / _STAGING_DIRECTORY
    staging.mkdir(mode=0o700, parents=True)
    return staging


def commit(data_dir: Path, old_paths: Sequence[Path], backup_prefix: str) -> Path | None:
    """Move `old_paths` to a new backup directory, and the staged files into the data directory.

    If this raises `OSError`, call `roll_back`.

    Returns:
        The backup directory, whose name starts with `backup_prefix`, or None if `old_paths` is
        empty.
    """
    work_dir = data_dir / WORK_DIRECTORY
    staging = work_dir / _STAGING_DIRECTORY
    new_names = sorted(path.name for path in staging.iterdir())
    backup_dir = make_unique_directory(data_dir / backup_prefix) if old_paths else None
    journal: _Journal = {"new": new_names, "aside": backup_dir.name if backup_dir else None}
    write_atomically(work_dir / _JOURNAL_FILE, [json.dumps(journal)])
    # The user who runs the arbitrator may have to roll back, even if root started the swap.
    for path in (work_dir, *work_dir.rglob("*")):
        copy_owner(path, data_dir)

    if backup_dir:
        for path in old_paths:
            path.rename(backup_dir / path.name)
        fsync_path(backup_dir)
    for name in new_names:
        (staging / name).rename(data_dir / name)
    fsync_path(data_dir)

    (work_dir / _JOURNAL_FILE).unlink()
    fsync_path(work_dir)
    return backup_dir


def is_unfinished(data_dir: Path) -> bool:
    """Return whether a swap is incomplete, so that old and new files may be mixed."""
    return (data_dir / WORK_DIRECTORY / _JOURNAL_FILE).exists()


def roll_back(data_dir: Path) -> bool:
    """Undo an interrupted swap, if there is one, and remove the work directory.

    Returns whether there was a swap to undo.

    Raises:
        UserError: If the old files cannot be moved back.
    """
    work_dir = data_dir / WORK_DIRECTORY
    if not work_dir.exists():
        return False
    # Imported late because the arbitrator calls this at startup, and usually returns above.
    import shutil

    was_interrupted = is_unfinished(data_dir)
    if was_interrupted:
        try:
            journal = json.loads((work_dir / _JOURNAL_FILE).read_text(encoding="utf-8"))
            _undo_moves(data_dir, journal)
        except (OSError, ValueError) as error:
            command = format_repair_command(data_dir, "rm", "-r", work_dir)
            raise UserError(
                f"new files were being moved to {data_dir}, "
                f"and the old files cannot be moved back: {describe_error(error)}",
                f"move them back by hand, from the latest folder before-… there; then: {command}",
            ) from None
    shutil.rmtree(work_dir, ignore_errors=True)
    return was_interrupted


def _undo_moves(data_dir: Path, journal: _Journal) -> None:
    staging = data_dir / WORK_DIRECTORY / _STAGING_DIRECTORY
    for name in journal["new"]:
        was_moved = not os.path.lexists(staging / name)
        if was_moved:
            (data_dir / name).rename(staging / name)

    backup_dir = data_dir / journal["aside"] if journal["aside"] else None
    if backup_dir and backup_dir.exists():
        for path in list(backup_dir.iterdir()):
            path.rename(data_dir / path.name)
        backup_dir.rmdir()
    fsync_path(data_dir)
    (data_dir / WORK_DIRECTORY / _JOURNAL_FILE).unlink()
