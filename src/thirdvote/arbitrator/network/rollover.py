"""Keep nodes connected while the certificate authority (CA) is being replaced.

A node trusts only the CA that its cluster was enrolled with, and before TLS starts it reveals only
the cluster's name. So the server first offers the certificate that the cluster probably trusts. If
the handshake fails, the node's next attempt gets a different one. corosync-qdevice retries within
4.5 s.

CAs are identified by index: 0 is the current CA, 1 is its predecessor, and so on.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from thirdvote.common.net.tls import PeerCertificate
from thirdvote.types import ClusterName

# How many nodes with failed handshakes are remembered. A forgotten node starts over with the
# likeliest certificate.
MAX_TRACKED_NODES = 20_000


@dataclass(frozen=True, slots=True)
class CertificateOffer:
    """The choice of server certificate for one handshake."""

    cluster: ClusterName | None
    source: str
    # The index of the CA that the node is assumed to trust.
    ca_index: int


class CaRollover:
    """Chooses server certificates, and decides which client certificates are still accepted.

    Args:
        previous_contexts: A TLS context for the nodes of each previous CA, newest first.
        allowed_fingerprints: The SHA-256 fingerprints of the node certificates that previous CAs
            are known to have issued. Any other may have been signed with a stolen key.
        ca_index_by_cluster: The CA that each cluster probably trusts.
        current_ca_name: The common name of the current CA.
    """

    def __init__(
        self,
        previous_contexts: Sequence[ssl.SSLContext],
        allowed_fingerprints: Iterable[str],
        ca_index_by_cluster: Mapping[str, int],
        current_ca_name: str,
    ) -> None:
        self._previous_contexts = previous_contexts
        self._allowed_digests = frozenset(
            bytes.fromhex(fingerprint.replace(":", "")) for fingerprint in allowed_fingerprints
        )
        self._ca_index_by_cluster = ca_index_by_cluster
        self._current_ca_name = current_ca_name
        # The CA indexes that have failed for each cluster and source address, oldest entry first.
        self._failures: dict[tuple[ClusterName | None, str], set[int]] = {}

    def choose_certificate(self, cluster: ClusterName | None, source: str) -> CertificateOffer:
        """Choose the certificate for a node that connects from the address `source`."""
        ca_count = len(self._previous_contexts) + 1
        cluster_name = "" if cluster is None else cluster.decode(errors="replace")
        likeliest_index = self._ca_index_by_cluster.get(cluster_name, 0)
        failed_indexes = self._failures.get((cluster, source), ())
        for index in (likeliest_index, *range(ca_count)):
            if index not in failed_indexes:
                return CertificateOffer(cluster, source, index)

        # Every certificate has failed. Nodes behind one address may trust different CAs, and with a
        # fixed order each of them could get the other's certificate forever.
        random_index = os.urandom(1)[0] % ca_count
        return CertificateOffer(cluster, source, random_index)

    def get_context(
        self, offer: CertificateOffer, current_context: ssl.SSLContext
    ) -> ssl.SSLContext:
        if offer.ca_index == 0:
            return current_context
        return self._previous_contexts[offer.ca_index - 1]

    def has_untried_certificate(self, offer: CertificateOffer) -> bool:
        """Return whether another certificate is left to try if this offer fails."""
        failed_indexes = self._failures.get((offer.cluster, offer.source), set())
        ca_count = len(self._previous_contexts) + 1
        return len(failed_indexes | {offer.ca_index}) < ca_count

    def on_handshake_failed(self, offer: CertificateOffer) -> None:
        if len(self._failures) >= MAX_TRACKED_NODES:
            del self._failures[next(iter(self._failures))]
        self._failures.setdefault((offer.cluster, offer.source), set()).add(offer.ca_index)

    def accepts_certificate(
        self, certificate: PeerCertificate, digest: bytes, offer: CertificateOffer | None
    ) -> bool:
        """Return whether a client certificate is from the current CA or explicitly allowed.

        `offer` is None if TLS was started before the rollover began, and when an established
        connection is checked again after a reload.
        """
        used_current_context = offer is None or offer.ca_index == 0
        if used_current_context and certificate.authority == self._current_ca_name:
            return True
        return digest in self._allowed_digests
