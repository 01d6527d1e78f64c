"""Open listening TCP sockets, explain why that fails, and accept connections.

The arbitrator opens its port before it loads anything large, so this module imports asyncio only
for type checking, and some other modules only where they are needed.
"""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from mmap import MAP_ANONYMOUS, MAP_PRIVATE, mmap
from pathlib import Path
from typing import TYPE_CHECKING, Any

from thirdvote.common.system import systemd
from thirdvote.core.portable.parsing import join_host_port
from thirdvote.core.portable.quorum_device import TCP_MSS_BYTES, VOTE_PORT
from thirdvote.core.settings import Settings
from thirdvote.errors import TransientError, UserError, describe_error

if TYPE_CHECKING:
    import asyncio

# Exists while the corosync-qnetd service runs. We go by this directory, because the sandbox of our
# own service hides which process owns a port.
QNETD_RUNTIME_DIR = Path("/run/corosync-qnetd")

# How long `Acceptor` pauses when the host is out of file descriptors or memory.
ACCEPT_RETRY_S = 0.5

_EXHAUSTION_ERRNOS = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
_NO_IPV6_ERRNOS = frozenset({errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL})

# The value of `ip_version` that allows both IPv4 and IPv6.
ANY_IP_VERSION = 0

_FAMILY_BY_IP_VERSION = {ANY_IP_VERSION: socket.AF_UNSPEC, 4: socket.AF_INET, 6: socket.AF_INET6}


def listen_tcp(
    host: str | None, port: int, ip_version: int, backlog: int, option: str = "listen"
) -> socket.socket:
    """Open a non-blocking listening socket.

    Args:
        host: The address or name to bind to, or None for all addresses.
        ip_version: 4, 6 or `ANY_IP_VERSION`. With the last and no `host`, the socket is dual-stack,
            or IPv4-only if the system has no IPv6.
        option: The setting that configures this address, for the hint in an error.

    Raises:
        UserError: If no address can be bound.
    """
    failure: OSError | None = None
    for family, address in _get_bind_addresses(host, port, ip_version):
        try:
            return _listen(family, address, backlog, dual_stack=ip_version == ANY_IP_VERSION)
        except OSError as error:
            # Report the first error, unless it may only mean that the system has no IPv6.
            if failure is None or failure.errno in _NO_IPV6_ERRNOS:
                failure = error
    assert failure is not None
    raise _listen_error(failure, host, port, option)


def socket_from_fd(descriptor: int) -> socket.socket:
    """Wrap a listening socket that was inherited from the parent process."""
    listener = socket.socket(fileno=descriptor)
    listener.set_inheritable(False)
    listener.setblocking(False)
    return listener


def open_vote_port(settings: Settings) -> socket.socket:
    """Reuse the socket that systemd kept open during a restart, or fall back to `listen_tcp`.

    A reused socket's backlog still holds the nodes that connected during the restart.
    """
    host = settings.listen_host
    port = settings.listen_port
    ip_version = settings.listen_family
    backlog = settings.limits.listen_backlog
    passed = list(systemd.iter_passed_sockets())
    if not passed:
        return listen_tcp(host, port, ip_version, backlog)
    listener = next((sock for sock in passed if _is_bound_to(sock, host, port, ip_version)), None)
    for sock in passed:
        if sock is not listener:
            sock.close()
    if listener is None:
        # The stored socket does not match the settings, but may still occupy the port.
        systemd.remove_stored_socket()
        return listen_tcp(host, port, ip_version, backlog)
    listener.listen(backlog)
    listener.setblocking(False)
    return listener


def _is_bound_to(sock: socket.socket, host: str | None, port: int, ip_version: int) -> bool:
    """Return whether `sock` is a listening socket that `listen_tcp` could have opened."""
    if not sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
        return False
    if sock.family == socket.AF_INET6:
        is_dual_stack = not sock.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)
        if is_dual_stack != (ip_version == ANY_IP_VERSION):
            return False
    bound_address = sock.getsockname()[:2]
    return any(
        family == sock.family and address[:2] == bound_address
        for family, address in _get_bind_addresses(host, port, ip_version)
    )


def _get_bind_addresses(
    host: str | None, port: int, ip_version: int
) -> list[tuple[socket.AddressFamily, tuple[str, int]]]:
    """Return the (family, address) pairs to try, in order."""
    if host is None:
        any_ipv6 = (socket.AF_INET6, ("::", port))
        any_ipv4 = (socket.AF_INET, ("0.0.0.0", port))
        if ip_version == ANY_IP_VERSION:
            return [any_ipv6, any_ipv4]
        return [any_ipv6] if ip_version == 6 else [any_ipv4]

    # Given a str, getaddrinfo would load the IDNA codec.
    name = host.encode("ascii") if host.isascii() else host
    family = _FAMILY_BY_IP_VERSION[ip_version]
    try:
        results = socket.getaddrinfo(
            name, port, family=family, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
    except socket.gaierror as error:
        raise TransientError(
            f"the address to listen on, {host}, is unknown ({str(error.strerror).lower()})",
            "use an address of this host, or none to listen on all of them",
        ) from None
    # The address type that mypy objects to occurs only in a Python built without IPv6.
    return [(result[0], result[4]) for result in results]  # type: ignore[misc]


@contextmanager
def close_on_error(sock: socket.socket) -> Iterator[None]:
    """Close `sock` if the block raises, and leave it open otherwise."""
    try:
        yield
    except BaseException:
        sock.close()
        raise


def _listen(
    family: socket.AddressFamily, address: tuple[str, int], backlog: int, dual_stack: bool
) -> socket.socket:
    listener = socket.socket(family, socket.SOCK_STREAM)
    with close_on_error(listener):
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, TCP_MSS_BYTES)
        if family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, not dual_stack)
        listener.bind(address)
        listener.listen(backlog)
        listener.setblocking(False)
    return listener


def _listen_error(error: OSError, host: str | None, port: int, option: str) -> UserError:
    address = format_listen_address(host, port)
    match error.errno:
        case errno.EADDRINUSE:
            return _address_in_use_error(host, port, option)
        case errno.EACCES | errno.EPERM:
            return UserError(
                f"no permission to listen on {address}",
                f"choose a port above 1023: {_port_setting_hint(option, host, 'PORT')}; "
                "or grant CAP_NET_BIND_SERVICE",
            )
        case errno.EADDRNOTAVAIL:
            return TransientError(
                f"cannot listen on {address}: this host does not have that address",
                "`ip address` shows the ones it has",
            )
        case _:
            return UserError(
                f"cannot listen on {address}: {describe_error(error)}",
                f"choose another address: {_setting_hint(option, 'ADDRESS:PORT')}",
            )


def _address_in_use_error(host: str | None, port: int, option: str) -> UserError:
    address = format_listen_address(host, port)
    if port == VOTE_PORT and _is_qnetd_running():
        # This error must not be transient. If the arbitrator were restarted automatically once the
        # port is free, it would create new certificates instead of importing the existing ones.
        return UserError(
            f"{address} is in use, probably by corosync-qnetd",
            "stop it with `systemctl disable --now corosync-qnetd` and take over its certificates "
            "with `thirdvote ca import-nss /etc/corosync/qnetd/nssdb`; "
            f"or {_other_port_hint(host, port, option)}",
        )
    likely_owner = "a container of corosync-qnetd" if port == VOTE_PORT else "another thirdvote"
    return TransientError(
        f"{address} is in use by another program",
        f"as root, `ss -ltnp sport = :{port}` shows by which, for example {likely_owner}; "
        f"or {_other_port_hint(host, port, option)}",
    )


def _other_port_hint(host: str | None, port: int, option: str) -> str:
    hint = f"choose another port: {_port_setting_hint(option, host, str(port + 1))}"
    is_voting_port = option == "listen"
    return f"{hint}, then connect each cluster again" if is_voting_port else hint


def _port_setting_hint(option: str, host: str | None, port: str) -> str:
    # A port without the configured address would open a local service to the network.
    return _setting_hint(option, port if host is None else join_host_port(host, port))


def _setting_hint(option: str, value: object) -> str:
    # Imported here, because only error messages need it.
    from thirdvote.common.system.deployment import setting_hint

    return setting_hint(option, value)


def _is_qnetd_running() -> bool:
    """Return whether Corosync's own corosync-qnetd appears to run on this host."""
    if not QNETD_RUNTIME_DIR.is_dir():
        return False
    if not os.access(QNETD_RUNTIME_DIR, os.X_OK):
        # This user cannot look inside, so assume that the directory is corosync-qnetd's.
        return True
    # thirdvote has the directory too. In its container image, the socket is a symbolic link. When
    # it runs under the name corosync-qnetd, its data directory is the socket's path plus ".d".
    socket_path = QNETD_RUNTIME_DIR / "corosync-qnetd.sock"
    return (
        socket_path.exists()
        and not socket_path.is_symlink()
        and not socket_path.with_name("corosync-qnetd.sock.d").exists()
    )


def format_listen_address(host: str | None, port: int) -> str:
    """Format an address for messages: "192.0.2.1:5403", or "port 5403" for all addresses."""
    return f"port {port}" if host is None else join_host_port(host, port)


def abort_transport(transport: asyncio.WriteTransport) -> None:
    """Close a connection immediately, without waiting for the client."""
    # Python 3.11.2 (Debian 12) raises AttributeError if a TLS transport was already closed twice.
    with suppress(AttributeError):
        transport.abort()


def suppress_duplicate_close_errors(loop: asyncio.AbstractEventLoop) -> None:
    """Install an exception handler that keeps a known asyncio bug out of the log.

    If a client resets a TLS connection during a long response, asyncio may close it twice.
    """
    # Imported here, so that they do not delay opening the port.
    from traceback import extract_tb

    from thirdvote.common.system.tracebacks import handle_loop_exception

    def is_duplicate_close(error: object) -> bool:
        if not isinstance(error, AttributeError):
            return False
        frames = extract_tb(error.__traceback__)
        return bool(frames) and frames[-1].name == "_call_connection_lost"

    def on_exception(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        if not is_duplicate_close(context.get("exception")):
            handle_loop_exception(loop, context)

    loop.set_exception_handler(on_exception)


class Acceptor:
    """Accepts connections until `stop`, and pauses while the host is out of resources.

    Without free file descriptors or memory, asyncio's own server would retry up to `backlog` times
    before it pauses, and log an error and schedule another round for each failure. That starves the
    connected nodes and floods the log.

    Args:
        on_accept: Called with each new socket and the peer's address.
        on_exhausted: Called with the reason at the start of each pause.
        batch_size: The most connections to accept in one iteration of the event loop.
        spare_bytes: The free memory required to accept a connection. The port for nodes requires
            more than the default, so an administrator can still connect when memory is short.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        listener: socket.socket,
        on_accept: Callable[[socket.socket, Any], object],
        on_exhausted: Callable[[str], object],
        batch_size: int = 1,
        spare_bytes: int = 1 << 20,
    ) -> None:
        self.spare_bytes = spare_bytes
        self._loop = loop
        self._listener = listener
        self._on_accept = on_accept
        self._on_exhausted = on_exhausted
        self._batch_size = batch_size
        self._resume_timer: asyncio.TimerHandle | None = None
        self._resume()

    def stop(self) -> None:
        """Stop accepting connections. The socket stays open."""
        if self._resume_timer is not None:
            self._resume_timer.cancel()
        self._loop.remove_reader(self._listener)

    def _resume(self) -> None:
        self._resume_timer = None
        self._loop.add_reader(self._listener, self._accept)

    def _accept(self) -> None:
        for _ in range(self._batch_size):
            try:
                # A trial allocation, which raises ENOMEM if that much memory is not available.
                mmap(-1, self.spare_bytes, MAP_PRIVATE | MAP_ANONYMOUS).close()
                connection, address = self._listener.accept()
            except (BlockingIOError, InterruptedError):
                return
            except OSError as error:
                if error.errno not in _EXHAUSTION_ERRNOS:
                    continue  # The connection was aborted before it could be accepted.
                self._loop.remove_reader(self._listener)
                self._resume_timer = self._loop.call_later(ACCEPT_RETRY_S, self._resume)
                self._on_exhausted(describe_error(error))
                return
            self._on_accept(connection, address)
