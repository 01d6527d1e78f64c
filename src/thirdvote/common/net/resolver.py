"""Resolve host names without stalling when a DNS server is down.

If the first name server is down, the system resolver takes 5 s to try the next, which exceeds many
of our connection timeouts. Lookups therefore run in background threads and continue after the
caller gives up. While a lookup is slow or fails, callers get the previous result.
"""

from __future__ import annotations

import socket
import time
from asyncio import SelectorEventLoop
from collections.abc import Iterable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from functools import partial
from threading import Lock
from typing import Any, NamedTuple

from thirdvote.common.system.tasks import start_daemon_thread
from thirdvote.core.portable.parsing import looks_like_ip_address

# How long to wait for a fresh result if a cached one is available.
REFRESH_TIMEOUT_S = 0.2

# Long enough for the second name server to reply.
FIRST_LOOKUP_TIMEOUT_S = 6.0

# The result of `socket.getaddrinfo`.
AddrInfoList = list[tuple[Any, ...]]


class _Query(NamedTuple):
    """The positional arguments of `socket.getaddrinfo`."""

    host: str
    port: int
    family: int = 0
    type: int = socket.SOCK_STREAM


# Guards `_lookups`, so that only one thread at a time resolves a query.
_lock = Lock()
# The latest lookup for each query, running or finished.
_lookups: dict[_Query, Future[AddrInfoList]] = {}
# The latest successful result for each query. The lookup threads write it without the lock.
_cache: dict[_Query, AddrInfoList] = {}


def resolve(host: str, port: int, family: int = 0, timeout_s: float | None = None) -> AddrInfoList:
    """Return the TCP addresses of `host`.

    `timeout_s` applies only if nothing is cached. None waits as long as the system resolver does.

    Raises:
        socket.gaierror: If nothing is cached, and the lookup fails or outlasts its timeout.
    """
    query = _Query(host, port, family)
    try:
        return socket.getaddrinfo(*query, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        pass  # The host is a name, not an IP address.
    lookup, cached = _get_or_start_lookup(query)
    try:
        return lookup.result(timeout_s if cached is None else REFRESH_TIMEOUT_S)
    except OSError as error:
        if cached is not None:
            return cached
        if isinstance(error, TimeoutError):
            raise socket.gaierror(socket.EAI_AGAIN, "no DNS server has answered yet") from None
        raise error from None


def wait_until_resolved(hosts: Iterable[tuple[str, int]]) -> None:
    """Start looking up all (host, port) pairs, and wait for the first lookup to finish.

    A new process calls this to fill the cache before a connection timeout starts. It does nothing
    if any of the hosts is already cached or is an IP address.
    """
    queries = [_Query(host, port) for host, port in hosts]
    if any(query in _cache or looks_like_ip_address(query.host) for query in queries):
        return
    lookups = [_get_or_start_lookup(query)[0] for query in queries]
    wait(lookups, FIRST_LOOKUP_TIMEOUT_S, FIRST_COMPLETED)


def _get_or_start_lookup(query: _Query) -> tuple[Future[AddrInfoList], AddrInfoList | None]:
    """Return the running lookup, which is started if necessary, and the cached result, if any."""
    with _lock:
        lookup = _lookups.get(query)
        if lookup is None or lookup.done():
            lookup = start_daemon_thread(partial(_resolve_and_cache, query))
            _lookups[query] = lookup
        return lookup, _cache.get(query)


def _resolve_and_cache(query: _Query) -> AddrInfoList:
    try:
        addresses = socket.getaddrinfo(*query)
    except UnicodeError as error:
        # The IDNA codec rejects some malformed names before they reach the resolver.
        raise socket.gaierror(socket.EAI_NONAME, str(error)) from None
    _cache[query] = addresses
    return addresses


def connect(host: str, port: int, deadline: float) -> socket.socket:
    """Try the addresses of `host` in order, and return the first TCP connection that succeeds.

    Each attempt gets an equal share of the time left until `deadline`, on the monotonic clock.

    Raises:
        OSError: If the lookup or all attempts fail.
    """
    last_error: OSError = TimeoutError("timed out")
    addresses = resolve(host, port, timeout_s=max(deadline - time.monotonic(), 0.0))
    for index, (family, socket_type, protocol, _, address) in enumerate(addresses):
        attempts_left = len(addresses) - index
        sock = socket.socket(family, socket_type, protocol)
        try:
            sock.settimeout(max((deadline - time.monotonic()) / attempts_left, 0.001))
            sock.connect(address)
            return sock
        except OSError as error:
            sock.close()
            last_error = error
    raise last_error


class CachingResolverLoop(SelectorEventLoop):
    """An event loop that looks up host names with `resolve`."""

    async def getaddrinfo(
        self,
        host: Any,
        port: Any,
        *,
        family: int = 0,
        type: int = 0,
        proto: int = 0,
        flags: int = 0,
    ) -> AddrInfoList:
        return await self.run_in_executor(None, resolve, host, port, family)
