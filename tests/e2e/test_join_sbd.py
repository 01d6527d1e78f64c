"""Tests for joining real nodes that run Pacemaker's SBD, and then losing a node.

SBD runs in its test mode, so it never resets anything.
"""

import shutil
import socket
import threading
import time
from pathlib import Path

import pytest

from tests.e2e.lab.joining import joining_lab

pytestmark = pytest.mark.slow

# Mounts a /dev without a watchdog, in which the test can bind /dev/log. SBD logs only there.
PRIVATE_DEV_SCRIPT = """set -e
mkdir /run/dev /run/dev/shm
mount --bind /dev/shm /run/dev/shm
for each in null zero random urandom; do touch /run/dev/$each; \
mount --bind /dev/$each /run/dev/$each; done
mount --rbind /run/dev /dev
"""

TEST_MODE = ("-Z", "-Z")
# In test mode, SBD logs this instead of resetting the node.
FENCE_TEXT = "Would have fenced"

# SBD resets a node 4 s plus one watchdog timeout after it has lost quorum.
FENCE_WAIT_S = 12


class RealSbd:
    """An SBD process on a node, which monitors only Corosync."""

    def __init__(self, node):
        program = shutil.which("sbd") or pytest.skip("not installed: sbd")
        node.run("sh", "-c", PRIVATE_DEV_SCRIPT)
        self.log = ""
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(str(Path("/proc", str(node.pid), "root", "dev", "log")))
        threading.Thread(target=self._read, daemon=True).start()
        settings = (
            "SBD_PACEMAKER=no",
            "SBD_SYNC_RESOURCE_STARTUP=no",
            "SBD_WATCHDOG_DEV=/dev/null",
            "SBD_WATCHDOG_TIMEOUT=5",
        )
        options = (*TEST_MODE, "-v", "-R", "-c", "-p", "/run/sbd.pid")
        node.start("sbd", "env", *settings, program, *options, "watch")

    def _read(self):
        """Drain the log socket, because SBD would block otherwise."""
        while line := self._socket.recv(65_536):
            self.log += f"{line.decode(errors='replace')}\n"

    def end(self):
        self._socket.shutdown(socket.SHUT_RDWR)


def test_sbd_does_not_fence_survivor(real_nodes, tmp_path):
    with joining_lab(tmp_path, quorum="  two_node: 1\n") as lab:
        first, second = lab.nodes
        daemons = [RealSbd(node) for node in lab.nodes]
        try:
            lab.wait(
                lambda: all("Active cluster detected" in sbd.log for sbd in daemons),
                "SBD sees the cluster",
            )

            status, output = lab.join(lab.token())
            assert status == 0, output
            assert "sync_timeout: 5000" in first.conf

            second.power_off()
            lab.wait(
                lambda: list(first.quorum.members) == [1] and first.quorum.quorate,
                "node 1 is quorate alone",
            )
            time.sleep(FENCE_WAIT_S)

            assert first.quorum.quorate
            for sbd in daemons:
                assert FENCE_TEXT not in sbd.log, sbd.log
        finally:
            for sbd in daemons:
                sbd.end()
