"""TLS for the HTTPS endpoint: its server certificate, and the certificates of clusters."""

from __future__ import annotations

import asyncio
import ssl
import time
from collections.abc import Sequence
from pathlib import Path

from thirdvote.certificates import paths, revocation_list, rollover, x509_utils
from thirdvote.common.net.tls import PeerCertificate, get_peer_certificate
from thirdvote.core.portable.bootstrap_command import X509_V_FLAG_NO_CHECK_TIME, derive_server_name
from thirdvote.errors import UserError, describe_error


class TlsContextLoader:
    """Loads the arbitrator's certificate from the data directory, and again when it changes."""

    def __init__(self, data: Path) -> None:
        self._data = data
        self._context: ssl.SSLContext | None = None
        # The modification times of the files that `_context` was loaded from.
        self._mtimes: list[int] = []

    def load(self) -> ssl.SSLContext:
        """Return the TLS context, reloading it if its files have changed.

        If a reload fails, the previous context stays in use.

        Raises:
            UserError: If no context has been loaded yet, and loading fails.
        """
        layout = paths.pki_layout(self._data)
        ca_paths = rollover.list_trusted_ca_paths(layout)
        try:
            files = (layout.server_certificate, layout.server_key, *ca_paths)
            mtimes = [path.stat().st_mtime_ns for path in files]
            if self._context is None or mtimes != self._mtimes:
                self._context = _create_context(layout, ca_paths)
                self._mtimes = mtimes
        except (OSError, UserError) as error:
            if self._context is None:
                raise UserError(
                    f"the server certificate cannot be used: {describe_error(error)}",
                    "`thirdvote ca show` says more",
                ) from None
        return self._context


def _create_context(layout: paths.PkiLayout, ca_paths: Sequence[Path]) -> ssl.SSLContext:
    """Return a context that presents a previous CA's certificate to the nodes that ask for it."""
    previous_contexts: dict[str | None, ssl.SSLContext] = {}
    for number in rollover.list_previous_ca_numbers(layout):
        ca = x509_utils.read_certificate(layout.previous_ca(number), rollover.CA_CERTIFICATE_LABEL)
        name = derive_server_name(x509_utils.public_key_der(ca))
        previous_contexts[name] = _load_context(ca_paths, layout.previous_server(number))

    def select_certificate(
        connection: ssl.SSLSocket | ssl.SSLObject, name: str | None, _: object
    ) -> None:
        if name in previous_contexts:
            connection.context = previous_contexts[name]

    context = _load_context(ca_paths, layout.server_certificate, layout.server_key)
    if previous_contexts:
        context.sni_callback = select_certificate
    return context


def _load_context(
    ca_paths: Sequence[Path], certificate: Path, key: Path | None = None
) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.load_cert_chain(certificate, key)
    for path in ca_paths:
        context.load_verify_locations(path)
    # Joining nodes have no certificate yet, but some routes need one.
    context.verify_mode = ssl.CERT_OPTIONAL
    # As on the voting port, a clock in the past must not lock out the nodes: that would block a
    # takeover after a power cut. `authenticate_cluster` checks the expiry.
    context.verify_flags |= X509_V_FLAG_NO_CHECK_TIME
    return context


async def authenticate_cluster(data: Path, connection: ssl.SSLObject) -> str | None:
    """Return the cluster named in the client's certificate, or None if that is not valid."""
    certificate = get_peer_certificate(connection)
    if certificate is None or certificate.valid_until < time.time():
        return None
    der = connection.getpeercert(binary_form=True) or b""
    if not await asyncio.to_thread(_is_trusted, data, certificate, der):
        return None
    # As on the voting port, DNS names override the common name, and there must be only one.
    names = set(certificate.names)
    return names.pop().decode() if len(names) == 1 else None


def _is_trusted(data: Path, certificate: PeerCertificate, der: bytes) -> bool:
    layout = paths.pki_layout(data)
    revocations = revocation_list.read(layout.path)
    is_revoked = revocations.is_revoked(
        certificate.serial_number, certificate.names, certificate.valid_from
    )
    return not is_revoked and rollover.is_still_accepted(layout, der)
