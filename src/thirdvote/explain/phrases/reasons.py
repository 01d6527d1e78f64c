"""Format a `Reason` as text, with node names and times, and look up its remedy.

A reason is structured data: a reason code, the values for the code's template, and nested reasons
(`parts`). The templates are in `core/model/reasons.py`.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.model.node_names import NodeNames, format_nodes
from thirdvote.core.model.offers import Offer
from thirdvote.core.model.reasons import Reason, TimeFormatter
from thirdvote.core.portable.grammar import has_or_have, is_or_are


def format_reason(reason: Reason, names: NodeNames, format_time: TimeFormatter) -> str:
    """Format a reason as a clause, such as "the other half has pve1, the tie-breaker"."""
    template = reason.code.template
    parts = [format_reason(part, names, format_time) for part in reason.parts]
    # A few reasons have a formatting function instead of a template.
    if not isinstance(template, str):
        return template(reason, parts, names, format_time)
    since = "" if reason.since is None else format_time(reason.since)
    until = "" if reason.until is None else format_time(reason.until)
    return template.format(
        *parts,
        nodes=format_nodes(reason.nodes, names),
        has=has_or_have(reason.nodes),
        are=is_or_are(reason.nodes),
        figures=reason.figures,
        since=since,
        until=until,
        detail=reason.detail,
    )


def find_remedy(reason: Reason) -> tuple[str, Offer | None]:
    """Return the hint and offer of a reason, or else of its first nested reason with a hint."""
    if reason.code.hint:
        return reason.code.hint, reason.code.offer
    for hint, offer in map(find_remedy, reason.parts):
        if hint:
            return hint, offer
    return "", None


def format_with_remedy(reason: Reason, names: NodeNames, format_time: TimeFormatter) -> str:
    """Format a reason and its remedy on one line, for the log."""
    text = format_reason(reason, names, format_time)
    hint, _ = find_remedy(reason)
    return f"{text} (hint: {hint})" if hint else text


def names_without_node(node: int | None, names: NodeNames) -> NodeNames:
    """Return `names` without `node`, for a peer that has only claimed to have this node ID."""
    return {other: name for other, name in names.items() if other != node}


def render_event(event: LogEvent, names: NodeNames, format_time: TimeFormatter) -> LogEvent:
    """Return a copy of the event whose text is formatted from its reason, using these names.

    The text stays as it is if the event has no reason, or one that cannot be formatted.
    """
    node_name = names.get(event.node or 0)
    formatter = format_reason
    if event.event == EventKind.REFUSED:
        # A rejected peer may not be the node that it claims to be.
        names = names_without_node(event.node, names)
        node_name = None
        formatter = format_with_remedy

    text = event.text
    reason = event.details.reason
    if reason is not None:
        # The reason may lack parts or figures that its template needs.
        with suppress(IndexError, ValueError):
            text = formatter(reason, names, format_time)
    return replace(event, text=text, node_name=node_name)
