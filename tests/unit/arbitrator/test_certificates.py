"""Tests for detecting changes to the certificate files, and for preloading them."""

import errno
import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.samples.certificate_requests import make_csr
from thirdvote.arbitrator import certificates
from thirdvote.arbitrator.certificate_watch import LoadedCertificates
from thirdvote.arbitrator.certificates import CertificatePreloader, read_file_state
from thirdvote.certificates import (
    cluster_certificates,
    inventory,
    paths,
    revocation_list,
    rollover,
    server_certificates,
    signing,
    x509_utils,
)
from thirdvote.core.settings import Settings
from thirdvote.errors import UserError

# A certificate that was signed at this time has expired.
LONG_AGO = datetime.now(UTC) - signing.VALIDITY - timedelta(days=2)


def test_file_state_tracks_corrupt_revocation_list(tmp_path):
    corrupt_file = tmp_path / "pki" / revocation_list.CORRUPT_FILE
    corrupt_file.parent.mkdir()
    corrupt_file.write_text("damaged")
    before = read_file_state(tmp_path)
    corrupt_file.unlink()
    assert read_file_state(tmp_path) != before


@pytest.mark.parametrize(
    "lose", [Path.unlink, lambda path: path.write_bytes(b"")], ids=["deleted", "emptied"]
)
def test_file_state_tracks_inventory_loss_but_not_edits(tmp_path, lose):
    path = tmp_path / "pki" / inventory.FILE
    path.parent.mkdir()
    path.write_text("one")
    before = read_file_state(tmp_path)
    path.write_text("two certificates")
    assert read_file_state(tmp_path) == before

    lose(path)
    assert read_file_state(tmp_path) != before


def test_reload_explains_an_inaccessible_ca(tmp_path):
    # A name that is too long fails even for root, like a directory on a failed disk.
    settings = Settings(str(tmp_path / ("x" * 300)))
    with pytest.raises(UserError):
        certificates.reload(settings, Mock())


@pytest.fixture
def loads(tmp_path, monkeypatch):
    """Create a CA file and fake the loader. Return a list with one entry per load."""
    ca_path = paths.pki_layout(tmp_path).ca_certificate
    ca_path.parent.mkdir()
    ca_path.write_text("one")
    calls = []

    def fake_load(settings):
        calls.append(settings)
        return LoadedCertificates(file_state=read_file_state(Path(settings.data)))

    monkeypatch.setattr(certificates, "load", fake_load)
    return calls


def test_preloaded_certificates_are_reused(tmp_path, loads):
    """An elected arbitrator loads them while it waits to become the leader."""
    preloader = CertificatePreloader(Settings(data=str(tmp_path)))
    preloader.start()
    preloader.finish()
    assert len(loads) == 1


def test_preloader_reloads_changed_certificates(tmp_path, loads):
    preloader = CertificatePreloader(Settings(data=str(tmp_path)))
    preloader.start()
    preloader._loading.result()  # Wait for the first load.
    paths.pki_layout(tmp_path).ca_certificate.write_text("another")

    loaded = preloader.finish()

    assert loaded.file_state == read_file_state(tmp_path)
    assert len(loads) == 2


def test_preloader_does_not_create_a_ca(tmp_path, loads):
    """Only the leader may create one."""
    paths.pki_layout(tmp_path).ca_certificate.unlink()
    preloader = CertificatePreloader(Settings(data=str(tmp_path)))
    preloader.start()
    assert preloader._loading is None
    preloader.finish()
    assert len(loads) == 1


def test_preloader_leaves_a_failing_disk_to_the_load(tmp_path, loads, monkeypatch):
    preloader = CertificatePreloader(Settings(data=str(tmp_path)))
    with monkeypatch.context() as patch:
        patch.setattr(Path, "stat", Mock(side_effect=OSError(errno.EIO, "Input/output error")))
        preloader.start()
    preloader.finish()
    assert len(loads) == 1


@pytest.fixture
def pki(tmp_path):
    """Create a CA that has signed for the clusters "office" and "stolen"."""
    server_certificates.ensure(tmp_path)
    for cluster in ("office", "stolen"):
        cluster_certificates.sign(tmp_path, make_csr(cluster), cluster)
    return paths.pki_layout(tmp_path)


def load_unchecked(pki):
    return certificates.load_unchecked(Settings(data=str(pki.path.parent)))


def revoke_in_inventory(pki):
    (_, stolen) = inventory.load(pki.path)
    inventory.revoke(pki.path, [stolen.serial_number], datetime.now(UTC), "stolen")


def expire_server_certificate(pki):
    key = x509_utils.read_key(pki.server_key, "key")
    # A certificate expires no later than its issuer, so sign with an expired copy of the CA.
    expired_ca = signing.new_authority(rollover.read_authority(pki).key, LONG_AGO)
    signed_at = datetime.now(UTC) - timedelta(days=3)
    certificate = signing.sign_server_certificate(key.public_key(), expired_ca, signed_at)
    rollover.write_certificates(pki.server_certificate, [certificate], "server")


def expire_ca(pki):
    expired_ca = signing.new_authority(rollover.read_authority(pki).key, LONG_AGO)
    rollover.write_certificates(pki.ca_certificate, [expired_ca.certificate], "authority")


def test_intact_files_are_loaded_without_the_helper(pki):
    (pki.path / "@eaDir").mkdir()
    revoke_in_inventory(pki)
    # This adds the revocation to the list.
    server_certificates.ensure(pki.path.parent)

    loaded = load_unchecked(pki)

    assert not loaded.is_checked
    assert loaded.revocations.certificates
    assert list(loaded.credentials.last_use_by_cluster) == ["office"]


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda pki: shutil.rmtree(pki.path), id="first start"),
        pytest.param(lambda pki: pki.server_certificate.unlink(), id="missing"),
        pytest.param(expire_server_certificate, id="expired"),
        pytest.param(expire_ca, id="CA expired"),
        pytest.param(revoke_in_inventory, id="list lost"),
        pytest.param(lambda pki: (pki.path / "revoked").write_text("?"), id="list corrupt"),
        pytest.param(
            lambda pki: (pki.path / "revoked.spare").write_text("cluster - stolen"),
            id="list outdated",
        ),
        pytest.param(lambda pki: (pki.path / inventory.FILE).unlink(), id="inventory lost"),
        pytest.param(lambda pki: rollover.begin(pki, datetime.now(UTC)), id="rollover"),
    ],
)
def test_doubtful_files_go_through_the_helper_first(pki, change):
    change(pki)
    assert load_unchecked(pki) is None
