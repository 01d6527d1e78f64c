"""A real arbitrator that runs as a daemon under the name corosync-qnetd."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from tests.support.ports import free_port
from tests.support.waiting import has_exited, poll_until

# Runs thirdvote under the program name that is given as the first argument.
DISPATCH_SCRIPT = (
    "import sys; from thirdvote.__main__ import dispatch; "
    "sys.exit(dispatch(sys.argv[1], sys.argv[2:]))"
)
WAIT_TIMEOUT_S = 30.0


@dataclass
class QnetdDaemon:
    """The files and port of one daemon, and the stock commands that use them."""

    folder: Path
    port: int

    @property
    def lock(self):
        return self.folder / "lock"

    @property
    def socket(self):
        return self.folder / "s"

    @property
    def files(self):
        """The value for the option -S that sets the lock file and the socket."""
        return f"lock_file={self.lock},local_socket_file={self.socket}"

    @property
    def pid(self):
        return int(self.lock.read_text())

    def run(self, *arguments):
        return self._run_as(
            "corosync-qnetd", "-s", "off", "-l", "127.0.0.1", "-p", str(self.port), *arguments
        )

    def tool(self, *arguments):
        return self._run_as("corosync-qnetd-tool", "-p", str(self.socket), *arguments)

    def wait_for_end(self):
        pid = self.pid
        poll_until(lambda: has_exited(pid), "the daemon exits", WAIT_TIMEOUT_S)

    def _run_as(self, program, *arguments):
        environment = {
            name: text for name, text in os.environ.items() if not name.startswith("THIRDVOTE_")
        }
        environment["PYTHONPATH"] = os.pathsep.join(sys.path)
        command = [sys.executable, "-c", DISPATCH_SCRIPT, program, *arguments]
        return subprocess.run(
            command,
            capture_output=True,
            text=True,
            check=False,
            env=environment,
            timeout=WAIT_TIMEOUT_S,
        )


@contextmanager
def run_qnetd_daemon(directory):
    """Run a `QnetdDaemon` without TLS for the duration of the context."""
    directory.mkdir(parents=True, exist_ok=True)
    server = QnetdDaemon(directory, free_port())
    started = server.run("-S", server.files)
    assert (started.returncode, started.stdout, started.stderr) == (0, "", "")
    try:
        yield server
    finally:
        with suppress(ProcessLookupError):
            os.kill(server.pid, signal.SIGTERM)
        server.wait_for_end()
