"""Check a node's certificates, and the result of its test connection to the arbitrator.

The node's *database* is the NSS database of corosync-qdevice. It holds the certificate authorities
that the node trusts, and the cluster's certificate with its private key.

The *probe* is the test connection, which has already been made. Its stages are the TCP connection,
the first message (PREINIT), the TLS handshake, and the acceptance of the node's certificate.
`probe.passed` is the last stage that succeeded, so a failure is in the stage after it.
"""

from __future__ import annotations

import stat
from collections.abc import Iterator
from datetime import datetime, timedelta

from thirdvote.common.qdevice.settings import parse_tls_setting
from thirdvote.core.portable.parsing import join_host_port
from thirdvote.core.portable.quorum_device import SERVER_NAME, VOTE_PORT
from thirdvote.core.portable.quoting import format_command
from thirdvote.core.settings import EXPIRY_WARNING_DAYS
from thirdvote.doctor.check_device import device_unit, restart_device_step
from thirdvote.doctor.observations import (
    CertificateSummary,
    DatabaseFacts,
    NodeFacts,
    ProbeResult,
    ProbeStage,
)
from thirdvote.doctor.remedies import ON_ARBITRATOR_COMMENT, RECONNECT_STEP, RELOAD_STEP
from thirdvote.explain.findings import Finding, FindingKind
from thirdvote.explain.plan.risks import MAX_ROUND_TRIP_S
from thirdvote.node_setup.execution.host import QDEVICE_UNIT
from thirdvote.node_setup.nodes.certificates import CERTUTIL, DATABASE_PATH, NICKNAME
from thirdvote.node_setup.nodes.network_path import (
    DNS_ORDER_HINT,
    hosts_file_command,
    order_warning,
    unreachable_hint,
)
from thirdvote.types import ClusterName, TlsSupport, certificate_common_name

REENROLL_STEPS = (
    RECONNECT_STEP,
    f"# or by hand: rm -rf {DATABASE_PATH} on all nodes, then connect them again",
)


def check(node: NodeFacts, now: datetime) -> Iterator[Finding]:
    """Yield the findings about a node's certificates and its connection to the arbitrator."""
    document = node.document
    if document is None:
        return
    host = document.value("quorum.device.net.host")
    if not host:
        return
    port = document.value("quorum.device.net.port") or str(VOTE_PORT)
    tls_mode = document.value("quorum.device.net.tls") or "on"

    if node.database is not None and parse_tls_setting(tls_mode) is not TlsSupport.UNSUPPORTED:
        cluster_name = document.value("totem.cluster_name") or ""
        yield from _check_database(node.where, node.database, cluster_name, now)
    yield from _check_name_resolution(node, host)

    probe = node.probe
    if probe is None:
        return
    address = join_host_port(host, port)
    if probe.passed is ProbeStage.ALL:
        yield from _check_latency(node.where, probe, address, host)
    else:
        yield _failed_probe_finding(node, probe, host, port, tls_mode)
    yield from _check_server_certificate(node, probe, address, now)


def _check_database(
    where: str, database: DatabaseFacts, cluster_name: str, now: datetime
) -> Iterator[Finding]:
    if not database.exists:
        yield Finding(
            FindingKind.NODE_DATABASE_MISSING,
            where,
            "this node has no certificates, so it cannot connect to the arbitrator",
            evidence=f"no cert9.db in {DATABASE_PATH}",
            remedy=("thirdvote join URL", "# or, if the node has no thirdvote:", RECONNECT_STEP),
        )
        return
    if database.mode & stat.S_IRWXO:
        chmod = ("chmod", "o-rwx", DATABASE_PATH)
        yield Finding(
            FindingKind.NODE_DATABASE_OPEN,
            where,
            "every user of this node can read the cluster's private key",
            evidence=f"{DATABASE_PATH} has mode {database.mode:04o}",
            remedy=(format_command(*chmod),),
            fix=chmod,
        )
    if database.problem:
        yield Finding(
            FindingKind.NODE_DATABASE_UNREADABLE,
            where,
            "the node's certificates cannot be read",
            evidence=database.problem,
            remedy=(f"# {database.hint}", *REENROLL_STEPS),
        )
        return

    list_certificates = f"certutil -L -d {DATABASE_PATH}"
    if not database.authorities:
        yield Finding(
            FindingKind.NODE_AUTHORITY_MISSING,
            where,
            "this node does not trust any arbitrator, because the CA certificate is missing",
            evidence=list_certificates,
            remedy=(f"{CERTUTIL} -i -c ca.crt   # in an empty {DATABASE_PATH}", *REENROLL_STEPS),
        )
    if database.certificate is None:
        yield Finding(
            FindingKind.NODE_CERTIFICATE_MISSING,
            where,
            f"the cluster's certificate ({NICKNAME!r}) is missing on this node",
            evidence=list_certificates,
            remedy=REENROLL_STEPS,
        )
    else:
        yield from _check_cluster_certificate(where, database, database.certificate, cluster_name)
        yield from _check_validity_period(where, database.certificate, now)


def _check_cluster_certificate(
    where: str, database: DatabaseFacts, certificate: CertificateSummary, cluster_name: str
) -> Iterator[Finding]:
    if not database.has_key:
        yield Finding(
            FindingKind.NODE_KEY_MISSING,
            where,
            "the private key of the cluster's certificate is missing",
            evidence=f"certutil -K -d {DATABASE_PATH}",
            remedy=REENROLL_STEPS,
        )
    if database.authorities and not database.has_trusted_issuer:
        trusted_names = ", ".join(authority.subject for authority in database.authorities)
        yield Finding(
            FindingKind.NODE_CERTIFICATE_OF_ANOTHER_AUTHORITY,
            where,
            "the cluster's certificate was signed by another certificate authority "
            "than the one that this node trusts",
            evidence=f"signed by {certificate.issuer}, trusted: {trusted_names}",
            remedy=REENROLL_STEPS,
        )
    encoded_name = ClusterName(cluster_name.encode("utf-8", "surrogateescape"))
    if certificate.subject.encode() != certificate_common_name(encoded_name):
        yield Finding(
            FindingKind.NODE_CERTIFICATE_OF_ANOTHER_CLUSTER,
            where,
            f"the certificate is for the cluster {certificate.subject!r}, "
            f"but this cluster is called {cluster_name!r}, so the arbitrator refuses it",
            evidence="totem.cluster_name and the certificate's common name",
            remedy=REENROLL_STEPS,
        )


def _check_validity_period(
    where: str, certificate: CertificateSummary, now: datetime
) -> Iterator[Finding]:
    kind = FindingKind.NODE_CERTIFICATE_ENDED
    remedy: tuple[str, ...] = REENROLL_STEPS
    if now >= certificate.valid_until:
        message = "the cluster's certificate has expired, so the arbitrator refuses this node"
    elif now < certificate.valid_from:
        message = (
            "the cluster's certificate is not valid yet. "
            "Either this host's clock is wrong, or the arbitrator's was when it signed"
        )
        remedy = ("timedatectl", *REENROLL_STEPS)
    elif certificate.valid_until - now < timedelta(days=EXPIRY_WARNING_DAYS):
        kind = FindingKind.NODE_CERTIFICATE_ENDS
        message = f"the cluster's certificate expires on {certificate.valid_until:%Y-%m-%d}"
    else:
        return
    yield Finding(kind, where, message, evidence=_format_validity(certificate), remedy=remedy)


def _format_validity(certificate: CertificateSummary) -> str:
    return f"valid from {certificate.valid_from:%Y-%m-%d} to {certificate.valid_until:%Y-%m-%d}"


def _check_name_resolution(node: NodeFacts, host: str) -> Iterator[Finding]:
    needs_dns = host not in node.arbitrator_addresses and not node.is_in_hosts_file
    if node.resolve_problem:
        yield Finding(
            FindingKind.NAME_UNKNOWN,
            node.where,
            f"this node finds no address for the arbitrator's name, {host}",
            evidence=node.resolve_problem,
            remedy=(
                format_command("getent", "ahosts", host),
                "# or set an address in quorum.device.net.host, which needs no DNS",
            ),
        )
    # A name with several addresses is how nodes find a group of arbitrators, so it is accepted.
    elif needs_dns and len(node.arbitrator_addresses) == 1:
        yield Finding(
            FindingKind.ARBITRATOR_BY_NAME,
            node.where,
            f"the device looks up the arbitrator's name, {host}, each time it connects, "
            "so it has no vote without DNS",
            evidence=f"getent ahosts: {node.arbitrator_addresses[0]}",
            remedy=(hosts_file_command(node.arbitrator_addresses[0], host),),
        )
    elif node.fixed_first_address and device_unit(node) == QDEVICE_UNIT:
        yield Finding(
            FindingKind.ARBITRATOR_ALWAYS_THE_SAME,
            node.where,
            order_warning(host, node.fixed_first_address),
            evidence=f"getent ahosts: {', '.join(node.arbitrator_addresses)}, each time",
            remedy=(f"# {DNS_ORDER_HINT}",),
        )


def _failed_probe_finding(
    node: NodeFacts, probe: ProbeResult, host: str, port: str, tls_mode: str
) -> Finding:
    """Explain why the test connection got no further than `probe.passed`."""
    address = join_host_port(host, port)
    evidence = probe.problem
    connect = format_command("timeout", "5", "bash", "-c", f"exec 3<>/dev/tcp/{host}/{port}")
    remedy: tuple[str, ...] = (
        f"{connect}   # from this node",
        f"thirdvote doctor{ON_ARBITRATOR_COMMENT}",
    )
    match probe.passed:
        case ProbeStage.NOTHING if probe.is_port_closed:
            kind = FindingKind.CONNECTION_REFUSED
            message = (
                f"{address} refuses the connection: {unreachable_hint(port, host_answered=True)}"
            )
        case ProbeStage.NOTHING:
            kind = FindingKind.CONNECTION_TIMED_OUT
            message = f"{address} cannot be reached: {unreachable_hint(port, host_answered=False)}"
        case ProbeStage.TCP:
            kind = FindingKind.NO_ARBITRATOR_ANSWERS
            message = f"{address} accepts connections, but does not answer as an arbitrator"
        case ProbeStage.PREINIT if not probe.used_tls:
            kind = FindingKind.TLS_DIFFERS
            message = (
                "this node and the arbitrator disagree about TLS: "
                f"it is {tls_mode} here, {probe.server_tls} there"
            )
            evidence = "the arbitrator's PREINIT_REPLY"
            if parse_tls_setting(tls_mode) is TlsSupport.UNSUPPORTED:
                # The node may also lack a certificate that the arbitrator accepts.
                remedy = (RECONNECT_STEP,)
            else:
                edit = "# set quorum.device.net.tls: on, then:"
                remedy = (edit, RELOAD_STEP, restart_device_step(node))
        case ProbeStage.PREINIT:
            kind = FindingKind.TLS_FAILS
            message = f"the TLS handshake with {address} fails"
        case _:  # ProbeStage.TLS
            kind = FindingKind.CERTIFICATE_REFUSED
            message = f"the arbitrator at {address} refuses this node's certificate"
            remedy = (f"thirdvote ca list{ON_ARBITRATOR_COMMENT}", *REENROLL_STEPS)
    return Finding(kind, node.where, message, evidence=evidence, remedy=remedy)


def _check_latency(where: str, probe: ProbeResult, address: str, host: str) -> Iterator[Finding]:
    """Report a successful test connection, and warn if it was slow."""
    round_trip_s = probe.round_trip_s
    encryption = "with TLS" if probe.used_tls else "without TLS"
    message = f"the arbitrator at {address} answers {encryption}"
    if round_trip_s is not None:
        message += f", round trip {1000 * round_trip_s:.1f} ms"
    yield Finding(FindingKind.ARBITRATOR_REACHED, where, message)

    if round_trip_s is not None and round_trip_s > MAX_ROUND_TRIP_S:
        yield Finding(
            FindingKind.PATH_SLOW,
            where,
            f"the network to the arbitrator at {address} is slow, so votes move late",
            evidence=f"round trip {1000 * round_trip_s:.0f} ms",
            remedy=(format_command("ping", host),),
        )


def _check_server_certificate(
    node: NodeFacts, probe: ProbeResult, address: str, now: datetime
) -> Iterator[Finding]:
    """Verify the arbitrator's certificate like corosync-qdevice, which only warns about dates."""
    certificate = probe.server_certificate
    if certificate is None:
        return
    authorities = node.database.authorities if node.database is not None else ()
    if authorities and not probe.server_has_trusted_issuer:
        trusted_names = ", ".join(authority.subject for authority in authorities)
        yield Finding(
            FindingKind.ANOTHER_ARBITRATOR,
            node.where,
            f"this node does not trust the arbitrator at {address}, "
            "which has lost its data or is another arbitrator",
            evidence=f"its certificate is signed by {certificate.issuer}, "
            f"with a key that is none of {trusted_names}",
            remedy=REENROLL_STEPS,
        )
    if certificate.subject.lower() != SERVER_NAME.lower():
        yield Finding(
            FindingKind.SERVER_CERTIFICATE_WRONG,
            node.where,
            f"the certificate at {address} is for {certificate.subject!r}, "
            f"not for {SERVER_NAME!r}: is this an arbitrator?",
            evidence=address,
            remedy=(f"thirdvote ca show{ON_ARBITRATOR_COMMENT}",),
        )
    if not certificate.valid_from <= now < certificate.valid_until:
        yield Finding(
            FindingKind.SERVER_CERTIFICATE_ENDED,
            node.where,
            f"the certificate of the arbitrator at {address} is not valid now, "
            "but corosync-qdevice accepts it anyway",
            evidence=_format_validity(certificate),
            remedy=(f"thirdvote ca renew{ON_ARBITRATOR_COMMENT}",),
        )
