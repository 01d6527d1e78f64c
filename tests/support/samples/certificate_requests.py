"""Keys, certificate requests, NSS databases and a fake arbitrator for certificate tests."""

import json
import shutil
import socketserver
import subprocess
import threading
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import cache

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import NameOID

from tests.support.samples.clusters import build_cluster, build_node
from thirdvote.certificates.inventory import IssuedCertificate
from thirdvote.core.portable.json_encoding import to_json

NOW = datetime(2026, 11, 24, 12, tzinfo=UTC)


needs_nss_tools = pytest.mark.skipif(
    shutil.which("certutil") is None, reason="needs NSS' certutil (Debian: libnss3-tools)"
)


@cache
def rsa_key(bits=2_048, exponent=65_537):
    """Return an RSA key. It is cached, because generating one is slow."""
    return rsa.generate_private_key(exponent, bits)


def curve_key(curve=None):
    """Return a new elliptic curve key, by default on P-256."""
    return ec.generate_private_key(curve or ec.SECP256R1())


def parse_pem_certificates(pem):
    """Return all certificates in PEM data, in order."""
    end = b"-----END CERTIFICATE-----"
    return [x509.load_pem_x509_certificate(block + end) for block in pem.split(end)[:-1]]


def make_x509_name(name):
    """Return an X.509 name that consists of this common name."""
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def make_csr(name, key=None, extension=None):
    """Return a certificate request as DER. `name` is a common name or an `x509.Name`."""
    subject = make_x509_name(name) if isinstance(name, str) else name
    builder = x509.CertificateSigningRequestBuilder().subject_name(subject)
    if extension is not None:
        builder = builder.add_extension(extension, critical=False)
    key = key or curve_key()
    algorithm = None if isinstance(key, ed25519.Ed25519PrivateKey) else hashes.SHA256()
    return builder.sign(key, algorithm).public_bytes(serialization.Encoding.DER)


def certutil(*arguments, text=""):
    """Run NSS's certutil with `text` as its stdin, and return its stdout."""
    command = ["certutil", *map(str, arguments)]
    return subprocess.run(
        command, input=text, capture_output=True, text=True, check=True, timeout=60
    ).stdout


def create_nss_database(directory, noise_file, constraints=True):
    """Create an NSS database with certutil, as corosync-qnetd-certutil does.

    It has RSA keys, a self-signed CA, and a server certificate without extensions. Without
    `constraints`, the CA certificate lacks the extension that marks it as a CA.
    """
    directory.mkdir()
    noise_file.write_bytes(b"0123456789abcdef" * 4)
    certutil("-N", "-d", f"sql:{directory}", "--empty-password")
    validity_and_hash = ("-v", 1200, "-Z", "SHA256")
    files = ("-d", f"sql:{directory}", "-z", noise_file)

    ca = ("-n", "QNet CA", "-s", "CN=QNet CA", "-x", "-t", "CT,,", "-m", 101)
    extensions = ("-2",) if constraints else ()
    # The replies to the prompts of -2: it is a CA, the path length is 0, the extension is critical.
    certutil("-S", *ca, *validity_and_hash, *extensions, *files, text="y\n0\ny\n")

    server = ("-n", "QNetd Cert", "-s", "CN=Qnetd Server", "-c", "QNet CA", "-t", ",,", "-m", 102)
    certutil("-S", *server, *validity_and_hash, *files)
    return directory


def make_issued_certificate(serial_number="67", cluster="web", until=NOW + timedelta(days=3_653)):
    """Return the inventory entry of an issued certificate."""
    return IssuedCertificate(
        serial_number=serial_number,
        authority="QNet CA",
        cluster=cluster,
        subject=f"CN={cluster}",
        fingerprint_sha256="AA:BB",
        way="cli",
        asked_by="192.0.2.1",
        signed_at=NOW,
        valid_from=NOW - timedelta(days=1),
        valid_until=until,
    )


# A certificate that a connected node has presented, as the control socket reports it.
PRESENTED_CERTIFICATE = {
    "cluster": "web",
    "node": 1,
    "address": "192.0.2.1:1",
    "serial_number": "67",
    "subject": "web",
    "authority": "QNet CA",
    "fingerprint_sha256": "AA:BB",
    "valid_from": "2026-11-23T00:00:00+00:00",
    "valid_until": "2036-11-23T00:00:00+00:00",
    "seconds_left": 1,
}


@contextmanager
def fake_arbitrator_socket(path, *responses):
    """Serve a fake control socket that sends these responses in order.

    Yield the list of the commands that it receives.
    """
    commands: list[str] = []
    remaining = list(responses)

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            for line in self.rfile:
                commands.append(json.loads(line)["command"])
                self.wfile.write(json.dumps(remaining.pop(0)).encode() + b"\n")

    with socketserver.ThreadingUnixStreamServer(str(path), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield commands
        finally:
            server.shutdown()
            thread.join()


# The snapshot of a cluster that is quorate only through the arbitrator's vote.
CLUSTER_NEEDING_VOTE = to_json(build_cluster(build_node(1, members=[1]), name="web"))
