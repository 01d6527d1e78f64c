"""Remember the files that list targets, so that a failure of their disk can still be notified."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from thirdvote.certificates import files
from thirdvote.errors import UserError


class _LastRead(NamedTuple):
    text: str
    # The device and inode of the file's directory, or None if it could not be examined.
    directory: tuple[int, int] | None


_last_reads: dict[Path, _LastRead] = {}


def read_or_recall(path: Path, read: Callable[[], str], errors: list[UserError]) -> str:
    """Return the result of `read`. If that fails, append the error and return the previous text.

    `read` may return "" for a file that is missing or inaccessible. That removes the targets only
    if the file was deleted from its directory, because an unmounted disk has no files either.

    Raises:
        UserError: If `read` raises it, and this process has no previous text.
    """
    previous = _last_reads.get(path, _LastRead("", None))
    try:
        current = _LastRead(read(), _identify(path.parent))
        is_missing = bool(previous.text) and not current.text and not files.exists(path)
        if is_missing and (current.directory is None or current.directory != previous.directory):
            raise UserError(f"{path} has disappeared", "check that its disk is mounted")
    except UserError as error:
        if not previous.text:
            raise
        errors.append(UserError(f"{error}, so the URLs that it had before are used", error.hint))
        return previous.text
    _last_reads[path] = current
    return current.text


def _identify(directory: Path) -> tuple[int, int] | None:
    try:
        status = directory.stat()
    except OSError:
        return None
    return status.st_dev, status.st_ino
