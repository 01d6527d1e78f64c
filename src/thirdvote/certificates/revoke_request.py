"""Handle a `revoke` request of a control socket, with the same checks as `thirdvote ca revoke`.

The dashboard needs this request, because it does not write the CA's files. The arbitrator handles
it in a child process, and the enrolment process handles it too. Both block in this module.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from thirdvote.certificates import arbitrator_client, cluster_certificates, inventory, paths
from thirdvote.core.portable.quoting import quoted
from thirdvote.core.settings.text import did_you_mean
from thirdvote.errors import UserError

# Only an administrator can force a revocation. A node cannot.
FORCE_TEXT = "force it (--force, or the checkbox of the Revoke form)"


def handle_revoke(data: Path, control: Path, request: Mapping[str, Any]) -> dict[str, Any]:
    """Revoke certificates, disconnect their nodes, and return the fields of the response.

    The request's "certificate" is a serial number, or a cluster's name for all of that cluster's
    certificates. "because" is the reason to record, and "force" skips `_check_can_revoke`.
    """
    target = request.get("certificate")
    reason = request.get("because", "")
    forced = request.get("force") is True
    if not isinstance(target, str) or not target or not isinstance(reason, str):
        hint = "give a serial number, or a cluster's name to revoke all of its certificates"
        raise UserError("the request does not say which certificate", hint)
    arbitrator_client.fetch_and_record_certificates(data, control)
    revoked, enrolments = cluster_certificates.revoke(
        data, target, reason, None if forced else partial(_check_can_revoke, data, control)
    )
    ended = arbitrator_client.disconnect_revoked(control, revoked.cluster)
    return {
        "revoked": [
            {
                "serial_number": certificate.serial_number,
                "cluster": certificate.cluster,
                "valid_until": certificate.valid_until.isoformat(),
            }
            for certificate in revoked.certificates
        ],
        "ended": ended,
        "closed_enrolments": enrolments.closed,
        "warnings": enrolments.warnings,
    }


def _check_can_revoke(
    data: Path, control: Path, cluster: str, serial_numbers: Collection[str] | None
) -> None:
    """Raise `UserError` if the cluster is unknown, or its nodes need the certificates.

    `serial_numbers` is None if all of the cluster's certificates are to be revoked.
    """
    if serial_numbers is None:
        _check_known(data, control, cluster)
    if need := arbitrator_client.query_vote_need(control, cluster, serial_numbers):
        cluster_certificates.check_can_revoke(data, cluster, serial_numbers, need, FORCE_TEXT)


def _check_known(data: Path, control: Path, cluster: str) -> None:
    """Raise `UserError` if the cluster has no certificate or node on record, as after a typo."""
    names = {certificate.cluster for certificate in inventory.load(paths.pki_layout(data).path)}
    if cluster not in names and not arbitrator_client.has_known_nodes(control, cluster):
        hint = (
            f"{did_you_mean(cluster, names)}To refuse unknown certificates of this name, force it"
        )
        raise UserError(f"nothing was revoked: no cluster {quoted(cluster)} is known", hint)
