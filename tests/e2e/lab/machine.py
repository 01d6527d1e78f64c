"""A simulated machine with its own network, processes and directories."""

from __future__ import annotations

import os
import sys

from tests.e2e.lab.debian import ROOT, pivot_root_commands, shared_root
from tests.e2e.lab.namespaces import Namespaces, Program, run
from tests.e2e.lab.quick_nss import QUICK_NSS_SCRIPT

# The machine's disk, which survives a power cut: subdirectories of `Machine.folder`, and their
# mount points.
PERSISTENT_MOUNTS = {"etc": "/etc/corosync", "lib": "/var/lib", "log": "/var/log"}
TMPFS_MOUNTS = ("/run", "/dev/shm")

# The directories that Corosync expects, on the disk and in /run.
PERSISTENT_DIRS = ("etc/qnetd", "etc/qdevice/net", "lib/corosync", "log/corosync")
RUNTIME_DIRS = "/run/corosync-qnetd /run/corosync-qdevice"

SYSTEM_PATH = ("/usr/sbin", "/usr/bin", "/sbin", "/bin")


class Machine:
    """A set of namespaces that is connected to a switch, and can be powered on and off.

    `number` is the last byte of its address. `suite` is the Debian release whose programs it runs,
    or "" for those of the test host.
    """

    def __init__(self, switch, name, number, folder, suite=""):
        self.name = name
        self.address = f"10.91.0.{number}"
        self.folder = folder
        self.suite = suite
        # Directories that precede `SYSTEM_PATH` in the machine's PATH.
        self.extra_path: list[str] = []
        self._mac = f"02:00:00:00:00:{number:02x}"
        self._switch = switch
        self._namespaces: Namespaces | None = None
        self._started_programs: list[Program] = []
        for directory in PERSISTENT_DIRS:
            (folder / directory).mkdir(parents=True, exist_ok=True)

    @property
    def on(self):
        """Whether the machine is powered on."""
        return self._namespaces is not None

    @property
    def pid(self):
        """The PID of the machine's init process, as the test host sees it."""
        assert self._namespaces is not None, f"{self.name} has no power"
        return self._namespaces.pid

    @property
    def etc(self):
        """The directory that the machine sees as /etc/corosync."""
        return self.folder / "etc"

    @property
    def logs(self):
        """The directory that the machine sees as /var/log."""
        return self.folder / "log"

    @property
    def python(self):
        """An interpreter that imports `thirdvote` from this checkout."""
        return "/usr/bin/python3" if self.suite else sys.executable

    def power_on(self):
        assert not self.on, self.name
        lines = self._prepare_root() if self.suite else []
        for directory, mount_point in PERSISTENT_MOUNTS.items():
            lines.append(f"mount --bind {self.folder / directory} {mount_point}")
        lines += [f"mount -t tmpfs tmpfs {mount_point}" for mount_point in TMPFS_MOUNTS]
        lines.append(f"mkdir {RUNTIME_DIRS}")
        lines.append(QUICK_NSS_SCRIPT)
        self._namespaces = Namespaces("\n".join(lines))
        self._switch.connect(self.name, self._namespaces, self.address, self._mac)

    def _prepare_root(self):
        """Prepare the root file system for `suite`, and return the shell lines that enter it."""
        scratch = self.folder / "system"
        scratch.mkdir(exist_ok=True)
        return [
            *pivot_root_commands(shared_root(self.suite), scratch, ROOT, self.folder.parent),
            # apt and dpkg need their state in /var/lib, which the machine's own mount will hide.
            f"cp -an /var/lib/. {self.folder / 'lib'}",
        ]

    def power_off(self):
        """Simulate a power cut. The network goes first, so no connection is closed cleanly."""
        if self._namespaces is None:
            return
        self._switch.disconnect(self.name)
        self.end()

    def end(self):
        """Kill all programs at once, and remove the machine's namespaces."""
        namespaces = self._namespaces
        self._namespaces = None
        if namespaces is not None:
            namespaces.kill()
        # The namespaces cannot end until each nsenter has reaped its child. `wait` resumes an
        # nsenter that is stopped.
        while self._started_programs:
            self._started_programs.pop().wait()
        if namespaces is not None:
            namespaces.end()

    def start(self, name, *command):
        """Start a daemon whose output goes to /var/log/`name`.log."""
        program = Program(self.command(*command), self.logs / f"{name}.log", self.environment())
        self._started_programs.append(program)
        return program

    def run(self, *command, check=True):
        """Run a command on the machine, and return its standard output."""
        return run(self.command(*command), environment=self.environment(), check=check)

    def command(self, *arguments):
        """Return a command line that runs `arguments` on the machine."""
        assert self._namespaces is not None, f"{self.name} has no power"
        return self._namespaces.command(*arguments)

    def environment(self):
        """Return the environment for programs, without the developer's THIRDVOTE_* variables."""
        environment = {
            name: value for name, value in os.environ.items() if not name.startswith("THIRDVOTE_")
        }
        if self.suite:
            environment["PYTHONPATH"] = str(ROOT / "src")
        environment["LC_ALL"] = "C.UTF-8"
        environment["PATH"] = os.pathsep.join([*self.extra_path, *SYSTEM_PATH])
        return environment
