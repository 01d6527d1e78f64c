"""Keep the arbitrator's files closed to other users while it runs, and log what was open."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from thirdvote.certificates.expiry_warning import CertificateWarning
from thirdvote.common.storage.open_modes import ModeGuard
from thirdvote.common.system.tasks import run_in_thread
from thirdvote.common.system.tracebacks import report_exception
from thirdvote.core.model.events import LogEvent
from thirdvote.core.settings import Settings
from thirdvote.types import LogLevel

# Files stay open for at most this long. A check examines a few dozen cached inodes.
CHECK_INTERVAL_S = 15.0


class ModeWatcher:
    """Runs a `ModeGuard` in a thread. Its reports join the certificate warnings in the status."""

    def __init__(self, settings: Settings, emit: Callable[[LogEvent], None]) -> None:
        self.warnings: list[CertificateWarning] = []
        self._emit = emit
        self._guard = ModeGuard(settings)
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self._run())

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _run(self) -> None:
        while True:
            try:
                await self._check()
            except Exception as error:
                # The host may be out of threads or memory for a while.
                report_exception(error)
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def _check(self) -> None:
        logged_keys = {warning.key for warning in self.warnings}
        self.warnings = [
            CertificateWarning(exposure.text, exposure.hint, key=exposure.key)
            for exposure in await run_in_thread(self._guard.check)
        ]
        for warning in self.warnings:
            if warning.key not in logged_keys:
                self._emit(LogEvent(LogLevel.WARNING, "certificate", warning.text))
