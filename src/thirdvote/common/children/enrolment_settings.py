"""The settings of the enrolment process, and the address at which nodes reach this host.

The enrolment process is a child of the arbitrator that issues certificates to clusters. Its two
*endpoints* are SSH and HTTPS.
"""

from __future__ import annotations

import math
import socket
from collections.abc import Mapping
from dataclasses import dataclass, field

from thirdvote.common.net.local_addresses import get_local_addresses
from thirdvote.common.system.deployment import runs_on_host
from thirdvote.core.settings import OFF, Settings
from thirdvote.core.settings.options import parse_listen, specific_address
from thirdvote.explain.phrases.node_commands import ADDRESS_PLACEHOLDER as ADDRESS_PLACEHOLDER

# Addresses reserved for documentation (RFC 5737, RFC 3849). Nothing is sent to them: connecting a
# UDP socket only makes the kernel choose a source address.
ROUTE_PROBE_ADDRESSES = (("192.0.2.1", socket.AF_INET), ("2001:db8::1", socket.AF_INET6))
DISCARD_PORT = 9


@dataclass(frozen=True, slots=True)
class EnrolmentSettings(Settings):
    """The arbitrator's settings, plus its state when it starts the enrolment process.

    The field names are JSON keys between the two processes.
    """

    # The process exits after it has been idle for this long.
    idle_s: float = math.inf
    # The inherited file descriptors of the listening sockets, by socket name.
    sockets: Mapping[str, int] = field(default_factory=dict)
    # The errors for sockets that the arbitrator failed to open. It has already reported them.
    problems: Mapping[str, str] = field(default_factory=dict)
    # The leadership term if this arbitrator leads a group, or 0 for a single arbitrator.
    term: int = 0
    # The address at which joining arbitrators reach this one, or "" if unknown. The address for
    # nodes does not serve here, because it may be one name for the whole group.
    own_host: str = ""

    @classmethod
    def from_settings(cls, settings: Settings) -> EnrolmentSettings:
        """Copy the arbitrator's settings, except for the URLs that only the dashboard uses."""
        return settings.for_child(cls, notify="", heartbeat_url="", mqtt="")

    @property
    def is_enabled(self) -> bool:
        """Whether at least one endpoint is enabled."""
        return self.enroll_ssh != OFF or self.enroll_https != OFF

    @property
    def vote_host(self) -> str:
        """The address that the arbitrator's voting port is bound to, or "" for all addresses."""
        return specific_address(self.listen_host) or ""


def parse_endpoint(value: str) -> tuple[str | None, int] | None:
    """Parse an endpoint's setting into (host, port), or return None if the endpoint is off.

    A host of None means all addresses.
    """
    return None if value == OFF else parse_listen(value)


def get_bound_address(listen_setting: str) -> str | None:
    """Return the host in a listen setting, or None if that does not select a single address."""
    listen = parse_endpoint(listen_setting)
    return None if listen is None else specific_address(listen[0])


def get_configured_address(settings: Settings, listen_setting: str) -> str:
    """Return the address at which nodes reach an endpoint, or "" if no setting determines it."""
    vote_host = specific_address(settings.listen_host) or ""
    return settings.enroll_address or get_bound_address(listen_setting) or vote_host


def guess_host_address(listen: tuple[str | None, int] | None) -> str:
    """Guess the address at which nodes reach this host.

    The first choice is the host in `listen`, then the source address for outgoing traffic, and then
    the address of the first interface. IPv4 is preferred to IPv6, and tunnels and container bridges
    come last. Returns `ADDRESS_PLACEHOLDER` if there is no candidate.
    """
    bound_address = None if listen is None else specific_address(listen[0])
    if bound_address is not None:
        return bound_address
    # A container does not know the addresses of its host.
    if not runs_on_host():
        return ADDRESS_PLACEHOLDER
    is_virtual_by_address = get_local_addresses()
    outgoing = [
        _get_source_address(destination, family) for destination, family in ROUTE_PROBE_ADDRESSES
    ]
    candidates = [address for address in outgoing if address is not None]
    candidates.extend(is_virtual_by_address)

    def rank(address: str) -> tuple[bool, bool]:
        is_ipv6 = ":" in address
        return is_virtual_by_address.get(address, False), is_ipv6

    return min(candidates, key=rank, default=ADDRESS_PLACEHOLDER)


def _get_source_address(destination: str, family: socket.AddressFamily) -> str | None:
    """Return the local address for traffic to `destination`, or None if there is no route."""
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((destination, DISCARD_PORT))
            return str(probe.getsockname()[0])
    except OSError:
        return None
