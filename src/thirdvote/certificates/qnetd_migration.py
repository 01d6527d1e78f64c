"""Move certificates between corosync-qnetd's NSS database and our data directory.

The CA stays the same in both directions, so nodes need no changes. *Stock* refers to corosync-qnetd
and its tools. Failures are raised as `UserError`.
"""

from __future__ import annotations

import os
from dataclasses import astuple, dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from cryptography import x509

from thirdvote.certificates import (
    files,
    inventory,
    nss_read,
    paths,
    revocation_list,
    rollover,
    server_certificates,
    signing,
    stock,
    x509_utils,
)
from thirdvote.certificates.paths import PkiLayout
from thirdvote.certificates.rollover import (
    CA_CERTIFICATE_LABEL,
    CA_KEY_LABEL,
    SERVER_CERTIFICATE_LABEL,
    SERVER_KEY_LABEL,
)
from thirdvote.core.portable.quoting import format_command
from thirdvote.core.settings import TOKENS_FILE
from thirdvote.errors import UserError

# These files survive when the same CA is imported again, which is how the clusters that
# corosync-qnetd has enrolled in the meantime are added.
_PRESERVED_FILES = (inventory.FILE, revocation_list.FILE, revocation_list.BACKUP_FILE)


@dataclass(frozen=True, slots=True)
class ImportResult:
    """A summary of what `import_stock` did."""

    # The clusters whose certificates were added to the inventory.
    clusters: tuple[str, ...]
    # Whether a server certificate was created because the database had no usable one.
    created_server_certificate: bool
    # A message for each certificate file that could not be imported.
    skipped: tuple[str, ...]
    # The directory with a copy of the previous files, if there were any.
    backup: Path | None
    # The clusters with a certificate of the CA that was replaced.
    stranded_clusters: tuple[str, ...] = ()


class _ServerIdentity(NamedTuple):
    certificate: x509.Certificate
    key: x509_utils.SupportedPrivateKey


def import_stock(
    source: Path, data_dir: Path, force: bool = False, now: datetime | None = None
) -> ImportResult:
    """Copy the certificates of the NSS database at `source` into the data directory.

    The files are replaced atomically, so a failed import leaves the old ones in place. Replacing
    a different CA requires `force`.

    The old files of the PKI directory are copied to a backup directory and then deleted, except
    for `_PRESERVED_FILES` if the CA is the same. The enrolment tokens are always deleted.
    """
    nss_dir = _locate_database(source)
    now = now or datetime.now(UTC)
    database = nss_read.read(nss_dir)
    ca = signing.with_basic_constraints(stock.get_authority(database))
    hint = "create a new CA here, and connect all nodes again"
    x509_utils.check_not_expired(ca.certificate, nss_dir, "authority in", now, hint)
    server = _find_usable_server(database, ca.certificate, now)
    entries, skipped = _read_cluster_certificates(nss_dir, ca.certificate)

    pki = paths.pki_layout(data_dir)
    files.ensure_private_directory(pki.path)
    with files.locked(pki.path):
        old_files = [path for path in pki.path.iterdir() if path.is_file()]
        is_same_ca = _is_current_ca(pki, ca.certificate)
        if _has_own_certificates(pki, old_files) and not (force or is_same_ca):
            raise UserError(
                f"{pki.path} already has another certificate authority, "
                "which the nodes of the stock server do not know",
                "add --force if no node is connected there yet, "
                "or if you will connect all of them again. It makes a backup first",
            )
        stranded = _find_stranded(pki, entries, now) if old_files and not is_same_ca else ()
        with files.atomic_update(pki.path) as staging:
            staged = PkiLayout(staging / pki.path.name)
            inventory.add(pki.path if is_same_ca else staged.path, entries, now)
            _write_pem_files(staged, ca, server)
            # An empty staged file deletes its counterpart. `touch` leaves the new files intact.
            (staging / TOKENS_FILE).touch()
            for path in old_files:
                if not (is_same_ca and path.name in _PRESERVED_FILES):
                    (staged.path / path.name).touch()
            backup_dir = rollover.back_up(pki, now) if old_files else None

    # This creates the server certificate if none was imported.
    server_certificates.ensure(data_dir, now)
    return ImportResult(
        clusters=tuple(sorted({entry.cluster for entry in entries})),
        created_server_certificate=server is None,
        skipped=tuple(skipped),
        backup=backup_dir,
        stranded_clusters=stranded,
    )


def _has_own_certificates(pki: PkiLayout, old_files: list[Path]) -> bool:
    """Return whether `old_files` are more than the leftovers of running as corosync-qnetd."""
    # Under that name, the arbitrator keeps copies here if it cannot write to its database. An
    # earlier `ca revoke` may have added lists to them, which that arbitrator ignored.
    leftovers = set(astuple(paths.extracted_server_paths(pki.path)))
    if leftovers.intersection(old_files):
        leftovers.update(pki.path / name for name in _PRESERVED_FILES)
    return not leftovers.issuperset(old_files)


def _find_stranded(
    pki: PkiLayout, imported: list[inventory.IssuedCertificate], now: datetime
) -> tuple[str, ...]:
    """Return the clusters with a usable certificate that is not among the imported ones."""
    # Names prove nothing: corosync-qnetd still has a certificate for a cluster that has left it.
    kept = {entry.fingerprint_sha256 for entry in imported}
    usable = inventory.filter_usable(inventory.load_or_empty(pki.path), now)
    return tuple(sorted({old.cluster for old in usable if old.fingerprint_sha256 not in kept}))


def _locate_database(source: Path) -> Path:
    """Return the database's directory, given that directory, a file in it, or an ancestor.

    Users of a corosync-qnetd container may have kept /etc/corosync, /etc/corosync/qnetd, or just
    the database.
    """
    candidates = [source]
    # Append nssdb, qnetd/nssdb and corosync/qnetd/nssdb.
    for depth in (1, 2, 3):
        candidates.append(source.joinpath(*paths.STOCK_DIRECTORY.parts[-depth:]))
    # `Path.is_file` would raise in a directory that we may not search.
    if os.path.isfile(source):  # noqa: PTH113
        candidates.append(source.parent)

    for candidate in candidates:
        if nss_read.exists(candidate):
            return candidate
    raise UserError(
        f"there is no certificate database in {source}",
        f"copy {paths.STOCK_DIRECTORY} from the host of corosync-qnetd, and name the copy",
    )


def _find_usable_server(
    database: nss_read.Database, ca_certificate: x509.Certificate, now: datetime
) -> _ServerIdentity | None:
    """Return the server's certificate and key, unless they are missing, foreign or expired."""
    entry, key = database.find(paths.SERVER_NICKNAME) or (None, None)
    if entry is None or key is None:
        return None
    if not x509_utils.is_issued_by(entry.certificate, ca_certificate):
        return None
    if x509_utils.valid_until(entry.certificate) <= now:
        return None
    return _ServerIdentity(entry.certificate, key)


def _read_cluster_certificates(
    nss_dir: Path, ca_certificate: x509.Certificate
) -> tuple[list[inventory.IssuedCertificate], list[str]]:
    """Return inventory entries for the clusters' certificates, and a message per skipped file."""
    entries = []
    skipped = []
    for path in sorted(nss_dir.glob("cluster-*.crt")):
        try:
            certificate = _read_der_or_pem(path)
        except UserError as error:
            skipped.append(str(error))
            continue
        if x509_utils.is_issued_by(certificate, ca_certificate):
            cluster = x509_utils.common_name(certificate.subject)
            entries.append(
                x509_utils.to_inventory_entry(
                    certificate, cluster, "imported", requester="", signed_at=None
                )
            )
        else:
            skipped.append(f"{path} was signed by another certificate authority")
    return entries, skipped


def _read_der_or_pem(path: Path) -> x509.Certificate:
    content = files.read_pem_or_der(path, "certificate of a cluster")
    try:
        if content.lstrip().startswith(b"-----"):
            return x509.load_pem_x509_certificate(content)
        # This is the format that the stock tool writes.
        return x509.load_der_x509_certificate(content)
    except (ValueError, x509.InvalidVersion):
        raise UserError(f"{path} is not a certificate, or it is damaged") from None


def _is_current_ca(pki: PkiLayout, certificate: x509.Certificate) -> bool:
    """Compare a CA with the current one by name and key, which is how nodes identify it."""
    if not files.exists(pki.ca_certificate):
        return False
    current = x509_utils.read_certificate(pki.ca_certificate, CA_CERTIFICATE_LABEL)
    if current.subject != certificate.subject:
        return False
    return x509_utils.public_key_der(current) == x509_utils.public_key_der(certificate)


def _write_pem_files(pki: PkiLayout, ca: signing.Authority, server: _ServerIdentity | None) -> None:
    rollover.write_key(pki.ca_key, ca.key, CA_KEY_LABEL)
    rollover.write_certificates(pki.ca_certificate, [ca.certificate], CA_CERTIFICATE_LABEL)
    if server is not None:
        rollover.write_key(pki.server_key, server.key, SERVER_KEY_LABEL)
        rollover.write_certificates(
            pki.server_certificate, [server.certificate], SERVER_CERTIFICATE_LABEL
        )


def export_stock(
    data_dir: Path, nss_dir: Path, report: stock.Report, now: datetime | None = None
) -> int:
    """Create an NSS database for corosync-qnetd from the certificates in the data directory.

    Returns:
        The number of revoked certificates that corosync-qnetd will accept again, since it does not
        read our revocation list.
    """
    now = now or datetime.now(UTC)
    pki = paths.pki_layout(data_dir)
    if nss_read.exists(nss_dir):
        raise UserError(
            f"there is a certificate database in {nss_dir} already",
            f"move it away: {format_command('mv', nss_dir, f'{nss_dir}.before')}",
        )
    if rollover.is_in_progress(pki):
        raise UserError(
            "a new certificate authority is taking over, which the stock server does not support",
            "finish that first: thirdvote ca renew --finish",
        )

    ca = server_certificates.load_authority(data_dir)
    certificate = x509_utils.read_certificate(pki.server_certificate, SERVER_CERTIFICATE_LABEL)
    key = x509_utils.read_key(pki.server_key, SERVER_KEY_LABEL)
    hint = f"renew it: {format_command('thirdvote', 'ca', 'renew', '--data', data_dir)}"
    x509_utils.check_not_expired(
        certificate, pki.server_certificate, SERVER_CERTIFICATE_LABEL, now, hint
    )

    stock.write(
        nss_dir,
        stock.GROUP_WRITABLE_MODES,
        stock.build_server_entries(ca, certificate, key),
        # Unix time in minutes is higher than any serial number that the stock tool has counted to.
        serial_number=int(now.timestamp()) // 60,
        progress_message="Importing existing CA",
        report=report,
    )
    issued = inventory.load(pki.path)
    return sum(1 for entry in issued if entry.revoked_at is not None and entry.valid_until > now)
