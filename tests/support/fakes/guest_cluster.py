"""A directory in which the guest check runs its real shell scripts, with fake programs.

Both nodes are this machine. The fake `ssh` runs its command here, with NODE=pve2.
"""

import json
import os
import time
from contextlib import contextmanager
from unittest.mock import patch

from tests.support.samples.corosync_confs import PROXMOX
from tests.support.samples.guests import make_resources, replica
from thirdvote.node_setup.guests import guest_facts
from thirdvote.node_setup.nodes import node_files

# A program that hangs. The check must end it, so this limit only guards against a bug.
HANG_SCRIPT = "exec sleep 60"

QUORUM_SCRIPT = """cat << END
Node ID:          1
Quorate:          Yes
Expected votes:   3
Total votes:      3
Quorum:           2

Membership information
----------------------
    Nodeid      Votes    Qdevice Name
         1          1    A,V,NMW pve1 (local)
         2          1    A,V,NMW pve2
END"""

# A container with a replica, which needs nothing else from this machine.
REPLICATED_CT = "hostname: pihole\nrootfs: tank:subvol-100-disk-0,size=8G\n"


def make_fake_programs():
    """Return scripts for Proxmox VE's `pvesh` and `zfs`, by name."""
    snapshot = replica("subvol-100-disk-0", 0, int(time.time())).removeprefix("zfs ")
    return {"pvesh": f"echo '{json.dumps(make_resources())}'", "zfs": f"echo {snapshot}"}


class FakeGuestCluster:
    """Has the `files` in its /etc/pve."""

    def __init__(self, root, files):
        self.root = root
        # Both nodes have this directory, once a test has created it.
        self.report_directory = root / "report"
        self.search_path = f"{root}/bin:{os.environ['PATH']}"
        self.write({"corosync.conf": PROXMOX, **files})
        (root / "bin").mkdir()
        programs = {
            **make_fake_programs(),
            "systemctl": "echo active",
            "corosync-quorumtool": QUORUM_SCRIPT,
            "ssh": 'while [ "$1" != -- ]; do shift; done; NODE=pve2 exec sh -c "$2"',
        }
        for name, script in programs.items():
            self.install(name, script)

    def write(self, files):
        for name, text in files.items():
            path = self.root / "pve" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(text.encode("utf-8", "surrogateescape"))

    def install(self, name, script):
        program = self.root / "bin" / name
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o755)

    def relocate(self, code):
        """Point the scripts in `code` at this cluster's /etc/pve and devices."""
        code = code.replace("cd /etc/pve ", f"cd {self.root}/pve ")
        code = code.replace("/run/thirdvote-report", str(self.report_directory))
        code = code.replace("$1.lock", "$1$NODE.lock")
        for bus in ("usb", "pci"):
            code = code.replace(f"in /sys/bus/{bus}/devices/*", f"in {self.root}/{bus}/*")
        return code

    @contextmanager
    def activate(self):
        """Let this process run the check here, as if it were root."""
        names = ("_READ_FILES_SCRIPT", "_PROBE_SCRIPT")
        scripts = {name: self.relocate(getattr(guest_facts, name)) for name in names}
        with (
            patch.multiple(guest_facts, **scripts),
            patch.object(node_files, "REPORT_DIRECTORY", str(self.report_directory)),
            patch.dict(os.environ, PATH=self.search_path),
            patch("os.geteuid", return_value=0),
        ):
            yield self
