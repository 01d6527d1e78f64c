"""Tests for parsing join URLs and their tokens."""

import pytest

from thirdvote.core.portable import join_url
from thirdvote.core.portable.join_url import JoinUrl, Token
from thirdvote.errors import UserError

TOKEN = Token(bytes(range(8)), bytes(range(16)), bytes(range(32)))


@pytest.mark.parametrize(
    "host", ["arbitrator", "arbitrator.example.org", "10.0.0.9", "fd00::9", "fe80::1%eth0"]
)
def test_url_round_trip(host):
    url = JoinUrl(host, 5443, TOKEN)
    assert join_url.parse(url.text) == url
    assert join_url.parse(f" {url.text}/\n") == url

    program_url = url.text.replace(":5443/", ":5443/join/")
    assert join_url.parse(program_url) == url


def test_url_pasted_from_email_is_accepted():
    url = JoinUrl("fd00::9", 5443, TOKEN)
    quoted_and_wrapped = f'<"{url.text[:60]}\r\n  {url.text[60:]}">'
    assert join_url.parse(quoted_and_wrapped) == url


def test_ipv6_address_needs_brackets():
    url = JoinUrl("fd00::9", 5443, TOKEN)
    with pytest.raises(UserError, match="without brackets") as excinfo:
        join_url.parse(url.text.replace("[", "").replace("]", ""))
    assert "https://[2001:db8::9]" in excinfo.value.hint


def test_url_without_token_cannot_join():
    with pytest.raises(UserError, match="not a token"):
        join_url.parse("https://arbitrator:5443/join")


def test_port_defaults_to_5443():
    assert join_url.parse(f"https://arbitrator/{TOKEN.text}").port == 5443


def test_token_is_url_safe_and_unpadded():
    assert len(TOKEN.text) == join_url.ENCODED_TOKEN_LENGTH
    assert TOKEN.text.replace("-", "").replace("_", "").isalnum()


@pytest.mark.parametrize(
    "text",
    [
        "",
        "arbitrator",
        f"http://arbitrator/{TOKEN.text}",
        f"https://user@arbitrator/{TOKEN.text}",
        f"https:///{TOKEN.text}",
        f"https://arbitrator:0/{TOKEN.text}",
        f"https://arbitrator:65536/{TOKEN.text}",
        f"https://arbitrator/x/{TOKEN.text}",
        f"https://arbitrator/{TOKEN.text}?x",
        f"https://arbitrator/{TOKEN.text[:-1]}",
        f"https://arbitrator/{TOKEN.text}A",
        "https://arbitrator/" + "A" * join_url.ENCODED_TOKEN_LENGTH,
        "https://arbitrator/" + "-" * join_url.ENCODED_TOKEN_LENGTH,
        f"https://{'a' * 600}/{TOKEN.text}",
    ],
)
def test_invalid_url_is_rejected_with_hint(text):
    with pytest.raises(UserError) as excinfo:
        join_url.parse(text)
    assert "thirdvote enroll token" in (excinfo.value.hint or "")


@pytest.mark.parametrize(
    "text", ["é" * join_url.ENCODED_TOKEN_LENGTH, "A" * 3, " " * join_url.ENCODED_TOKEN_LENGTH]
)
def test_invalid_token_is_rejected(text):
    with pytest.raises(UserError, match="not a token"):
        join_url.parse_token(text)
