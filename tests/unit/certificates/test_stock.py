"""Tests for the NSS database of corosync-qnetd, which we create and use in its place."""

import shutil
import stat
from datetime import timedelta

import pytest
from cryptography import x509

from tests.support.samples.certificate_requests import (
    NOW,
    certutil,
    create_nss_database,
    make_csr,
    make_x509_name,
    needs_nss_tools,
    rsa_key,
)
from thirdvote.certificates import files, nss_read, stock, x509_utils
from thirdvote.certificates.paths import extracted_server_paths
from thirdvote.errors import UserError


def _discard_output(text):
    """Ignore a progress message."""


@pytest.fixture
def messages():
    return []


@pytest.fixture
def folder(tmp_path, messages):
    """A database that thirdvote has created."""
    stock.initialize(tmp_path / "db", stock.GROUP_WRITABLE_MODES, messages.append, NOW)
    return tmp_path / "db"


@pytest.fixture(scope="module")
def certutil_template(tmp_path_factory):
    folder = tmp_path_factory.mktemp("nss")
    return create_nss_database(folder / "db", folder / "noise")


@pytest.fixture
def certutil_database(certutil_template, tmp_path):
    """A private copy of a database that NSS's own certutil has created."""
    return shutil.copytree(certutil_template, tmp_path / "made_by_nss")


def _read_certificate(path):
    return x509.load_der_x509_certificate(path.read_bytes())


def _assert_valid_server_files(paths):
    certificate = x509_utils.read_certificate(paths.server_certificate, "server")
    assert certificate.subject == make_x509_name("Qnetd Server")
    assert x509_utils.is_key_pair(certificate, x509_utils.read_key(paths.server_key, "key"))
    ca_certificate = x509_utils.read_certificate(paths.ca_certificate, "authority")
    assert x509_utils.is_issued_by(certificate, ca_certificate)
    assert stat.S_IMODE(paths.server_key.stat().st_mode) == 0o600


@pytest.fixture
def read_only_folder(folder, monkeypatch):
    monkeypatch.setattr(files, "is_writable", lambda path: path != folder)
    return folder


def test_initialize_can_be_repeated_after_crash(tmp_path, monkeypatch):
    folder = tmp_path / "db"

    class Crash(BaseException):
        pass

    def crash(source, target):
        if target.name == "cert9.db":
            raise Crash
        move(source, target)

    move = files.move
    monkeypatch.setattr(files, "move", crash)
    with pytest.raises(Crash):
        stock.initialize(folder, stock.GROUP_WRITABLE_MODES, _discard_output, NOW)
    assert not nss_read.exists(folder)

    monkeypatch.setattr(files, "move", move)
    stock.initialize(folder, stock.GROUP_WRITABLE_MODES, _discard_output, NOW)
    assert len(nss_read.read(folder).keys) == 2

    stock.sign(folder, make_csr("lab"), "lab", _discard_output, NOW)


def test_request_is_signed_where_pvecm_fetches_it(folder, messages):
    messages.clear()
    stock.sign(folder, make_csr("lab", rsa_key()), "lab", messages.append, NOW)
    path = folder / "cluster-lab.crt"
    assert messages == ["Signing cluster certificate", f"Certificate stored in {path}"]
    assert stat.S_IMODE(path.stat().st_mode) == 0o640
    assert _read_certificate(path).subject == make_x509_name("lab")

    authority = next(
        entry for entry in nss_read.read(folder).entries if entry.nickname == "QNet CA"
    )
    assert x509_utils.is_issued_by(_read_certificate(path), authority.certificate)


def test_server_files_are_extracted_next_to_database(folder, tmp_path):
    extracted = stock.extract_server(folder, tmp_path / "run", now=NOW)
    assert extracted == extracted_server_paths(folder)
    _assert_valid_server_files(extracted)
    assert not (tmp_path / "run").exists()


def test_extracted_files_change_only_with_database(folder, tmp_path):
    first = stock.extract_server(folder, None, now=NOW)
    inode = first.server_key.stat().st_ino
    assert stock.extract_server(folder, None, now=NOW) == first
    assert first.server_key.stat().st_ino == inode

    stock.initialize(tmp_path / "other", stock.GROUP_WRITABLE_MODES, _discard_output, NOW)
    for name in ("cert9.db", "key4.db"):
        shutil.copy(tmp_path / "other" / name, folder / name)
    stock.extract_server(folder, None, now=NOW)
    assert first.server_key.stat().st_ino != inode
    _assert_valid_server_files(first)


def test_read_only_database_is_extracted_elsewhere(read_only_folder, tmp_path):
    extracted = stock.extract_server(read_only_folder, tmp_path / "run", now=NOW)
    assert extracted == extracted_server_paths(tmp_path / "run" / "pki")
    assert stat.S_IMODE(extracted.server_key.parent.stat().st_mode) == 0o700
    _assert_valid_server_files(extracted)
    assert not extracted_server_paths(read_only_folder).server_key.exists()


@needs_nss_tools
def test_database_without_a_trusted_authority_is_an_error(certutil_database):
    certutil("-M", "-n", "QNet CA", "-t", ",,", "-d", f"sql:{certutil_database}")
    with pytest.raises(UserError, match="trusts no certificate authority") as caught:
        stock.extract_server(certutil_database, None, now=NOW)
    assert "certutil -M" in str(caught.value.hint)


@needs_nss_tools
def test_certificate_can_have_another_nickname(certutil_database):
    certutil("--rename", "-n", "QNetd Cert", "--new-n", "Mine", "-d", f"sql:{certutil_database}")
    with pytest.raises(UserError, match="has no 'QNetd Cert' with its key"):
        stock.extract_server(certutil_database, None, now=NOW)
    _assert_valid_server_files(stock.extract_server(certutil_database, None, "Mine", now=NOW))


def test_expired_server_certificate_is_an_error(folder):
    with pytest.raises(UserError, match="expired on 2036-11-24"):
        stock.extract_server(folder, None, now=NOW + timedelta(days=4000))
