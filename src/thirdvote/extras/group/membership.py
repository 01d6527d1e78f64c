"""The files in which an arbitrator keeps its local knowledge of its group.

A *group* is several arbitrators that share one vote through etcd. The files are in the data
directory:

    File         Contents                                    Accessed through
    group.json   its group, and whether it has left          `read`, `write`
    group.id     its ID within the group                     `load_or_create_id`
    etcd.seen    the highest etcd revision that it has seen  `HighestRevision`
    group.key    the group's secret key                      `GroupKey`
"""

from __future__ import annotations

import json
import os
import re
import secrets
import threading
from codecs import BOM_UTF8
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from thirdvote.certificates import files
from thirdvote.common.storage.private_file import open_private
from thirdvote.core.settings import ETCD_DIRECTORY, GROUP_FILE, GROUP_ID_FILE, GROUP_KEY_FILE
from thirdvote.core.settings.etcd_url import FILE_OPTIONS, parse_etcd_url, replace_file_paths
from thirdvote.core.settings.sources import ResolvedSettings
from thirdvote.errors import UserError
from thirdvote.extras.group.signing import Signer


@dataclass(frozen=True, slots=True)
class GroupMembership:
    """The contents of `group.json`. `leaving.py` explains the fields about leaving the group."""

    # The etcd URL. For an arbitrator that joined with a token, it is the default for `ledger`.
    ledger: str
    # The SHA-256 of that token, or None.
    token_hash: str | None = None
    # To vote alone, an arbitrator *closes* its group, so that no other member can be elected. This
    # is the term in which it did so, or 0. It is kept after rejoining, because a backup of etcd
    # could bring the closed group back.
    closed_term: int = 0
    # Whether this arbitrator votes alone, with an SQLite ledger.
    has_left: bool = False
    # The ID under which it closed the group. A restored backup has this file, but a new ID.
    closed_as: str = ""
    # Whether its next term may begin with unsigned values. See `unsigned.py`.
    may_read_unsigned: bool = False


def read(data: Path) -> GroupMembership | None:
    """Read `group.json`. Return None if it is missing, unreadable or invalid."""
    try:
        fields = json.loads((data / GROUP_FILE).read_bytes())
        return GroupMembership(
            ledger=_relocate_credentials(data, str(fields["ledger"])),
            token_hash=fields.get("joined"),
            closed_term=int(fields.get("left", 0)),
            has_left=fields.get("has_left") is True,
            closed_as=str(fields.get("closed_as", "")),
            # Only 0.1.0 and 0.2.0 omit "closed_as". `unsigned.revoke_if_signed` tells them apart.
            may_read_unsigned=fields.get("unsigned") is True or "closed_as" not in fields,
        )
    except (OSError, ValueError, KeyError, TypeError, AttributeError):
        return None


def _relocate_credentials(data: Path, ledger: str) -> str:
    """Replace missing credential files in the URL with their copies in the data directory.

    The URL has absolute paths, and the directory may have moved, for example in a restore.
    """
    try:
        url = parse_etcd_url(ledger)
    except ValueError:
        # The code that uses the URL reports the error.
        return ledger
    copies = {}
    for option in FILE_OPTIONS:
        path = getattr(url, option.replace("-", "_"))
        if path and not os.path.lexists(path):
            copy = str((data / ETCD_DIRECTORY / option).absolute())
            if os.path.lexists(copy):
                copies[option] = copy
    return replace_file_paths(ledger, copies)


def write(data: Path, membership: GroupMembership) -> None:
    """Write `group.json`, or raise `UserError`."""
    fields = {
        "ledger": membership.ledger,
        "joined": membership.token_hash,
        "left": membership.closed_term,
        "has_left": membership.has_left,
        "closed_as": membership.closed_as,
        "unsigned": membership.may_read_unsigned,
    }
    text = json.dumps(fields).encode() + b"\n"
    files.write(data / GROUP_FILE, text, files.KEY_MODE, "file about the group")


# The number of hexadecimal digits in an arbitrator's ID.
ID_LENGTH = 16


def load_or_create_id(data: Path) -> str:
    """Return this arbitrator's ID, creating it if necessary.

    The ID survives restarts unless it cannot be stored.
    """
    path = data / GROUP_ID_FILE
    with suppress(OSError, ValueError):
        stored_id = path.read_text(encoding="ascii").strip()
        if len(stored_id) == ID_LENGTH and int(stored_id, 16) > 0:
            return stored_id
    return create_id(data)


def create_id(data: Path) -> str:
    """Create a new ID and try to store it, replacing any earlier one."""
    arbitrator_id = secrets.token_hex(ID_LENGTH // 2)
    with suppress(UserError):
        files.write(
            data / GROUP_ID_FILE,
            f"{arbitrator_id}\n".encode(),
            files.KEY_MODE,
            "id of the arbitrator",
        )
    return arbitrator_id


REVISION_FILE = "etcd.seen"

_REVISION_PATTERN = re.compile(r"([0-9]{1,18})\n?")


class HighestRevision:
    """The highest etcd revision that this arbitrator has seen.

    etcd raises its revision with every write. If it reports a lower one than this, it has lost
    writes, as after a restore from a backup.

    This class is thread-safe. If its file cannot be written, the value is lost when the process
    exits.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        self.revision = 0
        with suppress(OSError):
            match = _REVISION_PATTERN.fullmatch(path.read_text(encoding="ascii", errors="replace"))
            self.revision = int(match[1]) if match else 0

    def record(self, revision: int) -> None:
        """Remember `revision` if it is the highest so far."""
        with self._lock:
            if revision <= self.revision:
                return
            self.revision = revision
            temporary = self._path.with_name(f"{self._path.name}.new")
            with suppress(OSError):
                descriptor = open_private(temporary, os.O_WRONLY | os.O_TRUNC)
                with os.fdopen(descriptor, "w", encoding="ascii") as file:
                    file.write(f"{revision}\n")
                temporary.replace(self._path)

    def reset(self, revision: int) -> None:
        """Start again from `revision`, once a restore of etcd has been dealt with."""
        with self._lock:
            self.revision = 0
        self.record(revision)


# The length of a group key in base64.
KEY_LENGTH = 44


class GroupKey:
    """The group key in a data directory, reloaded whenever its file is replaced.

    If the file is lost or corrupt, the previous key stays in use.
    """

    def __init__(self, data: Path) -> None:
        self._path = data / GROUP_KEY_FILE
        self._file_version: tuple[int, int] | None = None
        self._signer: Signer | None = None

    def get_signer(self) -> Signer | None:
        """Return the current signer, or None in a group without certificates and secrets."""
        with suppress(OSError):
            # This runs for every record that is written, so avoid the overhead of pathlib.
            stat = os.stat(self._path)  # noqa: PTH116
            file_version = (stat.st_ino, stat.st_mtime_ns)
            if file_version != self._file_version:
                keys = self._path.read_bytes().removeprefix(BOM_UTF8).split()
                if keys and len(keys[0]) == KEY_LENGTH:
                    self._signer = Signer(keys[0])
                self._file_version = file_version
        return self._signer


def with_stored_ledger(resolved: ResolvedSettings) -> ResolvedSettings:
    """Return the settings with the stored etcd URL, if this arbitrator joined with a token."""
    state = read(Path(resolved.settings.data))
    if state is None or state.token_hash is None:
        return resolved
    origins = {**resolved.origins, "ledger": f"file {resolved.settings.data}/{GROUP_FILE}"}
    return ResolvedSettings(replace(resolved.settings, ledger=state.ledger), origins)
