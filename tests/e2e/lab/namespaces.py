"""The Linux namespaces of a lab machine, and the programs that run in them.

Namespaces cannot leak. Their init process blocks on a pipe from the test process, so it exits when
the test process does, for whatever reason. The kernel then kills every other process in the PID
namespace, and removes the network and the mounts.
"""

from __future__ import annotations

import os
import select
import signal
import subprocess
import time
from contextlib import suppress
from pathlib import Path

from tests.e2e.lab.cpu_limit import CpuLimit

START_TIMEOUT_S = 60
EXIT_TIMEOUT_S = 60
COMMAND_TIMEOUT_S = 180
POLL_INTERVAL_S = 0.02


class LabCommandError(AssertionError):
    """A command in the lab failed, or did not start."""


class Program:
    """A daemon that nsenter runs inside a machine's namespaces, with output appended to `log`."""

    def __init__(self, command, log, environment):
        self.log = log
        with log.open("ab") as output:
            self._nsenter = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env=dict(environment),
                start_new_session=True,
            )
        self._pid = wait_for_child_pid(self._nsenter)
        # Whether SIGSTOP has suspended the daemon.
        self.stopped = False
        self._cpu_limit: CpuLimit | None = None

    @property
    def pid(self):
        assert self._pid is not None, f"it ended at once, see {self.log}"
        return self._pid

    @property
    def running(self):
        return self._nsenter.poll() is None

    @property
    def resident_kb(self):
        status = Path(f"/proc/{self.pid}/status").read_text(encoding="ascii")
        return next(
            int(line.split()[1]) for line in status.splitlines() if line.startswith("VmRSS:")
        )

    def limit_cpu(self):
        """Limit the daemon to a tenth of a CPU from now on."""
        if self._cpu_limit is None and self._pid is not None and self.running:
            self._cpu_limit = CpuLimit(self._pid)

    def lift_cpu_limit(self):
        """Lift the limit, if there is one. `limit_cpu` does not bring it back."""
        if self._cpu_limit is not None:
            self._cpu_limit.lift()

    def signal(self, number):
        """Send a signal to the daemon, unless it has exited."""
        if not self.running:
            return
        signal_child(self._nsenter, self.pid, number)
        if number in (signal.SIGSTOP, signal.SIGCONT):
            self.stopped = number is signal.SIGSTOP
        if number is signal.SIGSTOP:
            # nsenter stops itself when it sees that its child has stopped. A SIGCONT that reached
            # it earlier would be lost, and it would stay stopped.
            self._wait_for_nsenter_state("T")
        if number is signal.SIGCONT:
            # nsenter resumes its child when it resumes, which must not undo a later SIGSTOP.
            self._nsenter.send_signal(number)
            self._wait_for_nsenter_state("SZ")

    def _wait_for_nsenter_state(self, states):
        """Wait until nsenter is in one of `states`: T is stopped, S sleeping, and Z exited."""
        stat_file = Path(f"/proc/{self._nsenter.pid}/stat")
        deadline = time.monotonic() + START_TIMEOUT_S
        while True:
            # The state follows the command name, which is in parentheses.
            state = stat_file.read_text(encoding="ascii").rpartition(")")[2].split()[0]
            if state in states:
                return
            assert time.monotonic() < deadline, (
                f"nsenter of {self.pid} is in state {state} for {START_TIMEOUT_S} s, "
                f"not in {states}"
            )
            time.sleep(POLL_INTERVAL_S)

    def wait(self, seconds=EXIT_TIMEOUT_S):
        """Wait for the daemon to exit. Return its status, or -N if signal N killed it."""
        if self.stopped:
            # nsenter has stopped too, and would not notice the exit.
            self._nsenter.send_signal(signal.SIGCONT)
        status = self._nsenter.wait(seconds)
        if self._cpu_limit is not None:
            self._cpu_limit.remove()
        return status

    def stop(self):
        """Terminate the daemon, and return its exit status."""
        self.signal(signal.SIGTERM)
        return self.wait()

    def kill(self):
        self.signal(signal.SIGKILL)
        self.wait()


class Namespaces:
    """New network, mount, PID and UTS namespaces, prepared by the shell script `setup`."""

    def __init__(self, setup):
        script = (
            f"set -e\nmount -t proc proc /proc\nip link set lo up\n{setup}\necho ready\nexec cat\n"
        )
        options = ("--pid", "--mount", "--net", "--uts", "--propagation", "private")
        self._unshare = subprocess.Popen(
            ["unshare", "--fork", "--kill-child", *options, "sh", "-c", script],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        try:
            self._wait_until_ready()
            self.pid = self._find_init_pid()
        except BaseException:
            self._unshare.kill()
            self._unshare.communicate()
            raise

    def command(self, *arguments):
        """Return an nsenter command line that runs `arguments` as its child in all namespaces."""
        namespaces = ("--mount", "--net", "--uts", "--pid")
        return ["nsenter", "--target", str(self.pid), *namespaces, "--", *map(str, arguments)]

    def network_command(self, *arguments):
        """Return a command line that runs `arguments` in the network namespace only."""
        return ["nsenter", "--target", str(self.pid), "--net", "--", *arguments]

    def kill(self):
        """Kill all processes in the namespaces at once."""
        signal_child(self._unshare, self.pid, signal.SIGKILL)

    def end(self):
        """Kill all processes, and wait until they are gone.

        The init process can be reaped only after each of the others has been, by its own parent.
        """
        self.kill()
        self._unshare.communicate(timeout=EXIT_TIMEOUT_S)

    def _find_init_pid(self):
        pid = wait_for_child_pid(self._unshare)
        assert pid is not None, "the namespaces ended at once"
        return pid

    def _wait_until_ready(self):
        stdout = self._unshare.stdout
        assert stdout is not None
        output = b""
        deadline = time.monotonic() + START_TIMEOUT_S
        while b"ready\n" not in output:
            remaining_s = max(0.0, deadline - time.monotonic())
            readable, _, _ = select.select([stdout], [], [], remaining_s)
            chunk = os.read(stdout.fileno(), 4096) if readable else b""
            if not chunk:
                raise LabCommandError(
                    f"the namespaces were not set up: {output.decode(errors='replace')}"
                )
            output += chunk


def run(command, *, environment=None, text=None, check=True):
    """Run a command with `text` as its input, and return its standard output.

    Raises:
        LabCommandError: If `check` is set and the command fails. The message includes its output.
    """
    result = subprocess.run(
        command,
        input=text,
        capture_output=True,
        text=True,
        env=environment,
        timeout=COMMAND_TIMEOUT_S,
        check=False,
    )
    if check and result.returncode != 0:
        raise LabCommandError(
            f"{' '.join(command)}: status {result.returncode}\n{result.stdout}{result.stderr}"
        )
    return result.stdout


def signal_child(parent, pid, number):
    """Send a signal to the child of nsenter or unshare, unless it has exited."""
    if pid is not None and parent.poll() is None:
        # The parent may have reaped its child, and be about to exit itself.
        with suppress(ProcessLookupError):
            os.kill(pid, number)


def wait_for_child_pid(process):
    """Return the host's PID for the child of unshare or nsenter, or None if it has exited."""
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
    deadline = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < deadline:
        if pids := children.read_text(encoding="ascii").split():
            return int(pids[0])
        if process.poll() is not None:
            return None
        time.sleep(POLL_INTERVAL_S)
    raise LabCommandError(f"not started within {START_TIMEOUT_S} s: {process.args!r}")
