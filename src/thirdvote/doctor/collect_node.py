"""Inspect a local or remote node by running its own tools and parsing their output.

Each `_with_*` function returns a copy of the facts with further fields filled in. Nothing on the
node is modified.
"""

from __future__ import annotations

import re
import time
from dataclasses import replace

from thirdvote.core.portable.quoting import escape_unprintable
from thirdvote.doctor.observations import CONNECTED, DaemonFacts, NodeFacts, SystemdUnit
from thirdvote.doctor.remote import (
    COMMAND_TIMEOUT_S,
    RemoteHost,
    run_with_timeout,
)
from thirdvote.errors import UserError
from thirdvote.node_setup.conf import corosync_conf
from thirdvote.node_setup.conf.cluster import parse_device
from thirdvote.node_setup.conf.corosync_conf import ConfigMap
from thirdvote.node_setup.execution.host import (
    EXIT_NOT_FOUND,
    EXIT_TIMEOUT,
    NODE_DAEMON_UNIT,
    QDEVICE_UNIT,
    SYSTEMD_RUNTIME_DIR,
    CommandResult,
    Host,
    check_is_root,
    path_exists,
)
from thirdvote.node_setup.nodes import running_cluster, sbd
from thirdvote.node_setup.nodes.network_path import find_fixed_first_address, find_reachable_address
from thirdvote.node_setup.nodes.running_cluster import (
    CONF_PATH,
    EXIT_INQUORATE,
    EXIT_QUORATE,
    PROGRAMS,
    PROXMOX_CONF_PATH,
)

# The timeout of the Corosync queries in `collect_quick`.
QUICK_TIMEOUT_S = 3

# As in `node_files`, which `collect_quick` does not import.
DELIVERED_REPORT_PATH = "/run/thirdvote-report/delivered"

# The cause of a lost connection may be logged a few lines before its consequences.
LOG_LINES = 5
MAX_LOG_LINE_LENGTH = 300

# Prints those of its arguments that are not installed programs.
FIND_MISSING_SCRIPT = 'for each in "$@"; do command -v "$each" > /dev/null || echo "$each"; done'

_UNIT_PROPERTIES = ("-p", "Id", "-p", "LoadState", "-p", "ActiveState", "-p", "UnitFileState")

# A key of the running configuration in corosync-cmapctl, such as `totem.token (u32) = 3000`.
_CMAP_ENTRY_RE = re.compile(r"^(\S+) \(\w+\) = (.*)$", re.MULTILINE)
# A field in corosync-qdevice-tool, such as `State: Connected`.
_DAEMON_FIELD_RE = re.compile(r"^([A-Z][\w ()-]*?):[ \t]+(.*?)[ \t]*$", re.MULTILINE)
# A link's address in corosync-cfgtool, if it is a loopback address: `addr = 127.0.1.1`.
_LOOPBACK_LINK_RE = re.compile(r"^\s*(?:addr|id)\s*=\s*(127\.[0-9.]+|::1)\s*$", re.MULTILINE)
# A link's section in corosync-cfgtool: the heading `LINK ID 0 udp`, and the lines indented below.
_LINK_SECTION_RE = re.compile(r"^LINK ID (\d+).*((?:\n[ \t].*)*)", re.MULTILINE)
# An unreachable node in that section: `nodeid: 2: disconnected`. Corosync 3.0 has the other form.
_UNREACHABLE_NODE_RE = re.compile(r"nodeid:? +(\d+):.*(?:disconnected|link connected:0)")
# An address in the output of `ip address`, such as `inet 192.0.2.11`.
_IP_ADDRESS_RE = re.compile(r" inet6? ([0-9a-fA-F.:]+)")


def is_node(host: Host) -> bool:
    """Return whether the host has a corosync.conf."""
    return path_exists(host, CONF_PATH) or path_exists(host, PROXMOX_CONF_PATH)


def collect(host: RemoteHost, is_this_host: bool) -> NodeFacts:
    """Inspect a node fully, including a test connection to its arbitrator.

    Raises:
        UserError: If we have no root access to the node, or lose the connection to it.
    """
    # Imported late, because `collect_quick` does not need it.
    from thirdvote.node_setup.nodes import node_files

    check_is_root(host)
    clock_ahead_s = None if is_this_host else _measure_clock_offset(host)
    node = _collect_basics(host, COMMAND_TIMEOUT_S)
    is_proxmox = node.conf_path == PROXMOX_CONF_PATH

    cmap_text = _read_output(host, "corosync-cmapctl")
    conf_test_text = _read_output(host, *running_cluster.CONF_TEST_COMMAND)
    ordering = _read_output(host, "systemctl", "show", "-p", "Before", QDEVICE_UNIT)
    # systemd stops services in reverse order, so a service that starts before the one that runs the
    # HA guests (pve-ha-lrm) stops after it.
    outlasts_guests = "pve-ha-lrm.service" in ordering
    changes = node_files.find_outdated(host, node_files.select_files(host, is_proxmox=is_proxmox))
    missing_files = [change.file.path for change in changes if change.before is None]
    # The command differs in every release, but an older one also works.
    compared = [change for change in changes if change.file != node_files.CLUSTER_COMMAND]
    outdated_files = [change.file.path for change in compared if change.before is not None]

    node = replace(
        node,
        version_problem=running_cluster.parse_version_error(_read_output(host, "corosync", "-v")),
        conf_problem=node.conf_problem or running_cluster.parse_conf_error(conf_test_text),
        missing_programs=tuple(_run_script(host, FIND_MISSING_SCRIPT, *PROGRAMS).split()),
        runtime_conf=dict(_CMAP_ENTRY_RE.findall(cmap_text)),
        addresses=query_addresses(host),
        clock_ahead_s=clock_ahead_s,
        clock_synchronized=is_clock_synchronized(host),
        sbd=sbd.parse_sbd_config(
            host.name, _run_script(host, sbd.INSPECT_SCRIPT, *sbd.INSPECT_PATHS)
        ),
        stops_before_guests=is_proxmox and bool(node.units) and not outlasts_guests,
        missing_guard_files=tuple(missing_files),
        outdated_guard_files=tuple(outdated_files),
    )
    return _with_connection(node, host, _merge_conf_for_probe(node, cmap_text))


def collect_quick(host: Host) -> NodeFacts:
    """Query only Corosync and the device's daemon, with short timeouts in case they hang."""
    return _collect_basics(host, QUICK_TIMEOUT_S)


def query_units(host: Host, *names: str) -> tuple[SystemdUnit, ...]:
    """Return the state of those named services that are installed. Empty without systemd."""
    if not path_exists(host, SYSTEMD_RUNTIME_DIR):
        return ()
    units = []
    for block in _read_output(host, "systemctl", "show", *_UNIT_PROPERTIES, *names).split("\n\n"):
        properties = {}
        for line in block.splitlines():
            key, _, value = line.partition("=")
            properties[key] = value
        if properties.get("LoadState") != "loaded":
            continue
        unit = SystemdUnit(
            name=properties.get("Id", "").removesuffix(".service"),
            is_active=properties.get("ActiveState") == "active",
            is_enabled=properties.get("UnitFileState") == "enabled",
            has_failed=properties.get("ActiveState") == "failed",
        )
        units.append(unit)
    return tuple(units)


def query_addresses(host: Host) -> tuple[str, ...]:
    """Return the host's IP addresses, except loopback and IPv6 link-local ones."""
    addresses = _IP_ADDRESS_RE.findall(_read_output(host, "ip", "-o", "address", "show"))
    return tuple(
        address
        for address in addresses
        if not address.startswith(("fe80:", "127.")) and address != "::1"
    )


def is_clock_synchronized(host: Host) -> bool | None:
    """Return whether the host's clock is synchronized, or None if timedatectl does not say."""
    value = _read_output(host, "timedatectl", "show", "-p", "NTPSynchronized", "--value")
    return {"yes": True, "no": False}.get(value.strip())


def _read_output(host: Host, *command: str) -> str:
    return run_with_timeout(host, *command).text


def _run_script(host: Host, script: str, *arguments: str) -> str:
    return _read_output(host, "sh", "-c", script, "sh", *arguments)


def _measure_clock_offset(host: Host) -> float | None:
    """Return how many seconds the host's clock is ahead of ours, or None if unknown."""
    before = time.time()
    host_time = host.run("date", "+%s.%N").text.strip()
    after = time.time()
    if not re.fullmatch(r"\d+\.\d+", host_time):
        return None
    return float(host_time) - (before + after) / 2


def _collect_basics(host: Host, timeout_s: float) -> NodeFacts:
    def run(*command: str) -> CommandResult:
        return run_with_timeout(host, *command, timeout_s=timeout_s)

    conf_path = PROXMOX_CONF_PATH
    conf = run("cat", conf_path)
    if conf.status != 0:
        # Either this is not Proxmox VE, or its cluster file system (pmxcfs) is down or hangs.
        conf_path = CONF_PATH
        conf = run("cat", conf_path)
    units = query_units(host, "corosync", QDEVICE_UNIT, NODE_DAEMON_UNIT)
    links_text = run("corosync-cfgtool", "-s").text
    loopback_match = _LOOPBACK_LINK_RE.search(links_text)
    node = NodeFacts(
        where=host.name,
        conf_path=conf_path,
        conf_text=conf.text if conf.status == 0 else None,
        conf_problem=conf.last_line if conf.status else "",
        units=units,
        loopback_address=loopback_match[1] if loopback_match else "",
        unreachable_by_link=_parse_unreachable_nodes(links_text),
        has_timer=run("test", "-e", DELIVERED_REPORT_PATH).status == 0,
    )
    node = _with_quorum(node, run("corosync-quorumtool", "-s"))
    return _with_daemon(node, host, run("corosync-qdevice-tool", "-s", "-v"))


def _parse_unreachable_nodes(links_text: str) -> dict[int, tuple[int, ...]]:
    """Return the unreachable nodes of each link that has any, from `corosync-cfgtool -s`."""
    return {
        int(link): tuple(map(int, node_ids))
        for link, section in _LINK_SECTION_RE.findall(links_text)
        if (node_ids := _UNREACHABLE_NODE_RE.findall(section))
    }


def _with_quorum(node: NodeFacts, result: CommandResult) -> NodeFacts:
    if result.status not in (EXIT_QUORATE, EXIT_INQUORATE):
        timed_out = result.status == EXIT_TIMEOUT
        return replace(node, quorum_problem=result.last_line, quorum_hangs=timed_out)
    try:
        return replace(node, quorum=running_cluster.parse_quorum(result.text))
    except UserError as error:
        return replace(node, quorum_problem=str(error))


def _with_daemon(node: NodeFacts, host: Host, result: CommandResult) -> NodeFacts:
    daemon = _parse_daemon_status(result.text) if result.status == 0 else None
    if daemon is not None and daemon.state == CONNECTED:
        return replace(node, daemon=daemon)

    log_lines = _read_daemon_log(host) if node.units else []
    if daemon is not None:
        connection_lines = [line for line in log_lines if "connect" in line.lower()]
        return replace(node, daemon=daemon, daemon_log=_last_line(connection_lines or log_lines))
    return replace(
        node,
        daemon_hangs=result.status == EXIT_TIMEOUT,
        is_daemon_tool_missing=result.status == EXIT_NOT_FOUND,
        daemon_problem=result.last_line,
        daemon_log=_last_line(log_lines),
    )


def _parse_daemon_status(text: str) -> DaemonFacts | None:
    """Parse the output of `corosync-qdevice-tool -sv`. Return None if it is not recognized."""
    general_text, _, net_text = text.partition("Qdevice-net information")
    general = dict(_DAEMON_FIELD_RE.findall(general_text))
    net = dict(_DAEMON_FIELD_RE.findall(net_text))
    if "State" not in net:
        return None
    interval = general.get("HB interval", "")
    poll_timer = net.get("Poll timer running", "")
    return DaemonFacts(
        state=net["State"],
        is_casting=("cast vote" in poll_timer) if poll_timer.startswith("Yes") else None,
        qnetd_host=net.get("QNetd host", ""),
        algorithm=net.get("Algorithm", ""),
        tls=net.get("TLS", ""),
        timeout_ms=int(interval.removesuffix("ms")) if re.fullmatch(r"\d+ms", interval) else None,
        heuristics=net.get("Heuristics result", "").split(" ")[0],
        last_poll=general.get("Last poll call", ""),
    )


def _read_daemon_log(host: Host) -> list[str]:
    units = ("-u", QDEVICE_UNIT, "-u", NODE_DAEMON_UNIT)
    log = _read_output(host, "journalctl", *units, "-n", str(LOG_LINES), "-o", "cat", "--no-pager")
    return log.strip().splitlines()


def _last_line(lines: list[str]) -> str:
    return escape_unprintable(lines[-1][:MAX_LOG_LINE_LENGTH]) if lines else ""


def _merge_conf_for_probe(node: NodeFacts, cmap_text: str) -> ConfigMap:
    """Return Corosync's running configuration, but with the device's settings from the file.

    This lets an administrator test a change to the device before reloading it.
    """
    running = corosync_conf.parse_cmap(cmap_text).keys
    document = node.document
    configured = document.keys if document is not None else {}
    device = {key: value for key, value in configured.items() if key.startswith("quorum.device.")}
    return ConfigMap({**configured, **running, **device})


def _with_connection(node: NodeFacts, host: RemoteHost, conf: ConfigMap) -> NodeFacts:
    """Add the node's certificates, the arbitrator's addresses, and a test connection to it."""
    # Imported late, because `collect_quick` needs neither these modules nor `cryptography`.
    from thirdvote.common.qdevice.settings import parse_tls_setting
    from thirdvote.doctor import probe
    from thirdvote.node_setup.failover.dependencies import is_in_hosts_file

    device = parse_device(conf)
    if device is None or not device.host:
        return node
    lookup = run_with_timeout(host, "getent", "ahosts", device.host)
    # getent repeats each address for every socket type.
    entries = [line.split()[0] for line in lookup.text.splitlines() if line.strip()]
    resolved = tuple(dict.fromkeys(entries))

    with probe.private_temp_directory() as directory:
        credentials = probe.read_certificates(host, directory)
        node = replace(
            node,
            database=credentials.database,
            arbitrator_addresses=resolved,
            is_in_hosts_file=is_in_hosts_file(host, device.host),
        )
        if not resolved:
            return replace(node, resolve_problem=lookup.last_line)

        tls = parse_tls_setting(conf.value("quorum.device.net.tls"))
        address = device.host
        if len(resolved) > 1:
            address = find_reachable_address(host, device.host, device.port)
            node = replace(node, fixed_first_address=find_fixed_first_address(host, device.host))
        cluster_name = conf.value("totem.cluster_name") or ""
        result = probe.probe(host, address, device.port, cluster_name, tls, credentials)
        return replace(node, probe=result)
