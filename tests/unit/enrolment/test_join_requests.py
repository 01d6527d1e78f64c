"""Tests for parsing the Host header, whose address ends up in the program that a node runs."""

import pytest

from thirdvote.enrolment import join_requests


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        ("192.0.2.20:5443", "192.0.2.20:5443"),
        ("vote.example.org", "vote.example.org:443"),
        ("[2001:db8::1]:5443", "[2001:db8::1]:5443"),
        ("[::1]", "[::1]:443"),
    ],
)
def test_host_header_is_parsed_as_address(host, expected):
    assert join_requests.parse_host_header(host) == expected


INVALID_HOSTS = (
    "",
    ":5443",
    "a:",
    "a:0",
    "a:65536",
    "a:123456",
    "a/b",
    "a@b",
    "a b",
    "a'b",
    'a"',
    "a\\",
    "[::1",
    "::1",
    "[a%b]",
    "-a",
    "\u00e4",
    "a\n",
    "a" * 254,
)


@pytest.mark.parametrize("host", INVALID_HOSTS)
def test_invalid_host_header_is_ignored(host):
    assert join_requests.parse_host_header(host) is None
