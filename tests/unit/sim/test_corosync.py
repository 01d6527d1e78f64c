"""Tests for the Corosync model. `tests/e2e/test_model.py` compares it with real nodes.

`engine.run(t)` advances the simulated clock to time `t`. By default, the token timeout is 1 s, the
device's timeout is 10 s, and its sync_timeout is 30 s.
"""

from dataclasses import replace
from random import Random

import pytest

from thirdvote.sim.corosync import Corosync, QuorumReport, Ring, Totem
from thirdvote.sim.engine import Clock, Engine
from thirdvote.sim.network import Network
from thirdvote.sim.schedule import Setup
from thirdvote.types import NodeId, RingId

SETUP = Setup()
BOTH = frozenset((1, 2))
ALONE = frozenset((1,))


def call_immediately(ring, callback, has_sent):
    callback()


class FakeDevice:
    def __init__(self):
        self.calls: list[str] = []

    def on_ring_changed(self):
        self.calls.append("ring")

    def on_quorum_changed(self):
        self.calls.append("quorum")

    def on_corosync_lost(self):
        self.calls.append("lost")


class NodePair:
    """Two simulated Corosync nodes in one ring. The first has a device that casts the vote."""

    def __init__(self, setup=SETUP):
        self.engine = Engine()
        clock = Clock(self.engine, rate=1.0, offset=0.0)
        self.reports: list[tuple[float, int, QuorumReport]] = []
        self.nodes = {
            node_id: Corosync(node_id, setup, clock, self.on_report) for node_id in (1, 2)
        }
        for corosync in self.nodes.values():
            corosync.start()
        self.device = FakeDevice()
        self.install_ring(sequence=4, members=BOTH)
        self.first.register(self.device)
        assert self.first.poll(RingId(NodeId(1), 4), cast=True)

    @property
    def first(self):
        return self.nodes[1]

    def on_report(self, node):
        self.reports.append((self.engine.now, node, self.nodes[node].report))

    def install_ring(self, sequence, members):
        ring = Ring(
            RingId(NodeId(min(members)), sequence),
            frozenset(members),
            set(members),
            call_immediately,
            self.engine.now,
        )
        for member in members:
            self.nodes[member].install(ring)
        return ring.ring_id


@pytest.fixture
def pair():
    return NodePair()


def test_new_ring_decides_quorum_on_first_poll(pair):
    ring_id = pair.install_ring(sequence=8, members=ALONE)
    pair.engine.run(10.0)

    assert pair.first.report == QuorumReport(quorate=True, members=BOTH), (
        "the old report stays until the first poll"
    )
    assert not pair.first.poll(RingId(NodeId(1), 4), cast=False), "the old ring's poll is refused"
    assert pair.first.report == QuorumReport(quorate=True, members=BOTH)
    assert pair.first.poll(ring_id, cast=False)
    assert pair.first.report == QuorumReport(quorate=False, members=ALONE)
    assert pair.first.poll(ring_id, cast=True)
    assert pair.first.report == QuorumReport(quorate=True, members=ALONE)


def test_unpolled_ring_waits_for_sync_timeout(pair):
    pair.install_ring(sequence=8, members=ALONE)
    pair.engine.run(29.99)
    assert pair.first.report == QuorumReport(quorate=True, members=BOTH)

    pair.engine.run(30.01)
    assert pair.first.report == QuorumReport(quorate=False, members=ALONE)


def test_dead_device_is_not_waited_for(pair):
    pair.engine.run(11.0)
    pair.install_ring(sequence=8, members=ALONE)
    assert pair.first.report == QuorumReport(quorate=False, members=ALONE)


def test_stalled_ring_reports_nothing(pair):
    ring_id = pair.install_ring(sequence=8, members=ALONE)
    pair.first.ring.stalled = True
    pair.first.poll(ring_id, cast=False)
    assert pair.first.report == QuorumReport(quorate=True, members=BOTH)

    pair.first.ring.stalled = False
    pair.first.ring.settle()
    assert pair.first.report == QuorumReport(quorate=False, members=ALONE)


def test_wait_for_all_needs_all_votes_at_once():
    pair = NodePair(replace(SETUP, wait_for_all=True))
    pair.first.stop()
    pair.first.start()
    ring_id = pair.install_ring(sequence=8, members=ALONE)
    pair.first.register(FakeDevice())
    pair.first.poll(ring_id, cast=True)
    assert not pair.first.report.quorate

    pair.install_ring(sequence=12, members=BOTH)
    merged_ring_id = RingId(NodeId(1), 12)
    pair.first.poll(merged_ring_id, cast=False)
    assert not pair.first.report.quorate, "two nodes, and not the device's vote"

    pair.first.poll(merged_ring_id, cast=True)
    assert pair.first.report.quorate


def test_wait_for_all_ends_on_joining_quorate_node():
    pair = NodePair(replace(SETUP, wait_for_all=True))
    assert pair.first.report.quorate

    pair.nodes[2].stop()
    pair.nodes[2].start()
    pair.install_ring(sequence=12, members=BOTH)
    pair.first.poll(RingId(NodeId(1), 12), cast=True)
    assert pair.nodes[2].report.quorate


class RingHarness:
    """Simulated nodes without a quorum device, for observing ring membership over time."""

    def __init__(self, nodes=2, token_s=1.0):
        self.engine = Engine()
        self.network = Network(self.engine, Random(1), latency_s=0.001)
        clock = Clock(self.engine, rate=1.0, offset=0.0)
        node_ids = range(1, nodes + 1)
        self.nodes = {
            node_id: Corosync(node_id, Setup(nodes=nodes), clock, lambda node: None)
            for node_id in node_ids
        }
        self.totem = Totem(self.engine, Random(2), self.network, self.nodes, token_s)
        self.network.powered.update(node_ids)
        for corosync in self.nodes.values():
            corosync.start()
        self.totem.start()
        self.network.on_change = self.totem.update
        self.engine.run(1.0)

    def members_at(self, until):
        """Run until this time, and return the members of each node's ring."""
        self.engine.run(until)
        return [set(corosync.ring.members) for corosync in self.nodes.values()]

    def ring_since(self, node):
        return self.nodes[node].ring.since


@pytest.fixture
def rings():
    return RingHarness()


def test_split_is_noticed_after_two_token_timeouts(rings):
    rings.network.split(((1,), (2,)))

    assert rings.members_at(3.0) == [{1, 2}, {1, 2}]
    assert rings.members_at(3.3) == [{1}, {2}]
    assert 3.0 < rings.ring_since(1) < 3.3
    assert abs(rings.ring_since(1) - rings.ring_since(2)) < 0.05
    assert rings.nodes[1].ring.ring_id != rings.nodes[2].ring.ring_id


def test_unheard_node_notices_one_way_loss_later(rings):
    rings.network.drop_packets(1, 2)
    rings.engine.run(6.0)
    assert 0.9 < rings.ring_since(1) - rings.ring_since(2) < 1.1


def test_merged_ring_has_higher_sequence(rings):
    rings.network.split(((1,), (2,)))
    rings.engine.run(6.0)
    before = max(corosync.sequence for corosync in rings.nodes.values())
    rings.network.heal()

    assert rings.members_at(8.0) == [{1, 2}, {1, 2}]
    assert rings.nodes[1].ring is rings.nodes[2].ring
    assert rings.nodes[1].ring.ring_id.sequence == before + 4


def test_short_outage_keeps_membership(rings):
    first = rings.nodes[1].ring
    rings.network.split(((1,), (2,)))
    rings.engine.run(1.5)
    rings.network.heal()
    rings.engine.run(5.0)
    assert rings.nodes[1].ring is first

    rings.network.split(((1,), (2,)))
    rings.engine.run(6.5)
    rings.network.heal()
    assert rings.members_at(9.0) == [{1, 2}, {1, 2}]
    assert rings.nodes[1].ring is not first


def test_clean_leave_is_noticed_immediately(rings):
    rings.totem.record_clean_leave(2)
    rings.nodes[2].stop()
    rings.network.switch_off(2)
    rings.engine.run(3.0)

    assert rings.nodes[1].ring.members == {1}
    assert rings.ring_since(1) < 1.2


def test_clean_leave_is_slower_with_silent_node():
    rings = RingHarness(nodes=3)
    rings.network.split(((1,), (2, 3)))
    rings.engine.run(1.5)
    rings.totem.record_clean_leave(2)
    rings.nodes[2].stop()
    rings.network.switch_off(2)
    rings.engine.run(9.0)

    assert rings.nodes[3].ring.members == {3}
    assert 2.6 < rings.ring_since(3) < 2.8


def test_largest_connected_set_forms_ring():
    rings = RingHarness(nodes=4)
    rings.network.split(((1, 3), (2, 4)))
    assert rings.members_at(6.0) == [{1, 3}, {2, 4}, {1, 3}, {2, 4}]


def test_one_way_loss_excludes_one_of_three_nodes():
    rings = RingHarness(nodes=3)
    rings.network.drop_packets(2, 3)
    assert rings.members_at(9.0) == [{1, 2}, {1, 2}, {3}]
