"""Tests that compare our corosync-qnetd-certutil with the stock one.

They also check that stock programs accept the databases and certificates that it creates.
"""

from __future__ import annotations

import os
import re
import shutil
import socket
import ssl
import struct
import subprocess
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path

import pytest
from cryptography import x509

from tests.e2e.lab.debian import shared_root
from tests.e2e.lab.quick_nss import QUICK_NSS_SCRIPT
from tests.support.ports import free_port
from tests.support.rights import needs_mount
from tests.support.samples.certificate_requests import make_csr
from thirdvote.certificates import nss_read, stock, x509_utils
from thirdvote.core.protocol.errors import ReplyCode

PROGRAMS = (
    "corosync-qnetd",
    "corosync-qnetd-certutil",
    "corosync-qdevice-net-certutil",
    "certutil",
    "tstclnt",
    "unshare",
    "mount",
)
missing = [program for program in PROGRAMS if shutil.which(program) is None]

pytestmark = [
    pytest.mark.slow,
    needs_mount,
    pytest.mark.skipif(bool(missing), reason=f"not installed: {', '.join(missing)}"),
]

CLUSTER = "TestCluster"
NODE_DATABASE = "/etc/corosync/qdevice/net/nssdb"
TIMEOUT_S = 180

# Message types and option types of the protocol.
PREINIT = 0
PREINIT_REPLY = 1
STARTTLS = 2
SERVER_ERROR = 5
ECHO_REQUEST = 8
SEQUENCE_NUMBER_OPTION = 0
CLUSTER_NAME_OPTION = 1
ERROR_CODE_OPTION = 6

PRIVATE_MOUNT_SCRIPT = f"""set -e
mount --bind "$1" /etc/corosync
mount -t tmpfs tmpfs /run
{QUICK_NSS_SCRIPT}
shift
exec "$@"
"""
UNSHARE = ("unshare", "--mount", "--propagation", "private")

# Prompts and notices that NSS's certutil prints for interactive users.
NOISE = re.compile(
    r"^(password file contains no data|Generating key\.  This may .*|Is this a CA .*"
    r"|Enter the path length .*|Notice: Trust flag u .*|)$"
)


@dataclass
class Host:
    """A private /etc/corosync, and the corosync-qnetd-certutil (ours or stock) to run in it."""

    etc: Path
    certutil_program: str

    def run(self, *command):
        private = [*UNSHARE, "sh", "-c", PRIVATE_MOUNT_SCRIPT, "sh", str(self.etc)]
        return subprocess.run(
            [*private, *map(str, command)],
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )

    def certutil(self, *arguments):
        return self.run(self.certutil_program, *arguments)

    def node_certutil(self, *arguments):
        """Run the stock node tool and return its output. Its exit status is meaningless."""
        result = self.run("corosync-qdevice-net-certutil", *arguments)
        return f"{result.stdout}{result.stderr}"

    @property
    def database(self):
        return self.etc / "qnetd" / "nssdb"

    @property
    def node_database(self):
        return self.etc / "qdevice" / "net" / "nssdb"

    def enroll(self):
        self.node_certutil("-i", "-c", "/etc/corosync/qnetd/nssdb/qnetd-cacert.crt")
        self.node_certutil("-r", "-n", CLUSTER)
        result = self.certutil("-s", "-c", f"{NODE_DATABASE}/qdevice-net-node.crq", "-n", CLUSTER)
        assert result.returncode == 0, result.stderr
        output = self.node_certutil("-M", "-c", f"/etc/corosync/qnetd/nssdb/cluster-{CLUSTER}.crt")
        assert "PKCS12 EXPORT SUCCESSFUL" in output


def make_host(directory, program):
    (directory / "qnetd").mkdir(parents=True)
    # An arbitrary owner, so that the tests notice which files inherit it.
    os.chown(directory / "qnetd", uid=12, gid=34)
    return Host(directory, program)


@pytest.fixture(scope="module")
def our_program(tmp_path_factory):
    directory = tmp_path_factory.mktemp("bin")
    subprocess.run(
        [sys.executable, "-m", "thirdvote", "compat", directory],
        check=True,
        capture_output=True,
        timeout=TIMEOUT_S,
    )
    return str(directory / "corosync-qnetd-certutil")


@pytest.fixture
def our_host(tmp_path, our_program):
    return make_host(tmp_path / "ours", our_program)


@pytest.fixture
def stock_host(tmp_path):
    return make_host(tmp_path / "theirs", str(shutil.which("corosync-qnetd-certutil")))


@pytest.fixture(scope="module")
def enrolled(tmp_path_factory, our_program):
    """A host with a node that our tool has enrolled."""
    host = make_host(tmp_path_factory.mktemp("enrolled") / "etc", our_program)
    assert host.certutil("-i").returncode == 0
    host.enroll()
    return host


@pytest.fixture(scope="module")
def server_files(enrolled):
    return stock.extract_server(enrolled.database, None)


def run_normalized(host, *arguments):
    """Run the host's tool. Return its status and output, without NSS's noise and its own path."""

    def normalize(text):
        text = text.replace("> Is this a critical extension [y/N]?", "")
        text = text.replace(host.certutil_program, "PROGRAM")
        return [line for line in text.splitlines() if not NOISE.match(line)]

    result = host.certutil(*arguments)
    return result.returncode, normalize(result.stdout), normalize(result.stderr)


def assert_same_output(our_host, stock_host, *arguments):
    our_result = run_normalized(our_host, *arguments)
    stock_result = run_normalized(stock_host, *arguments)
    assert our_result == stock_result


def file_permissions(directory):
    paths = [directory, *directory.iterdir()]
    return {
        path.name: (oct(path.stat().st_mode), path.stat().st_uid, path.stat().st_gid)
        for path in paths
    }


@pytest.mark.parametrize(
    "arguments",
    [
        # Help, and errors in the options.
        (),
        ("-h",),
        ("-i", "-h"),
        ("-h", "-x"),
        ("-x",),
        ("-i", "-x"),
        ("-c",),
        ("-sn",),
        ("--", "-i"),
        ("word", "-i"),
        ("-",),
        ("-:",),
        ("--help",),
        ("-G",),
        # Signing, with something missing.
        ("-s",),
        ("-s", "-c", "/none", "-n", "a"),
        ("-s", "-c", "/etc/hostname"),
        ("-s", "-c", "/etc/hostname", "-n", "a"),
        ("-i", "-s"),
        ("-s", "-c", "/etc", "-n", "a"),
    ],
    ids=" ".join,
)
def test_output_without_a_database_matches_stock(our_host, stock_host, arguments):
    assert_same_output(our_host, stock_host, *arguments)
    assert not our_host.database.exists()


@pytest.mark.parametrize("options", [("-i",), ("-i", "-G"), ("-iG",), ("-s", "-i")], ids=" ".join)
def test_new_database_matches_stock(our_host, stock_host, options):
    assert_same_output(our_host, stock_host, *options)
    assert file_permissions(our_host.database) == file_permissions(stock_host.database)
    for name in ("serial.txt", "pwdfile.txt", "pkcs11.txt"):
        assert (our_host.database / name).read_bytes() == (stock_host.database / name).read_bytes()

    # Initialize the existing database again.
    assert_same_output(our_host, stock_host, "-i")


def test_existing_directory_and_noise_file_match_stock(our_host, stock_host):
    for host in (our_host, stock_host):
        host.database.mkdir(mode=0o755)
        (host.database / "noise.txt").write_text("noise\n")
    assert_same_output(our_host, stock_host, "-i")
    assert file_permissions(our_host.database) == file_permissions(stock_host.database)


def test_signing_matches_stock(our_host, stock_host):
    for host in (our_host, stock_host):
        host.certutil("-i")
        (host.etc / "node.crq").write_bytes(make_csr(CLUSTER))
    arguments = ("-s", "-c", "/etc/corosync/node.crq", "-n", CLUSTER)
    for _ in range(2):
        assert_same_output(our_host, stock_host, *arguments)
    assert file_permissions(our_host.database) == file_permissions(stock_host.database)
    our_serial = (our_host.database / "serial.txt").read_text()
    stock_serial = (stock_host.database / "serial.txt").read_text()
    assert our_serial == stock_serial


@pytest.mark.parametrize(
    ("content", "name"),
    [(b"garbage", "bad"), (make_csr("other"), CLUSTER), (make_csr("../x"), "../x")],
)
@pytest.mark.differs("T1")
def test_invalid_request_fails_unlike_stock(our_host, stock_host, content, name):
    """The stock tool prints "Certificate stored" and exits with 0 even if signing failed."""
    for host in (our_host, stock_host):
        host.certutil("-i")
        (host.etc / "node.crq").write_bytes(content)
    arguments = ("-s", "-c", "/etc/corosync/node.crq", "-n", name)

    stock_result = stock_host.certutil(*arguments)
    result = our_host.certutil(*arguments)

    assert stock_result.returncode == 0
    assert result.returncode == 1
    assert "stored" not in result.stdout
    assert "hint: " in result.stderr
    assert list(our_host.etc.rglob("*.crt")) == [our_host.database / "qnetd-cacert.crt"]


def test_stock_node_tool_accepts_our_certificate(enrolled):
    listed = enrolled.run("certutil", "-L", "-d", f"sql:{NODE_DATABASE}").stdout
    assert re.search(r"^QNet CA +CT,c,c$", listed, re.MULTILINE)
    assert re.search(r"^Cluster Cert +u,u,u$", listed, re.MULTILINE)


def test_second_node_imports_the_first_nodes_bundle(enrolled, our_host):
    shutil.copy(enrolled.database / "qnetd-cacert.crt", our_host.etc / "ca.crt")
    shutil.copy(enrolled.node_database / "qdevice-net-node.p12", our_host.etc / "node.p12")
    our_host.node_certutil("-i", "-c", "/etc/corosync/ca.crt")
    our_host.node_certutil("-m", "-c", "/etc/corosync/node.p12")
    assert "Cluster Cert" in our_host.run("certutil", "-L", "-d", f"sql:{NODE_DATABASE}").stdout


def test_nss_of_debian_13_reads_our_database(our_host):
    assert our_host.certutil("-i").returncode == 0
    root = shared_root("trixie")
    script = """
        mount --bind "$1" "$2/mnt"
        for name in "QNet CA,L" "QNetd Cert,V"; do
            chroot "$2" certutil -V -n "${name%,*}" -u "${name#*,}" -e -d sql:/mnt || exit
        done
        chroot "$2" certutil -K -d sql:/mnt -f /mnt/pwdfile.txt
    """
    command = [*UNSHARE, "sh", "-c", script, "sh", str(our_host.database), str(root)]

    result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)

    assert result.returncode == 0, result.stderr
    assert result.stdout.count("certificate is valid") == 2
    assert "QNetd Cert" in result.stdout


@pytest.mark.parametrize(("usage", "valid"), [("C", True), ("V", False)], ids=["client", "server"])
def test_cluster_certificate_is_valid_only_for_clients(enrolled, usage, valid):
    """Otherwise a node could impersonate the arbitrator to another cluster."""
    result = enrolled.run(
        "certutil", "-V", "-u", usage, "-e", "-n", "Cluster Cert", "-d", f"sql:{NODE_DATABASE}"
    )
    assert (result.returncode == 0) == valid


def test_stock_tool_signs_with_our_database(our_host):
    our_host.certutil("-i")
    Host(our_host.etc, "corosync-qnetd-certutil").enroll()
    assert (our_host.database / "serial.txt").read_text() == "103\n"


def test_our_tool_signs_with_a_stock_database(stock_host, our_program):
    """Existing nodes are unaffected, and new ones are signed by the same CA."""
    stock_host.certutil("-i")
    stock_host.enroll()
    paths = stock.extract_server(stock_host.database, None)
    authority = x509_utils.read_certificate(paths.ca_certificate, "authority")
    our_host = Host(stock_host.etc, our_program)
    (stock_host.etc / "other.crq").write_bytes(make_csr("other"))

    result = our_host.certutil("-s", "-c", "/etc/corosync/other.crq", "-n", "other")

    assert result.returncode == 0
    for name in (CLUSTER, "other"):
        der = (stock_host.database / f"cluster-{name}.crt").read_bytes()
        assert x509_utils.is_issued_by(x509.load_der_x509_certificate(der), authority)


@pytest.fixture
def server(server_files):
    """The port of a TLS server that greets each client with a valid certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(server_files.server_certificate, server_files.server_key)
    context.load_verify_locations(server_files.ca_certificate)
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    listener = socket.create_server(("127.0.0.1", 0))
    thread = threading.Thread(target=greet_clients, args=(listener, context))
    thread.start()
    yield listener.getsockname()[1]
    listener.shutdown(socket.SHUT_RDWR)
    thread.join(TIMEOUT_S)
    listener.close()


def greet_clients(listener, context):
    while True:
        try:
            connection, _ = listener.accept()
        except OSError:
            return
        try:
            with context.wrap_socket(connection, server_side=True) as stream:
                subject = dict(pair[0] for pair in stream.getpeercert()["subject"])  # type: ignore[index, misc]
                stream.sendall(f"hello {subject['commonName']}\n".encode())
        except OSError:
            continue


def run_nss_client(enrolled, port, name):
    command = ["tstclnt", "-d", f"sql:{enrolled.node_database}", "-n", "Cluster Cert"]
    command += ["-h", "127.0.0.1", "-p", str(port), "-a", name, "-Q"]
    return subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )


def test_nss_accepts_the_stock_server_name(enrolled, server):
    """Nodes request this name, although the space makes it an invalid host name."""
    result = run_nss_client(enrolled, server, "Qnetd Server")
    assert "subject DN: CN=Qnetd Server" in result.stderr
    assert result.returncode == 0


def test_nss_rejects_other_server_names(enrolled, server):
    result = run_nss_client(enrolled, server, "other")
    assert "SSL_ERROR_BAD_CERT_DOMAIN" in result.stderr
    assert result.returncode != 0


@pytest.fixture
def stock_server(enrolled, tmp_path):
    """The port of a stock corosync-qnetd that uses the database created by our tool."""
    port = free_port()
    settings = (
        f"local_socket_file={tmp_path}/socket,lock_file={tmp_path}/lock,"
        f"nss_db_dir={enrolled.database}"
    )
    command = ["corosync-qnetd", "-f", "-l", "127.0.0.1", "-p", str(port)]
    command += ["-s", "req", "-S", settings]
    daemon = subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    try:
        yield port
    finally:
        daemon.terminate()
        daemon.wait(TIMEOUT_S)


def connect_with_retries(port):
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        except ConnectionRefusedError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.02)


def encode_message(message_type, sequence_number, *other_options):
    """Encode a message without our own codec. Each option is a pair of its type and its value."""
    options = [(SEQUENCE_NUMBER_OPTION, struct.pack(">I", sequence_number)), *other_options]
    body = b"".join(struct.pack(">HH", option, len(value)) + value for option, value in options)
    return struct.pack(">HI", message_type, len(body)) + body


def test_stock_server_accepts_our_database_and_clusters(
    enrolled, server_files, stock_server, tmp_path
):
    database = nss_read.read(enrolled.node_database)
    node = next(entry for entry in database.entries if entry.nickname == "Cluster Cert")
    (tmp_path / "node.pem").write_bytes(
        x509_utils.certificate_pem(node.certificate)
        + x509_utils.key_pem(database.keys[node.key_id])
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(server_files.ca_certificate)
    context.load_cert_chain(tmp_path / "node.pem")

    with connect_with_retries(stock_server) as plain:
        plain.sendall(encode_message(PREINIT, 1, (CLUSTER_NAME_OPTION, CLUSTER.encode())))
        assert plain.recv(100).startswith(struct.pack(">H", PREINIT_REPLY))

        plain.sendall(encode_message(STARTTLS, 2))
        with context.wrap_socket(plain) as stream:
            assert stream.getpeercert()["subject"] == ((("commonName", "Qnetd Server"),),)  # type: ignore[index]

            # The server demands INIT, which shows that it has accepted the certificate.
            stream.sendall(encode_message(ECHO_REQUEST, 3))
            init_required = (ERROR_CODE_OPTION, struct.pack(">H", ReplyCode.INIT_REQUIRED))
            assert stream.recv(100) == encode_message(SERVER_ERROR, 3, init_required)
