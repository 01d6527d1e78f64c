"""The records that the collectors fill in and the checks evaluate.

A field that ends in `problem` holds an error message, and is empty if there was no error. `where`
is the name under which a host appears in findings.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum, IntEnum, auto
from typing import TYPE_CHECKING

from thirdvote.api.codec import from_json
from thirdvote.api.shapes import Absent, Cluster, Group
from thirdvote.core.model.node_names import NodeNames
from thirdvote.core.settings import Settings
from thirdvote.explain.status_response import StatusResponse
from thirdvote.node_setup.conf.cluster import ConfiguredNode, parse_nodes
from thirdvote.node_setup.conf.corosync_conf import ConfError, ConfigDocument
from thirdvote.node_setup.nodes.running_cluster import QuorumStatus
from thirdvote.node_setup.nodes.sbd import SbdConfig

# `thirdvote status` imports this module on nodes, where it has no use for this import.
if TYPE_CHECKING:
    from thirdvote.explain.health.arbitrator_health import ArbitratorProblem

# The value of `DaemonFacts.state` while the daemon is connected to the arbitrator.
CONNECTED = "Connected"


@dataclass(frozen=True, slots=True)
class CertificateSummary:
    """The details of an X.509 certificate. `subject` and `issuer` are common names."""

    subject: str
    issuer: str
    valid_from: datetime
    valid_until: datetime
    # SHA-256 in hexadecimal, with colons between the bytes.
    fingerprint: str
    # In lowercase hexadecimal.
    serial_number: str = ""


@dataclass(frozen=True, slots=True)
class DatabaseFacts:
    """The contents of the NSS database that holds a node's certificates."""

    exists: bool
    # The permission bits of the database's directory.
    mode: int = 0
    # Why the database cannot be read, and what to do about it.
    problem: str = ""
    hint: str = ""
    # The CAs that the node trusts.
    authorities: tuple[CertificateSummary, ...] = ()
    # The cluster's client certificate, and whether its private key is present.
    certificate: CertificateSummary | None = None
    has_key: bool = False
    # Whether one of `authorities` issued the cluster's certificate.
    has_trusted_issuer: bool = False


class ProbeStage(IntEnum):
    """The last stage that a test connection to the arbitrator completed."""

    NOTHING = 0
    TCP = 1
    PREINIT = 2
    TLS = 3
    # The arbitrator accepted the node's certificate, or both agreed not to use TLS.
    ALL = 4


@dataclass(frozen=True, slots=True)
class ProbeResult:
    """The outcome of a test connection from a node to the arbitrator."""

    passed: ProbeStage
    # Why the next stage failed.
    problem: str = ""
    # The TLS mode that the arbitrator announced: "off", "on" or "required".
    server_tls: str = ""
    used_tls: bool = False
    round_trip_s: float | None = None
    # The arbitrator's certificate, and whether a CA that the node trusts issued it.
    server_certificate: CertificateSummary | None = None
    server_has_trusted_issuer: bool = False
    # The arbitrator supports none of the TLS versions that were offered.
    is_version_refused: bool = False
    # The TCP connection was refused, as opposed to getting no response.
    is_port_closed: bool = False


@dataclass(frozen=True, slots=True)
class SystemdUnit:
    """The state of an installed systemd service."""

    name: str
    is_active: bool
    is_enabled: bool
    # The service exited with an error, and systemd will not restart it.
    has_failed: bool = False


@dataclass(frozen=True, slots=True)
class DaemonFacts:
    """The status of the device's daemon, as shown by `corosync-qdevice-tool -sv`."""

    # "Connected", "Connecting", "Connect failed" or "Disconnected".
    state: str
    # Whether the daemon casts the vote in Corosync. None while it waits for the arbitrator.
    is_casting: bool | None
    # The arbitrator's `host:port`, as configured when the daemon started.
    qnetd_host: str
    algorithm: str
    tls: str
    timeout_ms: int | None
    # "Undefined", "Pass" or "Fail". Empty if heuristics are disabled.
    heuristics: str
    last_poll: str


@dataclass(frozen=True, slots=True)
class NodeFacts:
    """Everything that was observed on one cluster node."""

    where: str
    # The path of corosync.conf. On Proxmox VE, this is the editable file in /etc/pve.
    conf_path: str
    # None if the file cannot be read.
    conf_text: str | None = None
    # Why this file cannot be read, or why Corosync would not start with it.
    conf_problem: str = ""
    # An error message if the installed Corosync is too old.
    version_problem: str = ""
    missing_programs: tuple[str, ...] = ()
    units: tuple[SystemdUnit, ...] = ()
    # Corosync's runtime configuration (cmap). Empty if Corosync is not running.
    runtime_conf: Mapping[str, str] = field(default_factory=dict)
    # The loopback address that Corosync uses for a link, if any.
    loopback_address: str = ""
    # The IDs of the nodes that Corosync does not reach on a link, by the link's number.
    unreachable_by_link: Mapping[int, tuple[int, ...]] = field(default_factory=dict)

    # The output of corosync-quorumtool, or why there is none.
    quorum: QuorumStatus | None = None
    quorum_problem: str = ""
    quorum_hangs: bool = False

    # The output of corosync-qdevice-tool, or why there is none.
    daemon: DaemonFacts | None = None
    daemon_problem: str = ""
    daemon_hangs: bool = False
    # corosync-qdevice-tool is not installed, so the daemon could not be queried.
    is_daemon_tool_missing: bool = False
    # A recent line of the daemon's log, if the daemon is stopped or disconnected.
    daemon_log: str = ""

    database: DatabaseFacts | None = None
    # The node's own addresses.
    addresses: tuple[str, ...] = ()
    # The addresses to which quorum.device.net.host resolves on this node.
    arbitrator_addresses: tuple[str, ...] = ()
    # The address that the resolver always returns first, if there are several.
    fixed_first_address: str = ""
    # Whether the name resolves without a name server.
    is_in_hosts_file: bool = False
    resolve_problem: str = ""
    probe: ProbeResult | None = None

    # The offset from the local clock. None for the local host.
    clock_ahead_s: float | None = None
    # None if unknown.
    clock_synchronized: bool | None = None
    # None if SBD, the watchdog daemon of Pacemaker clusters, is disabled.
    sbd: SbdConfig | None = None

    # Proxmox VE only: at shutdown, systemd stops corosync-qdevice before the guests.
    stops_before_guests: bool = False
    # The helper files that are missing, and those that differ from this version's.
    missing_guard_files: tuple[str, ...] = ()
    outdated_guard_files: tuple[str, ...] = ()
    # Whether the node has a timer whose last report has reached the arbitrator.
    has_timer: bool = False

    # The command to run on the local host to set the timeouts of this node's cluster.
    tune_command: str = "thirdvote tune"

    @property
    def document(self) -> ConfigDocument | None:
        """The parsed corosync.conf, or None if it is missing or invalid."""
        if self.conf_text is None:
            return None
        try:
            return ConfigDocument(self.conf_text)
        except ConfError:
            return None

    @property
    def configured_nodes(self) -> tuple[ConfiguredNode, ...]:
        """The nodes in corosync.conf. Empty if the file is missing or invalid."""
        document = self.document
        return () if document is None else parse_nodes(document)

    @property
    def configured_names(self) -> NodeNames:
        """The name of each node in corosync.conf, by ID. A name may be empty."""
        return {entry.node_id: entry.name or "" for entry in self.configured_nodes}


@dataclass(frozen=True, slots=True)
class FileFacts:
    """The owner and permission bits of one of the arbitrator's files or directories."""

    path: str
    mode: int
    owner_uid: int
    is_directory: bool
    # True if it holds a private key, or is a socket that controls the arbitrator.
    is_secret: bool
    # True if it is reached through a link in the data directory.
    is_linked: bool = False
    # True if the arbitrator only reads it, and has permission to. Its owner then does not matter.
    is_readable_input: bool = False


@dataclass(frozen=True, slots=True)
class FileSystem:
    """The file system that holds the data directory."""

    free_bytes: int
    kind: str
    is_read_only: bool


class ControlSocketState(Enum):
    """The outcome of querying an arbitrator over its local socket."""

    RESPONDING = auto()
    NOT_RUNNING = auto()
    # The current user has no permission to use the socket.
    PERMISSION_DENIED = auto()
    # The arbitrator seems to be running, but does not respond.
    UNRESPONSIVE = auto()
    # The arbitrator responds, but is not the leader of its group.
    STANDBY = auto()


@dataclass(frozen=True, slots=True)
class StockCluster:
    """A cluster as listed by corosync-qnetd-tool, which does not show who has quorum."""

    name: str
    # The IDs of configured nodes that are not connected.
    missing: tuple[int, ...]
    # The tool's "Vote" field for each connected node that lacks the vote.
    without_vote: Mapping[int, str]
    # The source address of each connected node.
    addresses: Mapping[int, str]


@dataclass(frozen=True, slots=True)
class ArbitratorFacts:
    """Everything that was observed about an arbitrator on the local host."""

    where: str
    # True for corosync-qnetd, for which most of the fields below keep their defaults.
    is_stock: bool
    # The path of the data directory.
    data_dir: str
    # Whether the arbitrator responded to our query.
    control_state: ControlSocketState
    # The error message, if the arbitrator did not respond.
    error_message: str = ""
    # The settings that `doctor` loaded. The running arbitrator may use different ones.
    settings: Settings = field(default_factory=Settings)

    # The response to the `status` command. Empty if there was none.
    status: StatusResponse = field(default_factory=StatusResponse)
    clusters: tuple[Cluster, ...] = ()
    stock_clusters: tuple[StockCluster, ...] = ()
    offline_clusters: tuple[Absent, ...] = ()

    # None stands for all addresses.
    listen_host: str | None = None
    listen_port: int = 0
    # Why the port does not respond.
    port_problem: str = ""
    # The ID of the process that holds the lock on the data directory.
    lock_owner_pid: int | None = None
    # If the arbitrator is not running: another program that listens on its port.
    port_listener: str = ""
    # The data directory of that program, if it is an arbitrator too.
    listener_data_dir: str = ""

    files: tuple[FileFacts, ...] = ()
    # The user ID that owns the data directory.
    owner_uid: int = 0
    # None if there is no data directory.
    file_system: FileSystem | None = None
    ledger_problem: str = ""
    # The type of a stopped arbitrator's file system, if its inode numbers can change.
    unstable_inodes: str | None = None
    # What would keep a stopped arbitrator from using its data directory, with the remedy.
    obstacle: str = ""

    # The fingerprints of the arbitrator's server and CA certificates.
    fingerprints: tuple[str, ...] = ()
    # Problems that the next start would have. If thirdvote responds, they are in `status` instead.
    certificate_problems: tuple[ArbitratorProblem, ...] = ()
    # The serial numbers of revoked cluster certificates.
    revoked_serials: tuple[str, ...] = ()

    units: tuple[SystemdUnit, ...] = ()
    # The addresses of the local host.
    addresses: tuple[str, ...] = ()
    # True on a cluster node, and in a container, whose host could be one.
    may_be_node: bool = False
    # Whether an SSH client is installed. Our container image has none.
    has_ssh: bool = True
    # The names of the clusters that have been issued a certificate.
    enrolled_clusters: tuple[str, ...] = ()

    @property
    def group(self) -> Group | None:
        """The group with which this arbitrator shares its vote, if its status names one."""
        return from_json(Group, self.status["group"]) if "group" in self.status else None
