"""A flood of client certificates that the arbitrator must reject."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import replace
from datetime import timedelta
from functools import cache, partial

from cryptography import x509

from tests.stress.abuse.bystanders import HEALTHY_CLUSTER
from tests.stress.abuse.crowd import crowd
from tests.stress.abuse.harness import OWN_CLUSTER, running_harness
from tests.stress.abuse.insiders import send_init
from tests.stress.abuse.machine import Fault, Setup
from tests.support.samples.tls_material import VALID_DAYS, make_authority
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.certificates.revocation_list import (
    FILE,
    RevocationEntry,
    RevocationList,
    serialize,
)
from thirdvote.common.net.tls import create_client_context
from thirdvote.control_client import ControlClient

# Names in one certificate, 40 KiB in total. OpenSSL and the arbitrator abort much larger
# handshakes.
HOSTS = 1_200

CONNECTIONS = 64
ONE_DAY = timedelta(days=1)


@cache
def certificates(harness):
    """Return the invalid certificates, keyed by the reason that the log must give."""

    def signer_in(name):
        directory = harness.signer.folder / name
        directory.mkdir()
        return replace(harness.signer, folder=directory)

    hosts = [f"n{number:04}.{OWN_CLUSTER}.example.com" for number in range(HOSTS)]
    revoked = signer_in("revoked").issue(OWN_CLUSTER)
    revoke(harness, revoked)
    return {
        "unable to get local issuer certificate": make_authority(
            harness.signer.folder / "another"
        ).issue(OWN_CLUSTER),
        "certificate has expired": signer_in("expired").issue(
            OWN_CLUSTER, -VALID_DAYS * ONE_DAY - ONE_DAY
        ),
        "is revoked": revoked,
        f"the client certificate is for '{HEALTHY_CLUSTER}'": harness.certificate(HEALTHY_CLUSTER),
        f"the client certificate is for more than one cluster: '{hosts[0]}'": signer_in(
            "long"
        ).issue(OWN_CLUSTER, hosts=hosts),
    }


def revoke(harness, certificate):
    """Put a certificate on the revocation list, and make the arbitrator reload it."""
    serial_number = x509.load_pem_x509_certificate(certificate.read_bytes()).serial_number
    crl_path = harness.authority.with_name(FILE)
    crl_path.write_text(
        serialize(RevocationList({serial_number: RevocationEntry("2036-01-01", "stolen")})),
        encoding="utf-8",
    )
    with ControlClient(harness.arbitrator.control_path) as client:
        client.request({"command": "reload-certificates"})


def present_certificate(connection, paths):
    """Try to join with one of the certificates."""
    yield from connection.start_tls(
        OWN_CLUSTER.encode(),
        context(connection.target.authority, paths[connection.number % len(paths)]),
    )
    yield from send_init(connection, 1)


@cache
def context(authority, certificate):
    """Return a cached TLS client context."""
    return create_client_context(authority, certificate)


def flood_certificates(target, seconds, paths):
    """Present the certificates in turn, on many connections at once."""
    return crowd(target, seconds, partial(present_certificate, paths=paths), CONNECTIONS)


def rejected_certificates(harness, seconds):
    """Run the flood, and check that each certificate is rejected for the right reason."""
    by_reason = certificates(harness)
    attack = partial(flood_certificates, paths=tuple(by_reason.values()))
    summary = harness.attack(attack, seconds)
    hard_deadline = time.monotonic() + WAIT_TIMEOUT_S
    while (
        not all(harness.arbitrator.has_logged("refused", reason) for reason in by_reason)
        and time.monotonic() < hard_deadline
    ):
        # A busy machine may not have reached every certificate yet.
        harness.attack(attack, seconds)
    for reason in by_reason:
        harness.arbitrator.wait_for_log("refused", reason)
    return f"{summary}, {len(by_reason)} kinds"


FAULTS: Mapping[str, tuple[Setup, Fault]] = {
    "certificates that are not accepted": (running_harness, rejected_certificates)
}
