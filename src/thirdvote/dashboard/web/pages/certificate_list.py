"""Compute the rows and the headline of the Certificates page."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import NamedTuple

from thirdvote.api.shapes import Certificate, Ending, Health, Offer, Refused
from thirdvote.certificates.inventory import IssuedCertificate
from thirdvote.core.model.node_names import format_count, format_node
from thirdvote.core.settings import EXPIRY_WARNING_DAYS
from thirdvote.dashboard.names import truncate
from thirdvote.dashboard.web.pages.text import MAX_HEADLINE_NAME_LENGTH
from thirdvote.types import ClusterName, format_cluster_name

CERTIFICATES_PER_PAGE = 200


@dataclass(frozen=True, slots=True)
class CertificateRow:
    """A row of the certificate list."""

    # None for the arbitrator's own certificates.
    cluster: str | None
    subject: str
    serial_number: str
    valid_until: str
    days_left: int
    fingerprint: str
    # The display names of the nodes that use the certificate.
    nodes: tuple[str, ...] = ()
    # Whether a cluster or the arbitrator depends on it. Otherwise, its expiry does not matter.
    is_needed: bool = False
    # Why the arbitrator rejects it, apart from its expiry, or "".
    rejection: str = ""
    revoked_because: str = ""
    to_do: str = ""
    offer: Offer | None = None

    @property
    def is_valid(self) -> bool:
        return not self.rejection and self.days_left >= 0

    @property
    def health(self) -> Health:
        if not self.is_needed or self.days_left >= EXPIRY_WARNING_DAYS:
            return Health.GOOD
        return Health.BAD if self.days_left < 0 else Health.ODD

    @property
    def time_left(self) -> str:
        if self.rejection:
            return self.rejection
        if self.days_left < 0:
            return "expired"
        if self.days_left < 1_000:
            return f"{format_count(self.days_left, 'day')} left"
        return f"{self.days_left // 365} years left"


def certificate_rows(
    in_use: Sequence[Certificate],
    warnings: Iterable[Ending],
    now: datetime,
    issued: Iterable[IssuedCertificate] = (),
    listed_clusters: Container[str] = (),
) -> tuple[CertificateRow, ...]:
    """Return one row per certificate: the first to expire first, and the useless ones last.

    Args:
        in_use: The certificates of the arbitrator and of each connected node.
        issued: The CA's inventory. It may lack a certificate that is in use, as after a restore.
    """
    rows = _build_rows_in_use(in_use, now)
    authorities = {row.subject for row in rows.values() if row.cluster is None}
    for entry in issued:
        row = _build_inventory_row(entry, authorities, now)
        # `in_use` is cached, so it may still have a node that a revocation has disconnected.
        if entry.revoked_at is not None or (row.cluster, row.fingerprint) not in rows:
            rows[row.cluster, row.fingerprint] = row

    # The nodes of an offline cluster will probably come back with its newest certificate.
    by_expiry = sorted(rows.values(), key=lambda row: (row.valid_until, row.cluster or ""))
    newest = {row.cluster: row for row in by_expiry if not row.rejection}
    connected = {certificate.cluster for certificate in in_use}
    hints = defaultdict[str | None, list[str]](list)
    offers = {}
    for warning in warnings:
        if warning.offer is not None:
            hints[warning.cluster].append(f"{warning.what}: {warning.offer.button_hint}")
            offers[warning.cluster] = warning.offer
        elif warning.until is not None:
            hints[warning.cluster].append(warning.text)

    completed = []
    for row in by_expiry:
        is_offline = row.cluster in listed_clusters and row.cluster not in connected
        is_needed = row.is_needed or (is_offline and newest.get(row.cluster) is row)
        is_due = is_needed and row.days_left < EXPIRY_WARNING_DAYS
        to_do = " ".join(hints[row.cluster]) if is_due else ""
        offer = offers.get(row.cluster)
        completed.append(replace(row, is_needed=is_needed, to_do=to_do, offer=offer))
    return tuple(sorted(completed, key=lambda row: not (row.is_needed or row.is_valid)))


def _build_rows_in_use(
    certificates: Iterable[Certificate], now: datetime
) -> dict[tuple[str | None, str], CertificateRow]:
    """Return the rows by cluster and fingerprint. The nodes of a cluster usually share one."""
    groups = defaultdict[tuple[str | None, str], list[Certificate]](list)
    for certificate in certificates:
        groups[certificate.cluster, certificate.fingerprint_sha256].append(certificate)
    return {key: _build_row_in_use(copies, now) for key, copies in groups.items()}


def _build_row_in_use(copies: Sequence[Certificate], now: datetime) -> CertificateRow:
    first = copies[0]
    names = {
        certificate.node: certificate.node_name or ""
        for certificate in copies
        if certificate.node is not None
    }
    return CertificateRow(
        first.cluster,
        first.subject,
        first.serial_number,
        first.valid_until,
        (datetime.fromisoformat(first.valid_until) - now).days,
        first.fingerprint_sha256,
        nodes=tuple(format_node(node, names) for node in sorted(names)),
        is_needed=True,
    )


def _build_inventory_row(
    entry: IssuedCertificate, authorities: Collection[str], now: datetime
) -> CertificateRow:
    """Return a row. `authorities` is empty if the trusted ones are unknown, as without TLS."""
    rejection = ""
    if entry.revoked_at is not None:
        rejection = "revoked"
    elif authorities and entry.authority not in authorities:
        rejection = "from an old CA"
    return CertificateRow(
        format_cluster_name(ClusterName(entry.cluster.encode())),
        entry.subject,
        entry.serial_number,
        entry.valid_until.isoformat(),
        (entry.valid_until - now).days,
        entry.fingerprint_sha256,
        rejection=rejection,
        revoked_because=entry.revoked_because,
    )


def find_revocation_offers(
    rows: Iterable[CertificateRow], listed_clusters: Container[str]
) -> list[CertificateRow]:
    """Return a valid row of each cluster that is not listed, and so has no form in Settings."""
    unlisted = (row for row in rows if row.is_valid and row.cluster not in listed_clusters)
    return list({row.cluster: row for row in unlisted}.values())


def filter_certificates(rows: Sequence[CertificateRow], text: str) -> tuple[CertificateRow, ...]:
    """Return the rows whose cluster, serial number or fingerprint contains `text`, in any case."""
    return tuple(
        row
        for row in rows
        if text.casefold() in f"{row.cluster} {row.serial_number} {row.fingerprint}".casefold()
    )


class _DueCertificate(NamedTuple):
    owner: str
    days_left: int


def certificates_headline(
    rows: Iterable[CertificateRow], expired_rejections: Iterable[Refused] = ()
) -> str:
    """Summarize which certificates have expired or expire soon.

    `expired_rejections` are the nodes that are refused for an expired certificate. It has no row if
    the inventory lacks it.
    """
    due = [
        _DueCertificate(row.subject if row.cluster is None else row.cluster, row.days_left)
        for row in rows
        if row.health is not Health.GOOD
    ]
    unlisted = {rejection.cluster or rejection.address for rejection in expired_rejections}
    unlisted -= {certificate.owner for certificate in due if certificate.days_left < 0}
    due += [_DueCertificate(owner, days_left=-1) for owner in unlisted]
    if not due:
        return "No certificate expires soon"

    if len(due) == 1:
        row = due[0]
        owner = truncate(row.owner, MAX_HEADLINE_NAME_LENGTH)
        expiry = (
            "has expired"
            if row.days_left < 0
            else f"expires in {format_count(row.days_left, 'day')}"
        )
        return f"The certificate of {owner} {expiry}"

    expired = sum(row.days_left < 0 for row in due)
    expiring = len(due) - expired
    clauses = []
    if expired:
        verb = " has expired" if expired == 1 else " have expired"
        clauses.append(format_count(expired, "certificate") + verb)
    if expiring:
        verb = " expires soon" if expiring == 1 else " expire soon"
        clauses.append(format_count(expiring, "certificate") + verb)
    return ", ".join(clauses)
