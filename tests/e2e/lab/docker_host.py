"""A lab machine with a real Docker engine, such as a NAS, for typing the commands in the docs."""

import os
import shlex
import shutil
import subprocess
import tarfile
import time
from pathlib import Path

from tests.e2e.lab.container import BASE_IMAGE, BASE_IMPORT_OPTIONS, CA_BUNDLE, ensure_base_archive
from tests.e2e.lab.debian import remove_cgroup
from tests.e2e.lab.machine import Machine
from tests.e2e.lab.namespaces import Program
from tests.e2e.lab.shared_build import build_once
from tests.e2e.lab.source import copy_checkout
from tests.e2e.lab.terminal import Terminal
from tests.support.doc_commands import read_doc_commands

CLONE_COMMAND = "git clone ~/source thirdvote && cd thirdvote"

BUILD_TIMEOUT_S = 900
START_TIMEOUT_S = 60
# Each poll with `docker exec` starts an interpreter, and slows down what it waits for.
EXEC_POLL_INTERVAL_S = 1.0

# Docker's animated progress display writes megabytes to the terminal during one build.
PLAIN_OUTPUT_ENVIRONMENT = {"BUILDKIT_PROGRESS": "plain", "COMPOSE_ANSI": "never"}

CGROUP_ROOT = Path("/sys/fs/cgroup")

# The machine needs its own /dev, because Docker makes a container's user the owner of its standard
# input, even if that is /dev/null.
PRIVATE_DEV_SCRIPT = """
mount -t tmpfs -o mode=755 tmpfs /dev
mkdir /dev/pts /dev/shm
for device in null:3 zero:5 full:7 random:8 urandom:9; \
do mknod -m 666 /dev/${device%:*} c 1 ${device#*:}; done
mknod -m 666 /dev/tty c 5 0
mount -t devpts -o newinstance,ptmxmode=666,mode=620 devpts /dev/pts
ln -s pts/ptmx /dev/ptmx
ln -s /proc/self/fd /dev/fd
"""

# Mount only cgroup v1, because a host with both versions confuses container engines.
CGROUP_V1_SCRIPT = """
mount -t sysfs sysfs /sys
mount -t tmpfs -o mode=755 tmpfs /sys/fs/cgroup
for group in $(cut -d : -f 2 /proc/self/cgroup); do
    mkdir /sys/fs/cgroup/${group#name=}
    mount -t cgroup -o $group cgroup /sys/fs/cgroup/${group#name=}
done
"""

CGROUP_V2_SCRIPT = """
mount -t sysfs sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
"""

# Store images as new installations of Docker 29 and later do.
CONTAINERD_STORE_SCRIPT = """
mkdir -p /etc/docker
echo '{"features": {"containerd-snapshotter": true}}' > /etc/docker/daemon.json
"""

# Options that keep an engine in the test host's network from changing that network.
NO_NETWORK_SETUP_OPTIONS = (
    "--bridge=none",
    "--iptables=false",
    "--ip6tables=false",
    "--ip-forward=false",
    "--ip-masq=false",
)

# A compose.override.yaml with which a build uses the cache that `copy_build_cache` provides.
HOST_NETWORK_OVERRIDE = "services:\n  thirdvote:\n    build:\n      network: host\n"


def get_docker_skip_reason():
    """Return the reason to skip tests that need a Docker engine, or "" if they can run."""
    if shutil.which("mmdebstrap") is None:
        return "not installed: mmdebstrap; scripts/test-programs installs it"
    return ""


def has_cgroup_v1():
    """Return whether this machine's cgroup v1 has the controllers that Docker needs."""
    hierarchies = Path("/proc/self/cgroup").read_text(encoding="ascii").splitlines()
    controllers = {name for line in hierarchies for name in line.split(":")[1].split(",")}
    return {"cpu", "devices", "memory"} <= controllers


class DockerHost(Machine):
    """A machine with Docker and a root terminal. Its /root and /var/lib survive a power cut."""

    def __init__(self, switch, folder, suite, number=20, name="nas", has_containerd_store=False):
        super().__init__(switch, name, number, folder, suite)
        self._image_store_script = CONTAINERD_STORE_SCRIPT if has_containerd_store else ""
        # The options for the next start of dockerd.
        self.options: tuple[str, ...] = ()
        self._terminal: Terminal | None = None
        (folder / "root").mkdir()
        # Tests reach /root through this link, which a power cut removes until the next start.
        self.home = folder / "home"
        self.home.symlink_to("root")
        self.source = self.home / "source"
        self._cgroup_name = f"thirdvote-test-{os.getpid()}-{folder.parent.name}-{folder.name}"

    def power_on(self):
        if not self.home.is_symlink():
            self.home.symlink_to("root")
        super().power_on()

    def power_off(self):
        """Cut the power. As on a real host, the files in `home` are then out of reach."""
        super().power_off()
        self.home.unlink(missing_ok=True)

    def _prepare_root(self):
        return [
            *super()._prepare_root(),
            PRIVATE_DEV_SCRIPT,
            CGROUP_V1_SCRIPT if has_cgroup_v1() else CGROUP_V2_SCRIPT,
            self._image_store_script,
            f"mount --bind {self.home} /root",
            f"hostname {self.name}",
        ]

    def start_server(self):
        """Start the engine, which restarts earlier containers, and open the terminal."""
        self._start_engine(self.command("dockerd", *self.options))
        self._terminal = Terminal(self, **PLAIN_OUTPUT_ENVIRONMENT)

    def copy_build_cache(self, tmp_path_factory):
        """Get ~/source, and an engine that has built its image before. The host must be off."""

        def build(directory):
            builder = DockerHost(self._switch, directory, self.suite)
            copy_checkout(builder.source)
            builder.type_with_internet(
                builder.prepare_base_image(BASE_IMAGE),
                "cd source && docker build -t cache -f packaging/container/Containerfile .",
            )

        self.copy_images_from(build_once(tmp_path_factory, f"docker-{self.suite}", build))

    def copy_images_from(self, disk):
        """Copy the images and the source from another host's folder. Both hosts must be off."""
        subprocess.run(["cp", "-a", disk / "root/source", self.home], check=True)
        storage = self.folder / "lib/docker"
        storage.mkdir()
        for path in (disk / "lib/docker").iterdir():
            # The engine never changes a layer's files in place, so hard links can replace copies.
            options = "-al" if path.name == "overlay2" else "-a"
            subprocess.run(["cp", options, path, storage], check=True)

    def type_with_internet(self, *lines):
        """Power on, run the commands, and power off again.

        For this, the engine runs in the test host's network, because the lab's has no route out.
        """
        self.power_on()
        try:
            nsenter = ["nsenter", "--target", str(self.pid), "--mount", "--pid", "--"]
            self._start_engine([*nsenter, "dockerd", *NO_NETWORK_SETUP_OPTIONS])
            self._terminal = Terminal(self, **PLAIN_OUTPUT_ENVIRONMENT)
            for line in lines:
                self.type(line)
        finally:
            self.power_off()

    def type(self, line, *answers):
        """Run a command from the docs, assert that it succeeds, and return its output.

        `answers` are as for `Terminal.run`.
        """
        for example, replacement in self._substitutions().items():
            line = line.replace(example, replacement)
        if "cp -i " in line:
            # The target exists, because the lab has written it for its network.
            answers = (("overwrite", "y\n"), *answers)
        status, output = self._terminal.run(line, *answers, seconds=BUILD_TIMEOUT_S)
        assert status == 0, output
        return output

    def type_when_started(self, line):
        """Like `type`, but first wait for the arbitrator's enrolment service.

        On a busy host, the arbitrator takes longer to start than its commands wait for it.
        """
        probe = self.command("docker", "exec", "thirdvote", "thirdvote", "enroll", "status")
        deadline = time.monotonic() + START_TIMEOUT_S
        while subprocess.run(probe, capture_output=True).returncode != 0:
            assert time.monotonic() < deadline, "the enrolment does not answer"
            time.sleep(EXEC_POLL_INTERVAL_S)
        return self.type(line)

    def type_doc_block(self, name):
        """Run the code block in the docs that has this name, and return its output."""
        return "".join(map(self.type, read_doc_commands(name)))

    def move_to(self, address):
        """Change the machine's IP address."""
        self.run("ip", "address", "flush", "dev", "lan")
        self.run("ip", "address", "add", f"{address}/24", "dev", "lan")
        self.address = address

    def _substitutions(self):
        """Return the text replacements that adapt a command from the docs to the lab."""
        substitutions = {
            "192.0.2.20": self.address,
            "docker build ": "docker build --network=host ",
            # The lab has no registry.
            " --pull": "",
        }
        if self.suite == "bookworm":
            substitutions["docker compose"] = "docker-compose"
        return substitutions

    def _start_engine(self, command):
        engine = Program(
            [*command, f"--cgroup-parent=/{self._cgroup_name}"],
            self.logs / "dockerd.log",
            self.environment(),
        )
        self._started_programs.append(engine)
        deadline = time.monotonic() + START_TIMEOUT_S
        while not self._is_engine_responding():
            assert engine.running, engine.log.read_text(errors="replace")[-4000:]
            assert time.monotonic() < deadline, "the engine does not answer"
            time.sleep(0.3)

    def _is_engine_responding(self):
        # `docker info` would also start each of the client's plugins.
        probe = self.command("docker", "version")
        result = subprocess.run(probe, capture_output=True, env=self.environment(), check=False)
        return result.returncode == 0

    def prepare_base_image(self, name):
        """Write a stand-in for a base image to /root, and return the command that imports it.

        In the stand-in, pip trusts the same CAs as the test host.
        """
        # A host that is off has no `home`.
        home = self.folder / "root"
        shutil.copy(ensure_base_archive(name), home / "base.tar")
        if CA_BUNDLE.exists():
            (home / "pip.conf").write_text("[global]\ncert = /etc/pip.crt\n", encoding="ascii")
            with tarfile.open(home / "base.tar", "a") as archive:
                archive.add(CA_BUNDLE.resolve(), "./etc/pip.crt")
                archive.add(home / "pip.conf", "./etc/pip.conf")
        options = shlex.join(BASE_IMPORT_OPTIONS if name == BASE_IMAGE else ())
        return f"docker import {options} ~/base.tar {name} && rm ~/base.tar"

    def end(self):
        super().end()
        if self._terminal is not None:
            self._terminal.close()
        # With cgroup v1, each controller has its own directory.
        for pattern in (self._cgroup_name, f"*/{self._cgroup_name}"):
            for cgroup in CGROUP_ROOT.glob(pattern):
                remove_cgroup(cgroup)
