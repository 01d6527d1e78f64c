"""The state of one SSH login, which its commands and SFTP sessions share.

Commands and file transfers act through a `LoginSession`. Most of them only use its in-memory files.
Signing a certificate, authorizing a key and logging go to an `Endpoint`, which is the real
`SshService`, or a stand-in while a script gets its dry run (`copy_for_dry_run`).

An enrolment *window* is a period in which a cluster may obtain its certificate (see `service.py`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import closing
from copy import deepcopy
from dataclasses import dataclass, replace
from typing import Protocol

from thirdvote.core.portable.quoting import quoted
from thirdvote.enrolment.ssh_windows import WindowIds, parse_fingerprints
from thirdvote.errors import UserError
from thirdvote.extras.ssh.files import VirtualFileSystem

# The reply about one cluster is a few kilobytes long.
MAX_QNETD_REPLY_BYTES = 1 << 20

QNETD_TIMEOUT_S = 10.0


class Endpoint(Protocol):
    """The operations of a login that have effects outside its virtual file system."""

    async def sign(self, login: LoginSession, request: bytes, cluster_name: str) -> bytes:
        """Sign a certificate request, and return the certificate as DER. Raises UserError."""

    def add_keys(self, login: LoginSession, fingerprints: list[str]) -> None:
        """Allow these public keys to log in. Raises UserError."""

    def log_rejection(self, reason: str, address: str) -> None:
        """Log that a client's request was rejected."""


@dataclass(frozen=True)
class LoginSession:
    """An authenticated client, with its files and the operations that it may request."""

    endpoint: Endpoint
    # The enrolment windows that the client's password or key gives access to.
    window_ids: WindowIds
    # The client's HOST:PORT.
    address: str
    # The key that the client logged in with, or empty if it used a password.
    key_fingerprint: str
    file_system: VirtualFileSystem
    # The path of the arbitrator's socket for corosync-qnetd-tool, or empty if it has none.
    qnetd_socket: str
    # Closes the connection, with a reason that the user sees.
    disconnect: Callable[[str], None]
    wall_clock: Callable[[], float]

    def now(self) -> int:
        """Return the time in whole seconds since the epoch, for file timestamps."""
        return int(self.wall_clock())

    async def sign(self, request: bytes, cluster_name: str) -> str:
        """Sign a request, store the certificate as a virtual file, and return its path.

        Raises:
            UserError: If the request is rejected. The reason has already been logged.
        """
        try:
            check_cluster_name(cluster_name)
        except UserError as error:
            self.log_rejection(str(error))
            raise
        certificate = await self.endpoint.sign(self, request, cluster_name)
        return self.file_system.put_certificate(cluster_name, certificate, self.now())

    async def query_arbitrator(self, request: str) -> str:
        """Send a corosync-qnetd-tool request to the arbitrator, and return the text of its reply.

        A request is one line, such as `status verbose`. The reply starts with a line "OK" or
        "Error", which is not part of the result.

        Raises:
            UserError: If the arbitrator is unreachable or rejects the request.
        """
        if not self.qnetd_socket:
            raise UserError(
                "the arbitrator has no socket for its tool",
                "on its own host, see thirdvote clusters",
            )
        try:
            line = f"{request} \n".encode("utf-8", "surrogateescape")
            async with asyncio.timeout(QNETD_TIMEOUT_S):
                reply = await _send_request(self.qnetd_socket, line)
        except (OSError, TimeoutError):
            raise UserError(
                "the arbitrator does not answer", "see its log, on its own host"
            ) from None
        status, _, text = reply.decode("utf-8", "surrogateescape").partition("\n")
        if status.strip().lower() != "ok":
            raise UserError(f"the arbitrator refuses: {text.strip()}")
        return text

    def authorize_keys(self, authorized_keys: str) -> None:
        """Allow the public keys in these `authorized_keys` lines to log in. Raises UserError."""
        self.endpoint.add_keys(self, parse_fingerprints(authorized_keys))

    def log_rejection(self, reason: str) -> None:
        self.endpoint.log_rejection(reason, self.address)


class _DryRunEndpoint:
    """An endpoint that signs nothing, authorizes no keys and logs nothing."""

    async def sign(self, login: LoginSession, request: bytes, cluster_name: str) -> bytes:
        return request

    def add_keys(self, login: LoginSession, fingerprints: list[str]) -> None:
        pass

    def log_rejection(self, reason: str, address: str) -> None:
        pass


def copy_for_dry_run(login: LoginSession) -> LoginSession:
    """Return a copy of the login and its files, in which a script can be tried without effects."""
    return replace(login, endpoint=_DryRunEndpoint(), file_system=deepcopy(login.file_system))


def check_cluster_name(cluster_name: str) -> None:
    """Raise UserError unless the name can be part of a file name, as the stock tools require."""
    if "/" in cluster_name:
        raise UserError(
            f"the cluster name {quoted(cluster_name)} has a slash, "
            "so `pvecm qdevice setup` cannot name a file after it",
            "use the command that `thirdvote enroll open` shows",
        )


async def _send_request(socket_path: str, request: bytes) -> bytes:
    """Send a request, and read the reply until the end of the stream or the size limit."""
    reader, writer = await asyncio.open_unix_connection(socket_path)
    with closing(writer):
        writer.write(request)
        await writer.drain()
        reply = b""
        while len(reply) < MAX_QNETD_REPLY_BYTES and (chunk := await reader.read(65_536)):
            reply += chunk
        return reply
