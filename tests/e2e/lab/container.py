"""Runs the arbitrator with podman, in a lab machine's network, from an image of this checkout."""

import errno
import json
import os
import re
import shlex
import shutil
import subprocess
import time
from pathlib import Path

from tests.e2e.lab.arbitrator import STATUS_REQUEST, ThirdvoteArbitrator, is_responding

ROOT = Path(__file__).parents[3]
REQUIRED_PROGRAMS = ("podman", "buildah", "mmdebstrap", "tar")
CA_BUNDLE = Path("/etc/ssl/certs/ca-certificates.crt")

BOOTSTRAP_TIMEOUT_S = 900
BUILD_TIMEOUT_S = 600
COMMAND_TIMEOUT_S = 120
START_TIMEOUT_S = 60

# The image's user ID and data directory.
CONTAINER_UID = 5403
DATA_DIR = "/var/lib/thirdvote"

HARDENING_OPTIONS = ("--read-only", "--cap-drop", "ALL", "--security-opt", "no-new-privileges")
# Options that the test host needs. By default, podman requests more open files than a host may
# allow, and relies on systemd to run health checks. In a job's container, it cannot create cgroups.
TEST_HOST_OPTIONS = (
    "--cgroups=disabled",
    "--ulimit",
    "nofile=1024:4096",
    "--ulimit",
    "nproc=4096:4096",
    "--no-healthcheck",
)

# The image's base, and that of the first release. scripts/image-base makes stand-ins for both.
(BASE_IMAGE,) = re.findall(
    r"^ARG BASE=(.+)$",
    (ROOT / "packaging/container/Containerfile").read_text(encoding="utf-8"),
    re.MULTILINE,
)
FIRST_BASE_IMAGE = "debian:bookworm-slim"

# The options of `import` that give a stand-in the settings of the official image.
BASE_IMPORT_OPTIONS = (
    "--change=ENV PATH=/usr/local/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "--change=ENV LANG=C.UTF-8",
    '--change=CMD ["python3"]',
)

# System calls are numbered in the order in which Linux gained them.
LAST_SYSCALL_OF_LINUX_3_10 = "finit_module"
# OpenSSL replaces a missing getrandom() with /dev/urandom only if the kernel also looks old.
OLD_UNAME_PREFIX = ("setarch", "--uname-2.6")

# A host with both versions of cgroups confuses podman, so hide v2 in a private mount namespace.
HIDE_CGROUP_V2_SCRIPT = 'umount /sys/fs/cgroup/unified 2>/dev/null || true; exec "$@"'


def find_missing_programs():
    """Return the required programs that are not installed."""
    return [program for program in REQUIRED_PROGRAMS if shutil.which(program) is None]


def podman(*arguments, check=True, seconds=COMMAND_TIMEOUT_S):
    """Run podman, and return the `CompletedProcess`."""
    wrapper = ("unshare", "-m", "sh", "-c", HIDE_CGROUP_V2_SCRIPT, "sh")
    command = [*wrapper, "podman", *map(str, arguments)]
    try:
        result = subprocess.run(
            command,
            capture_output=True,
            text=True,
            check=False,
            timeout=seconds,
            stdin=subprocess.DEVNULL,
        )
    finally:
        # A container's user becomes the owner of its standard input, even of the host's /dev/null.
        os.chown(os.devnull, 0, 0)
    assert not check or result.returncode == 0, f"{' '.join(command)}: {result.stderr}"
    return result


class BaseImage:
    """A local base image. `options` makes buildah build on it."""

    def __init__(self, folder):
        self.name = f"localhost/thirdvote-test-base:{os.getpid()}"
        arguments = (*BASE_IMPORT_OPTIONS, ensure_base_archive(), self.name)
        podman("import", "--quiet", *arguments, seconds=BUILD_TIMEOUT_S)
        volumes = _prepare_pip_volumes(folder / "pip.conf")
        options = ["--isolation=chroot", f"--build-arg=BASE={self.name}"]
        options += [f"--volume={volume}" for volume in volumes]
        self.options = shlex.join(options)

    def remove(self):
        podman("rmi", "--force", self.name, check=False)


def _prepare_pip_volumes(pip_conf):
    """Write `pip_conf`, and return the volumes that make pip trust the same CAs as the host."""
    volumes = [f"{pip_conf}:/etc/pip.conf:ro"]
    text = ""
    if CA_BUNDLE.exists():
        text = "[global]\ncert = /run/certificates.crt\n"
        volumes.append(f"{CA_BUNDLE}:/run/certificates.crt:ro")
    pip_conf.write_text(text, encoding="ascii")
    return volumes


class Image:
    """The image in a release's `file`, loaded into podman."""

    def __init__(self, file):
        self.file = file
        self.tag = f"localhost/thirdvote-test:{os.getpid()}"
        result = podman("load", "--quiet", "--input", self.file, seconds=BUILD_TIMEOUT_S)
        loaded_name = result.stdout.split()[-1]
        podman("tag", loaded_name, self.tag)
        podman("rmi", loaded_name)

    def bytes_above_base(self):
        size = int(podman("image", "inspect", "-f", "{{.Size}}", self.tag).stdout)
        return size - ensure_base_archive().stat().st_size

    def remove(self):
        podman("rmi", "--force", self.tag, check=False)


class ContainerArbitrator(ThirdvoteArbitrator):
    """An arbitrator that runs `image`, with the directory `volume` mounted for its data.

    As on an old NAS, the container has only the system calls of Linux 3.10.
    """

    def __init__(self, switch, folder, image, volume):
        super().__init__(switch, folder)
        self.image = image
        self.volume = volume
        self.name = "arbitrator"
        self.container = f"thirdvote-test-{os.getpid()}-{folder.parent.name}"

    def start_server(self):
        """Start a new container, replacing any previous one."""
        podman("rm", "--force", "--ignore", self.container)
        options = ["--detach", "--name", self.container, *HARDENING_OPTIONS, *TEST_HOST_OPTIONS]
        options += ["--network", f"ns:/proc/{self.pid}/ns/net"]
        options += ["--env", f"THIRDVOTE_ENROLL_ADDRESS={self.address}"]
        options += ["--volume", f"{self.volume}:{DATA_DIR}"]
        profile = self.folder / "seccomp.json"
        _write_linux_3_10_profile(profile)
        options += ["--security-opt", f"seccomp={profile}", "--entrypoint", "env"]
        podman("run", *options, self.image, *OLD_UNAME_PREFIX, "thirdvote", "serve")
        self._wait_until_responding()

    def _wait_until_responding(self):
        deadline = time.monotonic() + START_TIMEOUT_S
        while not is_responding(f"{self.volume}/control.sock", STATUS_REQUEST):
            assert time.monotonic() < deadline, self.log
            time.sleep(0.2)

    def stop_server(self):
        podman("stop", "--time", "15", self.container)
        return int(podman("inspect", "-f", "{{.State.ExitCode}}", self.container).stdout)

    def kill_and_restart(self):
        podman("kill", "--signal", "KILL", self.container)
        # Until the state is "exited", the container's files are mounted in a namespace that only
        # the podman that started it can see.
        podman("wait", "--condition", "exited", self.container)
        podman("start", self.container)
        self._wait_until_responding()

    @property
    def log(self):
        result = podman("logs", self.container, check=False)
        return result.stdout + result.stderr

    def thirdvote(self, *arguments):
        return self.run_in_container("thirdvote", *arguments)

    def run_in_container(self, *command, check=True):
        """Run a command in the container, and return its standard output."""
        return podman("exec", self.container, *OLD_UNAME_PREFIX, *command, check=check).stdout

    def end(self):
        podman("rm", "--force", "--ignore", "--time", "0", self.container, check=False)
        super().end()


def ensure_base_archive(name=BASE_IMAGE):
    """Return the path of a tar file that stands in for a base image, creating it on first use."""
    result = subprocess.run(
        [ROOT / "scripts/image-base", name],
        capture_output=True,
        text=True,
        check=False,
        timeout=BOOTSTRAP_TIMEOUT_S,
        stdin=subprocess.DEVNULL,
    )
    assert result.returncode == 0, result.stderr[-4000:]
    return Path(result.stdout.strip())


def _write_linux_3_10_profile(path):
    """Write a seccomp profile in which all later system calls are missing, as on an old NAS."""
    macros = subprocess.check_output(["cpp", "-dM", "-include", "sys/syscall.h", os.devnull])
    numbers = dict(re.findall(r"#define __NR_(\w+) (\w+)", macros.decode()))
    last_number = int(numbers[LAST_SYSCALL_OF_LINUX_3_10])
    # On ARM, some of the oldest calls are defined by another macro.
    names = [
        name for name, value in numbers.items() if not value.isdigit() or int(value) <= last_number
    ]
    profile = {
        "defaultAction": "SCMP_ACT_ERRNO",
        "defaultErrnoRet": errno.ENOSYS,
        "syscalls": [{"names": names, "action": "SCMP_ACT_ALLOW"}],
    }
    path.write_text(json.dumps(profile), encoding="ascii")


def run_until_exit(image, *options):
    """Run a container without a network until it exits, and return its status and output."""
    options = ("--rm", *HARDENING_OPTIONS, *TEST_HOST_OPTIONS, "--network", "none", *options)
    result = podman("run", *options, image, check=False)
    return result.returncode, result.stdout + result.stderr
