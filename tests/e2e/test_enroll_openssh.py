"""Tests for the SSH enrolment service, with OpenSSH's real clients.

`OpenSshClient.batch` runs a command in batch mode, so it can log in only with an installed key.
"""

import re
import socket
import subprocess
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from cryptography import x509

from tests.support.openssh_client import OpenSshClient, needs_openssh
from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.servers.enrolment_process import enrolment_process
from thirdvote.extras.ssh.files import CA_PATH, NSSDB
from thirdvote.extras.ssh.service import MAX_CONNECTIONS

pytestmark = [pytest.mark.slow, needs_openssh]

REQUEST_PATH = "/tmp/qdevice-net-node.crq"

# How much the process may grow during an oversized upload.
MAX_MEMORY_GROWTH_KIB = 24_000

# The exit status of ssh for its own errors.
SSH_ERROR = 255

# scp uses SFTP by default, and its legacy protocol with -O.
with_both_scp_protocols = pytest.mark.parametrize("options", [(), ("-O",)])


@pytest.fixture
def enrolment(tmp_path):
    with enrolment_process(tmp_path) as process:
        yield process


@pytest.fixture
def client(enrolment, tmp_path):
    """A client that knows the password of an open window."""
    return OpenSshClient(tmp_path, "127.0.0.1", enrolment.port, enrolment.open())


@pytest.fixture
def node(client):
    """A client whose key is already installed."""
    assert client.copy_id().returncode == 0
    return client


@pytest.fixture(scope="module")
def shared_client(tmp_path_factory):
    """A client with an installed key, shared by the tests that change nothing."""
    directory = tmp_path_factory.mktemp("visitor")
    with enrolment_process(directory) as process:
        client = OpenSshClient(directory, "127.0.0.1", process.port, process.open())
        assert client.copy_id().returncode == 0
        yield client


def ensure_request_file(client, cluster):
    path = client.folder / "qdevice-net-node.crq"
    if not path.exists():
        path.write_bytes(make_csr(cluster))
    return path


def test_closed_enrolment_explains_how_to_open_it(enrolment, tmp_path):
    client = OpenSshClient(tmp_path, "127.0.0.1", enrolment.port, "anything")
    hint = "enrolment is closed: on the arbitrator, open it with `thirdvote enroll open --all`"

    results = [
        client.ssh("exit"),
        client.copy_id(),
        client.scp(client.remote_path(CA_PATH), tmp_path),
        client.sftp("ls\n"),
    ]

    for result in results:
        assert result.returncode != 0
        assert hint in result.stderr
    assert enrolment.wait_for("enrolment is closed")["address"].startswith("127.0.0.1:")


def test_wrong_passwords_are_reported_and_throttled(client, enrolment):
    client.password = "not this one"
    result = client.ssh("exit")
    assert result.returncode == SSH_ERROR
    assert (
        "wrong password: use the one that `thirdvote enroll open --all` has shown (4 more tries "
        "before a pause)" in result.stderr
    )
    assert "Permission denied" in result.stderr

    for _ in range(4):
        client.ssh("exit")
    result = client.ssh("exit")
    assert re.search(r"too many wrong passwords: try again in \d+ s", result.stderr)
    assert enrolment.wait_for("too many wrong passwords")["level"] == "warning"


def test_other_user_is_told_to_log_in_as_root(client):
    result = client.run("ssh", f"admin@{client.address}", "exit")
    assert result.returncode == SSH_ERROR
    assert "log in as root, not as 'admin'" in result.stderr


@pytest.mark.parametrize(
    "address", ["127.0.0.1", "127.0.0.2"], ids=["own address", "another address"]
)
def test_idle_connections_do_not_block_a_login(client, enrolment, address):
    with ExitStack() as stack:
        for _ in range(2 * MAX_CONNECTIONS):
            connection = socket.create_connection(
                ("127.0.0.1", enrolment.port), timeout=20, source_address=(address, 0)
            )
            stack.enter_context(closing(connection))
        assert client.copy_id().returncode == 0

    event = enrolment.wait_for("too many connections wait for a login")
    assert event["address"].startswith(address)


@pytest.mark.parametrize("kind", ["ssh-ed25519", "ecdsa-sha2-nistp256"])
def test_host_key_matches_the_reported_fingerprint(enrolment, client, kind):
    fingerprints = enrolment.ask("status")["status"]["ssh"]["host_keys"]

    result = client.ssh("true", options=("-o", f"HostKeyAlgorithms={kind}"))

    assert result.returncode == 0
    command = ["ssh-keygen", "-l", "-f", client.folder / "known_hosts"]
    known_hosts = subprocess.run(
        command, capture_output=True, text=True, check=True, timeout=60
    ).stdout
    assert fingerprints["ED25519" if kind == "ssh-ed25519" else "ECDSA"] in known_hosts


def test_host_key_survives_a_restart(tmp_path):
    with enrolment_process(tmp_path) as first:
        before = first.ask("status")["status"]["ssh"]["host_keys"]
    with enrolment_process(tmp_path) as second:
        assert second.ask("status")["status"]["ssh"]["host_keys"] == before


@pytest.mark.parametrize("options", [(), ("-s",), ("-f",)])
def test_copied_key_allows_login(client, enrolment, options):
    result = client.copy_id(*options)
    assert result.returncode == 0, result.stderr
    assert "Number of key(s) added: 1" in result.stdout, result.stderr
    assert client.batch("exit").returncode == 0
    assert enrolment.windows()[0]["keys"] == 1
    assert "All keys were skipped" in client.copy_id().stderr


def test_rsa_and_ecdsa_keys_are_accepted(client):
    for kind in (["-t", "rsa", "-b", "2048"], ["-t", "ecdsa"]):
        client.key.unlink()
        subprocess.run(
            ["ssh-keygen", "-q", *kind, "-N", "", "-f", client.key], check=True, timeout=60
        )
        assert client.copy_id().returncode == 0
        assert client.batch("exit").returncode == 0


def test_key_expires_with_its_window(node, enrolment):
    assert node.batch("exit").returncode == 0

    enrolment.ask("close")
    assert "enrolment is closed" in node.batch("exit").stderr

    node.password = enrolment.open()
    assert "Permission denied" in node.batch("exit").stderr


def test_unknown_key_is_rejected(node, enrolment, tmp_path):
    other_client = OpenSshClient(tmp_path / "other", "127.0.0.1", enrolment.port)
    assert "Permission denied" in other_client.batch("exit").stderr


@with_both_scp_protocols
def test_scp_uploads_and_downloads(node, enrolment, tmp_path, options):
    ca_copy = tmp_path / "ca"
    assert node.scp(node.remote_path(CA_PATH), ca_copy, *options).returncode == 0
    assert ca_copy.read_bytes() == (enrolment.data / "pki" / "ca.crt").read_bytes()

    for target in (
        "/tmp",
        REQUEST_PATH,
        "/tmp/",
        f"{NSSDB}/qdevice-net-node.crq.web",
        "here.crq",
        "~/here.crq",
    ):
        result = node.scp(ensure_request_file(node, "web"), node.remote_path(target), *options)
        assert result.returncode == 0, result.stderr

    downloaded = tmp_path / "back"
    assert node.scp(node.remote_path(REQUEST_PATH), downloaded, *options).returncode == 0
    assert downloaded.read_bytes() == (node.folder / "qdevice-net-node.crq").read_bytes()

    result = node.scp(node.remote_path("/etc/corosync"), tmp_path / "all", "-r", *options)
    assert result.returncode == 0
    assert (tmp_path / "all" / "qnetd" / "nssdb" / "qnetd-cacert.crt").is_file()


@with_both_scp_protocols
@pytest.mark.parametrize(
    ("target", "text"),
    [
        ("/etc/passwd", "/etc/passwd cannot be made here"),
        ("/tmp/../../etc/cron.d/x", "/etc/cron.d/x cannot be made here"),
        (CA_PATH, "cannot be written"),
        ("/tmp/" + "a" * 300, "a name in a path has more than 255 bytes"),
    ],
)
def test_upload_to_a_forbidden_path_fails(shared_client, target, text, options):
    result = shared_client.scp(
        ensure_request_file(shared_client, "web"), shared_client.remote_path(target), *options
    )
    assert result.returncode != 0
    assert text in result.stderr


@with_both_scp_protocols
@pytest.mark.parametrize(
    "path",
    [
        "/etc/shadow",
        f"{NSSDB}/../../../shadow",
        f"{NSSDB}/key4.db",
        "/proc/self/environ",
        "../etc/shadow",
    ],
)
def test_private_files_cannot_be_downloaded(shared_client, tmp_path, path, options):
    result = shared_client.scp(shared_client.remote_path(path), tmp_path / "stolen", *options)
    assert result.returncode != 0
    assert not (tmp_path / "stolen").exists()


def test_symlinks_fail_and_chmod_has_no_effect(shared_client):
    result = shared_client.sftp(
        f"symlink /etc/shadow /tmp/link\nget /tmp/link {shared_client.folder}/stolen\n"
    )
    assert result.returncode != 0

    result = shared_client.sftp(f"chmod 777 {CA_PATH}\nchown 1000 {CA_PATH}\n")
    assert result.returncode == 0
    listing = shared_client.sftp(f"ls -l {NSSDB}\n").stdout
    assert re.search(r"-rw------- .* root +root .*qnetd-cacert\.crt", listing), listing


# It normally takes a second or two, but the enrolment process has a low priority, and test clusters
# may be running on the same machine.
MAX_UPLOAD_TIME_S = 120


@with_both_scp_protocols
def test_oversized_upload_is_aborted(node, enrolment, options):
    before = resident_kib(enrolment.pid)
    large = node.folder / "large"
    with large.open("wb") as file:
        file.truncate(100_000_000)
    started = time.monotonic()

    result = node.scp(large, node.remote_path("/tmp/large"), *options)

    assert result.returncode != 0
    client_and_server_output = result.stderr + " ".join(enrolment.texts())
    assert "/tmp/large would have more than 65536 bytes" in client_and_server_output
    assert time.monotonic() - started < MAX_UPLOAD_TIME_S
    assert resident_kib(enrolment.pid) - before < MAX_MEMORY_GROWTH_KIB
    assert node.batch("exit").returncode == 0


def test_certificate_is_signed_and_downloaded(node, enrolment, tmp_path):
    assert node.scp(ensure_request_file(node, "web"), node.remote_path("/tmp")).returncode == 0

    result = node.batch("corosync-qnetd-certutil", "-s", "-c", REQUEST_PATH, "-n", "web")

    expected = f"Signing cluster certificate\nCertificate stored in {NSSDB}/cluster-web.crt\n"
    assert result.stdout == expected
    assert node.scp(node.remote_path(f"{NSSDB}/cluster-web.crt"), tmp_path).returncode == 0
    assert (tmp_path / "cluster-web.crt").stat().st_size > 300

    (window,) = enrolment.windows()
    assert window["taken_by"] == "web"
    assert window["done"] is True
    assert enrolment.wait_for("a certificate was signed")["cluster"] == "web"


def test_setup_script_can_redirect_files(node, enrolment):
    """The request is sent with `cat >`. With the tool silenced, stdout is just the certificate."""
    ensure_request_file(node, "web")
    ca_pem = (enrolment.data / "pki" / "ca.crt").read_bytes()
    script = f"""
        root="ssh -F {node.config} -o BatchMode=yes root@{node.address}"
        cd {node.folder}
        $root 'command -v corosync-qnetd-certutil >/dev/null || apt-get install -y corosync-qnetd' &&
        $root 'corosync-qnetd-certutil -i >/dev/null 2>&1 || true; cat {CA_PATH}' > ca.crt &&
        $root 'cat > /tmp/web.crq' < qdevice-net-node.crq &&
        $root 'corosync-qnetd-certutil -s -c /tmp/web.crq -n web >/dev/null && cat {NSSDB}/cluster-web.crt; rm -f /tmp/web.crq' > web.crt
    """  # noqa: E501

    result = subprocess.run(
        ["sh", "-c", script], capture_output=True, text=True, timeout=120, env=node.environment()
    )

    assert result.returncode == 0
    assert result.stderr == ""
    assert (node.folder / "ca.crt").read_bytes() == ca_pem
    signed = x509.load_der_x509_certificate((node.folder / "web.crt").read_bytes())
    assert signed.subject.rfc4514_string() == "CN=web"


def test_rejected_commands_fail_with_an_explanation(shared_client):
    shared_client.scp(ensure_request_file(shared_client, "web"), shared_client.remote_path("/tmp"))
    for name, text in (
        ("Qnetd Server", "no cluster can be called 'Qnetd Server'"),
        ("db", "the request is for 'web', not for 'db'"),
    ):
        result = shared_client.batch(f"corosync-qnetd-certutil -s -c {REQUEST_PATH} -n '{name}'")
        assert result.returncode == 1
        assert text in result.stderr

    for command in (
        "reboot",
        "cat /etc/passwd | perl",
        "while true; do :; done",
        "python3 -c 'import os'",
        "sftp-server",
        "scp",
    ):
        result = shared_client.batch(command)
        assert result.returncode != 0
        assert "hint: this is not a real shell" in result.stderr


def test_interactive_shell_is_rejected(shared_client):
    for command, text in (
        ((), "there is no shell here"),
        (("cat",), "a command reads what is typed"),
    ):
        result = shared_client.ssh(*command, options=("-tt",), text="ls /\n")
        assert result.returncode not in (0, SSH_ERROR)
        assert text in result.stderr


def test_script_on_standard_input_runs(shared_client):
    """`ssh HOST <<EOF` sends no command."""
    result = shared_client.ssh(text=f"set -e\ntest -f {CA_PATH}\necho there\nfalse\necho never\n")
    assert result.returncode == 1
    assert result.stdout == "there\n"

    # A script with an unknown command does not run at all.
    result = shared_client.ssh(text="echo before; frobnicate\n")
    assert result.stdout == ""


def test_command_runs_on_a_terminal(shared_client):
    """If ssh requests a terminal and gets none, it exits before running the command."""
    command = ["ssh", "-F", shared_client.config, "-tt", f"root@{shared_client.address}"]
    command.append("echo one; exit 3")
    result = subprocess.run(
        command,
        capture_output=True,
        stdin=subprocess.DEVNULL,
        env=shared_client.environment(),
        timeout=120,
        check=False,
    )
    assert result.returncode == 3
    assert result.stdout == b"one\r\n"


def test_port_forwarding_is_rejected(shared_client):
    login = f"root@{shared_client.address}"

    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        local = shared_client.run("ssh", "-W", f"127.0.0.1:{listener.getsockname()[1]}", login)
    assert local.returncode == SSH_ERROR
    assert "open failed" in local.stderr

    remote = shared_client.run(
        "ssh", "-o", "ExitOnForwardFailure=yes", "-N", "-R", "0:127.0.0.1:1", login
    )
    assert remote.returncode == SSH_ERROR


def test_crmsh_style_script_runs(shared_client):
    def run_script(text):
        return shared_client.batch("/bin/bash", text=text)

    assert run_script("systemctl is-active 'corosync-qnetd.service'").stdout == "active\n"
    assert run_script(f"test -f {CA_PATH}").returncode == 0
    assert run_script("while true; do :; done").returncode != 0


def test_several_clusters_enroll_concurrently(enrolment, tmp_path):
    """Each cluster has its own window, and its own files under the same names."""
    clusters = ("one", "two", "three")
    nodes = {
        name: OpenSshClient(
            tmp_path / name, "127.0.0.1", enrolment.port, enrolment.open(cluster=name)
        )
        for name in clusters
    }

    # All clusters finish each step before any takes the next.
    for client in nodes.values():
        assert client.copy_id().returncode == 0
    for name, client in nodes.items():
        result = client.scp(ensure_request_file(client, name), client.remote_path("/tmp"))
        assert result.returncode == 0, name
    for name, client in nodes.items():
        result = client.batch("corosync-qnetd-certutil", "-s", "-c", REQUEST_PATH, "-n", name)
        assert result.returncode == 0, name

    for name, other in (("one", "two"), ("two", "three"), ("three", "one")):
        client = nodes[name]
        foreign = client.scp(client.remote_path(f"{NSSDB}/cluster-{other}.crt"), tmp_path)
        assert foreign.returncode != 0
        own = client.scp(client.remote_path(f"{NSSDB}/cluster-{name}.crt"), tmp_path)
        assert own.returncode == 0
    assert all(window["done"] for window in enrolment.windows())


def test_silent_connections_leave_room_for_others(enrolment, client):
    silent = [socket.create_connection(("127.0.0.1", enrolment.port)) for _ in range(40)]
    try:
        assert client.ssh("exit").returncode == 0
    finally:
        for connection in silent:
            connection.close()


def test_non_ssh_bytes_do_no_harm(enrolment, client):
    for data in (b"GET / HTTP/1.1\r\n\r\n", b"\0" * 100_000, b"SSH-2.0-x\r\n" + b"\xff" * 100_000):
        with socket.create_connection(("127.0.0.1", enrolment.port)) as connection:
            connection.settimeout(WAIT_TIMEOUT_S)
            try:
                connection.sendall(data)
                while connection.recv(65_536):
                    pass
            except OSError:
                continue
    assert client.ssh("exit").returncode == 0
    assert not any("fault" in text for text in enrolment.texts())


def resident_kib(pid):
    status = Path(f"/proc/{pid}/status").read_text(encoding="ascii")
    return int(re.search(r"VmRSS:\s+(\d+) kB", status)[1])
