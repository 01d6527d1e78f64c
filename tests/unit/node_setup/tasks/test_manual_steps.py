"""Tests for manual steps on nodes that cannot reach each other over SSH.

`tests/e2e/test_join_by_hand.py` runs the printed commands on real nodes.
"""

import pytest

from tests.support.fakes.enrolment import FakeEnrolment
from tests.support.fakes.node_hosts import SetupJob, create_fake_cluster
from tests.support.samples.corosync_confs import PROXMOX
from thirdvote.errors import UserError
from thirdvote.node_setup.conf import conf_edit
from thirdvote.node_setup.conf.cluster import DeviceChoice
from thirdvote.node_setup.nodes import certificates
from thirdvote.node_setup.nodes.device_status import describe_vote_wait
from thirdvote.node_setup.nodes.running_cluster import (
    CONF_PATH,
    PROXMOX_CONF_PATH,
    connect_from_node,
    inspect_node,
)
from thirdvote.node_setup.tasks import join, manual_steps
from thirdvote.node_setup.tasks.join_common import JoinOptions


@pytest.fixture
def fake_cluster(tmp_path):
    return create_fake_cluster(tmp_path, PROXMOX)


@pytest.fixture
def joined(tmp_path):
    """Return a cluster whose corosync.conf already has the device."""
    choice = DeviceChoice("ffsplit", votes=1, writes_votes=True, warning=None)
    return create_fake_cluster(tmp_path, conf_edit.with_device(PROXMOX, "10.0.0.9", choice))


def connect_without_ssh(fake_cluster):
    """Return the cluster as seen without SSH between its nodes."""
    return connect_from_node(
        fake_cluster.hosts[0], inspect_node(fake_cluster.hosts[0]), lambda node: None
    )


def join_and_abort_at_prompt(fake_cluster, enrolment=None):
    """Run `join`, abort it when it prompts the user, and return all that it printed."""
    output = []

    def abort(question):
        raise UserError("nobody is there any more")

    job = SetupJob(
        join.plan,
        connect_without_ssh(fake_cluster),
        output.append,
        enrolment or FakeEnrolment(),
        JoinOptions("10.0.0.9"),
        confirm=abort,
    )
    job.prepare()
    with pytest.raises(UserError, match="nobody is there"):
        job.run()
    return output


@pytest.mark.slow
def test_undo_prints_manual_steps(fake_cluster):
    before = [host.files for host in fake_cluster.hosts]

    output = join_and_abort_at_prompt(fake_cluster)

    assert [host.files for host in fake_cluster.hosts] == before
    undo_start = output.index("undo: pve2: the steps that were done by hand")
    undo_output = "\n".join(output[undo_start:])
    assert "systemctl disable --now corosync-qdevice" in undo_output
    assert certificates.DATABASE_PATH in undo_output


def test_vote_wait_message_shows_time_limit(fake_cluster):
    message = describe_vote_wait(connect_without_ssh(fake_cluster), 15 * 60.0)

    assert message.endswith(
        "wait until the device's vote counts (corosync-quorumtool -s), for up to 15 min"
    )


@pytest.mark.slow
def test_proxmox_copies_corosync_conf_itself(fake_cluster):
    fake_cluster.hosts[0].path(PROXMOX_CONF_PATH).parent.mkdir()
    fake_cluster.hosts[0].path(PROXMOX_CONF_PATH).write_text(PROXMOX)

    output = join_and_abort_at_prompt(fake_cluster)

    assert not any(CONF_PATH in line for line in output)


def test_new_certificate_if_only_manual_node_has_one(joined):
    """The local node was reinstalled."""
    joined.hosts[1].path("running").touch()
    enrolment = FakeEnrolment()
    output = join_and_abort_at_prompt(joined, enrolment)

    assert enrolment.signed
    assert (
        f"  corosync-qdevice-net-certutil -i -c {manual_steps.IMPORT_DIRECTORY}/ca.crt &&" in output
    )


def test_manual_node_gets_copy_of_certificate(joined):
    """The other node was reinstalled."""
    first = joined.hosts[0]
    first.path("running").touch()
    first.path("enabled").touch()
    first.path(certificates.DATABASE_PATH).mkdir(parents=True)
    first.path(f"{certificates.DATABASE_PATH}/cert9.db").write_text("authority\ntaken\n")
    enrolment = FakeEnrolment()
    output = join_and_abort_at_prompt(joined, enrolment)

    assert enrolment.signed == []
    assert any(
        line.startswith("  mkdir -p") and manual_steps.ARCHIVE_FILE in line for line in output
    )
