"""Tests the advice to add a second Corosync link, on a cluster that is already connected."""

import json
import re

import pytest

from tests.e2e.lab.corosync_conf import write_and_reload
from tests.e2e.lab.joining import joining_lab
from tests.e2e.lab.second_link import add_second_link

pytestmark = pytest.mark.slow


@pytest.fixture
def lab(real_nodes, tmp_path):
    with joining_lab(tmp_path) as lab:
        status, output = lab.join(lab.token())
        assert status == 0, f"{output}\n{lab.evidence()}"
        add_second_link(lab)
        yield lab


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


def test_doctor_leads_out_of_a_refused_reload(lab):
    node = lab.nodes[0]
    working = node.conf
    swapped_links = re.sub(r"ring(\d)", lambda match: f"ring{1 - int(match[1])}", working)
    other_transport = working.replace("linknumber: 1", "linknumber: 1\n    knet_transport: sctp")

    for refused in (swapped_links, other_transport):
        with pytest.raises(AssertionError, match="CS_ERR"):
            write_and_reload(lab, refused)
        _, output = lab.on(node, "doctor", "--json", "--ssh", lab.ssh)
        findings = {finding["id"]: finding for finding in json.loads(output)["findings"]}
        *_, edit, command = findings["conf-not-in-force"]["remedy"]
        assert re.search("Undo the change .* raise config_version", edit)
        assert command == "corosync-cfgtool -R"
        assert not findings["conf-not-in-force"]["fix"]

        write_and_reload(lab, working)
        assert_healthy(lab)

    cut_power_and_await_failover(lab)
