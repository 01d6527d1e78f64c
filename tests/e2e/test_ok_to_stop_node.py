"""`thirdvote-cluster ok-to-stop` and HA's five minutes, on nodes with real systemd.

The nodes' ages are raised by a stand-in for systemctl, and by dating back the ring's file.
"""

import re
import time

import pytest

from tests.e2e.lab.proxmox import proxmox_lab
from tests.e2e.lab.quick_nss import stock_nss
from tests.support.doc_commands import read_marked_blocks
from tests.support.openssh_client import needs_openssh
from tests.support.waiting import poll_until
from thirdvote.node_setup.nodes.certificates import PKCS12_PATH

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), needs_openssh]

# The report script finds this before /usr/bin/systemctl. It dates back only the given starts.
AGED_SYSTEMCTL_SCRIPT = """\
#!/bin/sh
/usr/bin/systemctl "$@" | sed -E 's/Monotonic=({starts})$/Monotonic=1/'
"""
# The wait that remains after the restart of the arbitrator. It includes "only just met".
REMAINING_S = 40
# This lab has no pmxcfs, for which the boot guard would wait.
NO_BOOT_GUARD = ("pve-ha-lrm.service.d/zz.conf", "[Service]\nExecStartPre=\n")


def ask(node, *options):
    options = ("--ignore-guests", *options)
    result = node.run_unchecked("/usr/local/sbin/thirdvote-cluster", "ok-to-stop", *options)
    print(node.name, *options, result.returncode, result.stdout, result.stderr)
    return result.returncode, result.stdout


def read_nodes(lab):
    with lab.arbitrator.control_client() as client:
        (cluster,) = client.request({"command": "snapshot"})["snapshot"]["clusters"]
    return sorted(cluster["nodes"], key=lambda node: node["node"])


def report(lab):
    """Run the report script as its timer would, and return the ages that the arbitrator has."""
    for node in lab.nodes:
        # systemd would refuse the sixth start within ten seconds.
        node.run_unchecked("systemctl", "reset-failed", "thirdvote-report.service")
        node.run("systemctl", "start", "thirdvote-report.service")
    return [node["ha_for_s"] for node in read_nodes(lab)]


def age_ha(node):
    """Make HA's services look as old as the machine, until they restart."""
    units = ("pve-cluster", "pve-ha-lrm")
    starts = [node.property("ActiveEnterTimestampMonotonic", unit) for unit in units]
    script = AGED_SYSTEMCTL_SCRIPT.format(starts="|".join(starts))
    node.run("install", "/dev/stdin", "/usr/sbin/systemctl", text=script)


def report_on_demand(node):
    """Run the command from the manual's rolling upgrade, and return its exit status."""
    (command,) = re.findall(r"report='([^']+)'", read_marked_blocks()["rolling-upgrade"])
    return node.run_unchecked("sh", "-c", command).returncode


def test_node_waits_for_ha_and_takes_the_turn(real_nodes, tmp_path):
    with proxmox_lab("trixie", tmp_path) as lab:
        pve1, pve2 = lab.nodes
        pve1.shell("mkdir -p /etc/pve/ha; echo 'vm: 100' > /etc/pve/ha/resources.cfg")
        lab.paste()
        lab.wait_for_votes(3)
        # The command does not need this file, which `pvecm` puts on only one node. With
        # --ignore-guests, it does not need /etc/pve either.
        pve1.shell(f"systemctl stop copy-conf; rm /etc/pve {PKCS12_PATH}")
        # On a busy machine, the setup's guest check interrupts the first report, which then pauses.
        poll_until(lambda: None not in report(lab), "both nodes have reported", 90, interval_s=5)
        assert all(0 <= age_s < 200 for age_s in report(lab))
        status, text = ask(pve1)
        assert (status, text.partition(" (")[0]) == (
            75,
            "not yet: HA needs five minutes with the nodes together",
        )

        pve2.run("systemctl", "stop", "pve-ha-lrm")
        report(lab)
        assert [node["is_ha_stopped"] for node in read_nodes(lab)] == [False, True]
        # Within five minutes of meeting pve1, pve2 may still be booting, so this is no "no" yet.
        assert ask(pve1)[1].startswith("not yet: HA needs")
        pve2.write_unit_file(*NO_BOOT_GUARD)
        pve2.run("systemctl", "start", "pve-ha-lrm")
        assert report(lab)[1] < 10

        lab.arbitrator.stop_server()
        assert ask(pve1) == (1, "")
        lab.arbitrator.start_server()
        poll_until(lambda: "HA needs" in ask(pve1)[1], "the nodes have reconnected", 60)
        ends_at = time.time() + REMAINING_S
        for node in lab.nodes:
            age_ha(node)
            node.shell(f"touch -c -d @{ends_at - 300:.0f} /var/lib/corosync/ringid_*")
        assert min(report(lab)) > 200

        with stock_nss(pve1):
            assert ask(pve1, "--wait", "100s")[0] == 0
        print(f"yes came {time.time() - ends_at:.1f} s after the five minutes")
        assert ends_at - 2 < time.time() < ends_at + 10
        assert ask(pve2, "--wait", "3s") == (75, "not yet: pve1 is about to stop\n")

        # After failed reports, a plain run of the service says nothing about HA's restart.
        pve1.run("systemctl", "stop", "thirdvote-report.timer", "thirdvote-report.service")
        pve1.shell("echo retry_at=9999999999 >> /run/thirdvote-report/variables")
        pve1.write_unit_file(*NO_BOOT_GUARD)
        pve1.run("systemctl", "restart", "pve-ha-lrm")
        report(lab)
        assert ask(pve1)[0] == 0
        assert report_on_demand(pve1) == 0
        assert ask(pve1)[1].startswith("not yet: HA needs")
        # Without its daemon, a node sends no report, and the previous one must not count.
        pve1.run("systemctl", "stop", "corosync-qdevice")
        assert report_on_demand(pve1) == 1

        log = lab.arbitrator.server.log.read_text()
        assert log.count("has the turn") == 1
        assert "bad request" not in log
