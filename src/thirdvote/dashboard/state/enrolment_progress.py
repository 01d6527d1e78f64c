"""Follow an enrolment that a user has opened in the dashboard, until the cluster has its vote."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from thirdvote.api.shapes import ClusterView, OpenedWindow, Window


@dataclass(slots=True)
class EnrolmentProgress:
    """The latest enrolment window of a login session.

    The enrolment service reveals a window's command only once. It is kept here, in memory, so that
    the user who asked for it still sees it after a refresh or a reload.
    """

    opened: OpenedWindow
    # The clusters that were listed when the window was opened, by name.
    previous_views: Mapping[str, ClusterView]
    # The serial numbers of the certificates that enrolment had signed by then.
    previous_serials: frozenset[str]
    # The cluster that has received its certificate through this window.
    cluster: str | None = None
    is_open: bool = True
    # Whether the user has been told that the cluster is connected.
    is_announced: bool = False

    def update(self, open_windows: Iterable[Window]) -> None:
        """Record the window's current state, given all windows that are still open."""
        # The numbers start again when the enrolment process restarts, so compare the expiry too.
        key = (self.opened.window.window, self.opened.window.until)
        window = next((item for item in open_windows if (item.window, item.until) == key), None)
        self.is_open = window is not None
        if window is not None and window.done:
            self.cluster = window.taken_by or window.cluster

    @property
    def is_outcome_unknown(self) -> bool:
        """Whether the window has closed, and was never seen used. A hidden tab is not refreshed."""
        return not self.is_open and self.cluster is None

    def find_connected(
        self, views: Mapping[str, ClusterView], enrolled: Mapping[str, str]
    ) -> ClusterView | None:
        """Return the enrolled cluster once all its nodes have the vote, or else None.

        Args:
            enrolled: The result of `inventory.load_enrolled`. It is used only if the outcome is
                unknown.
        """
        if self.cluster is not None:
            names = {self.cluster}
        elif self.is_open:
            return None
        else:
            names = self._infer_users(views, enrolled)
        candidates = (views[name] for name in sorted(names) if name in views)
        return next(filter(self._has_new_vote, candidates), None)

    def _infer_users(
        self, views: Mapping[str, ClusterView], enrolled: Mapping[str, str]
    ) -> set[str]:
        """Return the clusters that may have used the window before it closed."""
        window = self.opened.window
        names = {enrolled[serial] for serial in enrolled.keys() - self.previous_serials}
        # A Reconnect needs a new certificate. Restarted daemons also connect with their old one.
        if not window.replace:
            names |= views.keys() - self.previous_views.keys()
        return names if window.cluster is None else names & {window.cluster}

    def _has_new_vote(self, view: ClusterView) -> bool:
        if view.cluster is None or view.cluster.missing:
            return False
        # A cluster that enrolls again keeps its vote until its nodes reconnect with the new
        # certificate. An address includes the source port, so it identifies a connection.
        previous = self.previous_views.get(view.name)
        old_nodes = () if previous is None or previous.cluster is None else previous.cluster.nodes
        old_addresses = {node.address for node in old_nodes}
        return all(
            node.has_vote and node.address not in old_addresses for node in view.cluster.nodes
        )
