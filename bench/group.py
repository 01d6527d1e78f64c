"""Compare a group of three arbitrators on a three-member etcd with one arbitrator on SQLite.

Everything runs on this machine, so there is no network latency, but the CPUs and disk are shared.
"""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bench.beside import fetch_status
from bench.ledger import BATCH_SIZE, measure_rate, open_writer
from bench.machine import keep_cpus_awake
from bench.probe import VOTE_ON_JOIN
from bench.run import Run
from bench.scale import REPLY_TIMEOUT_S, SETTLE_S
from bench.servers import BenchError, Server, create_thirdvote, running
from bench.targets import LARGE_LOAD_CLUSTERS
from bench.worker import Worker, WorkerTimeoutError, run_worker
from tests.support.fakes.systemd import FakeSystemd
from tests.support.ports import free_port
from tests.support.servers.etcd import EtcdCluster, run_etcd
from thirdvote.arbitrator.ledger.file import LedgerFile
from thirdvote.arbitrator.ledger.writer import LedgerStore
from thirdvote.backup import archive
from thirdvote.core.settings import GROUP_STATE_FILE
from thirdvote.core.settings.etcd_url import DEFAULT_HOLD_S
from thirdvote.errors import UserError
from thirdvote.extras.group import etcd_operations
from thirdvote.extras.group.etcd_operations import Candidate, ElectionResult, Group
from thirdvote.extras.group.ledger_etcd import EtcdLedger
from thirdvote.extras.group.membership import HighestRevision

# Server names.
STANDALONE = "one arbitrator, SQLite"
GROUP = "three arbitrators, etcd"
DEPLOYMENT_NAMES = (STANDALONE, GROUP)

# Metric names.
SERIAL_RATE = "votes recorded per second, one at a time"
BATCH_RATE = f"votes recorded per second, {BATCH_SIZE:,} at a time"
RECOVERY_AFTER_STOP = "vote back after the arbitrator was stopped"
RECOVERY_AFTER_KILL = "vote back after the arbitrator was killed"

MEMBER_COUNT = 3

# One address for each arbitrator. The nodes try them in this order.
HOSTS = tuple(f"127.0.0.{number}" for number in range(1, MEMBER_COUNT + 1))

START_TIMEOUT_S = 60.0
POLL_INTERVAL_S = 0.05

# Nothing renews this etcd lease, so it must outlast the ledger measurement.
LEDGER_LEASE_S = 600


@dataclass(frozen=True, slots=True)
class Deployment:
    """The standalone arbitrator or the group, as the measurement sees it."""

    hosts: tuple[str, ...]
    # Returns the arbitrator that currently votes.
    find_leader: Callable[[], Server]
    # Called after that arbitrator has been stopped or killed.
    on_leader_exit: Callable[[], Awaitable[None]]


async def measure(run: Run) -> None:
    """Measure the ledger, the join latency and the failover of both deployments."""
    if shutil.which("etcd") is None:
        raise BenchError("etcd is missing (apt-get install etcd-server)")
    directory = run.allocate_path()
    directory.mkdir()
    with run_etcd(directory, MEMBER_COUNT) as etcd:
        await asyncio.to_thread(_measure_ledgers, run, etcd, directory)
        launchers = {STANDALONE: _run_standalone(run), GROUP: _run_group(run, etcd)}
        for name, launcher in launchers.items():
            async with launcher as deployment:
                try:
                    await _measure_votes(run, deployment, name)
                except WorkerTimeoutError as error:
                    run.record_failure(f"{name}, {run.plan.group_clusters:,} clusters: {error}")


def _measure_ledgers(run: Run, etcd: EtcdCluster, directory: Path) -> None:
    _measure_ledger(run, STANDALONE, LedgerFile(directory / "ledger.db"))

    group = Group("bench")
    highest_revision = HighestRevision(directory / "seen")
    with closing(etcd.client()) as client:
        # Only the leader may write to the group's ledger.
        candidate = Candidate(group, 1, LEDGER_LEASE_S, "bench", "")
        election = client.run(etcd_operations.campaign(candidate), DEFAULT_HOLD_S)
        assert isinstance(election, ElectionResult), election
        store = EtcdLedger(
            client, group, election.term, highest_revision, DEFAULT_HOLD_S, directory
        )
        _measure_ledger(run, GROUP, store)


def _measure_ledger(run: Run, name: str, store: LedgerStore) -> None:
    with open_writer(store) as (writer, completions):
        for metric, batch_size in ((SERIAL_RATE, 1), (BATCH_RATE, BATCH_SIZE)):
            rate = measure_rate(writer, completions, batch_size, run.plan.ledger_duration_s)
            run.results.add(name, metric, rate)
            run.log(f"{name}: {rate:,.0f} {metric}")


@asynccontextmanager
async def _run_standalone(run: Run) -> AsyncIterator[Deployment]:
    """Run one arbitrator that is restarted as by systemd, which holds its port meanwhile."""
    with closing(FakeSystemd(run.allocate_path())) as manager:
        server = create_thirdvote(run.allocate_path(), name=STANDALONE)
        server.manager = manager
        async with running(server):
            yield Deployment(HOSTS[:1], find_leader=lambda: server, on_leader_exit=server.spawn)


@asynccontextmanager
async def _run_group(run: Run, etcd: EtcdCluster) -> AsyncIterator[Deployment]:
    port = free_port()
    servers = []
    for host in HOSTS:
        options = ["--ledger", etcd.url(), "--listen", f"{host}:{port}"]
        servers.append(create_thirdvote(run.allocate_path(), *options, name=GROUP))

    def find_leader() -> Server:
        return next(server for server in servers if _is_leader(server))

    async def on_leader_exit() -> None:
        """Do nothing, because a standby takes over."""

    async with AsyncExitStack() as stack:
        for server in servers:
            server.port = port
            stack.push_async_callback(server.stop)

        # The first arbitrator creates the group, and the others join with a copy of its key.
        founder, *standbys = servers
        await founder.start(START_TIMEOUT_S)
        founder_data = founder.directory / "data"
        await _wait_until((founder_data / GROUP_STATE_FILE).exists)
        for server in standbys:
            (server.directory / "data").mkdir()
            shutil.copy(founder_data / archive.GROUP_KEY_FILE, server.directory / "data")
            await server.spawn()
            await _wait_until(partial(_knows_leader, server))
        yield Deployment(HOSTS, find_leader, on_leader_exit)


def _is_leader(server: Server) -> bool:
    with suppress(UserError):  # the server has exited
        return bool(fetch_status(server)["group"]["leads"])
    return False


def _knows_leader(server: Server) -> bool:
    with suppress(UserError):  # the server is still starting
        return fetch_status(server)["group"]["leader"] is not None
    return False


async def _wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise BenchError("the arbitrators do not form a group")
        await asyncio.sleep(POLL_INTERVAL_S)


async def _measure_votes(run: Run, deployment: Deployment, name: str) -> None:
    plan = run.plan
    clusters = plan.group_clusters
    leader = deployment.find_leader()
    async with run_worker("crowd", leader.port, leader.security, *deployment.hosts) as crowd:
        elapsed_s = await crowd.call("grow", clusters, timeout_s=plan.group_timeout_s)
        run.log(f"{name}: {clusters:,} clusters, the last of them in after {elapsed_s:.1f} s")
        await asyncio.sleep(SETTLE_S)

        async with run_worker("probe", leader.port, leader.security) as probe:
            timeout_s = plan.echo_limit_s + REPLY_TIMEOUT_S
            with keep_cpus_awake():
                joins = await probe.call(
                    "joins", plan.group_join_count, plan.echo_limit_s, timeout_s=timeout_s
                )
        run.results.add_times(name, VOTE_ON_JOIN, joins, clusters)

        terminations = {RECOVERY_AFTER_STOP: Server.stop, RECOVERY_AFTER_KILL: Server.kill}
        for metric, terminate in terminations.items():
            times = await _time_recovery(run, deployment, crowd, terminate)
            node_count = 2 * clusters
            if len(times) < node_count:
                # So many nodes can overload an arbitrator when they all reconnect at once, but
                # even then some of them get through.
                is_overload = clusters >= LARGE_LOAD_CLUSTERS and bool(times)
                run.record_failure(
                    f"{name}, {clusters:,} clusters: {metric}: {node_count - len(times):,} of "
                    f"{node_count:,} were not back after {plan.group_timeout_s:.0f} s",
                    is_known_limit=is_overload,
                )
                return
            run.results.add_times(name, metric, times, clusters)
            run.log(f"{name}: {metric}: the last one after {max(times):.1f} s")


async def _time_recovery(
    run: Run,
    deployment: Deployment,
    crowd: Worker,
    terminate: Callable[[Server], Awaitable[None]],
) -> list[float]:
    """Terminate the leader, and return the seconds to the vote for each node that got it back."""
    leader = deployment.find_leader()
    timeout_s = run.plan.group_timeout_s
    started_at = time.monotonic()
    crowd.send_command("back", timeout_s, started_at)
    await terminate(leader)
    await deployment.on_leader_exit()
    result = await crowd.read_result("back", timeout_s + REPLY_TIMEOUT_S)
    return [granted_at - started_at for granted_at in result["whole"] if granted_at is not None]
