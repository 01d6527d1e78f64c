"""Tests for naming nodes by reverse DNS.

The `fake_dns` fixture replaces `socket.gethostbyaddr`, so no name server is queried.
"""

from __future__ import annotations

import asyncio
import socket
import threading
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from tests.support.loop_clock import SETTLE_ITERATIONS, wait_until
from tests.support.servers.arbitrator import run_arbitrator
from tests.unit.arbitrator.control.helpers import encode_join
from thirdvote.arbitrator import reverse_dns
from thirdvote.arbitrator.reverse_dns import (
    ReverseDnsResolver,
    clean_host_name,
    find_nodes_sharing_address,
    is_derived_from_address,
    is_resolvable,
)
from thirdvote.core.model.node_names import SOURCE_CLUSTER
from thirdvote.core.model.reasons import free_text_reason
from thirdvote.core.voting.interface import Connected, ConnectionEnd, Disconnected, Received
from thirdvote.types import ClusterName

CLUSTER = ClusterName(b"c")


@pytest.fixture
def fake_dns(monkeypatch):
    """Resolve addresses from `hosts`, and record each lookup in `queries`."""
    dns = SimpleNamespace(hosts={}, queries=[])

    def gethostbyaddr(address):
        dns.queries.append(address)
        if address not in dns.hosts:
            raise socket.herror(1, "Unknown host")
        return dns.hosts[address], [], [address]

    monkeypatch.setattr(socket, "gethostbyaddr", gethostbyaddr)
    for name in ("LOOKUP_DELAY_S", "LOOKUP_INTERVAL_S"):
        monkeypatch.setattr(reverse_dns, name, 0.0)
    return dns


@asynccontextmanager
async def run_resolver():
    async with run_arbitrator() as harness:
        resolver = ReverseDnsResolver(harness.arbitrator)
        resolver.start()
        try:
            yield harness.arbitrator
        finally:
            resolver.stop()


def join(server, addresses):
    """Connect nodes of cluster "c". `addresses` maps their node IDs to their addresses."""
    first_connection_id = len(server.voting._peers) + 1
    for connection_id, (node_id, address) in enumerate(addresses.items(), first_connection_id):
        server.feed(Connected(connection_id, f"{address}:4000"))
        server.feed(Received(connection_id, encode_join(CLUSTER, node_id)))


async def wait_for_names(server, expected):
    await wait_until(lambda: expected == server.records.names.get("c").by_node)


async def test_nodes_are_named_after_their_addresses(fake_dns):
    fake_dns.hosts = {"192.0.2.1": "pve1.example", "192.0.2.2": "pve2.example"}
    async with run_resolver() as server:
        join(server, {1: "192.0.2.1"})
        join(server, {2: "::ffff:192.0.2.2"})
        await wait_for_names(server, {1: "pve1", 2: "pve2"})

        # A reconnect does not cause another lookup.
        server.feed(Disconnected(2, ConnectionEnd.LOST, free_text_reason("test")))
        join(server, {2: "192.0.2.2"})
        await asyncio.sleep(0.1)
    assert sorted(fake_dns.queries) == ["192.0.2.1", "192.0.2.2"]


async def test_renamed_host_gets_new_name_on_reconnect(fake_dns, monkeypatch):
    fake_dns.hosts = {"192.0.2.1": "pve1", "192.0.2.2": "pve2"}
    async with run_resolver() as server:
        join(server, {1: "192.0.2.1", 2: "192.0.2.2"})
        await wait_for_names(server, {1: "pve1", 2: "pve2"})
        fake_dns.hosts["192.0.2.2"] = "attic"
        monkeypatch.setattr(reverse_dns, "LOOKUP_RETRY_S", 0.0)
        server.feed(Disconnected(2, ConnectionEnd.LOST, free_text_reason("test")))
        join(server, {2: "192.0.2.2"})
        await wait_for_names(server, {1: "pve1", 2: "attic"})


async def test_failed_lookup_is_retried(fake_dns, monkeypatch):
    """After a power cut, the name server may start later than the arbitrator."""
    monkeypatch.setattr(reverse_dns, "LOOKUP_RETRY_S", 0.01)
    async with run_resolver() as server:
        join(server, {1: "192.0.2.1", 2: "192.0.2.2"})
        await wait_until(lambda: len(fake_dns.queries) >= 4)
        assert server.records.names.get("c").by_node == {}

        fake_dns.hosts = {"192.0.2.1": "pve1", "192.0.2.2": "pve2"}
        await wait_for_names(server, {1: "pve1", 2: "pve2"})


async def test_nodes_named_by_cluster_are_not_looked_up(fake_dns):
    fake_dns.hosts = {"192.0.2.2": "other"}
    async with run_resolver() as server:
        server.records.set_node_names(CLUSTER, SOURCE_CLUSTER, {1: "pve1"})
        join(server, {1: "192.0.2.1", 2: "192.0.2.2"})
        await wait_for_names(server, {1: "pve1", 2: "other"})
    assert fake_dns.queries == ["192.0.2.2"]


async def test_hung_name_server_does_not_block_shutdown(fake_dns, monkeypatch):
    lookup_started = threading.Event()
    may_finish = threading.Event()

    def hang(address):
        lookup_started.set()
        may_finish.wait()
        raise socket.herror(1, "Unknown host")

    monkeypatch.setattr(socket, "gethostbyaddr", hang)
    async with run_resolver() as server:
        join(server, {1: "192.0.2.1", 2: "192.0.2.2"})
        await wait_until(lookup_started.is_set)
    assert not may_finish.is_set()
    may_finish.set()


async def test_nodes_sharing_an_address_have_no_name(fake_dns):
    fake_dns.hosts = {"192.0.2.1": "router", "192.0.2.2": "pve2"}
    async with run_resolver() as server:
        join(server, {1: "192.0.2.1", 2: "192.0.2.2"})
        await wait_for_names(server, {1: "router", 2: "pve2"})
        join(server, {3: "192.0.2.1"})
        await wait_for_names(server, {2: "pve2"})


async def test_resolver_yields_between_clusters(fake_dns):
    """Each join queues a check of its cluster.

    A snapshot of 128 nodes takes 50 ms, and 128 snapshots in a row once blocked all echo replies
    for 6 s.
    """
    updates_per_iteration = []
    async with run_resolver() as server:
        with patch.object(server.voting, "snapshot", wraps=server.voting.snapshot) as snapshot:
            join(server, dict.fromkeys(range(1, 17), "192.0.2.1"))
            for _ in range(SETTLE_ITERATIONS):
                with patch.object(server.records, "set_node_names") as set_node_names:
                    await asyncio.sleep(0)
                updates_per_iteration.append(set_node_names.call_count)

    assert sum(updates_per_iteration) == 16
    assert max(updates_per_iteration) == 1
    assert snapshot.call_count == 0


def test_find_nodes_sharing_address():
    assert find_nodes_sharing_address({1: "192.0.2.1", 2: "192.0.2.2", 3: "192.0.2.1"}) == [1, 3]


@pytest.mark.parametrize(
    "address", ["127.0.0.1", "::1", "fe80::1%eth0", "169.254.0.7", "0.0.0.0", "", "a host"]
)
def test_local_and_invalid_addresses_are_not_resolvable(address):
    assert not is_resolvable(address)


@pytest.mark.parametrize(
    ("host_name", "expected"),
    [
        ("pve1.example.com", "pve1.example.com"),
        ("pve-192.example.com.", "pve-192.example.com"),
        ("", ""),
        ("_gateway", ""),
        ("localhost.localdomain", ""),
        ("host.docker.internal", ""),
        ("192-0-2-7.dsl.example", ""),
        ("7.2.0.192.in.example", ""),
        ("ip192000002007.example", ""),
        ("c0000207.dyn.example", ""),
        (f"pve1.{'x' * 60}.example", "pve1"),
    ],
)
def test_clean_host_name(host_name, expected):
    assert clean_host_name(host_name, "192.0.2.7") == expected


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("pve1.example", False),
        ("2001-db8--17.example", True),
        ("2001-db8-0-0-0-0-0-17.example", True),
        ("p20010db8000000000000000000000017.dip.example", True),
        ("node17.example", False),
    ],
)
def test_detects_names_derived_from_ipv6_address(name, expected):
    assert is_derived_from_address(name, "2001:db8::17") is expected
