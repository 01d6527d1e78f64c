"""Tests that no task has the user copy or load a corosync.conf with which SBD fences a node."""

from unittest.mock import Mock

import pytest

from tests.support.fakes.node_hosts import SetupJob, create_fake_cluster
from tests.support.samples.corosync_confs import PROXMOX
from tests.support.setup_jobs import JOINED_CONF, create_joined_cluster, make_remove_job, run_join
from thirdvote.errors import UserError
from thirdvote.node_setup.conf import conf_edit
from thirdvote.node_setup.conf.cluster import parse_cluster
from thirdvote.node_setup.execution.host import Systemd
from thirdvote.node_setup.execution.steps import InterruptFlag
from thirdvote.node_setup.nodes.journal import JournalEntry, write_entry
from thirdvote.node_setup.nodes.running_cluster import CONF_PATH, connect_from_node, inspect_node
from thirdvote.node_setup.tasks import recover, remove, tune
from thirdvote.node_setup.tasks.context import SetupContext

TUNED_CONF = conf_edit.with_timeouts(JOINED_CONF, conf_edit.Timeouts(2_500, sync_ms=5_000))
MANUAL_CHECK_TEXT = "make sure that SBD's watchdog timeout on pve2 is at least"


def connect(first, second=None):
    return connect_from_node(first, inspect_node(first), lambda node: second)


def abort_by_hand(fake_cluster, plan, *arguments):
    """Run a task without SSH to the second node, abort it at the prompt, and return its output."""
    output = []

    def abort(question):
        raise UserError("aborted")

    job = SetupJob(plan, connect(fake_cluster.hosts[0]), output.append, *arguments, confirm=abort)
    job.prepare()
    with pytest.raises(UserError, match="aborted"):
        job.run()
    return "\n".join(output)


@pytest.mark.parametrize(
    ("second_conf", "sbd_settings", "would_fence"),
    [
        (PROXMOX, "", True),
        (None, "", True),
        (TUNED_CONF, "", False),
        (PROXMOX, "SBD_DEVICE=disk", False),
    ],
    ids=["new device", "missing file", "newer file is safe", "shared disk"],
)
@pytest.mark.sample("missing file", "shared disk")
def test_copy_waits_for_safe_timeouts(tmp_path, second_conf, sbd_settings, would_fence):
    first, second = create_fake_cluster(tmp_path, JOINED_CONF).hosts
    second.start_sbd(extra_config=sbd_settings)
    second.path(CONF_PATH).unlink()
    if second_conf:
        second.path(CONF_PATH).write_text(second_conf)

    with pytest.raises(UserError) as raised:
        connect(first, second)

    assert raised.value.hint.startswith("SBD would fence n2" if would_fence else "copy")


def test_reload_of_a_corrected_file_waits_for_safe_timeouts(tmp_path):
    first, _ = create_fake_cluster(tmp_path, JOINED_CONF).hosts
    first.start_sbd()
    first.path(CONF_PATH).write_text(JOINED_CONF.replace("nodeid: 1", "nodeid: 3"))

    with pytest.raises(UserError, match="node 1 runs") as raised:
        inspect_node(first)

    assert raised.value.hint.startswith("SBD would fence n1")


@pytest.mark.slow
def test_repair_without_the_vote_does_not_send_to_tune(tmp_path):
    fake_cluster = create_fake_cluster(tmp_path, PROXMOX)
    run_join(fake_cluster)
    fake_cluster.hosts[0].start_sbd()
    (fake_cluster.hosts[1].root / "running").unlink()

    with pytest.raises(UserError, match="SBD would fence") as raised:
        run_join(fake_cluster)

    assert "sync_timeout: 5000" in raised.value.hint


def plan_recovery(tmp_path, conf, output):
    first, _ = create_fake_cluster(tmp_path, conf).hosts
    write_entry(first, JournalEntry("join"))
    first.failing_commands = {"corosync-quorumtool"}
    first.start_sbd()
    manual_nodes = parse_cluster(conf).nodes[1:]
    return recover.plan_recovery(
        [first], manual_nodes, output.append, output.append, InterruptFlag()
    )


def test_recovery_spreads_no_file_that_fences(tmp_path):
    with pytest.raises(UserError, match="SBD would fence n1"):
        plan_recovery(tmp_path, JOINED_CONF, [])


def test_recovery_names_the_watchdog_of_a_manual_node(tmp_path):
    output = []
    plan_recovery(tmp_path, TUNED_CONF, output)[0].do()

    assert output[0].startswith(f"{MANUAL_CHECK_TEXT} 5 s")


def test_tune_names_the_watchdog_of_a_manual_node(tmp_path):
    fake_cluster = create_joined_cluster(tmp_path)
    first = fake_cluster.hosts[0]
    first.start_sbd(watchdog_s=30)
    context = SetupContext(connect(first), Systemd(print), print, InterruptFlag(), None, risks=[])

    assert f"{MANUAL_CHECK_TEXT} 30 s" in tune.plan(context, 2_500).manual_follow_up
    assert f"{MANUAL_CHECK_TEXT} 30 s" in abort_by_hand(fake_cluster, tune.plan, 2_500)


def test_undo_by_hand_waits_for_safe_timeouts(tmp_path):
    fake_cluster = create_joined_cluster(tmp_path)
    fake_cluster.hosts[0].start_sbd()

    removal, _, undo = abort_by_hand(fake_cluster, remove.plan, False, 5443).partition("undo: ")

    assert "SBD" not in removal
    assert "on pve2: SBD would fence n1" in undo


def test_undo_loads_no_file_that_fences(tmp_path, monkeypatch):
    fake_cluster = create_joined_cluster(tmp_path)
    fake_cluster.hosts[0].start_sbd()
    monkeypatch.setattr(remove, "_wait_for_quorum", Mock(side_effect=UserError("no quorum")))
    output = []
    job = make_remove_job(fake_cluster, output)
    job.prepare()

    with pytest.raises(UserError, match="no quorum"):
        job.run()

    assert "device" not in (fake_cluster.folder / "in-force").read_text()
    assert "this could not be undone: SBD would fence n1" in "\n".join(output)
