"""Decide which cluster the Settings page shows, and which others it offers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from thirdvote.api.shapes import ClusterView
from thirdvote.core.model.node_names import names_by_id
from thirdvote.dashboard.names import resolve_cluster_key
from thirdvote.dashboard.web.pages.lists import MAX_QUERY_LENGTH
from thirdvote.explain.health.cluster_health import list_nodes_by_id

# More links than this are harder to use than a search.
MAX_OFFERED_CLUSTERS = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterChoice:
    """The state of the cluster selector."""

    # None until the user has chosen one of several clusters.
    view: ClusterView | None
    # The clusters that get a link, and how many others match the search too.
    offered: tuple[str, ...]
    omitted: int
    search: str
    is_searchable: bool
    # Whether the user has asked for a cluster that does not exist.
    is_missing: bool

    @property
    def node_names(self) -> dict[int, str]:
        """The name of each node of the chosen cluster, or "" if it has none."""
        if self.view is None:
            return {}
        names = names_by_id(self.view.names)
        return {node: names.get(node, "") for node in list_nodes_by_id(self.view)}


def choose_cluster(views: Mapping[str, ClusterView], query: Mapping[str, str]) -> ClusterChoice:
    """Apply the query parameters `cluster`, which is a `cluster_key`, and `q`, a search."""
    key = query.get("cluster", "")
    search = query.get("q", "").strip()[:MAX_QUERY_LENGTH]
    matches = [name for name in views if search.casefold() in name.casefold()]
    chosen = None
    if key:
        # There is no fallback, or an old link would lead to the forms of another cluster.
        chosen = resolve_cluster_key(key, views)
    elif search and search in views:
        chosen = search
    elif len(matches) == 1:
        chosen = matches[0]

    offered = matches[:MAX_OFFERED_CLUSTERS]
    if chosen is not None and chosen in matches and chosen not in offered:
        # Its tab is what shows whose forms follow.
        offered[-1] = chosen

    return ClusterChoice(
        view=None if chosen is None else views[chosen],
        offered=() if matches == [chosen] else tuple(offered),
        omitted=max(0, len(matches) - MAX_OFFERED_CLUSTERS),
        search=search,
        is_searchable=len(views) > MAX_OFFERED_CLUSTERS or bool(search),
        is_missing=chosen is None if key else not matches,
    )
