"""The lab machine that runs the server under test, as `corosync-qnetd` or `thirdvote serve`."""

from __future__ import annotations

import os
import shutil
import socket
import sys
import time
from abc import ABC, abstractmethod
from pathlib import Path

from tests.e2e.lab.machine import Machine
from tests.e2e.lab.namespaces import POLL_INTERVAL_S, LabCommandError, Program, run
from tests.e2e.lab.settings import ServerTlsMode
from thirdvote.control_client import ControlClient
from thirdvote.core.settings import QNETD_CONTROL

STOCK_PROGRAMS = ("corosync-qnetd", "corosync-qnetd-tool", "corosync-qnetd-certutil")
STOCK_DATABASE = "qnetd/nssdb"
STOCK_SOCKET = "/run/corosync-qnetd/corosync-qnetd.sock"

# The default data directory for root.
DATA_DIR = "/var/lib/thirdvote"
CONTROL_SOCKET = f"{DATA_DIR}/control.sock"
STATUS_REQUEST = b'{"command": "status"}\n'

# A settings file for `--config`. Without it, the handover waits for HA guests when a node fails
# after a split.
WITHOUT_HA_GUESTS = str(Path(__file__).with_name("without_ha_guests.toml"))

# The last byte of the arbitrator's address.
ARBITRATOR_NUMBER = 100
START_TIMEOUT_S = 60

# The implementation behind the stock command names: "thirdvote", or "stock" for Debian's.
SERVER_UNDER_TEST = os.environ.get("TEST_SERVER", "thirdvote")


class Arbitrator(Machine, ABC):
    """A machine with a server and a certificate authority (CA)."""

    def __init__(self, switch, folder, name="arbitrator", number=ARBITRATOR_NUMBER):
        super().__init__(switch, name, number, folder)
        self.server: Program | None = None

    @property
    @abstractmethod
    def authority(self):
        """The directory with the CA's files."""

    @abstractmethod
    def create_authority(self):
        """Create the CA, and return the path of the certificate that nodes must trust."""

    @abstractmethod
    def sign(self, request, cluster_name):
        """Sign a certificate request, and return the path of the cluster's certificate."""

    @abstractmethod
    def start_server(self):
        """Start the server, and wait until it responds."""

    def stop_server(self):
        """Stop the server, and return its exit status (0 if none was started)."""
        server = self.server
        self.server = None
        return server.stop() if server else 0

    def power_off(self):
        super().power_off()
        self.server = None

    def _start_and_wait(self, log_name, command, path, request):
        """Start the server, and wait until it responds to `request` on the Unix socket `path`."""
        self.server = self.start(log_name, *command)
        deadline = time.monotonic() + START_TIMEOUT_S
        while self.server.running and time.monotonic() < deadline:
            if is_responding(f"/proc/{self.pid}/root{path}", request):
                return
            time.sleep(POLL_INTERVAL_S)
        log = self.server.log.read_text(encoding="utf-8", errors="replace")
        raise LabCommandError(f"the server did not start:\n{log[-4000:]}")


class QnetdArbitrator(Arbitrator):
    """An arbitrator that is operated through the corosync-qnetd commands, as `pvecm` expects."""

    def __init__(self, switch, folder, server=SERVER_UNDER_TEST, **kwargs):
        super().__init__(switch, folder, **kwargs)
        self.tls: ServerTlsMode = "on"
        bin_dir = folder / "bin"
        bin_dir.mkdir()
        self.extra_path.append(str(bin_dir))
        if server == "stock":
            _link_stock_programs(bin_dir)
        else:
            run([sys.executable, "-m", "thirdvote", "compat", str(bin_dir)])

    @property
    def authority(self):
        return self.etc / STOCK_DATABASE

    def create_authority(self):
        self.run("corosync-qnetd-certutil", "-i")
        return self.authority / "qnetd-cacert.crt"

    def sign(self, request, cluster_name):
        self.run("corosync-qnetd-certutil", "-s", "-c", request, "-n", cluster_name)
        return self.authority / f"cluster-{cluster_name}.crt"

    def start_server(self):
        command = ("corosync-qnetd", "-f", "-d", "-s", self.tls)
        self._start_and_wait("qnetd", command, STOCK_SOCKET, b"status\n")

    def control_client(self):
        """Return a client for the control socket, which only thirdvote has."""
        return ControlClient(Path(f"/proc/{self.pid}/root{QNETD_CONTROL}"))

    def qnetd_tool(self, *options):
        return self.run("corosync-qnetd-tool", *options)


class ThirdvoteArbitrator(Arbitrator):
    """An arbitrator that runs `thirdvote serve` with `options`, and root's data directory."""

    program: tuple[str, ...] = (sys.executable, "-m", "thirdvote")

    def __init__(self, switch, folder, options=(), **kwargs):
        super().__init__(switch, folder, **kwargs)
        defaults = ("--enroll-ssh", "off", "--enroll-https", "off", "--dashboard", "off")
        self.options = (*defaults, *options)

    @property
    def authority(self):
        return self.folder / "lib" / "thirdvote" / "pki"

    def create_authority(self):
        # The server creates its CA when it first starts.
        self.start_server()
        return self.authority / "ca.crt"

    def sign(self, request, cluster_name):
        certificate = self.folder / f"cluster-{cluster_name}.crt"
        self.thirdvote("ca", "sign", request, "--name", cluster_name, "--out", certificate)
        return certificate

    def start_server(self):
        command = (*self.program, "serve", *self.options)
        self._start_and_wait("thirdvote", command, CONTROL_SOCKET, STATUS_REQUEST)

    def control_client(self):
        """Return a client for the control socket, which is much cheaper than a command."""
        return ControlClient(Path(f"/proc/{self.pid}/root{CONTROL_SOCKET}"))

    def thirdvote(self, *arguments):
        """Run a `thirdvote` command on this machine, and return its standard output."""
        return self.run(*self.program, *arguments)


def is_responding(path, request):
    """Return whether a server responds to `request` on the Unix socket `path`.

    Polling with the command line tool instead would take CPU time from the starting server.
    """
    with socket.socket(socket.AF_UNIX) as client:
        client.settimeout(START_TIMEOUT_S)
        try:
            client.connect(path)
            client.sendall(request)
            return bool(client.recv(1))
        except OSError:
            return False


def _link_stock_programs(directory):
    for name in STOCK_PROGRAMS:
        program = shutil.which(name)
        assert program is not None, name
        (directory / name).symlink_to(program)
