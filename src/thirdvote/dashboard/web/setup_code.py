"""The setup code, with which the owner of an unused arbitrator sets the first password.

The dashboard shows commands that are run as root on nodes, so the first visitor must not simply be
allowed to choose the password. The code proves that the visitor can read the arbitrator's log. It
exists only there and in this process's memory.
"""

from __future__ import annotations

import asyncio
import re
import secrets
from collections.abc import Callable
from datetime import datetime

from thirdvote.certificates import inventory, paths
from thirdvote.common.system.log import STDERR_FD, LineWriter, get_formatter
from thirdvote.core.model.events import LogEvent
from thirdvote.core.settings import Settings
from thirdvote.dashboard.access.credentials import Credentials, secrets_match
from thirdvote.dashboard.context import DashboardContext
from thirdvote.errors import UserError
from thirdvote.types import LogLevel, TlsSupport

# Twelve of these 32 characters make 60 bits. I, O, 0 and 1 are left out, because they look alike.
ALPHABET = "ABCDEFGHJKLMNPQRSTUVWXYZ23456789"
GROUP_COUNT = 3
GROUP_LENGTH = 4

# The page and the log line both say "an hour".
CODE_TTL_S = 3_600.0

# The login page waits at most this long to learn whether the arbitrator is unused.
CHECK_TIMEOUT_S = 10.0


class SetupCode:
    """Creates and checks the setup code. `now` is a monotonic clock."""

    def __init__(
        self, context: DashboardContext, credentials: Credentials, now: Callable[[], float]
    ) -> None:
        self._context = context
        self._credentials = credentials
        self._now = now
        self._code = ""
        self._expires_at = 0.0
        # Once the arbitrator is known to be used, it is not asked again.
        self._is_ruled_out = not _can_offer_code(context.settings)
        # Anyone can open the login page, and must not exhaust the control socket's connections.
        self._check_lock = asyncio.Lock()

    async def is_available(self) -> bool:
        """Return whether the arbitrator is known to have never had a password or a cluster."""
        try:
            async with asyncio.timeout(CHECK_TIMEOUT_S), self._check_lock:
                if not self._is_ruled_out:
                    self._is_ruled_out = await self._is_used()
                return not self._is_ruled_out
        except (UserError, TimeoutError):
            return False

    async def issue(self) -> None:
        """Create a code and write it to the log, unless the current code is still valid."""
        if self._has_valid_code():
            return
        self._code = "-".join(
            "".join(secrets.choice(ALPHABET) for _ in range(GROUP_LENGTH))
            for _ in range(GROUP_COUNT)
        )
        self._expires_at = self._now() + CODE_TTL_S
        await _log_code(self._code, self._context.settings)

    async def is_valid(self, presented: str) -> bool:
        """Return whether `presented` may set the first password.

        Setting a password invalidates the code, so the code works only once.
        """
        is_match = secrets_match(_normalize(self._code), _normalize(presented))
        return is_match and self._has_valid_code() and await self.is_available()

    def _has_valid_code(self) -> bool:
        return bool(self._code) and self._now() < self._expires_at

    async def _is_used(self) -> bool:
        """Return whether there ever was a password or a cluster, or raise `UserError`."""
        if self._credentials.had_password:
            return True
        response = await self._context.arbitrator.request({"command": "status"})
        if response["status"].get("has_had_clusters", True):
            return True
        # The status misses certificates that were signed after the arbitrator loaded its own.
        pki_dir = self._context.data / paths.PKI_DIRECTORY
        return bool(await asyncio.to_thread(inventory.load_raw, pki_dir))


def _can_offer_code(settings: Settings) -> bool:
    # A cluster that connected without a certificate may have left no trace.
    requires_certificates = settings.tls == TlsSupport.REQUIRED and settings.client_certificate
    # With syslog, standard error is discarded, and nobody could read the code.
    return requires_certificates and settings.log_target == "stderr"


def _normalize(code: str) -> str:
    return re.sub(r"[\s-]", "", code).upper()


async def _log_code(code: str, settings: Settings) -> None:
    """Write the code to standard error, which this process shares with the arbitrator.

    `EventReporter` would also put the code into the history, which read-only users can see. The log
    level does not apply, because the login page says that the code is in the log.
    """
    text = f"setup code: {code} (enter it in the dashboard within an hour to set the password)"
    format_line = get_formatter(settings.log_format, settings.log_target)
    line = format_line(LogEvent(LogLevel.INFO, "dashboard", text), datetime.now().astimezone())
    # The writer's thread keeps a log that nobody reads from blocking the dashboard.
    writer = LineWriter(STDERR_FD)
    writer.write(line)
    await asyncio.to_thread(writer.close)
