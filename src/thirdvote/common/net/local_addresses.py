"""Look up the IPv4 addresses of this host."""

from __future__ import annotations

import errno
import fcntl
import re
import socket
import struct

# The ioctl that returns an interface's IPv4 address in a `struct ifreq`. See netdevice(7).
_SIOCGIFADDR = 0x8915
_IFREQ_ADDRESS_BYTES = slice(20, 24)

_MAX_INTERFACE_NAME_BYTES = 15

# Name prefixes of tunnels and container bridges. Nodes on a VPN do need such an address, but then
# the user has to choose it.
_VIRTUAL_INTERFACE_RE = re.compile(
    "docker|podman|br-|cni|flannel|virbr|lxcbr|lxdbr|veth|tun|tap|wg|tailscale|zt|ppp"
)


def get_local_addresses() -> dict[str, bool]:
    """Map each non-loopback IPv4 address to whether it is on a tunnel or a container bridge."""
    addresses = {}
    for _, interface in socket.if_nameindex():
        address = _get_interface_address(interface)
        if address is not None:
            addresses[address] = bool(_VIRTUAL_INTERFACE_RE.match(interface))
    return addresses


def is_remote_address(address: str) -> bool:
    """Return whether `address` is an IPv4 address that this host certainly does not have."""
    if not re.fullmatch(r"\d+(\.\d+){3}", address):
        return False
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL
    return False


def _get_interface_address(name: str) -> str | None:
    """Return an interface's IPv4 address, or None if it has none or a loopback address."""
    request = struct.pack("256s", name.encode()[:_MAX_INTERFACE_NAME_BYTES])
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            reply = fcntl.ioctl(probe, _SIOCGIFADDR, request)
            address = socket.inet_ntoa(reply[_IFREQ_ADDRESS_BYTES])
    except OSError:
        return None
    return None if address.startswith("127.") else address
