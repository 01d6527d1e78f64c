"""Explain the state of clusters and arbitrators: what happened, why, and what to do.

The terminal, the dashboard and notifications all use these texts. This package does no I/O.

Hints are therefore the same for every deployment. They say "set `NAME` in the settings", and
`deployment.rewrite_settings_for_host` fills in the place when they are displayed.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from thirdvote.api.shapes import Step

LEDGER_FAILING_TEXT = "the arbitrator cannot record its votes, so failover is at risk"


def hint_before_command(hint: str, command: str) -> str:
    """Return a hint without its final command, which people copy from a line of its own."""
    return hint.removesuffix(f" `{command}`")


@dataclass(frozen=True, slots=True)
class ProblemText:
    """The description of a problem for an administrator."""

    sentence: str
    # Empty if there is nothing to do.
    hint: str = ""
    # Empty if `sentence` already gives the reason.
    reason: str = ""
    # For a cluster's problem, the steps from which `hint` is derived.
    steps: tuple[Step, ...] = ()
    # The command with which `hint` ends, if it deserves a line of its own.
    command: str = ""

    @property
    def single_line(self) -> str:
        """All parts in one string, for JSON output, which has a single text per problem."""
        line = self.sentence
        if self.reason:
            line += f": {self.reason}"
        if self.hint:
            line += f"; what to do: {self.hint}"
        return line
