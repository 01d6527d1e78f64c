"""Tests for runs that are killed between any two commands.

The next run completes the work or undoes all of it. The arbitrator is the fake from `test_join.py`.
`tests/e2e/test_pasted_script.py` does the same to real nodes.
"""

import itertools
import math
import os
import shutil
from contextlib import suppress
from dataclasses import replace

import pytest

from tests.support.fakes.enrolment import FakeEnrolment
from tests.support.fakes.node_hosts import create_fake_cluster, create_fake_proxmox_cluster
from tests.support.kill_points import KILL_TEST_TIMEOUT_S, choose_kill_points
from tests.support.samples.corosync_confs import PROXMOX
from tests.support.setup_jobs import make_join_job, make_remove_job, read_node_states
from thirdvote.errors import UserError
from thirdvote.node_setup.nodes import lock
from thirdvote.node_setup.nodes.journal import JOURNAL_PATH
from thirdvote.node_setup.tasks import conf_change, join_common

pytestmark = [pytest.mark.slow, pytest.mark.timeout(KILL_TEST_TIMEOUT_S)]

# How many kill points each test tries, unless TEST_KILLS asks for more.
SAMPLE_SIZE = 1
# Linux never assigns a process ID above 2**22.
DEAD_PID = "4194305"


class Killed(BaseException):
    """Simulates a kill: nothing catches it and no command runs after it, so nothing is undone."""


def run_job(fake_cluster, job, kill_point=math.inf):
    """Run the job, killing it before command number `kill_point`, and return the command count."""
    job.prepare()
    count = itertools.count()

    def counting(run):
        def counted(*command, **options):
            if next(count) >= kill_point:
                raise Killed
            return run(*command, **options)

        return counted

    with pytest.MonkeyPatch.context() as patch:
        for host in fake_cluster.hosts:
            patch.setattr(host, "run", counting(host.run))
        with suppress(UserError):
            job.run()
    return next(count)


def make_join(fake_cluster):
    return make_join_job(fake_cluster, enrolment=FakeEnrolment())


def make_remove(fake_cluster):
    return make_remove_job(fake_cluster, purge=True)


def make_replace(fake_cluster):
    return make_join_job(fake_cluster, enrolment=FakeEnrolment(), replace_device=True)


@pytest.fixture(autouse=True)
def dead_process(monkeypatch):
    """Make locks name a process that is not running."""
    identify = lock._identify_this_process
    monkeypatch.setattr(
        lock, "_identify_this_process", lambda host_name: replace(identify(host_name), pid=DEAD_PID)
    )
    yield
    os.environ.pop(lock.RUN_ID_ENV_VAR, None)


def is_clean(fake_cluster):
    """Return whether no node has a lock or a journal left."""
    return not any(
        os.path.lexists(host.path(path))
        for host in fake_cluster.hosts
        for path in (lock.LOCK_PATH, JOURNAL_PATH)
    )


class ClusterCache:
    """Builds fake clusters by running jobs on them, and runs each sequence of jobs only once."""

    def __init__(self, tmp_path_factory):
        self._tmp_path_factory = tmp_path_factory
        self._results = {}

    def get(self, make_cluster, *jobs):
        """Return the cluster after `jobs`. It is shared, so do not change it."""
        fake_cluster, _ = self._build(make_cluster, *jobs)
        return fake_cluster

    def copy(self, make_cluster, *jobs):
        """Return a private copy of the cluster after `jobs`."""
        clone = make_cluster(self._tmp_path_factory.mktemp("copy"), PROXMOX)
        shutil.copytree(self.get(make_cluster, *jobs).folder, clone.folder, dirs_exist_ok=True)
        return clone

    def count_commands(self, make_cluster, *jobs):
        """Return how many commands the last of `jobs` runs."""
        _, command_count = self._build(make_cluster, *jobs)
        return command_count

    def _build(self, make_cluster, *jobs):
        key = (make_cluster, jobs)
        if key not in self._results:
            if jobs:
                *earlier_jobs, make_last_job = jobs
                fake_cluster = self.copy(make_cluster, *earlier_jobs)
                command_count = run_job(fake_cluster, make_last_job(fake_cluster))
            else:
                fake_cluster = make_cluster(self._tmp_path_factory.mktemp("new"), PROXMOX)
                command_count = 0
            self._results[key] = (fake_cluster, command_count)
        return self._results[key]


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    return ClusterCache(tmp_path_factory)


@pytest.mark.parametrize("second", [make_join, make_remove])
@pytest.mark.parametrize("first", [make_join, make_replace, make_remove])
@pytest.mark.parametrize("make_cluster", [create_fake_cluster, create_fake_proxmox_cluster])
def test_next_run_completes_killed_run(clusters, make_cluster, first, second):
    preparation = () if first is make_join else (make_join,)
    command_count = clusters.count_commands(make_cluster, *preparation, first)
    reference = clusters.get(make_cluster, *preparation, first, second)

    for kill_point in choose_kill_points(command_count, SAMPLE_SIZE):
        fake_cluster = clusters.copy(make_cluster, *preparation)
        with pytest.raises(Killed):
            run_job(fake_cluster, first(fake_cluster), kill_point)
        # Proxmox VE removes its lock after two minutes.
        for host in fake_cluster.hosts:
            shutil.rmtree(host.path(conf_change.PROXMOX_LOCK), ignore_errors=True)

        run_job(fake_cluster, second(fake_cluster))

        assert read_node_states(fake_cluster) == read_node_states(reference), (
            f"killed at {kill_point}"
        )
        assert is_clean(fake_cluster), f"killed at {kill_point}"


@pytest.mark.parametrize("second", [make_join, make_remove])
def test_failed_run_leaves_repair_to_next_run(clusters, second):
    """The first run is killed when only one of two nodes has the new corosync.conf.

    The second run is denied a certificate before it can repair that.
    """
    fake_cluster = clusters.copy(create_fake_cluster)
    write = conf_change.write_conf

    def kill(*command, **options):
        raise Killed

    with pytest.MonkeyPatch.context() as patch:

        def write_first(host, *rest):
            if host is not fake_cluster.hosts[0]:
                for node_host in fake_cluster.hosts:
                    patch.setattr(node_host, "run", kill)
            write(host, *rest)

        patch.setattr(conf_change, "write_conf", write_first)
        with pytest.raises(Killed):
            run_job(fake_cluster, make_join(fake_cluster))

    output = []
    run_job(
        fake_cluster, make_join_job(fake_cluster, output, FakeEnrolment(signing_error="no room"))
    )
    assert "this could not be undone: an unfinished change is left on n1" in output[-1]

    run_job(fake_cluster, second(fake_cluster))
    reference = clusters.get(create_fake_cluster, make_join, second)
    assert read_node_states(fake_cluster) == read_node_states(reference)
    assert is_clean(fake_cluster)


@pytest.mark.parametrize("second", [make_join, make_remove])
@pytest.mark.parametrize("make_cluster", [create_fake_cluster, create_fake_proxmox_cluster])
def test_next_run_completes_killed_undo(tmp_path, monkeypatch, make_cluster, second):
    """No vote arrives, so the first run undoes everything and is killed near the end."""
    monkeypatch.setattr(join_common, "VOTE_TIMEOUT_S", 0.0)

    def run_failing_join(name, kill_point=math.inf):
        """Return a new cluster after the join, and its command count, or None if it was killed."""
        (tmp_path / name).mkdir()
        fake_cluster = make_cluster(tmp_path / name, PROXMOX)
        (fake_cluster.folder / "no-vote").touch()
        try:
            command_count = run_job(fake_cluster, make_join(fake_cluster), kill_point)
        except Killed:
            command_count = None
        (fake_cluster.folder / "no-vote").unlink()
        return fake_cluster, command_count

    reference, total = run_failing_join("whole")
    run_job(reference, second(reference))

    for from_end in choose_kill_points(total // 3, 2 * SAMPLE_SIZE):
        kill_point = total - 1 - from_end
        fake_cluster, command_count = run_failing_join(f"killed-{from_end}", kill_point)
        assert command_count is None, "the run ended before the kill"

        run_job(fake_cluster, second(fake_cluster))

        assert read_node_states(fake_cluster) == read_node_states(reference), (
            f"killed at {kill_point}"
        )
        assert is_clean(fake_cluster), f"killed at {kill_point}"
