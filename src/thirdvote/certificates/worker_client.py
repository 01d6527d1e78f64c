"""Create and read certificates in a child process.

This keeps both the CA key and the cryptography library out of the arbitrator's memory. A
`UserError` in the child is raised again in the caller.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from thirdvote.certificates.expiry_warning import CertificateWarning
from thirdvote.certificates.paths import SERVER_NICKNAME, PreviousCaFiles, ServerPaths

# A call takes a fraction of a second, but most of a minute on the slowest boards.
WORKER_TIMEOUT_S = 180.0


@dataclass(frozen=True, slots=True)
class ServerCredentials:
    """The arbitrator's certificate files, and what the child process learned about them."""

    # None if TLS is off.
    paths: ServerPaths | None = None
    # Whether a new CA was created because there were no certificates.
    created: bool = False
    # Whether the server certificate was replaced, usually because it was about to expire.
    renewed: bool = False
    warnings: tuple[CertificateWarning, ...] = ()
    # JSON descriptions of the arbitrator's own certificates, by role.
    certificate_details: Mapping[str, Any] = field(default_factory=dict)
    # The hash of the server's public key. Empty without TLS, or with a stock database.
    key_pin: str = ""
    # None unless a CA rollover is in progress.
    previous_cas: PreviousCaFiles | None = None
    # The clusters that have a certificate from a CA that is no longer trusted.
    stranded_clusters: frozenset[str] = frozenset()
    # Whether this arbitrator had another CA before the current one.
    was_replaced: bool = False
    # For each cluster that has a valid certificate, by printable name: the Unix time at which one
    # was last used, or `-inf` for never.
    last_use_by_cluster: Mapping[str, float] = field(default_factory=dict)
    # Whether it is certain that no cluster has ever been issued a certificate.
    is_ca_unused: bool = False


@dataclass(frozen=True, slots=True)
class NodeCredentials:
    """A node's trusted CAs, its certificate and its key, as PEM text."""

    authorities: str
    certificate: str
    key: str


def prepare_data(data_dir: Path) -> ServerCredentials:
    """Load the certificates in a data directory, creating or renewing them if necessary."""
    credentials: ServerCredentials = _call_worker(
        "thirdvote.certificates.worker:prepare_data", data_dir
    )
    return credentials


def prepare_stock(
    nss_dir: Path, runtime_dir: Path, nickname: str = SERVER_NICKNAME
) -> ServerCredentials:
    """Extract the server's certificates from an NSS database into PEM files.

    The files are written to `nss_dir`, or below `runtime_dir` if that is not writable.
    """
    credentials: ServerCredentials = _call_worker(
        "thirdvote.certificates.worker:prepare_stock", nss_dir, runtime_dir, nickname
    )
    return credentials


def read_node(directory: Path, nickname: str) -> NodeCredentials:
    """Read a node's credentials from the NSS database or the PEM files in `directory`."""
    credentials: NodeCredentials = _call_worker(
        "thirdvote.certificates.stock:read_node", directory, nickname
    )
    return credentials


def record_uses(data_dir: Path, control_socket: Path) -> None:
    """Record in the inventory which certificates the connected nodes use.

    The child queries the arbitrator, which must therefore keep serving its control socket.
    """
    function = "thirdvote.certificates.arbitrator_client:fetch_and_record_certificates"
    _call_worker(function, data_dir, control_socket)


def revoke(data_dir: Path, control_socket: Path, request: Mapping[str, Any]) -> dict[str, Any]:
    """Handle a `revoke` request. As in `record_uses`, the child queries the arbitrator."""
    response: dict[str, Any] = _call_worker(
        "thirdvote.certificates.revoke_request:handle_revoke", data_dir, control_socket, request
    )
    return response


def _call_worker(function: str, *arguments: object) -> Any:
    # The worker imports this module too, and starts sooner without asyncio.
    from thirdvote.common.children import child_process

    return child_process.call_in_subprocess(function, *arguments, timeout_s=WORKER_TIMEOUT_S)
