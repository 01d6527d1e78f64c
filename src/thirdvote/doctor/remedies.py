"""The parts of remedies that several checks share.

A finding's `remedy` is a sequence of *steps*: shell lines for the user, with instructions written
as `#` comments. Its `fix`, if any, is the argument list of a command that `doctor --fix` runs.
"""

from __future__ import annotations

from thirdvote.explain import hint_before_command

ON_ARBITRATOR_COMMENT = "   # on the arbitrator"

# `doctor NODE...` also examines nodes without thirdvote, on which `thirdvote join` would not work.
PASTE_COMMENT = f"{ON_ARBITRATOR_COMMENT}: prints a command to paste on a node"
CONNECT_STEP = f"thirdvote enroll open{PASTE_COMMENT}"
RECONNECT_STEP = f"thirdvote enroll open --replace{PASTE_COMMENT}"

RELOAD_STEP = "corosync-cfgtool -R"
START_COROSYNC_STEP = "systemctl start corosync"
RESTART_COROSYNC_STEP = (
    "systemctl restart corosync   "
    "# one node at a time. With Pacemaker, stop the whole cluster first, and start it afterwards"
)


def hint_to_remedy(hint: str | None, command: str = "") -> tuple[str, ...]:
    """Split a hint into lines that can be pasted into a shell: a comment, then its command."""
    if not hint:
        return ()
    return (f"# {hint_before_command(hint, command)}", command) if command else (f"# {hint}",)
