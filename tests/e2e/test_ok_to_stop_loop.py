"""Reboots of real Corosync nodes that are driven only by `thirdvote ok-to-stop --wait`."""

import pytest

from tests.e2e.lab.reboots import rebootable_cluster, run_rebooting_script

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

LOOP_SCRIPT = """
for node in pve1 pve2 pve1 pve2 pve1; do
    thirdvote ok-to-stop $node --wait 20m || exit
    ssh $node reboot || true
done
"""


def test_five_reboots_keep_quorum(real_nodes, certificates, tmp_path):
    with rebootable_cluster(tmp_path, certificates) as cluster:
        output, waits_s = run_rebooting_script(cluster, LOOP_SCRIPT, reboot_count=5, delay_s=10)

    print(output, "seconds from three votes to yes:", [round(wait_s, 1) for wait_s in waits_s])
    assert max(waits_s) < 25
