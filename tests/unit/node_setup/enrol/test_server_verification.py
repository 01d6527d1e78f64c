"""Tests that nodes send requests to their arbitrator, and to no other server.

The enrolment service, the nodes' NSS databases, curl and openssl are real. Each test runs with all
clients: the Python code of `tune` and `remove`, `thirdvote-take-over` and `thirdvote-report`.
"""

import shutil
import ssl
import subprocess
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from functools import partial
from http import HTTPStatus
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.serialization import pkcs12

from tests.e2e.lab.debian import ROOT
from tests.support.fakes.node_scripts import NODE_FILES
from tests.support.ports import free_port
from tests.support.samples.certificate_requests import (
    certutil,
    create_nss_database,
    curve_key,
    make_csr,
    needs_nss_tools,
)
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.servers.enrolment_https import run_https_service
from thirdvote.certificates import (
    cluster_certificates,
    paths,
    qnetd_migration,
    rollover,
    server_certificates,
    signing,
    x509_utils,
)
from thirdvote.common.http.http_connection import SimpleResponse
from thirdvote.enrolment import https_tls
from thirdvote.enrolment.https import HttpsService
from thirdvote.errors import UserError
from thirdvote.node_setup.enrol import authenticated_requests
from thirdvote.node_setup.execution.host import LocalHost

pytestmark = [pytest.mark.slow, needs_nss_tools]

# scripts/test-programs installs it there.
OPENSSL_4 = ROOT / "build/openssl4/bin/openssl"
WITH_OPENSSL_4 = [
    pytest.mark.versions,
    pytest.mark.skipif(not OPENSSL_4.exists(), reason="needs OpenSSL 4"),
]

# Importing the key and exporting it again takes NSS seconds, so this copies the bundle instead.
POST_SCRIPT = r"""
corosync_value() { if [[ $1 == *.host ]]; then echo "$HOST"; else echo 2; fi; }
pk12util() { cp "$NSS_DB/node.p12" "${!#}"; }
started_at=0
ask_arbitrator check
"""

REPORT_SCRIPT = r"""
pk12util() { cp "$NSS_DB/node.p12" "${!#}"; }
ss() { :; }
cd "$NSS_DB"
now=0 pause_s=0 body={} exported_version= facts= ha_starts=
send_report
"""


def post_with_python(database, host, port):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(authenticated_requests, "DATABASE_PATH", str(database))
        patch.setattr(authenticated_requests, "PKCS12_PATH", str(database / "node.p12"))
        credentials = authenticated_requests.read_credentials([LocalHost("n1")])
    authenticated_requests.send_departure(host, port, credentials)


def read_script(name, openssl):
    """Return a script's text. If `openssl` is a path, the script runs that program."""
    text = (NODE_FILES / name).read_text()
    return text.replace(" PATH=", f" PATH={openssl.parent}:") if openssl else text


def post_with_script(database, host, port, openssl=None):
    text = read_script("thirdvote-take-over", openssl).replace('main "$@"', POST_SCRIPT)
    text = text.replace("PORT=5443", f"PORT={port}").replace("tmpdir=/run", f"tmpdir={database}")
    text = text.replace("/etc/corosync/qdevice/net/nssdb", str(database))
    result = subprocess.run(
        ["bash", "-c", f"HOST={host}\n{text}"],
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_S,
        check=False,
    )
    if result.returncode:
        raise UserError(f"status {result.returncode}: {result.stderr}")
    assert result.stderr == ""


def post_with_report(database, host, port, openssl=None):
    text = read_script("thirdvote-report", openssl).partition("\nIFS=. read")[0]
    text = text.replace("PORT=5443", f"PORT={port}")
    text = text.replace("/etc/corosync/qdevice/net/nssdb", str(database))
    script = f"server={host}:5403\n{text}{REPORT_SCRIPT}"
    output = subprocess.check_output(["bash", "-c", script], text=True, timeout=WAIT_TIMEOUT_S)
    if "did not answer, or did not prove" in output:
        raise UserError("the server cannot be reached or verified, so no request was sent")
    assert output == ""


def list_clients(name, post):
    """Return a script as parameters, with the host's OpenSSL and with version 4."""
    with_openssl_4 = partial(post, openssl=OPENSSL_4)
    return [
        pytest.param(post, id=name),
        pytest.param(with_openssl_4, id=f"{name}-openssl4", marks=WITH_OPENSSL_4),
    ]


REPORT_CLIENTS = list_clients("report", post_with_report)
SHELL_CLIENTS = [*list_clients("script", post_with_script), *REPORT_CLIENTS]


@pytest.fixture(params=[pytest.param(post_with_python, id="python"), *SHELL_CLIENTS])
def post(request):
    return request.param


@pytest.fixture
def senders(monkeypatch):
    """Record the cluster that sent each request, or None, instead of handling the request."""
    clusters = []

    async def record(service, scope, body, address):
        clusters.append(await https_tls.authenticate_cluster(service._context.data, scope["tls"]))
        return SimpleResponse(HTTPStatus.OK, "text/plain", b"")

    monkeypatch.setattr(HttpsService, "_route", record)
    return clusters


@pytest.fixture
def serve(senders):
    """Return a function that starts the service for a data directory, and returns its port."""
    with ExitStack() as stack:
        yield lambda *args: stack.enter_context(run_https_service(*args)).port


@pytest.fixture
def data(tmp_path):
    server_certificates.ensure(tmp_path / "data")
    return tmp_path / "data"


def enrol(data, cluster, ca_path=None, now=None):
    """Return the NSS database of a new node. By default, it trusts the current CA."""
    key = curve_key()
    der = cluster_certificates.sign(data, make_csr(cluster, key), cluster, now=now)
    certificate = x509.load_der_x509_certificate(der)
    database = data.with_name(f"node-{cluster}")
    database.mkdir()
    certutil("-N", "-d", database, "--empty-password")
    ca_path = ca_path or paths.pki_layout(data).ca_certificate
    certutil("-A", "-d", database, "-n", "QNet CA", "-t", "CT,c,c", "-i", ca_path)
    (database / "node.p12").write_bytes(
        pkcs12.serialize_key_and_certificates(
            b"Cluster Cert", key, certificate, None, serialization.NoEncryption()
        )
    )
    return database


def replace_server_certificate(data, common_name, valid_from, dns_name=None):
    """Give the server a certificate like those of corosync-qnetd's tool, which name no purpose."""
    pki = paths.pki_layout(data)
    ca = rollover.read_authority(pki)
    builder = x509.CertificateBuilder(
        issuer_name=ca.certificate.subject,
        subject_name=x509.Name.from_rfc4514_string(f"CN={common_name}"),
        public_key=x509_utils.read_key(pki.server_key, "key").public_key(),
        serial_number=1,
        not_valid_before=valid_from.replace(tzinfo=None),
        not_valid_after=valid_from.replace(tzinfo=None) + timedelta(days=2),
    )
    if dns_name:
        names = x509.SubjectAlternativeName([x509.DNSName(dns_name)])
        builder = builder.add_extension(names, critical=False)
    certificate = builder.sign(ca.key, hashes.SHA256())
    pki.server_certificate.write_bytes(x509_utils.certificate_pem(certificate))


@pytest.mark.parametrize(
    ("host", "listen_host"),
    [("127.0.0.1", "127.0.0.1"), ("localhost", "127.0.0.1"), ("::1", "[::1]")],
)
def test_arbitrator_gets_the_request(post, serve, senders, data, host, listen_host):
    port = serve(data, f"{listen_host}:{free_port()}")

    post(enrol(data, "office"), host, port)

    assert senders == ["office"]


def test_nodes_of_all_cas_are_served_in_a_rollover(post, serve, senders, data):
    port = serve(data)
    databases = [enrol(data, "oldest")]
    for cluster in ("older", "new"):
        rollover.begin(paths.pki_layout(data), datetime.now(UTC))
        databases.append(enrol(data, cluster))

    for database in databases:
        post(database, "127.0.0.1", port)

    assert senders == ["oldest", "older", "new"]


@pytest.mark.parametrize("constraints", [True, False], ids=["stock", "no-constraints"])
def test_imported_ca_is_verified(post, serve, senders, tmp_path, constraints):
    source = create_nss_database(tmp_path / "qnetd", tmp_path / "noise", constraints)
    original_ca = tmp_path / "original.crt"
    original_ca.write_text(certutil("-L", "-d", source, "-n", "QNet CA", "-a"))
    data = tmp_path / "data"
    qnetd_migration.import_stock(source, data)
    database = enrol(data, "office", original_ca)
    port = serve(data)

    post(database, "127.0.0.1", port)
    rollover.begin(paths.pki_layout(data), datetime.now(UTC))
    post(database, "127.0.0.1", port)
    # Every arbitrator's first CA has the same name.
    with pytest.raises(UserError, match="no request was sent"):
        post(database, "127.0.0.1", serve(tmp_path / "other"))

    assert senders == ["office", "office"]


@pytest.mark.parametrize("days", [-4_000, 4_000], ids=["expired", "not-yet-valid"])
def test_dates_of_the_server_are_ignored(post, serve, senders, data, days):
    """To the node, this is the same as a clock that is wrong by that much."""
    start = datetime.now(UTC) + timedelta(days=days)
    port = serve(data)
    replace_server_certificate(data, "Qnetd Server", start)

    post(enrol(data, "office"), "127.0.0.1", port)

    assert senders == ["office"]


def test_arbitrator_with_a_slow_clock_accepts_nodes(post, serve, senders, data):
    database = enrol(data, "office", now=datetime.now(UTC) + timedelta(days=30))

    post(database, "127.0.0.1", serve(data))

    assert senders == ["office"]


def test_expired_node_is_not_authenticated(serve, senders, data, monkeypatch):
    database = enrol(data, "office")
    later = datetime.now(UTC) + 2 * signing.VALIDITY
    monkeypatch.setattr(https_tls, "time", SimpleNamespace(time=later.timestamp))

    post_with_python(database, "127.0.0.1", serve(data))

    assert senders == [None]


def test_server_of_another_ca_gets_nothing(post, serve, senders, data, tmp_path, monkeypatch):
    """The server would accept the node, and the host's own trust store has the server's CA."""
    database = enrol(data, "office")
    other = tmp_path / "other"
    shutil.copytree(data, other)
    rollover.begin(paths.pki_layout(other), datetime.now(UTC))
    monkeypatch.setattr(https_tls, "derive_server_name", lambda key: "unused")
    monkeypatch.setenv("SSL_CERT_FILE", str(paths.pki_layout(other).ca_certificate))

    with pytest.raises(UserError, match=r"^(status 3: T|t)he server .* no request was sent"):
        post(database, "127.0.0.1", serve(other))

    assert senders == []


@pytest.mark.parametrize(
    "name",
    ["branch", "Qnetd Server 2", "My Qnetd Server", "x\nCN=Qnetd Server", "x,O=Qnetd Server"],
)
def test_cluster_cannot_pose_as_the_arbitrator(post, serve, senders, data, name):
    """Like one from corosync-qnetd, its certificate has no extension that limits it to clients."""
    port = serve(data)
    replace_server_certificate(data, name, datetime.now(UTC))

    with pytest.raises(UserError, match=r"not for an arbitrator|no request was sent"):
        post(enrol(data, "office"), "127.0.0.1", port)

    assert senders == []


def test_case_of_the_arbitrators_name_is_ignored(post, serve, senders, data):
    port = serve(data)
    replace_server_certificate(data, "qnetd server", datetime.now(UTC))

    post(enrol(data, "office"), "127.0.0.1", port)

    assert senders == ["office"]


@pytest.mark.parametrize("post", SHELL_CLIENTS)
def test_dns_name_overrides_the_common_name(post, serve, senders, data):
    """The arbitrator would take this certificate for that of the cluster "branch"."""
    port = serve(data)
    replace_server_certificate(data, "Qnetd Server", datetime.now(UTC), dns_name="branch")

    with pytest.raises(UserError, match="no request was sent"):
        post(enrol(data, "office"), "127.0.0.1", port)

    assert senders == []


def load_server_context(data, extra_certificate=b""):
    """Return a TLS context with the server's certificate, followed by another in PEM."""
    pki = paths.pki_layout(data)
    chain = data / "chain.pem"
    chain.write_bytes(pki.server_certificate.read_bytes() + extra_certificate)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(chain, pki.server_key)
    return context


def build_quoting_certificate(pem):
    """Return a certificate whose name contains another one, with line breaks and without."""
    # OpenSSL's PEM reader takes each 254 characters of a long line for a line of their own.
    width = 254
    padded = "".join(line.ljust(width) for line in pem.splitlines())
    # s_client starts the line with ` 1 s:O=`. Older versions add two spaces, and quote the comma.
    first_filler = "," * (width - len(" 1 s:O="))
    second_filler = "x" * (width - 3)
    text = f"{first_filler}{padded}{second_filler}{padded}\n{pem}"
    name = x509.Name([x509.NameAttribute(x509.NameOID.ORGANIZATION_NAME, text)])
    key = curve_key()
    now = datetime.now(UTC).replace(tzinfo=None)
    certificate = x509.CertificateBuilder(
        issuer_name=name,
        subject_name=name,
        public_key=key.public_key(),
        serial_number=1,
        not_valid_before=now,
        not_valid_after=now,
    ).sign(key, hashes.SHA256())
    return x509_utils.certificate_pem(certificate)


def test_certificate_inside_a_name_is_ignored(post, serve, senders, data, monkeypatch):
    """A server can add any certificate to its chain, and s_client prints its name."""
    quoted = paths.pki_layout(data).server_certificate.read_text()
    replace_server_certificate(data, "branch", datetime.now(UTC))
    context = load_server_context(data, build_quoting_certificate(quoted))
    monkeypatch.setattr(https_tls, "_create_context", lambda *args: context)

    with pytest.raises(UserError, match=r"not for an arbitrator|no request was sent"):
        post(enrol(data, "office"), "127.0.0.1", serve(data))

    assert senders == []


@pytest.mark.parametrize("post", SHELL_CLIENTS)
@pytest.mark.parametrize("has_same_ca", [True, False], ids=["cluster", "foreign"])
def test_server_that_changes_gets_nothing(post, serve, senders, data, monkeypatch, has_same_ca):
    """A script verifies the server in one connection, and sends its request in the next."""
    other = data.with_name("other")
    server_certificates.ensure(other)
    if has_same_ca:
        key = paths.pki_layout(other).server_key.read_bytes()
        shutil.copytree(data, other, dirs_exist_ok=True)
        paths.pki_layout(other).server_key.write_bytes(key)
        replace_server_certificate(other, "branch", datetime.now(UTC))
    genuine = load_server_context(data)
    contexts = [load_server_context(other), genuine]

    def select_context(connection, name, _):
        # The takeover first looks for an address that answers, without a server name.
        if name is not None:
            connection.context = contexts.pop()

    genuine.sni_callback = select_context
    monkeypatch.setattr(https_tls, "_create_context", lambda *args: genuine)

    with pytest.raises(UserError, match=r"no request was sent|status 3: curl: \(90\)"):
        post(enrol(data, "office"), "127.0.0.1", serve(data))

    assert (contexts, senders) == ([], [])


def test_report_leaves_no_event_on_the_arbitrator(senders, data):
    """The connection that only verifies the server is no bad request."""
    with run_https_service(data) as server:
        post_with_report(enrol(data, "office"), "127.0.0.1", server.port)

    assert (senders, server.events) == (["office"], [])


def test_closed_port_is_no_answer(post, data):
    with pytest.raises(UserError, match=r"cannot be reached|status 2: curl: \(7\)"):
        post(enrol(data, "office"), "127.0.0.1", free_port())
