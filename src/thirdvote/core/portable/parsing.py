"""Parse the addresses, durations and numbers in options, settings and corosync.conf.

The message of a `ValueError` describes the expected input, so that callers can write "X must be
{error}".
"""

from __future__ import annotations

import ipaddress
import re

# The maximum length of a host name.
MAX_ADDRESS_LENGTH = 253

# The host name that container engines generate. A container on the host's network has the host's
# name instead, which does not identify it to the engine.
CONTAINER_ID = re.compile(r"[0-9a-f]{12}")

# For help texts and error messages.
DURATION_EXAMPLES = "90s, 15min, 2h, 3d or 1w"

# The first pattern only separates an address from its port. The second also validates the host.
_ADDRESS_RE = re.compile(r"(?:\[(?P<ipv6>[^\[\]]*)\]|(?P<other>[^:\[\]]+))(?P<port>:[0-9]{1,5})?")
_HOST_PORT_RE = re.compile(
    r"(?P<host>[A-Za-z0-9._-]{1,255}|\[[0-9A-Fa-f:.]{2,45}\])(?::(?P<port>[0-9]{1,5}))?"
)
_NUMBER_RE = re.compile(r"[ \t\n\v\f\r]*([+-]?[0-9]{1,40})")
_DURATION_PART_RE = re.compile(r"([0-9]{1,6}(?:\.[0-9]{1,3})?)\s*([a-z]+)\s*")

_UNIT_MS = {"ms": 1, "s": 1_000, "min": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
_UNIT_ALIASES = {
    "s": "sec secs second seconds",
    "min": "m mins minute minutes",
    "h": "hr hrs hour hours",
    "d": "day days",
    "w": "week weeks",
}
_UNIT_OR_ALIAS_MS = {
    **_UNIT_MS,
    **{name: _UNIT_MS[unit] for unit, names in _UNIT_ALIASES.items() for name in names.split()},
}


def has_port(text: str) -> bool:
    """Return whether the address is followed by a port."""
    match = _ADDRESS_RE.fullmatch(text.strip())
    return match is not None and match["port"] is not None


def parse_address(text: str) -> str:
    """Return a host name or address without its brackets and port, or raise `ValueError`."""
    match = _ADDRESS_RE.fullmatch(text.strip())
    address = text if match is None else match["ipv6"] or match["other"] or ""
    if len(address) > MAX_ADDRESS_LENGTH or not re.fullmatch(r"[A-Za-z0-9.:%_-]+", address):
        raise ValueError("an address or a host name")
    # Some devices, such as printers, display 192.0.2.20 as 192.0.2.020. Resolvers would read that
    # as octal (192.0.2.16), so strip the leading zeros.
    if re.fullmatch(r"[0-9]+(\.[0-9]+){3}", address):
        return ".".join(str(int(number)) for number in address.split("."))
    return address


def split_host_port(text: str, default_port: int = 0) -> tuple[str, int] | None:
    """Split HOST[:PORT], where an IPv6 address is in brackets. Return None if it is invalid.

    Without a `default_port`, the port is required.
    """
    match = _HOST_PORT_RE.fullmatch(text)
    if match is None:
        return None
    port = int(match["port"] or default_port)
    if not 1 <= port <= 65_535:
        return None
    return match["host"].strip("[]"), port


def join_host_port(address: str, port: object) -> str:
    """Return ADDRESS:PORT, with brackets around an IPv6 address."""
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def is_malformed_ipv4(address: str) -> bool:
    """Return whether the text has only digits and dots, but is not a valid IPv4 address.

    Resolvers may read it as a different address: 192.0.2 becomes 192.0.0.2.
    """
    try:
        ipaddress.IPv4Address(address)
    except ValueError:
        return re.fullmatch(r"[0-9.]+", address) is not None
    return False


def parse_ip_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Parse an IP address, or return None if `text` is not one."""
    try:
        return ipaddress.ip_address(text)
    except ValueError:
        return None


def looks_like_ip_address(host: str) -> bool:
    """Tell an address from a name: IPv4 has only digits and dots, and IPv6 has a colon."""
    return re.fullmatch(r"[0-9.]+|.*:.*", host) is not None


def is_loopback(host: str) -> bool:
    """Return whether the host is "localhost" or a loopback address."""
    address = parse_ip_address(host)
    return host.lower() == "localhost" if address is None else address.is_loopback


def parse_duration_ms(text: str, unit: str = "s") -> int:
    """Parse `15min`, `1h 30min` or a bare number of `unit`s, or raise `ValueError`."""
    text = text.strip().lower()
    if re.fullmatch(r"[0-9]{1,9}", text):
        return int(text) * _UNIT_MS[unit]
    parts = _DURATION_PART_RE.findall(text)
    unparsed = _DURATION_PART_RE.sub("", text)
    has_unknown_unit = any(name not in _UNIT_OR_ALIAS_MS for _, name in parts)
    if not parts or unparsed or has_unknown_unit:
        raise ValueError(f"a time like {DURATION_EXAMPLES}")
    return round(sum(float(number) * _UNIT_OR_ALIAS_MS[name] for number, name in parts))


def parse_int(text: str) -> int | None:
    """Parse a decimal integer, or return None.

    As with C's `strtoll`, leading whitespace, a sign and leading zeros are allowed.
    """
    match = _NUMBER_RE.fullmatch(text)
    return int(match[1]) if match else None


def parse_int_in_range(text: str, minimum: int, maximum: int) -> int | None:
    """Parse a decimal integer. Return None if it is invalid or out of range."""
    number = parse_int(text)
    return number if number is not None and minimum <= number <= maximum else None
