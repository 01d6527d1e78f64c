"""`thirdvote doctor --quick`: check that the local arbitrator responds.

The check queries the control socket, then sends a node's first message to the voting port.
Container health checks run it every few seconds, even on small boards, so this module imports as
little as possible.
"""

from __future__ import annotations

import socket

from thirdvote.control_client import ControlClient
from thirdvote.errors import UserError, describe_error

# The timeout of each socket operation.
RESPONSE_TIMEOUT_S = 4.0

# A PREINIT message with sequence number 1 and the cluster name "thirdvote doctor". It is spelled
# out to avoid importing the codec, and a test verifies that the two agree.
PREINIT_REQUEST = b"\0\0\0\0\0\x1c\0\0\0\x04\0\0\0\x01\0\x01\0\x10thirdvote doctor"

# The message type with which the reply starts.
PREINIT_REPLY = b"\0\x01"


def check(control_path: str) -> str:
    """Return a one-line summary of the arbitrator's state.

    Raises:
        UserError: If the arbitrator does not respond.
    """
    with ControlClient(control_path, RESPONSE_TIMEOUT_S) as client:
        status = client.request({"command": "status"})["status"]
    if "group" in status and not status["group"]["leads"]:
        leader = status["group"]["leader"]
        suffix = f": {leader} leads" if leader else ""
        return f"the arbitrator is a standby{suffix}"

    host, _, port = status["listen"].rpartition(":")
    listen_host = None if host in ("", "*") else host.strip("[]")
    if problem := probe_port(listen_host, int(port)):
        raise UserError(
            f"the arbitrator is running, but its port {port} does not answer ({problem})",
            "thirdvote doctor",
        )
    return (
        f"the arbitrator answers on port {port}: "
        f"{status['connections']} connections, {status['clusters']} clusters"
    )


def local_address(host: str | None) -> str:
    """Return the address that reaches a local server bound to `host` (None: all addresses)."""
    # A socket can be bound to "::" even if IPv6 is disabled. It then serves IPv4.
    if host == "::":
        return "::1" if _has_ipv6() else "127.0.0.1"
    return "127.0.0.1" if host in (None, "0.0.0.0") else host


def _has_ipv6() -> bool:
    try:
        # Connecting a UDP socket checks the route without sending anything.
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as probe:
            probe.connect(("::1", 9))
    except OSError:
        return False
    return True


def probe_port(host: str | None, port: int) -> str:
    """Send PREINIT to a local arbitrator. Return an error message, or "" if it replies."""
    reply = b""
    try:
        address = (local_address(host), port)
        with socket.create_connection(address, RESPONSE_TIMEOUT_S) as connection:
            connection.sendall(PREINIT_REQUEST)
            while len(reply) < len(PREINIT_REPLY):
                chunk = connection.recv(256)
                if not chunk:
                    return "the connection was closed"
                reply += chunk
    except TimeoutError:
        return f"no answer within {RESPONSE_TIMEOUT_S:.0f} s"
    except OSError as error:
        return describe_error(error)
    return "" if reply.startswith(PREINIT_REPLY) else "another program answers there"
