"""Tests the advice to add a second Corosync link, on a cluster that is already connected."""

import json

import pytest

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


def test_cluster_keeps_its_votes_and_fails_over(lab):
    lab.wait(lambda: all(node.quorum.total_votes == 3 for node in lab.nodes), "three votes")
    status, output = lab.on(lab.nodes[0], "doctor", "--json", "--ssh", lab.ssh)
    assert status == 0, output
    assert {finding["level"] for finding in json.loads(output)["findings"]} == {"ok"}, output

    cut_power_and_await_failover(lab)


def test_node_with_dead_lan_stays_until_switched_off(lab):
    faulty, _ = lab.nodes
    lab.switch.pull(faulty.name)
    lab.wait(lambda: faulty.quorum.total_votes == 2, "node 1 has lost the arbitrator")
    for node in lab.nodes:
        assert node.quorum.quorate
        assert len(node.quorum.members) == 2

    cut_power_and_await_failover(lab)
