"""The parts of remedies that several checks share.

A finding's `remedy` is a sequence of *steps*: shell lines for the user, with instructions written
as `#` comments. Its `fix`, if any, is the argument list of a command that `doctor --fix` runs.
"""

from __future__ import annotations

from thirdvote.explain import split_trailing_command
from thirdvote.explain.steps import StepAction, Steps, format_footer, format_instructions

ON_ARBITRATOR_COMMENT = "   # on the arbitrator"

RELOAD_STEP = "corosync-cfgtool -R"
RESTART_COROSYNC_STEP = (
    "systemctl restart corosync   "
    "# one node at a time. With Pacemaker, stop the whole cluster first, and start it afterwards"
)


def advice_to_remedy(steps: Steps) -> tuple[str, ...]:
    """Return the advice about a cluster as comments, each followed by its command."""
    lines = []
    for step, instruction in zip(steps, format_instructions(steps), strict=True):
        lines.append(f"# {instruction}")
        if step.command:
            # Pasting the whole remedy must not start a takeover or a release. It may finish
            # one, which loses nothing more, and so has no caution.
            loses_data = step.last_resort or (step.action == StepAction.TAKE_OVER and step.caution)
            lines.append(f"# `{step.command}`" if loses_data else step.command)
    lines += [f"# {line}" for line in format_footer(steps)]
    return tuple(lines)


def hint_to_remedy(hint: str | None) -> tuple[str, ...]:
    """Split a hint into lines that can be pasted into a shell: a comment, then its command."""
    prose, command = split_trailing_command(hint or "")
    lines = []
    if prose:
        lines.append(f"# {prose}")
    if command:
        lines.append(command)
    return tuple(lines)
