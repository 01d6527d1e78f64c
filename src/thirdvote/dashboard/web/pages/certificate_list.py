"""Compute the rows and the headline of the Certificates page."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime

from thirdvote.api.shapes import Certificate, Ending, Health
from thirdvote.core.model.node_names import format_count, format_node
from thirdvote.core.settings import EXPIRY_WARNING_DAYS
from thirdvote.dashboard.names import truncate
from thirdvote.dashboard.web.pages.text import MAX_HEADLINE_NAME_LENGTH

CERTIFICATES_PER_PAGE = 200


@dataclass(frozen=True, slots=True)
class CertificateRow:
    """A row of the certificate list."""

    # None for the arbitrator's own certificates.
    cluster: str | None
    subject: str
    # The display names of the nodes that use the certificate.
    nodes: tuple[str, ...]
    valid_until: str
    days_left: int
    fingerprint: str
    to_do: str

    @property
    def health(self) -> Health:
        if self.days_left < 0:
            return Health.BAD
        if self.days_left < EXPIRY_WARNING_DAYS:
            return Health.ODD
        return Health.GOOD

    @property
    def time_left(self) -> str:
        if self.days_left < 0:
            return "expired"
        if self.days_left < 1_000:
            return f"{format_count(self.days_left, 'day')} left"
        return f"{self.days_left // 365} years left"


def certificate_rows(
    certificates: Iterable[Certificate], warnings: Iterable[Ending], now: datetime
) -> tuple[CertificateRow, ...]:
    """Return one row per distinct certificate, the first to expire first.

    The nodes of a cluster usually share a certificate.
    """
    hints_by_cluster = defaultdict[str | None, list[str]](list)
    for warning in warnings:
        if warning.until is not None:
            hints_by_cluster[warning.cluster].append(warning.text)
    groups = defaultdict[tuple[str | None, str], list[Certificate]](list)
    for certificate in certificates:
        groups[certificate.cluster, certificate.fingerprint_sha256].append(certificate)
    rows = [
        _build_row(copies, hints_by_cluster[cluster], now)
        for (cluster, _), copies in groups.items()
    ]
    return tuple(sorted(rows, key=lambda row: (row.valid_until, row.cluster or "")))


def _build_row(
    copies: Sequence[Certificate], hints: Sequence[str], now: datetime
) -> CertificateRow:
    first = copies[0]
    days_left = (datetime.fromisoformat(first.valid_until) - now).days
    names = {
        certificate.node: certificate.node_name or ""
        for certificate in copies
        if certificate.node is not None
    }
    nodes = tuple(format_node(node, names) for node in sorted(names))
    text = " ".join(hints) if days_left < EXPIRY_WARNING_DAYS else ""
    return CertificateRow(
        first.cluster,
        first.subject,
        nodes,
        first.valid_until,
        days_left,
        first.fingerprint_sha256,
        text,
    )


def filter_certificates(rows: Sequence[CertificateRow], text: str) -> tuple[CertificateRow, ...]:
    """Return the rows whose cluster name or fingerprint contains `text`, ignoring case."""
    return tuple(
        row for row in rows if text.casefold() in f"{row.cluster} {row.fingerprint}".casefold()
    )


def certificates_headline(rows: Iterable[CertificateRow]) -> str:
    """Summarize which certificates have expired or expire soon."""
    due = [row for row in rows if row.health is not Health.GOOD]
    if not due:
        return "No certificate expires soon"

    if len(due) == 1:
        row = due[0]
        owner = (
            row.subject if row.cluster is None else truncate(row.cluster, MAX_HEADLINE_NAME_LENGTH)
        )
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
