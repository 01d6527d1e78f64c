"""Open the demo's port, and tell the user how to reach it."""

from __future__ import annotations

import secrets

from thirdvote.cli import output
from thirdvote.common.children.dashboard_settings import BACKLOG
from thirdvote.common.children.enrolment_settings import ADDRESS_PLACEHOLDER, guess_host_address
from thirdvote.common.net.tcp import ANY_IP_VERSION, listen_tcp
from thirdvote.common.system.deployment import DEMO_PORT, demo_command, runs_on_host
from thirdvote.core.portable.parsing import is_loopback, join_host_port
from thirdvote.core.settings.options import parse_listen
from thirdvote.doctor.health_check import local_address
from thirdvote.errors import UsageError, UserError

LOOPBACK = "127.0.0.1"

# 80 bits cannot be guessed over a network, and can still be typed on a phone.
KEY_BYTES = 10


class Endpoint:
    """The listening socket, and the key that admits a visitor. `listen` is the option's value."""

    def __init__(self, listen: str | None) -> None:
        host, port = _choose_address(listen)
        try:
            self.socket = listen_tcp(host, port, ANY_IP_VERSION, BACKLOG)
        except UserError as error:
            # The original hint is about the settings of a real arbitrator.
            raise UserError(str(error), "choose another address or port with --listen") from None
        self.port: int = self.socket.getsockname()[1]
        self._host = guess_host_address((host, self.port))
        link_host = "localhost" if self._host == ADDRESS_PLACEHOLDER else self._host
        self.url = f"http://{join_host_port(link_host, self.port)}"
        self.key = secrets.token_hex(KEY_BYTES)
        # The demo sends its notifications (POST) and heartbeats (GET) to this address and path.
        self.local_address = join_host_port(local_address(host), self.port)
        self.inbox_path = f"/demo/inbox/{secrets.token_hex(KEY_BYTES)}"

    def print_link(self) -> None:
        output.line("the demo is running, and Ctrl+C ends it. Open this link in a browser:")
        output.command(f"{self.url}/?key={self.key}")
        if self._host == ADDRESS_PLACEHOLDER:
            output.paragraph("on another machine, replace localhost with this host's address")
        elif is_loopback(self._host) and runs_on_host():
            output.paragraph("if your browser is on another machine, run this instead:")
            output.command(demo_command(is_remote=True))
        output.flush()


def _choose_address(listen: str | None) -> tuple[str | None, int]:
    if listen is None:
        # No browser can reach a container's loopback interface.
        return (LOOPBACK, 0) if runs_on_host() else (None, DEMO_PORT)
    try:
        return parse_listen(listen)
    except ValueError as error:
        raise UsageError(f"--listen is not {error}", f"try --listen {DEMO_PORT}") from None
