"""Tests for the requests with which a cluster reports its departure or its timeouts.

The arbitrator accepts them only from the cluster itself.
"""

import socket
import ssl
import subprocess
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from tests.support.ports import free_port
from tests.support.samples.certificate_requests import (
    certutil,
    curve_key,
    make_csr,
    needs_nss_tools,
)
from tests.support.samples.clusters import build_cluster
from tests.support.samples.tls_material import Authority, make_authority
from tests.support.servers.enrolment_https import run_https_service
from thirdvote.api.codec import from_json
from thirdvote.api.shapes import ClusterTimes
from thirdvote.certificates import (
    cluster_certificates,
    paths,
    revocation_list,
    rollover,
    x509_utils,
)
from thirdvote.cli.renew import find_clusters_needing_old_ca
from thirdvote.control_client import ControlClient
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.core.portable.outlook import Outlook
from thirdvote.core.portable.reported_timeouts import ReportedTimeouts
from thirdvote.enrolment.name_conflicts import describe_name_holder
from thirdvote.errors import UserError
from thirdvote.node_setup.enrol import authenticated_requests
from thirdvote.node_setup.enrol.authenticated_requests import Credentials
from thirdvote.node_setup.execution.host import LocalHost


@pytest.fixture
def enrolment_server(tmp_path):
    with run_https_service(tmp_path) as running:
        yield running


def issue_identity(enrolment_server, cluster="office"):
    """Return a certificate and its key as PEM, signed by the server's CA but not recorded."""
    directory = paths.pki_layout(enrolment_server.data)
    key = serialization.load_pem_private_key(directory.ca_key.read_bytes(), password=None)
    certificate = x509.load_pem_x509_certificate(directory.ca_certificate.read_bytes())
    return Authority(enrolment_server.data, key, certificate).issue(cluster).read_bytes()


def build_credentials(enrolment_server, identity):
    """Return the credentials of a node that trusts the server's oldest CA."""
    path = rollover.list_trusted_ca_paths(paths.pki_layout(enrolment_server.data))[-1]
    ca = x509.load_pem_x509_certificate(path.read_bytes())
    return Credentials(identity, x509_utils.certificate_der(ca), x509_utils.public_key_der(ca))


def send_departure(enrolment_server, identity, host="127.0.0.1", port=None):
    credentials = build_credentials(enrolment_server, identity)
    authenticated_requests.send_departure(host, port or enrolment_server.port, credentials)


def send_timeout_report(enrolment_server, identity, times):
    port = enrolment_server.port
    credentials = build_credentials(enrolment_server, identity)
    timeouts = from_json(ReportedTimeouts, times)
    return authenticated_requests.send_timeout_report("127.0.0.1", port, credentials, timeouts)


def removal_events(enrolment_server):
    return [
        (event["cluster"], event["level"])
        for event in enrolment_server.events
        if event["event"] == "removed"
    ]


def test_departure_releases_and_revokes_cluster(enrolment_server, monkeypatch):
    """The nodes are released, the cluster is no longer expected, and its name is free.

    The name becomes free because the cluster's certificates are revoked.
    """
    requests = []

    def fake_request(client, request):
        requests.append((request["command"], request.get("cluster")))
        return {"ended": 0, "nodes": [], "snapshot": {"clusters": []}}

    monkeypatch.setattr(ControlClient, "request", fake_request)
    cluster_certificates.sign(enrolment_server.data, make_csr("office"), "office")
    valid_identity = issue_identity(enrolment_server)
    send_departure(enrolment_server, valid_identity)
    assert requests[:3] == [("snapshot", "office"), ("release", "office"), ("tell-times", "office")]
    assert removal_events(enrolment_server) == [("office", "info")]
    data = enrolment_server.data
    assert describe_name_holder(data, data / "control.sock", "office") == ""
    with pytest.raises(UserError, match="status 403"):
        send_departure(enrolment_server, valid_identity)


CONTRADICTED = ClusterTimes(
    token_ms=5000,
    timeout_ms=2000,
    sync_timeout_ms=30000,
    wait_for_all=False,
    contradicting_settings=("token = 10000", "\x1b[2J"),
)


def test_cluster_reports_its_timeouts(enrolment_server, monkeypatch, tmp_path):
    requests = []
    cluster = build_cluster(times=CONTRADICTED)

    def fake_request(client, request):
        if request["command"] == "snapshot":
            return {"snapshot": {"clusters": [to_json(cluster)]}}
        requests.append(request)
        return {}

    monkeypatch.setattr(ControlClient, "request", fake_request)
    times = {"token": 5000, "timeout": 2000, "sync_timeout": 30000, "wait_for_all": False}
    feedback = send_timeout_report(enrolment_server, issue_identity(enrolment_server), times)
    # Anything but a setting is dropped from the response.
    assert feedback == (["token = 10000"], Outlook(failover_s=cluster.bounds.after_failure_s))
    assert requests == [{"command": "tell-times", "cluster": "office", "times": times}]
    foreign_identity = make_authority(tmp_path / "other").issue("office").read_bytes()
    with pytest.raises(UserError):
        send_timeout_report(enrolment_server, foreign_identity, times)
    assert len(requests) == 1


def test_departure_requires_valid_certificate(enrolment_server, tmp_path):
    foreign_identity = make_authority(tmp_path / "other").issue("office").read_bytes()
    revoked = issue_identity(enrolment_server, "branch")
    serial_number = x509.load_pem_x509_certificate(revoked).serial_number
    directory = paths.pki_layout(enrolment_server.data).path
    (directory / revocation_list.FILE).write_text(
        f"serial {serial_number:x} 2099-01-01 branch: stolen\n"
    )
    for identity in (foreign_identity, revoked, b"", b"rubbish"):
        with pytest.raises(UserError):
            send_departure(enrolment_server, identity)

    assert removal_events(enrolment_server) == []


def test_cluster_can_leave_during_ca_rollover(enrolment_server):
    """A certificate of the old CA is accepted, unless it was signed later with the stolen key."""
    directory = paths.pki_layout(enrolment_server.data)
    key = curve_key()
    certificate = cluster_certificates.sign(
        enrolment_server.data, make_csr("office", key), "office"
    )
    valid_identity = ssl.DER_cert_to_PEM_cert(certificate).encode() + x509_utils.key_pem(key)
    forged = issue_identity(enrolment_server)
    rollover.begin(directory, datetime.now(UTC))
    with pytest.raises(UserError, match="status 403"):
        send_departure(enrolment_server, forged)

    send_departure(enrolment_server, valid_identity)
    assert removal_events(enrolment_server) == [("office", "info")]

    data = enrolment_server.data
    assert find_clusters_needing_old_ca(data, data / "control.sock") == {}


def test_unreachable_arbitrator_error_names_address(enrolment_server):
    port = free_port()
    with pytest.raises(UserError, match=f"127.0.0.1:{port} cannot be reached .connection refused"):
        send_departure(enrolment_server, issue_identity(enrolment_server), port=port)


def test_dns_failure_is_reported(enrolment_server, monkeypatch):
    def fail_lookup(*_, **__):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", fail_lookup)
    with pytest.raises(
        UserError, match=r"finds no address for witness\.home\.lan .name or service not known.$"
    ):
        send_departure(enrolment_server, issue_identity(enrolment_server), "witness.home.lan")


def test_unreadable_certificate_error_has_the_reason(tmp_path, monkeypatch):
    monkeypatch.setattr(authenticated_requests, "PKCS12_PATH", str(tmp_path / "missing.p12"))
    with pytest.raises(UserError, match=r"n1: .*missing\.p12: No such file"):
        authenticated_requests.read_credentials([LocalHost("n1")])


@needs_nss_tools
def test_legacy_pkcs12_file_can_be_read(tmp_path, monkeypatch):
    """Old versions of NSS encrypted it with RC2."""
    authority = make_authority(tmp_path)
    pem = authority.issue("office")
    certutil("-N", "-d", tmp_path, "--empty-password")
    certutil("-A", "-d", tmp_path, "-n", "QNet CA", "-t", "CT,c,c", "-i", authority.path)
    monkeypatch.setattr(authenticated_requests, "DATABASE_PATH", str(tmp_path))
    bundle = tmp_path / "old.p12"
    legacy_options = (
        "-legacy",
        "-certpbe",
        "PBE-SHA1-RC2-40",
        "-keypbe",
        "PBE-SHA1-3DES",
        "-passout",
        "pass:",
    )
    result = subprocess.run(
        ["openssl", "pkcs12", "-export", "-in", pem, "-out", bundle, *legacy_options],
        capture_output=True,
        check=False,
    )
    if result.returncode:
        pytest.skip("this OpenSSL cannot write such a file")
    monkeypatch.setattr(authenticated_requests, "PKCS12_PATH", str(bundle))
    identity_pem = authenticated_requests.read_credentials([LocalHost("n1")]).certificate_and_key

    original = x509.load_pem_x509_certificate(pem.read_bytes())
    assert x509.load_pem_x509_certificate(identity_pem).subject == original.subject
    key_pem = identity_pem[identity_pem.index(b"-----BEGIN PRIVATE") :]
    assert serialization.load_pem_private_key(key_pem, password=None)
