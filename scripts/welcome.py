"""Print the closing block of `make run`, once its arbitrator has started.

Usage: python -m scripts.welcome PID DATA PORT
"""

from __future__ import annotations

import shlex
import socket
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlencode, urlsplit

from thirdvote.cli import options, output
from thirdvote.core.portable.parsing import is_loopback
from thirdvote.core.portable.quorum_device import VOTE_PORT
from thirdvote.core.settings.options import parse_listen
from thirdvote.dashboard.access.credentials import SETUP_PATH, Credentials, ensure_token
from thirdvote.doctor.health_check import local_address
from thirdvote.errors import UserError

POLL_INTERVAL_S = 0.1

# The dashboard takes several seconds to start on a single-board computer.
DASHBOARD_TIMEOUT_S = 30.0


def main(pid: str, data: str, port: str) -> None:
    status = wait_for_status(int(pid), data)
    wait_for_dashboard(status.get("dashboard") or {})
    # The arbitrator may have stopped meanwhile, or its dashboard may have found a problem.
    status = wait_for_status(int(pid), data)
    lines = [
        "thirdvote is running, and Ctrl+C stops it.",
        *describe_dashboard(status),
        "No cluster at hand? Try two simulated nodes:",
        "  make demo",
        "To use the thirdvote command in another terminal:",
        f"  {format_export(data, port)}",
    ]
    output.paragraph("\n".join(lines))


def wait_for_status(pid: int, data: str) -> dict[str, Any]:
    """Return the arbitrator's status. Exit silently if it has failed, because it says why."""
    while Path("/proc", str(pid)).exists():
        with suppress(UserError), options.control_client({"data": data}) as client:
            status: dict[str, Any] = client.request({"command": "status"})["status"]
            # An earlier `make run` may still be using the directory.
            if status["pid"] == pid:
                return status
        time.sleep(POLL_INTERVAL_S)
    sys.exit()


def wait_for_dashboard(dashboard: dict[str, Any]) -> None:
    """Wait until the dashboard has handled a connection, so that its log line precedes ours."""
    if dashboard.get("problem") or not dashboard.get("url"):
        return
    host, port = parse_listen(dashboard["listen"])
    address = (local_address(host), port)
    with suppress(OSError), socket.create_connection(address, DASHBOARD_TIMEOUT_S) as connection:
        connection.shutdown(socket.SHUT_WR)
        connection.recv(1)


def describe_dashboard(status: dict[str, Any]) -> list[str]:
    dashboard = status.get("dashboard") or {}
    if problem := dashboard.get("problem"):
        return [f"The dashboard cannot be opened: {problem['text']}."]
    if not dashboard.get("url"):
        return []
    lines = ["To connect a cluster, open:", f"  {create_link(dashboard['url'], status)}"]
    url = urlsplit(dashboard["url"])
    if is_loopback(url.hostname):
        command = f"make run ARGS='--dashboard {url.port}'"
        lines.append(f"  (for a browser on another machine, restart with: {command})")
    elif dashboard["own_certificate"]:
        lines.append("  (the browser will ask you to accept a self-signed certificate)")
    return lines


def create_link(url: str, status: dict[str, Any]) -> str:
    """Return the link that sets the first password, or else one that offers a login."""
    data = Path(status["data"])
    # Both links depend on the token.
    token = ensure_token(data)
    credentials = Credentials(data, status["settings"].get("dashboard-password-file", ""))
    # The first link must not end up in a log file.
    if sys.stdout.isatty() and not credentials.had_password:
        return f"{url}{SETUP_PATH}?{urlencode({'key': credentials.create_setup_link(time.time())})}"
    return f"{url}/?{urlencode({'token': token})}"


def format_export(data: str, port: str) -> str:
    listen = "" if port == str(VOTE_PORT) else f" THIRDVOTE_LISTEN={shlex.quote(port)}"
    directory = shlex.quote(str(Path(data).resolve()))
    programs = shlex.quote(str(Path(sys.executable).parent))
    return f"export THIRDVOTE_DATA={directory}{listen} PATH={programs}:$PATH"


if __name__ == "__main__":
    main(*sys.argv[1:])
