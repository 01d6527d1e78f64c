"""Tests for detecting changes to the certificate files, and for preloading them."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from thirdvote.arbitrator import certificates
from thirdvote.arbitrator.certificate_watch import LoadedCertificates
from thirdvote.arbitrator.certificates import CertificatePreloader, read_file_state
from thirdvote.certificates import inventory, paths, revocation_list
from thirdvote.core.settings import Settings
from thirdvote.errors import UserError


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
