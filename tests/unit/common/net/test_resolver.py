"""Tests for the caching resolver, which keeps a slow DNS server from delaying connections."""

import asyncio
import socket
import threading
import time

import pytest

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.common.net import resolver

NAME = "etcd1.example.com"
ADDRESSES = [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", ("192.0.2.1", 2379))]


class FakeDns:
    """Blocks lookups of `NAME` until `responding` is set.

    Real lookups stall like this for 5 s if the first of several DNS servers is down.
    """

    def __init__(self):
        self.responding = threading.Event()
        self.query_count = 0
        self._real_getaddrinfo = socket.getaddrinfo

    def getaddrinfo(self, host, *rest, **options):
        if options or host != NAME:
            return self._real_getaddrinfo(host, *rest, **options)
        self.query_count += 1
        if not self.responding.wait(2 * WAIT_TIMEOUT_S):
            raise socket.gaierror(socket.EAI_AGAIN, "nobody answers")
        return ADDRESSES


def resolve_to_two_addresses(monkeypatch, port):
    """Resolve every name to 127.0.0.2, and then to 127.0.0.1."""
    addresses = [
        *socket.getaddrinfo("127.0.0.2", port, type=socket.SOCK_STREAM),
        *socket.getaddrinfo("127.0.0.1", port, type=socket.SOCK_STREAM),
    ]
    monkeypatch.setattr(resolver, "resolve", lambda *_, **__: addresses)


@pytest.fixture
def fake_dns(monkeypatch):
    dns = FakeDns()
    monkeypatch.setattr(socket, "getaddrinfo", dns.getaddrinfo)
    monkeypatch.setattr(resolver, "_cache", {})
    yield dns
    dns.responding.set()


def test_lookup_continues_after_timeout_and_is_cached(fake_dns):
    with pytest.raises(socket.gaierror, match="no DNS server has answered yet"):
        resolver.resolve(NAME, 2379, timeout_s=0.01)
    fake_dns.responding.set()
    assert resolver.resolve(NAME, 2379, timeout_s=WAIT_TIMEOUT_S) == ADDRESSES

    fake_dns.responding.clear()
    assert resolver.resolve(NAME, 2379) == ADDRESSES
    assert resolver._lookups, "the refresh should still be running in the background"


def test_wait_until_resolved_waits_only_for_first_lookup(fake_dns):
    threading.Timer(0.05, fake_dns.responding.set).start()
    resolver.wait_until_resolved([(NAME, 2379)])
    assert resolver.resolve(NAME, 2379, timeout_s=WAIT_TIMEOUT_S) == ADDRESSES

    fake_dns.responding.clear()
    query_count = fake_dns.query_count
    resolver.wait_until_resolved([(NAME, 2379), ("192.0.2.1", 2379)])
    assert fake_dns.query_count == query_count


def test_event_loop_uses_cached_addresses(fake_dns):
    fake_dns.responding.set()
    with asyncio.Runner(loop_factory=resolver.CachingResolverLoop) as runner:
        for _ in range(2):
            lookup = runner.get_loop().getaddrinfo(NAME, 2379)
            addresses = runner.run(asyncio.wait_for(lookup, WAIT_TIMEOUT_S))
            assert addresses == ADDRESSES
            fake_dns.responding.clear()


def test_each_address_is_tried(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        resolve_to_two_addresses(monkeypatch, port=port)
        resolver.connect("localhost", port, time.monotonic() + WAIT_TIMEOUT_S).close()


def test_unresponsive_address_leaves_time_for_the_next(monkeypatch):
    timeouts = []

    class UnresponsiveSocket(socket.socket):
        def connect(self, address):
            timeouts.append(self.gettimeout())
            raise TimeoutError("timed out")

    resolve_to_two_addresses(monkeypatch, port=1)
    monkeypatch.setattr(resolver.socket, "socket", UnresponsiveSocket)

    with pytest.raises(TimeoutError):
        resolver.connect("localhost", 1, time.monotonic() + 10.0)

    # The first address gets half of the 10 s, and the second all that is left.
    assert timeouts[0] <= 5.0 < timeouts[1]
