"""Replace the command that reconnects a cluster with the button *Reconnect*.

Hints are written for the terminal, and reach a page as text, some from other processes. Like the
markup in `text.py`, this changes only how their command is displayed.
"""

from __future__ import annotations

import re
import shlex
from typing import NamedTuple

from thirdvote.explain.causes import CLUSTER_PLACEHOLDER

# The command, with the words around it that say where to run it.
_INSTRUCTION_RE = re.compile(
    r"(?:connect its cluster again with `|run `|run instead: `|run on the arbitrator: )"
    # In a container, `docker exec` may come first.
    r"[^`]*?thirdvote enroll open(?: --cluster (?P<cluster>[^'\s]+|'.+?'))? --replace`?"
    r"(?: on the arbitrator, and paste the printed command on a node of the cluster)?"
)


class ReconnectHint(NamedTuple):
    """A hint as a page displays it."""

    text: str
    has_button: bool = False
    # The cluster that the button is for. Empty for the first one that connects.
    cluster: str = ""


def offer_reconnect(hint: str, cluster: str | None = None) -> ReconnectHint:
    """Return a hint without that command. `cluster` applies if the command names none."""
    match = _INSTRUCTION_RE.search(hint)
    if match is None:
        return ReconnectHint(hint)
    if match["cluster"] not in (None, CLUSTER_PLACEHOLDER):
        try:
            (cluster,) = shlex.split(match["cluster"])
        except ValueError:
            # A long hint is truncated, and a peer chooses the name in it.
            return ReconnectHint(hint)
    text = f"{hint[: match.start()]}choose Reconnect{hint[match.end() :]}"
    return ReconnectHint(text, has_button=True, cluster=cluster or "")
