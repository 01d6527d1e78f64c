"""Convert the timeouts that a cluster reports to and from JSON.

The format is used in the control socket's `tell-times` request, and in `metadata_file.py`:

    {"token": 3000, "timeout": 1250, "sync_timeout": 30000, "wait_for_all": false,
     "direct": true, "dependencies": [], "config_version": 4,
     "votes": [[0, 1], [1, 1], [2, 1]], "proxmox": true,
     "boot_guard": true, "boot_guard_version": 2, "files_checksum": 1234567890}

token, timeout, sync_timeout, wait_for_all
    As in corosync.conf, with times in ms. `token` is the effective value, which includes the
    coefficient for the number of nodes.
direct
    Whether the nodes reach the arbitrator without a proxy, or null if unknown.
dependencies
    What would fail together with a node, such as `{"part": "arbitrator", "node": 1}`, or null if
    unknown.
config_version
    The version of corosync.conf, if it has one.
votes
    Pairs of a node ID and its number of votes. Node 0 is the quorum device.
proxmox
    Whether this is a Proxmox VE cluster, or null if unknown.
boot_guard
    True if every node has a boot guard and `thirdvote-take-over`. Any other value counts as false.
boot_guard_version
    The version of that guard. Without this field, it is 1.
files_checksum
    Identifies the helper files that every Proxmox VE node has. Versions up to 0.6.0 omit it.
told_on
    The date of the report. The arbitrator adds this.

Unknown fields are ignored, so that later versions can report more.
"""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from types import NoneType
from typing import Any

from thirdvote.core.portable.bootstrap_command import TUNE_HINT
from thirdvote.core.portable.quorum_device import PARTS, Dependency, compute_files_checksum
from thirdvote.core.settings import MAX_TOKEN_MS, ReportedTimeouts
from thirdvote.core.settings.options import MAX_CLUSTER_MS, MIN_CLUSTER_MS
from thirdvote.errors import UserError

# The same upper limits as in a cluster's settings.
MAX_TIMEOUTS_MS = {"token": MAX_TOKEN_MS, "timeout": MAX_CLUSTER_MS, "sync_timeout": MAX_CLUSTER_MS}

# The quorum device, plus the largest number of nodes that a cluster may have.
MAX_VOTE_ENTRIES = 129

_ISO_DATE_LENGTH = len("2026-12-22")

# The helper files of this version. Importing `node_setup` for them would slow down the start.
_FILES_DIRECTORY = Path(__file__).parents[1] / "node_setup/proxmox_files"
FILES_CHECKSUM = compute_files_checksum(
    {path.name: path.read_bytes() for path in _FILES_DIRECTORY.glob("[a-z]*")}
)


def has_outdated_files(timeouts: ReportedTimeouts) -> bool:
    """Return whether the nodes have helper files that differ from those of this version."""
    return timeouts.boot_guard_version is not None and timeouts.files_checksum != FILES_CHECKSUM


def parse_timeouts(fields: object) -> ReportedTimeouts:
    """Parse a decoded JSON object, or raise `UserError` if it is invalid."""
    if not isinstance(fields, dict):
        raise UserError(
            "the times of a cluster are not a table",
            'for example {"token": 3000, "timeout": 1250, "sync_timeout": 30000}',
        )
    for name, max_ms in MAX_TIMEOUTS_MS.items():
        _validate_timeout(name, fields.get(name), max_ms)

    wait_for_all = fields.get("wait_for_all", False)
    if type(wait_for_all) is not bool:
        raise UserError(
            f"wait_for_all is {wait_for_all!r:.40}, but must be true or false", "see corosync.conf"
        )
    direct = fields.get("direct")
    if not isinstance(direct, bool | None):
        raise UserError(f"direct is {direct!r:.40}, but must be true, false or null", TUNE_HINT)
    config_version = fields.get("config_version")
    if config_version is not None and type(config_version) is not int:
        raise UserError(
            f"config_version is {config_version!r:.40}, but must be a number", "see corosync.conf"
        )
    # A later version may send other values, which count as unknown.
    proxmox = fields.get("proxmox")
    files_checksum = fields.get("files_checksum")

    return ReportedTimeouts(
        token_ms=fields["token"],
        timeout_ms=fields["timeout"],
        sync_timeout_ms=fields["sync_timeout"],
        wait_for_all=wait_for_all,
        direct=direct,
        dependencies=_parse_dependencies(fields.get("dependencies")),
        config_version=config_version,
        reported_on=str(fields.get("told_on", ""))[:_ISO_DATE_LENGTH],
        votes=_parse_votes(fields.get("votes", [])),
        proxmox=proxmox if isinstance(proxmox, bool) else None,
        boot_guard_version=_parse_boot_guard_version(fields),
        files_checksum=files_checksum if type(files_checksum) is int else None,
    )


def _validate_timeout(name: str, value: object, max_ms: int) -> None:
    if type(value) is not int or not MIN_CLUSTER_MS <= value <= max_ms:
        actual = "missing" if value is None else f"{value!r:.40}"
        raise UserError(
            f"{name} is {actual}, but must be a number of ms from {MIN_CLUSTER_MS} to {max_ms}",
            "see corosync.conf",
        )


def _parse_boot_guard_version(fields: dict[str, object]) -> int | None:
    if fields.get("boot_guard") is not True:
        return None
    version = fields.get("boot_guard_version")
    return version if type(version) is int else 1


def _parse_dependencies(entries: object) -> tuple[Dependency, ...] | None:
    """Return the dependencies in the order of `PARTS`, ignoring parts that we do not know."""
    if entries is None:
        return None
    if not isinstance(entries, list) or not all(map(_is_dependency, entries)):
        raise UserError(
            f"dependencies is {entries!r:.40}, but must be a list of parts, each with its node",
            TUNE_HINT,
        )
    dependencies = [
        Dependency(part, entry.get("node"))
        for part in PARTS
        for entry in entries
        if entry.get("part") == part
    ]
    return tuple(dependencies[: len(PARTS)])


def _is_dependency(entry: object) -> bool:
    return isinstance(entry, dict) and type(entry.get("node")) in (int, NoneType)


def _parse_votes(pairs: object) -> tuple[tuple[int, int], ...]:
    if (
        not isinstance(pairs, list)
        or len(pairs) > MAX_VOTE_ENTRIES
        or not all(map(_is_uint32_pair, pairs))
    ):
        raise UserError(
            f"votes is {pairs!r:.40}, but must be a list of pairs of a node and its votes",
            "see corosync-quorumtool -s",
        )
    return tuple((node, votes) for node, votes in pairs)


def _is_uint32_pair(pair: object) -> bool:
    if not isinstance(pair, list) or len(pair) != 2:
        return False
    return all(type(number) is int and 0 <= number < 2**32 for number in pair)


def timeouts_to_json(timeouts: ReportedTimeouts) -> dict[str, Any]:
    """Return the JSON object that `parse_timeouts` reads."""
    dependencies = None
    if timeouts.dependencies is not None:
        dependencies = [asdict(dependency) for dependency in timeouts.dependencies]
    fields: dict[str, Any] = {
        "token": timeouts.token_ms,
        "timeout": timeouts.timeout_ms,
        "sync_timeout": timeouts.sync_timeout_ms,
        "wait_for_all": timeouts.wait_for_all,
        "direct": timeouts.direct,
        "dependencies": dependencies,
        "config_version": timeouts.config_version,
        "told_on": timeouts.reported_on,
    }
    if timeouts.votes:
        fields["votes"] = [list(pair) for pair in timeouts.votes]
    if timeouts.proxmox is not None:
        fields["proxmox"] = timeouts.proxmox
    if timeouts.boot_guard_version is not None:
        fields["boot_guard"] = True
        fields["boot_guard_version"] = timeouts.boot_guard_version
    if timeouts.files_checksum is not None:
        fields["files_checksum"] = timeouts.files_checksum
    return fields
