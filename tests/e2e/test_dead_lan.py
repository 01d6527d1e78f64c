"""Tests what the owner is told about a node that only its second link keeps in the cluster."""

import pytest

from tests.e2e.lab.arbitrator import ThirdvoteArbitrator
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.second_link import add_second_link, await_both_links, plug_direct_cable
from tests.e2e.lab.settings import Settings
from tests.support.waiting import poll_until
from thirdvote.node_setup.nodes.running_cluster import parse_quorum

pytestmark = pytest.mark.slow

# The history gives the daemon of a node that has just started up to a minute.
TIMEOUT_S = 120


@pytest.fixture
def pair(real_nodes, tmp_path, certificates):
    settings = Settings(timeout_ms=2_500)
    with running_cluster(settings, 2, ThirdvoteArbitrator, tmp_path, certificates) as cluster:
        add_second_link(cluster)
        yield cluster


def await_output(cluster, command, text):
    def read():
        output = cluster.arbitrator.run(*cluster.arbitrator.program, command, check=False)
        return output if text in output else ""

    return poll_until(read, f"`{command}` says: {text}", timeout_s=TIMEOUT_S, interval_s=2.0)


def assert_first_step_leads_to_remedy(cluster):
    cluster.watch.wait(
        lambda states: all(state.quorate and len(state.members) == 2 for state in states.values()),
        TIMEOUT_S,
        "both nodes are members",
    )
    status = await_output(cluster, "status", "A node has no LAN")
    assert "both nodes are online, but node 1 is not connected to the arbitrator" in status
    assert "guests unreachable" in status.partition(" 2. ")[0]


def test_node_stays_until_switched_off_and_then_rejoins(pair):
    faulty, healthy = pair.nodes
    pair.switch.partition([faulty.name], [healthy.name, pair.arbitrator.name])
    assert_first_step_leads_to_remedy(pair)

    pair.cut_power(faulty)
    pair.watch.wait(lambda states: states[2].is_quorate_alone, TIMEOUT_S, "node 2 goes on alone")

    pair.power_on(faulty)
    plug_direct_cable(pair)
    pair.start_node(faulty)
    assert_first_step_leads_to_remedy(pair)
    history = await_output(pair, "history", "corosync-qdevice was not connected on node 1")
    assert faulty.qdevice.running
    assert "is back" not in history

    pair.switch.heal()
    await_output(pair, "history", "node 1 is back")


def test_lan_dies_during_a_joint_shutdown(pair):
    faulty, healthy = pair.nodes
    for node in pair.nodes:
        node.qdevice.stop()
    for node in pair.nodes:
        pair.cut_power(node)
    pair.arbitrator.stop_server()
    pair.arbitrator.start_server()
    await_output(pair, "status", "five minutes")

    for node in pair.nodes:
        pair.power_on(node)
    pair.switch.partition([faulty.name], [healthy.name, pair.arbitrator.name])
    plug_direct_cable(pair)
    pair.start_nodes()
    await_output(pair, "status", "dead LAN leaves")


def test_node_without_second_link_waits_for_its_lan(pair):
    healthy, faulty = pair.nodes
    pair.switch.partition([faulty.name], [healthy.name, pair.arbitrator.name])
    pair.cut_power(faulty)
    pair.watch.wait(lambda states: states[1].is_quorate_alone, TIMEOUT_S, "node 1 goes on alone")

    pair.power_on(faulty)
    plug_direct_cable(pair)
    healthy.run("ip", "link", "set", "direct", "down")
    pair.start_node(faulty)
    poll_until(
        lambda: "Connect failed" in faulty.run("corosync-qdevice-tool", "-s", check=False),
        "node 2 has tried to reach the arbitrator",
        timeout_s=TIMEOUT_S,
    )
    assert "Activity blocked" in faulty.quorumtool()

    pair.switch.heal()
    poll_until(
        lambda: all(parse_quorum(node.quorumtool()).total_votes == 3 for node in pair.nodes),
        "three votes",
        timeout_s=TIMEOUT_S,
    )
    healthy.run("ip", "link", "set", "direct", "up")
    await_both_links(pair)
