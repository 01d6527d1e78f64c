"""Tests for the worker process that handles certificates on the arbitrator's behalf."""

import subprocess
import sys
from datetime import UTC, datetime, timedelta
from math import inf

import pytest

from tests.support.samples.certificate_requests import (
    PRESENTED_CERTIFICATE,
    fake_arbitrator_socket,
    make_csr,
)
from thirdvote.certificates import (
    cluster_certificates,
    inventory,
    paths,
    rollover,
    server_certificates,
    signing,
    stock,
    worker_client,
    x509_utils,
)
from thirdvote.certificates.paths import extracted_server_paths, server_paths
from thirdvote.errors import UserError

pytestmark = pytest.mark.slow


def test_worker_creates_certificates_once(tmp_path):
    first = worker_client.prepare_data(tmp_path)
    assert first == worker_client.ServerCredentials(
        server_paths(tmp_path),
        created=True,
        certificate_details=first.certificate_details,
        is_ca_unused=True,
        key_pin=first.key_pin,
    )
    assert first.key_pin
    assert first.certificate_details.keys() == {"authority", "server"}

    second = worker_client.prepare_data(tmp_path)
    assert second == worker_client.ServerCredentials(
        first.paths,
        created=False,
        certificate_details=first.certificate_details,
        is_ca_unused=True,
        key_pin=first.key_pin,
    )


def test_worker_error_keeps_its_hint(tmp_path):
    key = worker_client.prepare_data(tmp_path).paths.server_key
    key.unlink()
    with pytest.raises(UserError, match="is missing") as caught:
        worker_client.prepare_data(tmp_path)
    assert str(caught.value.hint).startswith("restore it")


def test_worker_reads_a_stock_database(tmp_path):
    with pytest.raises(UserError, match="there is no certificate database in"):
        worker_client.prepare_stock(tmp_path / "db", tmp_path)
    stock.initialize(tmp_path / "db", stock.GROUP_WRITABLE_MODES, lambda text: None)
    credentials = worker_client.prepare_stock(tmp_path / "db", tmp_path)
    assert credentials.paths == extracted_server_paths(tmp_path / "db")


def test_worker_ignores_modules_in_the_working_directory(tmp_path, monkeypatch):
    (tmp_path / "json.py").write_text("raise RuntimeError('somebody else wrote this')\n")
    monkeypatch.chdir(tmp_path)
    assert worker_client.prepare_data(tmp_path / "data").created


def test_arbitrator_loads_no_cryptography():
    """The arbitrator's memory holds neither the CA key nor code that could use it."""
    program = (
        "import sys; from thirdvote.certificates import paths, revocation_list, "
        "worker_client\nsys.exit('cryptography' in sys.modules)"
    )
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


def test_worker_reports_a_renewed_certificate(tmp_path):
    server_certificates.ensure(tmp_path)
    folder = paths.pki_layout(tmp_path)
    authority = server_certificates.load_authority(tmp_path)
    issued_at = datetime.now(UTC) - timedelta(days=800)
    # A certificate cannot outlive its CA, so the server's will expire in 30 days.
    expires_at = issued_at + timedelta(days=830)
    expiring_ca = signing.new_authority(authority.key, expires_at - signing.VALIDITY)
    key = x509_utils.read_key(folder.server_key, "key")
    rollover.write_certificates(
        folder.server_certificate,
        [signing.sign_server_certificate(key.public_key(), expiring_ca, issued_at)],
        "server",
    )
    credentials = worker_client.prepare_data(tmp_path)

    assert credentials.created is False
    assert credentials.renewed is True
    assert credentials.warnings == ()
    assert worker_client.prepare_data(tmp_path).renewed is False


def test_worker_reports_previous_cas_during_rollover(tmp_path):
    server_certificates.ensure(tmp_path)
    cluster_certificates.sign(tmp_path, make_csr("web"), "web")
    first = worker_client.prepare_data(tmp_path)
    assert first.previous_cas is None
    assert first.was_replaced is False
    assert first.last_use_by_cluster == {"web": -inf}

    rollover.begin(paths.pki_layout(tmp_path), datetime.now(UTC))
    cluster_certificates.sign(tmp_path, make_csr("db"), "db")
    credentials = worker_client.prepare_data(tmp_path)
    assert credentials.certificate_details.keys() == {
        "authority",
        "server",
        "old_authority",
        "old_server",
    }
    (web,) = (
        entry.fingerprint_sha256
        for entry in inventory.load(tmp_path / "pki")
        if entry.cluster == "web"
    )
    assert credentials.previous_cas.accepted_fingerprints == [web]
    assert credentials.previous_cas.newest_ca_by_cluster == {"web": 1, "db": 0}
    assert credentials.previous_cas.current_ca_name == "QNet CA 2"
    assert not credentials.stranded_clusters

    # Finishing locks out "web", which has only a certificate of the old CA.
    rollover.finish(paths.pki_layout(tmp_path))
    later = worker_client.prepare_data(tmp_path)
    assert later.stranded_clusters == {"web"}
    assert later.was_replaced is True


def test_worker_records_certificates_in_use(tmp_path):
    server_certificates.ensure(tmp_path)
    with fake_arbitrator_socket(
        tmp_path / "s", {"ok": True, "certificates": [PRESENTED_CERTIFICATE]}
    ):
        worker_client.record_uses(tmp_path, tmp_path / "s")
    assert [entry.last_used_by for entry in inventory.load(tmp_path / "pki")] == ["1"]

    # A missing control socket is not an error.
    worker_client.record_uses(tmp_path, tmp_path / "nobody")
