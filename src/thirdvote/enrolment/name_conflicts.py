"""Prevent a second cluster from getting a certificate for a name that is already in use.

An arbitrator identifies clusters by name, so two with the same name would compete for one vote. A
valid certificate reserves its name, even while no node is connected.

Only an administrator can declare that a request comes from the same cluster, with --replace. The
client's address proves nothing, because port forwarders, proxies, containers and NAT make clients
share addresses. It only decides which hint is given first.

The public functions block, because they read the CA's files and query the arbitrator.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from thirdvote.certificates import inventory, paths, server_certificates
from thirdvote.certificates.inventory import IssuedCertificate
from thirdvote.common.system.formatting import get_zone_suffix
from thirdvote.control_client import ControlClient
from thirdvote.core.model.node_names import join_words
from thirdvote.core.model.offers import RECONNECT, Offer, OfferError, hint_with_offer
from thirdvote.core.portable.quoting import quoted
from thirdvote.errors import UserError
from thirdvote.explain.phrases.rejections import CLUSTER_PLACEHOLDER, format_reconnect_command

TIMEOUT_S = 10.0

MAX_LISTED_NODES = 4

# About as many clusters as one person looks after. With more, a list of the offline ones is noise.
MAX_LISTED_CLUSTERS = 3


def describe_name_holder(
    data: Path, control: Path, cluster: str, own_serials: Collection[str] = ()
) -> str:
    """Describe who is using a cluster name, or return an empty string if it is free.

    A name is free if it has no valid certificate and no connected node.

    Args:
        own_serials: The certificates from earlier attempts of the same setup. They do not count,
            and neither do nodes that use them, which an interrupted setup may have connected.

    Raises:
        UserError: If the CA's files cannot be read.
    """
    issued = inventory.load(paths.pki_layout(data).path)
    certificates = [certificate for certificate in issued if certificate.cluster == cluster]
    valid = _filter_valid(data, certificates)
    nodes = _query_nodes(control, cluster)
    connected = {node["node"] for node in nodes if node["connected"]}
    if connected and own_serials:
        in_use = _query_arbitrator(control, "certificates", "certificates", cluster)
        connected -= {entry["node"] for entry in in_use if entry["serial_number"] in own_serials}

    has_other_certificate = any(
        certificate.serial_number not in own_serials for certificate in valid
    )
    # If no certificate is on record for a cluster, its known nodes reserve the name.
    is_known_only_by_nodes = bool(nodes) and not certificates
    if not (has_other_certificate or connected or is_known_only_by_nodes):
        return ""
    if nodes:
        return _format_nodes(nodes)
    signed_at = (valid[-1].signed_at or valid[-1].valid_from).astimezone()
    return f"it has a valid certificate, signed on {signed_at:%Y-%m-%d at %H:%M}{get_zone_suffix()}"


def check_name_is_free(
    data: Path,
    control: Path,
    cluster: str,
    replace_hint: str,
    own_serials: Collection[str] = (),
    client_addresses: Collection[str] = (),
) -> None:
    """Raise `UserError` if the cluster name is in use.

    Args:
        replace_hint: What the user should do if this is the same cluster.
        own_serials: See `describe_name_holder`.
        client_addresses: The addresses of the requesting cluster.
    """
    taken_by = describe_name_holder(data, control, cluster, own_serials)
    if not taken_by:
        return
    # After `pvecm qdevice remove`, a cluster comes back from the address of its offline nodes.
    is_probably_same = any(
        node["address"] in client_addresses and not node["connected"]
        for node in _query_nodes(control, cluster)
    )
    rename = "change totem.cluster_name in corosync.conf of this one"
    if is_probably_same:
        before = "if this is the same cluster, "
        after = f". If it is another one, {rename}"
    else:
        before = (
            f"every cluster needs a name of its own at an arbitrator: {rename}. If it is the same "
            "cluster, "
        )
        after = ""
    hint, offer = hint_with_offer(RECONNECT, replace_hint, cluster, before=before, after=after)
    raise OfferError(f"the cluster name {quoted(cluster)} is taken: {taken_by}", hint, offer)


def describe_offline_clusters(data: Path, control: Path) -> tuple[str, Offer | None]:
    """Return a warning that known clusters are offline, and need --replace to enroll again.

    It is for a user who opens a window for any cluster. The warning is empty if no cluster is
    offline, or if more than `MAX_LISTED_CLUSTERS` are known. It is returned with its offer.
    """
    try:
        issued = inventory.load(paths.pki_layout(data).path)
        names = {certificate.cluster for certificate in _filter_valid(data, issued)}
    except UserError:
        # A problem with the CA must not prevent opening a window for enrolment by password.
        return "", None
    if len(names) > MAX_LISTED_CLUSTERS:
        return "", None
    offline = [name for name in sorted(names) if _is_offline(control, name)]
    if not offline:
        return "", None

    if len(offline) == 1:
        subject = f"the cluster {quoted(offline[0])} is"
        pronoun = "it"
        argument = offline[0]
    else:
        subject = f"the clusters {join_words(map(quoted, offline))} are"
        pronoun = "one of them"
        argument = CLUSTER_PLACEHOLDER
    instruction = f"run instead: `{format_reconnect_command(argument)}`"
    cluster = offline[0] if len(offline) == 1 else None
    before = f"{subject} known here, and not connected. To connect {pronoun} again, "
    return hint_with_offer(RECONNECT, instruction, cluster, before=before)


def _is_offline(control: Path, cluster: str) -> bool:
    nodes = _query_nodes(control, cluster)
    return bool(nodes) and not any(node["connected"] for node in nodes)


def _filter_valid(data: Path, certificates: Iterable[IssuedCertificate]) -> list[IssuedCertificate]:
    """Return the certificates that are unrevoked, unexpired, and from a trusted CA."""
    trusted = server_certificates.read_trusted_ca_names(paths.pki_layout(data))
    now = datetime.now(UTC)
    return [
        certificate
        for certificate in certificates
        if certificate.revoked_at is None
        and certificate.valid_until > now
        and certificate.authority in trusted
    ]


def describe_name_conflict(data: Path, control: Path, cluster: str) -> str:
    """Return a warning if the cluster name is in use, or else an empty string."""
    replace_hint = "add --replace, or select the dashboard's option to revoke previous certificates"
    try:
        check_name_is_free(data, control, cluster, replace_hint)
    except UserError as error:
        return error.with_hint
    return ""


def _query_nodes(control: Path, cluster: str) -> list[dict[str, Any]]:
    return _query_arbitrator(control, "addresses", "nodes", cluster)


def _query_arbitrator(
    control: Path, command: str, result_key: str, cluster: str
) -> list[dict[str, Any]]:
    """Return a list from the arbitrator's response, or an empty list if the request fails."""
    try:
        with ControlClient(control, TIMEOUT_S) as client:
            return list(client.request({"command": command, "cluster": cluster})[result_key])
    except UserError:
        # The arbitrator is not running.
        return []


def _format_nodes(nodes: list[dict[str, Any]]) -> str:
    parts = []
    for node in nodes[:MAX_LISTED_NODES]:
        state = "is connected from" if node["connected"] else "was last seen at"
        parts.append(f"node {node['node']} {state} {node['address']}")
    text = ", ".join(parts)
    if len(nodes) > MAX_LISTED_NODES:
        text += f", and {len(nodes) - MAX_LISTED_NODES} more"
    return text
