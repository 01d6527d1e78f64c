"""Name nodes by reverse DNS or the hosts file, if no better source has named them.

Lookups start after a node joins. They run one at a time in a thread, so a slow name server cannot
block the event loop. Failed lookups are retried.
"""

from __future__ import annotations

import asyncio
import ipaddress
import re
import socket
from collections import Counter, OrderedDict
from contextlib import suppress
from functools import partial
from math import inf

from thirdvote.arbitrator.server import Server
from thirdvote.common.system.tasks import run_in_thread
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.model.node_names import MAX_NAME_LENGTH, SOURCE_DNS
from thirdvote.core.portable.parsing import parse_ip_address
from thirdvote.errors import UserError
from thirdvote.types import ClusterName, LogLevel, format_cluster_name, strip_port

# The delay after a node joins. The rest of its cluster may follow, or report better names.
LOOKUP_DELAY_S = 10.0

# The pause between two lookups.
LOOKUP_INTERVAL_S = 0.2

# The minimum time between lookups of the same address. Successful ones are not repeated on a timer,
# because a host that is renamed restarts and reconnects.
LOOKUP_RETRY_S = 1_800.0

# How many addresses are remembered: as many as there can be connected nodes.
MAX_ADDRESSES = 20_000

# Names that container engines and systemd use for gateways and for this host.
_SYSTEM_NAME_RE = re.compile(
    r"_.*|localhost(\..*)?|.*\.localhost|.*\.(docker|containers)\.internal", re.IGNORECASE
)


class ReverseDnsResolver:
    """Watches for joining nodes, and passes their host names to the server."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._loop = asyncio.get_running_loop()
        self._queue: asyncio.Queue[ClusterName] = asyncio.Queue()
        self._last_lookup_at: OrderedDict[str, float] = OrderedDict()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._server.events.subscribe(self._on_event, LogLevel.INFO)
        self._task = self._loop.create_task(self._run())

    def stop(self) -> None:
        self._server.events.unsubscribe(self._on_event)
        if self._task is not None:
            self._task.cancel()

    def _on_event(self, event: LogEvent) -> None:
        if event.event == EventKind.JOINED and event.connection is not None:
            cluster = self._server.voting.get_cluster_name(event.connection)
            if cluster is not None:
                self._loop.call_later(LOOKUP_DELAY_S, self._queue.put_nowait, cluster)

    async def _run(self) -> None:
        while True:
            cluster = await self._queue.get()
            await self._resolve_cluster(cluster)
            # Nothing above yields if no lookup is needed, and thousands of nodes may be queued.
            await asyncio.sleep(0)

    async def _resolve_cluster(self, cluster: ClusterName) -> None:
        addresses: dict[int, str] = {
            node: strip_port(address)
            for node, address in self._server.voting.get_addresses(cluster).items()
        }
        # A single node may be behind a gateway, which only shows once a second node connects.
        if len(addresses) <= 1:
            return

        # An empty name removes one that was looked up earlier.
        names = dict.fromkeys(find_nodes_sharing_address(addresses), "")
        current_names = self._server.records.names.get(format_cluster_name(cluster)).current
        already_named = {name.node for name in current_names if name.source != SOURCE_DNS}
        for node, address in addresses.items():
            if node in already_named or node in names:
                continue
            if not self._claim_lookup(address):
                continue
            name = await _reverse_lookup(address)
            if name is None:
                self._loop.call_later(LOOKUP_RETRY_S, self._queue.put_nowait, cluster)
            else:
                names[node] = name
            await asyncio.sleep(LOOKUP_INTERVAL_S)
        if names:
            self._server.records.set_node_names(cluster, SOURCE_DNS, names)

    def _claim_lookup(self, address: str) -> bool:
        """Record a lookup and return True, unless it would be pointless or too soon."""
        now = self._loop.time()
        next_lookup_at = self._last_lookup_at.get(address, -inf) + LOOKUP_RETRY_S
        if not is_resolvable(address) or now < next_lookup_at:
            return False
        self._last_lookup_at[address] = now
        if len(self._last_lookup_at) > MAX_ADDRESSES:
            self._last_lookup_at.popitem(last=False)
        return True


async def _reverse_lookup(address: str) -> str | None:
    """Return the host's name, "" if that name is useless, or None if the lookup fails."""
    # A `UserError` means that no thread could be started. Names can wait for a retry.
    with suppress(OSError, UserError):
        name, _, _ = await run_in_thread(partial(socket.gethostbyaddr, address))
        return clean_host_name(name, address)
    return None


def find_nodes_sharing_address(addresses: dict[int, str]) -> list[int]:
    """Return the nodes whose address is not unique, and so belongs to a router or gateway."""
    counts = Counter(addresses.values())
    return [node for node, address in addresses.items() if counts[address] > 1]


def is_resolvable(address: str) -> bool:
    """Return whether `address` is an IP address whose meaning is not local to a host or link."""
    ip = parse_ip_address(address)
    return ip is not None and not (ip.is_loopback or ip.is_link_local or ip.is_unspecified)


def clean_host_name(name: str, address: str) -> str:
    """Shorten a host name for display, or return "" if it does not identify a machine."""
    name = name.rstrip(".")
    if _SYSTEM_NAME_RE.fullmatch(name) or is_derived_from_address(name, address):
        return ""
    while len(name) > MAX_NAME_LENGTH and "." in name:
        name = name.rpartition(".")[0]
    return name


def is_derived_from_address(name: str, address: str) -> bool:
    """Return whether a name only encodes its address, like 192-0-2-7 or c0000207.example.net."""
    ip = ipaddress.ip_address(address)
    unseparated_name = re.sub(r"[._-]", "", name.lower())
    if isinstance(ip, ipaddress.IPv6Address):
        return any(spelling in unseparated_name for spelling in _list_ipv6_spellings(ip))
    if any(spelling in unseparated_name for spelling in _list_ipv4_spellings(ip)):
        return True

    # Also look for the four octets as separate numbers, in either direction.
    octets = list(ip.packed)
    numbers = [int(digits) for digits in re.findall(r"\d+", name)]
    windows = [numbers[start : start + 4] for start in range(len(numbers))]
    return octets in windows or octets[::-1] in windows


def _list_ipv4_spellings(ip: ipaddress.IPv4Address) -> list[str]:
    padded_octets = [str(octet).zfill(3) for octet in ip.packed]
    return [ip.packed.hex(), "".join(padded_octets), "".join(reversed(padded_octets))]


def _list_ipv6_spellings(ip: ipaddress.IPv6Address) -> list[str]:
    groups = ip.exploded.split(":")
    interface_id = groups[4:]
    unpadded_groups = [group.lstrip("0") or "0" for group in groups]
    compressed_groups = ip.compressed.split(":")
    return ["".join(form) for form in (groups, interface_id, unpadded_groups, compressed_groups)]
