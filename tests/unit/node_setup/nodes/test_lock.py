"""Tests for cluster locks whose owner is alive, killed, or on another machine."""

import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.fakes.node_hosts import create_fake_cluster
from tests.support.samples.corosync_confs import PROXMOX
from thirdvote.errors import UserError
from thirdvote.node_setup.execution.steps import InterruptFlag, SetupStep, perform
from thirdvote.node_setup.nodes import journal, lock
from thirdvote.node_setup.nodes.journal import JOURNAL_PATH, JournalEntry
from thirdvote.node_setup.nodes.lock import LOCK_PATH, ClusterLock

JOURNAL_ENTRY = JournalEntry("join")


@pytest.fixture
def fake_cluster(tmp_path):
    yield create_fake_cluster(tmp_path, PROXMOX)
    # A process that fails to lock its nodes leaves this set, because it exits anyway.
    os.environ.pop(lock.RUN_ID_ENV_VAR, None)


def run_locked(fake_cluster, *steps, output=None):
    """Run `steps` while holding the lock on every node."""
    report = (output if output is not None else []).append
    cluster_lock = ClusterLock(fake_cluster.running_cluster, report, InterruptFlag())
    perform(cluster_lock.wrap_steps(steps, JOURNAL_ENTRY), report, InterruptFlag())


def ensure_unlocked(fake_cluster):
    ClusterLock(fake_cluster.running_cluster, lambda text: None, InterruptFlag()).ensure_unlocked()


def lock_exists_by_host(fake_cluster):
    return [os.path.lexists(host.path(LOCK_PATH)) for host in fake_cluster.hosts]


def put_lock(host, text):
    """Create a lock, which is a symbolic link whose target describes its owner."""
    host.path(LOCK_PATH).parent.mkdir(parents=True, exist_ok=True)
    host.path(LOCK_PATH).symlink_to(text)


def make_lock_owner(pid):
    """Return the lock owner that the process `pid` would record on n1."""
    # After the command name in parentheses, the start time is the 20th field.
    _, _, fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")
    start_time = fields.split()[19]
    return replace(lock._identify_this_process("n1"), pid=str(pid), start_time=start_time)


def test_concurrent_run_is_rejected_and_names_owner(fake_cluster):
    def try_second_run():
        with pytest.raises(
            UserError,
            match=f"a run on .*, process {os.getpid()}, has been changing the device of n1 since",
        ):
            run_locked(fake_cluster)
        with pytest.raises(UserError, match="has been changing the device"):
            ensure_unlocked(fake_cluster)
        assert lock_exists_by_host(fake_cluster) == [True, True]

    ensure_unlocked(fake_cluster)
    run_locked(fake_cluster, SetupStep("work", try_second_run))

    assert lock_exists_by_host(fake_cluster) == [False, False]
    assert lock.RUN_ID_ENV_VAR not in os.environ


def test_one_of_two_simultaneous_runs_proceeds(fake_cluster):
    """The run on the other node has not locked anything when it finds the first lock."""
    cluster = fake_cluster.running_cluster
    seen_from_n2 = replace(cluster, reachable_nodes=cluster.reachable_nodes[::-1])
    put_lock(fake_cluster.hosts[0], make_lock_owner(os.getpid()).text)
    # An attempt to lock n2 first would fail with another error.
    fake_cluster.hosts[1].failing_commands = {"sh -c mkdir"}
    cluster_lock = ClusterLock(seen_from_n2, print, InterruptFlag())

    with pytest.raises(UserError, match="has been changing the device of n1"):
        perform(cluster_lock.wrap_steps([], JOURNAL_ENTRY), print, InterruptFlag())


def test_failed_run_releases_its_locks(fake_cluster):
    def fail():
        raise UserError("it broke")

    with pytest.raises(UserError, match="it broke"):
        run_locked(fake_cluster, SetupStep("", fail))
    assert lock_exists_by_host(fake_cluster) == [False, False]


def test_rejected_run_keeps_the_foreign_lock(fake_cluster):
    fake_cluster.hosts[1].path(LOCK_PATH).mkdir(parents=True)

    with pytest.raises(UserError, match="somebody else has been changing the device of n2"):
        run_locked(fake_cluster)
    assert lock_exists_by_host(fake_cluster) == [False, True]


def test_lock_of_killed_run_is_taken_over(fake_cluster):
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as process:
        put_lock(fake_cluster.hosts[1], make_lock_owner(process.pid).text)
        with pytest.raises(
            UserError,
            match=f"a run on n1, process {process.pid}, has been changing the device of n2",
        ):
            ensure_unlocked(fake_cluster)

        process.kill()
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        ensure_unlocked(fake_cluster)  # The process is a zombie now.
    run_locked(fake_cluster, SetupStep("work", lambda: None))
    assert lock_exists_by_host(fake_cluster) == [False, False]


def test_last_command_of_killed_run_is_awaited(fake_cluster):
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as process:
        dead = make_lock_owner(process.pid)
        process.kill()
    put_lock(fake_cluster.hosts[0], dead.text)
    environment = {**os.environ, lock.RUN_ID_ENV_VAR: f"{dead.pid}.{dead.start_time}"}
    output = []
    with subprocess.Popen(["sleep", "600"], env=environment) as command:

        def report(text):
            output.append(text)
            command.kill()
            command.wait()

        ClusterLock(fake_cluster.running_cluster, report, InterruptFlag()).ensure_unlocked()
    assert output == ["n1: an earlier run was killed. Waiting until its last command has finished"]


def put_lock_from_another_boot(host, owner_host_name):
    owner = lock.LockOwner(
        boot_id="0-0", namespace="pid:[1]", pid="17", start_time="99", host_name=owner_host_name
    )
    put_lock(host, owner.text)


def test_lock_from_before_node_reboot_is_stale(fake_cluster):
    put_lock_from_another_boot(fake_cluster.hosts[1], owner_host_name="pve1")

    ensure_unlocked(fake_cluster)


def test_lock_from_outside_the_cluster_is_respected(fake_cluster):
    put_lock_from_another_boot(fake_cluster.hosts[1], owner_host_name="arbitrator")

    with pytest.raises(UserError, match="a run on arbitrator, process 17, has been changing"):
        ensure_unlocked(fake_cluster)


def test_unlockable_node_is_an_error(fake_cluster):
    fake_cluster.hosts[1].failing_commands = {"sh -c mkdir"}
    with pytest.raises(UserError, match="n2 cannot be locked") as raised:
        run_locked(fake_cluster)
    assert LOCK_PATH in raised.value.hint
    assert lock_exists_by_host(fake_cluster) == [False, False]


def test_journal_exists_only_during_change(fake_cluster):
    entries = []

    def read_journals():
        entries.extend(journal.read_entry(host) for host in fake_cluster.hosts)

    run_locked(fake_cluster, SetupStep("work", read_journals))
    assert entries == [JOURNAL_ENTRY, JOURNAL_ENTRY]
    assert not any(host.path(JOURNAL_PATH).exists() for host in fake_cluster.hosts)


def test_journal_is_kept_if_undo_cannot_reach_node(fake_cluster):
    """The node still has the changes, and the next run must know that."""

    def lose_node():
        fake_cluster.hosts[1].failing_commands = {"unreachable"}
        raise UserError("n2 has no power")

    output = []
    with pytest.raises(UserError, match="has no power"):
        run_locked(fake_cluster, SetupStep("", lose_node), output=output)
    assert all(host.path(JOURNAL_PATH).exists() for host in fake_cluster.hosts)
    assert "run the same command once more" in output[-1]
