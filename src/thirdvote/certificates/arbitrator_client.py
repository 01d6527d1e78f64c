"""Certificate-related requests to the running arbitrator, and helpers for the responses.

These functions find out which certificates the connected nodes present, notify the arbitrator
when certificates have changed, and work out which nodes a revocation would leave without quorum.
Most requests go through the control socket, and raise `UserError` if they fail.

The *inventory* is the database of the certificates that clusters have. The arbitrator sees which
of them are in use, and `fetch_and_record_certificates` copies that into the inventory.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple

from thirdvote.certificates import inventory, paths
from thirdvote.certificates.inventory import CertificateUse, IssuedCertificate
from thirdvote.common.snapshot import fetch_snapshot
from thirdvote.control_client import ControlClient, NotRunning
from thirdvote.core.model.cluster import Cluster
from thirdvote.core.model.node_names import SOURCE_CLUSTER, format_node, join_words, names_by_id
from thirdvote.core.portable.fault_tolerance import count_reported_votes
from thirdvote.core.portable.grammar import has_or_have
from thirdvote.core.settings import CONTROL_SOCKET, ENROLMENT_SOCKET, ENROLMENT_TIMEOUT_S
from thirdvote.errors import UserError

# The arbitrator reads certificates in a child process, which takes seconds on a small board.
TIMEOUT_S = 90.0

# How many nodes the inventory lists for one certificate. A typical cluster has two or three.
MAX_NODES = 40

# A node's certificate, as the `certificates` request describes it. "node" is the node's ID.
# "subject" and "authority" are the common names of the certificate and of the CA that signed it.
PeerCertificateJson = Mapping[str, Any]


class VoteNeed(NamedTuple):
    """How a cluster depends on the arbitrator's vote."""

    # The names of the nodes that have quorum now, and would lose it without the vote.
    dependent_nodes: Sequence[str] = ()
    # Whether the nodes that were seen last, which may be off or waiting, are too few for quorum.
    is_short_of_nodes: bool = False


def format_node_label(certificate: PeerCertificateJson) -> str:
    """Return the display name of the node that presented a certificate."""
    node_id = certificate["node"]
    return format_node(node_id, {node_id: certificate.get("node_name") or ""})


def default_control_socket(data_dir: Path) -> Path:
    """Return the default path of the control socket."""
    return data_dir / CONTROL_SOCKET


def reload_certificates(control_socket: Path) -> int | None:
    """Make the arbitrator reload its certificates and the revocation list.

    Returns:
        The number of connections that it closed as a result, or None if it is not running.
    """
    try:
        with ControlClient(control_socket, TIMEOUT_S) as client:
            closed_count = client.request({"command": "reload-certificates"})["ended"]
    except NotRunning:
        return None
    return int(closed_count)


def restart_enrolment(data_dir: Path) -> None:
    """Restart the enrolment process, so that the next request finds the new CA. Ignores errors.

    By itself, the process notices a new CA up to a second later, and rejects `enroll open` until
    then.
    """
    enrolment_socket = data_dir / ENROLMENT_SOCKET
    # The request fails if enrolment is off, or if the process is already exiting.
    with suppress(UserError), ControlClient(enrolment_socket, ENROLMENT_TIMEOUT_S) as client:
        client.request({"command": "restart"})


def invalidate_node_names(control_socket: Path, cluster: str) -> None:
    """Notify the arbitrator that a cluster's reported node names may be stale. Ignores errors."""
    with suppress(UserError), ControlClient(control_socket, TIMEOUT_S) as client:
        client.request(
            {"command": "name-nodes", "cluster": cluster, "source": SOURCE_CLUSTER, "names": []}
        )


def disconnect_revoked(control_socket: Path, cluster: str | None) -> int | None:
    """Close the connections that use newly revoked certificates.

    Pass `cluster` if all of its certificates were revoked, and None for individual ones. The
    result is that of `reload_certificates`.
    """
    try:
        closed_count = reload_certificates(control_socket)
        # Stop expecting a cluster that had no connected node. It may have been removed while the
        # arbitrator was not running.
        if closed_count == 0 and cluster is not None:
            with ControlClient(control_socket, TIMEOUT_S) as client:
                client.request({"command": "forget-names", "cluster": cluster, "removed": True})
        return closed_count
    except UserError as error:
        message = (
            "the list refuses them from the next start on, "
            f"but the running arbitrator could not read it: {error}"
        )
        first_step = f"{error.hint}; then " if error.hint else ""
        raise UserError(message, f"{first_step}run the command again") from None


def has_known_nodes(control_socket: Path, cluster: str) -> bool:
    """Return whether the arbitrator is running, and has seen a node of the cluster."""
    with suppress(NotRunning), ControlClient(control_socket, TIMEOUT_S) as client:
        return bool(client.request({"command": "addresses", "cluster": cluster})["nodes"])
    return False


def query_vote_need(
    control_socket: Path,
    cluster: str,
    serial_numbers: Collection[str] | None = None,
    kept_serial: str = "",
) -> VoteNeed | None:
    """Return how a cluster depends on the vote, or None if the arbitrator is not running.

    If `serial_numbers` is given, only nodes that present one of those certificates count as
    dependent. Nodes that present the certificate `kept_serial` never do.
    """
    try:
        with ControlClient(control_socket, TIMEOUT_S) as client:
            snapshot = fetch_snapshot(client, cluster)
            node_ids = None
            if serial_numbers is not None or kept_serial:
                response = client.request({"command": "certificates", "cluster": cluster})
                node_ids = [
                    int(certificate["node"])
                    for certificate in response["certificates"]
                    if certificate["serial_number"] != kept_serial
                    and (serial_numbers is None or certificate["serial_number"] in serial_numbers)
                ]
    except NotRunning:
        return None
    was_short = any(offline.needed_vote for offline in snapshot.offline)
    return VoteNeed(
        dependent_nodes=[
            name for state in snapshot.connected for name in find_dependent_nodes(state, node_ids)
        ],
        is_short_of_nodes=was_short or any(map(_is_short_of_nodes, snapshot.connected)),
    )


def find_dependent_nodes(cluster: Cluster, node_ids: Iterable[int] | None = None) -> list[str]:
    """Return the names of the nodes that have the vote and would be inquorate without it.

    If `node_ids` is given, consider only those nodes.
    """
    minority = _find_minority_nodes(cluster)
    selected = minority if node_ids is None else minority.intersection(node_ids)
    dependent = [node.node for node in cluster.nodes if node.has_vote and node.node in selected]
    names = names_by_id(cluster.names)
    return [format_node(node_id, names) for node_id in dependent]


def _is_short_of_nodes(cluster: Cluster) -> bool:
    """Return whether none of the reported partitions has quorum without the vote."""
    # A node that has only just connected has not reported its partition yet.
    reporting = {node.node for node in cluster.nodes if node.membership_list}
    return bool(reporting) and reporting <= _find_minority_nodes(cluster)


def _find_minority_nodes(cluster: Cluster) -> set[int]:
    """Return the IDs of the connected nodes whose partition is inquorate without the vote."""
    configured = {peer.node for node in cluster.nodes for peer in node.config_list}
    reported_votes = cluster.times.votes if cluster.times else ()
    vote_count = count_reported_votes(configured, cluster.algorithm, reported_votes)

    minority = set()
    for node in cluster.nodes:
        members = configured.intersection(peer.node for peer in node.membership_list)
        if not vote_count.are_quorate(members, with_device=False):
            minority.add(node.node)
    return minority


def format_quorum_warning(cluster: str, nodes: Sequence[str]) -> str:
    """Format the warning that the named nodes, at least one, would lose quorum."""
    opening = f"{join_words(nodes)} of {cluster} {has_or_have(nodes)}"
    return f"{opening} quorum only with the arbitrator's vote now, and would lose it"


def check_keeps_quorum(need: VoteNeed | None, cluster: str, outcome: str, hint: str) -> None:
    """Raise `UserError`, starting with `outcome`, if nodes would lose quorum without the vote."""
    if need and need.dependent_nodes:
        raise UserError(f"{outcome}: {format_quorum_warning(cluster, need.dependent_nodes)}", hint)


def fetch_and_record_certificates(
    data_dir: Path, control_socket: Path
) -> list[PeerCertificateJson] | None:
    """Fetch the certificates of all connected nodes, and record them in the inventory.

    The certificates of nodes that have left are recorded too, but not returned. Returns None if
    the arbitrator is not running.
    """
    try:
        with ControlClient(control_socket, TIMEOUT_S) as client:
            response = client.request({"command": "certificates", "departed": True})
    except NotRunning:
        return None
    record_certificates(data_dir, response["certificates"], departed=response.get("departed", ()))
    return list(response["certificates"])


def record_certificates(
    data_dir: Path,
    connected: Sequence[PeerCertificateJson],
    now: datetime | None = None,
    departed: Sequence[PeerCertificateJson] = (),
) -> None:
    """Record in the inventory which nodes use which certificates, adding any that it lacks.

    The certificates in `departed` are no longer in use, so they are added but not marked as used.
    """
    if not connected and not departed:
        return
    now = now or datetime.now(UTC)
    pki_dir = paths.pki_layout(data_dir).path
    peers_by_serial = {peer["serial_number"]: peer for peer in (*departed, *connected)}
    nodes_by_serial: dict[str, list[str]] = {}
    for peer in connected:
        nodes_by_serial.setdefault(peer["serial_number"], []).append(str(peer["node"]))

    recorded_serials = {certificate.serial_number for certificate in inventory.load(pki_dir)}
    new_entries = [
        _to_inventory_entry(peer)
        for serial, peer in peers_by_serial.items()
        if serial not in recorded_serials
    ]
    if new_entries:
        inventory.add(pki_dir, new_entries, now)

    uses = [
        CertificateUse(serial, now, ", ".join(nodes[:MAX_NODES]))
        for serial, nodes in nodes_by_serial.items()
    ]
    inventory.record_uses(pki_dir, uses)


def _to_inventory_entry(peer: PeerCertificateJson) -> IssuedCertificate:
    return IssuedCertificate(
        serial_number=str(peer["serial_number"]),
        authority=str(peer["authority"]),
        cluster=str(peer["cluster"]),
        subject=f"CN={peer['subject']}",
        fingerprint_sha256=str(peer["fingerprint_sha256"]),
        way="seen",
        asked_by="",
        signed_at=None,
        valid_from=datetime.fromisoformat(peer["valid_from"]),
        valid_until=datetime.fromisoformat(peer["valid_until"]),
    )


def find_clusters_on_old_ca(
    issued: Iterable[IssuedCertificate],
    connected: Iterable[PeerCertificateJson],
    old_ca_names: Collection[str],
    new_ca_name: str,
    now: datetime,
) -> dict[str, str]:
    """Return the clusters that could not connect if the rollover ended now, with the reasons.

    During a rollover (the replacement of a CA), certificates from the old CAs are still accepted.
    A cluster depends on that if it has none from the new CA, or a node still presents an old one.
    """
    usable = inventory.filter_usable(issued, now)
    migrated = {entry.cluster for entry in usable if entry.authority == new_ca_name}
    reasons = {
        entry.cluster: "has no certificate of the new CA"
        for entry in usable
        if entry.authority in old_ca_names and entry.cluster not in migrated
    }
    for peer in connected:
        if peer["authority"] in old_ca_names:
            reason = f"{format_node_label(peer)} still shows a certificate of the old CA"
            reasons[str(peer["cluster"])] = reason
    return dict(sorted(reasons.items()))
