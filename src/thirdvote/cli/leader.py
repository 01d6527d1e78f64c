"""`thirdvote status --leader`: show which arbitrator of a group is the leader.

keepalived runs this every second to decide which host gets the group's address, so it sends only
one small request.
"""

from __future__ import annotations

import socket

from thirdvote.cli import output
from thirdvote.control_client import ControlClient

# An arbitrator that responds more slowly does not count as the leader. A busy host can stall for
# this long before another arbitrator takes over.
RESPONSE_TIMEOUT_S = 4.0


def show_leader(control: str) -> int:
    """Print the leader's name, or nothing if the group has no leader.

    Returns the exit status, which is 0 if the arbitrator on the socket `control` is the leader.
    """
    with ControlClient(control, RESPONSE_TIMEOUT_S) as client:
        status = client.request({"command": "status"})["status"]

    group = status.get("group")
    if group is not None:
        if group["leader"] is not None:
            output.line(group["leader"])
        return output.EXIT_OK if group["leads"] else output.EXIT_FAILURE

    # A single arbitrator is its own leader. But if it has never had a cluster, its host may be
    # about to join a group, and must not take that group's address.
    if not status.get("has_had_clusters", True):
        output.notice("this arbitrator is alone, and has no cluster yet")
        return output.EXIT_FAILURE
    output.line(socket.gethostname())
    return output.EXIT_OK
