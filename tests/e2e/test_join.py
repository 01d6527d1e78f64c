"""Tests for `thirdvote join`, `setup` and `remove` on real nodes.

The cluster is called "office", and its corosync.conf starts at config_version 4. The arbitrator has
no SSH server. The tests that use `lab` share one cluster and build on each other, so their order
matters.
"""

import json
import re

import pytest

from tests.e2e.lab.corosync_conf import config_version, with_version, write_and_reload
from tests.e2e.lab.joining import joining_lab
from tests.e2e.lab.joining_checks import assert_removal_recorded, assert_votes
from thirdvote.core.portable.quorum_device import format_failover_time
from thirdvote.node_setup.conf.conf_edit import TWO_NODE_MARKER_COMMENT

pytestmark = pytest.mark.slow

EXPECTED_DEVICE_SECTION = """\
  device {{
    model: net
    votes: 1
    timeout: 5000
    net {{
      tls: on
      host: {host}
      algorithm: ffsplit
    }}
  }}
"""


def assert_succeeded(lab, result):
    """Check the exit status of a command, and return its output."""
    status, output = result
    assert status == 0, f"{output}\n{lab.evidence()}"
    return output


@pytest.fixture(scope="module")
def lab(real_nodes, tmp_path_factory):
    """Two nodes that are shared by the tests in this file."""
    with joining_lab(tmp_path_factory.mktemp("plain")) as lab:
        yield lab


def read_systemctl_calls(node):
    return (node.logs / "systemctl.log").read_text()


def test_check_explains_that_it_needs_proxmox(lab):
    status, output = lab.on(lab.nodes[0], "check")

    assert status == 1
    assert "needs a Proxmox VE cluster" in output


def test_two_nodes_join(lab):
    original_conf = lab.nodes[0].conf
    device_section = EXPECTED_DEVICE_SECTION.format(host=lab.arbitrator.address)
    conf_with_device = original_conf.replace("votequorum\n", f"votequorum\n{device_section}")

    output = assert_succeeded(lab, lab.join(lab.token(), "--timeout", "5000"))

    assert re.findall(r"(?m)^n\d: .*", output) == [
        "n1: set up the quorum device",
        "n2: set up the quorum device",
    ]
    assert_votes(lab, device=1)
    for node in lab.nodes:
        assert node.conf == with_version(conf_with_device, 5)
        assert (node.etc / "corosync.conf.before-thirdvote").read_text() == original_conf
        assert node.is_enabled
        assert "TLS active:\t\tYes (client certificate sent)" in node.qdevice_tool("-v")
    (cluster,) = json.loads(lab.arbitrator.thirdvote("clusters", "--json"))
    assert cluster["name"] == "office"
    bound = format_failover_time(cluster["bounds"]["after_failure_s"])
    assert f"Failover will take up to {bound}\n" in output


def test_cluster_key_is_private_and_same_on_all_nodes(lab):
    keys = set()
    for node in lab.nodes:
        directory = node.etc / "qdevice/net/thirdvote"
        key = directory / "cluster.key"
        certificate = directory / "cluster.crt"
        authority = directory / "ca.crt"

        assert key.stat().st_mode & 0o777 == 0o600
        node.run("openssl", "verify", "-purpose", "sslclient", "-CAfile", authority, certificate)
        certified_public_key = node.run("openssl", "x509", "-in", certificate, "-noout", "-pubkey")
        public_key = node.run("openssl", "pkey", "-in", key, "-pubout")
        assert public_key == certified_public_key
        keys.add(key.read_text())
    assert len(keys) == 1


def test_second_join_changes_nothing(lab):
    original_conf = [node.conf for node in lab.nodes]
    output = assert_succeeded(lab, lab.join(lab.token()))
    assert "has its third vote already" in output
    assert [node.conf for node in lab.nodes] == original_conf


def test_replace_option_revokes_old_certificates(lab):
    original_conf = lab.nodes[0].conf
    assert_succeeded(lab, lab.join(lab.token("office", "--replace"), "--replace"))
    assert_votes(lab, device=1)
    assert lab.nodes[0].conf == with_version(original_conf, 6)
    history = lab.arbitrator.thirdvote("history", "office", "--events")
    assert "the older certificates of the cluster 'office' are revoked" in history


def test_reinstalled_node_joins_with_doctor_hint(lab):
    first, second = lab.nodes
    second.run("sh", "-c", "systemctl stop corosync-qdevice; rm -rf /etc/corosync/qdevice/net/*")
    _, output = lab.on(second, "doctor", "--here")
    hint_pattern = r"\[node-database-missing\][^[]* do +thirdvote join URL(.*)"
    (hint_arguments,) = re.findall(hint_pattern, output)
    earlier_calls = read_systemctl_calls(first)

    assert_succeeded(lab, lab.join(lab.token(), *hint_arguments.split(), node=2))

    assert "stop" not in read_systemctl_calls(first).removeprefix(earlier_calls)
    assert_votes(lab, device=1)


def test_missing_certificates_are_copied_from_other_node(lab):
    script = "systemctl stop corosync-qdevice; rm -rf /etc/corosync/qdevice/net/nssdb/*"
    lab.nodes[1].run("sh", "-c", script)

    output = assert_succeeded(lab, lab.join(lab.token()))

    assert "n2: install certificate and key" in output
    assert_votes(lab, device=1)


def test_renamed_cluster_keeps_its_vote(lab):
    """Corosync uses the old name until it restarts, so the old certificate is still needed."""
    first, _ = lab.nodes
    original_conf = first.conf
    write_and_reload(lab, original_conf.replace("cluster_name: office", "cluster_name: branch"))

    _, output = lab.on(first, "doctor", "--ssh", lab.ssh)
    assert output.count("[cluster-renamed]") == 2, output
    assert "the arbitrator refuses it" not in output

    earlier_calls = read_systemctl_calls(first)
    status, output = lab.join(lab.token("branch"), "--replace")
    assert status == 1
    assert "still calls the cluster 'office'" in output
    assert "systemctl restart corosync" in output
    assert "stop" not in read_systemctl_calls(first).removeprefix(earlier_calls)
    assert_votes(lab, device=1)

    write_and_reload(lab, original_conf)


def test_remove_and_replace_fail_while_node_is_offline(lab):
    first, second = lab.nodes
    original_conf = first.conf
    second.power_off()
    lab.wait(
        lambda: len(first.quorum.members) == 1 and first.quorum.quorate, "node 1 is quorate alone"
    )

    status, output = lab.remove()
    assert status == 1
    assert (
        "without the device's vote, n1 would have no quorum: "
        "the nodes that are online have 1 of the 2 votes that are needed"
    ) in output
    assert first.conf == original_conf

    status, output = lab.join(lab.token(), "--replace")
    assert status == 1
    assert "n1 does not see all nodes of the cluster: n2 is missing" in output

    # Restore the cluster for the next test.
    second.power_on()
    second.start_corosync()
    lab.wait(lambda: len(second.quorum.members) == 2, "node 2 is back")
    second.run("systemctl", "start", "corosync-qdevice")
    lab.wait(lambda: all(node.quorum.total_votes == 3 for node in lab.nodes), "all votes are back")


def test_two_nodes_leave(lab):
    joined_conf = lab.nodes[0].conf
    next_conf = with_version(joined_conf, config_version(joined_conf) + 1)

    output = assert_succeeded(lab, lab.remove("--certificates"))

    assert "without the device, each of the two nodes loses quorum" in output
    assert_votes(lab, device=0)
    assert_removal_recorded(lab)
    for node in lab.nodes:
        assert "device" not in node.conf
        # The device was the last entry of the quorum section, which precedes the logging section.
        up_to_end_of_quorum, _, _ = node.conf.partition("}\n\nlogging")
        assert next_conf.startswith(up_to_end_of_quorum)
        assert not node.is_enabled
        assert not node.is_daemon_running
        assert not node.database.exists()
        assert not (node.etc / "qdevice/net/thirdvote").exists()


def test_second_remove_changes_nothing(lab):
    output = assert_succeeded(lab, lab.remove())
    assert "has no device: there is nothing to remove" in output


def test_setup_and_remove_from_arbitrator_host(lab):
    """This needs neither a token nor thirdvote on the nodes."""
    addresses = [node.address for node in lab.nodes]
    arbitrator = lab.arbitrator
    command = ("setup", *addresses, "--arbitrator", arbitrator.address, "--ssh", lab.ssh)
    output = assert_succeeded(lab, lab.on(arbitrator, *command))
    assert_votes(lab, device=1)
    (timeout_ms,) = re.findall(r"(?m)^\+ +timeout: (\d+)$", output)
    assert "Failover will take up to " in output
    # The value depends on the machine's speed, but is below Corosync's default of 10 s.
    assert 1_250 <= int(timeout_ms) < 10_000
    for node in lab.nodes:
        assert f"    timeout: {timeout_ms}\n" in node.conf
        assert f"\nHB interval:\t\t{timeout_ms}ms\n" in node.qdevice_tool("-v")
    (cluster,) = json.loads(arbitrator.thirdvote("clusters", "--json"))
    names = [(entry["name"], entry["source"]) for entry in cluster["names"]]
    assert names == [("n1", "cluster"), ("n2", "cluster")]

    assert_succeeded(lab, lab.on(arbitrator, "remove", *addresses, "--ssh", lab.ssh))
    assert_votes(lab, device=0)
    assert_removal_recorded(lab)


def test_setup_requires_all_nodes(lab):
    url = lab.token()
    status, output = lab.on(
        lab.arbitrator, "setup", lab.nodes[0].address, "--token", url, "--ssh", lab.ssh
    )
    assert status == 1
    assert "has more nodes than you named: n2" in output


def test_remove_restores_two_node_and_expected_votes(real_nodes, tmp_path):
    with joining_lab(tmp_path, quorum="  expected_votes: 2\n  two_node: 1\n") as lab:
        original_conf = lab.nodes[0].conf
        assert_succeeded(lab, lab.join(lab.token()))
        assert_votes(lab, device=1)
        changed_lines = f"  expected_votes: 3\n  # {TWO_NODE_MARKER_COMMENT}\n  two_node: 0\n"
        assert changed_lines in lab.nodes[1].conf
        assert "2Node" not in lab.nodes[1].quorumtool()

        assert_succeeded(lab, lab.remove(node=2))
        assert_votes(lab, device=0)
        assert [node.conf for node in lab.nodes] == [with_version(original_conf, 6)] * 2
        assert "2Node" in lab.nodes[1].quorumtool()


def test_three_nodes_require_force(real_nodes, tmp_path):
    with joining_lab(tmp_path, nodes=3) as lab:
        status, output = lab.join(lab.token())
        assert status == 1
        assert "the number of nodes, 3, is odd" in output
        assert "--force" in output

        output = assert_succeeded(lab, lab.join(lab.token(), "--force"))
        assert (
            "warning: the number of nodes, 3, is odd, "
            "so the device has the algorithm lms and 2 votes" in output
        )
        assert_votes(lab, device=2)

        assert_succeeded(lab, lab.remove())
        assert_votes(lab, device=0)
