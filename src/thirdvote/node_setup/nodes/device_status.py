"""Query the quorum device's daemon on each node, and wait until Corosync counts its vote."""

from __future__ import annotations

import re
from collections.abc import Sequence

from thirdvote.errors import UserError
from thirdvote.node_setup.execution.host import CommandResult, Host, Systemd
from thirdvote.node_setup.execution.steps import InterruptFlag
from thirdvote.node_setup.nodes.running_cluster import RunningCluster, query_quorum

# A daemon reconnects every 8 s, and Corosync may wait 30 s for it after a membership change.
VOTE_TIMEOUT_S = 90.0

# The state in the output of `corosync-qdevice-tool -s`.
_CONNECTED_STATE = "Connected"


def describe_vote_wait(cluster: RunningCluster, timeout_s: float) -> str:
    """Describe a `wait_for_vote` step. With manual nodes, say how much time the user has."""
    limit = f", for up to {timeout_s / 60:g} min" if cluster.manual_nodes else ""
    return f"all nodes: wait until the device's vote counts (corosync-quorumtool -s){limit}"


def wait_for_vote(
    hosts: Sequence[Host],
    votes: int | None,
    services: Systemd,
    interruption: InterruptFlag,
    timeout_s: float,
) -> None:
    """Wait until each node gets `votes` votes from the device, or any number if that is None.

    Raises:
        UserError: On timeout or interruption.
    """

    def has_vote(host: Host) -> bool:
        quorum = query_quorum(host)
        return quorum.has_device_vote and votes in (None, quorum.device_votes)

    lagging = interruption.wait_for_hosts(hosts, has_vote, timeout_s)
    if lagging:
        raise UserError(
            f"{lagging.name} does not count the device's vote after {timeout_s:.0f} s",
            _explain_missing_vote(lagging, services.unit(lagging)),
        )


def is_connected(host: Host) -> bool:
    """Return whether the node's daemon is connected, which means its certificate was accepted."""
    return _parse_daemon_state(host.run("corosync-qdevice-tool", "-s")) == _CONNECTED_STATE


def read_daemon_timeout_ms(host: Host) -> int | None:
    """Return the quorum.device.timeout that the daemon started with, or None if it is down."""
    output = host.run("corosync-qdevice-tool", "-sv").text
    match = re.search(r"^HB interval:\s*(\d+)ms", output, re.MULTILINE)
    return int(match[1]) if match else None


def _parse_daemon_state(result: CommandResult) -> str | None:
    """Return the connection state from `corosync-qdevice-tool -s`, or None if it has failed."""
    match = re.search(r"^State:(.*)", result.text, re.MULTILINE)
    return match[1].strip() if match and result.status == 0 else None


def _explain_missing_vote(host: Host, unit: str) -> str:
    result = host.run("corosync-qdevice-tool", "-s")
    state = _parse_daemon_state(result)
    if state is None:
        return (
            f"corosync-qdevice-tool fails on {host.name}: {result.last_line}. "
            f"Check that {unit} is running there: journalctl -u {unit}"
        )
    if state != _CONNECTED_STATE:
        return (
            f"the device on {host.name} reports {state!r}: "
            "see the arbitrator's log, and whether its port is open from there"
        )
    return (
        f"the device on {host.name} is connected: "
        "`thirdvote clusters` on the arbitrator shows why it has no vote"
    )
