"""Tests for writing a new corosync.conf to all nodes, and for undoing that.

The sample file `PROXMOX` has config_version 7. The change makes it 8, and an undo makes it 9.
"""

import pytest

from tests.support.fakes.node_hosts import create_fake_cluster, create_fake_proxmox_cluster
from tests.support.samples.corosync_confs import PROXMOX
from thirdvote.errors import UserError
from thirdvote.node_setup.conf.conf_edit import set_value
from thirdvote.node_setup.execution.host import Systemd
from thirdvote.node_setup.execution.steps import InterruptFlag, SetupStep, perform
from thirdvote.node_setup.nodes.journal import BACKUP_SUFFIX
from thirdvote.node_setup.nodes.running_cluster import CONF_PATH, PROXMOX_CONF_PATH
from thirdvote.node_setup.tasks import conf_change, manual_steps
from thirdvote.node_setup.tasks.conf_change import PROXMOX_LOCK, ConfChange
from thirdvote.node_setup.tasks.context import SetupContext

AFTER = set_value(set_value(PROXMOX, "totem.config_version", "8"), "totem.token", "1000")
UNDONE = PROXMOX.replace("config_version: 7", "config_version: 9")


@pytest.fixture
def proxmox(tmp_path):
    return create_fake_proxmox_cluster(tmp_path, PROXMOX)


def apply_change(fake_cluster, fails_at_the_end=False):
    """Change corosync.conf to `AFTER`, and return the printed lines."""
    output = []

    def fail():
        raise UserError("it broke")

    context = SetupContext(
        fake_cluster.running_cluster,
        Systemd(output.append),
        output.append,
        InterruptFlag(),
        lambda question: None,
        risks=[],
    )
    change = ConfChange(
        context,
        edit=lambda text: AFTER,
        is_applied=lambda host: True,
        manual=manual_steps.for_removal(context.cluster),
    )
    steps = list(change.steps())
    if fails_at_the_end:
        steps.append(SetupStep("fails", fail))
    perform(steps, output.append, InterruptFlag())
    return output


@pytest.mark.slow
def test_proxmox_copies_the_file_to_all_nodes(proxmox):
    output = apply_change(proxmox)
    assert [host.conf for host in proxmox.hosts] == [AFTER, AFTER]
    assert proxmox.hosts[0].path(PROXMOX_CONF_PATH + BACKUP_SUFFIX).read_text() == PROXMOX
    assert output == [
        f"n1: write {PROXMOX_CONF_PATH} (backup: {PROXMOX_CONF_PATH}{BACKUP_SUFFIX})",
        "all nodes: reload corosync.conf",
    ]


def test_proxmox_undo_bumps_config_version(proxmox):
    with pytest.raises(UserError, match="it broke"):
        apply_change(proxmox, fails_at_the_end=True)
    assert [host.conf for host in proxmox.hosts] == [UNDONE, UNDONE]


def test_proxmox_is_locked_while_the_file_is_written(proxmox, monkeypatch):
    first = proxmox.hosts[0]
    lock = first.path(PROXMOX_LOCK)
    run = first.run
    locked_during_writes = []

    def watch(*command, **options):
        if "mv -f" in " ".join(command):
            locked_during_writes.append(lock.exists())
        return run(*command, **options)

    monkeypatch.setattr(first, "run", watch)
    apply_change(proxmox)
    assert set(locked_during_writes) == {True}
    assert not lock.exists()


def test_foreign_proxmox_lock_times_out(proxmox, monkeypatch):
    monkeypatch.setattr(conf_change, "PROXMOX_LOCK_TIMEOUT_S", 1)
    lock = proxmox.hosts[0].path(PROXMOX_LOCK)
    lock.mkdir(parents=True)

    with pytest.raises(UserError, match=r"cannot be locked: mkdir: .*file-corosync_conf"):
        apply_change(proxmox)
    assert [host.conf for host in proxmox.hosts] == [PROXMOX, PROXMOX]
    # Setting this time asks Proxmox VE's file system to delete the lock if it has expired.
    assert lock.stat().st_mtime == 0


@pytest.mark.slow
def test_symlinked_conf_stays_a_symlink(tmp_path):
    fake_cluster = create_fake_cluster(tmp_path, PROXMOX)
    for host in fake_cluster.hosts:
        file = host.path(CONF_PATH)
        file.rename(host.root / "kept-elsewhere")
        file.symlink_to(host.root / "kept-elsewhere")
    apply_change(fake_cluster)

    for host in fake_cluster.hosts:
        assert host.path(CONF_PATH).is_symlink()
        assert host.conf == AFTER


def test_proxmox_propagation_timeout_is_an_error(proxmox, monkeypatch):
    monkeypatch.setattr(conf_change, "PROPAGATION_TIMEOUT_S", 0.0)
    first = proxmox.hosts[0]
    first.is_slow = True
    with pytest.raises(UserError, match="has not copied the new file to n1") as raised:
        apply_change(proxmox)
    assert "pve-cluster" in raised.value.hint
    assert first.path(PROXMOX_CONF_PATH).read_text() == UNDONE
