"""Filter, sort and paginate the lists of clusters, events and certificates.

This module does no I/O.
"""

from __future__ import annotations

import csv
import io
import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from datetime import datetime
from urllib.parse import urlencode

from thirdvote.api.shapes import Certificate, ClusterView, Ending, Event, Health, Level, Refused
from thirdvote.common.explain.cluster_health import needs_attention
from thirdvote.core.model.node_names import format_count, format_node
from thirdvote.core.settings import EXPIRY_WARNING_DAYS
from thirdvote.dashboard.pages.text import MAX_HEADLINE_NAME_LENGTH, truncate
from thirdvote.dashboard.store_file import DEFAULT_PAGE_SIZE, EventQuery

# Longer search texts are truncated.
MAX_QUERY_LENGTH = 200


# Kept small, because the page is rendered again after every change, and is read on phones.
CLUSTERS_PER_PAGE = 100

# If a page has more clusters than this, the healthy ones are displayed as compact rows.
MAX_CARDS = 24

HEALTH_SORT_ORDER = {Health.BAD: 0, Health.ODD: 1, Health.GOOD: 2}


@dataclass(frozen=True, slots=True)
class ClusterFilter:
    """The search text, health filter and page number of the cluster list."""

    text: str = ""
    health: Health | None = None
    page: int = 1

    def address(self, **changes: object) -> str:
        """Return the URL of the cluster list, with `changes` applied to this filter."""
        changed = replace(self, **changes)  # type: ignore[arg-type]
        values = {
            "q": changed.text,
            "health": changed.health or "",
            "page": changed.page if changed.page > 1 else "",
        }
        query = urlencode({name: value for name, value in values.items() if value})
        return f"/?{query}" if query else "/"


@dataclass(frozen=True, slots=True)
class Overview:
    """One page of the cluster list."""

    filter: ClusterFilter
    # The numbers of all clusters, regardless of the filter.
    counts: Mapping[Health, int]
    total: int
    # The number of clusters that match the filter.
    match_count: int
    # The clusters of this page: first as large cards, then as compact rows.
    cards: tuple[ClusterView, ...]
    rows: tuple[ClusterView, ...]
    pages: int


def parse_cluster_filter(query: Mapping[str, str]) -> ClusterFilter:
    """Parse the cluster filter, ignoring invalid values: the URL may have been typed by hand."""
    health = query.get("health", "")
    page = query.get("page", "")
    is_page_valid = page.isascii() and page.isdigit() and 0 < len(page) < 7
    return ClusterFilter(
        text=query.get("q", "").strip()[:MAX_QUERY_LENGTH],
        health=Health(health) if health in set(Health) else None,
        page=int(page) if is_page_valid else 1,
    )


def overview(views: Collection[ClusterView], cluster_filter: ClusterFilter) -> Overview:
    """Return the requested page of matching clusters, the most urgent first."""
    matches = sorted(
        (view for view in views if _matches_filter(view, cluster_filter)), key=_urgency_key
    )
    page_count = max(1, math.ceil(len(matches) / CLUSTERS_PER_PAGE))
    page = min(max(cluster_filter.page, 1), page_count)
    visible = matches[(page - 1) * CLUSTERS_PER_PAGE : page * CLUSTERS_PER_PAGE]

    card_count = len(visible)
    if card_count > MAX_CARDS:
        unhealthy_count = sum(view.condition.health is not Health.GOOD for view in visible)
        card_count = min(MAX_CARDS, unhealthy_count)
    return Overview(
        filter=replace(cluster_filter, page=page),
        counts=Counter(view.condition.health for view in views),
        total=len(views),
        match_count=len(matches),
        cards=tuple(visible[:card_count]),
        rows=tuple(visible[card_count:]),
        pages=page_count,
    )


def _urgency_key(view: ClusterView) -> tuple[bool, bool, int, str]:
    """Return the sort key that puts the worst news first."""
    condition = view.condition
    health_rank = HEALTH_SORT_ORDER[condition.health]
    return condition.hazard is None, not condition.warning, health_rank, view.name


def _matches_filter(view: ClusterView, cluster_filter: ClusterFilter) -> bool:
    """Match the health, and search the cluster's name, sentence, node names and addresses."""
    if cluster_filter.health not in (None, view.condition.health):
        return False
    searchable = [view.name, view.condition.sentence]
    searchable += [name.name for name in view.names]
    if view.cluster is not None:
        searchable += [node.address for node in view.cluster.nodes]
    text = " ".join(searchable).casefold()
    return all(word in text for word in cluster_filter.text.casefold().split())


def clusters_headline(
    views: Collection[ClusterView], refused: Sequence[Refused] = (), awaited: int = 0
) -> str:
    """Return the worst news, for an administrator who has just been woken up.

    `awaited` is the number of clusters that have yet to reconnect after a restart.
    """
    headline = _hazard_headline(views) or _health_headline(views)
    if headline:
        return headline
    if len(refused) == 1:
        return f"{refused[0].address} is refused"
    if refused:
        return f"{len(refused):,} nodes are refused"
    if awaited:
        return f"Waiting for {format_count(awaited, 'cluster')}"
    if not views:
        return "No cluster has connected yet"
    if len(views) == 1:
        return "The cluster is healthy"
    return f"All {len(views):,} clusters are healthy"


def _hazard_headline(views: Collection[ClusterView]) -> str | None:
    endangered = [view for view in views if view.condition.warning]
    if not endangered:
        return None
    worst = min(endangered, key=_urgency_key)
    headline = f"{truncate(worst.name, MAX_HEADLINE_NAME_LENGTH)}: {worst.condition.warning}"
    also_urgent = [
        view
        for view in views
        if view is not worst and (view.condition.warning or view.condition.health is Health.BAD)
    ]
    if not also_urgent:
        return headline
    clusters_need = "cluster needs" if len(also_urgent) == 1 else "clusters need"
    return f"{headline}; {len(also_urgent):,} more {clusters_need} attention"


def _health_headline(views: Collection[ClusterView]) -> str | None:
    for health, singular, plural in (
        (Health.BAD, "is critical", "are critical"),
        (Health.ODD, "has a warning", "have warnings"),
    ):
        affected = [view for view in views if view.condition.health is health]
        if len(affected) > 1:
            return f"{len(affected):,} clusters {plural}"
        if affected:
            view = affected[0]
            is_planned = view.cluster is None and not needs_attention(view.condition)
            predicate = "is not connected" if is_planned else singular
            return f"{truncate(view.name, MAX_HEADLINE_NAME_LENGTH)} {predicate}"
    return None


# The levels that the history stores.
LEVELS = (Level.INFO, Level.WARNING, Level.ERROR)

# Spreadsheets would evaluate a cell that starts with one of these as a formula.
CSV_FORMULA_PREFIXES = ("=", "+", "-", "@", "\t", "\r")


def parse_event_query(query: Mapping[str, str], limit: int = DEFAULT_PAGE_SIZE) -> EventQuery:
    """Parse the event filter, ignoring invalid values: the URL may have been typed by hand."""
    level = query.get("level", "")
    return EventQuery(
        cluster=query.get("cluster") or None,
        node=_parse_int(query.get("node", "")),
        level=Level(level) if level in LEVELS else Level.INFO,
        text=query.get("q", "").strip()[:MAX_QUERY_LENGTH],
        before=_parse_int(query.get("before", "")),
        limit=limit,
    )


def events_url(path: str, event_query: EventQuery, before: int | None = None) -> str:
    """Return the URL that lists the same events, starting below the event ID `before`."""
    values = {
        "q": event_query.text,
        "cluster": event_query.cluster,
        "node": event_query.node,
        "level": None if event_query.level is Level.INFO else event_query.level,
        "before": before,
    }
    query = urlencode({name: value for name, value in values.items() if value not in (None, "")})
    return f"{path}?{query}" if query else path


def as_csv(events: Iterable[Event]) -> str:
    """Return the events as CSV with a header row, safe to open in a spreadsheet."""
    names = [field.name for field in fields(Event)]
    file = io.StringIO()
    writer = csv.writer(file)
    writer.writerow(names)
    writer.writerows([_csv_cell(getattr(event, name)) for name in names] for event in events)
    return file.getvalue()


def _csv_cell(value: object) -> str:
    text = "" if value is None else str(value)
    return f"'{text}" if text.startswith(CSV_FORMULA_PREFIXES) else text


def _parse_int(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdigit() and len(text) < 19 else None


# Only those that expire first are listed. The others can be found by searching.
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
