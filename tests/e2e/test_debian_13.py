"""Tests for how Debian 13, the base of Proxmox VE 9, differs from Debian 12.

The relevant packages are Corosync 3.1.9, OpenSSH 10 and NSS.
"""

import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.lab.arbitrator import ThirdvoteArbitrator
from tests.e2e.lab.bare import add_device, bare_cluster, create_fake_pvecm, open_enrolment_window
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.joining import joining_lab
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings
from tests.e2e.lab.ssh import SshUser

pytestmark = pytest.mark.slow

SUITE = "trixie"


def test_join_reload_and_remove(real_nodes, tmp_path):
    with joining_lab(tmp_path, suite=SUITE, name="the office") as lab:
        # With a short timeout, Corosync would not be waiting for the device during the reload.
        status, output = lab.join(lab.token("the office"), "--timeout", "default")
        assert status == 0, output
        assert [node.quorum.total_votes for node in lab.nodes] == [3, 3]

        check_reload_waits_for_the_ring(lab)

        status, output = lab.remove()
        assert status == 0, output
        assert [node.quorum.total_votes for node in lab.nodes] == [2, 2]


def check_reload_waits_for_the_ring(lab):
    """Corosync rejects commands while a new ring waits for the device's vote.

    corosync-cfgtool exits with status 0 all the same.
    """
    node, other = lab.nodes

    # With its daemon stopped, the node's new ring keeps waiting.
    node.run("sh", "-c", "kill -STOP $(cat /run/corosync-qdevice.pid)")
    lab.switch.partition([node.name], [other.name])
    log = node.logs / "corosync" / "corosync.log"
    lab.wait(
        lambda: "waiting for quorum device Qdevice poll" in log.read_text(), "a new ring forms"
    )
    assert "CS_ERR_TRY_AGAIN" in reload_once(node)

    # `node.reload` retries until the daemon has resumed.
    (node.etc / "corosync.conf").write_text(
        node.conf.replace("config_version: 5", "config_version: 6")
    )
    with ThreadPoolExecutor(1) as threads:
        reloading = threads.submit(node.reload)
        # Let the first attempts be rejected.
        time.sleep(1)
        node.run("sh", "-c", "kill -CONT $(cat /run/corosync-qdevice.pid)")
        reloading.result()
    assert "= 6" in node.run("corosync-cmapctl", "-g", "totem.config_version")

    (other.etc / "corosync.conf").write_text(node.conf)
    lab.switch.heal()
    lab.wait(
        lambda: [member.quorum.total_votes for member in lab.nodes] == [3, 3], "all votes are back"
    )


def reload_once(node):
    result = subprocess.run(
        node.command("corosync-cfgtool", "-R"),
        capture_output=True,
        text=True,
        env=dict(node.environment()),
        check=True,
    )
    return result.stdout + result.stderr


def test_pvecm_enrolls_nodes_with_our_daemon(real_nodes, tmp_path):
    with bare_cluster(tmp_path, port=22, suite=SUITE, own_daemons=frozenset({1})) as cluster:
        user = SshUser(cluster.node(1))
        user.set_password(open_enrolment_window(cluster)["password"])

        create_fake_pvecm(cluster, user, tmp_path).certificates()
        add_device(cluster)

        (status,) = json.loads(cluster.arbitrator.thirdvote("clusters", "--json"))
        assert [node["has_vote"] for node in status["nodes"]] == [True, True]
        assert [node["certificate_verified"] for node in status["nodes"]] == [True, True]


@pytest.mark.parametrize(
    "own_daemons", [frozenset(), frozenset({1, 2})], ids=["corosync-qdevice", "thirdvote node"]
)
def test_planned_restart_keeps_the_other_node_quorate(
    real_nodes, tmp_path, certificates, own_daemons
):
    """Restart Corosync, as a package upgrade does, and then the whole node.

    The daemon stops first and starts last, as it does under systemd.
    """
    settings = Settings(own_daemons=own_daemons, token_ms=QUICK_TOKEN_MS, suite=SUITE)
    with running_cluster(settings, 2, ThirdvoteArbitrator, tmp_path, certificates) as cluster:
        node = cluster.node(2)
        since = time.monotonic()
        for is_reboot in (False, True):
            assert node.stop_qdevice() == 0
            node.corosync.stop()
            if is_reboot:
                cluster.watch.wait(
                    lambda now: now[1].is_quorate_alone,
                    seconds=30,
                    description="node 1 is alone, and has quorum",
                )
            node.start_corosync()
            cluster.watch.wait(
                lambda now: now[1].ring == now[2].ring == {1, 2},
                seconds=60,
                description="Corosync has started",
            )
            node.start_qdevice()
            cluster.wait_all_votes()
        assert not cluster.watch.lost_quorum(1, since)
