"""Tests for the etcd credential files named in the `ledger` setting."""

import ssl

import pytest

from tests.support.samples.tls_material import make_authority
from thirdvote.core.settings.etcd_url import parse_etcd_url
from thirdvote.errors import UserError
from thirdvote.extras.group.etcd import _CredentialFiles


def test_replaced_files_are_reloaded(tmp_path):
    authority = make_authority(tmp_path / "ca")
    password = tmp_path / "password"
    client = authority.issue("arbiter")
    password.write_bytes(b"\xef\xbb\xbffirst\r\n")  # as a Windows editor saves it
    url = (
        f"etcds://me@127.0.0.1?ca={authority.path}&cert={client}&key={client}&"
        f"password-file={password}"
    )
    files = _CredentialFiles(parse_etcd_url(url))

    first_context = files.context()
    assert files.password() == "first"
    assert files.context() is first_context

    password.write_text("second")
    client.write_bytes(make_authority(tmp_path / "new").issue("arbiter").read_bytes())
    assert files.password() == "second"
    assert files.context() is not first_context

    client.unlink()
    with pytest.raises(
        UserError, match=r"cannot use .*arbiter.pem, which the setting ledger names"
    ):
        files.context()


def test_password_file_accepts_utf8_but_not_latin1(tmp_path):
    file = tmp_path / "password"
    files = _CredentialFiles(parse_etcd_url(f"etcd://me@127.0.0.1?password-file={file}"))

    file.write_text("größer\r\n", encoding="utf-8-sig", newline="")
    assert files.password() == "größer"

    file.write_text("größer\n", encoding="latin-1")
    with pytest.raises(UserError, match="password is not UTF-8 in line 1"):
        files.password()


def test_ca_without_key_usage_is_accepted(tmp_path):
    """`openssl req -x509` creates such a CA, which Python 3.13+ rejects by default."""
    authority = make_authority(tmp_path)
    context = _CredentialFiles(parse_etcd_url(f"etcds://127.0.0.1?ca={authority.path}")).context()
    assert not context.verify_flags & ssl.VERIFY_X509_STRICT
