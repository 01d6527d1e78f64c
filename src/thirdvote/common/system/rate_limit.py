"""Limit the rate of events and the number of connections per source.

A *source* is an IPv4 address or an IPv6 /64 network (see `get_source_key`). This module reads no
clock: callers pass in the time.
"""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterator
from dataclasses import dataclass

# The number of keys that a `RateLimiter` tracks, at about 300 bytes each. The least recently used
# key is evicted first.
MAX_KEYS = 1_024

# Prefixes of IPv6 addresses that stand for an IPv4 address: on a dual-stack socket, and behind a
# NAT64 gateway (RFC 6052).
_IPV4_MAPPED_PREFIXES = (bytes(10) + b"\xff\xff", bytes.fromhex("0064ff9b") + bytes(8))


@dataclass(slots=True)
class _Bucket:
    tokens: float
    filled_at: float
    suppressed: int = 0


class RateLimiter:
    """A token bucket per key, which allows `burst` events at once and then `per_second`."""

    def __init__(self, burst: int, per_second: float) -> None:
        self.burst = burst
        self.per_second = per_second
        # Ordered from the least to the most recently used key.
        self._buckets: dict[Hashable, _Bucket] = {}

    def try_acquire(self, key: Hashable, now: float) -> bool:
        """Consume a token. If none is left, count the event as suppressed and return False."""
        bucket = self._buckets.pop(key, None)
        if bucket is None:
            bucket = _Bucket(self.burst, now)
            if len(self._buckets) >= MAX_KEYS:
                oldest_key = next(iter(self._buckets))
                del self._buckets[oldest_key]
        self._buckets[key] = bucket
        self._refill(bucket, now)
        if bucket.tokens < 1:
            bucket.suppressed += 1
            return False
        bucket.tokens -= 1
        return True

    def refund(self, key: Hashable) -> None:
        """Return the one token that a successful `try_acquire` has consumed."""
        if (bucket := self._buckets.get(key)) is not None:
            bucket.tokens = min(float(self.burst), bucket.tokens + 1)

    def get_remaining(self, key: Hashable, now: float) -> float:
        """Return the number of tokens for `key`. Below 1, `try_acquire` would fail."""
        if key not in self._buckets:
            return self.burst
        self._refill(self._buckets[key], now)
        return self._buckets[key].tokens

    def pop_suppressed_counts(self, now: float) -> Iterator[tuple[Hashable, int]]:
        """Yield each key that had events suppressed since the last call, with their number.

        Other keys are forgotten once their bucket is full again.
        """
        for key, bucket in list(self._buckets.items()):
            if bucket.suppressed:
                count = bucket.suppressed
                bucket.suppressed = 0
                yield key, count
                continue
            self._refill(bucket, now)
            if bucket.tokens >= self.burst:
                del self._buckets[key]

    def _refill(self, bucket: _Bucket, now: float) -> None:
        new_tokens = (now - bucket.filled_at) * self.per_second
        bucket.tokens = min(float(self.burst), bucket.tokens + new_tokens)
        bucket.filled_at = now


def get_source_key(address: str) -> str:
    """Return the source that `address` belongs to: an IPv4 address or an IPv6 /64 network.

    A single host may own a whole /64 network, and could otherwise evade limits by changing its
    address. Text that is not an IP address is returned unchanged.
    """
    host = address.strip("[]").partition("%")[0]
    try:
        if ":" not in host:
            return socket.inet_ntop(socket.AF_INET, socket.inet_pton(socket.AF_INET, host))
        packed = socket.inet_pton(socket.AF_INET6, host)
    except OSError:
        return address
    if packed.startswith(_IPV4_MAPPED_PREFIXES):
        embedded_ipv4 = packed[12:]
        return socket.inet_ntop(socket.AF_INET, embedded_ipv4)
    network = packed[:8] + bytes(8)  # The first 64 bits, followed by zeros.
    return f"{socket.inet_ntop(socket.AF_INET6, network)}/64"


@dataclass(slots=True, eq=False)
class ConnectionSlot:
    """A connection's entry in a `ConnectionLimiter`."""

    source: str
    # When the connection was opened or last served.
    idle_since: float
    # Closes the connection if it is evicted.
    close: Callable[[], object]
    # True while the client waits for the server. Such a connection is not evicted.
    is_being_served: bool = False


class ConnectionLimiter:
    """Limits the number of connections, in total and per source.

    At either limit, a new connection evicts one that is waiting for its client. Idle connections
    therefore cannot lock other clients out.
    """

    def __init__(self, max_total: int, max_per_source: int) -> None:
        self._max_total = max_total
        self._max_per_source = max_per_source
        self._slots: set[ConnectionSlot] = set()

    def acquire(self, slot: ConnectionSlot) -> bool:
        """Admit a connection, evicting another if necessary.

        Returns False if a limit is reached and all connections under it are being served.
        """
        competitors = self._get_competitors(slot.source)
        if competitors:
            idle = [other for other in competitors if not other.is_being_served]
            if not idle:
                return False
            evicted = _choose_eviction(idle)
            self.release(evicted)
            evicted.close()
        self._slots.add(slot)
        return True

    def release(self, slot: ConnectionSlot) -> None:
        """Free a slot. Does nothing if it was already evicted or released."""
        self._slots.discard(slot)

    def _get_competitors(self, source: str) -> set[ConnectionSlot]:
        """Return the slots that exhaust a limit for `source`, or none if it is within both."""
        same_source = {slot for slot in self._slots if slot.source == source}
        if len(same_source) >= self._max_per_source:
            return same_source
        if len(self._slots) >= self._max_total:
            return self._slots
        return set()


def _choose_eviction(idle: Collection[ConnectionSlot]) -> ConnectionSlot:
    """Pick the oldest connection of the source with the most, so that a flood evicts itself."""
    count_by_source = Counter(slot.source for slot in idle)
    return max(idle, key=lambda slot: (count_by_source[slot.source], -slot.idle_since))
