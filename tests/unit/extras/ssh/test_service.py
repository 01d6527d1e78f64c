"""Tests for the SSH enrolment service, with a real SSH client.

`server.open()` opens an enrolment window and returns its password. `server.now[0]` is the time of
the service's fake clock.
"""

from __future__ import annotations

import asyncio
import stat
import threading
from datetime import UTC, datetime

import asyncssh
import pytest

from tests.support.loop_clock import advance_loop_clock
from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.servers.enrolment_ssh import (
    FIXED_PASSWORD,
    assert_enrolls,
    create_ssh_service,
    request_certificate,
    run_ssh_service,
)
from tests.support.timeouts import ManualTimeouts
from thirdvote.certificates import (
    cluster_certificates,
    inventory,
    paths,
    rollover,
    server_certificates,
)
from thirdvote.common.children.enrolment_settings import EnrolmentSettings
from thirdvote.common.net.accept_queue import AcceptQueue
from thirdvote.common.system import tracebacks
from thirdvote.enrolment.ssh_windows import AUTH_BURST
from thirdvote.errors import UserError
from thirdvote.extras.ssh import connection as ssh_connection
from thirdvote.extras.ssh import service as ssh
from thirdvote.extras.ssh.connection import MAX_AUTH_ATTEMPTS, MAX_CHANNELS
from thirdvote.extras.ssh.files import CA_PATH
from thirdvote.extras.ssh.host_keys import HOST_KEYS_DIRECTORY, load_host_keys

DER_PREFIX = b"\x30\x82"


async def add_authorized_key(connection, key):
    await connection.run("cat >> .ssh/authorized_keys", input=key.export_public_key().decode())


async def fetch_certificate(connection, cluster):
    async with (
        connection.start_sftp_client() as sftp,
        sftp.open(f"/etc/corosync/qnetd/nssdb/cluster-{cluster}.crt", "rb") as file,
    ):
        return await file.read()


async def wait_closed(connection):
    await asyncio.wait_for(connection.wait_closed(), WAIT_TIMEOUT_S)


def list_windows(server):
    return server.service.status()["windows"]


@pytest.mark.slow
async def test_cluster_can_reenroll_until_window_closes(tmp_path):
    key = asyncssh.generate_private_key("ssh-ed25519")
    async with run_ssh_service(tmp_path) as server:
        password = await server.open(for_s=600)
        async with server.connect(password) as connection:
            await add_authorized_key(connection, key)
            await assert_enrolls(connection, "web")
            (window,) = list_windows(server)
            assert window["taken_by"] == "web"
            assert window["done"] is True
            assert window["signed"] == 1
            assert window["keys"] == 1
            certificate = await fetch_certificate(connection, "web")
            assert certificate.startswith(DER_PREFIX)

        # Shortly before the window closes, it still admits the same cluster and its key.
        server.now[0] += 590
        async with server.connect(password) as another_node:
            await assert_enrolls(another_node, "web")
            rejected = await request_certificate(another_node, "db")
            assert "was taken by the cluster 'web', not for 'db'" in rejected.stderr
            assert "on every node: rm -rf /etc/corosync/qdevice/net/nssdb" in rejected.stderr

        async with server.connect(None, key) as new_connection:
            result = await new_connection.run("true")
            assert result.exit_status == 0

        server.now[0] += 11  # one second after the window has closed
        with pytest.raises(asyncssh.DisconnectError, match="enrolment is closed"):
            await server.connect(password)

    records = inventory.load(server.data / "pki")
    assert [(record.cluster, record.way) for record in records] == [("web", "ssh")] * 2
    assert "a certificate was signed in window 1" in server.texts()


async def test_bug_in_ssh_callback_is_logged(tmp_path, monkeypatch):
    monkeypatch.setattr(ssh_connection.SshConnection, "begin_auth", lambda *_: 1 / 0)
    entries = asyncio.Queue()
    async with run_ssh_service(tmp_path) as server:
        password = await server.open(for_s=600)
        detach = tracebacks.attach(entries.put_nowait)
        with pytest.raises((asyncssh.Error, OSError)):
            await server.connect(password)
        entry = await asyncio.wait_for(entries.get(), WAIT_TIMEOUT_S)
        detach()
    assert entry.summary == "ZeroDivisionError: division by zero"


async def test_password_works_after_restart(tmp_path):
    async with run_ssh_service(tmp_path) as server:
        password = await server.open(cluster="web")
    async with run_ssh_service(tmp_path) as server, server.connect(password) as connection:
        await assert_enrolls(connection, "web")


async def test_timed_out_signing_does_not_reserve_name(tmp_path, monkeypatch):
    """Signing outlasts the command timeout, and a retry with the same password succeeds."""
    limits = ManualTimeouts(monkeypatch)
    resume = threading.Event()
    sign = cluster_certificates.sign

    def slow_sign(*arguments, **kwargs):
        limits.expire(ssh_connection.COMMAND_TIMEOUT_S)
        assert resume.wait(WAIT_TIMEOUT_S)
        return sign(*arguments, **kwargs)

    async with run_ssh_service(tmp_path) as server:
        password = await server.open(for_s=600)
        with monkeypatch.context() as patched:
            patched.setattr(cluster_certificates, "sign", slow_sign)
            async with server.connect(password) as connection:
                result = await request_certificate(connection, "web")
                assert "did not end within" in result.stderr
        resume.set()
        async with server.connect(password) as new_connection:
            result = await request_certificate(new_connection, "web")
            assert result.exit_status == 0
            assert result.stderr == ""


async def test_window_admits_one_cluster(tmp_path):
    async with run_ssh_service(tmp_path) as server:
        web_password = await server.open(cluster="web")
        open_password = await server.open()
        async with server.connect(web_password) as connection:
            rejected = await request_certificate(connection, "db")
            assert rejected.exit_status == 1
            assert "is for the cluster 'web', not for 'db'" in rejected.stderr
            await assert_enrolls(connection, "web")

        async with server.connect(open_password) as connection:
            await assert_enrolls(connection, "db")
            result = await request_certificate(connection, "office")
            assert "was taken by the cluster 'db'" in result.stderr

            # Certificates from other windows are not visible.
            with pytest.raises(asyncssh.SFTPNoSuchFile):
                await fetch_certificate(connection, "web")


async def test_rejected_request_gives_reason_and_hint(tmp_path):
    cases = (
        ("Qnetd Server", None, "no cluster can be called 'Qnetd Server'"),
        ("web", b"no request", "this is not a certificate request"),
        ("web", b"", "the certificate request is empty"),
        ("web", b"\x30" * 20_000, "is too long"),
        ("web", make_csr("db"), "the request is for 'db', not for 'web'"),
        ("a/b", make_csr("a/b"), "has a slash"),
        ("*", make_csr("*"), "has an asterisk"),
    )
    async with (
        run_ssh_service(tmp_path) as server,
        server.connect(await server.open()) as connection,
    ):
        for cluster, csr, text in cases:
            result = await request_certificate(connection, cluster, csr)
            assert result.exit_status == 1, text
            assert text in result.stderr, text
            assert "hint: " in result.stderr, text
            warnings = [event["text"] for event in server.events if event["level"] == "warning"]
            assert any(text in warning for warning in warnings), text

        (window,) = list_windows(server)
        assert window["signed"] == 0


async def test_two_clusters_cannot_share_a_window(tmp_path):
    async with run_ssh_service(tmp_path) as server:
        password = await server.open()
        async with server.connect(password) as first, server.connect(password) as second:
            async with first.start_sftp_client() as sftp:
                for name in ("a", "b"):
                    async with sftp.open(f"/tmp/{name}", "wb") as file:
                        await file.write(make_csr(name))

            results = await asyncio.gather(
                first.run("corosync-qnetd-certutil -s -c /tmp/a -n a"),
                second.run("corosync-qnetd-certutil -s -c /tmp/b -n b"),
            )

            assert sorted(result.exit_status or 0 for result in results) == [0, 1]


async def test_closing_window_ends_its_connections(tmp_path):
    async with run_ssh_service(tmp_path) as server:
        password = await server.open()
        async with server.connect(password) as connection:
            await server.close()
            await wait_closed(connection)
        with pytest.raises(UserError, match="there is no such window"):
            await server.close(window=7)
        with pytest.raises(UserError, match="a window has a number"):
            await server.close(window="x")
        await server.close()
    assert "window 1 has ended: it was closed" in server.texts()


async def test_window_with_invalid_options_is_rejected(tmp_path):
    invalid_duration = "a window or token cannot be valid for"
    async with run_ssh_service(tmp_path) as server:
        for options, text in (
            ({"for_s": 1}, invalid_duration),
            ({"for_s": "x"}, invalid_duration),
            ({"for_s": True}, invalid_duration),
            ({"for_s": 1e9}, invalid_duration),
            ({"cluster": 1}, "is not text"),
            ({"cluster": ""}, "name is empty"),
            ({"cluster": "Qnetd Server"}, "no cluster can be called"),
            ({"cluster": "a/b"}, "has a slash"),
        ):
            with pytest.raises(UserError, match=text):
                await server.open(**options)


async def test_silent_connection_is_closed(tmp_path, monkeypatch):
    monkeypatch.setattr(ssh, "LOGIN_TIMEOUT_S", 0.3)
    async with run_ssh_service(tmp_path) as server:
        for greeting in (b"", b"SSH-2.0-x\r\n", b"SSH-2.0-"):
            reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
            writer.write(greeting)
            await asyncio.wait_for(reader.read(), WAIT_TIMEOUT_S)
            writer.close()


async def test_no_algorithm_uses_sha_1(tmp_path):
    async with run_ssh_service(tmp_path) as server:
        await server.open()
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(b"SSH-2.0-x\r\n")
        await reader.readline()
        offered = await reader.readuntil(b"ssh-ed25519")
        offered += await reader.read(4_096)
        writer.close()
    assert b"curve25519-sha256" in offered
    assert b"hmac-sha2-256" in offered
    assert b"sha1" not in offered


async def test_configured_password_opens_every_window(tmp_path):
    async with run_ssh_service(tmp_path, enroll_password=FIXED_PASSWORD) as server:
        with pytest.raises(asyncssh.DisconnectError, match="enrolment is closed"):
            async with server.connect(FIXED_PASSWORD):
                pass
        result = await server.service.commands()["open"]({})
        assert result["password"] is None
        await server.open(cluster="web")
        async with server.connect(FIXED_PASSWORD) as connection:
            await assert_enrolls(connection, "web")
            await assert_enrolls(connection, "db")
            result = await request_certificate(connection, "office")
            assert result.exit_status == 1
    assert FIXED_PASSWORD not in str(server.events)


@pytest.mark.slow
async def test_permanent_window_admits_any_cluster(tmp_path):
    path = tmp_path / "secret"
    path.write_text(f"{FIXED_PASSWORD}\n", encoding="utf-8")
    async with run_ssh_service(
        tmp_path, enroll_password_file=str(path), enroll_always=True
    ) as server:
        (window,) = list_windows(server)
        assert window["lasting"] is True
        assert window["until"] is None
        await server.close()
        async with server.connect(FIXED_PASSWORD) as connection:
            for cluster in ("a", "b"):
                await assert_enrolls(connection, cluster)
                await fetch_certificate(connection, cluster)

    (window,) = list_windows(server)
    assert window["signed"] == 2


async def test_reenrolling_in_permanent_window_needs_ssh_key(tmp_path):
    """The password cannot identify the cluster, because other clusters know it too."""
    key = asyncssh.generate_private_key("ssh-ed25519")
    async with run_ssh_service(
        tmp_path, enroll_password=FIXED_PASSWORD, enroll_always=True
    ) as server:
        async with server.connect(FIXED_PASSWORD) as connection:
            await add_authorized_key(connection, key)

        async with server.connect(None, key) as connection:
            for _ in range(2):
                await assert_enrolls(connection, "web")
        async with server.connect(FIXED_PASSWORD) as other_client:
            result = await request_certificate(other_client, "web")
            assert "the cluster name 'web' is taken" in result.stderr


@pytest.mark.parametrize("content", [b"short", b"", b"two lines\nof a password", b"x" * 200])
def test_password_file_must_hold_valid_password(tmp_path, content):
    path = tmp_path / "secret"
    path.write_bytes(content)
    server_certificates.ensure(tmp_path)
    settings = EnrolmentSettings(
        data=str(tmp_path), enroll_ssh="127.0.0.1:1", enroll_password_file=str(path)
    )
    service = create_ssh_service(settings)
    with pytest.raises(UserError, match="must have a password of 12 to 128 characters"):
        asyncio.run(service.start(AcceptQueue(None)))


async def test_wrong_password_is_explained(tmp_path):
    async with run_ssh_service(tmp_path) as server:
        password = await server.open()
        with pytest.raises(asyncssh.PermissionDenied):
            async with server.connect("wrong"):
                pass

        as_typed_by_user = password.upper().replace("-", " ")
        async with server.connect(as_typed_by_user) as connection:
            result = await connection.run("true")
            assert result.exit_status == 0
    assert (
        "wrong password: use the one that `thirdvote enroll open --all` has shown (4 more "
        "tries before a pause)" in server.texts()
    )


async def test_connection_ends_after_three_wrong_passwords(tmp_path):
    class Guesser(asyncssh.SSHClient):
        tries = 0

        def password_auth_requested(self):
            self.tries += 1
            return "wrong"

    async with run_ssh_service(tmp_path) as server:
        await server.open()
        with pytest.raises(asyncssh.DisconnectError, match="wrong password"):
            await asyncssh.create_connection(
                Guesser,
                "127.0.0.1",
                server.port,
                username="root",
                known_hosts=None,
                config=None,
                client_keys=[],
                agent_path=None,
            )
    assert server.texts().count("wrong password") == MAX_AUTH_ATTEMPTS


async def test_interactive_shell_and_other_subsystems_fail(tmp_path):
    async with run_ssh_service(tmp_path) as server:
        password = await server.open()
        async with server.connect(password) as connection:
            result = await connection.run(None, term_type="xterm")
            assert result.exit_status == 1
            assert "there is no shell here" in result.stderr
            result = await connection.run(subsystem="netconf", input="")
            assert "the subsystem 'netconf' is not known here" in result.stderr


async def test_forwarding_is_rejected(tmp_path):
    async with run_ssh_service(tmp_path) as server:
        password = await server.open()
        async with server.connect(password) as connection:
            with pytest.raises(asyncssh.ChannelOpenError):
                await connection.open_connection("127.0.0.1", server.port)
            with pytest.raises(asyncssh.ChannelOpenError):
                await connection.open_unix_connection(str(server.data / "control.sock"))
            with pytest.raises(asyncssh.ChannelListenError):
                await connection.forward_remote_port("", 0, "127.0.0.1", server.port)
            if hasattr(connection, "create_tun"):  # not in asyncssh 2.10
                with pytest.raises(asyncssh.ChannelOpenError):
                    await connection.create_tun(None, None)


async def test_standard_input_is_limited(tmp_path):
    async with run_ssh_service(tmp_path) as server:
        password = await server.open()
        async with server.connect(password) as connection:
            for command in ("/bin/sh", "cat >> .ssh/authorized_keys"):
                result = await connection.run(command, input="x" * 200_000)
                assert "the input has more than" in result.stderr


async def test_sessions_per_connection_are_limited(tmp_path):
    async with run_ssh_service(tmp_path) as server:
        password = await server.open()
        async with server.connect(password) as connection:
            for _ in range(MAX_CHANNELS):
                await connection.create_process("/bin/sh")
            with pytest.raises(asyncssh.ChannelOpenError):
                await connection.create_process("/bin/sh")


async def test_node_gets_current_ca_after_rollover(tmp_path):
    """Otherwise the node would trust only the old CA, and be cut off when that expires."""
    async with run_ssh_service(tmp_path) as server:
        password = await server.open()
        ca_paths = paths.pki_layout(server.data)
        async with server.connect(password) as connection:
            before = await connection.run(f"cat {CA_PATH}")
        rollover.begin(ca_paths, datetime.now(UTC))
        async with server.connect(password) as connection:
            after = await connection.run(f"cat {CA_PATH}")
        assert before.stdout == ca_paths.previous_ca(1).read_text()
        assert after.stdout == ca_paths.ca_certificate.read_text()


async def test_closed_sessions_do_not_count_toward_limit(tmp_path):
    """With ControlMaster, a whole setup uses one connection."""
    async with run_ssh_service(tmp_path) as server:
        password = await server.open()
        async with server.connect(password) as connection:
            for _ in range(MAX_CHANNELS + 1):
                async with connection.start_sftp_client() as sftp:
                    assert await sftp.isdir("/tmp")
                result = await connection.run("true")
                assert result.exit_status == 0


async def test_command_waiting_for_input_times_out(tmp_path, monkeypatch):
    monkeypatch.setattr(ssh_connection, "COMMAND_TIMEOUT_S", 0.2)
    async with run_ssh_service(tmp_path) as server:
        password = await server.open()
        async with server.connect(password) as connection:
            process = await connection.create_process("cat >> .ssh/authorized_keys")
            result = await process.wait()
            assert result.exit_status == 1
            assert "the command did not end within" in result.stderr


async def test_connection_closes_at_max_age(tmp_path, monkeypatch):
    monkeypatch.setattr(ssh_connection, "MAX_CONNECTION_AGE_S", WAIT_TIMEOUT_S)
    async with run_ssh_service(tmp_path) as server:
        password = await server.open()
        async with server.connect(password) as connection:
            await advance_loop_clock(WAIT_TIMEOUT_S)
            await wait_closed(connection)


def test_host_keys_are_created_once_and_private(tmp_path):
    keys = load_host_keys(tmp_path)
    assert list(keys) == ["ED25519", "ECDSA"]
    assert load_host_keys(tmp_path) == keys
    files = sorted((tmp_path / HOST_KEYS_DIRECTORY).iterdir())
    assert [path.name for path in files] == ["ssh_host_ecdsa_key", "ssh_host_ed25519_key"]
    assert {stat.S_IMODE(path.stat().st_mode) for path in files} == {0o600}
    assert stat.S_IMODE((tmp_path / HOST_KEYS_DIRECTORY).stat().st_mode) == 0o700


def test_corrupt_host_key_is_not_replaced(tmp_path):
    load_host_keys(tmp_path)
    (tmp_path / HOST_KEYS_DIRECTORY / "ssh_host_ecdsa_key").write_bytes(b"x")
    with pytest.raises(UserError, match="is not a private key") as caught:
        load_host_keys(tmp_path)
    assert "rm " in str(caught.value.hint)


async def test_right_password_is_rejected_during_lockout(tmp_path):
    async with run_ssh_service(tmp_path) as server:
        password = await server.open(for_s=3_600)
        for _ in range(AUTH_BURST):
            with pytest.raises(asyncssh.PermissionDenied):
                await server.connect("wrong")
        assert "(1 more try before a pause)" in server.texts()
        assert "(the next try has to wait)" in server.texts()

        with pytest.raises(asyncssh.PermissionDenied):
            await server.connect(password)
        assert "too many wrong passwords: try again in" in server.texts()

        server.now[0] += 600
        async with server.connect(password) as connection:
            assert (await connection.run("true")).exit_status == 0


async def test_only_root_can_log_in(tmp_path):
    async with run_ssh_service(tmp_path) as server:
        password = await server.open()
        with pytest.raises(asyncssh.DisconnectError, match="log in as root, not as 'admin'"):
            await server.connect(password, user="admin")


async def query_status(directory, qnetd_socket):
    """Run `corosync-qnetd-tool -sv` over SSH, and return the result."""
    async with run_ssh_service(directory, qnetd_socket=qnetd_socket) as server:
        password = await server.open()
        async with server.connect(password) as connection:
            return await connection.run("corosync-qnetd-tool -sv")


@pytest.mark.parametrize(
    ("reply", "stdout", "message"),
    [
        (b"OK\nConnected clients: 2\n", "Connected clients: 2\n", ""),
        (b"Error\nit is busy\n", "", "the arbitrator refuses: it is busy"),
    ],
    ids=["ok", "error"],
)
async def test_tool_request_is_passed_to_the_arbitrator(tmp_path, reply, stdout, message):
    requests = set()

    async def handle_request(reader, writer):
        requests.add(await reader.readline())
        writer.write(reply)
        writer.close()

    async with await asyncio.start_unix_server(handle_request, tmp_path / "s"):
        result = await query_status(tmp_path, str(tmp_path / "s"))

    assert requests == {b"status verbose \n"}
    assert result.stdout == stdout
    assert message in result.stderr
    assert (result.exit_status != 0) == bool(message)


async def test_tool_reports_a_stopped_arbitrator(tmp_path):
    result = await query_status(tmp_path, str(tmp_path / "missing"))

    assert result.exit_status != 0
    assert "the arbitrator does not answer" in result.stderr
