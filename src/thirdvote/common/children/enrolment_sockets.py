"""Open the listening sockets that the arbitrator passes to the enrolment process.

Each socket has a name: "ssh" or "https" for the endpoints that nodes connect to, and "control" for
the Unix socket on which `thirdvote enroll` and the dashboard admit nodes.
"""

from __future__ import annotations

import socket
from pathlib import Path

from thirdvote.common.children.enrolment_settings import EnrolmentSettings
from thirdvote.common.net.tcp import listen_tcp
from thirdvote.common.net.unix_socket import listen_unix
from thirdvote.core.settings import ENROLMENT_SOCKET, OFF
from thirdvote.core.settings.options import parse_listen

CONTROL_SOCKET_NAME = "control"

# Anyone who can write to the control socket can admit nodes.
CONTROL_MODE = 0o600

# The limit on simultaneous clients of the control socket.
MAX_CLIENTS = 16

# The number of connections that can wait while the enrolment process starts.
BACKLOG = 64


def list_socket_names(settings: EnrolmentSettings) -> list[str]:
    """Return the names of the control socket and of the enabled endpoints."""
    endpoints = [name for name in ("ssh", "https") if get_listen_address(name, settings) != OFF]
    return [CONTROL_SOCKET_NAME, *endpoints]


def open_socket(name: str, settings: EnrolmentSettings) -> socket.socket:
    """Open the named socket, or raise `UserError`. This blocks while a host name is resolved."""
    if name == CONTROL_SOCKET_NAME:
        return listen_unix(Path(settings.data) / ENROLMENT_SOCKET, CONTROL_MODE, MAX_CLIENTS)
    host, port = parse_listen(get_listen_address(name, settings))
    return listen_tcp(host, port, ip_version=0, backlog=BACKLOG, option=f"enroll-{name}")


def get_listen_address(name: str, settings: EnrolmentSettings) -> str:
    """Return the configured listen address of the endpoint "ssh" or "https", or `OFF`."""
    return {"ssh": settings.enroll_ssh, "https": settings.enroll_https}[name]
