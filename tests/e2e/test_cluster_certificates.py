"""Tests for node certificates, using the stock tool, NSS and openssl in a private /etc/corosync."""

import os
import shutil
import socket
import subprocess
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.e2e.lab.quick_nss import QUICK_NSS_SCRIPT
from tests.support.rights import needs_mount
from thirdvote.certificates import signing, x509_utils
from thirdvote.node_setup.execution.host import CommandResult
from thirdvote.node_setup.nodes import certificates, journal

PROGRAMS = ("corosync-qdevice-net-certutil", "certutil", "pk12util", "openssl", "unshare")
missing = [program for program in PROGRAMS if shutil.which(program) is None]

pytestmark = [
    pytest.mark.slow,
    needs_mount,
    pytest.mark.skipif(bool(missing), reason=f"not installed: {', '.join(missing)}"),
]

NAME = r"Büro/B\xfcro"
PRIVATE_MOUNT_SCRIPT = f"""set -e
mount --bind "$1" /etc/corosync
mount -t tmpfs tmpfs /run
{QUICK_NSS_SCRIPT}
shift
exec "$@"
"""


class PrivateHost:
    """Implements `Host` of `node_setup` with real commands and a private /etc/corosync."""

    def __init__(self, etc, path=None):
        etc.mkdir()
        self.name = etc.name
        self._etc = etc
        self._path = path or os.environ["PATH"]

    def run(self, *command, data=b"", timeout_s=120):
        private = ["unshare", "--mount", "--propagation", "private"]
        private += ["sh", "-c", PRIVATE_MOUNT_SCRIPT, "sh", str(self._etc), *command]
        # Standard input is a socket, as it is over SSH.
        sender, stdin = socket.socketpair()
        with sender, stdin:
            sender.sendall(data)
            sender.shutdown(socket.SHUT_WR)
            result = subprocess.run(
                private,
                stdin=stdin,
                capture_output=True,
                timeout=timeout_s,
                check=False,
                env={"PATH": self._path},
            )
        return CommandResult(result.returncode, result.stdout, result.stderr.decode())


@pytest.fixture(scope="module")
def authority():
    return signing.new_authority(signing.new_key(), datetime.now(UTC))


def install(host, authority):
    """Install a new certificate. Return the bundle for other nodes, and PEM certificate and key."""
    certificates.back_up(host)
    certificates.create_database(host, x509_utils.certificate_pem(authority.certificate).decode())
    request = signing.validate_request(certificates.create_request(host, NAME), NAME)
    signed = signing.sign_cluster_certificate(
        signing.extract_public_key(request), NAME, authority, datetime.now(UTC)
    )
    certificate = x509_utils.certificate_pem(signed).decode()
    bundle = certificates.install_certificate(host, certificate)
    return bundle, certificate, certificates.export_key(host)


def read_credentials(host):
    """Return the stock daemon's certificate, its key listing in NSS, and our daemon's key."""
    database = f"sql:{certificates.DATABASE_PATH}"
    certificate = host.run("certutil", "-L", "-d", database, "-n", certificates.NICKNAME, "-a")
    key_listing = host.run("certutil", "-K", "-d", database)
    key_file = certificates.read_file(host, certificates.KEY_PATH)
    return certificate.stdout, key_listing.stdout, key_file


def test_undoing_a_replacement_restores_the_old_key(tmp_path, authority):
    host = PrivateHost(tmp_path / "n1")
    install(host, authority)
    journal.end_run(host)
    before = read_credentials(host)

    install(host, authority)
    assert set(before).isdisjoint(read_credentials(host))

    certificates.restore(host)
    assert read_credentials(host) == before


def test_second_node_gets_the_same_key(tmp_path, authority):
    first = PrivateHost(tmp_path / "n1")
    second = PrivateHost(tmp_path / "n2")
    bundle, certificate, key = install(first, authority)
    certificates.create_database(second, x509_utils.certificate_pem(authority.certificate).decode())

    certificates.install_bundle(second, bundle, certificate, key)

    assert read_credentials(first) == read_credentials(second)


def test_key_is_generated_by_openssl(tmp_path, authority):
    """The stock tool would take several seconds."""
    host = PrivateHost(tmp_path / "n1")
    certificates.create_database(host, x509_utils.certificate_pem(authority.certificate).decode())

    certificates.create_request(host, NAME)

    key = certificates.read_file(host, certificates.KEY_PATH) or b""
    assert key.startswith(b"-----BEGIN PRIVATE KEY-----")


def test_install_works_without_openssl(tmp_path, authority):
    bin_directory = tmp_path / "bin"
    bin_directory.mkdir()
    programs = {
        path.name for directory in ("/usr/sbin", "/usr/bin") for path in Path(directory).iterdir()
    }
    for name in programs - {"openssl"}:
        (bin_directory / name).symlink_to(shutil.which(name, path="/usr/sbin:/usr/bin") or "/none")
    host = PrivateHost(tmp_path / "n1", str(bin_directory))

    bundle, certificate, key = install(host, authority)

    assert key is None
    assert bundle
    installed_certificate, _, _ = read_credentials(host)
    assert installed_certificate.split() == certificate.encode().split()
