"""Tell the arbitrator's files from others by name, because a folder on a NAS may be shared."""

from __future__ import annotations

import re
from pathlib import PurePath

from thirdvote.core.settings import CONTROL_SOCKET, ENROLMENT_SOCKET, ETCD_DIRECTORY, GROUP_KEY_FILE

# Lists the files that other users could access, until the owner has dealt with them.
EXPOSED_FILE = "exposed"

# Anyone who can write to these sockets controls the arbitrator.
PRIVILEGED_SOCKETS = (CONTROL_SOCKET, ENROLMENT_SOCKET)

# The names of the arbitrator's files in its data directory, up to the first dot or hyphen.
_OWN_FILE_RE = re.compile(
    r"(lock|control|enroll|qnetd|pki|names|ledger|history|dashboard|notify|thirdvote|group|etcd"
    rf"|{EXPOSED_FILE}|\.new|before-restore)([.-]|$)"
)
_OWN_DIRECTORY_RE = re.compile(r"enroll|dashboard|etcd|pki([.-].*)?|before-restore-.*")

# File systems, NAS indexers and file managers create these entries in any directory.
_CLUTTER_RE = re.compile(r"lost\+found|@eaDir|\.@__thumb|\.DS_Store|\._.*|Thumbs\.db|desktop\.ini")

_KEY_RE = re.compile(r".*\.key|earlier-.*\.pem|ssh_host_.*_key")


def is_own_file(name: str) -> bool:
    """Return whether an entry of the data directory is the arbitrator's."""
    return _OWN_FILE_RE.match(name) is not None


def is_own_directory(name: str) -> bool:
    """Return whether the arbitrator keeps a subdirectory of this name in its data directory."""
    return _OWN_DIRECTORY_RE.fullmatch(name) is not None


def is_clutter(name: str) -> bool:
    """Return whether an entry says nothing about who uses its directory."""
    return _CLUTTER_RE.fullmatch(name) is not None


def is_secret(path: PurePath) -> bool:
    """Return whether a file, given relative to the data directory, holds a key or a password."""
    if not path.parent.name:
        return path.name == GROUP_KEY_FILE
    if path.parent.name in ("dashboard", ETCD_DIRECTORY):
        return path.name != "mqtt.id"
    return _KEY_RE.fullmatch(path.name) is not None
