"""Convert between the control socket's JSON and the arbitrator's own values.

Internally, cluster names are arbitrary bytes and times are on the monotonic clock. In JSON, names
have the escaped form from `format_cluster_name`, and times are in ISO 8601. A request may spell a
name either literally or in its escaped form.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from typing import Any

from thirdvote.common.net.unix_socket import Request, UnixConnection
from thirdvote.common.system.formatting import format_time
from thirdvote.core.model.cluster import Peer
from thirdvote.core.model.node_names import NodeNames
from thirdvote.core.model.reasons import Reason
from thirdvote.core.voting.state_machine import VotingStateMachine
from thirdvote.errors import UserError
from thirdvote.explain.phrases.reasons import format_reason
from thirdvote.types import ClusterName, format_cluster_name

MAX_REQUESTER_LENGTH = 200


@dataclass(frozen=True, slots=True)
class ClockReading:
    """One instant on both the monotonic clock and the wall clock, to convert between them."""

    now: float
    wall_time: datetime

    def format_iso(self, monotonic_time: float) -> str:
        """Format a monotonic time as ISO 8601 in UTC."""
        return self._to_datetime(monotonic_time).isoformat(timespec="milliseconds")

    def make_reason_formatter(self, names: NodeNames) -> Callable[[Reason], str]:
        """Return a function that formats a reason with node names and wall-clock times."""
        return partial(format_reason, names=names, format_time=self._format_time)

    def _format_time(self, monotonic_time: float) -> str:
        return format_time(self._to_datetime(monotonic_time).timestamp())

    def _to_datetime(self, monotonic_time: float) -> datetime:
        return self.wall_time + timedelta(seconds=monotonic_time - self.now)


def encode_json(value: object) -> bytes:
    """Encode a response, or part of one. It may contain dataclasses that have slots."""
    return json.dumps(value, default=dataclass_to_dict).encode()


def encode_items(items: Iterable[object]) -> bytes:
    """Encode the items of a JSON array, without the brackets."""
    return b", ".join(map(encode_json, items))


def dataclass_to_dict(instance: Any) -> dict[str, Any]:
    """Return the fields of a dataclass that has slots, without converting their values."""
    fields = {name: getattr(instance, name) for name in instance.__slots__}
    # Omit unknown fields of peers to save space: each of a hundred nodes may list a hundred.
    if isinstance(instance, Peer):
        return {name: value for name, value in fields.items() if value is not None}
    return fields


def match_clusters(voting: VotingStateMachine, requested: object) -> tuple[ClusterName, ...]:
    """Return the connected cluster with exactly this name, or else those with this escaped name."""
    names = voting.get_cluster_names()
    exact_name = parse_cluster_name(requested)
    if exact_name in names:
        return (exact_name,)
    return tuple(name for name in names if format_cluster_name(name) == requested)


def resolve_cluster_name(voting: VotingStateMachine, requested: object) -> ClusterName:
    """Return the name of the first matching connected cluster, or else the literal name."""
    first_match = next(iter(match_clusters(voting, requested)), None)
    return first_match or parse_cluster_name(requested)


def parse_cluster_name(requested: object) -> ClusterName:
    """Return the literal name in a request, or raise `UserError` if it is not a string."""
    if not isinstance(requested, str):
        raise UserError(
            "the cluster's name is not a string",
            'for example {"command": "snapshot", "cluster": "mycluster"}',
        )
    try:
        # Command-line arguments that are not valid UTF-8 arrive with surrogate escapes.
        return ClusterName(requested.encode("utf-8", "surrogateescape"))
    except UnicodeEncodeError:
        return ClusterName(requested.encode("utf-8", "surrogatepass"))


def parse_cluster_filter(requested: object) -> frozenset[str] | None:
    """Return the escaped names that a request may refer to, or None for all clusters.

    There can be two, because the client may have escaped the name already.
    """
    if requested is None:
        return None
    return frozenset({format_cluster_name(parse_cluster_name(requested)), str(requested)})


def parse_node_ids(request: Request) -> frozenset[int] | None:
    """Return the IDs in the request's "node" field, or None if it has none."""
    value = request.get("node")
    if value is None:
        return None
    node_ids = value if isinstance(value, list) else [value]
    if not node_ids or not all(is_int(node_id) for node_id in node_ids):
        raise UserError(
            "the node is not a number, nor a list of numbers",
            'for example {"command": "release", "cluster": "c", "node": 2}',
        )
    return frozenset(node_ids)


def describe_requester(request: Request, client: UnixConnection) -> str:
    """Describe the client for the log, with the person that it claims to act for.

    The claim is not verified, because clients of this socket are fully trusted anyway. The result
    is the subject of a sentence: "user 0 (root), process 7", or with a person and a closing comma,
    "anna, through user 0 (root), process 7,".
    """
    person = request.get("by")
    if isinstance(person, str) and person:
        return f"{person[:MAX_REQUESTER_LENGTH]}, through {describe_client(client)},"
    return describe_client(client)


def describe_client(client: UnixConnection) -> str:
    """Describe the client for the log, by the user and process that the kernel reports."""
    pid, uid = client.get_peer_credentials()
    root_suffix = " (root)" if uid == 0 else ""
    return f"user {uid}{root_suffix}, process {pid}"


def parse_time(value: Any, field_name: str) -> float:
    """Convert an ISO 8601 time with a UTC offset to Unix time, or raise `UserError`."""
    hint = "ISO 8601 with an offset, for example 2026-01-31T12:00:00+01:00"
    try:
        parsed = datetime.fromisoformat(value)
    except (TypeError, ValueError):
        raise UserError(f"{field_name} is not a time", hint) from None
    if parsed.tzinfo is None:
        raise UserError(f"{field_name} has no offset from UTC", hint)
    return parsed.timestamp()


def is_int(value: object) -> bool:
    """Return whether a JSON value is an integer. Python would count booleans too."""
    return isinstance(value, int) and not isinstance(value, bool)
