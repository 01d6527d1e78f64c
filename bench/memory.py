"""Measure the server's memory per connected node, for each type of connection."""

from __future__ import annotations

import asyncio
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from bench.crowd import cluster_name
from bench.process import KIB, resident_bytes
from bench.results import QNETD, THIRDVOTE_SAFE
from bench.run import Run
from bench.scale import SETTLE_S
from bench.servers import Server, create_server, create_thirdvote, running
from bench.worker import run_worker
from tests.support.samples.tls_material import Authority

# Metric names.
WITHOUT_TLS = "memory per node without TLS"
WITH_TLS = "memory per node with TLS"
WITH_CERTIFICATE = "memory per node with TLS and a client certificate"

# These clusters connect before the baseline is read, to exclude one-time allocations.
WARM_UP_CLUSTERS = 5


async def measure(run: Run) -> None:
    """Measure both programs with and without TLS, and thirdvote with client certificates."""
    for name in (QNETD, THIRDVOTE_SAFE):
        if name in run.servers:
            plain_server = create_server(name, run.allocate_path(), tls=False)
            await _measure_per_node(run, plain_server, WITHOUT_TLS)
            tls_server = create_server(name, run.allocate_path())
            await _measure_per_node(run, tls_server, WITH_TLS)
    server = create_thirdvote(run.allocate_path(), "--client-cert", "on")
    await _measure_per_node(run, server, WITH_CERTIFICATE, with_certificates=True)


async def _measure_per_node(
    run: Run, server: Server, metric: str, *, with_certificates: bool = False
) -> None:
    clusters = run.plan.memory_clusters
    async with running(server):
        security = server.security
        if with_certificates:
            certificate_directory = server.directory / "nodes"
            _issue_certificates(server.directory / "data" / "pki", certificate_directory, clusters)
            security = str(certificate_directory)

        async with run_worker("crowd", server.port, security) as crowd:
            await crowd.call("grow", WARM_UP_CLUSTERS, timeout_s=run.plan.grow_timeout_s)
            await asyncio.sleep(SETTLE_S)
            baseline = resident_bytes(server.pid)
            await crowd.call("grow", clusters, timeout_s=run.plan.grow_timeout_s)
            await asyncio.sleep(SETTLE_S)
            added_nodes = 2 * (clusters - WARM_UP_CLUSTERS)
            bytes_per_node = (resident_bytes(server.pid) - baseline) / added_nodes
    run.results.add(server.name, metric, bytes_per_node, clusters)
    run.log(f"{server.name}: {metric}: {bytes_per_node / KIB:.1f} KiB")


def _issue_certificates(pki_directory: Path, output_directory: Path, clusters: int) -> None:
    """Write a certificate for each cluster, signed by the arbitrator's CA."""
    key = load_pem_private_key((pki_directory / "ca.key").read_bytes(), None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    output_directory.mkdir()
    ca_certificate = x509.load_pem_x509_certificate((pki_directory / "ca.crt").read_bytes())
    authority = Authority(output_directory, key, ca_certificate)
    for index in range(clusters):
        authority.issue(cluster_name(index))
