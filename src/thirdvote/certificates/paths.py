"""The locations of certificates and keys, on the arbitrator and on nodes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

# The NSS database of corosync-qnetd and its tools.
STOCK_DIRECTORY = Path("/etc/corosync/qnetd/nssdb")

# The names that Corosync's tools give to the two certificates in that database.
SERVER_NICKNAME = "QNetd Cert"
AUTHORITY_NICKNAME = "QNet CA"

# The NSS database of corosync-qdevice and its tools.
NODE_DATABASE = Path("/etc/corosync/qdevice/net/nssdb")

# The PEM files on a node.
NODE_PEM_DIRECTORY = NODE_DATABASE.with_name("thirdvote")
NODE_AUTHORITY = "ca.crt"
NODE_CERTIFICATE = "cluster.crt"
NODE_KEY = "cluster.key"

# The subdirectory of the data directory that holds the certificates.
PKI_DIRECTORY = "pki"


class PkiLayout:
    """The paths of the files in a PKI directory.

    The `earlier-*` files exist only while the CA is being replaced; see `rollover`.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        # The certificate of the current CA. Every node that enrolls gets a copy.
        self.ca_certificate = path / "ca.crt"
        # `ServerPaths` omits this key, because the arbitrator process never uses it.
        self.ca_key = path / "ca.key"
        self.server_certificate = path / "server.crt"
        self.server_key = path / "server.key"
        # The fingerprints of the certificates from previous CAs that are still accepted.
        self.accepted_fingerprints = path / "earlier-nodes"

    def previous_ca(self, number: int) -> Path:
        """Return the path of a previous CA's certificate. Number 1 is the most recent."""
        return self.path / f"earlier-{number}.crt"

    def previous_server(self, number: int) -> Path:
        """Return the path of the file with the server's key and certificate for a previous CA."""
        return self.path / f"earlier-{number}.pem"


@dataclass(frozen=True, slots=True)
class ServerPaths:
    """The PEM files that an arbitrator needs to verify nodes and to identify itself."""

    ca_certificate: Path
    server_certificate: Path
    server_key: Path


@dataclass(frozen=True, slots=True)
class PreviousCaFiles:
    """What the arbitrator needs to serve the nodes of previous CAs during a rollover."""

    # One entry per previous CA, newest first. The server's certificate and key share a file.
    server_paths: Sequence[ServerPaths]
    # The hexadecimal SHA-256 fingerprints of the node certificates that are still accepted.
    accepted_fingerprints: Sequence[str]
    # For each cluster, the newest CA that has signed a certificate for it: 0 is the current CA,
    # 1 is the most recent previous CA, and so on.
    newest_ca_by_cluster: Mapping[str, int]
    # The common name of the current CA.
    current_ca_name: str


def pki_layout(data_dir: Path) -> PkiLayout:
    """Return the layout of the PKI directory inside a data directory."""
    return PkiLayout(data_dir / PKI_DIRECTORY)


def server_paths(data_dir: Path) -> ServerPaths:
    """Return the server's files for the current CA, which is the one that new nodes trust."""
    pki = pki_layout(data_dir)
    return ServerPaths(pki.ca_certificate, pki.server_certificate, pki.server_key)


def extracted_server_paths(directory: Path) -> ServerPaths:
    """Return the paths, in `directory`, of the PEM files extracted from an NSS database."""
    return ServerPaths(
        ca_certificate=directory / "thirdvote-ca.crt",
        server_certificate=directory / "thirdvote-server.crt",
        server_key=directory / "thirdvote-server.key",
    )


def cluster_certificate_path(nss_dir: Path, cluster_name: str) -> Path:
    """Return the path where Corosync's tool stores a signed certificate for `pvecm` to fetch."""
    return nss_dir / f"cluster-{cluster_name}.crt"
