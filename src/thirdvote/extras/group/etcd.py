"""A blocking client for etcd's gRPC API, which etcd 3.4 and later serve on the client port.

The client keeps one connection, to the member that responded last, and moves on to the next member
when that one fails or is too slow. A request may therefore be executed twice. The operations in
`etcd_operations.py` are designed for that.

The numbers passed to `encode_message` and the `get_` methods are protobuf field numbers, from
etcd's `rpc.proto`.
"""

from __future__ import annotations

import secrets
import socket
import ssl
import time
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import TypeVar, assert_never

from thirdvote.common.net import resolver
from thirdvote.core.portable.parsing import join_host_port
from thirdvote.core.portable.quoting import format_command
from thirdvote.core.settings.etcd_url import HEALTH_HINT, EtcdUrl, format_etcdctl_command
from thirdvote.core.settings.text import (
    clean_pem_or_der,
    decode_text_file,
    reject_control_characters,
)
from thirdvote.errors import UserError, describe_error
from thirdvote.extras.group import protobuf
from thirdvote.extras.group.etcd_operations import (
    EtcdLease,
    GrantLease,
    Group,
    KeepAlive,
    Range,
    Request,
    RequestGenerator,
    Response,
    RevokeLease,
    Transaction,
)
from thirdvote.extras.group.grpc import GrpcConnection, GrpcError
from thirdvote.extras.group.protobuf import DecodedMessage, encode_message
from thirdvote.trust import create_verifying_context

T = TypeVar("T")

# The number of unresponsive members that can be tried within one timeout.
MAX_ATTEMPTS = 2

# Timeouts are multiplied by this while etcd is slow or unresponsive.
SLOW_TIMEOUT_FACTOR = 2

# etcd counts as slow after a write that took this long. A write that queues behind others can take
# three times as long as the previous one, and the election's attempts normally end after 0.75 s.
LONG_WRITE_S = 0.25

# How long etcd counts as slow after such a write. Even a slow disk completes some writes quickly.
SLOW_PERIOD_S = 60.0

# The records of 10,000 clusters take a tenth of this.
MAX_RESPONSE_BYTES = 64 << 20

# gRPC status codes.
DEADLINE_EXCEEDED = 4
NOT_FOUND = 5
PERMISSION_DENIED = 7
FAILED_PRECONDITION = 9
OUT_OF_RANGE = 11
UNAUTHENTICATED = 16

# Errors that require a new login: users or roles have changed, or authentication was just enabled.
# Their status codes are ambiguous and differ between versions, so we match the text.
REAUTH_ERROR_TEXTS = (
    "revision of auth store is old",
    "auth: revision in header is old",
    "user name is empty",
)

# Log in again after this many attempts without a response, because an etcd that was restored from a
# snapshot never responds to a token newer than the snapshot. One attempt would be too few: a login
# takes a quarter of a second on a small board, and all clients lose a member at once.
MAX_TIMEOUTS_BEFORE_REAUTH = 2

# Makes a member fail the request at once if etcd has no leader.
REQUIRE_LEADER_HEADER = (("hasleader", "true"),)


class EtcdError(UserError):
    """etcd did not respond, or rejected a request. A retry may succeed."""


class UnansweredError(EtcdError):
    """A member timed out or could not be reached.

    Errors that suggest a wrong URL, such as a failed DNS lookup or a TLS error, do not count.
    """

    def __init__(self, message: str) -> None:
        super().__init__(message, HEALTH_HINT)


def random_lease_id() -> int:
    """Return a new lease ID: positive in etcd's signed 64 bits, and never 0, which means none."""
    return secrets.randbits(62) | 1


@dataclass(frozen=True, slots=True)
class MemberState:
    """The status of one etcd member. "Leader" here means etcd's own leader, not the group's."""

    # Empty if etcd reveals it only to root.
    version: str
    has_leader: bool
    is_leader: bool = False


class EtcdClient:
    """Runs operations against an etcd cluster. An instance is not thread-safe."""

    def __init__(self, url: EtcdUrl) -> None:
        """Raise `UserError` if a credential file that `url` names cannot be read."""
        # etcd's revision after the last transaction.
        self.revision = 0
        self.group = Group(url.group)
        self._url = url
        self._credentials = _CredentialFiles(url)
        self._credentials.context()
        self._credentials.password()
        # The index of the endpoint in use.
        self._endpoint_index = 0
        self._connection: GrpcConnection | None = None
        # None until we have logged in, and empty if etcd has authentication disabled.
        self._token: str | None = None
        # Consecutive attempts that got no response.
        self._unanswered_count = 0
        # The duration of the last successful write.
        self.write_s = 0.0
        # The monotonic time until which etcd counts as slow.
        self._slow_until = -inf

    def adopt_state(self, other: EtcdClient) -> None:
        """Adopt what `other` has learned: which member responds, and how slow its disk is."""
        self._endpoint_index = other._endpoint_index
        self._slow_until = other._slow_until

    def record_write(self, duration_s: float) -> None:
        """Record how long a write took, and extend the timeouts for a while if it was slow."""
        self.write_s = duration_s
        if duration_s >= LONG_WRITE_S:
            self._slow_until = time.monotonic() + SLOW_PERIOD_S

    def run(self, operation: RequestGenerator[T], timeout_s: float | None = None) -> T:
        """Execute the requests of an operation, and return its result.

        The timeout is for all of them together, and defaults to the URL's `hold_s`.

        Raises:
            EtcdError: On failure. etcd may have executed any of the requests, or may still do so.
        """
        timeout_s = timeout_s or self._url.hold_s
        if self._unanswered_count >= MAX_ATTEMPTS or time.monotonic() < self._slow_until:
            timeout_s *= SLOW_TIMEOUT_FACTOR
        resolver.wait_until_resolved(self._url.endpoints)
        deadline = time.monotonic() + timeout_s
        response: Response | None = None
        while True:
            try:
                request = next(operation) if response is None else operation.send(response)
            except StopIteration as stop:
                result: T = stop.value
                return result
            response = self._execute_with_retries(request, deadline, timeout_s / MAX_ATTEMPTS)

    def read_member_state(self, timeout_s: float) -> MemberState:
        """Return the current member's status, which it reports even without a majority."""
        return self._try_once(self._read_state, timeout_s)

    def compact(self, revision: int, timeout_s: float) -> bool:
        """Discard the values that were replaced before `revision`, unless that was done already.

        Return False if only root may do this, as from etcd 3.4.42, 3.5.28 and 3.6.9 on.
        """

        def request(deadline: float) -> bool:
            try:
                self._call(
                    "KV/Compact", encode_message((1, revision)), deadline, ignored_code=OUT_OF_RANGE
                )
            except GrpcError as error:
                if error.code != PERMISSION_DENIED:
                    raise
                return False
            return True

        return self._try_once(request, timeout_s)

    def has_revision(self, revision: int, timeout_s: float) -> bool:
        """Return whether `revision` can still be read, and so has not been compacted."""
        request = encode_message((1, b"/thirdvote/"), (4, revision))
        response = self._try_once(
            lambda deadline: self._call("KV/Range", request, deadline, ignored_code=OUT_OF_RANGE),
            timeout_s,
        )
        return bool(response.fields)

    def _try_once(self, request: Callable[[float], T], timeout_s: float) -> T:
        """Call `request` with a deadline, on the current member only, or raise `EtcdError`."""
        resolver.wait_until_resolved(self._url.endpoints)
        try:
            return request(time.monotonic() + timeout_s)
        except (GrpcError, UserError, OSError, ValueError) as error:
            failure = self._explain_error(error)
        self.close()
        raise failure

    def _read_state(self, deadline: float) -> MemberState:
        try:
            status = self._call("Maintenance/Status", b"", deadline)
            leader_id = status.get_int(4)
            member_id = status.get_message(1).get_int(2)
            return MemberState(
                version=status.get_bytes(2).decode(errors="replace"),
                has_leader=leader_id != 0,
                is_leader=leader_id != 0 and leader_id == member_id,
            )
        except GrpcError as error:
            if error.code != PERMISSION_DENIED:
                raise
        # Only root may read the status. An empty transaction still shows whether there is a leader.
        try:
            self._call("KV/Txn", b"", deadline, REQUIRE_LEADER_HEADER)
        except GrpcError as error:
            if "no leader" not in str(error):
                raise
            return MemberState("", has_leader=False)
        return MemberState("", has_leader=True)

    @property
    def local_address(self) -> str:
        """The local address of the connection, or an empty string if there is no connection."""
        return "" if self._connection is None else self._connection.local_address

    @property
    def etcdctl(self) -> str:
        """The start of an `etcdctl` command line for this cluster, for hints."""
        return format_etcdctl_command(self._url)

    def close(self) -> None:
        connection = self._connection
        self._connection = None
        if connection is not None:
            connection.close()

    def _execute_with_retries(
        self, request: Request, deadline: float, attempt_s: float
    ) -> Response:
        failure: EtcdError = UnansweredError(f"{self._member_label} did not answer in time")
        # Retry even with a single endpoint, which may have closed the connection while it was idle.
        for _ in range(max(MAX_ATTEMPTS, len(self._url.endpoints))):
            now = time.monotonic()
            if deadline <= now:
                break
            try:
                response = self._execute(request, min(deadline, now + attempt_s))
                self._unanswered_count = 0
                if _is_write(request):
                    self.record_write(time.monotonic() - now)
                return response
            except (GrpcError, UserError, OSError, ValueError) as error:
                new_failure = self._explain_error(error)
                # A lack of response says less than another member's rejection, and must not
                # replace it.
                is_rejection = not isinstance(new_failure, UnansweredError)
                if is_rejection or isinstance(failure, UnansweredError):
                    failure = new_failure
                self._unanswered_count = (
                    self._unanswered_count + 1 if isinstance(error, OSError) else 0
                )
            if self._unanswered_count >= MAX_TIMEOUTS_BEFORE_REAUTH:
                self._token = None
            self.close()
            self._endpoint_index = (self._endpoint_index + 1) % len(self._url.endpoints)
        raise failure

    def _execute(self, request: Request, deadline: float) -> Response:
        match request:
            case Transaction():
                response = self._call("KV/Txn", protobuf.encode_transaction(request), deadline)
                result = protobuf.decode_transaction_result(response)
                self.revision = result.revision
                return result
            case GrantLease(lease, seconds):
                body = encode_message((1, seconds), (2, lease))
                # FAILED_PRECONDITION means that the lease already exists.
                response = self._call(
                    "Lease/LeaseGrant", body, deadline, ignored_code=FAILED_PRECONDITION
                )
                return EtcdLease(response.get_int(3) or seconds)
            case KeepAlive(lease):
                response = self._call("Lease/LeaseKeepAlive", encode_message((1, lease)), deadline)
                return EtcdLease(response.get_int(3))
            case RevokeLease(lease):
                self._call(
                    "Lease/LeaseRevoke",
                    encode_message((1, lease)),
                    deadline,
                    ignored_code=NOT_FOUND,
                )
                return EtcdLease(0)
            case _:
                assert_never(request)

    def _call(
        self,
        method: str,
        data: bytes,
        deadline: float,
        headers: tuple[tuple[str, str], ...] = (),
        ignored_code: int = 0,
    ) -> DecodedMessage:
        """Call a gRPC method, logging in if there is no token or it has expired.

        An error with the status `ignored_code` results in an empty message.
        """
        if self._url.user and self._token is None:
            self._log_in(deadline)
        try:
            return self._send(method, data, deadline, headers)
        except GrpcError as error:
            if error.code == ignored_code:
                return DecodedMessage(())
            needs_login = error.code == UNAUTHENTICATED or any(
                text in str(error) for text in REAUTH_ERROR_TEXTS
            )
            if not self._url.user or not needs_login:
                raise
        self._log_in(deadline)
        return self._send(method, data, deadline, headers)

    def _log_in(self, deadline: float) -> None:
        self._token = None
        try:
            body = encode_message(
                (1, self._url.user.encode()), (2, self._credentials.password().encode())
            )
            response = self._send("Auth/Authenticate", body, deadline)
            self._token = response.get_bytes(2).decode()
        except GrpcError as error:
            if "authentication is not enabled" not in str(error):
                raise
            self._token = ""

    def _send(
        self, method: str, data: bytes, deadline: float, headers: tuple[tuple[str, str], ...] = ()
    ) -> DecodedMessage:
        if self._connection is None:
            host, port = self._url.endpoints[self._endpoint_index]
            self._connection = GrpcConnection(host, port, self._credentials.context(), deadline)
        if self._token:
            headers += (("token", self._token),)
        path = f"etcdserverpb.{method}"
        response = self._connection.call(path, data, deadline, MAX_RESPONSE_BYTES, headers)
        return protobuf.decode_message(response)

    @property
    def _member_label(self) -> str:
        return f"etcd at {join_host_port(*self._url.endpoints[self._endpoint_index])}"

    def _explain_error(self, error: Exception) -> EtcdError:
        match error:
            case UserError():
                return EtcdError(str(error), error.hint, error.command)
            case GrpcError():
                return self._explain_grpc_error(error)
            case ssl.SSLCertVerificationError():
                reason = error.verify_message or "unknown authority"
                text = f"the certificate of {self._member_label} is refused: {reason}"
                return EtcdError(text, "name its CA file in the setting: ?ca=PATH")
            case ssl.SSLError():
                hint = (
                    "use etcds:// only if it has TLS, "
                    "and set a client certificate if it requires one: ?cert=PATH&key=PATH"
                )
                return EtcdError(f"no TLS with {self._member_label}: {error.reason or error}", hint)
            case socket.gaierror():
                host, _ = self._url.endpoints[self._endpoint_index]
                hint = f"check whether DNS knows it: {format_command('getent', 'ahosts', host)}"
                return EtcdError(
                    f"{self._member_label} cannot be asked, "
                    f"because its name has no address: {describe_error(error)}",
                    hint,
                )
            case TimeoutError():
                return UnansweredError(f"{self._member_label} did not answer in time")
            case ConnectionResetError() if not self._url.tls:
                return EtcdError(
                    f"{self._member_label} closes the connection",
                    "if it has TLS, use etcds:// in the setting ledger",
                )
            case OSError():
                return UnansweredError(
                    f"{self._member_label} cannot be reached: {describe_error(error)}"
                )
            case _:
                hint = "check host and port. If it has TLS, use etcds://"
                return EtcdError(
                    f"{self._member_label} does not answer like an etcd: "
                    f"{error or type(error).__name__}",
                    hint,
                )

    def _explain_grpc_error(self, error: GrpcError) -> EtcdError:
        user = self._url.user
        text = str(error).removeprefix("etcdserver: ")
        if "authentication failed" in text:
            return EtcdError(
                f"{self._member_label} refuses the password of {user}",
                "write the right password to the file in password-file",
            )
        if "user name is empty" in text:
            return EtcdError(
                f"{self._member_label} requires a user",
                "set one in the setting ledger: etcd://USER@HOST…?password-file=PATH",
            )
        if error.code == PERMISSION_DENIED or "permission denied" in text:
            command = (
                f"{self.etcdctl} role grant-permission ROLE --prefix=true readwrite /thirdvote/"
            )
            return EtcdError(
                f"{self._member_label} does not let {user or 'this arbitrator'} write its keys",
                f"give its role the right: `{command}`",
                command,
            )
        if "no space" in text or "space exceeded" in text:
            command = (
                f"e={format_command(self.etcdctl)}; $e compact {self.revision}; "
                "$e defrag; $e alarm disarm"
            )
            hint = f"compact it: `{command}`"
            return EtcdError(f"{self._member_label} has no space left", hint, command)
        if "too large" in text or "larger than max" in text:
            hint = (
                "start each etcd member with a larger --max-request-bytes. "
                "Its default, 1572864, is enough"
            )
            return EtcdError(f"{self._member_label} does not accept a request of this size", hint)
        if error.code == DEADLINE_EXCEEDED or "timed out" in text or "deadline exceeded" in text:
            return UnansweredError(f"{self._member_label} did not answer in time")
        return EtcdError(
            f"{self._member_label} answers: {text}",
            f"`{self.etcdctl} endpoint status` shows its members",
        )


def _is_write(request: Request) -> bool:
    """Return whether the response has to wait until a majority has written to disk."""
    return isinstance(request, Transaction) and any(
        not isinstance(operation, Range) for operation in (*request.then, *request.otherwise)
    )


class _CredentialFiles:
    """The password and TLS files that the URL names. Both methods may raise `UserError`.

    The password is read for each login, and the TLS files for the next connection after a change.
    """

    def __init__(self, url: EtcdUrl) -> None:
        self._url = url
        self._context: ssl.SSLContext | None = None
        self._file_versions: object = None

    def password(self) -> str:
        """Return the password, or an empty string if the URL names no password file."""
        path = self._url.password_file
        if not path:
            return ""
        content = _read_file(path, Path.read_bytes)
        password = decode_text_file(content, f"the password file {path}").rstrip("\r\n")
        reject_control_characters(password, f"the password file {path}")
        return password

    def context(self) -> ssl.SSLContext | None:
        """Return the TLS context, or None if the URL does not use TLS."""
        url = self._url
        if not url.tls:
            return None
        versions = [_read_file(path, _file_version) for path in (url.ca, url.cert, url.key) if path]
        if self._context is None or versions != self._file_versions:
            self._context = _create_tls_context(url)
            self._file_versions = versions
        return self._context


def _file_version(path: Path) -> tuple[int, int, int]:
    status = path.stat()
    return status.st_ino, status.st_mtime_ns, status.st_size


def _create_tls_context(url: EtcdUrl) -> ssl.SSLContext:
    # OpenSSL's own error would not say that a file is not UTF-8.
    for name in filter(None, (url.ca, url.cert, url.key)):
        clean_pem_or_der(_read_file(name, Path.read_bytes), f"etcd's TLS file {name}")
    context = _read_file(url.ca, create_verifying_context) if url.ca else create_verifying_context()
    context.set_alpn_protocols(["h2"])
    if url.cert:
        _read_file(url.cert, lambda path: context.load_cert_chain(path, url.key))
    return context


def _read_file(path: str, read: Callable[[Path], T]) -> T:
    try:
        return read(Path(path))
    except (OSError, ValueError) as error:  # This includes `ssl.SSLError`.
        reason = describe_error(error)
        raise UserError(
            f"cannot use {path}, which the setting ledger names ({reason})",
            "check the file and who may read it",
        ) from None
