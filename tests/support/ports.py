"""Allocate ports that no other test takes between the check and the start of the server."""

from __future__ import annotations

import itertools
import os
import socket
from functools import cache

# Above 10080, the highest port that browsers block, and below Linux's ephemeral ports.
FIRST_PORT = 10_100
LAST_PORT = 32_700

# Each process claims a block of ports and cycles through it, so that a port has long been closed
# when its turn comes again.
BLOCK_SIZE = 100

# Keeps the sockets of `_claim_ports` open.
_claims: list[socket.socket] = []


def free_port():
    """Return a TCP port that is free on all IPv4 and IPv6 addresses."""
    candidates = itertools.islice(_claim_ports(os.getpid()), BLOCK_SIZE)
    return next(port for port in candidates if _is_free(port))


@cache
def _claim_ports(pid):
    """Claim a block of ports for the life of this process, and return an endless cycle of it.

    The claim is an abstract Unix socket, whose name is unique in the network namespace and
    disappears with the process. `pid` is only the cache key, so that a forked child claims its own
    block.
    """
    for first in range(FIRST_PORT, LAST_PORT, BLOCK_SIZE):
        claim = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        try:
            claim.bind(f"\0thirdvote-test-ports-{first}")
        except OSError:
            claim.close()
        else:
            _claims.append(claim)
            return itertools.cycle(range(first, first + BLOCK_SIZE))
    raise OSError("all ports for tests are claimed by processes that run")


def _is_free(port):
    has_ipv6 = socket.has_dualstack_ipv6()
    with socket.socket(socket.AF_INET6 if has_ipv6 else socket.AF_INET) as probe:
        if has_ipv6:
            probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        try:
            probe.bind(("", port))
        except OSError:
            return False
        return True
