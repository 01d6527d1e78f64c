"""Remember the address at which people open the dashboard, for the links in notifications.

A container does not know its host's address, but a browser sends it with each request. Only a login
with the password is recorded, so that a stranger cannot choose where the links lead.

The idle dashboard and the sending process import this module, so it must not import Starlette.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from thirdvote.certificates import files
from thirdvote.common.storage.hangs import get_disk_watch
from thirdvote.core.portable.parsing import is_loopback, split_host_port
from thirdvote.core.settings import Settings
from thirdvote.errors import UserError

# The address belongs to this host. The file is therefore not in the subdirectory `dashboard`, which
# backups and groups copy.
ORIGIN_FILE = "dashboard.origin"

_DEFAULT_PORTS = {"http": 80, "https": 443}

_FILE_LABEL = "address of the last login"


def find_dashboard_url(settings: Settings) -> str:
    """Return `dashboard-url`, or else the origin of the last login, or "" if neither is known."""
    return settings.dashboard_url or _read_origin(Path(settings.data))


def record_login_origin(data: Path, host: str, *, secure: bool) -> None:
    """Store the origin of a login, given the host and port in the browser's address bar.

    An invalid host is ignored. So is an error such as a full disk, which must not fail the login.
    """
    scheme = "https" if secure else "http"
    origin = f"{scheme}://{host.lower()}"
    previous = _read_origin(data)
    if origin == previous or not _parse_host(origin):
        return
    # A login through an SSH tunnel has a local address, which would not work on other devices.
    if previous and _is_local(origin) and not _is_local(previous):
        return
    with suppress(UserError):
        get_disk_watch(data).run_blocking(
            files.write, data / ORIGIN_FILE, f"{origin}\n".encode(), files.KEY_MODE, _FILE_LABEL
        )


def _read_origin(data: Path) -> str:
    """Return the stored origin, or "" if the file is missing, unreadable or corrupt."""
    try:
        origin = files.read_text(data / ORIGIN_FILE, _FILE_LABEL).strip()
    except UserError:
        return ""
    return origin if _parse_host(origin) else ""


def _parse_host(origin: str) -> str:
    """Return the host in SCHEME://HOST[:PORT], or "" if the origin is invalid."""
    scheme, _, address = origin.partition("://")
    if scheme not in _DEFAULT_PORTS:
        return ""
    host_and_port = split_host_port(address, _DEFAULT_PORTS[scheme])
    return "" if host_and_port is None else host_and_port[0]


def _is_local(origin: str) -> bool:
    """Return whether an origin refers to the browser's own computer."""
    host = _parse_host(origin)
    return is_loopback(host) or host.endswith(".localhost")
