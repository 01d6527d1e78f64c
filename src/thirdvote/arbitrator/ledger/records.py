"""Convert ledger records to and from their stored forms: SQLite rows, and JSON objects for etcd.

Both forms can be read by hand, with `sqlite3 -readonly` or `etcdctl get --prefix /thirdvote/`. They
have the same fields:

algorithm
    The algorithm's number in the protocol.
nodes
    The number of configured nodes, or 0 if unknown.
partition
    The node IDs of the membership that was last granted the vote.
holders
    A list for each node that may have the vote, such as `[1, 8000, false, false, null, 12]`:

    0. The node ID.
    1. The heartbeat interval in ms.
    2. Whether its daemon was killed or hangs (`unattended`).
    3. Whether it may be quorate although no grant is known (`presumed`). Schema 1 lacks this.
    4. Optional: null, or the node's lease as `[lease, timeout, sync timeout, token timeout]` in ms.
    5. Optional: the sequence number of the ring in which it was last granted the vote.
certificates
    Two lists of SHA-256 digests, such as `[["0a…"], []]`: the certificates that the cluster's nodes
    have presented, and those of a different cluster with the same name.
times
    Null if there is nothing to store. Despite its name, this object has more than times.

    timeout, sync_timeout, token   The longest that were configured for any holder, in ms.
    wait_for_all                   Whether that option was configured for any holder.
    told_token                     The token timeout that the cluster reported, in ms.
    told_timeout                   The device timeout that its nodes reported, in ms.
    consensus_token                The token timeout that a raised `consensus` amounts to, in ms.
    algorithms                     By node ID, the holders' algorithms that differ from `algorithm`.
    old_copies                     The IDs of the nodes with a stale copy of /etc/pve.
    marked                         True if the current copy is marked as the newest.
    has_replication                Whether the last takeover found replication jobs, if known.
    rejoined                       The IDs of the nodes with a stale copy that rejoined recently.
    may_run_twice                  True if a node rejoined recently without that mark.
    stale                          True if the record may lack its cluster's latest grants.
    unsynced                       The IDs of the nodes that rejoined, but may still lack /etc/pve.
    unflushed                      The IDs of the nodes that have it, but perhaps not yet on disk.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import astuple, replace
from typing import Any

from thirdvote.core.voting.interface import ClusterRecord, HolderRecord, RecordedPolicy
from thirdvote.types import Algorithm, ClusterName, Lease, NodeId

# The protocol uses 32-bit unsigned numbers, except for ring sequence numbers.
UINT32_MAX = (1 << 32) - 1
UINT64_MAX = (1 << 64) - 1

# The columns are name, algorithm, partition, holders, nodes, certificates and times.
Row = tuple[bytes, int, str, str, int, str, str]


def record_to_row(name: ClusterName, record: ClusterRecord) -> Row:
    """Encode a record as an SQLite row. Fields other than numbers are stored as JSON."""
    fields = _record_to_dict(record)
    return (
        name,
        fields["algorithm"],
        json.dumps(fields["partition"]),
        json.dumps(fields["holders"]),
        fields["nodes"],
        json.dumps(fields["certificates"]),
        json.dumps(fields["times"]),
    )


def record_from_row(row: tuple[Any, ...]) -> tuple[ClusterName, ClusterRecord]:
    """Decode an SQLite row, or raise ValueError if it is malformed."""
    name, algorithm, partition, holders, nodes, certificates, times = row
    if not isinstance(name, bytes):
        raise ValueError("a name that is not bytes")
    try:
        fields = {
            "algorithm": algorithm,
            "nodes": nodes,
            "partition": json.loads(partition),
            "holders": json.loads(holders),
            "certificates": json.loads(certificates),
            "times": json.loads(times),
        }
    except (TypeError, RecursionError) as error:
        raise ValueError(str(error)) from None
    return ClusterName(name), _record_from_dict(fields)


def encode_batch(batch: Mapping[ClusterName, ClusterRecord | None]) -> dict[bytes, bytes | None]:
    """Encode each record as a JSON object. None, which stands for a deletion, is preserved."""
    return {
        bytes(name): None if record is None else json.dumps(_record_to_dict(record)).encode()
        for name, record in batch.items()
    }


def decode_records(values: Mapping[bytes, bytes]) -> dict[ClusterName, ClusterRecord]:
    """Decode JSON records by cluster name, or raise ValueError if any is malformed."""
    try:
        return {
            ClusterName(name): _record_from_dict(json.loads(value))
            for name, value in values.items()
        }
    except RecursionError as error:
        raise ValueError(str(error)) from None


def _record_to_dict(record: ClusterRecord) -> dict[str, Any]:
    return {
        "algorithm": int(record.algorithm),
        "nodes": record.nodes,
        "partition": sorted(record.partition),
        "holders": [_holder_to_list(holder) for holder in record.holders],
        "certificates": [
            [digest.hex() for digest in record.certificates],
            [digest.hex() for digest in record.strangers],
        ],
        "times": _build_times_field(record),
    }


def _build_times_field(record: ClusterRecord) -> dict[str, Any] | None:
    policy = record.policy
    algorithms = {
        str(holder.node_id): int(holder.algorithm)
        for holder in record.holders
        if holder.algorithm is not None
    }
    optional_fields = {
        "old_copies": sorted(record.old_copies),
        "marked": record.is_marked,
        "rejoined": sorted(record.rejoined),
        "may_run_twice": record.may_run_twice,
        "stale": record.is_stale,
        "unsynced": sorted(record.unsynced),
        "unflushed": sorted(record.unflushed),
        "told_timeout": policy.told_timeout_ms,
        "consensus_token": policy.consensus_token_ms,
    }
    set_fields = {key: value for key, value in optional_fields.items() if value}
    if record.has_replication is not None:
        set_fields["has_replication"] = record.has_replication
    if policy == RecordedPolicy() and not algorithms and not set_fields:
        return None

    times: dict[str, Any] = {
        "timeout": policy.timeout_ms,
        "sync_timeout": policy.sync_timeout_ms,
        "token": policy.token_ms,
        "wait_for_all": policy.wait_for_all,
    }
    if policy.told_token_ms is not None:
        times["told_token"] = policy.told_token_ms
    times["algorithms"] = algorithms
    return times | set_fields


def _holder_to_list(holder: HolderRecord) -> list[object]:
    values: list[object] = [holder.node_id, holder.heartbeat_ms, holder.unattended, holder.presumed]
    lease = None
    if holder.lease is not None:
        lease = [timeout_ms for timeout_ms in astuple(holder.lease) if timeout_ms is not None]

    if holder.ring:
        values += [lease, holder.ring]
    elif lease is not None:
        values.append(lease)
    return values


def _record_from_dict(fields: Mapping[str, Any]) -> ClusterRecord:
    try:
        times = fields.get("times") or {}
        algorithms = {
            NodeId(int(node_id)): Algorithm(number)
            for node_id, number in times.get("algorithms", {}).items()
        }
        holders = (_parse_holder(*values) for values in fields["holders"])
        own_digests, foreign_digests = map(_parse_digests, fields["certificates"])
        has_replication = times.get("has_replication")
        return ClusterRecord(
            algorithm=Algorithm(fields["algorithm"]),
            partition=_parse_node_ids(fields["partition"]),
            holders=tuple(
                replace(holder, algorithm=algorithms.get(holder.node_id)) for holder in holders
            ),
            nodes=_parse_uint(fields["nodes"]),
            certificates=own_digests,
            strangers=foreign_digests,
            policy=_parse_policy(times) if times else RecordedPolicy(),
            old_copies=_parse_node_ids(times.get("old_copies", ())),
            is_marked=times.get("marked") is True,
            has_replication=has_replication if isinstance(has_replication, bool) else None,
            rejoined=_parse_node_ids(times.get("rejoined", ())),
            may_run_twice=times.get("may_run_twice") is True,
            is_stale=times.get("stale") is True,
            unsynced=_parse_node_ids(times.get("unsynced", ())),
            unflushed=_parse_node_ids(times.get("unflushed", ())),
        )
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"{type(error).__name__}: {error}") from None


def _parse_policy(times: Mapping[str, Any]) -> RecordedPolicy:
    return RecordedPolicy(
        timeout_ms=_parse_optional_uint(times.get("timeout")),
        token_ms=_parse_optional_uint(times.get("token")),
        told_token_ms=_parse_optional_uint(times.get("told_token")),
        told_timeout_ms=_parse_uint(times.get("told_timeout", 0)),
        consensus_token_ms=_parse_uint(times.get("consensus_token", 0)),
        sync_timeout_ms=_parse_uint(times["sync_timeout"]),
        wait_for_all=_parse_bool(times["wait_for_all"]),
    )


def _parse_holder(
    node_id: object,
    heartbeat_ms: object,
    unattended: object,
    presumed: object = False,
    lease: object = None,
    ring: object = 0,
) -> HolderRecord:
    return HolderRecord(
        node_id=NodeId(_parse_uint(node_id)),
        heartbeat_ms=_parse_uint(heartbeat_ms),
        unattended=_parse_bool(unattended),
        presumed=_parse_bool(presumed),
        lease=_parse_lease(lease),
        ring=_parse_uint(ring, UINT64_MAX),
    )


def _parse_lease(value: object) -> Lease | None:
    if value is None:
        return None
    # Old daemons do not send the fourth value, the token timeout.
    if not isinstance(value, list) or len(value) not in (3, 4):
        raise ValueError(f"{value!r} is not a lease")
    return Lease(*map(_parse_uint, value))


def _parse_digests(values: Any) -> tuple[bytes, ...]:
    return tuple(map(bytes.fromhex, values))


def _parse_node_ids(values: Any) -> frozenset[NodeId]:
    return frozenset(NodeId(_parse_uint(value)) for value in values)


def _parse_bool(value: object) -> bool:
    if type(value) is not bool:
        raise ValueError(f"{value!r} is neither true nor false")
    return value


def _parse_optional_uint(value: object) -> int | None:
    return None if value is None else _parse_uint(value)


def _parse_uint(value: object, maximum: int = UINT32_MAX) -> int:
    if type(value) is not int or not 0 <= value <= maximum:
        raise ValueError(f"{value!r} is not a number from 0 to {maximum}")
    return value
