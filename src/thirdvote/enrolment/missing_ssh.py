"""The SSH endpoint of an installation without `extras/ssh`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NoReturn

from thirdvote.common.net.accept_queue import AcceptQueue
from thirdvote.enrolment.context import CommandHandler
from thirdvote.enrolment.window_manager import WindowManager
from thirdvote.errors import UserError


class MissingSshService:
    """An endpoint that always fails to start.

    The arbitrator has already opened the SSH port. As for any endpoint that fails, the enrolment
    process logs the error, shows it in its status, and closes the connections to that port.
    """

    name = "ssh"
    is_busy = False

    def __init__(self, windows: WindowManager) -> None:
        self._windows = windows
        windows.open_hooks.append(self._fail)

    def commands(self) -> Mapping[str, CommandHandler]:
        return self._windows.commands()

    def status(self) -> dict[str, Any]:
        return {
            "listen": None,
            "host_keys": {},
            "windows": self._windows.describe_windows(),
            "connections": 0,
        }

    async def start(self, listening: AcceptQueue) -> None:
        self._fail()

    async def stop(self) -> None:
        pass

    def _fail(self, *_: object) -> NoReturn:
        hint = "install thirdvote again, or set enroll-ssh to off"
        raise UserError("enrolment over SSH is not installed", hint)
