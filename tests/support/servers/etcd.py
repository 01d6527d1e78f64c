"""A real etcd cluster on free loopback ports.

The installed version is Debian 12's, and scripts/etcd downloads others.
"""

import json
import shutil
import signal
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.style.tree import ROOT
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.core.settings.etcd_url import parse_etcd_url
from thirdvote.extras.group.etcd import EtcdClient, EtcdError
from thirdvote.extras.group.etcd_operations import Group
from thirdvote.extras.group.file_operations import read_manifest

needs_etcd = pytest.mark.skipif(
    shutil.which("etcd") is None or shutil.which("etcdctl") is None, reason="needs etcd and etcdctl"
)

INSTALLED = ""


def find_etcd_directory(version):
    """Return the directory that contains etcd and etcdctl.

    `version` is a Debian suite, a directory, or `INSTALLED` for the programs in PATH.
    """
    if not version or "/" in version:
        return Path(version)
    result = subprocess.run(
        [ROOT / "scripts" / "etcd", version], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr
    return Path(result.stdout.strip())


class EtcdCluster:
    """Starts `members` etcd processes, which the methods identify by index.

    `tls` and `options` are extra command-line options. With `tls`, clients must use HTTPS.
    """

    def __init__(self, directory, members, tls=(), options=(), version=INSTALLED):
        self._bin_directory = find_etcd_directory(version)
        self._scheme = "https" if tls else "http"
        self._directory = directory
        self.ports = [free_port() for _ in range(members)]
        self._peer_ports = [free_port() for _ in range(members)]
        self._commands = [[*self._build_command(index), *tls, *options] for index in range(members)]
        self.processes = [None] * members
        for index in range(members):
            self.start(index)

    def _build_command(self, index):
        client_url = f"{self._scheme}://127.0.0.1:{self.ports[index]}"
        peer_urls = [f"http://127.0.0.1:{port}" for port in self._peer_ports]
        cluster = ",".join(f"m{peer}={url}" for peer, url in enumerate(peer_urls))
        return [
            str(self._bin_directory / "etcd"),
            "--name", f"m{index}",
            "--data-dir", str(self._directory / f"etcd-{index}"),
            "--log-level", "error",
            "--listen-client-urls", client_url,
            "--advertise-client-urls", client_url,
            "--listen-peer-urls", peer_urls[index],
            "--initial-advertise-peer-urls", peer_urls[index],
            "--initial-cluster", cluster,
            "--bcrypt-cost", "4",
        ]  # fmt: skip

    @property
    def hosts(self):
        return ",".join(f"127.0.0.1:{port}" for port in self.ports)

    def url(self, group="default"):
        return f"etcd://{self.hosts}/{group}"

    def client(self, group="default"):
        return EtcdClient(parse_etcd_url(self.url(group)))

    def start(self, index):
        self.processes[index] = subprocess.Popen(
            self._commands[index], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )

    def kill(self, index):
        self.processes[index].kill()
        self.processes[index].wait()

    def hang(self, index):
        self.processes[index].send_signal(signal.SIGSTOP)

    def resume(self, index):
        self.processes[index].send_signal(signal.SIGCONT)

    def ctl(self, *arguments, options=(), text=None):
        """Run etcdctl with `text` as its stdin, and return its stdout."""
        command = [
            str(self._bin_directory / "etcdctl"),
            "--endpoints",
            ",".join(f"{self._scheme}://127.0.0.1:{port}" for port in self.ports),
            *options,
            *arguments,
        ]
        return subprocess.run(
            command, check=True, capture_output=True, text=True, timeout=WAIT_TIMEOUT_S, input=text
        ).stdout

    def restore(self, snapshot):
        """Restart a single-member cluster with the data from a snapshot file."""
        (peer_port,) = self._peer_ports
        peer_url = f"http://127.0.0.1:{peer_port}"
        data_directory = self._directory / "etcd-0"
        self.kill(0)
        shutil.rmtree(data_directory)
        self.ctl(
            "snapshot", "restore", str(snapshot),
            "--name", "m0",
            "--data-dir", str(data_directory),
            "--initial-advertise-peer-urls", peer_url,
            "--initial-cluster", f"m0={peer_url}",
        )  # fmt: skip
        self.start(0)

    def leader(self):
        """Return the index of etcd's leader."""
        endpoints = json.loads(self.ctl("endpoint", "status", "-w", "json"))
        return next(
            index
            for index, endpoint in enumerate(endpoints)
            if endpoint["Status"]["leader"] == endpoint["Status"]["header"]["member_id"]
        )

    def wait(self):
        """Wait until a majority of the members responds."""
        client = self.client()
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while True:
            try:
                client.run(read_manifest(Group("default")), 2.0)
                break
            except EtcdError:
                assert time.monotonic() < deadline, "etcd does not start"
                time.sleep(0.05)
        client.close()

    def end(self):
        for index, process in enumerate(self.processes):
            process.kill()
            process.wait()
            # Each member reserves 128 MB, and the temporary directory may be in memory.
            shutil.rmtree(self._directory / f"etcd-{index}", ignore_errors=True)


@contextmanager
def run_etcd(directory, members=1, tls=(), options=(), version=INSTALLED):
    """Run an `EtcdCluster` for the duration of the context. Without TLS, wait until it is ready."""
    etcd = EtcdCluster(directory, members, tls, options, version)
    try:
        if not tls:
            etcd.wait()
        yield etcd
    finally:
        etcd.end()
