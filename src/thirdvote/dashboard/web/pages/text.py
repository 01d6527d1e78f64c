"""Format times and sentences for the HTML pages.

This module does no I/O, but some results depend on the host's time zone.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime, time, timedelta

from markupsafe import Markup, escape

from thirdvote.common.system.deployment import rewrite_commands_for_host
from thirdvote.core.model.node_names import NodeNames
from thirdvote.core.model.offers import Offer
from thirdvote.core.portable.wrapping import quote_final_command
from thirdvote.explain.advice.steps import capitalize

MAX_HEADLINE_NAME_LENGTH = 40


def bind_units(text: str) -> str:
    """Prevent a line break between a number and its unit of time."""
    return re.sub(r"(?<=\d) (?=(s|min|h)\b)", "\N{NO-BREAK SPACE}", text)


def milliseconds(seconds: float | None) -> str:
    """Format a round-trip time, which is None until it has been measured."""
    if seconds is None:
        return "not measured yet"
    return f"{seconds * 1000:.1f} ms" if seconds < 0.1 else f"{seconds * 1000:,.0f} ms"


def format_utc(at: str) -> str:
    """Format an ISO 8601 time as "2026-01-31 12:00:00 UTC", for browsers without JavaScript."""
    return f"{datetime.fromisoformat(at).astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"


def choose_hint(hint: str, offer: Offer | None) -> str:
    """Return the version of a hint that names the offer's button, if there is one."""
    return offer.button_hint if offer and offer.button_hint else hint


def sentence(clause: str, near: str | None = None, names: NodeNames | None = None) -> Markup:
    """Capitalize and punctuate a clause, and mark it up with `prose`."""
    if not clause:
        return Markup()
    # A full stop next to a command would be copied with it, or end up on a line of its own.
    clause = quote_final_command(clause)
    if not clause.endswith(("`", ":")):
        clause += "."
    return prose(capitalize(clause, names), near)


def prose(text: str, near: str | None = None) -> Markup:
    """Escape a text, and mark up the `commands` and the times of day in it.

    Commands are rewritten as they are typed on the arbitrator's host. Times of day are in that
    host's time zone. If the ISO 8601 time `near` is given, they get the date closest to it, so
    that the browser can display them in local time.
    """
    text = rewrite_commands_for_host(text)
    fragments = []
    position = 0
    for match in _MARKUP_RE.finditer(text):
        fragments.append(escape(text[position : match.start()]))
        fragments.append(_mark_up_match(match, near))
        position = match.end()
    fragments.append(escape(text[position:]))
    return Markup().join(fragments)


_MARKUP_RE = re.compile(
    r"`(?P<code>[^`]+)`"
    # A full timestamp is matched so that its time of day is left alone.
    r"|\d{4}-\d\d-\d\d[T ][\d:.]+\S*"
    r"|(?<![\d:.])(?P<clock>[0-2]\d:[0-5]\d:[0-5]\d)(?![\d:])(?: UTC)?"
)


def _mark_up_match(match: re.Match[str], near: str | None) -> Markup:
    if match["code"] is not None:
        return Markup("<code>{}</code>").format(match["code"])
    if match["clock"] is None or near is None or match["clock"] >= "24":
        return escape(match[0])
    reference = datetime.fromisoformat(near).astimezone()
    same_day = datetime.combine(reference, time.fromisoformat(match["clock"]), reference.tzinfo)
    candidates = [same_day + timedelta(days=days) for days in (-1, 0, 1)]
    closest = min(candidates, key=lambda candidate: abs(candidate - reference))
    timestamp = closest.astimezone(UTC).isoformat()
    return Markup('<time datetime="{}" data-show="time">{}</time>').format(
        timestamp, format_utc(timestamp)
    )
