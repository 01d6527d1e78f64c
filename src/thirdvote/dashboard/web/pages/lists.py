"""Filter, sort and paginate the list of clusters, and summarize it.

This module does no I/O.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple
from urllib.parse import urlencode

from markupsafe import Markup

from thirdvote.api.shapes import ClusterView, Health, ProblemKind, Refused, Status
from thirdvote.core.model.node_names import format_count, names_by_id
from thirdvote.dashboard.names import cluster_key, truncate
from thirdvote.dashboard.web.pages.cluster import build_diagram
from thirdvote.dashboard.web.pages.svg import draw_small
from thirdvote.dashboard.web.pages.text import MAX_HEADLINE_NAME_LENGTH
from thirdvote.explain.advice.steps import capitalize
from thirdvote.explain.health.problems import needs_attention, rank_problem
from thirdvote.explain.screens import banner
from thirdvote.explain.screens.banner import State, describe_situation, rate_cluster
from thirdvote.explain.screens.readiness import Check, ReadinessRating, rate_readiness

# Longer search texts are truncated.
MAX_QUERY_LENGTH = 200


# Kept small, because the page is rendered again after every change, and is read on phones.
CLUSTERS_PER_PAGE = 100

# A shorter list fits on one screen.
MAX_CLUSTERS_WITHOUT_SEARCH = 10

STATE_RANKS = {state: rank for rank, state in enumerate(State)}


@dataclass(frozen=True, slots=True)
class ClusterFilter:
    """The search text, health filter and page number of the cluster list."""

    text: str = ""
    health: Health | None = None
    page: int = 1

    def address(self, **changes: object) -> str:
        """Return the URL of the cluster list, with `changes` applied to this filter."""
        changed = replace(self, **changes)  # type: ignore[arg-type]
        page = changed.page if changed.page > 1 else None
        return build_url("/", q=changed.text, health=changed.health, page=page)


@dataclass(frozen=True, slots=True)
class Overview:
    """One page of the cluster list."""

    filter: ClusterFilter
    # The numbers of clusters that match the search text, which the tabs show.
    counts: Mapping[Health, int]
    # The number of all clusters, regardless of the filter.
    total: int
    rows: tuple[ClusterView, ...]
    pages: int

    @property
    def has_search(self) -> bool:
        """Whether to show the search. A filter in the URL must never hide clusters unnoticed."""
        return self.total > MAX_CLUSTERS_WITHOUT_SEARCH or self.filter != ClusterFilter()


@dataclass(frozen=True, slots=True)
class Summary:
    """The banner above the list."""

    state: State
    subject: str
    headline: str
    # The most urgent cluster and its situation, unless all are healthy.
    worst: ClusterView | None = None
    detail: str = ""


class Row(NamedTuple):
    """A cluster in the list."""

    name: str
    key: str
    state: State
    diagram: Markup
    headline: str
    verdict: ReadinessRating | None
    # Empty until they are computed.
    days: tuple[Health | None, ...]


def build_row(
    view: ClusterView,
    status: Status | None,
    shared_checks: Sequence[Check],
    days: tuple[Health | None, ...],
) -> Row:
    """Describe a cluster for the list."""
    return Row(
        view.name,
        cluster_key(view.name),
        rate_cluster(view),
        draw_small(build_diagram(view)),
        capitalize(banner.headline(view), names_by_id(view.names)),
        _rate_for_row(view, status, shared_checks),
        days,
    )


def _rate_for_row(
    view: ClusterView, status: Status | None, shared_checks: Sequence[Check]
) -> ReadinessRating | None:
    verdict = rate_readiness(view, status, shared_checks)
    is_ready = verdict is not None and verdict.state == "good"
    return ReadinessRating("good", "Vote ready") if is_ready else verdict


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


def overview(
    views: Collection[ClusterView],
    cluster_filter: ClusterFilter,
    status: Status | None = None,
    shared_checks: Sequence[Check] = (),
) -> Overview:
    """Return the requested page of matching clusters, the most urgent first."""
    verdicts = {view.name: _rate_for_row(view, status, shared_checks) for view in views}
    hits = [view for view in views if _matches_text(view, verdicts[view.name], cluster_filter.text)]
    matches = sorted(
        (view for view in hits if cluster_filter.health in (None, view.condition.health)),
        key=lambda view: _urgency_key(view, verdicts[view.name]),
    )
    page_count = max(1, math.ceil(len(matches) / CLUSTERS_PER_PAGE))
    page = min(max(cluster_filter.page, 1), page_count)
    visible = matches[(page - 1) * CLUSTERS_PER_PAGE : page * CLUSTERS_PER_PAGE]
    return Overview(
        filter=replace(cluster_filter, page=page),
        counts=Counter(view.condition.health for view in hits),
        total=len(views),
        rows=tuple(visible),
        pages=page_count,
    )


def _urgency_key(view: ClusterView, verdict: ReadinessRating | None = None) -> tuple[object, ...]:
    """Return the sort key that puts the worst news first.

    The verdict orders only healthy clusters, so that the banner always leads to the first row.
    """
    condition = view.condition
    is_unready = verdict is not None and verdict.state == "odd" and not needs_attention(view)
    return (
        condition.hazard is None,
        not condition.warning,
        condition.health is Health.GOOD,
        not is_unready,
        STATE_RANKS[rate_cluster(view)],
        rank_problem(view),
        view.name,
    )


def _matches_text(view: ClusterView, verdict: ReadinessRating | None, search: str) -> bool:
    """Search the texts of the cluster's row, and the names and addresses of all its nodes."""
    if not search:
        return True
    names = [view.name, truncate(view.name), *(name.name for name in view.names)]
    names += view.last_addresses
    if view.cluster is not None:
        names += [node.address for node in view.cluster.nodes]
        names += [node.address for node in view.cluster.unconnected if node.address]
    texts = [banner.STATE_WORDS[rate_cluster(view)], banner.headline(view)]
    if verdict is not None:
        texts.append(verdict.text)
    return _matches_search(search, " ".join(names), " ".join(texts))


def _matches_search(search: str, names: str, text: str) -> bool:
    """Return whether each word of `search` is a part of `names`, or a word of `text`.

    Otherwise "no quorum" would find "node 1 has quorum". The last word may be incomplete, because
    the list follows the typing.
    """
    words = search.casefold().split()
    for position, word in enumerate(words, 1):
        ending = "" if position == len(words) else r"(?!\w)"
        pattern = rf"(?<!\w){re.escape(word)}{ending}"
        if word not in names.casefold() and not re.search(pattern, text.casefold()):
            return False
    return True


def summarize(views: Collection[ClusterView], refused: Sequence[Refused], awaited: int) -> Summary:
    """Summarize all clusters, including those that a filter hides."""
    total = format_count(len(views) + awaited, "cluster")
    troubled = [view for view in views if needs_attention(view)]
    headline = clusters_headline(troubled or views, refused, awaited)
    if not troubled:
        return Summary(State.ODD if refused or awaited else State.GOOD, total, headline)

    counts = Counter(rate_cluster(view) for view in troubled)
    state = State.BAD if counts[State.BAD] else State.ODD
    worst = min(troubled, key=_urgency_key)
    detail = describe_situation(worst)
    # The headline names the cluster only if it stands out.
    if counts[state] > 1 and not worst.condition.warning:
        detail = f"in {truncate(worst.name, MAX_HEADLINE_NAME_LENGTH)}, {detail}"
    elif worst.cluster is None and not worst.revoked:
        # The headline may already say that the cluster is not connected.
        detail = banner.second_line(worst)
    detail = capitalize(detail, names_by_id(worst.names))
    return Summary(state, f"{counts[state]:,} of {total}", headline, worst, detail)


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
        return "No cluster is connected"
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
            predicate = "is not connected" if view.cluster is None else singular
            if view.revoked:
                predicate = "is revoked"
            elif any(problem.kind is ProblemKind.QUORUM for problem in view.condition.problems):
                predicate = "has no quorum"
            return f"{truncate(view.name, MAX_HEADLINE_NAME_LENGTH)} {predicate}"
    return None


def build_url(path: str, **parameters: str | int | None) -> str:
    """Return `path` with a query of the parameters that are neither None nor empty."""
    values = {name: value for name, value in parameters.items() if value not in (None, "")}
    return f"{path}?{urlencode(values)}" if values else path


def parse_int(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdigit() and len(text) < 19 else None
