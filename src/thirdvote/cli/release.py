"""`thirdvote release`: confirm that a lost node is off, so that the vote can move sooner.

A *holder* is a node that was granted the vote and may still be quorate through it. With the
handover `safe`, the vote does not move to another partition while a lost holder remains. With
`release`, the user confirms that such a node is off, which ends or shortens the wait.

On Proxmox VE, the vote may also wait because of HA guests, the virtual machines that are restarted
on another node after a failure. The awaited node may then even be connected, in which case the
user confirms that no HA guest runs on it.

The release takes two requests. The first is a preview that changes nothing. Once the user has
confirmed the preview, the second releases the nodes.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

import click

from thirdvote.api.codec import from_json
from thirdvote.api.shapes import Cluster, Holder, NodeName
from thirdvote.cli import output
from thirdvote.cli.clusters import format_holders_heading
from thirdvote.cli.default_cluster import resolve_cluster_and_node
from thirdvote.cli.names import resolve_node_id
from thirdvote.cli.options import (
    Command,
    complete_cluster,
    control_client,
    control_options,
    make_completer,
    suggest_cluster,
)
from thirdvote.cli.output import format_duration, format_name, format_until
from thirdvote.common.snapshot import fetch_cluster
from thirdvote.common.system.formatting import format_datetime
from thirdvote.control_client import ControlClient
from thirdvote.core.model.node_names import NodeNames, authoritative_names, join_words
from thirdvote.core.model.reasons import HA_GUEST_REASONS
from thirdvote.core.portable.grammar import is_or_are
from thirdvote.errors import UsageError, UserError
from thirdvote.explain.advice.pmxcfs_divergence import (
    LOST_CHANGES_WARNING,
    advise_after_release,
    recommend_take_over,
)

NEXT_STEP_TEXT = "`thirdvote status` shows the next step"


@dataclass(frozen=True, slots=True, kw_only=True)
class _HolderDetails(Holder):
    """A holder, with details that help the user to identify its host. They are None if unknown."""

    address: str | None = None
    last_heard: str | None = None


@dataclass(frozen=True, slots=True)
class _Preview:
    """The nodes that the arbitrator would release: one connected node, or disconnected ones."""

    cluster: str
    holders: Sequence[_HolderDetails]
    names: NodeNames

    @property
    def node_ids(self) -> list[int]:
        return [holder.node for holder in self.holders]

    @property
    def has_connected_node(self) -> bool:
        return any(holder.connected for holder in self.holders)

    @property
    def waits_for_ha_guests(self) -> bool:
        return any(holder.why in HA_GUEST_REASONS for holder in self.holders)

    @property
    def short_labels(self) -> str:
        """The nodes by ID alone, as in "node 2 and node 3"."""
        return join_words(f"node {holder.node}" for holder in self.holders)

    @property
    def full_labels(self) -> str:
        """The nodes with their names and addresses."""
        return join_words(self.format_label(holder) for holder in self.holders)

    def format_label(self, holder: _HolderDetails) -> str:
        """Return a label such as "node 2 (pve2, 192.0.2.12)"."""
        details = ", ".join(filter(None, [self.names.get(holder.node), holder.address]))
        return f"node {holder.node} ({details})" if details else f"node {holder.node}"


def _list_node_completions(client: ControlClient, parameters: dict[str, Any]) -> Iterable[str]:
    return _fetch_authoritative_names(client, parameters["cluster"]).values()


@click.command(cls=Command)
@click.argument("cluster", required=False, shell_complete=complete_cluster)
@click.argument("node", required=False, shell_complete=make_completer(_list_node_completions))
@control_options
@click.option(
    "--yes",
    "is_sure",
    is_flag=True,
    help="do not ask for confirmation. Use it only if you are certain that the node is powered off",
)
def release(cluster: str | None, node: str | None, is_sure: bool, **parameters: Any) -> None:
    """confirm that a lost node is powered off, so that the vote can move sooner

    While a lost node may still have quorum, or may be the only node that knows where HA guests run,
    the arbitrator does not give the vote to any other node. Run this command only after you have
    made sure that the lost node is powered off. If the node is still running, both sides may
    write to the same storage.

    With Proxmox VE, run `thirdvote-take-over` on the waiting node instead. That command also
    protects the cluster's configuration.

    NODE is the node's number, or its name from corosync.conf or `thirdvote name`. Without NODE, you
    confirm that all lost nodes of CLUSTER are powered off. If there is only one cluster, you can
    omit CLUSTER, except with --yes.
    """
    with control_client(parameters) as client:
        first_argument = cluster
        probe = {"command": "release", "check": True}
        cluster, node = resolve_cluster_and_node(client, cluster, node, probe)
        # Otherwise, an empty variable in a script would release nodes without any question.
        if is_sure and cluster != first_argument:
            raise UsageError(
                "--yes needs the cluster's name as the first argument",
                f"the only cluster here is {format_name(cluster)}",
            )

        request: dict[str, Any] = {"command": "release", "cluster": cluster}
        try:
            if node is not None:
                request["node"] = _resolve_node(client, cluster, node)
            # With "check", the arbitrator only reports what it would release.
            response = client.request({**request, "check": True})
        except UserError as error:
            error.hint = suggest_cluster(parameters, cluster) + (error.hint or "")
            raise
        holders = [from_json(_HolderDetails, entry) for entry in response["lost"]]
        seen_at = response["seen_at"]

        preview = _Preview(cluster, holders, _fetch_authoritative_names(client, cluster))
        _show_preview(preview)

        # If the vote waits because of HA guests, the remaining nodes' configuration may be stale.
        stale_cluster = None
        if preview.waits_for_ha_guests:
            stale_cluster = fetch_cluster(client, cluster)
            output.line(LOST_CHANGES_WARNING.format(old=preview.short_labels))
        if stale_cluster is not None and (recommendation := recommend_take_over(stale_cluster)):
            output.line((recommendation, output.STYLE_BOLD))

        # Release only the nodes that were shown, and only in the state that was shown. Since the
        # preview, other nodes may have been lost, and the shown ones may have been switched on.
        request.update(node=preview.node_ids, seen_at=seen_at)
        if not is_sure:
            # Unlike the preview, this check fails for a node that is still trying to connect.
            client.request({**request, "check": True})
            output.confirm(_statement_to_confirm(preview), "nothing was released")
        response = client.request(request)

    _show_result(preview, response.get("waiting_s"), stale_cluster)


def _resolve_node(client: ControlClient, cluster: str, node: str) -> int:
    try:
        return resolve_node_id(client, cluster, node)
    except UsageError:
        # If the cluster itself is unknown, this request raises the more helpful error.
        client.request({"command": "release", "cluster": cluster, "check": True})
        raise


def _fetch_authoritative_names(client: ControlClient, cluster: str) -> NodeNames:
    """Return the node names that reliably identify a host, also for an offline cluster.

    This excludes names from DNS, and from a corosync.conf that may have changed since.
    """
    response = client.request({"command": "name-nodes", "cluster": cluster, "names": []})
    return authoritative_names(from_json(NodeName, entry) for entry in response["names"])


def _show_preview(preview: _Preview) -> None:
    """Print the nodes that would be released, and what a false confirmation would cause."""
    heading = format_holders_heading(preview.holders)
    output.line((format_name(preview.cluster), output.STYLE_BOLD), f": {heading}:")
    for holder in preview.holders:
        description = preview.format_label(holder)
        if holder.last_heard:
            description += f", last heard {format_datetime(holder.last_heard)}"
        deadline = format_until(holder.until, holder.until_s)
        output.line(f"  {description}{deadline}: {holder.because}")
    output.line((_describe_risk(preview), output.STYLE_ERROR))


def _describe_risk(preview: _Preview) -> str:
    # A connected node can be released only if the vote waits for its HA guests.
    if preview.has_connected_node:
        return (
            f"if an HA guest still runs on {preview.full_labels}, it will run on two nodes, "
            "and its disk is damaged"
        )
    return (
        f"if {preview.full_labels} {is_or_are(preview.holders)} still running, "
        "both sides may write to the same storage"
    )


def _statement_to_confirm(preview: _Preview) -> str:
    if preview.has_connected_node:
        return f"no HA guest runs on {preview.full_labels}"
    return f"{preview.full_labels} {is_or_are(preview.holders)} off"


def _show_result(preview: _Preview, waiting_s: float | None, stale_cluster: Cluster | None) -> None:
    """Print what was confirmed, when the vote moves, and what to do next.

    `stale_cluster` is the connected cluster if its vote waited because of HA guests, else None.
    """
    nodes = preview.short_labels
    confirmed_state = "free of HA guests" if preview.has_connected_node else "off"
    output.line(f"{nodes} {is_or_are(preview.holders)} confirmed as {confirmed_state}")
    if waiting_s:
        output.line(f"the vote moves in {format_duration(waiting_s)}")

    advice = "" if stale_cluster is None else advise_after_release(stale_cluster, preview.node_ids)
    if advice:
        output.line((advice, output.STYLE_BOLD))
    elif preview.has_connected_node:
        output.line(NEXT_STEP_TEXT)
    else:
        output.line(f"leave {preview.full_labels} off for now: {NEXT_STEP_TEXT}")
