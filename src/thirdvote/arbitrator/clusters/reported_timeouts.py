"""Convert the timeouts that a cluster reports to and from JSON.

The format is used in the control socket's `tell-times` request, and in `metadata_file.py`. The
`node-report` request has its own. Unknown fields are ignored, for the sake of later versions.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from typing import Any

import thirdvote
from thirdvote.api.codec import from_json
from thirdvote.core.portable.quorum_device import (
    BOOT_GUARD_VERSION,
    PARTS,
    compute_files_checksum,
)
from thirdvote.core.portable.reported_timeouts import MAX_TOKEN_MS, HelperFiles, ReportedTimeouts
from thirdvote.core.settings.options import MAX_CLUSTER_MS, MIN_CLUSTER_MS
from thirdvote.core.voting.node_reports import NodeReport, list_helper_files
from thirdvote.errors import UserError
from thirdvote.types import NodeId, RingId

# The quorum device, plus the largest number of nodes that a cluster may have.
MAX_VOTE_ENTRIES = 129

# Corosync's limit. Links are numbered from 0.
MAX_LINKS = 8

_RING_RE = re.compile(r"([0-9a-f]{1,8})\.([0-9a-f]{1,16})")
_REPORT_HINT = "see node-report in docs/api.md"
_ISO_DATE_LENGTH = len("2026-12-22")

# The helper files of this version. Importing `node_setup` for them would slow down the start.
# Unlike `glob`, `iterdir` fails if the directory is missing.
_FILES_DIRECTORY = Path(thirdvote.__file__).with_name("node_setup") / "proxmox_files"
_SOURCES = {
    path.name: path.read_bytes() for path in _FILES_DIRECTORY.iterdir() if path.match("[a-z]*")
}
FILES_CHECKSUM = compute_files_checksum(_SOURCES)
# Nodes do not report the files for a VPN, which only some of them need.
_DIGESTS = {name: sha256(text).hexdigest() for name, text in _SOURCES.items() if "vpn" not in name}
# `tune` updates these only on Proxmox VE.
_PROXMOX_NAMES = {
    "report-shutdown.conf",
    "stop-after-guests.conf",
    "thirdvote-shutdown.service",
    "thirdvote-take-over",
    "wait-for-sync.conf",
}
# A drop-in that is masked with a link to /dev/null has this digest.
_EMPTY_DIGEST = sha256().hexdigest()
# The boot guard of the first version with the timer. A node with the timer has no older one.
_TIMER_GUARD_VERSION = 2
_BOOT_GUARD_PATHS = {
    f"/etc/systemd/system/{unit}.service.d/wait-for-sync.conf"
    for unit in ("pve-ha-crm", "pve-ha-lrm", "pve-guests")
}


# Only the arbitrator's own file has these keys.
_SAVED_KEYS = ("nodes", "last_node_report_at", "plain_token")


def has_outdated_files(timeouts: ReportedTimeouts, configured: Collection[int]) -> bool:
    """Return whether any node has helper files that differ from those of this version."""
    return any(
        files.files_checksum != FILES_CHECKSUM
        for files in list_helper_files(timeouts, configured)
        if files.boot_guard_version is not None or files.files_checksum is not None
    )


def parse_node_report(fields: Any, received_at: float) -> NodeReport:
    """Parse the decoded JSON object of a node, or raise `UserError` if it is invalid."""
    fields = from_json(dict, fields, name="report")
    ring = _RING_RE.fullmatch(from_json(str, fields.get("ring"), name="report.ring"))
    if ring is None:
        raise UserError("report.ring is invalid", _REPORT_HINT)
    # Without the key, the node says nothing about HA. An invalid age must not cost the report.
    ha_for_s = fields.get("ha_for_s", "")
    converted = {
        "ha_for_s": ha_for_s if type(ha_for_s) is int and 0 <= ha_for_s < 2**32 else None,
        "is_ha_stopped": ha_for_s is None,
        "ring": RingId(NodeId(int(ring[1], 16)), int(ring[2], 16)),
        "files": _assess_files(from_json(dict, fields.get("files"), name="report.files")),
        "received_at": received_at,
        "has_ha": None,
    }
    report = from_json(NodeReport, fields | converted, name="report")
    _check_timeouts(report)
    links = set(report.links)
    is_valid_by_field = {
        "config_version": 0 <= (report.config_version or 0) < 2**64,
        "votes": _is_uint32_pair((report.votes, report.expected_votes)),
        "links": links <= set(range(MAX_LINKS)),
        "links_down": len(report.links_down) <= MAX_LINKS * MAX_VOTE_ENTRIES
        and all(_is_uint32_pair(pair) and pair[0] in links for pair in report.links_down),
        "files": all(type(digest) is str for digest in fields["files"].values()),
    }
    for name, is_valid in is_valid_by_field.items():
        if not is_valid:
            raise UserError(f"report.{name} is invalid", _REPORT_HINT)
    links_down = tuple(sorted(set(report.links_down)))
    return replace(report, links=tuple(sorted(links)), links_down=links_down)


def _assess_files(digests: dict[str, str]) -> HelperFiles:
    """Compare a node's files, given as SHA-256 digests by path, with those of this version."""
    name_by_path = {path: path.rpartition("/")[2] for path in digests}
    names = set(name_by_path.values())
    changed = {path for path, name in name_by_path.items() if digests[path] != _DIGESTS.get(name)}
    has_timer = "thirdvote-report.timer" in names
    has_guard = all(digests.get(path, _EMPTY_DIGEST) != _EMPTY_DIGEST for path in _BOOT_GUARD_PATHS)
    if "thirdvote-take-over" not in names:
        guard_version = None
    elif has_guard and not changed & _BOOT_GUARD_PATHS:
        guard_version = BOOT_GUARD_VERSION
    else:
        guard_version = _TIMER_GUARD_VERSION if has_guard and has_timer else 0
    if _BOOT_GUARD_PATHS & digests.keys():
        # Only Proxmox VE has a boot guard, and it needs all of the files.
        is_current = has_guard and not changed and names == _DIGESTS.keys()
    else:
        is_current = all(name_by_path[path] in _PROXMOX_NAMES for path in changed)
    return HelperFiles(guard_version, FILES_CHECKSUM if is_current else 0, has_timer)


def parse_timeouts(fields: Any, *, is_saved: bool = False) -> ReportedTimeouts:
    """Parse the setup's or a saved JSON object, or raise `UserError` if it is invalid."""
    if isinstance(fields, dict):
        # `NodeNameRegistry` validates and stores the names.
        ignored = ("names",) if is_saved else ("names", *_SAVED_KEYS)
        fields = {key: value for key, value in fields.items() if key not in ignored}
    try:
        timeouts = from_json(ReportedTimeouts, fields, name="times")
        token_ms = from_json(int, fields.get("plain_token", timeouts.token_ms), "times.plain_token")
        has_guard = fields.get("boot_guard") is not None and from_json(
            bool, fields["boot_guard"], "times.boot_guard"
        )
    except UserError as error:
        raise UserError(str(error), "docs/api.md has the types, under tell-times") from None
    _check_timeouts(timeouts)
    if len(timeouts.votes) > MAX_VOTE_ENTRIES or not all(map(_is_uint32_pair, timeouts.votes)):
        raise UserError(
            f"votes is {timeouts.votes!r:.40}, but must be a list of pairs of a node and its votes",
            "see corosync-quorumtool -s",
        )
    dependencies = timeouts.dependencies
    if dependencies is not None:
        # Sort them like `PARTS`, and drop the parts that only a later version knows.
        known = [entry for part in PARTS for entry in dependencies if entry.part == part]
        dependencies = tuple(known[: len(PARTS)])
    # A guard that is reported without a version has version 1.
    guard_version = 1 if timeouts.boot_guard_version is None else timeouts.boot_guard_version
    return replace(
        timeouts,
        token_ms=token_ms,
        dependencies=dependencies,
        reported_on=timeouts.reported_on[:_ISO_DATE_LENGTH],
        boot_guard_version=guard_version if has_guard else None,
    )


def _check_timeouts(report: ReportedTimeouts | NodeReport) -> None:
    """Apply the same limits as in a cluster's settings."""
    for name, value, max_ms in (
        ("token", report.token_ms, MAX_TOKEN_MS),
        ("timeout", report.timeout_ms, MAX_CLUSTER_MS),
        ("sync_timeout", report.sync_timeout_ms, MAX_CLUSTER_MS),
        ("consensus", report.consensus_ms, MAX_CLUSTER_MS),
    ):
        if value is not None and not MIN_CLUSTER_MS <= value <= max_ms:
            expected = f"a number of ms from {MIN_CLUSTER_MS} to {max_ms}"
            raise UserError(f"{name} is {value!r:.40}, but must be {expected}", "see corosync.conf")


def _is_uint32_pair(pair: tuple[int, ...]) -> bool:
    return len(pair) == 2 and all(0 <= number < 2**32 for number in pair)


def timeouts_to_json(timeouts: ReportedTimeouts) -> dict[str, Any]:
    """Return the JSON object to save, without the values that change with every report."""
    saved = replace(
        timeouts,
        # In the stored format, `token` includes the effect of `consensus`.
        token_ms=timeouts.longest_token_ms,
        nodes=tuple(replace(values, ring_sequence=None) for values in timeouts.nodes),
        last_node_report_at=timeouts.last_node_report_at if timeouts.has_ha is False else 0.0,
    )
    fields = saved.to_json()
    if timeouts.token_ms != saved.token_ms:
        fields["plain_token"] = timeouts.token_ms
    return fields
