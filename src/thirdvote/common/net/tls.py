"""TLS for the connections between nodes and the arbitrator.

The protocol switches to TLS in the middle of a connection, and the first TLS bytes may arrive in
the same packet as the STARTTLS message. Connections therefore pass their bytes through a
`TlsStream`, which does no I/O, instead of leaving TLS to asyncio.

*Stock* refers to Corosync's own corosync-qdevice and corosync-qnetd, which use the NSS library.
"""

from __future__ import annotations

import hashlib
import ssl
import time
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.portable.bootstrap_command import X509_V_FLAG_NO_CHECK_TIME
from thirdvote.errors import UserError

_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")

# OpenSSL constants for which the ssl module has no names.
X509_V_ERR_CERT_NOT_YET_VALID = 9
X509_V_ERR_CERT_HAS_EXPIRED = 10

_REASON_BY_VERIFY_CODE = {
    X509_V_ERR_CERT_NOT_YET_VALID: ReasonCode.CERTIFICATE_NOT_YET_VALID,
    X509_V_ERR_CERT_HAS_EXPIRED: ReasonCode.CERTIFICATE_EXPIRED,
}

# Substrings of the alerts with which a peer rejects our certificate. "decrypt error" means that the
# certificate was signed by a different CA with the same name.
_CERTIFICATE_ALERTS = ("certificate", "unknown ca", "decrypt error")


def create_server_context(certificate: Path, key: Path, authority: Path | None) -> ssl.SSLContext:
    """Create the arbitrator's TLS context from PEM files.

    `authority` is the CA that signs the nodes' certificates, or None if nodes need no certificate.
    The requested server name is ignored, because stock nodes send one that is not a host name.

    Raises:
        UserError: If OpenSSL cannot load the files.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    # Session resumption would cost memory for each node, and stock nodes never use it, so TLS 1.3
    # sends no tickets. TLS 1.2 keeps them, because OpenSSL would otherwise store the sessions.
    context.num_tickets = 0
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_COMPRESSION
    try:
        # Without a password, OpenSSL would prompt on the terminal if the key is encrypted.
        context.load_cert_chain(certificate, key, password="")
        if authority is not None:
            context.verify_mode = ssl.CERT_REQUIRED
            # Accept certificates that are not valid yet. A host without a real-time clock can boot
            # with a date in the past, and would reject all nodes after a power cut until it reaches
            # an NTP server. OpenSSL checks both dates or neither, so `TlsStream` checks the expiry
            # of the node's own certificate. The CA's dates are checked when it is loaded.
            context.verify_flags |= X509_V_FLAG_NO_CHECK_TIME
            context.load_verify_locations(authority)
    except OSError as error:
        # OpenSSL is stricter than the child process that validates the files.
        raise UserError(
            f"the server certificate, {certificate}, cannot be used ({_format_error(error)})",
            "restore it from a backup; or, if the CA key is here, remove server.crt and "
            "server.key, and the next start makes new ones",
        ) from None
    return context


def create_client_context(
    authority: Path | None, certificate: Path | None = None, key: Path | None = None
) -> ssl.SSLContext:
    """Create a node's TLS context from PEM files.

    Without `authority`, any server certificate is accepted. Without `certificate`, the node
    presents none.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # The name in the server's certificate is not a host name, so the caller has to compare it.
    context.check_hostname = False
    if authority is None:
        context.verify_mode = ssl.CERT_NONE
    else:
        context.load_verify_locations(authority)
    if certificate is not None:
        context.load_cert_chain(certificate, key)
    return context


def is_server_trusted(context: ssl.SSLContext, authority: Path) -> bool:
    """Return whether a node that trusts `authority` would accept the server's certificate now.

    This performs a handshake in memory, because the ssl module has no other way to verify one.
    """
    server = TlsStream(context)
    # Given a str, the ssl module would load the IDNA codec.
    client = TlsStream(create_client_context(authority), server_name=b"localhost")
    try:
        client.do_handshake()
        server.feed(client.data_to_send())
        server.do_handshake()
        client.feed(server.data_to_send())
        # With TLS 1.3, the client's side is complete before the server checks its certificate.
        return client.do_handshake()
    except ssl.SSLError:
        return False


def explain_tls_error(error: ssl.SSLError) -> Reason:
    """Classify the error of a handshake or of an established connection."""
    if isinstance(error, ssl.SSLCertVerificationError):
        code = _REASON_BY_VERIFY_CODE.get(error.verify_code, ReasonCode.CERTIFICATE_NOT_ACCEPTED)
        return Reason(code, detail=error.verify_message)
    if error.reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
        return Reason(ReasonCode.NO_CERTIFICATE)
    text = _format_error(error)
    # Peers also send this alert for a certificate that is not valid yet.
    if "alert certificate expired" in text:
        return Reason(ReasonCode.SERVER_NOT_VALID, detail=text)
    if "alert" in text and any(alert in text for alert in _CERTIFICATE_ALERTS):
        return Reason(ReasonCode.SERVER_NOT_TRUSTED, detail=text)
    return Reason(ReasonCode.TLS_FAILED, detail=text)


def _format_error(error: OSError) -> str:
    """Return the error's reason in lowercase words, such as "tlsv1 alert unknown ca"."""
    reason = getattr(error, "reason", None) or error.strerror or str(error)
    return reason.lower().replace("_", " ")


@dataclass(frozen=True, slots=True)
class PeerCertificate:
    """The relevant fields of a peer's verified certificate."""

    serial_number: int
    # The DNS names, or the common names if there are no DNS names.
    names: tuple[bytes, ...]
    # The subject's common names, separated by commas.
    subject: str
    # The same for the CA that issued the certificate.
    authority: str
    # Unix timestamps.
    valid_from: int
    valid_until: int


class TlsStream:
    """One end of a TLS connection: the client if `server_name` is given, otherwise the server.

    Pass received bytes to `feed`. After any other operation, even one that raised `ssl.SSLError`,
    send the result of `data_to_send` to the peer.

    Attributes:
        established: Whether the handshake has completed.
        bytes_received: The total size of the data passed to `feed`.
    """

    def __init__(self, context: ssl.SSLContext, server_name: str | bytes | None = None) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._ssl = context.wrap_bio(
            self._incoming,
            self._outgoing,
            server_side=server_name is None,
            server_hostname=server_name,
        )
        self.established = False
        self.bytes_received = 0

    def feed(self, data: bytes) -> None:
        """Buffer encrypted bytes that were received from the peer."""
        self.bytes_received += len(data)
        self._incoming.write(data)

    def do_handshake(self) -> bool:
        """Advance the handshake, and return whether it is complete."""
        try:
            self._ssl.do_handshake()
        except ssl.SSLWantReadError:
            return False
        if self._ssl.server_side:
            self._check_expiry()
        self.established = True
        return True

    def _check_expiry(self) -> None:
        """Raise the error that OpenSSL would raise if the node's certificate has expired."""
        certificate = self.peer_certificate()
        if certificate is not None and certificate.valid_until < time.time():
            # It is too late for a handshake alert. Closing lets `doctor` detect the rejection.
            self.close()
            error = ssl.SSLCertVerificationError("certificate has expired")
            error.verify_code = X509_V_ERR_CERT_HAS_EXPIRED
            error.verify_message = "certificate has expired"
            raise error

    def read(self, max_bytes: int) -> bytes | None:
        """Return decrypted data, b"" if more input is needed, or None if the peer has closed."""
        try:
            data = self._ssl.read(max_bytes)
        except ssl.SSLWantReadError:
            return b""
        except ssl.SSLZeroReturnError:
            return None
        # For the ssl module, b"" means that the peer has closed.
        return data or None

    @property
    def is_drained(self) -> bool:
        """Whether `read` needs more input. An empty `read` costs more than reading a message."""
        return not (self._incoming.pending or self._ssl.pending())

    def write(self, data: bytes) -> None:
        """Encrypt `data` and queue it for `data_to_send`."""
        self._ssl.write(data)

    def close(self) -> None:
        """Queue a close_notify alert, without waiting for the peer's."""
        with suppress(ssl.SSLError):
            self._ssl.unwrap()

    def data_to_send(self) -> bytes:
        """Remove and return the encrypted bytes that are queued for the peer."""
        return self._outgoing.read()

    def certificate_names(self) -> tuple[bytes, ...]:
        """Return the names in the peer's certificate, or none without a verified certificate."""
        certificate = self.peer_certificate()
        return () if certificate is None else certificate.names

    def peer_certificate(self) -> PeerCertificate | None:
        """Return the peer's verified certificate. To save memory, it is parsed on each call."""
        return get_peer_certificate(self._ssl)

    def peer_certificate_der(self) -> bytes:
        """Return the peer's certificate, verified or not, or b"" if none or after a TLS error."""
        try:
            return self._ssl.getpeercert(binary_form=True) or b""
        except ValueError:  # OpenSSL reports that no handshake has completed.
            return b""

    def peer_fingerprint(self) -> str:
        """Return `peer_digest` in colon-separated hexadecimal, for display."""
        return self.peer_digest().hex(":").upper()

    def peer_digest(self) -> bytes:
        """Return the SHA-256 digest of the peer's certificate, or b"" without one."""
        der = self.peer_certificate_der()
        return hashlib.sha256(der).digest() if der else b""


def get_peer_certificate(connection: ssl.SSLObject) -> PeerCertificate | None:
    """Return the peer's certificate, or None if it is missing, unverified or malformed."""
    try:
        fields = connection.getpeercert()
        return _parse_certificate(fields) if fields else None
    except ValueError:
        # A name or a date is malformed, so this cannot be a cluster's certificate.
        return None


def _parse_certificate(fields: Any) -> PeerCertificate:
    common_names = _get_common_names(fields.get("subject", ()))
    dns_names = [value for kind, value in fields.get("subjectAltName", ()) if kind == "DNS"]
    return PeerCertificate(
        serial_number=int(fields["serialNumber"], 16),
        # DNS names override the common name, as they do in NSS.
        names=tuple(name.encode() for name in dns_names or common_names),
        subject=", ".join(common_names),
        authority=", ".join(_get_common_names(fields.get("issuer", ()))),
        valid_from=_parse_time(fields["notBefore"]),
        valid_until=_parse_time(fields["notAfter"]),
    )


def _parse_time(text: str) -> int:
    """Convert a time such as "Jan  5 09:34:43 2038 GMT" to a Unix time, or raise ValueError."""
    # `ssl.cert_time_to_seconds` would load `strptime`, which takes 3 % of the time to a first vote.
    month_name, day, clock, year, _ = text.split()
    month = _MONTHS.index(month_name) + 1
    return int(datetime.fromisoformat(f"{year:0>4}-{month:02}-{day:0>2}T{clock}Z").timestamp())


def _get_common_names(distinguished_name: Any) -> list[str]:
    return [value for rdn in distinguished_name for key, value in rdn if key == "commonName"]
