"""Tests for the startup, reload and shutdown of a real arbitrator process."""

import json
import os
import signal
import socket
import stat
import subprocess
from contextlib import closing, contextmanager
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.support.fakes.systemd import FakeSystemd
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import (
    WAIT_TIMEOUT_S,
    ArbitratorProcess,
    arbitrator_process,
)
from tests.support.waiting import poll_until
from thirdvote.control_client import ControlClient
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import EchoReply, EchoRequest, Preinit, PreinitReply, StartTls
from thirdvote.dashboard.access.credentials import create_read_token
from thirdvote.errors import UserError
from thirdvote.types import ClusterName

pytestmark = pytest.mark.slow

# An echo request with sequence number 7. The slice drops the 6-byte message header.
ECHO = EchoRequest(encode(StartTls(7))[6:])
ECHO_REPLY = EchoReply(ECHO.body, sequence_number=7)


def expect_start_failure(process):
    """Check that the process exits with an error but no traceback, and return its stderr."""
    result = subprocess.run(
        process.command,
        capture_output=True,
        text=True,
        env=process.environment,
        timeout=WAIT_TIMEOUT_S,
        check=False,
    )
    assert result.returncode != 0
    assert "Traceback" not in result.stderr
    return result.stderr


@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.differs("S33")
def test_signal_causes_a_clean_shutdown(tmp_path, signum):
    with arbitrator_process(tmp_path, "--tls", "off") as arbitrator, arbitrator.node() as node:
        node.join(b"c", 1)
        assert stat.S_IMODE(arbitrator.control_path.stat().st_mode) == 0o600

        status = arbitrator.stop(signum)

        assert status == 0
        assert node.receive() is None
        assert not arbitrator.control_path.exists()
        assert not arbitrator.qnetd_path.exists()
        assert "stopped: all connections are closed" in arbitrator.log()


def test_closed_stderr_is_replaced_by_dev_null(tmp_path):
    """Otherwise the log would go to the next file that is opened, such as the lock file."""
    close_stderr = ("sh", "-c", 'exec "$@" 2>&-', "sh")
    with arbitrator_process(tmp_path, "--tls", "off", prefix=close_stderr) as arbitrator:
        assert Path(f"/proc/{arbitrator.pid}/fd/2").readlink() == Path(os.devnull)
        assert arbitrator.stop() == 0
        assert (arbitrator.data / "lock").read_text(encoding="ascii") == f"{arbitrator.pid}\n"


def test_shutdown_through_the_control_socket(tmp_path):
    with arbitrator_process(tmp_path, "--tls", "off") as arbitrator:
        with ControlClient(arbitrator.control_path) as client:
            assert client.request({"command": "shutdown"}) == {"ok": True}
        assert arbitrator.wait() == 0
        with (
            pytest.raises(UserError, match="no arbitrator is running"),
            ControlClient(arbitrator.control_path) as client,
        ):
            client.request({"command": "status"})


def test_stale_sockets_are_replaced_after_a_kill(tmp_path):
    arbitrator = ArbitratorProcess(tmp_path, "--tls", "off")
    arbitrator.start()
    arbitrator.stop(signal.SIGKILL)
    assert arbitrator.control_path.exists()
    assert arbitrator.qnetd_path.exists()
    with arbitrator_process(tmp_path, "--tls", "off") as restarted:
        assert restarted.status()["pid"] == restarted.pid


def test_second_process_on_the_same_data_is_rejected(tmp_path):
    with arbitrator_process(tmp_path, "--tls", "off") as arbitrator:
        stderr = expect_start_failure(ArbitratorProcess(tmp_path, "--tls", "off"))

        error = f"another thirdvote serve is running on {arbitrator.data} (pid {arbitrator.pid})"
        assert error in stderr
        assert arbitrator.status()["pid"] == arbitrator.pid


def test_port_in_use_is_reported_with_a_hint(tmp_path):
    with arbitrator_process(tmp_path / "one", "--tls", "off") as arbitrator:
        second = ArbitratorProcess(
            tmp_path / "two", "--tls", "off", "--listen", str(arbitrator.port)
        )

        stderr = expect_start_failure(second)

        assert f"port {arbitrator.port} is in use by another program" in stderr
        assert "hint" in stderr


def test_corrupt_certificate_is_named_in_the_error(tmp_path):
    with arbitrator_process(tmp_path) as arbitrator:
        certificate = arbitrator.data / "pki" / "server.crt"
    certificate.write_text(
        "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n", encoding="ascii"
    )

    stderr = expect_start_failure(ArbitratorProcess(tmp_path))

    assert str(certificate) in stderr


def test_restart_reuses_the_certificates(tmp_path):
    ca_versions = set()
    for _ in range(2):
        with arbitrator_process(tmp_path) as arbitrator, arbitrator.node() as node:
            ca_path = arbitrator.data / "pki" / "ca.crt"
            ca_versions.add(ca_path.read_bytes())
            node.join(b"c", 1, arbitrator.client_context("c"))
            assert node.ask(ECHO) == ECHO_REPLY
            ca_versions.add(ca_path.read_bytes())

    assert len(ca_versions) == 1


def test_voting_process_never_loads_ca_code(tmp_path):
    """Only code that uses `cryptography` reads the CA key, and that library is never loaded."""
    with arbitrator_process(tmp_path) as arbitrator, arbitrator.node() as node:
        node.join(b"c", 1, arbitrator.client_context("c"))
        mapped = Path(f"/proc/{arbitrator.pid}/maps").read_text(encoding="utf-8")
        assert "cryptography" not in mapped
        assert "_ssl" in mapped


@pytest.mark.differs("S36")
def test_sighup_reloads_the_settings(tmp_path):
    configuration = tmp_path / "thirdvote.toml"
    configuration.write_text('log-level = "info"\n', encoding="ascii")
    with (
        arbitrator_process(tmp_path, "--tls", "off", "--config", str(configuration)) as arbitrator,
        arbitrator.node() as node,
    ):
        node.join(b"c", 1)

        # The log level and the limit apply at once, but client-cert needs a restart.
        configuration.write_text(
            'log-level = "debug"\nclient-cert = "off"\n[limits]\nnodes-per-cluster = 1\n',
            encoding="ascii",
        )
        arbitrator.kill(signal.SIGHUP)
        line = arbitrator.wait_for_log("reload: settings and certificates were read again")
        assert "log-level" in line
        assert "limits" in line
        arbitrator.wait_for_log("warning", "a restart is needed for: client-certificate")
        assert arbitrator.status()["log_level"] == "debug"
        assert arbitrator.status()["client_certificate"]
        assert node.ask(ECHO) == ECHO_REPLY
        with arbitrator.node() as second:
            second.join(b"c", 2)
        arbitrator.wait_for_log("refused", "cannot join")

        # An invalid log level only causes a warning.
        configuration.write_text('log-level = "loud"\n', encoding="ascii")
        arbitrator.kill(signal.SIGHUP)
        arbitrator.wait_for_log(
            "warning", "a changed setting does not apply", "line 1: log-level is 'loud'"
        )

        # An invalid handover policy rejects the whole file.
        configuration.write_text('handover = "loud"\n', encoding="ascii")
        arbitrator.kill(signal.SIGHUP)
        arbitrator.wait_for_log("error", "nothing was changed")
        assert arbitrator.status()["log_level"] == "debug"


def test_sighup_reloads_the_certificate(tmp_path):
    with (
        arbitrator_process(tmp_path) as arbitrator,
        arbitrator.node() as old_node,
        arbitrator.node() as new_node,
    ):
        old_node.join(b"c", 1, arbitrator.client_context("c"))
        old_certificate = old_node.socket.getpeercert(binary_form=True)  # type: ignore[union-attr]

        for name in ("server.crt", "server.key"):
            (arbitrator.data / "pki" / name).unlink()
        arbitrator.kill(signal.SIGHUP)
        arbitrator.wait_for_log("reload: settings and certificates were read again")

        new_node.join(b"c", 2, arbitrator.client_context("c"))
        new_certificate = new_node.socket.getpeercert(binary_form=True)  # type: ignore[union-attr]
        assert new_certificate != old_certificate
        assert old_node.ask(ECHO) == ECHO_REPLY


def test_systemd_receives_ready_and_watchdog_messages(tmp_path):
    """The socket is abstract, like that of a service manager in a container."""
    arbitrator = ArbitratorProcess(tmp_path, "--tls", "off")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0thirdvote-test-{os.getpid()}-{arbitrator.port}")
        manager.settimeout(WAIT_TIMEOUT_S)
        environment = {
            **arbitrator.environment,
            "NOTIFY_SOCKET": f"@thirdvote-test-{os.getpid()}-{arbitrator.port}",
            "WATCHDOG_USEC": "200000",
        }
        with subprocess.Popen(
            arbitrator.command, stderr=subprocess.DEVNULL, env=environment
        ) as process:
            try:
                messages = [manager.recv(4_096) for _ in range(5)]
                process.terminate()
                while b"STOPPING=1" not in messages:
                    messages.append(manager.recv(4_096))
            finally:
                process.kill()
    assert b"READY=1" in messages
    assert messages.count(b"WATCHDOG=1") >= 3


def test_dashboard_responds_once_the_arbitrator_is_ready(tmp_path):
    address = ("127.0.0.1", free_port())
    with arbitrator_process(tmp_path, "--dashboard", f"{address[0]}:{address[1]}"):
        connection = HTTPConnection(*address, timeout=WAIT_TIMEOUT_S)
        connection.request("GET", "/healthz")
        assert connection.getresponse().status == HTTPStatus.OK


@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGKILL])
def test_node_is_not_refused_during_a_systemd_restart(tmp_path, signum):
    """After a refused connection, a stock node would retry only 8 s after its first attempt."""
    arbitrator = ArbitratorProcess(tmp_path, "--tls", "off")
    with closing(FakeSystemd(tmp_path / "m.sock")) as manager:
        with running_as_service(manager, arbitrator) as process:
            process.send_signal(signum)
        with arbitrator.node() as node:
            node.send(Preinit(1, ClusterName(b"c")))
            with running_as_service(manager, arbitrator):
                assert isinstance(node.receive(), PreinitReply)
                assert node.init(1) is not None


@contextmanager
def running_as_service(manager, arbitrator):
    """Yield the process once it is ready, and then stop it. Kill it if anything fails."""
    command, popen_options = manager.start(arbitrator.command)
    with subprocess.Popen(
        command,
        env=arbitrator.environment | manager.environment,
        stderr=subprocess.DEVNULL,
        **popen_options,
    ) as process:
        try:
            poll_until(
                lambda: "READY=1" in manager.read_notifications(), "READY=1", interval_s=0.01
            )
            yield process
            process.terminate()
            process.wait(WAIT_TIMEOUT_S)
        finally:
            process.kill()


def test_unread_log_does_not_block_the_arbitrator(tmp_path):
    """Even with a full stderr pipe, nodes are served and the process exits in time."""
    arbitrator = ArbitratorProcess(
        tmp_path, "--tls", "off", "--log-level", "debug", limits={"log_burst": 1_000_000}
    )
    arbitrator.environment["NOTIFY_SOCKET"] = ""
    read_fd, write_fd = os.pipe()
    with subprocess.Popen(
        arbitrator.command, stderr=write_fd, env=arbitrator.environment
    ) as process:
        os.close(write_fd)
        try:
            assert b"listens on" in os.read(read_fd, 4_096)
            # Each connection is logged, so this fills the pipe.
            for _ in range(1_500):
                with arbitrator.node() as node:
                    node.join(b"c", 1)
                    assert node.ask(ECHO) == ECHO_REPLY
            process.terminate()
            assert process.wait(WAIT_TIMEOUT_S) == 0
        finally:
            process.kill()
            os.close(read_fd)


def test_closed_log_pipe_does_not_stop_the_arbitrator(tmp_path):
    arbitrator = ArbitratorProcess(tmp_path, "--tls", "off")
    arbitrator.environment["NOTIFY_SOCKET"] = ""
    read_fd, write_fd = os.pipe()
    with subprocess.Popen(
        arbitrator.command, stderr=write_fd, env=arbitrator.environment
    ) as process:
        os.close(write_fd)
        try:
            assert b"listens on" in os.read(read_fd, 4_096)
            os.close(read_fd)
            for node_id in (1, 2):
                with arbitrator.node() as node:
                    node.join(b"c", node_id)
                    assert node.ask(ECHO) == ECHO_REPLY
            process.terminate()
            assert process.wait(WAIT_TIMEOUT_S) == 0
        finally:
            process.kill()


def test_json_log_has_one_object_per_line(tmp_path):
    with arbitrator_process(tmp_path, "--tls", "off", "--log-format", "json") as arbitrator:
        with arbitrator.node() as node:
            node.join(b"c\n\x1b[31m", 1)
        arbitrator.wait_for_log('"left"')
        events = [json.loads(line) for line in arbitrator.log().splitlines()]
    joined = next(event for event in events if event["event"] == "joined")
    assert joined["cluster"] == "c\\n\\x1b[31m"
    assert joined["node"] == 1
    assert joined["level"] == "info"
    assert joined["address"].startswith("::ffff:127.0.0.1:")


def test_corrupt_dashboard_token_is_reported_until_replaced(tmp_path):
    token = tmp_path / "data" / "dashboard" / "token"
    token.parent.mkdir(parents=True)
    token.write_bytes(b"\xff\xfe\xfd")
    token.chmod(0o600)

    def get_problem():
        return arbitrator.status()["dashboard"]["problem"]

    options = ("--tls", "off", "--dashboard", f"127.0.0.1:{free_port()}")
    with arbitrator_process(tmp_path, *options) as arbitrator:
        problem = poll_until(get_problem, "the corrupt token is reported")
        assert "`thirdvote dashboard token --new`" in problem["hint"]
        assert problem["command"] == "thirdvote dashboard token --new"

        create_read_token(arbitrator.data)
        poll_until(lambda: not get_problem(), "the problem is cleared")
