"""Tests for removing the device, on the fake cluster of tests/support/fakes/node_hosts.py.

Its hosts are n1 and n2, which corosync.conf calls pve1 and pve2. The marker files "running" and
"enabled" hold the state of a host's corosync-qdevice, and `members()` sets the online nodes.
"""

import pytest

from tests.support.fakes.node_hosts import create_fake_cluster
from tests.support.samples.corosync_confs import PROXMOX, with_nodes
from tests.support.setup_jobs import create_joined_cluster, make_remove_job
from thirdvote.errors import UserError
from thirdvote.node_setup.conf import cluster, conf_edit
from thirdvote.node_setup.nodes import certificates
from thirdvote.node_setup.nodes.journal import BACKUP_SUFFIX, REMOVE, JournalEntry, write_entry
from thirdvote.node_setup.nodes.running_cluster import CONF_PATH
from thirdvote.node_setup.tasks import remove

pytestmark = pytest.mark.slow


def run_remove(fake_cluster, purge=False):
    output = []
    setup_job = make_remove_job(fake_cluster, output, purge)
    setup_job.prepare()
    setup_job.run()
    return output


def test_device_is_removed_and_certificates_stay(tmp_path):
    fake_cluster = create_joined_cluster(tmp_path)
    *output, warning = run_remove(fake_cluster)

    assert output == [
        "warning: without the device, each of the two nodes loses quorum when the other node fails",
        "n1: stop corosync-qdevice, and do not start it at boot any more",
        "n2: stop corosync-qdevice, and do not start it at boot any more",
        f"n1: write {CONF_PATH} (backup: {CONF_PATH}{BACKUP_SUFFIX})",
        f"n2: write {CONF_PATH} (backup: {CONF_PATH}{BACKUP_SUFFIX})",
        "all nodes: reload corosync.conf",
        "all nodes: wait for quorum without the device (corosync-quorumtool -s)",
        "inform 10.0.0.9 that the cluster has left",
    ]
    assert warning.startswith("10.0.0.9 could not be informed: the cluster's certificate cannot be")
    assert warning.endswith(
        "If thirdvote runs there, run `thirdvote ca revoke office --remove` there"
    )
    assert fake_cluster.loaded_conf == PROXMOX.replace("config_version: 7", "config_version: 9")
    for host in fake_cluster.hosts:
        assert host.is_qdevice_running is False
        assert host.is_enabled is False
        assert certificates.has_database(host)


def test_next_run_informs_the_arbitrator_after_a_kill(tmp_path):
    fake_cluster = create_joined_cluster(tmp_path)
    run_remove(fake_cluster)
    for host in fake_cluster.hosts:
        write_entry(host, JournalEntry(REMOVE, "10.0.0.9", is_started=True))

    assert "inform 10.0.0.9 that the cluster has left" in run_remove(fake_cluster)


def test_node_without_daemon_does_not_block_removal(tmp_path):
    fake_cluster = create_joined_cluster(tmp_path, with_nodes(PROXMOX, 3), count=3)
    for file in ("running", "enabled"):
        (fake_cluster.hosts[2].root / file).unlink()
    (fake_cluster.hosts[2].root / "not-installed").touch()
    run_remove(fake_cluster)
    assert "device" not in fake_cluster.loaded_conf


def test_certificates_are_removed_on_request(tmp_path):
    fake_cluster = create_joined_cluster(tmp_path)

    *_, last_line = run_remove(fake_cluster, purge=True)

    assert last_line == "n2: delete key, certificates and the backup of corosync.conf"
    for host in fake_cluster.hosts:
        assert not host.path("/etc/corosync/qdevice").exists()
        assert not host.path(f"{CONF_PATH}{BACKUP_SUFFIX}").exists()


@pytest.mark.parametrize(("count", "members"), [(2, [1]), (4, [1, 2])])
def test_removal_is_refused_if_quorum_needs_device(tmp_path, count, members):
    fake_cluster = create_joined_cluster(tmp_path, with_nodes(PROXMOX, count), count)
    fake_cluster.members(members)
    before = fake_cluster.loaded_conf

    with pytest.raises(
        UserError,
        match=(
            "without the device's vote, n1 would have no quorum: "
            f"the nodes that are online have {len(members)} of the"
        ),
    ):
        make_remove_job(fake_cluster).prepare()
    assert fake_cluster.loaded_conf == before


def test_last_node_keeps_quorum_during_removal(tmp_path):
    """The node needs the device's vote until Corosync has read the new file.

    On Proxmox VE, that file cannot be written without quorum.
    """
    joined_text = create_joined_cluster(tmp_path / "two").loaded_conf
    start = joined_text.index("  node {\n    name: pve2")
    end = joined_text.index("}\n\nquorum")
    without_pve2 = joined_text[:start] + joined_text[end:]
    (tmp_path / "one").mkdir()
    fake_cluster = create_fake_cluster(tmp_path / "one", without_pve2, count=1)
    (fake_cluster.hosts[0].root / "running").touch()
    output = run_remove(fake_cluster)

    assert output[:3] == [
        f"n1: write {CONF_PATH} (backup: {CONF_PATH}{BACKUP_SUFFIX})",
        "all nodes: reload corosync.conf",
        "n1: stop corosync-qdevice, and do not start it at boot any more",
    ]
    assert "device" not in fake_cluster.loaded_conf


def test_cluster_without_device_is_unchanged(tmp_path):
    setup_job = make_remove_job(create_fake_cluster(tmp_path, PROXMOX), purge=True)
    assert setup_job.prepare() == []
    assert setup_job.plan.steps == []
    assert "has no device" in setup_job.plan.idle_message()


def test_missing_node_is_reported_even_without_device(tmp_path):
    fake_cluster = create_fake_cluster(tmp_path, PROXMOX)
    fake_cluster.members([1])
    with pytest.raises(UserError, match="pve2 is missing"):
        make_remove_job(fake_cluster).prepare()


@pytest.mark.parametrize(
    "failing_command", ["systemctl stop", "systemctl disable", "sh -c set -e; [ -e"]
)
@pytest.mark.parametrize("host_index", [0, 1])
def test_error_is_undone(tmp_path, failing_command, host_index):
    fake_cluster = create_joined_cluster(tmp_path)
    before = fake_cluster.loaded_conf
    setup_job = make_remove_job(fake_cluster)
    setup_job.prepare()
    fake_cluster.hosts[host_index].failing_commands = {failing_command}
    with pytest.raises(UserError):
        setup_job.run()
    assert [host.is_qdevice_running for host in fake_cluster.hosts] == [True, True]

    # An undo that comes after a reload has to raise config_version.
    with_new_version = conf_edit.with_version_after(before, cluster.parse_cluster(before).version)
    assert {host.conf for host in fake_cluster.hosts} <= {before, with_new_version}
    assert "model: net" in fake_cluster.loaded_conf


def test_undo_reports_a_daemon_that_did_not_start(tmp_path):
    """`systemctl restart` succeeds on n1, although the daemon fails. n2 must still be restored."""
    fake_cluster = create_joined_cluster(tmp_path)
    first, second = fake_cluster.hosts
    output = []
    setup_job = make_remove_job(fake_cluster, output)
    setup_job.prepare()
    (first.root / "fails-silently").touch()
    second.failing_commands = {"systemctl disable"}

    with pytest.raises(UserError):
        setup_job.run()

    assert "could not be undone: n1: corosync-qdevice is not running" in "\n".join(output)
    assert second.is_qdevice_running


def test_quorum_loss_restores_device(tmp_path, monkeypatch):
    monkeypatch.setattr(remove, "QUORUM_TIMEOUT_S", 0.0)
    fake_cluster = create_joined_cluster(tmp_path)
    output = []
    setup_job = make_remove_job(fake_cluster, output)
    setup_job.prepare()
    fake_cluster.members([1])

    with pytest.raises(UserError, match="no quorum without the device"):
        setup_job.run()
    assert "model: net" in fake_cluster.loaded_conf
    assert all(host.is_qdevice_running for host in fake_cluster.hosts)
    assert all(host.is_enabled for host in fake_cluster.hosts)
    assert output[-1] == "undo: n2: start corosync-qdevice again"
