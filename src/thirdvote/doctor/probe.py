"""Test a node's connection to the arbitrator, using the node's own certificates.

The TCP connection starts on the node (see `remote.Relay`), but the protocol and TLS run in this
process, with a temporary copy of the node's certificates and key.

A node opens its connection with the messages PREINIT and STARTTLS, the TLS handshake, and INIT. The
probe does the same, but stops before INIT, which would claim the node ID that the real daemon is
connected with. It sends nothing else, because an updated corosync-qnetd replies with an error to
anything that a node would not send.

The handshake shows whether the arbitrator accepts the node's certificate. In TLS 1.2, the server
verifies the certificate before it completes the handshake. In TLS 1.3, the client completes it
first, and a rejection arrives later. The probe therefore tries TLS 1.2 first.
"""

from __future__ import annotations

import os
import ssl
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes

from thirdvote.certificates import files, nss_format, nss_read, x509_utils
from thirdvote.common.net.tls import TlsStream, create_client_context, explain_tls_error
from thirdvote.core.model.reasons import SERVER_CERTIFICATE_REJECTED
from thirdvote.core.portable.quorum_device import SERVER_NAME
from thirdvote.core.protocol.client_rules import INITIAL_MESSAGE_SIZE, TlsChoice, negotiate_tls
from thirdvote.core.protocol.codec import Frame, FrameReader, decode, encode
from thirdvote.core.protocol.errors import DecodeError
from thirdvote.core.protocol.messages import Preinit, PreinitReply, ServerError, StartTls
from thirdvote.doctor.observations import (
    CertificateSummary,
    DatabaseFacts,
    ProbeResult,
    ProbeStage,
)
from thirdvote.doctor.remote import (
    READ_BYTES,
    RELAY_TIMEOUT_S,
    Disconnected,
    RefusedError,
    Relay,
    RemoteHost,
    relay,
)
from thirdvote.errors import UserError
from thirdvote.node_setup.execution.host import USER_SOCKET_DIRECTORY, Host, path_exists, read_file
from thirdvote.node_setup.nodes.certificates import DATABASE_PATH, NICKNAME
from thirdvote.types import TLS_NAMES, ClusterName, TlsSupport

_DATABASE_FILES = (nss_format.CERTIFICATES_FILE, nss_format.KEYS_FILE, nss_read.PASSWORD_FILE)

# A TLS 1.3 server does not confirm a certificate, so this much silence counts as acceptance.
TLS_ALERT_TIMEOUT_S = RELAY_TIMEOUT_S

UNKNOWN_PROTOCOL_TEXT = "the answer is in another protocol"


@dataclass(frozen=True)
class ProbeCredentials:
    """A node's certificates, loaded for a test connection."""

    database: DatabaseFacts
    # Accepts any server, and presents the cluster's certificate if the node has a usable one.
    context: ssl.SSLContext
    authorities: tuple[x509.Certificate, ...] = ()


@contextmanager
def private_temp_directory() -> Iterator[Path]:
    """Create a private temporary directory, in memory if possible, so keys stay off the disk."""
    is_writable = os.access(USER_SOCKET_DIRECTORY, os.W_OK | os.X_OK)
    parent = USER_SOCKET_DIRECTORY if is_writable else None
    with tempfile.TemporaryDirectory(prefix="thirdvote-", dir=parent) as directory:
        yield Path(directory)


def read_certificates(host: Host, directory: Path) -> ProbeCredentials:
    """Copy a node's NSS database into `directory`, and load it.

    The directory must be empty and private, because the copy includes the cluster's private key.

    Raises:
        UserError: If the node is unreachable.
    """
    if not path_exists(host, f"{DATABASE_PATH}/{nss_format.CERTIFICATES_FILE}"):
        return ProbeCredentials(DatabaseFacts(exists=False), create_client_context(None))
    octal_mode = host.run("stat", "-c", "%a", DATABASE_PATH).text.strip()
    mode = int(octal_mode, 8) if octal_mode.isdigit() else 0
    try:
        for name in _DATABASE_FILES:
            content = read_file(host, f"{DATABASE_PATH}/{name}")
            if content is not None:
                files.write(directory / name, content, files.KEY_MODE, "copy of the certificates")
        return _load_database(directory, mode)
    except UserError as error:
        # Name the node's database in the message, not our temporary copy.
        problem = str(error).replace(str(directory), DATABASE_PATH)
        hint = (error.hint or "").replace(str(directory), DATABASE_PATH)
        database = DatabaseFacts(exists=True, mode=mode, problem=problem, hint=hint)
        return ProbeCredentials(database, create_client_context(None))


def _load_database(directory: Path, mode: int) -> ProbeCredentials:
    contents = nss_read.read(directory)
    authorities = tuple(entry.certificate for entry in contents.trusted)
    entry, key = contents.find(NICKNAME) or (None, None)
    database = DatabaseFacts(
        exists=True,
        mode=mode,
        authorities=tuple(map(summarize_certificate, authorities)),
        certificate=summarize_certificate(entry.certificate) if entry is not None else None,
        has_key=key is not None,
        has_trusted_issuer=entry is not None and _is_issued_by_any(entry.certificate, authorities),
    )
    if entry is None or key is None:
        return ProbeCredentials(database, create_client_context(None), authorities)

    # The `ssl` module can load a client certificate only from files.
    certificate_path = directory / "cluster.crt"
    key_path = directory / "cluster.key"
    certificate_pem = x509_utils.certificate_pem(entry.certificate)
    files.write(certificate_path, certificate_pem, files.KEY_MODE, "copy of the certificate")
    files.write(key_path, x509_utils.key_pem(key), files.KEY_MODE, "copy of the key")
    return ProbeCredentials(
        database, create_client_context(None, certificate_path, key_path), authorities
    )


def _is_issued_by_any(
    certificate: x509.Certificate, authorities: tuple[x509.Certificate, ...]
) -> bool:
    return any(x509_utils.is_issued_by(certificate, authority) for authority in authorities)


def summarize_certificate(certificate: x509.Certificate) -> CertificateSummary:
    """Extract the details of a certificate that the checks need."""
    return CertificateSummary(
        subject=x509_utils.common_name(certificate.subject),
        issuer=x509_utils.common_name(certificate.issuer),
        valid_from=x509_utils.valid_from(certificate),
        valid_until=x509_utils.valid_until(certificate),
        fingerprint=certificate.fingerprint(hashes.SHA256()).hex(":").upper(),
        serial_number=f"{certificate.serial_number:x}",
    )


def probe(
    host: RemoteHost,
    address: str,
    port: int,
    cluster_name: str,
    tls: TlsSupport,
    credentials: ProbeCredentials,
) -> ProbeResult:
    """Connect from `host` to the arbitrator. Connection errors are returned, not raised."""

    def attempt(max_tls_version: ssl.TLSVersion) -> ProbeResult:
        with relay(host, address, port) as stream:
            return _negotiate(stream, cluster_name, tls, credentials, max_tls_version)

    result = attempt(ssl.TLSVersion.TLSv1_2)
    tls_failed = result.used_tls and result.passed is not ProbeStage.ALL
    if not tls_failed or result.server_certificate is not None:
        return result

    # TLS 1.3 reveals the server's certificate, and gives a more precise reason for a rejection.
    retry = attempt(ssl.TLSVersion.MAXIMUM_SUPPORTED)
    if retry.passed is not ProbeStage.ALL or result.is_version_refused:
        return retry
    # In TLS 1.3, success is only silence, which does not disprove the first failure.
    return replace(
        result,
        server_certificate=retry.server_certificate,
        server_has_trusted_issuer=retry.server_has_trusted_issuer,
    )


def _negotiate(
    stream: Relay,
    cluster_name: str,
    tls: TlsSupport,
    credentials: ProbeCredentials,
    max_tls_version: ssl.TLSVersion,
) -> ProbeResult:
    """Exchange PREINIT, and continue with TLS if both sides agree on it."""
    result = ProbeResult(ProbeStage.NOTHING)
    try:
        connect_s = stream.wait_until_connected()
        result = ProbeResult(ProbeStage.TCP, round_trip_s=connect_s)

        reader = FrameReader(INITIAL_MESSAGE_SIZE)
        encoded_name = ClusterName(cluster_name.encode("utf-8", "surrogateescape"))
        sent_at = time.monotonic()
        stream.send(encode(Preinit(1, encoded_name)))
        reply = _receive_preinit_reply(reader, stream)
        reply_s = time.monotonic() - sent_at
        if reply.tls_supported is None:
            raise Disconnected("the answer is incomplete")
        result = replace(
            result,
            passed=ProbeStage.PREINIT,
            server_tls=TLS_NAMES[reply.tls_supported],
            round_trip_s=reply_s if connect_s is None else min(reply_s, connect_s),
        )

        match negotiate_tls(tls, reply.tls_supported):
            case TlsChoice.INCOMPATIBLE:
                return result
            case TlsChoice.PLAIN:
                return replace(result, passed=ProbeStage.ALL)
            case TlsChoice.TLS:
                stream.send(encode(StartTls(2)))
                credentials.context.maximum_version = max_tls_version
                tls_result = replace(result, used_tls=True)
                return _perform_handshake(stream, credentials, tls_result, reader.drain())
    except RefusedError as error:
        return replace(result, problem=str(error), is_port_closed=True)
    except Disconnected as error:
        return replace(result, problem=str(error))


def _receive_preinit_reply(reader: FrameReader, stream: Relay) -> PreinitReply:
    """Read the next message, and raise `Disconnected` unless it is a PREINIT_REPLY."""
    while (frame := reader.next_frame()) is None:
        reader.feed(stream.receive())
    if not isinstance(frame, Frame):
        raise Disconnected(UNKNOWN_PROTOCOL_TEXT)
    try:
        message = decode(frame.type, frame.body)
    except DecodeError:
        raise Disconnected(UNKNOWN_PROTOCOL_TEXT) from None
    if isinstance(message, ServerError):
        raise Disconnected(f"the answer is error {message.error_code}")
    if not isinstance(message, PreinitReply):
        raise Disconnected(UNKNOWN_PROTOCOL_TEXT)
    return message


def _perform_handshake(
    stream: Relay, credentials: ProbeCredentials, result: ProbeResult, buffered: bytes
) -> ProbeResult:
    """Add the TLS handshake's outcome to `result`. `buffered` is data that was already read."""
    tls_stream = TlsStream(credentials.context, SERVER_NAME)
    try:
        tls_stream.feed(buffered)
        while not tls_stream.do_handshake():
            stream.send(tls_stream.data_to_send())
            tls_stream.feed(stream.receive())
        stream.send(tls_stream.data_to_send())

        certificate = x509.load_der_x509_certificate(tls_stream.peer_certificate_der())
        is_trusted = _is_issued_by_any(certificate, credentials.authorities)
        result = replace(
            result,
            passed=ProbeStage.TLS,
            server_certificate=summarize_certificate(certificate),
            server_has_trusted_issuer=is_trusted,
        )
        if credentials.context.maximum_version != ssl.TLSVersion.TLSv1_2:
            tls_stream.feed(stream.receive_within(TLS_ALERT_TIMEOUT_S))
        # thirdvote rejects a revoked certificate by closing the TLS session, in the same packet
        # that completes the handshake.
        if tls_stream.read(READ_BYTES) is None:
            return replace(result, problem="the arbitrator closed the connection")
    except ssl.SSLError as error:
        reason = explain_tls_error(error)
        # These codes are named from the arbitrator's point of view, and mean that the peer rejects
        # our certificate. Here that is the node's, so TLS itself counts as working.
        if reason.code in SERVER_CERTIFICATE_REJECTED:
            result = replace(result, passed=ProbeStage.TLS)
        is_version_refused = error.reason == "TLSV1_ALERT_PROTOCOL_VERSION"
        return replace(result, problem=reason.detail, is_version_refused=is_version_refused)
    except Disconnected as error:
        return replace(result, problem=str(error))
    except ValueError as error:
        return replace(result, problem=f"the arbitrator's certificate cannot be read: {error}")
    return replace(result, passed=ProbeStage.ALL)
