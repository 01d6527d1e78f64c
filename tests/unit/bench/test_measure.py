"""Tests of what the benchmarks record, mostly with real arbitrators and a minimal workload."""

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from bench import group, idle, restart, scale
from bench.probe import ECHO, VOTE_AFTER_PEER_STOP, VOTE_AFTER_RING_CHANGE, VOTE_ON_JOIN
from bench.process import combined_bytes, process_tree
from bench.results import MEDIAN, QNETD, THIRDVOTE_STOCK, Results
from bench.run import QUICK_PLAN, Run
from bench.servers import create_thirdvote, running
from bench.worker import WorkerTimeoutError
from tests.support.servers.etcd import needs_etcd

pytestmark = pytest.mark.slow

MINIMAL_PLAN = replace(
    QUICK_PLAN,
    scale_timeouts_s={1: 20.0, 2: 20.0},
    restart_clusters=2,
    restart_degraded_clusters=1,
    echo_count=5,
    decision_count=1,
    group_clusters=1,
    group_join_count=1,
    ledger_duration_s=0.01,
)


def test_scale_and_restart_record_their_metrics(tmp_path):
    run = Run(MINIMAL_PLAN, (THIRDVOTE_STOCK,), Results(), tmp_path, log=lambda text: None)

    async def measure():
        await scale.measure(run)
        await restart.measure(run)

    asyncio.run(measure())

    assert run.results.failures == []
    for metric in (ECHO, VOTE_ON_JOIN, VOTE_AFTER_PEER_STOP, VOTE_AFTER_RING_CHANGE):
        assert run.results.cluster_counts(f"{metric}, {MEDIAN}") == [1, 2]
    assert len(run.results.curves[restart.DEGRADED_RECOVERY][THIRDVOTE_STOCK]) == 1
    assert len(run.results.curves[restart.HEALTHY_RECOVERY][THIRDVOTE_STOCK]) == 2


async def test_peak_memory_includes_the_command(tmp_path):
    async with running(create_thirdvote(tmp_path / "server")) as server:
        peak_bytes = await idle.measure_peak_during_command(server)

        assert peak_bytes > combined_bytes(process_tree(server.pid))


@needs_etcd
def test_group_records_ledger_join_and_failover_metrics(tmp_path):
    run = Run(MINIMAL_PLAN, (), Results(), tmp_path, log=lambda text: None)

    asyncio.run(group.measure(run))

    for deployment in group.DEPLOYMENT_NAMES:
        assert run.results.get(deployment, group.SERIAL_RATE)
        for metric in (VOTE_ON_JOIN, group.RECOVERY_AFTER_STOP, group.RECOVERY_AFTER_KILL):
            assert run.results.get(deployment, f"{metric}, {MEDIAN}", clusters=1)


@pytest.mark.parametrize(
    ("name", "clusters", "fault_count"),
    [(QNETD, 1_000, 0), (QNETD, 100, 2), (THIRDVOTE_STOCK, 1_000, 2)],
)
async def test_only_qnetd_may_time_out_under_a_large_load(tmp_path, name, clusters, fault_count):
    plan = replace(MINIMAL_PLAN, scale_timeouts_s={clusters: 1.0}, restart_clusters=clusters)
    run = Run(plan, (name,), Results(), tmp_path, log=lambda text: None)
    server = create_thirdvote(tmp_path / "never started", name=name)
    crowd = AsyncMock()
    crowd.call.side_effect = WorkerTimeoutError

    await scale._measure_growing_load(run, server, crowd)
    restart._record_recovery(run, server, restart.HEALTHY_RECOVERY, [1.0, None])

    assert len(run.results.failures) == 2
    assert len(run.faults) == fault_count


@pytest.mark.parametrize(
    ("large_load", "recovery_times", "fault_count"),
    [(1, [1.0], 0), (1, [], 1), (2, [1.0], 1)],
    ids=["overload", "no node is back", "small load"],
)
async def test_only_an_overload_excuses_missing_nodes(
    tmp_path, monkeypatch, large_load, recovery_times, fault_count
):
    monkeypatch.setattr(group, "LARGE_LOAD_CLUSTERS", large_load)
    monkeypatch.setattr(group, "_time_recovery", AsyncMock(return_value=recovery_times))
    run = Run(MINIMAL_PLAN, (), Results(), tmp_path, log=lambda text: None)

    async with group._run_standalone(run) as deployment:
        await group._measure_votes(run, deployment, group.STANDALONE)

    assert len(run.results.failures) == 1
    assert len(run.faults) == fault_count
