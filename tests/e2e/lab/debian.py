"""Debian root file systems that all tests share, and a host that boots one with systemd."""

import os
import shutil
import signal
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.lab.namespaces import LabCommandError, signal_child, wait_for_child_pid
from tests.e2e.lab.quick_nss import QUICK_NSS_SCRIPT

ROOT = Path(__file__).parents[3]

# The releases that must be installable. Tests of others are skipped if theirs is not: the mirrors
# will drop an older release some day, and sid is broken at times.
REQUIRED_SUITES = ("bookworm", "trixie")

# The first run downloads all packages.
BOOTSTRAP_TIMEOUT_S = 900
BOOT_TIMEOUT_S = 60
SHUTDOWN_TIMEOUT_S = 180
COMMAND_TIMEOUT_S = 120
WAIT_TIMEOUT_S = 60

ENVIRONMENT = {
    "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
    "DEBIAN_FRONTEND": "noninteractive",
    "LC_ALL": "C.UTF-8",
}

# Arguments: the root file system, a scratch directory, a terminal for systemd's log or "", and any
# directories to share.
BOOT_SCRIPT = f"""
set -e
mount --make-rprivate /
# The arbitrator reports data that is stored in memory, so keep the writable layer on the disk,
# unless that is an overlay itself.
[ "$(stat -f -c %T "$2")" != overlayfs ] || mount -t tmpfs tmpfs "$2"
mkdir "$2/up" "$2/work" "$2/root"
mount -t overlay -o "lowerdir=$1,upperdir=$2/up,workdir=$2/work" overlay "$2/root"
cd "$2/root"
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs dev
for device in null zero full random urandom tty; \
do touch dev/$device; mount --bind /dev/$device dev/$device; done
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=0666,mode=620 devpts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs tmpfs tmp
log_target=null
if [ "$3" ]; then touch dev/console; mount --bind "$3" dev/console; log_target=console; fi
shift 3
for folder; do mkdir -p ".$folder"; mount --bind "$folder" ".$folder"; done
ip link set lo up
mkdir .old
pivot_root . .old
umount -l /.old
rmdir /.old
{QUICK_NSS_SCRIPT}
exec env -i container=other PATH=/usr/sbin:/usr/bin:/sbin:/bin \
/sbin/init --log-target=$log_target --show-status=no
"""


def shared_root(suite="bookworm"):
    """Return the root file system of a Debian release, which is created once per test host.

    Skip the test if mmdebstrap is missing, or if an optional release cannot be installed.
    """
    if shutil.which("mmdebstrap") is None:
        pytest.skip("not installed: mmdebstrap")
    result = subprocess.run(
        [ROOT / "scripts" / "debian-root", suite],
        capture_output=True,
        text=True,
        check=False,
        timeout=BOOTSTRAP_TIMEOUT_S,
    )
    if result.returncode and suite not in REQUIRED_SUITES:
        pytest.skip(f"Debian's {suite} cannot be had: {result.stderr.strip()}")
    assert result.returncode == 0, result.stderr
    return Path(result.stdout.strip())


def pivot_root_commands(root, scratch, *shared_dirs):
    """Return shell lines that make an overlay of `root` the root of the current mount namespace.

    Changes go to a tmpfs on `scratch`. The `shared_dirs` stay visible under their own paths.
    """
    new_root = scratch / "root"
    layers = f"lowerdir={root},upperdir={scratch}/up,workdir={scratch}/work"
    return [
        f"mount -t tmpfs tmpfs {scratch}",
        f"mkdir {scratch}/up {scratch}/work {new_root}",
        f"mount -t overlay -o {layers} overlay {new_root}",
        f"mount -t proc proc {new_root}/proc",
        f"mount --rbind /dev {new_root}/dev",
        *(
            f"mkdir -p {new_root}{path} && mount --bind {path} {new_root}{path}"
            for path in shared_dirs
        ),
        f"cd {new_root}",
        "pivot_root . mnt",
        "umount -l /mnt",
    ]


class Console:
    """A terminal that is recorded in a file.

    The journal cannot replace it, because systemd plans the boot before it starts the journal.
    """

    def __init__(self, log_path):
        self._log_path = log_path
        # While this process has the terminal open, systemd can close and reopen it.
        controller, self._terminal = os.openpty()
        self.path = os.ttyname(self._terminal)
        with log_path.open("wb") as log:
            self._recorder = subprocess.Popen(
                ["cat"], stdin=controller, stdout=log, stderr=subprocess.DEVNULL
            )
        os.close(controller)

    def read(self):
        return self._log_path.read_text(encoding="utf-8", errors="replace")

    def close(self):
        """Wait until all output is recorded. The host must have ended."""
        os.close(self._terminal)
        self._recorder.wait(WAIT_TIMEOUT_S)


class DebianHost:
    """A Debian system that boots with systemd in its own namespaces.

    It dies with the test process. The `shared_dirs` are visible under their own paths. systemd
    logs its own messages to `console`, or nowhere.
    """

    name = "debian"

    def __init__(self, root, folder, *shared_dirs, console=None):
        scratch = folder / "host"
        scratch.mkdir()
        self._cgroup = _find_cgroup_v2_root() / f"thirdvote-test-{os.getpid()}-{folder.name}"
        self._cgroup.mkdir()

        # Each of these commands executes the next one.
        die_with_parent = ("setpriv", "--pdeathsig", "KILL")
        join_cgroup = ("sh", "-c", f"echo 0 > '{self._cgroup}/cgroup.procs'; exec \"$@\"", "sh")
        namespaces = ("--pid", "--mount", "--uts", "--ipc", "--net", "--cgroup")
        unshare = ("unshare", *namespaces, "--fork", "--kill-child")
        arguments = (root, scratch, console.path if console else "", *shared_dirs)
        boot = ("sh", "-c", BOOT_SCRIPT, "sh", *map(str, arguments))
        self._unshare = subprocess.Popen(
            [*die_with_parent, *join_cgroup, *unshare, *boot],
            stdin=subprocess.DEVNULL,
            start_new_session=True,
        )
        pid = wait_for_child_pid(self._unshare)
        assert pid is not None, "it ended before it had booted"
        self.pid = pid

    @property
    def nsenter_prefix(self):
        """The nsenter prefix that runs a command on the host."""
        return ("nsenter", "-t", str(self.pid), "-m", "-p", "-n", "-i", "-u", "-C")

    def network_command(self, *command):
        return ["nsenter", "-t", str(self.pid), "-n", *command]

    def command(self, *command):
        return [*self.nsenter_prefix, *command]

    def run_unchecked(self, *command, text=""):
        """Run a command with `text` as its input. Return the result, whatever its status."""
        return subprocess.run(
            self.command(*command),
            input=text,
            capture_output=True,
            text=True,
            check=False,
            timeout=COMMAND_TIMEOUT_S,
            env=ENVIRONMENT,
        )

    def run(self, *command, text=""):
        """Run a command and return its standard output, or raise `LabCommandError`."""
        result = self.run_unchecked(*command, text=text)
        if result.returncode:
            raise LabCommandError(
                f"{' '.join(command)}: status {result.returncode}\n"
                f"{result.stdout}\n{result.stderr}\n{self.journal()}"
            )
        return result.stdout

    def shell(self, script):
        return self.run("sh", "-ec", script)

    def property(self, name, unit="thirdvote"):
        """Return a property of a systemd unit."""
        return self.run("systemctl", "show", "--value", "--property", name, unit).strip()

    def wait_for(self, name, *values, seconds=WAIT_TIMEOUT_S):
        """Wait until a property of thirdvote.service has one of `values`, and return that value."""
        deadline = time.monotonic() + seconds
        while (value := self.property(name)) not in values:
            assert time.monotonic() < deadline, f"{name} is {value}\n{self.journal()}"
            time.sleep(0.1)
        return value

    def journal(self):
        """Return the log of thirdvote.service."""
        options = ("--no-pager", "--quiet", "--output", "cat", "--unit", "thirdvote")
        return self.run_unchecked("journalctl", *options).stdout

    def files(self):
        """Return all paths, except for the logs and dpkg's state, which any package changes."""
        exclusions = ("-not", "-path", "/var/log/*", "-not", "-path", "/var/lib/dpkg/*")
        return set(self.run("find", "/", "-xdev", *exclusions).splitlines())

    def wait_until_booted(self):
        deadline = time.monotonic() + BOOT_TIMEOUT_S
        while not self._has_booted():
            assert self._unshare.poll() is None, "it ended while it booted"
            assert time.monotonic() < deadline, self.run_unchecked("systemctl", "list-jobs").stdout
            time.sleep(0.1)

    def _has_booted(self):
        state = self.run_unchecked("systemctl", "is-system-running").stdout.strip()
        return state in ("running", "degraded")

    def shut_down(self):
        """Shut down cleanly, and wait until the host is off."""
        self.run_unchecked("systemctl", "poweroff")
        self.wait_until_off()

    def wait_until_off(self):
        self._unshare.wait(SHUTDOWN_TIMEOUT_S)

    def end(self):
        """Kill the host, and remove its cgroup."""
        signal_child(self._unshare, self.pid, signal.SIGKILL)
        self._unshare.wait(BOOT_TIMEOUT_S)
        remove_cgroup(self._cgroup)


@contextmanager
def debian_host(root, folder, *shared_dirs):
    """Yield a `DebianHost` that has finished booting."""
    host = DebianHost(root, folder, *shared_dirs)
    try:
        host.wait_until_booted()
        yield host
    finally:
        host.end()


def remove_cgroup(cgroup):
    """Remove a cgroup and its descendants, none of which may contain a process."""
    descendants = [path for path in cgroup.rglob("*") if path.is_dir()]
    for descendant in sorted(descendants, reverse=True):
        descendant.rmdir()
    cgroup.rmdir()


def _find_cgroup_v2_root():
    for line in Path("/proc/self/mountinfo").read_text(encoding="utf-8").splitlines():
        mount_fields, _, filesystem_fields = line.partition(" - ")
        if filesystem_fields.startswith("cgroup2 "):
            mount_point = mount_fields.split()[4]
            return Path(mount_point)
    raise AssertionError("no control groups of version 2 here")
