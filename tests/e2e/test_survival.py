"""Tests that `VoteCount` agrees with Corosync when real nodes with uneven votes fail."""

import re

import pytest

from tests.e2e.lab.joining import joining_lab
from thirdvote.node_setup.conf.corosync_conf import ConfigDocument
from thirdvote.node_setup.nodes.running_cluster import count_current_votes

pytestmark = pytest.mark.slow

NODE_IDS = (1, 2, 3)
# Corosync logs this when a node loses quorum.
QUORUM_LOST_TEXT = "within the non-primary component"


@pytest.fixture(scope="module")
def lab(real_nodes, tmp_path_factory):
    with joining_lab(tmp_path_factory.mktemp("votes"), nodes=3) as lab:
        yield lab


def with_next_version(conf):
    return re.sub(r"(?<=config_version: )\d+", lambda match: str(int(match[0]) + 1), conf)


def wait_for_membership(lab, nodes):
    """Wait until each of these nodes sees as many members as there are in `nodes`."""
    lab.wait(
        lambda: all(len(node.quorum.members) == len(nodes) for node in nodes),
        f"a membership of {len(nodes)} nodes",
    )


@pytest.mark.parametrize(
    ("votes", "quorum_option"),
    [((1, 1, 0), ""), ((3, 1, 1), ""), ((1, 1, 2), ""), ((1, 1, 1), "  two_node: 1\n")],
    ids=["node without vote", "node with majority", "node with half", "two_node"],
)
def test_vote_count_predicts_quorum_of_real_nodes(lab, votes, quorum_option):
    first = lab.nodes[0]
    set_votes(lab, votes, quorum_option)

    vote_count = count_current_votes(first.quorum, ConfigDocument(first.conf))

    assert vote_count.total == sum(votes)
    assert vote_count.quorum(3) == first.quorum.quorum
    for lost in lab.nodes:
        survivors = [node for node in lab.nodes if node is not lost]
        can_survive = vote_count.can_survive([node.number for node in survivors])

        lost.corosync.kill()
        wait_for_membership(lab, survivors)
        for node in survivors:
            assert node.quorum.quorate == can_survive, f"{node.name} without {lost.name}"

        lost.start_corosync()
        lab.wait(lambda: all(is_quorate(node, members=3) for node in lab.nodes), "all are back")


def is_quorate(node, members):
    """Return whether the node is quorate in a membership of this size."""
    quorum = node.quorum
    return len(quorum.members) == members and quorum.quorate


def set_votes(lab, votes, quorum_option=""):
    """Give the running nodes these votes, and add a line to the quorum section."""
    votes_by_node = dict(zip(NODE_IDS, votes, strict=True))
    # Start by removing what an earlier call has added.
    conf = re.sub(r"    quorum_votes: \d+\n|  two_node: 1\n", "", lab.nodes[0].conf)
    for node_id, node_votes in votes_by_node.items():
        id_line = f"    nodeid: {node_id}\n"
        conf = conf.replace(id_line, f"{id_line}    quorum_votes: {node_votes}\n")
    conf = conf.replace("votequorum\n", f"votequorum\n{quorum_option}")
    for node in lab.nodes:
        (node.etc / "corosync.conf").write_text(with_next_version(conf))
    lab.nodes[0].reload()

    def counts_new_votes(node):
        members = node.quorum.members
        return {node_id: member.votes for node_id, member in members.items()} == votes_by_node

    lab.wait(lambda: all(map(counts_new_votes, lab.nodes)), "all nodes count the new votes")
    lab.wait(
        lambda: all(node.quorum.expected_votes == sum(votes) for node in lab.nodes),
        "all nodes expect the new votes",
    )


def test_single_remaining_node_can_remove_device(real_nodes, tmp_path):
    """After its peer was deleted, the node needs the third vote until the device is removed."""
    with joining_lab(tmp_path) as lab:
        status, output = lab.join(lab.token())
        assert status == 0, output
        last, lost = lab.nodes
        lost.power_off()
        lab.wait(lambda: is_quorate(last, members=1), "the last node is quorate alone")

        conf_without_node_2 = re.sub(r"  node \{[^}]*name: n2\n[^}]*\}\n", "", last.conf)
        (last.etc / "corosync.conf").write_text(with_next_version(conf_without_node_2))
        last.reload()
        lab.wait(
            lambda: last.quorum.expected_votes == 2, "Corosync expects the last node and the device"
        )
        _, output = lab.on(last, "doctor", "--ssh", lab.ssh)
        assert "a single node does not need an arbitrator" in output

        status, output = lab.remove()
        assert status == 0, f"{output}\n{lab.evidence()}"
        assert last.quorum.quorate
        assert last.quorum.expected_votes == 1

        log = (last.logs / "corosync/corosync.log").read_text()
        before_reload, _, after_reload = log.rpartition("Config reload requested")
        # On Proxmox VE, writing corosync.conf needs quorum.
        assert QUORUM_LOST_TEXT not in before_reload
        # During the reload, Corosync counts the votes once before it lowers the quorum.
        assert after_reload.count(QUORUM_LOST_TEXT) <= 1


def test_node_without_vote_is_not_counted(real_nodes, tmp_path):
    """Only two nodes vote, so with the third vote either of them may fail."""
    with joining_lab(tmp_path, nodes=3) as lab:
        first, second, _ = lab.nodes
        set_votes(lab, (1, 1, 0))

        status, output = lab.join(lab.token())
        assert status == 0, output
        assert "has its third vote, and survives the loss of 1 of its 3 nodes" in output
        _, output = lab.on(first, "doctor", "--ssh", lab.ssh)
        assert "odd-nodes" not in output

        first.power_off()
        lab.wait(lambda: is_quorate(second, members=2), "node 2 is quorate without node 1")
