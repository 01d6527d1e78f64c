"""Tests for the limits on the rate of events and on the number of connections."""

import pytest

from thirdvote.common.system.rate_limit import (
    MAX_KEYS,
    ConnectionLimiter,
    ConnectionSlot,
    RateLimiter,
    get_source_key,
)


def test_burst_is_followed_by_a_rate():
    limiter = RateLimiter(burst=3, per_second=2.0)

    at_first = [limiter.try_acquire("a", now=10.0) for _ in range(5)]
    half_a_second_later = [limiter.try_acquire("a", now=10.5) for _ in range(2)]

    assert at_first == [True, True, True, False, False]
    assert half_a_second_later == [True, False]
    assert limiter.try_acquire("b", now=10.5)


def test_suppressed_counts_reset_when_popped():
    limiter = RateLimiter(burst=1, per_second=1.0)
    for _ in range(4):
        limiter.try_acquire("a", now=0.0)

    assert list(limiter.pop_suppressed_counts(now=0.0)) == [("a", 3)]
    assert list(limiter.pop_suppressed_counts(now=0.0)) == []
    assert len(limiter._buckets) == 1

    # A bucket that has refilled is dropped.
    assert list(limiter.pop_suppressed_counts(now=4.0)) == []
    assert len(limiter._buckets) == 0


def test_least_recently_used_key_is_evicted():
    limiter = RateLimiter(burst=1, per_second=0.001)
    for number in range(MAX_KEYS):
        limiter.try_acquire(number, now=0.0)
    assert not limiter.try_acquire(0, now=1.0)

    limiter.try_acquire("new", now=1.0)
    assert len(limiter._buckets) == MAX_KEYS
    assert not limiter.try_acquire(0, now=1.0)
    assert limiter.try_acquire(1, now=1.0)  # evicted, so it has a fresh burst


@pytest.mark.parametrize(
    ("address", "source"),
    [
        ("192.0.2.1", "192.0.2.1"),
        ("::ffff:192.0.2.1", "192.0.2.1"),
        ("64:ff9b::192.0.2.1", "192.0.2.1"),
        ("[2001:db8:1:2::9]", "2001:db8:1:2::/64"),
        ("2001:db8:1:2:3::4", "2001:db8:1:2::/64"),
        ("fe80::1%eth0", "fe80::/64"),
        ("unknown", "unknown"),
    ],
)
def test_source_is_an_ipv4_address_or_an_ipv6_network(address, source):
    assert get_source_key(address) == source


class Harness:
    """A connection limiter that records the names of the connections it evicts."""

    def __init__(self):
        self.limiter = ConnectionLimiter(max_total=4, max_per_source=3)
        self.evicted = []

    def connect(self, name, source, since, is_served=False):
        return self.limiter.acquire(
            ConnectionSlot(source, since, lambda: self.evicted.append(name), is_served)
        )


def test_full_limiter_evicts_slowest_connection():
    """The evicted connection belongs to the source that has the most."""
    harness = Harness()

    for name, source, since in (
        ("a", "x", 0.0),
        ("b", "y", 1.0),
        ("c", "y", 2.0),
        ("d", "z", 3.0),
        ("e", "w", 4.0),
        ("f", "w", 5.0),
    ):
        assert harness.connect(name, source, since)
    assert harness.evicted == ["b", "a"]
    assert len(harness.limiter._slots) == 4


def test_source_over_limit_loses_its_own_connections():
    harness = Harness()
    for number in range(5):
        assert harness.connect(number, source="x", since=float(number))
    assert harness.evicted == [0, 1]
    assert len(harness.limiter._slots) == 3


def test_served_connection_is_not_evicted():
    harness = Harness()

    for number in range(4):
        assert harness.connect(number, source=str(number), since=0.0, is_served=number != 2)
    assert harness.connect("new", source="x", since=9.0, is_served=True)
    assert not harness.connect("another", source="y", since=9.0)
    assert harness.evicted == [2]
    assert len(harness.limiter._slots) == 4
