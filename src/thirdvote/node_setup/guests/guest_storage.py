"""Find the storages that fail together with a node, as far as storage.cfg shows their origin."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from thirdvote.node_setup.guests.guest_config import Guest, Section, parse_options
from thirdvote.node_setup.guests.guest_facts import NodeProbe

# The settings that name a storage's servers: NFS, SMB and GlusterFS, iSCSI, NVMe, Ceph, LINSTOR.
_SERVER_KEYS = ("server", "server2", "portal", "portals", "monhost", "controller")

# A storage at such an address is made of the nodes' own disks.
_LOOPBACK_NAMES = ("localhost", "127.0.0.1", "::1")


def find_host_names(
    node: str, guests: Iterable[Guest], own: NodeProbe, peer: NodeProbe
) -> set[str]:
    """Return the names and addresses of a node and of these guests, in lower case."""
    names = {node, *_LOOPBACK_NAMES, *own.facts.get("address", ())}
    # The key of a MAC address varies, so take all values of the guests' network devices.
    values: set[str] = set()
    for guest in guests:
        names.update(_list_spellings(guest.name))
        for key, value in guest.settings.items():
            if key.startswith(("net", "ipconfig")):
                options = parse_options(value.lower())
                values.update(options.values())
                names.update(options.get(family, "").partition("/")[0] for family in ("ip", "ip6"))
    for entry in (*own.facts.get("neighbour", ()), *peer.facts.get("neighbour", ())):
        # The columns of /proc/net/arp start with the IP address, two numbers and the MAC.
        columns = entry.split()
        if values.intersection(columns[3:4]):
            names.add(columns[0])
    return {name.lower() for name in names if name}


class LostStorages:
    """The storages that the hosts with these names help to serve."""

    def __init__(self, storages: Mapping[str, Section], host_names: set[str]) -> None:
        # For each prefix of a lost volume or path, what the owner knows its source as.
        self._sources: dict[str, str] = {}
        for storage in storages.values():
            is_ceph = storage.kind in ("rbd", "cephfs")
            servers = [server for key in _SERVER_KEYS for server in storage.get_list(key)]
            is_served = any(host_names & _list_spellings(server) for server in servers)
            # Only a Ceph cluster outside Proxmox VE needs `monhost`.
            if is_served or (is_ceph and not servers):
                self._add(storage, "Ceph" if is_ceph else storage.name)
        # A volume group can be on another storage's LUN, and a directory inside another's mount.
        for storage in storages.values():
            source = self.find_source(storage.get("base") or storage.get("path"))
            if source:
                self._add(storage, source)

    def _add(self, storage: Section, source: str) -> None:
        self._sources[f"{storage.name}:"] = source
        self._sources[f"{get_root(storage)}/"] = source

    def find_source(self, volume: str) -> str:
        """Return the lost storage that has this volume or path, or "" if there is none."""
        sources = self._sources.items()
        return next((name for prefix, name in sources if f"{volume}/".startswith(prefix)), "")


def get_root(storage: Section) -> str:
    """Return the directory of a storage that holds files."""
    return storage.get("path", f"/mnt/pve/{storage.name}").rstrip("/")


def _list_spellings(server: str) -> set[str]:
    """Return the host in "nas.lan", "10.0.0.5:3260" or "[fd00::5]", and its short name."""
    with_port = re.fullmatch(r"\[(.*)\](?::\d+)?|([^:]*):\d+", server)
    host = (with_port[1] or with_port[2] or "") if with_port else server
    short_name = host.partition(".")[0]
    return {host.lower()} if short_name.isdigit() else {host.lower(), short_name.lower()}
