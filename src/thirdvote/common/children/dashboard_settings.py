"""The settings and the listening socket that the arbitrator passes to the dashboard process.

That process serves the web interface, and also sends notifications and MQTT messages. The
arbitrator imports this module instead of the `dashboard` package to save memory, so the imports
here must stay small.
"""

from __future__ import annotations

import socket
from dataclasses import dataclass, replace
from errno import ENOENT
from pathlib import Path

from thirdvote.common.children.supervisor import ChildProblem, SpawnOptions
from thirdvote.common.net.tcp import listen_tcp
from thirdvote.core.portable.parsing import is_loopback, parse_ip_address
from thirdvote.core.settings import OFF, SAVED_HEARTBEAT_FILE, SAVED_TARGETS_FILE, Settings
from thirdvote.core.settings.options import parse_listen
from thirdvote.core.settings.text import decode_text_file
from thirdvote.errors import UserError, describe_error

AUTO = "auto"

# The number of connections that can wait for the dashboard to accept them.
BACKLOG = 256

# The database of sent and pending notifications, in the data directory.
OUTBOX_FILE = "notify.db"

# Lists the targets of notifications by name, without their URLs.
TARGETS_FILE = "notify.json"

# The most that is read from a file that a setting refers to.
MAX_TEXT_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class DashboardSettings(Settings):
    """The arbitrator's settings, plus its state when it starts the dashboard.

    The field names are JSON keys between the two processes. Some fields concern a *group*: several
    arbitrators that share one vote, with one leader and the others as standbys.
    """

    # Whether an earlier dashboard process has already logged the dashboard's address.
    is_restart: bool = False
    # When this arbitrator replaced another leader, as a Unix timestamp. 0 if it did not, and for
    # all but the first dashboard process after that.
    took_over_at: float = 0.0
    # The time up to which the previous leader sent notifications, or 0 if it sent none.
    told_until: float = 0.0
    # Whether this arbitrator is a standby. Its dashboard then names the leader, and sends a
    # notification if there is none.
    stands_by: bool = False
    # The file descriptor of the listening socket, if the arbitrator has opened it.
    page_socket: int | None = None

    @classmethod
    def from_settings(cls, settings: Settings) -> DashboardSettings:
        """Copy the arbitrator's settings, except for the enrolment password."""
        return settings.for_child(cls, enroll_password="", given=settings.given)

    def is_needed(self) -> bool:
        """Return whether the process has any work. This may block on the disk."""
        if self.dashboard != OFF or self.mqtt or self.heartbeat_url:
            return True
        return has_notification_targets(self) or has_content(Path(self.data, SAVED_HEARTBEAT_FILE))

    @property
    def uses_tls(self) -> bool:
        """Whether the web interface uses HTTPS."""
        if self.dashboard == OFF:
            return False
        if self.dashboard_tls != AUTO:
            return self.dashboard_tls == "on"
        # Passwords must not cross a network unencrypted, so only loopback defaults to plain HTTP.
        host, _ = parse_listen(self.dashboard)
        return bool(self.dashboard_certificate) or host is None or not is_loopback(host)


def has_notification_targets(settings: Settings) -> bool:
    """Return whether any target is configured or saved. This may block on the disk."""
    if settings.notify or settings.notify_file:
        return True
    return has_content(Path(settings.data, SAVED_TARGETS_FILE))


def has_content(path: Path) -> bool:
    """Return whether a file exists and is not empty."""
    try:
        return path.stat().st_size > 0
    except OSError:
        return False


def read_setting_file(path: str, setting: str) -> str:
    """Read the text file that `setting` refers to.

    Raises:
        UserError: If the file cannot be read.
    """
    try:
        with Path(path).open("rb") as file:
            return decode_text_file(file.read(MAX_TEXT_BYTES), f"{setting} {path}")
    except OSError as error:
        if "://" in path:
            # A URL can contain secrets, so it must not be quoted like a path.
            raise UserError(f"{setting} is a URL", "set it to the path of a file") from None
        if error.errno == ENOENT:
            hint = "write it, or correct the setting"
        else:
            hint = "give the arbitrator's user access to it"
        raise UserError(f"cannot read {setting} {path} ({describe_error(error)})", hint) from None


class DashboardRestartPolicy:
    """Tells a `ChildSupervisor` to restart the dashboard, which exits by itself to free memory.

    The port is opened here and inherited by the first dashboard process, so that it accepts
    connections as soon as the arbitrator is up. Later processes open the port themselves.
    """

    def __init__(self, settings: DashboardSettings) -> None:
        self._settings = settings
        self._listener: socket.socket | None = None
        self._problem: ChildProblem | None = None
        try:
            self._listener = _open_listener_early(settings)
        except UserError as error:
            # The port may be in use. The dashboard process waits for it to become free.
            self._problem = ChildProblem(str(error), error.hint or "")

    async def wait_for_demand(self) -> SpawnOptions:
        """Return the options for the next start at once, since the dashboard is always needed."""
        settings = self._settings
        listener = self._listener
        self._settings = replace(settings, is_restart=True, took_over_at=0.0)
        self._listener = None
        if listener is None:
            return SpawnOptions(settings, problem=self._problem)
        return SpawnOptions(replace(settings, page_socket=listener.fileno()), sockets=[listener])


def _open_listener_early(settings: DashboardSettings) -> socket.socket | None:
    """Open the dashboard's port, or return None if it is off or its address is a host name."""
    if settings.dashboard == OFF:
        return None
    host, _ = parse_listen(settings.dashboard)
    # Resolving a name can block, so that is left to the dashboard process.
    if host is not None and parse_ip_address(host) is None:
        return None
    return open_dashboard_socket(settings)


def open_dashboard_socket(settings: DashboardSettings) -> socket.socket:
    """Open the dashboard's listening socket, or raise `UserError`."""
    host, port = parse_listen(settings.dashboard)
    return listen_tcp(host, port, ip_version=0, backlog=BACKLOG, option="dashboard")
