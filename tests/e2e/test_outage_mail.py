"""Tests for the mail of a node that has lost its arbitrator, with a real systemd.

One node runs corosync-qdevice, and the other `thirdvote node`. `sendmail` is a fake.
"""

import pytest

from tests.e2e.lab.proxmox import proxmox_lab
from tests.support.openssh_client import needs_openssh
from tests.support.waiting import poll_until
from thirdvote.node_setup.nodes.node_files import REPORT_SERVICE, REPORT_TIMER

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_200), needs_openssh]

HOUR_S = 3_600

# After this, only the test advances the uptime and starts the report.
SET_UP_SCRIPT = f"""
systemctl stop {REPORT_TIMER.name} {REPORT_SERVICE.name}
printf '#!/bin/sh\\ncat >> /run/mails\\n' > /usr/sbin/sendmail
chmod +x /usr/sbin/sendmail
touch /run/mails
cat /proc/uptime > /run/uptime
mount --bind /run/uptime /proc/uptime
"""

# Runs the report before and after the time has passed.
PASS_TIME_SCRIPT = f"""
systemctl reset-failed
systemctl start {REPORT_SERVICE.name}
uptime=$(cut -d. -f1 /run/uptime)
echo "$((uptime + $1)).00 0.00" > /run/uptime
systemctl start {REPORT_SERVICE.name}
cat /run/mails
"""


def count_mails_after(lab, hours):
    """Let time pass, and return how many mails each node has sent so far."""
    command = ("sh", "-ec", PASS_TIME_SCRIPT, "sh", str(hours * HOUR_S))
    return [node.run(*command).count("Subject:") for node in lab.nodes]


def is_connected(node):
    return "Connected since" in node.run_unchecked("corosync-qdevice-tool", "-sv").stdout


def test_nodes_mail_root_while_they_lack_the_vote(real_nodes, tmp_path):
    with proxmox_lab("trixie", tmp_path) as lab:
        first, second = lab.nodes
        lab.paste()
        second.use_own_daemon()
        lab.wait_for_votes(3)
        for node in lab.nodes:
            node.shell(SET_UP_SCRIPT)
        assert count_mails_after(lab, 25) == [0, 0]

        lab.arbitrator.stop_server()
        poll_until(lambda: not any(map(is_connected, lab.nodes)), "the daemons disconnect")
        assert count_mails_after(lab, 23) == [0, 0]
        assert count_mails_after(lab, 1) == [1, 1]

        first.run("systemctl", "stop", "corosync-qdevice")
        second.run("systemctl", "stop", "thirdvote-node")
        assert count_mails_after(lab, 7 * 24 - 1) == [1, 1]
        assert count_mails_after(lab, 1) == [2, 2]

        # Like `pvecm qdevice remove`, this leaves the timer behind.
        first.run("sed", "-i", "/device {/,/^  }/d", "/etc/pve/corosync.conf")
        poll_until(
            lambda: all(
                "device {" not in node.run("cat", "/etc/corosync/corosync.conf")
                for node in lab.nodes
            ),
            "the nodes have the new corosync.conf",
        )
        assert count_mails_after(lab, 7 * 24) == [2, 2]
