"""Detect whether the arbitrator depends on the cluster that it serves.

If the arbitrator, the router in front of it, or the nodes' DNS servers run on a node or in a
guest, the vote can fail together with that node. Each such case is a `Dependency`.

Proxmox VE guests are recognised by the MAC addresses in their configuration. We cannot list the
guests of other clusters, or see behind a router. In those cases the result is unknown.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from thirdvote.core.portable.parsing import is_loopback
from thirdvote.core.portable.quorum_device import ARBITRATOR, NAME_SERVER, ROUTER, Dependency
from thirdvote.node_setup.conf.cluster import ConfiguredCluster
from thirdvote.node_setup.execution.host import Host, filter_hosts, map_hosts, try_script
from thirdvote.node_setup.nodes import network_path
from thirdvote.node_setup.nodes.running_cluster import RunningCluster

# A sentinel for a host that is known to be neither a node nor a guest of the cluster.
INDEPENDENT = Dependency("")

GUEST_CONFIG_DIRECTORY = "/etc/pve/nodes"

# The first file lists the upstream servers of systemd-resolved.
RESOLV_CONF_PATHS = ("/run/systemd/resolve/resolv.conf", "/etc/resolv.conf")

_GATEWAY_RE = re.compile(r" via (?:inet6? )?(\S+)")
_MAC_RE = re.compile(r"(?:[0-9a-f]{2}:){5}[0-9a-f]{2}", re.IGNORECASE)
_NAMESERVER_RE = re.compile(r"^nameserver\s+(\S+)", re.MULTILINE)


def find_dependencies(
    cluster: RunningCluster, arbitrator: str, port: int
) -> tuple[Dependency, ...] | None:
    """Return the dependencies, () if the arbitrator is independent, or None if that is unknown.

    `arbitrator` is the name or address that the nodes use. They must have connected to it
    recently, so that its MAC address is in their neighbour tables.
    """
    guest_macs = _read_guest_macs(cluster.hosts[0]) if cluster.is_proxmox else None
    addresses = network_path.resolve(cluster.hosts[0], arbitrator)
    locations = {_locate(cluster, guest_macs, address, port) for address in addresses} - {None}
    # Several arbitrators can share one name. In different locations, they do not fail together.
    location = INDEPENDENT if len(locations) > 1 else next(iter(locations), None)

    dependencies = []
    if location is not None and location != INDEPENDENT:
        dependencies.append(location)
    # An address resolves to itself, so this means that the nodes use a name.
    if arbitrator not in addresses:
        dns_dependency = _find_dns_dependency(cluster, guest_macs, arbitrator)
        if dns_dependency is not None:
            dependencies.append(dns_dependency)

    if dependencies or location == INDEPENDENT:
        return tuple(dependencies)
    return None


def format_warning(config: ConfiguredCluster, dependency: Dependency) -> str:
    """Return a warning that describes a dependency and how to avoid it."""
    label = "" if dependency.node is None else config.get_node(dependency.node).label
    return f"warning: {dependency.sentence(label)}. Better: {dependency.remedy}"


def get_dns_advice(hosts: Sequence[Host], name: str) -> str:
    """Return advice to add the arbitrator to /etc/hosts.

    Return "" if the nodes need no DNS server, or if the name does not have exactly one address.
    """
    addresses = network_path.resolve(hosts[0], name)
    if len(addresses) != 1 or name in addresses:
        return ""
    if not filter_hosts(hosts, lambda host: not is_in_hosts_file(host, name)):
        return ""
    command = network_path.hosts_file_command(addresses[0], name)
    return (
        f"the nodes look up {name} each time they connect, and cannot connect without a DNS "
        f"server. To avoid this, run on every node: {command}"
    )


def is_in_hosts_file(host: Host, name: str) -> bool:
    """Return whether the node can resolve `name` without a DNS server."""
    return host.run("getent", "-s", "files", "hosts", name).status == 0


def _find_dns_dependency(
    cluster: RunningCluster, guest_macs: set[str] | None, name: str
) -> Dependency | None:
    """Return a dependency if all DNS servers that resolve `name` run inside the cluster."""
    servers = _read_name_servers(cluster.hosts, name)
    locations = [_locate(cluster, guest_macs, server) for server in servers]
    # For any host, `_locate` says `ARBITRATOR` if that host itself runs inside the cluster.
    inside = [
        location for location in locations if location is not None and location.part == ARBITRATOR
    ]
    if inside and len(inside) == len(locations):
        return Dependency(NAME_SERVER, inside[0].node)
    return None


def _read_name_servers(hosts: Sequence[Host], name: str) -> list[str]:
    """Return the DNS servers of the nodes that need one to resolve `name`."""
    dns_clients = [host for host in hosts if not is_in_hosts_file(host, name)]
    # Print the first of the two `RESOLV_CONF_PATHS` that can be read.
    script = 'cat "$1" 2> /dev/null || cat "$2"'
    texts = map_hosts(dns_clients, lambda host: try_script(host, script, *RESOLV_CONF_PATHS).text)
    return list(dict.fromkeys(server for text in texts for server in _NAMESERVER_RE.findall(text)))


def _read_guest_macs(host: Host) -> set[str]:
    """Return the MAC addresses of all virtual machines and containers in the cluster."""
    # $1 has a subdirectory for each node, with the configuration files of its guests.
    script = 'cat "$1"/*/qemu-server/*.conf "$1"/*/lxc/*.conf 2> /dev/null | grep "^net[0-9]"'
    return _parse_macs(try_script(host, script, GUEST_CONFIG_DIRECTORY).text)


def _parse_macs(text: str) -> set[str]:
    return {mac.lower() for mac in _MAC_RE.findall(text)}


def _locate(
    cluster: RunningCluster, guest_macs: set[str] | None, address: str, port: int | None = None
) -> Dependency | None:
    """Find out where the host at `address` runs. Return None if that is unknown.

    Pass `port` for the arbitrator, and None for any other host. In both cases, the result's part
    is `ARBITRATOR` if the host itself is inside the cluster, and `ROUTER` if its traffic is. The
    result is `INDEPENDENT` if the host is known to be outside.
    """
    routes = map_hosts(
        cluster.hosts, lambda host: host.run("ip", "-o", "route", "get", address).text
    )
    # `ip route get` prints "local" for an address that the node itself has.
    owners = [
        node_host
        for node_host, route in zip(cluster.reachable_nodes, routes)
        if route.startswith("local ")
    ]
    # A node that has the address may only forward the port, with a tunnel or a proxy.
    direct_owners = [
        owner
        for owner in owners
        if port is not None and network_path.probe_is_direct(owner.host, address, port)
    ]
    if is_loopback(address):
        # Without a direct owner, this is a tunnel or a local DNS resolver on each node, and we
        # cannot see what is behind it.
        return Dependency(ARBITRATOR, direct_owners[0].node.node_id) if direct_owners else None

    nodes = [owner.node for owner in owners]
    if not nodes:
        nodes = [node for node in cluster.manual_nodes if address in node.addresses]
    if len(nodes) > 1:
        return None
    if nodes:
        part = ARBITRATOR if direct_owners or port is None else ROUTER
        return Dependency(part, nodes[0].node_id)
    return _locate_by_mac(cluster.hosts, guest_macs, address, routes)


def _locate_by_mac(
    hosts: Sequence[Host], guest_macs: set[str] | None, address: str, routes: Sequence[str]
) -> Dependency | None:
    """Locate an address that no node has, by comparing its next hops with the guests.

    A node's next hop is its gateway, or `address` itself if both are on the same network. If a
    next hop is a guest, that guest is the dependency. The host is `INDEPENDENT` only if all nodes
    reach it without a gateway, because only then do they see its own MAC address. `guest_macs` is
    None if the guests cannot be listed, and `routes` has each node's output of `ip route get`.
    """
    next_hops = set()
    for route in routes:
        if route.strip():
            gateway = _GATEWAY_RE.search(route)
            next_hops.add(gateway[1] if gateway else address)

    next_hop_macs: set[str] = set()
    for hop in next_hops:
        for host in hosts:
            next_hop_macs |= _parse_macs(host.run("ip", "neigh", "show", "to", hop).text)

    if guest_macs is None:
        return None
    if next_hop_macs & guest_macs:
        return Dependency(ARBITRATOR if address in next_hops else ROUTER)
    is_neighbour = bool(next_hop_macs) and next_hops == {address}
    return INDEPENDENT if is_neighbour else None
