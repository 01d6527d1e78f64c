"""Collect the data for the cards "What to do now" and "After the takeover"."""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import pairwise
from math import inf

from starlette.requests import Request

from thirdvote.api.shapes import ClusterView, ManualSection, Step
from thirdvote.common.system.deployment import format_host_command, get_public_container_name
from thirdvote.common.system.formatting import format_iso
from thirdvote.core.model.node_names import (
    authoritative_names,
    format_node,
    format_nodes_of,
    get_node_confirmation,
)
from thirdvote.dashboard.context import DashboardContext, get_principal
from thirdvote.dashboard.state.store_file import DAY_S
from thirdvote.dashboard.web.pages.history_view import ClusterHistory
from thirdvote.dashboard.web.pages.timeline import Lane, LaneState
from thirdvote.errors import UserError
from thirdvote.explain.advice.cluster_advice import advise_early_release, has_releasable_holder
from thirdvote.explain.advice.pmxcfs_divergence import (
    LOST_CHANGES_TEXT,
    advise_on_resuming_replication,
    find_awaited_holders,
    is_newest_copy_unknown,
)
from thirdvote.explain.advice.steps import StepAction, Steps
from thirdvote.explain.history.incidents import IncidentKind
from thirdvote.explain.screens.readiness import Link

# How long the page reminds of a takeover after the node's return. The owner may be away for days.
TAKEOVER_REMINDER_S = 7 * DAY_S

OFFLINE_STATES = (LaneState.SHUT_DOWN, LaneState.DAEMON_STOPPED, LaneState.FAILED, LaneState.DOWN)

# These replace the commands for which the dashboard needs no terminal.
LINKS_BY_ACTION: dict[str, Link] = {
    StepAction.OPEN_ENROLMENT: Link("Get the command", "/enrol"),
    StepAction.SHOW_PROBLEMS: Link("Read the notice at the top of this page", "#main"),
    StepAction.SHOW_VOTES: Link("Show the reason for each node", "#protocol"),
}


@dataclass(frozen=True, slots=True)
class ReleaseForm:
    """The form that releases one lost node."""

    node: int
    label: str
    # What the administrator has to type.
    confirmation: str
    address: str | None
    last_heard: str | None
    # The arbitrator refuses the release if the node has been back since this time.
    seen_at: str


@dataclass(frozen=True, slots=True)
class Advice:
    """The contents of the card."""

    cluster: str
    steps: Steps
    # The section about the whole situation, to which the card's heading links.
    manual: ManualSection | None = None
    # The irreversible steps that follow `steps`.
    last_resort: Steps = ()
    # Whether the last resort only shortens a wait. The card then folds it away.
    is_optional: bool = False
    # Whether a release step has forms for an administrator who has logged in.
    can_release: bool = False
    # These replace the command of the release step.
    forms: tuple[ReleaseForm, ...] = ()
    # What the last resort loses, and when its replication probably ended, if that is known.
    dated_loss: tuple[str, str] | None = None
    # When the card disappears, if it is a reminder.
    until: str = ""

    def get_link(self, step: Step) -> Link | None:
        return LINKS_BY_ACTION.get(step.action)

    def offers_form(self, step: Step) -> bool:
        return self.can_release and step.action == StepAction.RELEASE


async def load_advice(
    context: DashboardContext, request: Request, history: ClusterHistory
) -> Advice | None:
    """Return the card's contents, or None if there is nothing to do."""
    view = history.view
    may_act = get_principal(request).may_act
    optional: Steps = ()
    if view.cluster is not None and may_act:
        optional = advise_early_release(view.cluster)
    steps = _adapt_commands(view.condition.steps + optional)
    if not steps:
        return None

    has_lost_nodes = view.cluster is not None and has_releasable_holder(view.cluster)
    can_release = has_lost_nodes and any(step.action == StepAction.RELEASE for step in steps)
    ordinary_steps = tuple(step for step in steps if step.last_resort is None)
    return Advice(
        cluster=view.name,
        steps=ordinary_steps,
        manual=next((step.manual for step in ordinary_steps if step.manual), None),
        last_resort=tuple(step for step in steps if step.last_resort is not None),
        is_optional=bool(optional),
        can_release=can_release,
        forms=await _load_release_forms(context, view) if can_release and may_act else (),
        dated_loss=_date_loss(history),
    )


def _date_loss(history: ClusterHistory) -> tuple[str, str] | None:
    """Return what a takeover loses, and when the waiting node was seen to go offline.

    The disks can be newer: the node may have returned unseen, or only its daemon may have failed.
    """
    cluster = history.view.cluster
    if cluster is None or len(cluster.nodes) != 1 or is_newest_copy_unknown(cluster):
        return None
    awaited = [holder.node for holder in find_awaited_holders(cluster)]
    spans = history.timeline.lanes.get(cluster.nodes[0].node, Lane()).iter_spans(-inf, inf)
    departures = [after for before, after in pairwise(spans) if before.state is LaneState.ONLINE]
    if not awaited or not departures or departures[-1].state not in OFFLINE_STATES:
        return None
    loss = LOST_CHANGES_TEXT.format(old=format_nodes_of(cluster, awaited))
    return loss, format_iso(departures[-1].since)


async def _load_release_forms(
    context: DashboardContext, view: ClusterView
) -> tuple[ReleaseForm, ...]:
    """Ask the arbitrator which nodes could be released. Return () if the request fails."""
    try:
        preview = await context.arbitrator.request(
            {"command": "release", "cluster": view.name, "check": True}
        )
    except UserError:
        return ()
    # A name from DNS is left out, because it could belong to another machine.
    names = authoritative_names(view.names)
    return tuple(
        ReleaseForm(
            node=holder["node"],
            label=format_node(holder["node"], names),
            confirmation=get_node_confirmation(holder["node"], names),
            address=holder["address"],
            last_heard=holder["last_heard"],
            seen_at=preview["seen_at"],
        )
        for holder in preview["lost"]
    )


def build_takeover_reminder(history: ClusterHistory) -> Advice | None:
    """Return the steps that remain if a released Proxmox VE node has returned recently.

    The arbitrator's own advice about that expires after ten minutes, whether or not anyone has
    followed it. A notification may be read much later, and its link must still lead to the steps.
    """
    cluster = history.view.cluster
    if cluster is None or not cluster.is_proxmox:
        return None
    # Until that advice expires, "What to do now" has the steps.
    if cluster.released or history.view.condition.warning:
        return None
    entries = (entry for incident in history.timeline.incidents for entry in incident.timeline)
    releases = (entry for entry in entries if entry.kind is IncidentKind.RELEASED)
    ends_at = {
        node: _find_return_time(history, node, release.at) + TAKEOVER_REMINDER_S
        for release in releases
        for node in release.nodes
    }
    returned = [node for node in ends_at if history.now < ends_at[node]]
    if not returned:
        return None
    steps = advise_on_resuming_replication(cluster, returned)
    return Advice(cluster.name, steps, until=format_iso(max(ends_at.values())))


def _find_return_time(history: ClusterHistory, node: int, released_at: float) -> float:
    """Return when a released node was first online again, or `released_at` if that is unknown."""
    spans = history.timeline.lanes.get(node, Lane()).iter_spans(released_at, inf)
    return next((span.since for span in spans if span.state is LaneState.ONLINE), released_at)


def _adapt_commands(steps: Steps) -> Steps:
    """Return the steps with the arbitrator's commands as they are typed on its host."""
    return tuple(
        replace(step, command=format_host_command(step.command, get_public_container_name()))
        if step.command and not step.host
        else step
        for step in steps
    )
