"""Decide the fate of unknown certificates when the CA is replaced because its key was stolen.

A certificate is *unknown* if a node has presented it, but there is no record of it being issued.
The thief may have signed it. Or it may be legitimate, if the inventory was restored from a backup
that predates it.

If the inventory is known to be complete, unknown certificates are forged and are revoked at once.
Otherwise they stay valid until an administrator decides, so that no cluster loses its vote on the
night of a theft. Failures are raised as `UserError`.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import datetime
from pathlib import Path

from thirdvote.certificates import inventory, paths, revocation, rollover
from thirdvote.certificates.inventory import IssuedCertificate
from thirdvote.certificates.revocation import RevocationTarget
from thirdvote.core.portable.quoting import quoted
from thirdvote.errors import UserError

# What the administrator types if none of the unknown certificates is legitimate.
NONE_ANSWER = "none"

_REVOCATION_REASON = "not signed here"


def list_undecided(pki: paths.PkiLayout, now: datetime) -> list[IssuedCertificate]:
    """Return the unknown certificates from previous CAs that are still accepted."""
    accepted = rollover.read_accepted_fingerprints(pki)
    if not accepted:
        return []
    return [entry for entry in _load_unknown(pki, now) if entry.fingerprint_sha256 in accepted]


def revoke_forged(data_dir: Path, now: datetime) -> list[IssuedCertificate]:
    """Revoke and return the current CA's unknown certificates, if they are certainly forged."""
    pki = paths.pki_layout(data_dir)
    if not inventory.is_complete(pki.path, rollover.read_ca_fingerprint(pki)):
        return []
    ca_name = rollover.read_ca_name(pki)
    forged = [entry for entry in _load_unknown(pki, now) if entry.authority == ca_name]
    if forged:
        revocation.revoke(data_dir, RevocationTarget(None, tuple(forged)), _REVOCATION_REASON, now)
    return forged


def apply_decision(
    data_dir: Path,
    legitimate: Collection[str],
    user: str,
    now: datetime,
    unknown: Sequence[IssuedCertificate] | None = None,
) -> list[IssuedCertificate]:
    """Keep the unknown certificates that `user` vouches for, and revoke and return the rest.

    Args:
        legitimate: Serial numbers, their prefixes, or names of clusters that have only unknown
            certificates. If an item is invalid, `UserError` is raised before anything changes.
        unknown: The certificates to decide on. The default is all usable unknown certificates.
    """
    pki = paths.pki_layout(data_dir)
    if unknown is None:
        unknown = _load_unknown(pki, now)
    usable = inventory.filter_usable(inventory.load(pki.path), now)
    recorded_clusters = {entry.cluster for entry in usable if not inventory.is_unknown(entry)}

    approved = []
    for name_or_serial in legitimate:
        if name_or_serial != NONE_ANSWER:
            approved += _select(unknown, name_or_serial, recorded_clusters)
    rejected = [entry for entry in unknown if entry not in approved]

    inventory.vouch(pki.path, [entry.serial_number for entry in approved], user)
    if rejected:
        target = RevocationTarget(None, tuple(rejected))
        revocation.revoke(data_dir, target, _REVOCATION_REASON, now)
    return rejected


def _select(
    unknown: Sequence[IssuedCertificate], name_or_serial: str, recorded_clusters: Collection[str]
) -> list[IssuedCertificate]:
    """Return the certificates that match a serial number prefix or a cluster name."""
    prefix = revocation.normalize_serial_number(name_or_serial)
    if len(prefix) >= revocation.MIN_SERIAL_PREFIX_LENGTH:
        matches = [entry for entry in unknown if entry.serial_number.startswith(prefix)]
        if matches:
            return matches

    matches = [entry for entry in unknown if entry.cluster == name_or_serial]
    if not matches:
        raise UserError(
            f"no certificate in question fits {quoted(name_or_serial)}",
            '`thirdvote ca list` shows them: they were "seen"',
        )
    # A thief can use the name of a real cluster, so that name alone must not approve anything.
    if name_or_serial in recorded_clusters:
        serials = ", ".join(
            entry.serial_number[: revocation.DISPLAYED_SERIAL_DIGITS] for entry in matches
        )
        raise UserError(
            f"{quoted(name_or_serial)} has certificates that are on record, "
            "and others that are not",
            f"give the numbers: {serials}",
        )
    return matches


def _load_unknown(pki: paths.PkiLayout, now: datetime) -> list[IssuedCertificate]:
    usable = inventory.filter_usable(inventory.load(pki.path), now)
    return [entry for entry in usable if inventory.is_unknown(entry)]
