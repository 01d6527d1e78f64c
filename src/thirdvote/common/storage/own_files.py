"""Tell the arbitrator's files from others by name, because a folder on a NAS may be shared."""

from __future__ import annotations

import os
import re
from pathlib import Path, PurePath

from thirdvote.core.settings import (
    CONTROL_SOCKET,
    ENROLMENT_SOCKET,
    ETCD_DIRECTORY,
    GROUP_KEY_FILE,
    Settings,
)

# Lists the files that other users could access, until the owner has dealt with them.
EXPOSED_FILE = "exposed"

# Anyone who can write to these sockets controls the arbitrator.
PRIVILEGED_SOCKETS = (CONTROL_SOCKET, ENROLMENT_SOCKET)

# The subdirectories that hold the current keys and passwords.
SECRET_DIRECTORIES = ("pki", "enroll", "dashboard", ETCD_DIRECTORY)

# What the manual or Home Assistant adds to the data directory, and whether it must be unreadable.
_OWNER_FILES = {
    "thirdvote.toml": False,
    # This export keeps its modes, because corosync-qnetd needs them.
    "nssdb": False,
    "notify": True,
    "mqtt-password": True,
    "options.json": True,
    "home-assistant-broker.json": True,
}

# The names in the data directory. A prefix would also match other people's files, like names.txt.
_OWN_FILE_RE = re.compile(
    rf"lock|{EXPOSED_FILE}|\.new-.*|\.exchange|(control|enroll|qnetd)\.sock"
    r"|((ledger|history|dashboard|notify)\.db|ledger\.(generation|trial)|names\.jsonl|etcd\.seen"
    r"|dashboard\.(origin|zone|lock)|notify\.(json|lock)|enroll-tokens\.json"
    r"|group\.(key|json|files|id|settings))([.-].*)?"
)
_OWN_DIRECTORY_RE = re.compile(
    r"(pki|enroll|dashboard|etcd)(-\d{8}-.*)?"
    r"|(pki|before-restore|before-group|older-from-etcd)-\d.*|pki\.expired"
)

# File systems, NAS indexers and file managers create these entries in any directory.
_CLUTTER_RE = re.compile(r"lost\+found|@eaDir|\.@__thumb|\.DS_Store|\._.*|Thumbs\.db|desktop\.ini")

_KEY_RE = re.compile(r".*\.key|earlier-.*\.pem|ssh_host_.*_key")


def is_own_file(name: str) -> bool:
    """Return whether an entry of the data directory is the arbitrator's."""
    return name in _OWNER_FILES or bool(_OWN_FILE_RE.fullmatch(name)) or is_own_directory(name)


def find_owner_files(settings: Settings) -> dict[str, bool]:
    """Return the files that the owner supplies, and whether each holds a password or a key.

    The names are relative to the data directory. `ca renew --all` replaces none of these files.
    """
    public = [settings.dashboard_certificate, settings.mqtt_ca_file]
    public.append(os.environ.get("THIRDVOTE_CONFIG", ""))
    private = [settings.notify_file, settings.mqtt_password_file, settings.dashboard_key]
    private += [settings.enroll_password_file, settings.dashboard_password_file]
    if settings.uses_etcd:
        # A single arbitrator starts faster without this module.
        from thirdvote.core.settings.etcd_url import parse_etcd_url

        url = parse_etcd_url(settings.ledger)
        public += [url.ca, url.cert]
        private += [url.password_file, url.key]

    files = dict(_OWNER_FILES)
    for data in (settings.data, os.path.realpath(settings.data)):
        for path in filter(None, public + private):
            parts = Path(os.path.relpath(path, data)).parts
            if parts and parts[0] != os.pardir and not is_own_directory(parts[0]):
                files["/".join(parts)] = path in private
    return files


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
    if not is_own_directory(path.parts[0]):
        return False
    if path.parent.name in ("dashboard", ETCD_DIRECTORY):
        return path.name not in ("mqtt.id", "had-password") and path.suffix != ".crt"
    return _KEY_RE.fullmatch(path.name) is not None
