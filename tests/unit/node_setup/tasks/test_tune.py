"""Tests for `thirdvote tune`, on the fake cluster of tests/support/fakes/node_hosts.py.

Its hosts are n1 and n2, which corosync.conf calls pve1 and pve2. The marker file "no-vote"
withholds the device's vote. The device starts with Corosync's default timeout of 10000 ms.
"""

import pytest

from tests.support.fakes.node_hosts import SetupJob, create_fake_cluster
from tests.support.samples.corosync_confs import PROXMOX
from tests.support.setup_jobs import JOINED_CONF, count_restarts, make_tune_job, run_tune
from thirdvote.core.portable.outlook import Outlook
from thirdvote.core.portable.quorum_device import Dependency
from thirdvote.errors import UserError
from thirdvote.node_setup.conf import conf_edit
from thirdvote.node_setup.conf.cluster import parse_cluster
from thirdvote.node_setup.conf.conf_edit import TIMEOUT_KEY
from thirdvote.node_setup.enrol import authenticated_requests
from thirdvote.node_setup.execution.host import Systemd
from thirdvote.node_setup.failover import dependencies
from thirdvote.node_setup.nodes.journal import BACKUP_SUFFIX
from thirdvote.node_setup.nodes.running_cluster import CONF_PATH, read_cmap_value
from thirdvote.node_setup.tasks import tune

pytestmark = pytest.mark.slow


@pytest.fixture
def fake_cluster(tmp_path, monkeypatch):
    """A joined cluster.

    Its timeout reports are collected in `reported`, and the arbitrator replies to them with the
    settings in `contradicting`.
    """
    cluster = create_fake_cluster(tmp_path, JOINED_CONF)
    for host in cluster.hosts:
        (host.root / "running").touch()
        (host.root / "enabled").touch()
        host.install_report()
    cluster.reported = []
    cluster.contradicting = []

    def record_times(host, port, identity, times):
        cluster.reported.append((host, times.to_json()))
        return cluster.contradicting, Outlook(failover_s=11.91)

    monkeypatch.setattr(authenticated_requests, "read_credentials", lambda hosts: b"")
    monkeypatch.setattr(authenticated_requests, "send_timeout_report", record_times)
    return cluster


def test_nodes_are_restarted_one_at_a_time(fake_cluster):
    output = run_tune(fake_cluster)
    assert output == [
        "n1: restart corosync-qdevice with a timeout of 2500 ms, and wait for its vote",
        "n2: restart corosync-qdevice with a timeout of 2500 ms, and wait for its vote",
        f"n1: write {CONF_PATH} (backup: {CONF_PATH}{BACKUP_SUFFIX})",
        f"n2: write {CONF_PATH} (backup: {CONF_PATH}{BACKUP_SUFFIX})",
        "all nodes: reload corosync.conf",
        "all nodes: wait until the device's vote counts (corosync-quorumtool -s)",
        "10.0.0.9 now knows the cluster's timeouts: token timeout 3000 ms",
        "Failover will take up to 12 s",
    ]

    times = {
        "token": 3000,
        "timeout": 2500,
        "sync_timeout": 30_000,
        "wait_for_all": False,
        "config_version": 9,
        "votes": [[0, 1], [1, 1], [2, 1]],
        "proxmox": False,
        "expected_votes": 3,
        "timer": True,
        "names": [{"node": 1, "name": "pve1"}, {"node": 2, "name": "pve2"}],
    }
    assert fake_cluster.reported == [("10.0.0.9", times)]

    expected_conf = JOINED_CONF.replace("votes: 1\n  ", "votes: 1\n    timeout: 2500\n  ")
    for host in fake_cluster.hosts:
        assert host.conf == fake_cluster.loaded_conf
        assert parse_cluster(host.conf).device == parse_cluster(expected_conf).device
        assert parse_cluster(host.conf).version == 9
        assert count_restarts(host) == 1


def prepare_without_systemd(fake_cluster, output, user_restarts):
    """Return a job for nodes without systemd, on which the user may restart the daemons."""
    for host in fake_cluster.hosts:
        (host.root / "run/systemd/system").rmdir()

    def report(text):
        output.append(text)
        for host in fake_cluster.hosts:
            if user_restarts and text.startswith(f"{host.name} has no systemd: restart"):
                # A restarted daemon reads its timeout from Corosync.
                (host.root / "timeout").write_text(read_cmap_value(host, TIMEOUT_KEY))

    setup_job = SetupJob(tune.plan, fake_cluster.running_cluster, report, None)
    setup_job.prepare()
    return setup_job


def test_without_systemd_the_user_restarts_the_daemons(fake_cluster):
    output = []
    prepare_without_systemd(fake_cluster, output, user_restarts=True).run()
    assert [line for line in output if "has no systemd" in line] == [
        f"{name} has no systemd: restart corosync-qdevice there now, and make it start at boot"
        for name in ("n1", "n2")
    ]
    assert "timeout: 2500" in fake_cluster.loaded_conf


def test_daemon_without_restart_keeps_old_timeout(fake_cluster, monkeypatch):
    monkeypatch.setattr(tune, "VOTE_TIMEOUT_S", 0.0)
    with pytest.raises(UserError, match="corosync-qdevice on n1 does not use the new timeout"):
        prepare_without_systemd(fake_cluster, [], user_restarts=False).run()
    assert fake_cluster.hosts[0].conf == JOINED_CONF
    assert read_cmap_value(fake_cluster.hosts[0], TIMEOUT_KEY) == "10000"


def test_outdated_arbitrator_setting_is_reported(fake_cluster):
    fake_cluster.contradicting = ["token = 10000"]

    *_, last_line = run_tune(fake_cluster)

    warning = "have `token = 10000`, which is out of date, but still applies. Remove it there"
    assert warning in last_line


def test_arbitrator_running_on_a_node_is_reported(fake_cluster, monkeypatch):
    on_node_2 = (Dependency("arbitrator", 2),)
    monkeypatch.setattr(dependencies, "find_dependencies", lambda *_: on_node_2)

    *_, last_line = run_tune(fake_cluster)

    assert last_line.startswith("warning: the arbitrator runs on pve2. If that node fails")
    ((_, times),) = fake_cluster.reported
    assert times["dependencies"] == [{"part": "arbitrator", "node": 2}]


def test_second_run_changes_nothing(fake_cluster):
    run_tune(fake_cluster)
    before = [host.conf for host in fake_cluster.hosts]
    setup_job = make_tune_job(fake_cluster, output=[])

    diff = setup_job.prepare()

    assert diff == []
    # There is one step, which prints nothing.
    assert [step.description for step in setup_job.plan.steps] == [""]
    assert setup_job.plan.idle_message() == "nothing to change"
    assert [host.conf for host in fake_cluster.hosts] == before
    assert [count_restarts(host) for host in fake_cluster.hosts] == [1, 1]


def test_host_name_gets_long_connect_timeout(tmp_path):
    """The longer timeout leaves time to try a second name server.

    The daemon is restarted even if its timeout is already short, because it reads both values only
    at startup.
    """
    conf = JOINED_CONF.replace("10.0.0.9", "arbitrator")
    conf = conf_edit.with_timeouts(conf, conf_edit.Timeouts(timeout_ms=2500))
    fake_cluster = create_fake_cluster(tmp_path, conf)
    program = fake_cluster.folder / "programs/getent"
    program.write_text("#!/bin/sh\necho 192.0.2.9 STREAM\n")
    program.chmod(0o755)
    for host in fake_cluster.hosts:
        (host.root / "running").touch()
    run_tune(fake_cluster)

    assert "connect_timeout: 8000" in fake_cluster.loaded_conf
    assert [count_restarts(host) for host in fake_cluster.hosts] == [1, 1]
    assert make_tune_job(fake_cluster, output=[]).prepare() == []


@pytest.mark.parametrize("host_index", [0, 1])
@pytest.mark.parametrize(
    "failing_command", ["corosync-cmapctl -s", "systemctl restart", "sh -c set -e; [ -e"]
)
def test_any_error_on_any_node_is_undone(fake_cluster, failing_command, host_index):
    output = []
    setup_job = make_tune_job(fake_cluster, output)
    setup_job.prepare()
    fake_cluster.hosts[host_index].failing_commands = {failing_command}
    with pytest.raises(UserError):
        setup_job.run()
    assert [host.conf for host in fake_cluster.hosts] == [JOINED_CONF, JOINED_CONF]

    fake_cluster.hosts[host_index].failing_commands = set()
    timeouts = {read_cmap_value(host, TIMEOUT_KEY) for host in fake_cluster.hosts}
    assert timeouts <= {None, "10000"}  # Unset, or set back to the default.
    assert all(host.is_qdevice_running for host in fake_cluster.hosts)


@pytest.mark.parametrize("recovers", [False, True])
def test_undo_retries_or_reports_a_failed_start(fake_cluster, monkeypatch, recovers):
    """`systemctl restart` succeeds, although the daemon fails."""
    monkeypatch.setattr(tune, "VOTE_TIMEOUT_S", 0.0)
    monkeypatch.setattr(tune, "ROLLBACK_VOTE_TIMEOUT_S", 0.0)
    output = []
    setup_job = make_tune_job(fake_cluster, output)
    setup_job.prepare()
    failure = fake_cluster.hosts[0].root / "fails-silently"
    failure.touch()
    start = Systemd.start
    starts = []

    def start_and_recover(services, host):
        start(services, host)
        starts.append(host)
        # The first start belongs to the change, and the second to the undo.
        if recovers and len(starts) == 2:
            failure.unlink()

    monkeypatch.setattr(Systemd, "start", start_and_recover)

    with pytest.raises(UserError):
        setup_job.run()

    assert fake_cluster.hosts[0].is_qdevice_running is recovers
    is_reported = "could not be undone: n1: corosync-qdevice is not running" in "\n".join(output)
    assert is_reported is not recovers


def test_missing_vote_is_undone(fake_cluster, monkeypatch):
    """The connection to the arbitrator may be too slow for the new timeout."""
    monkeypatch.setattr(tune, "VOTE_TIMEOUT_S", 0.0)
    monkeypatch.setattr(tune, "ROLLBACK_VOTE_TIMEOUT_S", 0.0)
    output = []

    def report(text):
        output.append(text)
        if text.startswith("n2: restart"):
            (fake_cluster.folder / "no-vote").touch()

    setup_job = SetupJob(tune.plan, fake_cluster.running_cluster, report, None)
    setup_job.prepare()
    with pytest.raises(UserError, match="n1 does not count the device's vote"):
        setup_job.run()
    assert_unchanged(fake_cluster)
    assert not any("could not be undone" in line for line in output)


def assert_unchanged(fake_cluster):
    assert [host.conf for host in fake_cluster.hosts] == [JOINED_CONF, JOINED_CONF]
    assert {read_cmap_value(host, TIMEOUT_KEY) for host in fake_cluster.hosts} == {"10000"}
    assert all(host.is_qdevice_running for host in fake_cluster.hosts)


def test_cluster_without_arbitrator_is_rejected(tmp_path):
    with pytest.raises(UserError, match="has no arbitrator yet"):
        make_tune_job(create_fake_cluster(tmp_path, PROXMOX), []).prepare()


def test_cluster_without_arbitrator_vote_is_rejected(fake_cluster):
    (fake_cluster.folder / "no-vote").touch()
    with pytest.raises(UserError, match="n1 does not count the arbitrator's vote") as raised:
        make_tune_job(fake_cluster, output=[]).prepare()
    assert "run `corosync-qdevice-tool -sv` on that node" in raised.value.hint
