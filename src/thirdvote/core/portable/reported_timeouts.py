"""What a cluster reports about itself, in the form that the setup and the arbitrator share."""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import Any

from thirdvote.core.portable.json_encoding import get_keys, to_json
from thirdvote.core.portable.quorum_device import Dependency, token_for_consensus_ms

# A token timeout of more than ten minutes is assumed to be a typo.
MAX_TOKEN_MS = 600_000


@dataclass(frozen=True, slots=True)
class HelperFiles:
    """The helper files of one node. The fields are as in `ReportedTimeouts`."""

    # 0 if the node has `thirdvote-take-over`, but no effective boot guard.
    boot_guard_version: int | None = None
    # 0 if the node's files were not those of the arbitrator that received its report.
    files_checksum: int | None = None
    has_timer: bool = False


@dataclass(frozen=True, slots=True)
class NodeValues:
    """What is stored about one node."""

    node: int
    token_ms: int = field(metadata={"key": "token"})
    consensus_ms: int = field(metadata={"key": "consensus"})
    timeout_ms: int = field(metadata={"key": "timeout"})
    config_version: int | None = None
    files: HelperFiles = HelperFiles()
    # The newest ring at any report. It is not saved, so a new ring causes no write.
    ring_sequence: int | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class ReportedName:
    """A node's name in corosync.conf."""

    node: int
    name: str


@dataclass(frozen=True, slots=True)
class ReportedTimeouts:
    """The effective timeouts and related facts that a cluster reported about itself.

    They may be outdated, because corosync-qdevice does not report later changes. For that reason
    they are never used to shorten a wait. The setup reports them, and `voting/node_reports.py` adds
    the nodes' own reports. The timeouts are then the highest in `nodes`.
    """

    # Includes the coefficient for the cluster's number of nodes.
    token_ms: int = field(metadata={"key": "token"})
    timeout_ms: int = field(metadata={"key": "timeout"})
    sync_timeout_ms: int = field(metadata={"key": "sync_timeout"})
    wait_for_all: bool = False
    # Whether the nodes reach the arbitrator without a proxy. None if they could not find out.
    direct: bool | None = None
    # The services that fail together with a node. None if the nodes could not find out.
    dependencies: tuple[Dependency, ...] | None = None
    # The version of corosync.conf at the time of the report, if it has one.
    config_version: int | None = None
    # The date of the report by the arbitrator's clock, such as 2026-12-22. Empty if unknown.
    reported_on: str = field(default="", metadata={"key": "told_on"})
    # Pairs of a node ID and its votes, with node 0 for the device. Empty if not reported. They are
    # used for forecasts, and do not affect the vote.
    votes: tuple[tuple[int, int], ...] = ()
    # Whether the cluster runs Proxmox VE. None if not reported.
    proxmox: bool | None = None
    # The boot guard that the setup found or installed on every node, together with
    # `thirdvote-take-over`. None if a node may lack them. This affects only advice.
    boot_guard_version: int | None = None
    # The checksum of the helper files on every node. None if they differ, or were not reported.
    files_checksum: int | None = None
    consensus_ms: int | None = field(default=None, metadata={"key": "consensus"})
    expected_votes: int | None = None
    # Whether the setup found or installed the timer for the nodes' own reports on every node.
    has_timer: bool = field(default=False, metadata={"key": "timer"})
    # False if the setup found no HA resources, and no node has reported HA's watchdog since.
    has_ha: bool | None = None
    # The names in corosync.conf. The arbitrator stores them with its other node names, not here.
    names: tuple[ReportedName, ...] = ()
    # Empty until a node has sent a report of its own.
    nodes: tuple[NodeValues, ...] = ()
    # A Unix time, or 0. It is saved only while `has_ha` is False, which expires without reports.
    last_node_report_at: float = field(default=0.0, compare=False)

    @property
    def has_node_reports(self) -> bool:
        """Whether nodes keep these values up to date, or are expected to."""
        return self.has_timer or bool(self.nodes)

    @property
    def longest_token_ms(self) -> int:
        """The token timeout, or the longer one for which `consensus_ms` is the default (1.2 x)."""
        return min(MAX_TOKEN_MS, max(self.token_ms, token_for_consensus_ms(self.consensus_ms)))

    def to_json(self) -> dict[str, Any]:
        """Return the object for `tell-times` in docs/api.md. Most defaults are left out."""
        keys = get_keys(ReportedTimeouts)
        values = {
            keys[member.name]: to_json(getattr(self, member.name))
            for member in fields(self)
            if getattr(self, member.name) != member.default
        }
        values["wait_for_all"] = self.wait_for_all
        if self.boot_guard_version is not None:
            values["boot_guard"] = True
        return values
