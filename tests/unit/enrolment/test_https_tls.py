"""Tests for loading the HTTPS endpoint's certificate."""

import os

import pytest

from thirdvote.certificates import paths, server_certificates
from thirdvote.enrolment.https_tls import TlsContextLoader
from thirdvote.errors import UserError


@pytest.fixture
def key_path(tmp_path):
    server_certificates.ensure(tmp_path)
    return paths.pki_layout(tmp_path).server_key


def test_context_is_reloaded_only_after_a_change(tmp_path, key_path):
    loader = TlsContextLoader(tmp_path)
    first = loader.load()
    assert loader.load() is first

    os.utime(key_path, (0, 0))
    assert loader.load() is not first


def test_context_stays_in_use_if_the_key_is_lost(tmp_path, key_path):
    loader = TlsContextLoader(tmp_path)
    first = loader.load()

    key_path.unlink()

    assert loader.load() is first


def test_unusable_key_fails_the_first_load(tmp_path, key_path):
    key_path.write_text("not a key")

    with pytest.raises(UserError, match="the server certificate cannot be used"):
        TlsContextLoader(tmp_path).load()
