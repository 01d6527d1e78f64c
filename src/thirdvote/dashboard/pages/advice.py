"""Collect the data for the card "What to do now": a cluster's steps, and its release forms."""

from __future__ import annotations

from dataclasses import dataclass

from starlette.requests import Request

from thirdvote.api.shapes import ClusterView, ManualSection, Step
from thirdvote.core.model.node_names import authoritative_names, format_node, get_node_confirmation
from thirdvote.dashboard.context import DashboardContext, get_principal
from thirdvote.dashboard.step_commands import adapt_commands
from thirdvote.errors import UserError
from thirdvote.explain.cluster_advice import advise_early_release, has_releasable_holder
from thirdvote.explain.readiness import Link
from thirdvote.explain.steps import StepAction, Steps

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
    # The irreversible steps that follow `steps`.
    last_resort: Steps
    # Whether the last resort only shortens a wait. The card then folds it away.
    is_optional: bool
    # Whether a release step has forms for an administrator who has logged in.
    can_release: bool
    # These replace the command of the release step.
    forms: tuple[ReleaseForm, ...]

    @property
    def manual(self) -> ManualSection | None:
        """The section about the whole situation, to which the card's heading links."""
        return next((step.manual for step in self.steps if step.manual), None)

    def get_link(self, step: Step) -> Link | None:
        return LINKS_BY_ACTION.get(step.action)

    def offers_form(self, step: Step) -> bool:
        return self.can_release and step.action == StepAction.RELEASE


async def load_advice(
    context: DashboardContext, request: Request, view: ClusterView
) -> Advice | None:
    """Return the card's contents, or None if there is nothing to do."""
    if not view.condition.steps:
        return None
    may_act = get_principal(request).may_act
    optional: Steps = ()
    if view.cluster is not None and may_act:
        optional = advise_early_release(view.cluster)
    steps = adapt_commands(view.condition.steps + optional)

    has_lost_nodes = view.cluster is not None and has_releasable_holder(view.cluster)
    can_release = has_lost_nodes and any(step.action == StepAction.RELEASE for step in steps)
    return Advice(
        cluster=view.name,
        steps=tuple(step for step in steps if step.last_resort is None),
        last_resort=tuple(step for step in steps if step.last_resort is not None),
        is_optional=bool(optional),
        can_release=can_release,
        forms=await _load_release_forms(context, view) if can_release and may_act else (),
    )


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
