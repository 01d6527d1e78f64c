"""The real arbitrator as an unprivileged user, on the file systems, owners and modes of a NAS.

In each row it either votes, or names the obstacle and a remedy that the test carries out. A row has
its own mount and PID namespaces, in which `volume` is the container's data directory.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.ports import free_port
from tests.support.rights import needs_mount
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S, RawNode, ring
from thirdvote.certificates import server_certificates
from thirdvote.types import Vote

pytestmark = [
    pytest.mark.slow,
    needs_mount,
]

USER = 5403

# The PID namespace stops the FUSE daemons when the row ends.
UNSHARE = ("unshare", "--mount", "--pid", "--mount-proc", "--kill-child")

# `used` is the data directory of an arbitrator that has run before.
COPY = f"cp -a used/. volume; chown -R {USER}:{USER} volume"
MOUNT_EXFAT = (
    "truncate -s 64M image; mkfs.exfat image; device=$(losetup -f --show image); "
    "mount.exfat-fuse -o allow_other,uid={0},gid={0},umask=077 $device volume || status=$?; "
    "losetup -d $device; [ -z $status ]"
)
# Carries out the advice to use another file system.
MOVE = f"umount data; mount --bind empty data; chown {USER} data"


class Row(NamedTuple):
    setup: str
    # A program that `setup` needs.
    program: str = "mount"
    # What the first start must say as it refuses. Empty if it votes.
    obstacle: str = ""
    # What to do about it. Empty for the command that the arbitrator prints.
    remedy: str = ""
    # The key of the warning that the voting arbitrator must report.
    warning: str = ""
    user: int = USER
    # Whether to check that a second start, `status` and `doctor` name the obstacle too.
    asks_commands: bool = False


ROWS = {
    "chmod": Row(f"{COPY}; chmod -R 777 volume", warning="files-were-open"),
    "share tool": Row(f"{COPY}; chown -R 99 volume; chmod -R a=rwX volume", warning="files-open"),
    "root's copy": Row(f"{COPY}; chown -R 0:0 volume/*", obstacle="data/lock belongs to user 0"),
    "root's keys": Row(
        f"{COPY}; chown -R 0:0 volume/pki",
        obstacle="data/pki belongs to user 0",
        asks_commands=True,
    ),
    "closed key": Row(
        f"{COPY}; chmod 0 volume/pki/server.key", obstacle="server.key is closed to its owner"
    ),
    "late disk": Row(
        "mkdir volume/@eaDir",
        obstacle="not mounted",
        remedy=f"chown -R {USER} used; mount --bind used data",
    ),
    "read-only": Row(
        f"{COPY}; mount --bind -o ro volume volume",
        obstacle="mount it writable",
        remedy="mount -o remount,bind,rw data",
        asks_commands=True,
    ),
    "full": Row(
        f"mount -t tmpfs -o size=16M,mode=700,uid={USER} tmpfs volume; "
        "cat /dev/zero > volume/.new-filler || true",
        obstacle="free up space",
        remedy="rm data/.new-filler",
        asks_commands=True,
    ),
    "root without capabilities": Row(
        "chown 1026 volume; chmod 777 volume", warning="files-open", user=0
    ),
    "inherited ACL": Row(
        f"chown {USER} empty; chmod 700 empty; bindfs --create-with-perms=0777 empty volume",
        program="bindfs",
    ),
    "mergerfs": Row(
        f"chown {USER} empty; "
        "mergerfs -o allow_other,use_ino,cache.files=off,minfreespace=1M $PWD/empty volume",
        program="mergerfs",
    ),
    "NTFS": Row(
        "truncate -s 64M image; mkntfs -FQq image; ntfs-3g -o allow_other image volume",
        program="ntfs-3g",
        warning="files-open",
    ),
    "exFAT": Row(
        MOUNT_EXFAT.format(USER),
        program="mount.exfat-fuse",
        obstacle="does not support sockets",
        remedy=MOVE,
        asks_commands=True,
    ),
}


@contextmanager
def real_namespaces(directory):
    """Yield the prefix for commands that run in new namespaces, in `directory`."""
    if subprocess.run([*UNSHARE, "true"]).returncode:
        pytest.skip("cannot create namespaces")
    command = [*UNSHARE, "sh", "-c", "echo; read line"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        namespaces = f"/proc/{holder.pid}/ns"
        yield [
            "nsenter",
            f"--mount={namespaces}/mnt",
            f"--pid={namespaces}/pid_for_children",
            *("env", "-C", str(directory)),
        ]


@pytest.mark.parametrize("row", ROWS.values(), ids=ROWS)
def test_arbitrator_votes_or_names_the_remedy(row):
    if shutil.which(row.program) is None:
        pytest.skip(f"needs {row.program}")
    # pytest's own temporary directories are closed to other users.
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        directory.chmod(0o755)
        for subdirectory in ("volume", "data", "empty", "used"):
            (directory / subdirectory).mkdir()
        server_certificates.ensure(directory / "used")
        (directory / "used/lock").touch(0o600)
        with real_namespaces(directory) as prefix:
            check_row(row, Container(directory, prefix, row.user))


@pytest.mark.parametrize(
    ("options", "is_unstable"),
    [
        ("use_ino", True),
        ("use_ino,inodecalc=hybrid-hash32", True),
        ("use_ino,inodecalc=path-hash", False),
        ("use_ino,inodecalc=passthrough", False),
    ],
)
def test_pool_is_reported_until_the_data_is_moved(options, is_unstable):
    if shutil.which("mergerfs") is None:
        pytest.skip("needs mergerfs")
    with tempfile.TemporaryDirectory() as name, real_namespaces(name) as prefix:
        container = Container(Path(name), prefix, USER)
        container.run_on_host(
            f"chmod 755 .; mkdir disk pool data; install -d -o {USER} -m 700 disk/old; "
            f"mergerfs -o allow_other,minfreespace=1M,{options} $PWD/disk pool; "
            "mount --bind pool/old data"
        )
        with container.serve():
            assert ("fuse.mergerfs" in container.run("status").stdout) == is_unstable
        if not is_unstable:
            return
        report = container.run("doctor", "--as", "arbitrator", "--json").stdout
        assert "data-inodes-unstable" in report

        container.run_on_host("cp -a pool/old disk/new; umount -l data; mount --bind disk/new data")
        with container.serve() as arbitrator:
            assert has_vote(arbitrator.port)
            assert "unstable_inodes" not in json.loads(container.run("status", "--json").stdout)


def check_row(row, container):
    container.run_on_host(f"{row.setup}; mount --bind volume data")
    if row.obstacle:
        refusal = container.run("serve")
        assert refusal.returncode != 0
        assert row.obstacle in refusal.stderr
        if row.asks_commands:
            assert row.obstacle in container.run("serve").stderr
            assert row.obstacle in container.run("status").stderr
            assert row.obstacle in container.run("doctor", "--as", "arbitrator", "--json").stdout
        container.run_on_host(row.remedy or find_printed_command(refusal.stderr))

    with container.serve() as arbitrator:
        assert has_vote(arbitrator.port)
        status = json.loads(container.run("status", "--json").stdout)
        assert ("unstable_inodes" in status) == (row.program == "mergerfs")
        warnings = status["certificates"]["warnings"]
        assert [warning["key"] for warning in warnings] == ([row.warning] if row.warning else [])


def find_printed_command(output):
    """Return the command that the printed `docker run` would run on the volume."""
    match = re.search(r'docker run .*--entrypoint (\S+) "\$\(.*?\)" ([^;\n]*)', output)
    assert match, output
    return " ".join(match.groups())


def has_vote(port):
    """Connect a cluster with one node, and wait for its vote."""
    with RawNode("127.0.0.1", port) as node:
        node.join(b"office", 1)
        node.send_node_lists(ring(1, 1), configured=[1], members=[1])
        return any(getattr(reply, "vote", None) is Vote.ACK for reply in iter(node.receive, None))


class Container:
    """Runs thirdvote as Docker would: as one user, without capabilities."""

    def __init__(self, directory, prefix, user):
        self.port = free_port()
        self._prefix = prefix
        self._command = [*prefix, "setpriv", f"--reuid={user}", f"--regid={user}"]
        self._command += ["--clear-groups", "--bounding-set=-all", "--inh-caps=-all"]
        self._command += [sys.executable, "-m", "thirdvote"]
        self._environment = os.environ | {
            "container": "oci",
            "ARBITRATOR_CONTAINER": "thirdvote",
            "THIRDVOTE_DATA": str(directory / "data"),
            "THIRDVOTE_LISTEN": f"127.0.0.1:{self.port}",
            "THIRDVOTE_TLS": "on",
            **{f"THIRDVOTE_{name}": "off" for name in ("ENROLL_SSH", "ENROLL_HTTPS", "DASHBOARD")},
        }

    def run_on_host(self, script):
        subprocess.run([*self._prefix, "sh", "-ec", script], check=True, timeout=WAIT_TIMEOUT_S)

    def run(self, *arguments):
        return subprocess.run(
            [*self._command, *arguments],
            env=self._environment,
            capture_output=True,
            text=True,
            timeout=WAIT_TIMEOUT_S,
        )

    @contextmanager
    def serve(self):
        """Run the arbitrator from the moment that it listens."""
        with subprocess.Popen(
            [*self._command, "serve"],
            env=self._environment,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        ) as process:
            try:
                log = ""
                while "listens on" not in log:
                    line = process.stderr.readline()
                    assert line, log
                    log += line
                yield self
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
