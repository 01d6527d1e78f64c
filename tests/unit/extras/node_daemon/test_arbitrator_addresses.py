"""Tests for how a node that knows several arbitrators finds the leader."""

from dataclasses import replace

import pytest

from tests.support.fakes.daemon_harness import (
    LEASE,
    LOCAL_NODE,
    NEW_RING,
    DaemonHarness,
    make_device_settings,
)
from thirdvote.core.protocol.client_rules import DisconnectCause
from thirdvote.core.protocol.messages import SetOptionReply
from thirdvote.extras.node_daemon.address_cache import AddressCache
from thirdvote.extras.node_daemon.arbitrator_addresses import (
    CONFIGURED_ADDRESS,
    CONNECT_TIMEOUT_S,
    MAX_ADDRESSES,
    ArbitratorAddresses,
    split_host_port,
)
from thirdvote.extras.node_daemon.core import MAX_BACKOFF_WITH_LEASE_S
from thirdvote.extras.node_daemon.core_interface import (
    Connect,
    ConnectionLost,
    ConnectResult,
    Disconnect,
    RingChanged,
    SaveAddresses,
)
from thirdvote.types import LogLevel, Vote

KNOWN_ADDRESSES = ("a:5403", "b:5403")
LONG_LEASE = make_device_settings(lease=replace(LEASE, lease_ms=15_000))


def refuse_connection(harness):
    harness.step(ConnectResult(harness.connection, "connection refused"))


def dialled_addresses(effects):
    return [effect.address for effect in effects if isinstance(effect, Connect)]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("10.0.0.1:5403", ("10.0.0.1", 5403)),
        ("[fd00::1]:1", ("fd00::1", 1)),
        ("arbiter-2.example:65535", ("arbiter-2.example", 65_535)),
    ],
)
def test_address_is_split_into_host_and_port(text, expected):
    assert split_host_port(text) == expected


@pytest.mark.parametrize(
    "text",
    ["", "a", "a:", ":1", "a:0", "a:65536", "fd00::1:5403", "a b:1", "a\n:1", "a:1\n", "é:1"],
)
def test_invalid_address_is_not_split(text):
    assert split_host_port(text) is None


def test_only_valid_addresses_are_learned():
    addresses = ArbitratorAddresses()
    assert addresses.update(("a:1", "rm -rf", "b:2", "a:1"))
    assert addresses.known == ("a:1", "b:2")
    assert not addresses.update(("b:2", "a:1")), "a different order must not count as a change"
    addresses.update(f"a:{port}" for port in range(1, 100))
    assert len(addresses.known) == MAX_ADDRESSES


def test_every_address_is_tried_before_backoff():
    addresses = ArbitratorAddresses(KNOWN_ADDRESSES)

    attempts = [(addresses.current, addresses.advance(timed_out=False)) for _ in range(4)]

    # Each pair is an address, and whether the next one is tried at once.
    assert attempts == [
        (CONFIGURED_ADDRESS, True),
        ("a:5403", True),
        ("b:5403", False),
        (CONFIGURED_ADDRESS, True),
    ]


def test_silent_address_periodically_gets_longer_timeout():
    addresses = ArbitratorAddresses(KNOWN_ADDRESSES)
    timeout_factors = []
    for _ in range(24):
        if addresses.current == "a:5403":
            timeout_factors.append(addresses.first_reply_timeout_s / CONNECT_TIMEOUT_S)
        addresses.advance(timed_out=addresses.current == "a:5403")
    assert timeout_factors == [1, 2, 1, 4, 1, 2, 1, 8]


def test_addresses_are_accepted_only_over_tls():
    harness = DaemonHarness().acquire_vote()
    announcement = SetOptionReply(sequence_number=3, arbitrators=KNOWN_ADDRESSES)
    harness.receive(announcement)
    assert not harness.get_effects(SaveAddresses)

    harness.daemon.tls_active = True
    harness.receive(announcement)
    assert harness.get_effects(SaveAddresses) == [SaveAddresses(KNOWN_ADDRESSES)]

    harness.receive(announcement)
    assert not harness.get_effects(SaveAddresses), "unchanged addresses must not be saved again"


def test_other_addresses_are_tried_at_once_on_disconnect():
    harness = DaemonHarness(known=KNOWN_ADDRESSES).acquire_vote()

    harness.lose_connection()
    assert dialled_addresses(harness.effects) == ["a:5403"]
    refuse_connection(harness)
    assert dialled_addresses(harness.effects) == ["b:5403"]
    refuse_connection(harness)
    assert dialled_addresses(harness.effects) == []

    backoff_s = harness.wait_for(Connect)
    assert backoff_s <= MAX_BACKOFF_WITH_LEASE_S
    assert harness.daemon.vote_caster.casts_vote

    # In the second round, only the configured address fails in a new way.
    refuse_connection(harness)
    assert harness.has_logged(
        LogLevel.WARNING, "no connection to the arbitrator at 192.0.2.20: connection refused"
    )
    refuse_connection(harness)
    assert not harness.has_logged(LogLevel.WARNING, "connection refused")


def test_rejected_certificate_causes_backoff():
    harness = DaemonHarness(known=KNOWN_ADDRESSES)

    for _ in range(8):
        harness.step(ConnectResult(harness.connection))
        harness.step(
            ConnectionLost(harness.connection, DisconnectCause.TLS_FAILED, "unknown certificate")
        )
        for _standby in KNOWN_ADDRESSES:
            refuse_connection(harness)
        backoff_s = harness.wait_for(Connect)

    assert backoff_s > 1


def test_silent_address_costs_half_a_second_but_no_vote():
    harness = DaemonHarness(LONG_LEASE, known=KNOWN_ADDRESSES).acquire_vote()
    harness.lose_connection()
    harness.wait(CONNECT_TIMEOUT_S - 0.01)
    assert not dialled_addresses(harness.effects)
    harness.wait(0.02)
    assert dialled_addresses(harness.effects) == ["b:5403"]
    assert harness.daemon.vote_caster.casts_vote
    harness.connect(leased=True)
    harness.vote(Vote.ACK)
    harness.answer_echoes()
    harness.wait(14.0)  # almost the whole lease
    assert harness.daemon.vote_caster.casts_vote


def test_silent_connection_stays_open_until_lease_ends():
    """Closing the connection would tell the arbitrator that the vote ends earlier."""
    harness = DaemonHarness(LONG_LEASE, known=KNOWN_ADDRESSES).acquire_vote()
    lease_end = harness.daemon.vote_caster.lease_until
    assert harness.wait_for(Disconnect) < 11.0
    (disconnect,) = harness.get_effects(Disconnect)
    assert harness.now + disconnect.after_s == pytest.approx(lease_end)
    assert harness.daemon.vote_caster.casts_vote
    harness.wait(lease_end - harness.now + 0.01)
    assert not harness.daemon.vote_caster.casts_vote


def test_new_ring_drops_vote_while_disconnected():
    harness = DaemonHarness(LONG_LEASE, known=KNOWN_ADDRESSES).acquire_vote()
    harness.lose_connection()
    harness.step(RingChanged(NEW_RING, LOCAL_NODE))
    assert harness.polls()[-1] == (NEW_RING, False)
    assert not any(harness.polled_votes())


def test_address_cache_is_tied_to_configured_host(tmp_path):
    warnings = []
    cache = AddressCache(warnings.append, tmp_path / "new" / "arbitrators.json")
    assert cache.read("a") == ()

    cache.write("a", KNOWN_ADDRESSES)

    assert cache.read("a") == KNOWN_ADDRESSES
    assert cache.read("b") == ()
    assert warnings == []


def test_corrupt_address_cache_is_ignored(tmp_path):
    warnings = []
    path = tmp_path / "arbitrators.json"
    path.write_text('["a"]')

    assert AddressCache(warnings.append, path).read("a") == ()
    assert warnings == []


def test_unwritable_address_cache_causes_warning(tmp_path):
    warnings = []
    cache = AddressCache(warnings.append, tmp_path / "no" / "such" / "folder")

    cache.write("a", KNOWN_ADDRESSES)

    assert len(warnings) == 1
