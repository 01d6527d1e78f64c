"""Tests for importing the CA of corosync-qnetd, and for exporting ours to it."""

import itertools
import shutil
import stat
import subprocess
from datetime import timedelta
from functools import partial

import pytest
from cryptography import x509

from tests.support.crash_injection import run_until_crash
from tests.support.forks import forks
from tests.support.samples.certificate_requests import (
    NOW,
    create_nss_database,
    make_csr,
    needs_nss_tools,
    rsa_key,
)
from thirdvote.certificates import (
    cluster_certificates,
    files,
    inventory,
    nss_read,
    nss_write,
    paths,
    qnetd_migration,
    revocation,
    revocation_list,
    rollover,
    server_certificates,
    signing,
    stock,
    x509_utils,
)
from thirdvote.errors import UserError

pytestmark = pytest.mark.slow

AFTER_CA_EXPIRY = NOW + timedelta(days=4_000)


def _discard_output(text):
    """Ignore a progress message."""


@pytest.fixture
def stock_database(tmp_path):
    """Create a database with two cluster certificates, as our `corosync-qnetd-certutil` does."""
    folder = tmp_path / "nssdb"
    stock.initialize(folder, stock.GROUP_WRITABLE_MODES, _discard_output, NOW)
    for name in ("web", "db"):
        stock.sign(folder, make_csr(name), name, _discard_output, NOW)
    return folder


@pytest.fixture
def data(tmp_path):
    return tmp_path / "data"


def _read_files(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def _read_ca_certificate(source):
    return next(
        entry.certificate for entry in nss_read.read(source).entries if entry.nickname == "QNet CA"
    )


def openssl_verifies(certificate, authority):
    """Verify the certificate with OpenSSL, as the arbitrator does."""
    command = [
        "openssl",
        "verify",
        "-no-CApath",
        "-no-CAstore",
        "-CAfile",
        str(authority),
        str(certificate),
    ]
    return subprocess.run(command, capture_output=True, timeout=60, check=False).returncode == 0


def _assert_import_fails(source, data, match, now=NOW):
    """Check that the import fails and installs no CA. Return the error's hint."""
    with pytest.raises(UserError, match=match) as caught:
        qnetd_migration.import_stock(source, data, now=now)
    assert not (data / "pki" / "ca.crt").exists()
    return str(caught.value.hint)


def test_import_copies_everything_and_leaves_source_intact(stock_database, data):
    before = _read_files(stock_database)
    result = qnetd_migration.import_stock(stock_database, data, now=NOW)
    assert result == qnetd_migration.ImportResult(
        clusters=("db", "web"), created_server_certificate=False, skipped=(), backup=None
    )

    imported_ca = server_certificates.load_authority(data).certificate
    assert imported_ca == _read_ca_certificate(stock_database)
    assert not server_certificates.ensure(data, NOW), "the next start must not create a CA"

    entries = inventory.load(data / "pki")
    assert [(entry.cluster, entry.way, entry.signed_at) for entry in entries] == [
        ("db", "imported", None),
        ("web", "imported", None),
    ]
    assert _read_files(stock_database) == before


@needs_nss_tools
def test_import_accepts_parent_directory_or_database_file(stock_database, data, tmp_path):
    shutil.copytree(stock_database, tmp_path / "qnetd" / "nssdb")
    qnetd_migration.import_stock(tmp_path / "qnetd", data)
    qnetd_migration.import_stock(stock_database / "cert9.db", data, force=True)

    with pytest.raises(UserError, match="no certificate database") as caught:
        qnetd_migration.import_stock(tmp_path / "nothing", data)

    assert "copy /etc/corosync/qnetd/nssdb" in caught.value.hint


@needs_nss_tools
@pytest.mark.parametrize("subdirectory", ["", "nssdb", "qnetd/nssdb", "corosync/qnetd/nssdb"])
def test_imported_stock_rsa_ca_can_sign(tmp_path, data, subdirectory):
    """Containers of corosync-qnetd differ in which directory they persist."""
    (tmp_path / "old" / subdirectory).parent.mkdir(parents=True, exist_ok=True)
    source = create_nss_database(tmp_path / "old" / subdirectory, tmp_path / "noise")
    result = qnetd_migration.import_stock(tmp_path / "old", data)
    assert not result.created_server_certificate

    key_types = {details.key for details in server_certificates.describe_certificates(data)}
    assert key_types == {"RSA 2048"}
    assert not server_certificates.ensure(data)

    certificate = x509.load_der_x509_certificate(
        cluster_certificates.sign(data, make_csr("web"), "web")
    )
    assert x509_utils.is_issued_by(certificate, _read_ca_certificate(source))


@needs_nss_tools
def test_import_adds_missing_basic_constraints(tmp_path, data):
    """`certutil -S -x` omits them without the option -2. NSS trusts such a CA; OpenSSL does not."""
    source = create_nss_database(tmp_path / "nssdb", tmp_path / "noise", constraints=False)
    qnetd_migration.import_stock(source, data)
    before = _read_ca_certificate(source)
    after = server_certificates.load_authority(data).certificate
    assert after.subject == before.subject
    assert after.public_key() == before.public_key()
    # NSS rejects a second certificate with the same serial number.
    assert after.serial_number != before.serial_number

    folder = paths.pki_layout(data)
    assert openssl_verifies(folder.server_certificate, folder.ca_certificate)

    (tmp_path / "old.crt").write_bytes(x509_utils.certificate_pem(before))
    assert not openssl_verifies(folder.server_certificate, tmp_path / "old.crt")

    extracted = stock.extract_server(source, None)
    assert openssl_verifies(extracted.server_certificate, extracted.ca_certificate)
    assert qnetd_migration.import_stock(source, data, force=True).backup is not None


def test_import_creates_missing_server_certificate(stock_database, data, tmp_path):
    database = nss_read.read(stock_database)
    authority = next(entry for entry in database.entries if entry.nickname == "QNet CA")
    bare = tmp_path / "bare"
    bare.mkdir()
    ca_key = database.keys[authority.key_id]
    ca_entry = nss_write.NewEntry("QNet CA", authority.certificate, ca_key, is_ca=True)
    nss_write.write(bare, [ca_entry], bare)

    result = qnetd_migration.import_stock(bare, data, now=NOW)

    assert result.created_server_certificate
    assert not server_certificates.ensure(data, NOW)


def test_import_needs_the_authority_key(stock_database, data, tmp_path):
    """A node's database, for example, has the CA certificate but not its key."""
    entries = nss_read.read(stock_database)
    unrelated_key = signing.new_key()
    other = tmp_path / "other"
    other.mkdir()
    authority = next(entry.certificate for entry in entries.entries if entry.nickname == "QNet CA")
    nss_write.write(
        other, [nss_write.NewEntry("QNet CA", authority, unrelated_key, is_ca=True)], other
    )

    assert "with key4.db" in _assert_import_fails(other, data, "has no 'QNet CA' with its key")


@pytest.mark.parametrize("name", ["cert9.db", "key4.db"])
@pytest.mark.parametrize("length", [0, 50, 5_000])
def test_damaged_database_is_not_imported(stock_database, data, name, length):
    content = (stock_database / name).read_bytes()
    (stock_database / name).write_bytes(content[:length])
    _assert_import_fails(stock_database, data, "cannot be read|with its key")


def test_expired_authority_is_not_imported(stock_database, data):
    _assert_import_fails(stock_database, data, "authority in, .*, expired", now=AFTER_CA_EXPIRY)


def test_import_reports_skipped_certificate_files(stock_database, data, tmp_path):
    (stock_database / "cluster-broken.crt").write_bytes(b"rubbish")
    other = tmp_path / "other"
    stock.initialize(other, stock.GROUP_WRITABLE_MODES, _discard_output, NOW)
    stock.sign(other, make_csr("strange"), "strange", _discard_output, NOW)
    shutil.copy(other / "cluster-strange.crt", stock_database)
    result = qnetd_migration.import_stock(stock_database, data, now=NOW)

    assert result.clusters == ("db", "web")
    assert "broken" in result.skipped[0]
    assert "by another certificate authority" in result.skipped[1]


def test_existing_authority_is_not_replaced(stock_database, data):
    server_certificates.ensure(data, NOW)
    before = _read_files(data / "pki")

    with pytest.raises(UserError, match="already has another certificate authority") as caught:
        qnetd_migration.import_stock(stock_database, data, now=NOW)

    assert "--force" in str(caught.value.hint)
    assert _read_files(data / "pki") == before


def test_force_replaces_the_authority_and_keeps_a_backup(stock_database, data):
    server_certificates.ensure(data, NOW)
    cluster_certificates.sign(data, make_csr("old"), "old", NOW)
    before = _read_files(data / "pki")
    result = qnetd_migration.import_stock(stock_database, data, force=True, now=NOW)
    assert result.backup is not None
    assert _read_files(result.backup) == before

    imported_ca = server_certificates.load_authority(data).certificate
    assert imported_ca == _read_ca_certificate(stock_database)
    assert {entry.cluster for entry in inventory.load(data / "pki")} == {"web", "db"}
    assert stat.S_IMODE((data / "pki" / inventory.FILE).stat().st_mode) == 0o600


@pytest.mark.parametrize("has_existing_ca", [True, False])
def test_failed_import_changes_nothing(stock_database, data, monkeypatch, has_existing_ca):
    if has_existing_ca:
        server_certificates.ensure(data, NOW)
        cluster_certificates.sign(data, make_csr("old"), "old", NOW)
        (data / "pki" / "notes").mkdir()
    before = {path: path.read_bytes() for path in data.rglob("*") if path.is_file()}

    def fail_disk_full(*_):
        raise UserError("the disk is full")

    monkeypatch.setattr(inventory, "add", fail_disk_full)

    with pytest.raises(UserError, match="is full"):
        qnetd_migration.import_stock(stock_database, data, force=True, now=NOW)

    assert {path: path.read_bytes() for path in data.rglob("*") if path.is_file()} == before


@forks
def test_interrupted_import_is_all_or_nothing(stock_database, data, tmp_path):
    server_certificates.ensure(data, NOW)
    imported_ca = _read_ca_certificate(stock_database)
    outcomes = []
    for steps in itertools.count(1):
        copy = shutil.copytree(data, tmp_path / str(steps))
        completed = run_until_crash(
            partial(qnetd_migration.import_stock, stock_database, copy, force=True, now=NOW), steps
        )
        assert not server_certificates.ensure(copy, NOW)
        is_new = server_certificates.load_authority(copy).certificate == imported_ca
        assert {entry.cluster for entry in inventory.load(copy / "pki")} == (
            {"db", "web"} if is_new else set()
        )
        outcomes.append(is_new)
        if completed:
            break

    # Early crashes leave the old CA, and all later ones the imported CA.
    assert [kind for kind, _ in itertools.groupby(outcomes)] == [False, True]


def test_failed_backup_leaves_nothing(data, monkeypatch):
    server_certificates.ensure(data, NOW)
    write = files.write

    def nearly_full(path, *more):
        if path.name == "server.crt":
            raise UserError("the disk is full")
        write(path, *more)

    monkeypatch.setattr(files, "write", nearly_full)

    with pytest.raises(UserError, match="is full"):
        rollover.back_up(paths.pki_layout(data), NOW)

    assert [path.name for path in data.iterdir()] == ["pki"]


def test_second_import_keeps_revocations(stock_database, data):
    qnetd_migration.import_stock(stock_database, data, now=NOW)
    revocation.revoke(data, revocation.resolve_target(data, "web"), "stolen", NOW)
    stock.sign(stock_database, make_csr("later"), "later", _discard_output, NOW)

    result = qnetd_migration.import_stock(stock_database, data, now=NOW)

    assert result.clusters == ("db", "later", "web")
    assert revocation_list.read(data / "pki").is_revoked(1, [b"web"])
    reasons = {entry.cluster: entry.revoked_because for entry in inventory.load(data / "pki")}
    assert reasons == {"db": "", "later": "", "web": "stolen"}


@pytest.mark.parametrize("kind", ["curve", "rsa"])
def test_exported_database_can_be_imported_again(tmp_path, data, kind):
    if kind == "rsa":
        authority = signing.new_authority(rsa_key(), NOW)
        folder = paths.pki_layout(data)
        folder.path.mkdir(parents=True, mode=0o700)
        rollover.write_key(folder.ca_key, authority.key, "key")
        rollover.write_certificates(folder.ca_certificate, [authority.certificate], "certificate")
    server_certificates.ensure(data, NOW)
    exported = tmp_path / "back"
    revoked_count = qnetd_migration.export_stock(data, exported, _discard_output, NOW)
    assert revoked_count == 0
    assert nss_read.exists(exported)

    stock.sign(exported, make_csr("web"), "web", _discard_output, NOW)
    reimported = tmp_path / "again"
    qnetd_migration.import_stock(exported, reimported, now=NOW)
    for name in ("ca.crt", "server.crt"):
        assert (reimported / "pki" / name).read_bytes() == (data / "pki" / name).read_bytes()


def test_export_prevents_serial_number_reuse(stock_database, data, tmp_path):
    qnetd_migration.import_stock(stock_database, data, now=NOW)

    qnetd_migration.export_stock(data, tmp_path / "back", _discard_output, NOW)

    original_serial = int((stock_database / "serial.txt").read_text())
    exported_serial = int((tmp_path / "back" / "serial.txt").read_text())
    assert exported_serial > original_serial + 1_000_000


def test_export_does_not_replace_a_database(stock_database, data):
    server_certificates.ensure(data, NOW)
    with pytest.raises(UserError, match="a certificate database in"):
        qnetd_migration.export_stock(data, stock_database, _discard_output, NOW)


def test_export_is_refused_during_rollover(data, tmp_path):
    server_certificates.ensure(data, NOW)
    rollover.begin(paths.pki_layout(data), NOW)
    with pytest.raises(UserError, match="a new certificate authority is taking over"):
        qnetd_migration.export_stock(data, tmp_path / "back", _discard_output, NOW)


def test_export_counts_revoked_certificates(stock_database, data, tmp_path):
    qnetd_migration.import_stock(stock_database, data, now=NOW)
    (first, _) = inventory.load(data / "pki")
    revocation.revoke(data, revocation.resolve_target(data, first.serial_number), "", NOW)
    assert qnetd_migration.export_stock(data, tmp_path / "back", _discard_output, NOW) == 1


def test_import_accepts_a_file_of_the_database(stock_database, data):
    result = qnetd_migration.import_stock(stock_database / "cert9.db", data, now=NOW)
    assert result.clusters == ("db", "web")


def test_import_from_empty_directory_says_what_to_copy(tmp_path, data):
    hint = _assert_import_fails(tmp_path, data, match="there is no certificate database in")
    assert hint.startswith("copy /etc/corosync/qnetd/nssdb from the host of corosync-qnetd")


def test_import_reads_cluster_certificates_in_pem_format(stock_database, data):
    path = stock_database / "cluster-web.crt"
    path.write_bytes(x509_utils.certificate_pem(x509.load_der_x509_certificate(path.read_bytes())))

    result = qnetd_migration.import_stock(stock_database, data, now=NOW)

    assert result.clusters == ("db", "web")
    assert result.skipped == ()


def test_import_replaces_server_certificate_of_another_ca(tmp_path, data):
    ca = signing.new_authority(signing.new_key(), NOW)
    other_ca = signing.new_authority(signing.new_key(), NOW)
    key = signing.new_key()
    foreign = signing.sign_server_certificate(key.public_key(), other_ca, NOW)
    nss_write.write(tmp_path, stock.build_server_entries(ca, foreign, key), tmp_path)

    result = qnetd_migration.import_stock(tmp_path, data, now=NOW)

    assert result.created_server_certificate
    server = server_certificates.read_server(paths.pki_layout(data))
    assert x509_utils.is_issued_by(server, ca.certificate)
