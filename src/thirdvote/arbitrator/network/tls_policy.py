"""Choose the server certificate for a handshake, and decide which client certificates to accept."""

from __future__ import annotations

import ssl
from dataclasses import dataclass, field

from thirdvote.arbitrator.network.rollover import CaRollover, CertificateOffer
from thirdvote.certificates.revocation_list import RevocationList
from thirdvote.common.net.tls import PeerCertificate
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.portable.quoting import quoted
from thirdvote.types import ClusterName


@dataclass(frozen=True, slots=True)
class TlsPolicy:
    """The TLS configuration in force. `CertificateManager` replaces it whenever it reloads."""

    # None if TLS is disabled.
    context: ssl.SSLContext | None
    revocations: RevocationList = field(default_factory=RevocationList)
    # Set while the certificate authority (CA) is being replaced.
    rollover: CaRollover | None = None

    def choose_context(
        self, cluster: ClusterName | None, source: str
    ) -> tuple[ssl.SSLContext, CertificateOffer | None]:
        """Return the context for a handshake and, during a rollover, the certificate it offers."""
        assert self.context is not None
        if self.rollover is None:
            return self.context, None
        offer = self.rollover.choose_certificate(cluster, source)
        return self.rollover.get_context(offer, self.context), offer

    def has_untried_certificate(self, offer: CertificateOffer | None) -> bool:
        """Return whether another server certificate is left to try if this offer fails."""
        if self.rollover is None or offer is None:
            return False
        return self.rollover.has_untried_certificate(offer)

    def on_handshake_failed(self, offer: CertificateOffer | None) -> None:
        if self.rollover is not None and offer is not None:
            self.rollover.on_handshake_failed(offer)

    def check_certificate(
        self, certificate: PeerCertificate, digest: bytes, offer: CertificateOffer | None = None
    ) -> Reason | None:
        """Return the reason to reject a certificate that passed TLS verification, if any.

        See `CaRollover.accepts_certificate` for `offer`.
        """
        detail = f"{certificate.serial_number:x} for {quoted(certificate.subject)}"
        is_revoked = self.revocations.is_revoked(
            certificate.serial_number, certificate.names, certificate.valid_from
        )
        if is_revoked:
            return Reason(ReasonCode.CERTIFICATE_REVOKED, detail=detail)
        rollover = self.rollover
        if rollover is not None and not rollover.accepts_certificate(certificate, digest, offer):
            return Reason(ReasonCode.CERTIFICATE_OUTDATED, detail=detail)
        return None
