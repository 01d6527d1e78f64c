"""Tests for `TokenList`, the immutable record of the tokens that were issued."""

import hashlib
import json

import pytest

from thirdvote.certificates import tokens
from thirdvote.certificates.tokens import (
    MAX_ACTIVE_TOKENS,
    MAX_STORED_TOKENS,
    RETENTION_S,
    InvalidTokenError,
    TokenList,
)
from thirdvote.core.portable.join_url import Token
from thirdvote.errors import UserError

# 2027-01-15 08:00 UTC
NOW = 1_800_000_000.0
TTL_S = 3_600
NODE_ADDRESS = "192.0.2.1:4000"


def make_token(number=1, secret=1):
    return Token(number.to_bytes(8, "big"), secret.to_bytes(16, "big"), bytes(32))


def list_with_one_token(replaces=False):
    return TokenList().with_new([(make_token(), "office")], NOW, TTL_S, replaces)


def test_token_is_valid_for_its_cluster_until_expiry():
    issued = list_with_one_token(replaces=True).check(make_token(), "office", NOW + TTL_S - 1)
    assert issued.cluster == "office"
    assert issued.until == NOW + TTL_S
    assert issued.replace is True


@pytest.mark.parametrize(
    ("presented", "cluster", "after_s", "message"),
    [
        (make_token(number=2), "office", 0, "does not know"),
        (make_token(secret=2), "office", 0, "does not know"),
        (make_token(), "Office", 0, "is for the cluster 'office'"),
        (make_token(), "office", TTL_S, "expired at 2027-01-15 09:00 UTC"),
    ],
    ids=["unknown number", "wrong secret", "other cluster", "expired"],
)
def test_rejected_token_error_gives_reason(presented, cluster, after_s, message):
    with pytest.raises(InvalidTokenError, match=message) as caught:
        list_with_one_token().check(presented, cluster, NOW + after_s)
    assert "thirdvote enroll" in (caught.value.hint or "")


def test_token_from_the_future_is_invalid():
    """The token was created while the clock was wrong, so its age is unknown."""
    tolerance_s = 300
    token_list = list_with_one_token()
    assert token_list.check(make_token(), "office", NOW - tolerance_s + 1)

    too_early = NOW - tolerance_s - 1
    with pytest.raises(
        InvalidTokenError, match="was made at 2027-01-15 08:00 UTC, by a clock that was wrong"
    ):
        token_list.check(make_token(), "office", too_early)
    assert token_list.list_active(too_early) == []


def test_wrong_secret_reveals_nothing():
    """The error is the same for a valid, an expired and a spent token."""
    unused = list_with_one_token()
    (issued,) = unused.issued
    spent = unused.with_use(issued, NOW, "x")

    for token_list, now in ((unused, NOW), (unused, NOW + 9_999), (spent, NOW)):
        with pytest.raises(InvalidTokenError, match="does not know"):
            token_list.check(make_token(secret=2), "another", now)


def test_reused_token_reports_that_cluster_has_joined():
    """The cluster's certificate reserves the name, so a new token must replace it."""
    token_list = list_with_one_token()
    issued = token_list.issued[0]
    token_list = (
        token_list.with_use(issued, NOW, NODE_ADDRESS)
        .with_certificate(issued, "office", "4f", "00")
        .with_use_final(issued)
    )
    with pytest.raises(
        InvalidTokenError, match=r"was used at .*, and the cluster 'office' has joined with it"
    ) as caught:
        token_list.check(make_token(), "office", NOW)
    assert caught.value.hint.endswith("thirdvote enroll token office --replace")

    with pytest.raises(InvalidTokenError, match=r"was used at .* from 192.0.2.1:4000$"):
        token_list.check(make_token(), "branch", NOW)


def test_tokens_of_the_first_release_are_read():
    """The file has an unused token, a completed one, and one that awaits the node's response."""
    unused = {
        "number": make_token(number=1).number.hex(),
        "secret_sha256": hashlib.sha256(make_token(number=1).secret).hexdigest(),
        "cluster": "office",
        "made": NOW,
        "until": NOW + TTL_S,
        "replace": True,
        "used": None,
        "used_by": None,
        "receipt_sha256": None,
        "serial_number": None,
    }
    completed = unused | {
        "number": make_token(number=2).number.hex(),
        "used": NOW,
        "used_by": NODE_ADDRESS,
        "serial_number": "4f",
    }
    signed = completed | {"number": make_token(number=3).number.hex(), "receipt_sha256": "00" * 32}
    token_list = tokens.parse_token_file(json.dumps({"tokens": [unused, completed, signed]}))
    assert token_list.check(make_token(number=1), "office", NOW).replace

    with pytest.raises(InvalidTokenError, match="was used at 2027-01-15 08:00 UTC from 192"):
        token_list.check(make_token(number=2), "office", NOW)
    assert token_list.check(make_token(number=3), "office", NOW).serial_number == "4f"
    assert tokens.parse_token_file(token_list.to_text()) == token_list


def test_unnamed_token_is_bound_to_first_cluster():
    token_list = TokenList().with_new([(make_token(), None)], NOW, TTL_S)
    issued = token_list.check(make_token(), "web", NOW)
    assert token_list.check(make_token(), "db", NOW) == issued

    token_list = token_list.with_use(issued, NOW, NODE_ADDRESS).with_certificate(
        issued, "web", "4f", "00" * 32
    )
    assert token_list.check(make_token(), "web", NOW).owner == "web"

    with pytest.raises(InvalidTokenError, match="was taken by the cluster 'web'") as caught:
        token_list.check(make_token(), "db", NOW)
    assert (
        caught.value.hint == "join there, or make one for this cluster: thirdvote enroll token db"
    )


def test_reused_token_is_locked_until_signing_finishes():
    """Otherwise, two concurrent setups would get two valid certificates."""
    token = make_token()
    token_list = list_with_one_token()
    issued = token_list.check(token, "office", NOW)
    token_list = token_list.with_use(issued, NOW, NODE_ADDRESS)
    token_list = token_list.with_certificate(issued, "office", "4f", tokens.hash_receipt("first"))

    # A second request has begun, and its certificate is not signed yet.
    issued = token_list.check(token, "office", NOW)
    token_list = token_list.with_use(issued, NOW, "192.0.2.1:4001")

    with pytest.raises(InvalidTokenError, match="was used at"):
        token_list.check(token, "office", NOW)
    with pytest.raises(InvalidTokenError, match="no certificate that could be given back"):
        token_list.verify_receipt(token, "office", "first")


@pytest.mark.parametrize(
    "text",
    [
        "",
        "{}",
        "[]",
        "null",
        '{"tokens": 1}',
        '{"tokens": [1]}',
        '{"tokens": [{}]}',
        '{"tokens": [{"number": 1}]}',
    ],
)
def test_corrupt_token_file_is_an_error(text):
    with pytest.raises(UserError, match="damaged"):
        tokens.parse_token_file(text)


@pytest.mark.parametrize("ttl_s", [0, 9, 7 * 86_400 + 1, float("nan"), float("inf"), -1])
def test_lifetime_is_limited(ttl_s):
    with pytest.raises(UserError, match="a window or token cannot be valid for"):
        tokens.validate_ttl(ttl_s)


def issue_tokens(token_list, numbers, now, ttl_s, cluster="office"):
    """Return `token_list` with a new token for each number."""
    return token_list.with_new([(make_token(number), cluster) for number in numbers], now, ttl_s)


def test_old_tokens_are_forgotten():
    later = NOW + TTL_S + RETENTION_S

    token_list = issue_tokens(list_with_one_token(), [2], now=later, ttl_s=60)

    assert [issued.number for issued in token_list.issued] == [make_token(number=2).number.hex()]


def test_open_tokens_are_limited():
    full = issue_tokens(TokenList(), range(MAX_ACTIVE_TOKENS), now=NOW, ttl_s=TTL_S)

    with pytest.raises(UserError, match="tokens can be open"):
        issue_tokens(full, [9_999], now=NOW, ttl_s=TTL_S)

    after_expiry = issue_tokens(full, [9_999], now=NOW + TTL_S, ttl_s=TTL_S)
    assert len(after_expiry.issued) == MAX_ACTIVE_TOKENS + 1


def test_expired_tokens_are_evicted_first():
    batch_size = 1_000
    token_list = issue_tokens(TokenList(), [0], now=NOW, ttl_s=86_400, cluster="kept")

    # Each batch has expired when the next one is issued.
    for first in range(1, 2 * MAX_STORED_TOKENS, batch_size):
        numbers = range(first, first + batch_size)
        token_list = issue_tokens(token_list, numbers, now=NOW + first, ttl_s=60)

    assert len(token_list.issued) == MAX_STORED_TOKENS
    assert [issued.cluster for issued in token_list.list_active(NOW + 20_000)] == ["kept"]
