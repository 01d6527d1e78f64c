"""Tests for `TokenStore`, whose tokens are valid only as long as their CA."""

import json
import os
import threading
import time
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.samples.certificate_requests import make_csr
from thirdvote.certificates import (
    cluster_certificates,
    files,
    paths,
    rollover,
    server_certificates,
)
from thirdvote.certificates.token_store import TokenStore
from thirdvote.certificates.tokens import MAX_ACTIVE_TOKENS
from thirdvote.core.portable.join_url import Token
from thirdvote.core.settings import TOKENS_FILE
from thirdvote.errors import UserError

TOKEN = Token(number=bytes(8), secret=bytes(16), fingerprint=bytes(32))
TTL_S = 3_600


@pytest.fixture
def data(tmp_path):
    server_certificates.ensure(tmp_path)
    return tmp_path


def store_with_token(data):
    store = TokenStore(data)
    store.save(store.current.with_new([(TOKEN, "office")], time.time(), TTL_S))
    return store


def replace_authority(data):
    rollover.begin(paths.pki_layout(data), datetime.now(UTC))


def count_open_tokens(data):
    """Return how many valid tokens a new process would read from the file."""
    store = TokenStore(data)
    return len(store.current.list_active(time.time()))


def test_tokens_of_replaced_ca_are_not_loaded(data):
    store_with_token(data)
    assert count_open_tokens(data) == 1
    replace_authority(data)
    assert count_open_tokens(data) == 0


@pytest.mark.parametrize(
    "change",
    [Path.unlink, lambda path: path.write_text(""), lambda path: os.truncate(path, 100)],
    ids=["deleted", "emptied", "truncated"],
)
def test_losing_token_file_revokes_tokens(data, change):
    """This also applies in the process that created them."""
    store = store_with_token(data)
    change(data / TOKENS_FILE)
    with pytest.raises(UserError, match="was revoked"):
        store.current.check(TOKEN, "office", time.time())

    assert count_open_tokens(data) == 0


def test_own_write_is_not_mistaken_for_external_change(data, monkeypatch):
    """Otherwise, a thread that reads while a token is being used would revoke that token."""
    store = store_with_token(data)
    (token,) = store.current.issued
    real_write = files.write
    seen_by_reader = []
    reader = threading.Thread(target=lambda: seen_by_reader.append(store.current))

    def write_then_read_in_thread(*arguments):
        real_write(*arguments)
        reader.start()
        reader.join(timeout=0.2)  # The reader may be waiting for this write to finish.

    monkeypatch.setattr(files, "write", write_then_read_in_thread)
    store.save(store.current.with_use(token, time.time(), "192.0.2.1"))
    reader.join()

    (token_list,) = seen_by_reader
    assert token_list.issued[0].until == token.until


def test_older_file_revokes_new_tokens_and_revives_none(data):
    store = store_with_token(data)
    backup = (data / TOKENS_FILE).read_bytes()
    (old_token,) = store.current.issued
    new_token = Token(number=bytes([1] * 8), secret=bytes(16), fingerprint=bytes(32))
    token_list = store.current.with_use(old_token, time.time(), "")
    store.save(token_list.with_new([(new_token, "lab")], time.time(), TTL_S))

    (data / TOKENS_FILE).write_bytes(backup)

    assert store.current.list_active(time.time()) == []


def test_store_rejects_new_tokens_after_ca_change(data):
    store = store_with_token(data)
    replace_authority(data)
    with pytest.raises(UserError, match="authority was replaced"):
        store.save(store.current.with_new([(TOKEN, "lab")], time.time(), TTL_S))


@pytest.mark.slow
def test_largest_token_file_round_trips(data):
    store = TokenStore(data)
    longest_name = "é" * 32
    longest_fields = {
        "taken_by": longest_name,
        "signed": 20,
        "used": time.time(),
        "used_by": f"[{'2001:' * 7}2001]:65535",
        "receipt_sha256": "0" * 64,
        "serial_number": "0" * 40,
    }
    new = [
        (Token(number.to_bytes(8), bytes(16), bytes(32)), longest_name)
        for number in range(MAX_ACTIVE_TOKENS)
    ]
    unused = store.current.with_new(new, time.time(), TTL_S).issued
    used = tuple(replace(issued, **longest_fields) for issued in unused)

    store.save(replace(store.current, issued=used))

    assert count_open_tokens(data) == MAX_ACTIVE_TOKENS


def test_token_file_of_earlier_version_is_read(data):
    store_with_token(data)
    fields = json.loads((data / TOKENS_FILE).read_bytes())
    (data / TOKENS_FILE).write_text(json.dumps({"tokens": fields["tokens"]}))
    assert count_open_tokens(data) == 1


def test_signing_with_outdated_ca_fingerprint_fails(data):
    fingerprint = server_certificates.read_ca_fingerprint(data)
    assert cluster_certificates.sign(data, make_csr("office"), "office", ca_fingerprint=fingerprint)

    replace_authority(data)
    with pytest.raises(UserError, match="authority was replaced"):
        cluster_certificates.sign(data, make_csr("lab"), "lab", ca_fingerprint=fingerprint)


def test_revocation_by_another_process_is_noticed(data):
    store = store_with_token(data)
    TokenStore(data).revoke_all()
    with pytest.raises(UserError, match="was revoked"):
        store.current.check(TOKEN, "office", time.time())


def test_revoking_all_on_full_disk_deletes_the_file(data, monkeypatch):
    store = store_with_token(data)
    monkeypatch.setattr(files, "write", Mock(side_effect=UserError("the disk is full")))

    store.revoke_all()

    assert store.current.list_active(time.time()) == []
    assert count_open_tokens(data) == 0


def test_revocation_on_full_disk_is_written_later(data, monkeypatch):
    store = store_with_token(data)
    with monkeypatch.context() as disk:
        disk.setattr(files, "write", Mock(side_effect=ZeroDivisionError))
        with pytest.raises(ZeroDivisionError):
            store.save_restriction(store.current.with_revoked(store.current.issued))
    assert count_open_tokens(data) == 1
    assert store.current.list_active(time.time()) == []

    store.save_restriction(store.current)
    assert count_open_tokens(data) == 0


def test_token_that_expires_during_use_stays_expired(data):
    """The window ends between the check and the signing."""
    store = store_with_token(data)
    (issued,) = store.current.issued
    ended = store.current.with_expired([issued.number], issued.made + 1)
    signed = ended.with_use(issued, issued.made + 2, "192.0.2.1").with_certificate(
        issued, "office", "4f", "00" * 32
    )
    with pytest.raises(UserError, match="expired"):
        signed.check(TOKEN, "office", issued.made + 3)


def test_origin_is_stored_outside_the_entries(data):
    store = store_with_token(data)
    plain = json.loads((data / TOKENS_FILE).read_bytes())["tokens"][0]
    other = Token(number=b"12345678", secret=bytes(16), fingerprint=bytes(32))
    store.save(store.current.with_new([(other, "web")], time.time(), TTL_S, from_dashboard=True))

    assert [token.from_dashboard for token in TokenStore(data).current.issued] == [False, True]
    # The last release rejects the whole file if an entry has an unknown field.
    assert json.loads((data / TOKENS_FILE).read_bytes())["tokens"][1].keys() == plain.keys()
