"""Fixtures for clusters of real Corosync nodes.

`docs/contributing/development.md` describes these clusters. A test module configures its cluster
with the constants `SETTINGS` and `NODES`.
"""

import os
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.lab.arbitrator import QnetdArbitrator, ThirdvoteArbitrator
from tests.e2e.lab.certificates import CertificateCache
from tests.e2e.lab.cluster import Cluster, running_cluster
from tests.e2e.lab.fleet import Plan, run_in_parallel
from tests.e2e.lab.requirements import get_nodes_skip_reason
from tests.e2e.lab.scene import Fault

TIMER_SLACK_NS = 2_000_000


@pytest.fixture(scope="session")
def real_nodes():
    """Skip the test if this machine cannot run a cluster."""
    if reason := get_nodes_skip_reason():
        pytest.skip(reason)
    # Corosync rounds its timeouts down to milliseconds, and spins for the rest. Every process that
    # this one starts inherits the slack, and so sleeps a little longer instead.
    Path("/proc/self/timerslack_ns").write_text(str(TIMER_SLACK_NS))


@pytest.fixture(scope="session")
def certificates(tmp_path_factory):
    """Certificates for tests that are not about certificates, shared by all xdist workers."""
    directory = tmp_path_factory.getbasetemp()
    if "PYTEST_XDIST_WORKER" in os.environ:
        # Each worker has its own subdirectory of the run's directory.
        directory = directory.parent
    return CertificateCache(directory / "certificates")


@pytest.fixture(scope="module")
def shared_cluster(request, real_nodes, tmp_path_factory, certificates):
    """One cluster for the whole module, whose arbitrator runs under the stock program names."""
    directory = tmp_path_factory.mktemp(request.module.__name__.rpartition(".")[2])
    with running_cluster(
        request.module.SETTINGS, request.module.NODES, QnetdArbitrator, directory, certificates
    ) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster):
    """The module's cluster, restored so that it is fully connected and has all votes."""
    shared_cluster.restore()
    return shared_cluster


@pytest.fixture(scope="module")
def results(request, real_nodes, tmp_path_factory, certificates):
    """The result of each fault that a test of the module has as its `fault` parameter, by name.

    The faults are distributed over the module's `CLUSTERS_AT_ONCE` clusters, which run in parallel.
    Each has the module's `SETTINGS` and `NODES`, and its own `thirdvote serve`.
    """
    module = request.module
    faults = _collect_faults(request.session, module)
    directory = tmp_path_factory.mktemp(module.__name__.rpartition(".")[2])
    config_options = _write_config(module.SETTINGS, directory)
    create_arbitrator = partial(
        ThirdvoteArbitrator, options=("--log-level", "debug", *config_options)
    )

    cluster_count = module.CLUSTERS_AT_ONCE
    batches = [faults[index::cluster_count] for index in range(cluster_count)]
    plans = [
        Plan(
            f"c{index}",
            module.SETTINGS,
            module.NODES,
            create_arbitrator,
            batch,
            records_events=True,
        )
        for index, batch in enumerate(batches)
        if batch
    ]
    fault_results = run_in_parallel(plans, directory, certificates=certificates)
    return {result.fault.name: result for result in fault_results}


def _collect_faults(session, module):
    """Return the `fault` parameters of the module's selected tests, one for each name."""
    items = [
        item
        for item in session.items
        if isinstance(item, pytest.Function) and item.module is module
    ]
    parameters = [item.callspec.params.get("fault") for item in items if hasattr(item, "callspec")]
    faults_by_name = {fault.name: fault for fault in parameters if isinstance(fault, Fault)}
    return tuple(faults_by_name.values())


def _write_config(settings, directory):
    """Write the arbitrator's settings for this cluster, and return the option that loads them."""
    values = {
        "sync-timeout": settings.sync_timeout_ms,
        "token": settings.token_ms if settings.tells_token else None,
        "ha-guests": '"off"',
    }
    lines = [f"{name} = {value}\n" for name, value in values.items() if value is not None]
    config = directory / "thirdvote.toml"
    config.write_text(f'[clusters."{settings.cluster_name}"]\n{"".join(lines)}', encoding="utf-8")
    return ("--config", str(config))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """Attach the nodes' reports and the tails of their logs to the report of a failed test."""
    report = yield
    arguments = item.funcargs.values() if isinstance(item, pytest.Function) else ()
    if report.failed and call.when != "teardown":
        for cluster in {value for value in arguments if isinstance(value, Cluster)}:
            report.sections.append(("cluster", cluster.evidence()))
    return report
