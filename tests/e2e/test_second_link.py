"""Tests the advice on adding and changing Corosync's links, in a connected cluster."""

import json
import re

import pytest

from tests.e2e.lab.corosync_conf import write_and_reload
from tests.e2e.lab.joining import joining_lab
from tests.e2e.lab.second_link import add_second_link

pytestmark = pytest.mark.slow


@pytest.fixture
def one_link_lab(real_nodes, tmp_path):
    with joining_lab(tmp_path) as lab:
        status, output = lab.join(lab.token())
        assert status == 0, f"{output}\n{lab.evidence()}"
        yield lab


@pytest.fixture
def lab(one_link_lab):
    add_second_link(one_link_lab)
    return one_link_lab


def tune(lab):
    status, output = lab.on(lab.nodes[0], "tune", "--yes", "--ssh", lab.ssh)
    assert status == 0, output


def is_setup_trusted(lab):
    (cluster,) = json.loads(lab.arbitrator.thirdvote("clusters", "--json"))
    return len(cluster["nodes"]) == 2 and not cluster["times"]["outdated"]


def restart_corosync(lab, node):
    """Restart Corosync together with the daemon that requires it, as systemd does."""
    node.run("systemctl", "stop", "corosync-qdevice")
    node.corosync.stop()
    node.start_corosync()
    lab.wait(lambda: node.quorum.members, "Corosync has started")
    node.run("systemctl", "start", "corosync-qdevice")


def diagnose_unapplied_conf(lab):
    _, output = lab.on(lab.nodes[0], "doctor", "--json", "--ssh", lab.ssh)
    findings = {finding["id"]: finding for finding in json.loads(output)["findings"]}
    return findings["conf-not-in-force"]


def cut_power_and_await_failover(lab):
    failed, survivor = lab.nodes
    failed.power_off()

    def is_quorate_alone():
        quorum = survivor.quorum
        return quorum.quorate and len(quorum.members) == 1 and quorum.total_votes == 2

    lab.wait(is_quorate_alone, "node 2 goes on alone")


def assert_healthy(lab):
    lab.wait(lambda: all(node.quorum.total_votes == 3 for node in lab.nodes), "three votes")
    status, output = lab.on(lab.nodes[0], "doctor", "--json", "--ssh", lab.ssh)
    assert status == 0, output
    assert {finding["level"] for finding in json.loads(output)["findings"]} == {"ok"}, output


def test_cluster_keeps_its_votes_and_fails_over(lab):
    assert_healthy(lab)
    cut_power_and_await_failover(lab)


def test_setup_is_trusted_after_tune_and_a_restart(lab):
    tune(lab)
    restart_corosync(lab, lab.nodes[1])

    assert_healthy(lab)
    assert is_setup_trusted(lab)


@pytest.mark.parametrize("lab_fixture", ["one_link_lab", "lab"], ids=["one link", "two links"])
def test_doctor_leads_to_a_new_address(request, lab_fixture):
    lab = request.getfixturevalue(lab_fixture)
    unmoved, moved = lab.nodes
    new_address = "10.91.0.12"
    moved.run("ip", "address", "add", f"{new_address}/24", "dev", "lan")
    lab.ssh += f" -o HostKeyAlias={moved.address}"
    with pytest.raises(AssertionError, match="CS_ERR"):
        write_and_reload(lab, moved.conf.replace(f"{moved.address}\n", f"{new_address}\n"))

    # The advice must also hold for an owner who asks only after the first restart.
    for node in (moved, unmoved):
        finding = diagnose_unapplied_conf(lab)
        assert "restart Corosync on one node at a time" in " ".join(finding["remedy"])
        assert not finding["fix"]
        restart_corosync(lab, node)

    assert_healthy(lab)
    assert new_address in unmoved.run("corosync-cfgtool", "-n")
    tune(lab)
    assert is_setup_trusted(lab)
    cut_power_and_await_failover(lab)


def test_doctor_leads_out_of_a_refused_reload(lab):
    working = lab.nodes[0].conf
    swapped_links = re.sub(r"ring(\d)", lambda match: f"ring{1 - int(match[1])}", working)
    other_transport = working.replace("linknumber: 1", "linknumber: 1\n    knet_transport: sctp")

    for refused in (swapped_links, other_transport):
        with pytest.raises(AssertionError, match="CS_ERR"):
            write_and_reload(lab, refused)
        finding = diagnose_unapplied_conf(lab)
        *_, edit, command = finding["remedy"]
        assert re.search("Undo the change .* raise config_version", edit)
        assert command == "corosync-cfgtool -R"
        assert not finding["fix"]

        write_and_reload(lab, working)
        assert_healthy(lab)

    cut_power_and_await_failover(lab)
