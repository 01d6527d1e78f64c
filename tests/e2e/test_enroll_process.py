"""Tests for the enrolment process, a child of the arbitrator.

It runs on demand, exits with the arbitrator, and is the only process that loads the CA key.
"""

import json
import os
import re
import signal
import socket
import ssl
import stat
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.openssh_client import OpenSshClient, needs_openssh
from tests.support.ports import free_port
from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.arbitrator_process import (
    WAIT_TIMEOUT_S,
    ArbitratorProcess,
    arbitrator_process,
)
from tests.support.waiting import has_exited, poll_until
from thirdvote.control_client import ControlClient

pytestmark = pytest.mark.slow

ENROLMENT_LIBRARIES = ("asyncssh", "cryptography", "_rust.abi3")

# A short timeout, for tests in which the process exits when idle.
IDLE_TIMEOUT_S = 0.3


def make_arbitrator(directory, *options, **limits):
    """Return an arbitrator that has not been started, and its SSH port."""
    port = free_port()
    options = ("--enroll-ssh", f"127.0.0.1:{port}", *options)
    return ArbitratorProcess(directory, *options, limits=limits), port


@contextmanager
def idle_arbitrator(directory, *options, **limits):
    """Yield an arbitrator whose enrolment process has not been needed yet, and its SSH port."""
    arbitrator, port = make_arbitrator(directory, *options, **limits)
    arbitrator.start()
    try:
        arbitrator.wait_for_log("ssh listens on")
        wait_until_idle(arbitrator)
        yield arbitrator, port
    finally:
        arbitrator.stop()


def enrolment_pid(arbitrator):
    return int(arbitrator.status()["enrolment"]["pid"])


def wake_enrolment(arbitrator, port):
    """Connect to start the enrolment process if necessary, and return its PID."""
    with ssh_connection(port):
        return enrolment_pid(arbitrator)


@contextmanager
def ssh_connection(port):
    """Connect, read the greeting, and yield the client's address. This keeps the process alive."""
    with socket.create_connection(("127.0.0.1", port), WAIT_TIMEOUT_S) as client:
        assert client.recv(100) == b"SSH-2.0-thirdvote\r\n"
        yield f"127.0.0.1:{client.getsockname()[1]}"


def wait_until_idle(arbitrator):
    poll_until(lambda: arbitrator.status()["enrolment"]["idle"], "the enrolment is idle")


def count_idle_stops(arbitrator):
    return arbitrator.log().count("stopped, because nobody")


def wait_for_idle_stops(arbitrator, count):
    # Poll often, to notice the stop while the process is still exiting.
    poll_until(lambda: count_idle_stops(arbitrator) >= count, "the process stops", interval_s=0.02)


def wait_until_gone(pid):
    poll_until(lambda: has_exited(pid), f"process {pid} has exited")


def run_thirdvote(arbitrator, *words):
    command = [sys.executable, "-m", "thirdvote", *words, "--data", str(arbitrator.data)]
    return subprocess.run(
        command, capture_output=True, text=True, check=True, timeout=60, env=arbitrator.environment
    ).stdout


def test_process_starts_on_demand_and_exits_when_idle(tmp_path):
    with idle_arbitrator(tmp_path, enroll_idle_s=IDLE_TIMEOUT_S) as (arbitrator, port):
        assert arbitrator.status()["enrolment"] == {
            "pid": None,
            "restarts": 0,
            "idle": True,
            "problem": None,
            "always": False,
        }

        with ssh_connection(port) as address:
            arbitrator.wait_for_log(address, "started for a connection over ssh")

        arbitrator.wait_for_log("stopped, because nobody has used it for 0 s")
        wait_until_idle(arbitrator)
        assert arbitrator.status()["enrolment"]["restarts"] == 0
        assert "warning" not in arbitrator.log()


def test_first_https_request_is_answered(tmp_path):
    port = free_port()
    with arbitrator_process(tmp_path, "--enroll-https", f"127.0.0.1:{port}") as arbitrator:
        arbitrator.wait_for_log("https listens on")
        context = ssl.create_default_context(cafile=arbitrator.data / "pki" / "ca.crt")
        context.check_hostname = False
        connection = socket.create_connection(("127.0.0.1", port), WAIT_TIMEOUT_S)
        with context.wrap_socket(connection) as client:
            client.sendall(b"GET /ca HTTP/1.1\r\nHost: x\r\n\r\n")
            assert client.recv(100).startswith(b"HTTP/1.1 200 OK")


def test_open_window_keeps_the_process_running(tmp_path):
    with idle_arbitrator(tmp_path, enroll_idle_s=IDLE_TIMEOUT_S) as (arbitrator, port):
        password = json.loads(run_thirdvote(arbitrator, "enroll", "open", "--json"))["password"]
        arbitrator.wait_for_log("started for a request of", "on this host")
        pid = enrolment_pid(arbitrator)

        time.sleep(5 * IDLE_TIMEOUT_S)
        assert wake_enrolment(arbitrator, port) == pid
        assert password

        run_thirdvote(arbitrator, "enroll", "close")
        arbitrator.wait_for_log("stopped, because nobody has used it")
        wait_until_gone(pid)


def test_client_is_served_while_the_process_exits(tmp_path):
    with idle_arbitrator(tmp_path, enroll_idle_s=IDLE_TIMEOUT_S) as (arbitrator, port):
        for _ in range(3):
            wait_until_idle(arbitrator)
            with ssh_connection(port) as address:
                arbitrator.wait_for_log(address, "started for a connection over ssh")
                old_pid = enrolment_pid(arbitrator)
                stop_count = count_idle_stops(arbitrator)
            wait_for_idle_stops(arbitrator, stop_count + 1)
            assert wake_enrolment(arbitrator, port) != old_pid


def test_process_exits_with_the_arbitrator(tmp_path):
    arbitrator, port = make_arbitrator(tmp_path)
    arbitrator.start()
    try:
        assert f"127.0.0.1:{port}; closed until" in arbitrator.wait_for_log("ssh listens on")
        child = wake_enrolment(arbitrator, port)
        assert (arbitrator.data / "enroll.sock").exists()
    finally:
        assert arbitrator.stop() == 0
    assert has_exited(child)
    assert not (arbitrator.data / "enroll.sock").exists()


@pytest.mark.parametrize("signum", [signal.SIGKILL, signal.SIGTERM])
def test_process_does_not_outlive_the_arbitrator(tmp_path, signum):
    arbitrator, port = make_arbitrator(tmp_path)
    arbitrator.start()
    arbitrator.wait_for_log("ssh listens on")
    child = wake_enrolment(arbitrator, port)

    arbitrator.stop(signum)

    wait_until_gone(child)


def test_arbitrator_stops_while_the_process_starts(tmp_path):
    for pause_s in (0.0, 0.01, 0.1, 0.3):
        arbitrator, port = make_arbitrator(tmp_path)
        arbitrator.start()
        arbitrator.wait_for_log("ssh listens on")
        with socket.create_connection(("127.0.0.1", port)):
            time.sleep(pause_s)
            children = [
                int(pid)
                for path in Path(f"/proc/{arbitrator.pid}/task").glob("*/children")
                for pid in path.read_text().split()
            ]
            assert arbitrator.stop() == 0
        for child in children:
            wait_until_gone(child)


def test_killed_process_restarts_for_the_next_client(tmp_path):
    with idle_arbitrator(tmp_path) as (arbitrator, port):
        old_pid = wake_enrolment(arbitrator, port)
        with arbitrator.node() as node:
            assert node.preinit(b"web") is not None
            os.kill(old_pid, signal.SIGKILL)
            arbitrator.wait_for_log(
                "the enrolment was ended by signal 9, and can start again in 1 s. "
                "Votes are not affected"
            )
            assert node.preinit(b"web") is not None
        assert wake_enrolment(arbitrator, port) != old_pid
        assert arbitrator.status()["enrolment"]["restarts"] == 1


def test_port_in_use_is_reported_once(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as other:
        _, port = other.getsockname()
        address = f"127.0.0.1:{port}"
        with arbitrator_process(tmp_path, "--enroll-ssh", address) as arbitrator:
            line = arbitrator.wait_for_log(
                f"ssh cannot be used: {address} is in use by another program"
            )
            assert f"with --enroll-ssh 127.0.0.1:{port + 1}). Votes are not affected" in line
            assert "is in use by another program" in run_thirdvote(arbitrator, "enroll", "status")
            assert arbitrator.log().count("cannot be used") == 1


def test_enrolment_events_reach_log_and_history(tmp_path):
    arbitrator, _ = make_arbitrator(tmp_path, "--log-format", "json")
    arbitrator.start()
    try:
        arbitrator.wait_for_log("ssh listens on")

        run_thirdvote(arbitrator, "enroll", "open", "--cluster", "web")
        line = json.loads(arbitrator.wait_for_log("window 1 is open until"))
        assert line["level"] == "info"
        assert line["event"] == "enrolment"
        assert line["cluster"] == "web"

        run_thirdvote(arbitrator, "enroll", "close")
        arbitrator.wait_for_log("window 1 has ended")
        with ControlClient(arbitrator.control_path) as client:
            events = client.request({"command": "history", "cluster": "web"})["events"]
        assert events[-1]["text"] == "window 1 has ended: it was closed"
    finally:
        arbitrator.stop()


@needs_openssh
def test_only_the_enrolment_process_has_the_ca_key(tmp_path):
    """After signing, check the arbitrator's mappings, open files and memory, and the file modes."""
    arbitrator, port = make_arbitrator(tmp_path)
    arbitrator.start()
    try:
        arbitrator.wait_for_log("ssh listens on")
        window = json.loads(run_thirdvote(arbitrator, "enroll", "open", "--json"))
        client = OpenSshClient(tmp_path, "127.0.0.1", port, window["password"])
        crq = tmp_path / "qdevice-net-node.crq"
        crq.write_bytes(make_csr("web"))
        assert client.copy_id().returncode == 0
        assert client.scp(crq, client.remote_path("/tmp")).returncode == 0
        signed = client.batch(
            "corosync-qnetd-certutil", "-s", "-c", "/tmp/qdevice-net-node.crq", "-n", "web"
        )
        assert signed.returncode == 0

        child = enrolment_pid(arbitrator)
        assert not [name for name in ENROLMENT_LIBRARIES if name in read_maps(arbitrator.pid)]
        # Positive control: the enrolment process does map the library.
        assert "_rust.abi3" in read_maps(child)
        assert not [path for path in open_files(arbitrator.pid) if path.endswith("ca.key")]

        arbitrator_memory = read_memory(arbitrator.pid)
        # Positive control: the search finds a string that must be there.
        assert str(arbitrator.control_path).encode() in arbitrator_memory
        assert ca_key_sample(arbitrator) not in arbitrator_memory
    finally:
        arbitrator.stop()

    private = [
        arbitrator.data / "pki" / "ca.key",
        *(arbitrator.data / "enroll").glob("ssh_host_*_key"),
    ]
    assert len(private) == 3
    assert {stat.S_IMODE(path.stat().st_mode) for path in private} == {0o600}
    assert stat.S_IMODE((arbitrator.data / "enroll").stat().st_mode) == 0o700


def test_configured_password_is_not_exposed(tmp_path):
    secret = tmp_path / "secret"
    secret.write_text("a password of ours\n", encoding="utf-8")
    secret.chmod(0o600)
    arbitrator, port = make_arbitrator(
        tmp_path, "--enroll-password-file", str(secret), "--enroll-always", "on"
    )
    arbitrator.start()
    try:
        arbitrator.wait_for_log("any cluster can connect at any time")
        wake_enrolment(arbitrator, port)
        command_line = Path(f"/proc/{enrolment_pid(arbitrator)}/cmdline").read_bytes()
        assert b"a password" not in command_line
        assert "a window is always open" in run_thirdvote(arbitrator, "enroll", "status")
        assert "a password of ours" not in arbitrator.log()
    finally:
        arbitrator.stop()


def cpu_time_s(pid):
    """Return the user and system CPU time of a process."""
    stat_line = Path(f"/proc/{pid}/stat").read_text(encoding="ascii")
    _, _, after_name = stat_line.rpartition(")")
    # These are utime and stime in proc(5).
    user_ticks, system_ticks = map(int, after_name.split()[11:13])
    return (user_ticks + system_ticks) / os.sysconf("SC_CLK_TCK")


def test_connection_flood_does_not_burden_the_arbitrator(tmp_path):
    """A peer connects as fast as it can. CPU time and log size stay small."""
    arbitrator, port = make_arbitrator(tmp_path)
    arbitrator.start()
    try:
        arbitrator.wait_for_log("ssh listens on")
        flood_script = (
            "import socket, sys\n"
            "for _ in range(300):\n"
            f"    with socket.create_connection(('127.0.0.1', {port})) as s:\n"
            "        s.sendall(b'SSH-2.0-x\\r\\n' + bytes(100))\n"
        )
        before = cpu_time_s(arbitrator.pid)

        subprocess.run([sys.executable, "-c", flood_script], check=True, timeout=WAIT_TIMEOUT_S)

        with arbitrator.node() as node:
            assert node.preinit(b"web") is not None
        assert cpu_time_s(arbitrator.pid) - before < 0.5
        assert arbitrator.log().count("enrolment") < 60
        assert not has_exited(enrolment_pid(arbitrator))
    finally:
        arbitrator.stop()


def read_maps(pid):
    return Path(f"/proc/{pid}/maps").read_text(encoding="utf-8", errors="replace")


def open_files(pid):
    return [str(path.readlink()) for path in Path(f"/proc/{pid}/fd").iterdir() if path.is_symlink()]


def ca_key_sample(arbitrator):
    """Return one line of the CA key file, to search for."""
    return (arbitrator.data / "pki" / "ca.key").read_bytes().splitlines()[1]


def read_memory(pid):
    """Return the contents of a process's writable memory."""
    chunks = []
    with Path(f"/proc/{pid}/mem").open("rb", buffering=0) as file:
        for start, end, permissions, name in re.findall(
            r"^(\w+)-(\w+) (\S+) \S+ \S+ \S+ *(.*)$", read_maps(pid), re.MULTILINE
        ):
            if "rw" in permissions and "[vvar" not in name:
                file.seek(int(start, 16))
                try:
                    chunks.append(file.read(int(end, 16) - int(start, 16)))
                except OSError:
                    continue
    return b"".join(chunks)
