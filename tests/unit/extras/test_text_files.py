"""Every reader of a file that users write rejects other encodings than UTF-8."""

import io
from types import SimpleNamespace

import pytest

from tests.support.servers.dashboard import create_dashboard
from thirdvote.certificates import qnetd_migration, server_certificates
from thirdvote.cli import backup, ca, secret_url, settings
from thirdvote.common.children.dashboard_settings import DashboardSettings
from thirdvote.core.settings import Settings
from thirdvote.core.settings.etcd_url import parse_etcd_url
from thirdvote.dashboard.access.credentials import Credentials
from thirdvote.dashboard.access.saved_urls import read_saved
from thirdvote.dashboard.notify.targets.parsing import load_targets
from thirdvote.dashboard.web.certificate import TlsContextLoader
from thirdvote.errors import UserError
from thirdvote.extras.group import encryption, etcd
from thirdvote.extras.mqtt import publisher
from thirdvote.extras.ssh import service

SECRET = "correct horse battery für"


def etcd_files(query):
    return etcd._CredentialFiles(parse_etcd_url(f"etcds://{query}"))


PASSWORD_READERS = {
    "passphrase": backup._read_new_passphrase,
    "dashboard password": lambda path: Credentials(path.parent, str(path)).check_password("x"),
    "enrolment password": lambda path: service._read_configured_password(
        SimpleNamespace(settings=Settings(enroll_password_file=str(path)))
    ),
    "etcd password": lambda path: etcd_files(f"me@127.0.0.1?password-file={path}").password(),
    "mqtt password": lambda path: publisher.MqttPublisher(
        create_dashboard(path.parent, mqtt="mqtt://127.0.0.1", mqtt_password_file=str(path)).context
    ),
}
READERS = PASSWORD_READERS | {
    "settings": lambda path: settings.load({"config": str(path)}),
    "notify": lambda path: load_targets(Settings("", notify_file=str(path))),
    "saved URLs": lambda path: read_saved(Settings(str(path.parent)), path.name),
    "join URL": lambda path: secret_url.read_url(str(path)),
    "request": lambda path: ca._read_request(str(path)),
    "dashboard TLS": lambda path: TlsContextLoader(
        DashboardSettings(dashboard_certificate=str(path))
    ),
    "etcd CA": lambda path: etcd_files(f"127.0.0.1?ca={path}").context(),
    "etcd key": lambda path: etcd_files(f"127.0.0.1?cert=/dev/null&key={path}").context(),
    "mqtt CA": lambda path: publisher._create_tls_context(str(path)),
    "group key": encryption.load_cipher,
    "stock certificate": qnetd_migration._read_der_or_pem,
}


@pytest.mark.parametrize("encoding", ["utf-16", "latin-1"])
@pytest.mark.parametrize("reader", READERS)
def test_other_encoding_is_rejected(tmp_path, reader, encoding):
    path = tmp_path / "file"
    path.write_text(SECRET, encoding=encoding)

    with pytest.raises(UserError, match=f"{path},? is not UTF-8") as caught:
        READERS[reader](path)
    assert caught.value.hint.startswith("save it as UTF-8")
    assert "horse" not in str(caught.value)


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("reader", PASSWORD_READERS)
def test_utf16_without_a_mark_is_not_a_password(tmp_path, reader, encoding):
    path = tmp_path / "secret"
    path.write_text("correct horse battery", encoding=encoding)

    with pytest.raises(UserError, match=f"{path} (contains control|must have a password)"):
        PASSWORD_READERS[reader](path)


@pytest.mark.parametrize("name", ["revoked", "ca.crt", "server.crt", "server.key"])
def test_pki_file_in_utf16_is_left_alone(tmp_path, name):
    server_certificates.ensure(tmp_path)
    path = tmp_path / "pki" / name
    content = "cluster - büro\n".encode("utf-16")
    path.write_bytes(content)

    with pytest.raises(UserError, match=f"{path}, is not UTF-8"):
        server_certificates.ensure(tmp_path)
    assert path.read_bytes() == content


@pytest.mark.parametrize("name", ["revoked", "ca.crt", "server.crt", "server.key"])
def test_stray_bytes_in_a_pki_file_do_not_prevent_a_start(tmp_path, name):
    """In PEM, they are a comment. A revocation list is repaired, and keeps its valid lines."""
    server_certificates.ensure(tmp_path)
    (tmp_path / "pki" / "revoked").write_text("cluster - web\n")
    path = tmp_path / "pki" / name
    path.write_bytes(b"M\xfcller\n" + path.read_bytes())

    server_certificates.ensure(tmp_path)

    assert "cluster - web" in (tmp_path / "pki" / "revoked").read_text(errors="replace")


@pytest.mark.parametrize("read", [ca._read_request, secret_url.read_url])
def test_standard_input_in_utf16_is_rejected(read, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(SECRET.encode("utf-16"))))

    with pytest.raises(UserError, match="standard input is not UTF-8"):
        read("-")
