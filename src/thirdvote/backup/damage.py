"""Find the files that were already damaged when a backup was made, and repair what is possible.

A backup copies a damaged file as it is, so that a failing disk does not prevent saving the keys.
The manifest's hashes cannot reveal such damage.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from datetime import datetime
from itertools import count
from pathlib import Path

from cryptography import x509

from thirdvote.backup.archive import HISTORY_FILES
from thirdvote.certificates import (
    inventory,
    paths,
    revocation,
    revocation_list,
    rollover,
    server_certificates,
    x509_utils,
)
from thirdvote.certificates.paths import PkiLayout
from thirdvote.common.storage.database import BROKEN_SUFFIX, open_sqlite, quarantine, sqlite_uri
from thirdvote.core.portable.quoting import format_command
from thirdvote.errors import UserError

_PRINT_CA_COMMAND = format_command(
    "certutil", "-L", "-a", "-d", paths.NODE_DATABASE, "-n", paths.AUTHORITY_NICKNAME
)
# The nodes' copy of an imported CA may lack the basic constraints that the import has added.
_CA_CERTIFICATE_HINT = (
    "copy it from another backup. Unless the CA was imported from corosync-qnetd, you can also "
    f"use the output of `{_PRINT_CA_COMMAND}` on a node that uses the current CA"
)
_FINGERPRINTS_HINT = (
    "copy it from another backup, or run `thirdvote ca renew --finish --force` and reconnect the "
    "clusters that still use an earlier CA"
)
_SERVER_HINT = "copy it from another backup, together with the other ca.* and server.* files"

# A header line, and one SHA-256 fingerprint on each further line.
_FINGERPRINTS_RE = re.compile(rb"#[ -~]*\n(?:[0-9A-F:]{95}\n)*")


def check_restorable(data_dir: Path) -> None:
    """Raise `UserError` if no arbitrator could start from a backup of this directory."""
    for path, hint in _find_fatal_damage(paths.pki_layout(data_dir)):
        raise UserError(
            f"no arbitrator can start from this backup, because {path} is damaged or missing. "
            "The other files were saved",
            f"{hint}. Then make another backup",
        )


def _find_fatal_damage(pki: PkiLayout) -> Iterator[tuple[Path, str]]:
    """Yield the files that keep the arbitrator from starting and cannot be repaired, with hints."""
    if not server_certificates.list_existing_files(pki):
        return
    if not succeeds(read_ca_certificate, pki):
        yield pki.ca_certificate, _CA_CERTIFICATE_HINT
    elif not succeeds(rollover.read_authority, pki) and (damaged := _find_damaged_server(pki)):
        yield damaged, _SERVER_HINT
    if not succeeds(rollover.read_accepted_fingerprints, pki):
        yield pki.accepted_fingerprints, _FINGERPRINTS_HINT


def _find_damaged_server(pki: PkiLayout) -> Path | None:
    """Return the server's key or certificate if it is unusable."""
    if succeeds(server_certificates.read_server, pki):
        return None
    is_key_intact = succeeds(x509_utils.read_key, pki.server_key, rollover.SERVER_KEY_LABEL)
    return pki.server_certificate if is_key_intact else pki.server_key


def read_ca_certificate(pki: PkiLayout) -> x509.Certificate:
    """Read the CA certificate, or raise `UserError` if it is damaged, even in a single byte."""
    label = rollover.CA_CERTIFICATE_LABEL
    ca = x509_utils.read_certificate(pki.ca_certificate, label)
    is_proven = x509_utils.is_issued_by(ca, ca)
    # An imported CA need not be self-signed, and a damaged signature of its own does no harm.
    if not is_proven:
        try:
            server = x509_utils.read_certificate(pki.server_certificate, label)
            is_proven = x509_utils.is_issued_by(server, ca)
        except UserError:
            is_proven = True
    if not is_proven or not x509_utils.is_authority(ca):
        raise UserError(f"the {label}, {pki.ca_certificate}, is damaged", _CA_CERTIFICATE_HINT)
    return ca


def repair(staging: Path, now: datetime) -> dict[str, str]:
    """Repair an unpacked backup. Return what each damaged file means for the owner, by its name."""
    pki = paths.pki_layout(staging)
    damage = dict(_check_histories(staging))
    if pki.path.is_dir():
        # The revocation list is rebuilt from the inventory, so the inventory comes first.
        damage.update(_repair_inventory(pki))
        damage.update(_repair_revocations(pki, now))
        damage.update(_repair_keys(pki))
        damage.update(_repair_rollover(pki))
        for path, hint in _find_fatal_damage(pki):
            damage[path] = f"the arbitrator cannot start until you {hint}"
    return {str(path.relative_to(staging)): effect for path, effect in damage.items()}


def succeeds(read: Callable[..., object], *arguments: object) -> bool:
    """Return whether a function that reads and validates files runs without a `UserError`."""
    try:
        read(*arguments)
    except UserError:
        return False
    return True


def _check_histories(staging: Path) -> Iterator[tuple[Path, str]]:
    for path in map(staging.joinpath, HISTORY_FILES):
        if path.exists() and not _is_intact_database(path):
            yield path, "its history may be lost"


def _is_intact_database(path: Path) -> bool:
    # With "immutable", SQLite creates no files next to the database.
    uri = f"{sqlite_uri(path)}&immutable=1"
    with suppress(sqlite3.Error), closing(open_sqlite(uri, uri=True)) as database:
        (result,) = database.execute("PRAGMA integrity_check(1)").fetchone()
        return result == "ok" and path.stat().st_size > 0
    return False


def _repair_inventory(pki: PkiLayout) -> Iterator[tuple[Path, str]]:
    path = inventory.database_path(pki.path)
    if path.exists() and not (_is_intact_database(path) and succeeds(inventory.load_raw, pki.path)):
        quarantine(path)
        yield (
            path,
            "`thirdvote ca list` may lack certificates until their nodes connect. "
            "The list of revoked certificates is a separate file",
        )


def _repair_revocations(pki: PkiLayout, now: datetime) -> Iterator[tuple[Path, str]]:
    spare = pki.path / revocation_list.BACKUP_FILE
    path = pki.path / revocation_list.FILE
    if spare.exists() and not _is_valid_list(spare.read_bytes()):
        yield spare, f"it is only a second copy of {paths.PKI_DIRECTORY}/{path.name}"

    before = path.read_bytes() if path.exists() else None
    # A list that was cut off may still be valid, so only its other records can reveal the loss.
    # If the repair fails, the restore reports the list as unreadable.
    if not succeeds(revocation.repair_list, pki.path, now):
        return
    if path.exists() and (not before or path.read_bytes() != before):
        yield (
            path,
            "revocations were recovered from the other records, as far as possible. "
            "Check them with `thirdvote ca list --all`",
        )


def _is_valid_list(content: bytes) -> bool:
    with suppress(ValueError):
        revocation_list.parse(content.decode("utf-8-sig"))
        return content.endswith(b"\n")
    return False


def _repair_keys(pki: PkiLayout) -> Iterator[tuple[Path, str]]:
    if not succeeds(read_ca_certificate, pki):
        return

    can_sign = succeeds(rollover.read_authority, pki)
    if pki.ca_key.exists() and not can_sign:
        yield (
            pki.ca_key,
            "no cluster can be connected until you copy it from another backup, "
            "or replace the CA: thirdvote ca renew --authority",
        )
    if can_sign and pki.server_certificate.exists() and (damaged := _find_damaged_server(pki)):
        damaged.unlink(missing_ok=True)
        pki.server_certificate.unlink(missing_ok=True)
        yield damaged, "the next start makes another one, which the nodes accept as well"


def _repair_rollover(pki: PkiLayout) -> Iterator[tuple[Path, str]]:
    accepted = pki.accepted_fingerprints
    if accepted.exists() and not _FINGERPRINTS_RE.fullmatch(accepted.read_bytes()):
        yield accepted, "clusters that still use an earlier CA may have to be reconnected"

    effect = (
        f"the files of this earlier CA now end in {BROKEN_SUFFIX}. "
        "Clusters that still use this CA cannot get the vote until you reconnect them"
    )
    intact_count = 0
    for number in count(1):
        ca = pki.previous_ca(number)
        server = pki.previous_server(number)
        existing = [path for path in (ca, server) if path.exists()]
        if not existing:
            return
        damaged = [
            path for path in (ca, server) if not succeeds(x509_utils.read_certificate, path, "")
        ]
        if not succeeds(x509_utils.read_key, server, ""):
            damaged.append(server)
        if damaged:
            # The arbitrator would not start otherwise, even for the clusters of the other CAs.
            for path in existing:
                quarantine(path)
            yield from ((path, effect) for path in damaged)
        else:
            # The arbitrator ignores the CAs after a gap in the numbers.
            intact_count += 1
            ca.rename(pki.previous_ca(intact_count))
            server.rename(pki.previous_server(intact_count))
