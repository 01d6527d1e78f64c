"""Inspect the path from the nodes to the arbitrator: name resolution, reachability and proxies.

A proxy acknowledges data for a node even if that node is off. NAT does not, but the arbitrator
cannot tell the two apart, because in both cases all nodes come from one address. A node can: the
arbitrator announces a distinctive TCP segment size (`TCP_MSS_BYTES`), and a proxy does not. A
connection is *direct* if it ends at the arbitrator's own kernel.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from thirdvote.core.portable.parsing import join_host_port
from thirdvote.core.portable.quorum_device import TCP_MSS_BYTES
from thirdvote.core.portable.quoting import escape_unprintable, format_command
from thirdvote.errors import UserError
from thirdvote.node_setup.execution.host import EXIT_TIMEOUT, CommandResult, Host, map_hosts

# The size of TCP's timestamp option, which reduces the payload if both ends use it.
TIMESTAMP_BYTES = 12

# A prefix for bash scripts that get the arbitrator's name as "$1" and its port as "$2". It replaces
# the name with the first of its addresses that accepts a connection, if there is one. The members
# of a group can share a name, but only the leader's port is open, and a host that is off is silent.
FIND_REACHABLE_ADDRESS_SCRIPT = (
    'found=$(getent ahosts "$1" | while read -r address kind name; do [ "$kind" = STREAM ] && '
    """timeout 2 bash -c ': 3<> "/dev/tcp/$0/$1"' "$address" "$2" 2> /dev/null && """
    'echo "$address" && break; done); '
    'set -- "${found:-$1}" "$2"; '
)

# With three addresses in random order, the same one comes first in all samples 1 time in 2,000.
DNS_SAMPLE_COUNT = 8

DNS_ORDER_HINT = (
    "To prevent this, use a virtual IP address that moves between the arbitrators, "
    "or thirdvote-node in place of corosync-qdevice"
)

_DAEMON_PEER_RE = re.compile(r'(\S+):\d+ +users:\(\("(?:corosync-qdevic|thirdvote|python)')
_MSS_RE = re.compile(r"(?<!\w)mss:(\d+)")


def find_reachable_address(host: Host, name: str, port: int) -> str:
    """Return the address at which the node reaches the arbitrator, or `name` if none works."""
    script = f'{FIND_REACHABLE_ADDRESS_SCRIPT}echo "$1"'
    result = host.run("timeout", "10", "bash", "-c", script, "bash", name, str(port))
    return result.text.strip() or name


def find_daemon_peer(host: Host, port: str) -> str:
    """Return the address to which the node's daemon is connected, or "" if there is none."""
    sockets = host.run("ss", "-Htnp", "state", "established", f"dport = :{port}").text
    match = _DAEMON_PEER_RE.search(sockets)
    return re.sub(r"[][]", "", match[1]) if match else ""


def resolve(host: Host, name: str) -> list[str]:
    """Return the addresses that a name, or an address, resolves to on the node."""
    return _parse_addresses(host.run("getent", "ahosts", name).text)


def _parse_addresses(getent_output: str) -> list[str]:
    lines = getent_output.splitlines()
    return list(dict.fromkeys(line.split()[0] for line in lines if line.strip()))


def hosts_file_command(address: str, name: str) -> str:
    """Return a shell command that adds an entry to /etc/hosts."""
    return f"{format_command('echo', f'{address} {name}')} >> /etc/hosts"


def unreachable_hint(port: int | str, *, host_answered: bool) -> str:
    """Return what to check after a connection to the arbitrator's port has failed."""
    if host_answered:
        # The network works, but the host at this address may not be the arbitrator's.
        return (
            "check that the arbitrator is running, that this is still its address, "
            f"and that port {port} is open (Docker must publish it)"
        )
    return (
        "check that the arbitrator's host is up and still has this address, that the network "
        f"or VPN is up, and that no firewall blocks port {port}"
    )


def check_vote_port(hosts: Sequence[Host], address: str, port: int) -> None:
    """Raise `UserError` unless each node can connect to the arbitrator."""

    def check(host: Host) -> None:
        # Have bash open a TCP connection to the address $1 at port $2.
        script = f'{FIND_REACHABLE_ADDRESS_SCRIPT}exec 3<>"/dev/tcp/$1/$2"'
        result = host.run(
            "env", "LC_ALL=C", "timeout", "10", "bash", "-c", script, "bash", address, str(port)
        )
        if result.status == 0:
            return
        fallback = "no answer" if result.status == EXIT_TIMEOUT else result.last_line
        reason = parse_connect_error(result.stderr) or fallback
        if not resolve(host, address):
            raise _unresolved_name_error(host, hosts, address, reason)
        hint = unreachable_hint(port, host_answered=is_connection_refused(result.stderr))
        raise UserError(
            f"{host.name} cannot connect to the arbitrator at {address}, port {port} ({reason})",
            f"{hint}. With a token, --host gives the nodes another address",
        )

    map_hosts(hosts, check)


def parse_connect_error(stderr: str) -> str:
    """Return why bash could not open /dev/tcp, or "" if its stderr does not say.

    The reason is in bash's first message. A login banner and locale warnings may precede it.
    """
    lines = [
        line
        for line in stderr.splitlines()
        if line.startswith("bash: ") and "setlocale: " not in line
    ]
    return escape_unprintable(lines[0].rpartition(": ")[2].strip().lower()) if lines else ""


def is_connection_refused(stderr: str) -> bool:
    """Return whether bash failed with ECONNREFUSED, which it reports only as text."""
    return parse_connect_error(stderr) == "connection refused"


def _unresolved_name_error(host: Host, peers: Sequence[Host], name: str, reason: str) -> UserError:
    # Another node may be able to resolve the name, which lets us suggest a complete command.
    addresses = [address for peer in peers for address in resolve(peer, name)]
    command = hosts_file_command(addresses[0] if addresses else "ADDRESS", name)
    return UserError(
        f"{host.name} finds no address for the arbitrator's name, {name} ({reason})",
        f"run this on {host.name}: {command}. With a token, --host ADDRESS does without the name",
    )


def find_fixed_first_address(host: Host, name: str) -> str:
    """Return the address that the node always tries first, of several that `name` has.

    Return "" if there is only one, or if the order varies as with round-robin DNS. Within its own
    subnet, a node puts the address with the longest common prefix first (RFC 3484).
    """
    script = f'for try in $(seq {DNS_SAMPLE_COUNT}); do getent ahosts "$1"; echo; done'
    output = host.run("timeout", "20", "sh", "-c", script, "sh", name).text
    lookups = [_parse_addresses(text) for text in output.split("\n\n")[:DNS_SAMPLE_COUNT]]
    if len(lookups) < DNS_SAMPLE_COUNT or len(lookups[0]) < 2:
        return ""
    first_addresses = {addresses[0] if addresses else "" for addresses in lookups}
    return first_addresses.pop() if len(first_addresses) == 1 else ""


def order_warning(name: str, first_address: str) -> str:
    """Return a warning about a node that always tries the same arbitrator of a group first."""
    return (
        f"this node always tries {first_address} first, although {name} has other addresses. "
        "While that host is down or hangs, the node can be without the vote for a minute or "
        "longer, even if another arbitrator leads"
    )


def is_direct(hosts: Sequence[Host], port: int) -> bool | None:
    """Return whether the daemons' existing connections to `port` are direct.

    The result is False if one connection is recognised as proxied, and None if no node can tell.
    """

    def inspect(host: Host) -> bool | None:
        return _has_direct_mss(host.run("ss", "-tin", "state", "established", f"dport = :{port}"))

    results = map_hosts(hosts, inspect)
    conclusive = [result for result in results if result is not None]
    return all(conclusive) if conclusive else None


def probe_is_direct(host: Host, address: str, port: int) -> bool | None:
    """Open a connection from the node, and return whether it is direct, or None if unknown."""
    # Connect to host $1 at port $2, and print the TCP details of connections to $3, "host:port".
    script = 'exec 3<>"/dev/tcp/$1/$2" && ss -tin state established dst "$3"'
    result = host.run(
        "timeout",
        "10",
        "bash",
        "-c",
        script,
        "bash",
        address,
        str(port),
        join_host_port(address, port),
    )
    return _has_direct_mss(result)


def _has_direct_mss(ss_result: CommandResult) -> bool | None:
    sizes = [int(size) for size in _MSS_RE.findall(ss_result.text)]
    if any(size > TCP_MSS_BYTES for size in sizes):
        return False
    if any(size in (TCP_MSS_BYTES, TCP_MSS_BYTES - TIMESTAMP_BYTES) for size in sizes):
        return True
    # A path with a small MTU reduces the segment size, whatever is at the other end.
    return None
