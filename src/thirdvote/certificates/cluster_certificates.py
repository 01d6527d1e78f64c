"""Issue and revoke cluster certificates on behalf of an administrator or an enrolling node."""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from thirdvote.certificates import (
    arbitrator_client,
    cluster_enrolments,
    files,
    inventory,
    paths,
    revocation,
    revocation_list,
    rollover,
    server_certificates,
    signing,
    x509_utils,
)
from thirdvote.certificates.arbitrator_client import VoteNeed
from thirdvote.certificates.cluster_enrolments import ClosedEnrolments
from thirdvote.certificates.revocation import RevocationTarget
from thirdvote.errors import UserError
from thirdvote.types import ClusterName, format_cluster_name


def sign(  # noqa: PLR0913
    data_dir: Path,
    request: bytes,
    cluster_name: str,
    now: datetime | None = None,
    *,
    issue_method: str = "cli",
    requester: str = "",
    replace: bool = False,
    control_socket: Path | None = None,
    ca_fingerprint: str = "",
) -> bytes:
    """Sign a certificate request (DER or PEM), and return the certificate as DER.

    The certificate is first added to the inventory, the database of issued certificates. If its
    cluster was revoked as a whole, the revocation list then gets an exemption for it. A running
    arbitrator is notified if that list changed, or while the CA is being replaced (a rollover).

    Args:
        issue_method: How the request arrived: one of `inventory.ISSUE_METHODS`.
        requester: The address or user that sent the request.
        replace: Whether to revoke the cluster's other certificates immediately.
        control_socket: The arbitrator's control socket, if it is not the default one.
        ca_fingerprint: The fingerprint of the CA that must sign. Empty accepts any CA.

    Raises:
        InvalidCsrError: If the request is unacceptable.
        UserError: For other failures. No certificate has been issued.
    """
    now = now or datetime.now(UTC)
    assert issue_method in inventory.ISSUE_METHODS, issue_method
    key = signing.extract_public_key(signing.validate_request(request, cluster_name))
    pki = paths.pki_layout(data_dir)
    server_certificates.check_initialized(data_dir)
    server_certificates.check_authority(pki, now)

    with files.locked(pki.path):
        server_certificates.check_ca_fingerprint(data_dir, ca_fingerprint)
        ca = server_certificates.load_authority(data_dir)
        certificate = signing.sign_cluster_certificate(key, cluster_name, ca, now)
        entry = x509_utils.to_inventory_entry(
            certificate, cluster_name, issue_method, requester, now
        )
        inventory.add(pki.path, [entry], now)

    try:
        with files.locked(pki.path):
            list_changed = revocation.accept_new(pki.path, entry, now, revoke_others=replace)
            needs_reload = list_changed or rollover.is_in_progress(pki)
        if needs_reload:
            arbitrator_client.reload_certificates(
                control_socket or arbitrator_client.default_control_socket(data_dir)
            )
    except UserError:
        # The requester will not receive this certificate, so it must not reserve the cluster name.
        with suppress(UserError):
            inventory.remove(pki.path, entry.serial_number)
        raise
    return x509_utils.certificate_der(certificate)


def revoke(
    data_dir: Path,
    name_or_serial: str,
    reason: str,
    check_quorum: Callable[[str, Collection[str] | None], object] | None,
) -> tuple[RevocationTarget, ClosedEnrolments]:
    """Revoke a cluster's certificates, or a single one, and return what was selected and closed.

    A whole cluster also loses its enrolment windows and tokens. The caller has to close the
    affected connections.

    Args:
        check_quorum: Called first for each affected cluster, with the serial numbers to revoke,
            or None for the whole cluster. It should raise `UserError` if nodes would lose quorum.
    """
    target = revocation.resolve_target(data_dir, name_or_serial)
    if check_quorum is not None:
        serial_numbers = None
        if target.cluster is None:
            serial_numbers = [entry.serial_number for entry in target.certificates]
        for cluster in target.clusters:
            check_quorum(cluster, serial_numbers)
    enrolments = ClosedEnrolments()
    if target.cluster is not None:
        # Close first, or a certificate that is signed in between would stay valid.
        enrolments = cluster_enrolments.close(data_dir, target.cluster)
    # There is no PKI directory if TLS has always been off.
    if paths.pki_layout(data_dir).path.exists():
        revocation.revoke(data_dir, target, reason)
    return target, enrolments


def check_can_revoke(
    data_dir: Path,
    cluster: str,
    serial_numbers: Collection[str] | None,
    need: VoteNeed,
    force_text: str,
) -> None:
    """Raise `UserError` if an administrator's revocation would cost quorum or lock out a node.

    Args:
        serial_numbers: The certificates to revoke, or None for the whole cluster.
        force_text: How to revoke them anyway, such as "add --force".
    """
    name = format_cluster_name(ClusterName(cluster.encode()))
    hint = f"wait until its nodes are together again, or {force_text}"
    arbitrator_client.check_keeps_quorum(need, name, "nothing was revoked", hint)
    # Such a node could neither reconnect, which needs all nodes, nor take over, which needs a
    # certificate. A cluster that was retired or renamed one node at a time looks the same.
    if need.is_short_of_nodes and _removes_all_access(data_dir, cluster, serial_numbers):
        raise UserError(
            f"nothing was revoked: {name} was last seen with too few nodes for quorum without the "
            "arbitrator's vote, and a node that is off or waiting would be locked out",
            "wait until all its nodes are up. If the cluster is gone or has a new name, or a node "
            f"was stolen, {force_text}",
        )


def _removes_all_access(
    data_dir: Path, cluster: str, serial_numbers: Collection[str] | None
) -> bool:
    """Return whether a revocation would take the last valid certificate from a cluster."""
    pki_dir = paths.pki_layout(data_dir).path
    if not pki_dir.exists():
        return False
    usable = inventory.filter_usable(inventory.load(pki_dir), datetime.now(UTC))
    valid_serials = {entry.serial_number for entry in usable if entry.cluster == cluster}
    if serial_numbers is not None:
        return bool(valid_serials) and valid_serials.issubset(serial_numbers)
    # Until it is revoked as a whole, a cluster may have certificates that are not on record.
    revocations = revocation_list.read(pki_dir)
    return bool(valid_serials) or revocations.with_cluster(cluster) != revocations
