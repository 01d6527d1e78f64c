"""Choose which arbitrator to connect to next, when a group of them shares the vote.

Only the group's leader votes. The standbys refuse connections at once, so a round through all
addresses is quick unless a host does not respond at all. A short timeout keeps such a host from
holding up the round, but could be too short for a slow network. So while an address keeps timing
out, its attempts get 1, 2, 1, 4, 1, 2, 1, 8, … times `CONNECT_TIMEOUT_S`: most stay short, and yet
one of them is eventually long enough.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

from thirdvote.core.portable.parsing import split_host_port

# Stands for the host and port in corosync.conf.
CONFIGURED_ADDRESS = ""

CONNECT_TIMEOUT_S = 0.5

MAX_ADDRESSES = 16


class ArbitratorAddresses:
    """A round-robin over the configured address and the addresses of the group.

    Attributes:
        known: The group's addresses, as HOST:PORT.
        current: The address that the daemon is connected to, or tries next.
    """

    def __init__(self, known: Iterable[str] = ()) -> None:
        self.known: tuple[str, ...] = ()
        self.current = CONFIGURED_ADDRESS
        self._attempts_in_round = 0
        # How often each address has not responded since the last successful connection.
        self._timeout_counts: dict[str, int] = {}
        self.update(known)

    @property
    def is_group(self) -> bool:
        return len(self.known) > 1

    @property
    def first_reply_timeout_s(self) -> float:
        """How long to wait for the first reply from `current`. Infinite without a group."""
        if not self.is_group:
            return inf
        attempt = self._timeout_counts.get(self.current, 0) + 1
        # The lowest set bit of 1, 2, 3, 4, … is 1, 2, 1, 4, …
        factor = attempt & -attempt
        return CONNECT_TIMEOUT_S * factor

    def update(self, addresses: Iterable[str]) -> bool:
        """Replace the group's addresses. Return whether more than their order has changed."""
        valid = [address for address in addresses if split_host_port(address) is not None]
        unique = tuple(dict.fromkeys(valid))[:MAX_ADDRESSES]
        has_changed = set(unique) != set(self.known)
        self.known = unique
        return has_changed

    def on_connected(self) -> None:
        """Start a new round, and reset the timeouts."""
        self._attempts_in_round = 0
        self._timeout_counts.clear()

    def advance(self, timed_out: bool) -> bool:
        """Move on to the next address. Return False if that completes a round."""
        if timed_out:
            self._timeout_counts[self.current] = self._timeout_counts.get(self.current, 0) + 1

        candidates = [CONFIGURED_ADDRESS]
        if self.is_group:
            candidates += self.known
        next_index = candidates.index(self.current) + 1 if self.current in candidates else 0
        self.current = candidates[next_index % len(candidates)]
        self._attempts_in_round = (self._attempts_in_round + 1) % len(candidates)
        return self._attempts_in_round > 0
