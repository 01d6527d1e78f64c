"""Tests for parsing etcd URLs."""

import pytest

from thirdvote.core.settings.etcd_url import EtcdUrl, parse_etcd_url
from thirdvote.core.settings.options import parse_ledger


def test_hosts_and_group_are_parsed():
    url = parse_etcd_url("etcd://a:2379,b.example.com,[2001:db8::1]:2380/site-a?hold=8s")

    endpoints = (("a", 2379), ("b.example.com", 2379), ("2001:db8::1", 2380))
    assert url == EtcdUrl(endpoints, group="site-a", hold_s=8.0)


def test_tls_files_and_user_are_parsed():
    url = parse_etcd_url("etcds://me@a/?ca=/ca.pem&cert=/c.pem&key=/k.pem&password-file=/secret")
    assert url == EtcdUrl(
        endpoints=(("a", 2379),),
        tls=True,
        group="default",
        user="me",
        password_file="/secret",
        ca="/ca.pem",
        cert="/c.pem",
        key="/k.pem",
    )


@pytest.mark.parametrize(
    "url",
    [
        "etcd://",
        "etcd://a:0",
        "etcd://a:99999",
        "etcd://a,,b",
        "etcd://me:secret@a",
        "etcd://a/b/c",
        "etcd://a?hold=1s",
        "etcd://a?hold=x",
        "etcd://a?ca=/x",
        "etcds://a?cert=/x",
        "etcd://me@a",
        "etcd://a?password-file=/x",
        "etcd://a?nonsense=1",
        "etcd://a?hold=5s&hold=6s",
        "http://a",
        "postgres://a",
    ],
)
def test_invalid_url_is_rejected_without_leaking_it(url):
    with pytest.raises(ValueError, match=r".") as excinfo:
        parse_ledger(url)
    assert "secret" not in str(excinfo.value)


def test_ledger_setting_keeps_url_text():
    assert parse_ledger("SQLite") == "sqlite"
    assert parse_ledger("etcd://a,b,c") == "etcd://a,b,c"
