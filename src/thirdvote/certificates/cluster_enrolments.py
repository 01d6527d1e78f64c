"""Close the enrolment windows and tokens of a cluster that is being revoked.

Otherwise, a command that was printed earlier would get the cluster a new certificate.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, NamedTuple

from thirdvote.common.system.formatting import format_datetime
from thirdvote.control_client import ControlClient, NotRunning
from thirdvote.core.model.node_names import format_count
from thirdvote.core.portable.quoting import format_command
from thirdvote.core.settings import ENROLMENT_SOCKET, ENROLMENT_TIMEOUT_S
from thirdvote.errors import UserError

ALWAYS_OPEN_TEXT = (
    "any cluster that has the enrolment password can still connect (enroll-always). "
    "Change the password, or turn this setting off"
)


class ClosedEnrolments(NamedTuple):
    """The outcome of closing a cluster's windows and tokens."""

    # How many of them were still usable.
    closed: int = 0
    # The ways in which the cluster may still get a certificate, each with what to do.
    warnings: tuple[str, ...] = ()


def close(data_dir: Path, cluster: str) -> ClosedEnrolments:
    """Close what was issued for a cluster or claimed by it, and name what any cluster can use.

    A failure becomes a warning, because it must not prevent the revocation.
    """
    try:
        response = _request_close(data_dir, cluster)
    except UserError as error:
        command = format_command("thirdvote", "enroll", "close", "--cluster", cluster)
        warning = (
            f"the cluster's enrolments and tokens may still be open: {error}. "
            f"Close them while the arbitrator is running: `{command}`"
        )
        return ClosedEnrolments(warnings=(warning,))

    # Without a number, that command would also revoke the tokens of all other clusters.
    warnings = [
        f"an enrolment for any cluster is still open until {format_datetime(entry['until'])}. "
        "Close it under Connect a cluster, or find its number with `thirdvote enroll status`, "
        "and run `thirdvote enroll close NUMBER`"
        for entry in response["unclaimed"]
    ]
    if response["always_open"]:
        warnings.append(ALWAYS_OPEN_TEXT)
    return ClosedEnrolments(response["count"], tuple(warnings))


def describe_closed(count: int) -> str:
    """Say how many of a cluster's windows and tokens were closed."""
    closed = format_count(count, "enrolment or token", "enrolments or tokens")
    return f"closed {closed} for this cluster"


def _request_close(data_dir: Path, cluster: str) -> dict[str, Any]:
    try:
        with ControlClient(data_dir / ENROLMENT_SOCKET, ENROLMENT_TIMEOUT_S) as client:
            return client.request({"command": "close-cluster", "cluster": cluster})
    except NotRunning:
        # The arbitrator is stopped, or enrolment is off. The tokens would work again later.
        from thirdvote.certificates.token_store import close_cluster_tokens

        return close_cluster_tokens(data_dir, cluster)
