"""Warn about a VPN that its drop-in cannot keep up until the guests have stopped."""

from __future__ import annotations

from thirdvote.node_setup.execution.host import Host, map_hosts, try_script
from thirdvote.node_setup.nodes import node_files
from thirdvote.node_setup.nodes.running_cluster import RunningCluster

# A service that starts after one of these units stops before the guests do. At boot, it waits for
# quorum, because these units do.
_LATE_UNITS = frozenset(
    {
        "multi-user.target",
        "graphical.target",
        "pve-guests.service",
        "pve-ha-lrm.service",
        "pve-ha-crm.service",
    }
)

_PROPERTY_SCRIPT = 'systemctl show --value -p "$2" -- "$1"'


def find_warnings(cluster: RunningCluster, arbitrator: str = "") -> list[str]:
    """Return a warning for each such VPN. `arbitrator` is the same as for `plan_installation`."""
    if not cluster.is_proxmox:
        return []

    def check(host: Host) -> list[str]:
        services = node_files.list_vpn_services(host, arbitrator)
        warnings = [_check_service(host, service) for service in services]
        return list(filter(None, warnings))

    return [warning for warnings in map_hosts(cluster.hosts, check) for warning in warnings]


def _check_service(host: Host, service: str) -> str:
    if _read_property(host, service, "LoadState") == ["not-found"]:
        return (
            f"warning: {host.name} has a VPN's drop-in for {service}, but no such service: "
            f"correct the name of {node_files.UNIT_DIRECTORY}/{service}.d, or delete it"
        )
    late_units = _LATE_UNITS.intersection(_read_property(host, service, "After"))
    if late_units:
        return (
            f"warning: {host.name} never gets quorum if it boots alone, because {service} waits "
            "for the guests. At shutdown, it stops that VPN before its guests, and is fenced if "
            f"it is the last node: remove {' and '.join(sorted(late_units))} from After= in "
            "that service"
        )
    return ""


def _read_property(host: Host, service: str, name: str) -> list[str]:
    return try_script(host, _PROPERTY_SCRIPT, service, name).text.split()
