"""Inspect a running cluster: its nodes, Corosync's state, and whether it is ready for a change.

The picture of a cluster is built in two stages. `inspect_node` reads one node's corosync.conf and
quorum status into a `NodeInspection`. `connect_from_node` or `connect_from_outside` then compares
the files of all reachable nodes, and returns a `RunningCluster`. The `check_*` functions test the
preconditions of a change, and `device_status.wait_for_vote` verifies its result.

A *node* is an entry in corosync.conf, and a *host* is the means of running commands on it. The
*device* is Corosync's quorum device.

A *killed run* is an earlier `join`, `tune` or `remove` that did not finish, and left an entry in
the `journal`. Its edit may have reached only some nodes, so their backups are compared instead,
unless the entry says that all nodes had loaded the new file.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace

from thirdvote.core.portable.fault_tolerance import FFSPLIT, VoteCount
from thirdvote.core.portable.grammar import is_or_are
from thirdvote.core.portable.quoting import format_command
from thirdvote.errors import UserError
from thirdvote.node_setup.conf import cluster as conf_cluster
from thirdvote.node_setup.conf.cluster import (
    ConfiguredCluster,
    ConfiguredNode,
    advise_on_voteless_node,
)
from thirdvote.node_setup.conf.conf_edit import VERSION_KEY
from thirdvote.node_setup.conf.corosync_conf import ConfError, ConfigDocument, ConfigMap
from thirdvote.node_setup.execution.host import (
    COMMAND_TIMEOUT_S,
    EXIT_NOT_FOUND,
    CommandResult,
    Host,
    check_is_root,
    map_hosts,
    path_exists,
    try_script,
)
from thirdvote.node_setup.nodes import packages, sbd
from thirdvote.node_setup.nodes.journal import ConfFile, JournalEntry, read_conf_file

CONF_PATH = "/etc/corosync/corosync.conf"

# This is in Proxmox VE's cluster file system, which copies it to `CONF_PATH` on every node and
# reloads it.
PROXMOX_CONF_PATH = "/etc/pve/corosync.conf"

PROGRAMS = ("corosync-cfgtool", "corosync-quorumtool", *packages.PROGRAMS)


# New certificates are backdated by a day, so half a day of skew is harmless.
MAX_CLOCK_SKEW_S = 43_200

# The exit statuses of `corosync-quorumtool -s`.
EXIT_QUORATE = 0
EXIT_INQUORATE = 2

RELOAD_COMMAND = ("corosync-cfgtool", "-R")

# Corosync refuses to reload while it forms a new membership (a ring). That includes waiting for
# the device's vote for up to `sync_timeout`, which is 30 s by default.
RING_FORMATION_TIMEOUT_S = 40.0
_RELOAD_RETRY_INTERVAL_S = 0.5
_TRY_AGAIN_TEXT = "CS_ERR_TRY_AGAIN"

# How the errors of `corosync-cfgtool` start. Corosync 3.1.9 still exits with 0 after them.
_ERROR_PREFIX = "Could not "

# Has Corosync validate the first of the two files that exists. The appended `logging` section
# sends the result to us instead of the log.
CONF_TEST_COMMAND = (
    "sh",
    "-c",
    'for conf; do [ ! -e "$conf" ] || break; done; { cat "$conf"; '
    "printf '\\nlogging {\\n%s\\n%s\\n%s\\n}\\n' "
    "'to_stderr: yes' 'to_syslog: no' 'to_logfile: no'; } | corosync -t -c /dev/stdin 2>&1",
    "sh",
    PROXMOX_CONF_PATH,
    CONF_PATH,
)

FIX_CONF_HINT = "correct it on all nodes"
UPGRADE_HINT = "update Corosync on all nodes. Until then, corosync-qnetd can serve them"

# Matches Corosync's three formats for such an error. The groups are the line number, which only
# the first format has, and the message.
_CONF_ERROR_RE = re.compile(
    r"(?:parser error: \S+:(\d+): |parse error in config: "
    r"| error +\[\w+ *\] (?:parse error in config: )?)(.+)"
)

# The parts of the output of `corosync-quorumtool -s`. It lists the device as a member with ID 0.
_FIELD_RE = re.compile(r"^([A-Z][\w ]*):[ \t]+(.*?)[ \t]*$", re.MULTILINE)
_MEMBER_RE = re.compile(r"^ *(\d+) +(\d+) +(.*?)[ \t]*$", re.MULTILINE)
_MEMBERS_HEADING = "Membership information"
_DEVICE_FLAGS_RE = re.compile(r"^(?:NR|N?A,N?V,N?MW)$")
_DEVICE_NODE_ID = 0


# Connects to a node. Returns None for a manual node, and raises UserError on failure.
HostFactory = Callable[[ConfiguredNode], Host | None]


@dataclass(frozen=True, slots=True)
class MemberReport:
    """A member in the output of `corosync-quorumtool -s`."""

    votes: int
    # "NR" (not registered), or the flags alive, voting and master wins, as in "A,V,NMW". None if
    # no member has a device.
    device: str | None

    @property
    def has_device_vote(self) -> bool:
        """Whether the member's device is alive and voting."""
        return self.device is not None and self.device.startswith("A,V,")


@dataclass(frozen=True, slots=True)
class QuorumStatus:
    """The output of `corosync-quorumtool -s` on one node."""

    # The ID of this node.
    node: int
    quorate: bool
    expected_votes: int
    total_votes: int
    # The number of votes that a partition needs.
    quorum: int
    # By node ID, without the device.
    members: dict[int, MemberReport]
    # The votes that this node now gets from the device, or None if no device is registered.
    device_votes: int | None
    # Whether the node has enough votes, but is inquorate because it has not yet seen all nodes at
    # once since it started. See `wait_for_all` in votequorum(5).
    waits_for_all: bool = False
    # Whether Corosync runs with `wait_for_all`, which a reload neither adds nor removes. This is
    # false with `two_node`, which implies that option, but only until the device is added.
    has_wait_for_all: bool = False

    @property
    def node_votes(self) -> int:
        """The votes of the members, without the device's."""
        return sum(member.votes for member in self.members.values())

    @property
    def has_device_vote(self) -> bool:
        """Whether this node counts the device's vote, and every member's device is voting."""
        return bool(self.device_votes) and all(
            member.has_device_vote for member in self.members.values()
        )


@dataclass(frozen=True, slots=True)
class NodeHost:
    """A configured node, and the host that runs commands on it."""

    node: ConfiguredNode
    host: Host


@dataclass(frozen=True, slots=True)
class RunningCluster:
    """A cluster, with the connections to its nodes and the remains of any killed run."""

    config: ConfiguredCluster
    # The first node's corosync.conf. If a killed run left a partial change, the text before it.
    conf_text: str
    is_proxmox: bool
    # The nodes on which we can run commands. The first one creates the key.
    reachable_nodes: tuple[NodeHost, ...]
    # The nodes that SSH does not reach. See `manual_steps`.
    manual_nodes: tuple[ConfiguredNode, ...] = ()
    # What a killed run was doing.
    journal_entry: JournalEntry | None = None
    # Whether a killed run has left a changed corosync.conf on some node.
    is_half_written: bool = False
    # The highest config_version on any reachable node.
    highest_version: int | None = None

    @property
    def hosts(self) -> list[Host]:
        return [node_host.host for node_host in self.reachable_nodes]

    @property
    def conf_path(self) -> str:
        """The path of the corosync.conf to edit."""
        return PROXMOX_CONF_PATH if self.is_proxmox else CONF_PATH


@dataclass(frozen=True, slots=True)
class NodeInspection:
    """A cluster as one of its nodes sees it."""

    node: ConfiguredNode
    config: ConfiguredCluster
    # See `RunningCluster.conf_text`.
    conf_text: str
    is_proxmox: bool
    quorum: QuorumStatus


def count_current_votes(quorum: QuorumStatus, conf: ConfigMap | None) -> VoteCount:
    """Return the votes as this node counts them now. Offline nodes are taken from `conf`."""
    conf = conf or ConfigMap({})
    nodes = {node.node_id: node.votes for node in conf_cluster.parse_nodes(conf)}
    nodes.update({node_id: member.votes for node_id, member in quorum.members.items()})
    algorithm = conf.value("quorum.device.net.algorithm") or FFSPLIT
    two_node = bool(conf.number("quorum.two_node")) and quorum.device_votes is None
    return VoteCount(nodes, quorum.device_votes or 0, algorithm, two_node, quorum.expected_votes)


def parse_quorum(text: str) -> QuorumStatus:
    """Parse the output of `corosync-quorumtool -s`. Raise `UserError` if it shows no votes."""
    header, _, member_table = text.partition(_MEMBERS_HEADING)
    fields = {match[1]: match[2] for match in _FIELD_RE.finditer(header)}
    try:
        members = {
            int(match[1]): _parse_member(match) for match in _MEMBER_RE.finditer(member_table)
        }
        device = members.pop(_DEVICE_NODE_ID, None)
        quorate = fields["Quorate"] == "Yes"
        total_votes = int(fields["Total votes"])
        needed_votes = int(fields["Quorum"].split()[0])
        is_blocked = not quorate and total_votes >= needed_votes
        flags = fields.get("Flags", "").split()
        return QuorumStatus(
            node=int(fields["Node ID"]),
            quorate=quorate,
            expected_votes=int(fields["Expected votes"]),
            total_votes=total_votes,
            quorum=needed_votes,
            members=members,
            device_votes=None if device is None else device.votes,
            waits_for_all=is_blocked and "WaitForAll" in flags,
            has_wait_for_all="WaitForAll" in flags and "2Node" not in flags,
        )
    except (KeyError, ValueError, IndexError):
        raise UserError(
            "corosync-quorumtool does not show votes",
            "run corosync-quorumtool -s to check its output. "
            "corosync.conf needs `provider: corosync_votequorum`",
        ) from None


def _parse_member(match: re.Match[str]) -> MemberReport:
    # A row looks like "1  1  A,V,NMW pve1 (local)": the node ID, its votes, the device's flags and
    # the node's name. Without a device, the flags are missing and the name is the third column.
    column = match[3].split(" ")[0]
    return MemberReport(int(match[2]), column if _DEVICE_FLAGS_RE.match(column) else None)


def parse_conf_error(output: str) -> str:
    """Return the error in the output of `CONF_TEST_COMMAND`, or "" if there is none."""
    match = _CONF_ERROR_RE.search(output)
    if match is None:
        return ""
    line_number, message = match.groups()
    location = f", line {line_number}" if line_number else ""
    return f"Corosync does not start with corosync.conf{location}: {message.rstrip('.')}"


def parse_version_error(output: str) -> str:
    """Return an error message if `corosync -v` shows a version below 3, or else "".

    Earlier versions have different settings.
    """
    version = re.search(r"version '([0-2]\.[0-9.]*)", output)
    return f"Corosync {version[1]} runs there, and thirdvote needs version 3" if version else ""


def query_quorum(host: Host, timeout_s: float = COMMAND_TIMEOUT_S) -> QuorumStatus:
    """Ask Corosync on a node for its quorum status. Raise `UserError` if it is not running."""
    result = host.run("corosync-quorumtool", "-s", timeout_s=timeout_s)
    if result.status == EXIT_NOT_FOUND:
        raise UserError(
            f"{host.name} does not seem to be a cluster node: {result.last_line}",
            "run this on a node of the cluster",
        )
    if result.status not in (EXIT_QUORATE, EXIT_INQUORATE):
        check_is_root(host)
        if not path_exists(host, CONF_PATH):
            raise _no_cluster_error(host, CONF_PATH)
        hint = f"if Corosync is not running on {host.name}, start it: systemctl start corosync"
        raise UserError(f"{host.name} does not report its votes: {result.last_line}", hint)
    return parse_quorum(result.text)


def _no_cluster_error(host: Host, path: str) -> UserError:
    return UserError(
        f"{host.name} is in no cluster: it has no {path}",
        "run this on a node of a cluster. On Proxmox VE, create a cluster first: pvecm create NAME",
    )


def read_cmap_value(host: Host, path: str) -> str | None:
    """Return the value of a key in the running Corosync, or None if it cannot be read."""
    result = host.run("corosync-cmapctl", "-g", path)
    if result.status:
        return None
    # The output looks like "quorum.device.votes (u32) = 1".
    return result.text.partition(" = ")[2].strip()


def read_highest(cluster: RunningCluster, path: str, default: int = 0) -> int:
    """Return a key's highest value on any reachable node. `default` is for a missing key."""
    values = map_hosts(cluster.hosts, lambda host: read_cmap_value(host, path) or "")
    return max(int(value) if value.isdigit() else default for value in values)


def reload(host: Host) -> CommandResult:
    """Make Corosync on all nodes reload its file, retrying while a membership is forming.

    The result's status is non-zero if Corosync reported an error.

    Raises:
        UserError: If the node is unreachable.
    """
    deadline = time.monotonic() + RING_FORMATION_TIMEOUT_S
    while True:
        result = host.run(*RELOAD_COMMAND)
        output = f"{result.text}{result.stderr}"
        if _ERROR_PREFIX in output and not result.status:
            result = replace(result, status=1)
        should_retry = result.status != 0 and _TRY_AGAIN_TEXT in output
        if not should_retry or time.monotonic() >= deadline:
            return result
        time.sleep(_RELOAD_RETRY_INTERVAL_S)


def inspect_node(host: Host) -> NodeInspection:
    """Read one node's view of its cluster. Raise `UserError` if it is not a working node."""
    quorum = query_quorum(host)
    version_error = parse_version_error(host.run("corosync", "-v").text)
    if version_error:
        raise UserError(f"{host.name}: {version_error}", UPGRADE_HINT)

    is_proxmox = path_exists(host, PROXMOX_CONF_PATH)
    path = PROXMOX_CONF_PATH if is_proxmox else CONF_PATH
    file = read_conf_file(host, path, path)
    if file is None:
        raise _no_cluster_error(host, path)
    text = file.get_base_text(keep_edit=file.is_started)
    document = ConfigDocument(text)
    conf_error = parse_conf_error(host.run(*CONF_TEST_COMMAND).text)
    if conf_error:
        raise ConfError(conf_error, FIX_CONF_HINT)
    with guard_conf_hints(host, text):
        config = conf_cluster.build_cluster(document)
        return NodeInspection(config.get_node(quorum.node), config, text, is_proxmox, quorum)


@contextmanager
def guard_conf_hints(host: Host, conf_text: str) -> Iterator[None]:
    """Make the hint of a `ConfError` safe with SBD, because a corrected file has to be loaded."""
    try:
        yield
    except ConfError as error:
        if error.hint:
            error.hint = sbd.guard_cluster_hint(error.hint, [host], conf_text)
        raise


def connect_from_node(
    local_host: Host, inspection: NodeInspection, connect: HostFactory
) -> RunningCluster:
    """Connect to the other nodes of the local node's cluster. Raise `UserError` on failure."""
    reachable = [NodeHost(inspection.node, local_host)]
    manual_nodes = []
    for node in inspection.config.nodes:
        if node == inspection.node:
            continue
        host = connect(node)
        if host is None:
            manual_nodes.append(node)
        else:
            reachable.append(NodeHost(node, host))
    cluster = RunningCluster(
        inspection.config,
        inspection.conf_text,
        inspection.is_proxmox,
        tuple(reachable),
        tuple(manual_nodes),
    )
    return _load_conf_files(cluster)


def connect_from_outside(hosts: Sequence[Host], inspection: NodeInspection) -> RunningCluster:
    """Match the hosts that the user named to a cluster's nodes. `inspection` is the first host's.

    Raises:
        UserError: Unless the hosts are exactly the cluster's nodes, in any order.
    """
    config = inspection.config
    quorums = map_hosts(hosts, query_quorum)
    host_by_id = {quorum.node: host for quorum, host in zip(quorums, hosts)}
    missing = [node.label for node in config.nodes if node.node_id not in host_by_id]
    if missing:
        raise UserError(
            f"the cluster {config.name!r} has more nodes than you named: {', '.join(missing)}",
            "name all nodes: each gets the certificate and the new corosync.conf",
        )
    if len(host_by_id) > len(config.nodes) or len(host_by_id) < len(hosts):
        raise UserError(
            f"some of the named hosts are not nodes of {config.name!r}, or named twice",
            "name each node of one cluster once",
        )
    # Move the first host's node to the front.
    nodes = sorted(config.nodes, key=lambda node: node != inspection.node)
    reachable = tuple(NodeHost(node, host_by_id[node.node_id]) for node in nodes)
    return _load_conf_files(
        RunningCluster(config, inspection.conf_text, inspection.is_proxmox, reachable)
    )


def find_conflicting_keys(first_text: str, second_text: str, was_killed: bool) -> list[str]:
    """Return the keys that differ between two nodes' files.

    If a run `was_killed`, config_version is ignored: a partial undo leaves the same content with
    different versions.
    """
    keys = conf_cluster.find_differing_keys(first_text, second_text)
    return [key for key in keys if not (was_killed and key == VERSION_KEY)]


def _load_conf_files(cluster: RunningCluster) -> RunningCluster:
    """Read every node's corosync.conf, and return the cluster with what a killed run has left.

    Raises:
        UserError: If the files differ for any other reason.
    """
    first_host = cluster.hosts[0]

    def read_conf(host: Host) -> ConfFile:
        file = read_conf_file(host, CONF_PATH, cluster.conf_path)
        if file is None:
            hint = f"copy the file from {first_host.name}, then: corosync-cfgtool -R"
            raise UserError(
                f"{host.name} has no {CONF_PATH}",
                sbd.guard_cluster_hint(hint, cluster.hosts, cluster.conf_text),
            )
        return file

    files = map_hosts(cluster.hosts, read_conf)
    reference = files[0]
    if cluster.is_proxmox:
        reference = read_conf_file(first_host, PROXMOX_CONF_PATH, PROXMOX_CONF_PATH) or reference
    # A run marks its journal entries as started only after all nodes have loaded the new file, so
    # one such entry is enough.
    keep_edit = any(file.is_started for file in files)
    text = reference.get_base_text(keep_edit=keep_edit)
    config = conf_cluster.parse_cluster(text)
    if cluster.is_proxmox and config.version is None:
        hint = "add config_version: 1 to its section totem"
        raise ConfError("corosync.conf has no totem.config_version, which Proxmox VE needs", hint)
    cluster = replace(cluster, config=config, conf_text=text)

    entries = [file.journal_entry for file in files if file.journal_entry]
    for host, file in zip(cluster.hosts, files):
        base_text = file.get_base_text(keep_edit=keep_edit)
        _check_same_settings(host, base_text, cluster, was_killed=bool(entries))

    versions = {conf_cluster.parse_cluster(file.text).version or 0 for file in (reference, *files)}
    has_partial_edit = any(file.text != file.get_base_text(keep_edit=keep_edit) for file in files)
    # A killed run may have marked its entry as started on only some nodes.
    latest_entries = [entry for entry in entries if entry.is_started] or entries
    return replace(
        cluster,
        journal_entry=latest_entries[0] if latest_entries else None,
        is_half_written=len(versions) > 1 or has_partial_edit,
        highest_version=None if config.version is None else max(versions),
    )


def _check_same_settings(
    host: Host, conf_text: str, cluster: RunningCluster, was_killed: bool
) -> None:
    """Raise `UserError` if `conf_text`, which is from `host`, conflicts with the cluster's."""
    try:
        keys = find_conflicting_keys(cluster.conf_text, conf_text, was_killed)
    except ConfError as error:
        raise ConfError(f"{host.name}: {error}", error.hint) from None
    if keys:
        newer = "" if cluster.config.version is None else ", with the higher config_version,"
        hint = f"copy the right one{newer} to {CONF_PATH} on both, then: corosync-cfgtool -R"
        raise UserError(
            f"corosync.conf differs between {host.name} and {cluster.hosts[0].name}: "
            f"{', '.join(keys[:3])}",
            sbd.guard_cluster_hint(hint, cluster.hosts, cluster.conf_text, conf_text),
        )


def check_membership(config: ConfiguredCluster, quorum: QuorumStatus, node_name: str) -> None:
    """Raise `UserError` unless the node with this status sees all nodes and is quorate."""
    missing = [node.label for node in config.nodes if node.node_id not in quorum.members]
    if missing:
        raise UserError(
            f"{node_name} does not see all nodes of the cluster: "
            f"{', '.join(missing)} {is_or_are(missing)} missing",
            "start the missing nodes first: the change is made on every node. If they are up, "
            "`corosync-cfgtool -s` shows at which address Corosync is: "
            "Debian's /etc/hosts may send it to 127.0.1.1",
        )
    if not quorum.quorate:
        raise UserError(
            f"the cluster has no quorum on {node_name}",
            advise_on_voteless_node(config) or "see why: corosync-quorumtool -s",
        )


def check_ready(cluster: RunningCluster) -> None:
    """Raise `UserError` unless all nodes are members, quorate, and can write corosync.conf."""
    path = cluster.conf_path

    def check(host: Host) -> None:
        check_membership(cluster.config, query_quorum(host), host.name)
        # $1 is corosync.conf. It is replaced by a rename, so its real directory is tested too.
        script = 'test -w "$1" && test -w "$(dirname "$(readlink -f "$1")")"'
        if try_script(host, script, path).status:
            list_command = format_command("ls", "-ld", path.rpartition("/")[0])
            raise UserError(
                f"{path} on {host.name} cannot be written",
                f"is this root, and is the file system writable? {list_command}",
            )

    map_hosts(cluster.hosts, check)


def check_clocks(hosts: Sequence[Host]) -> None:
    """Raise `UserError` if a node's clock is so far off that it could reject new certificates."""

    def check(host: Host) -> None:
        node_time = host.run("date", "+%s").text.strip()
        now = time.time()
        if node_time.isdigit() and abs(int(node_time) - now) > MAX_CLOCK_SKEW_S:
            raise UserError(
                f"certificates need the right time, but it is {_format_utc(int(node_time))} UTC "
                f"on {host.name}, and {_format_utc(now)} UTC on this host",
                "set the clock that is wrong. "
                f"`timedatectl` on {host.name} shows whether it is synchronised",
            )

    map_hosts(hosts, check)


def _format_utc(timestamp: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M", time.gmtime(timestamp))
