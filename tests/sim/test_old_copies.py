"""Tests that a node with an old /etc/pve gets no vote alone, although the ledger says it may."""

from dataclasses import replace
from functools import partial

import pytest

from tests.support.ha_model import PASTED_SETUP
from thirdvote.sim.faults import inject, repair
from thirdvote.sim.schedule import (
    ARBITRATOR,
    ConfirmOff,
    KillArbitrator,
    PowerCut,
    PowerOn,
    Schedule,
    Shutdown,
    Split,
)
from thirdvote.sim.world import World

SETUPS = {"stock": PASTED_SETUP, "thirdvote": replace(PASTED_SETUP, thirdvote_nodes=(1, 2))}
HOSTS = (ARBITRATOR, 1, 2)

# Longer than any wait that ends without a person.
SETTLE_S = 150.0

# `thirdvote node` sends so many messages that its runs take up to five times as long.
pytestmark = [
    pytest.mark.parametrize("setup", SETUPS.values(), ids=SETUPS),
    pytest.mark.sample("*stock"),
]


def play(setup, faults, snapshot_at=None, rollback_at=None):
    """Return the nodes that end up with quorum, and the log. The cluster must then recover."""
    until = max(fault.at for fault in faults) + SETTLE_S
    world = World(Schedule(1, setup, tuple(faults), until), tracing=True)
    for fault in faults:
        world.engine.at(fault.at, partial(inject, world, fault))
    if snapshot_at is not None:
        snapshot = {}
        world.engine.at(snapshot_at, lambda: snapshot.update(world.disk.records))
        world.engine.at(rollback_at, partial(roll_back, world, snapshot))

    world.engine.run(until)
    quorate = {node for node, report in world.reports.latest.items() if report.quorate}
    repair(world)
    world.engine.run(until + SETTLE_S)
    assert world.failure is None
    assert world.is_fully_connected
    return quorate, "\n".join(world.trace)


def roll_back(world, records):
    """Restore old records without any sign of it. Only the invariants learn of the fault."""
    world.disk.records = records
    world.applied.append(KillArbitrator(world.engine.now, disk_old=True))


def cut(at, *hosts):
    return [PowerCut(at, host) for host in hosts]


def start(at, *hosts):
    return [PowerOn(at, host) for host in hosts]


def spend_nights(node, count, first_at):
    """Return the faults with which the node is off, and returns, once in every 200 s."""
    nights = [first_at + 200.0 * night for night in range(count)]
    return [fault for at in nights for fault in (Shutdown(at, node), PowerOn(at + 100.0, node))]


class TestOldLedger:
    # Node 1 works on alone from 900 s until the blackout. The ledger is rolled back at 1010 s.
    WEEK = (*spend_nights(2, 4, first_at=100.0), Shutdown(900.0, 2), *cut(1000.0, ARBITRATOR, 1))

    def play_rollback(self, setup, *faults, snapshot_at=50.0):
        return play(setup, [*self.WEEK, *faults], snapshot_at, rollback_at=1010.0)

    def test_stale_node_waits_and_the_log_says_why(self, setup):
        quorate, log = self.play_rollback(setup, *start(1020.0, ARBITRATOR, 2))
        assert not quorate
        assert "no longer shows which nodes had quorum last" in log

    def test_stale_node_still_waits_after_a_restart(self, setup):
        restart = KillArbitrator(1060.0, restart_s=5.0)
        quorate, _ = self.play_rollback(setup, *start(1020.0, ARBITRATOR, 2), restart)
        assert not quorate

    def test_confirmation_ends_the_wait(self, setup):
        quorate, _ = self.play_rollback(setup, *start(1020.0, ARBITRATOR, 2), ConfirmOff(1100.0))
        assert quorate == {2}

    def test_node_that_connects_second_is_checked_too(self, setup):
        """The snapshot says that node 1 ran alone, but in the end, node 2 did."""
        faults = [*spend_nights(2, 4, first_at=100.0), Shutdown(900.0, 1)]
        faults += [*cut(1000.0, ARBITRATOR, 2), Split(1005.0, ((1,), (2,)))]
        faults += [*start(1020.0, ARBITRATOR, 2), *start(1100.0, 1)]
        quorate, _ = play(setup, faults, snapshot_at=150.0, rollback_at=1010.0)
        assert not quorate

    def test_complete_cluster_gets_no_warning(self, setup):
        faults = (*start(1020.0, 1, 2), *start(1060.0, ARBITRATOR))
        quorate, log = self.play_rollback(setup, *faults)
        assert quorate == {1, 2}
        assert "ring number" not in log

    def test_cluster_without_proxmox_needs_no_person(self, setup):
        setup = replace(setup, ha_guests=False)
        quorate, _ = self.play_rollback(setup, *start(1020.0, ARBITRATOR, 2))
        assert quorate == {2}

    @pytest.mark.parametrize("cuts", [1, 2, 3])
    @pytest.mark.sample("*-stock", "3-thirdvote")
    def test_only_node_to_return_from_blackouts_needs_no_person(self, setup, cuts):
        faults = cut(100.0, *HOSTS)
        for repeat in range(1, cuts):
            faults += [*start(100.0 * repeat + 50.0, 1, 2), *cut(100.0 * repeat + 100.0, 1, 2)]
        quorate, _ = play(setup, [*faults, *start(500.0, ARBITRATOR, 2)])
        assert quorate == {2}

    def test_boots_of_a_stale_node_do_not_hold_up_the_other(self, setup):
        faults = [Shutdown(50.0, 2), *cut(100.0, ARBITRATOR, 1), Split(105.0, ((1,), (2,)))]
        faults += spend_nights(2, 10, first_at=110.0)
        quorate, _ = play(setup, [*faults, *start(2200.0, ARBITRATOR), *start(2300.0, 1)])
        assert quorate == {1}


class TestSecondPowerCut:
    # The nodes meet at about 102 s, so node 2 has the copy by 119 s, and on its disk by 154 s.
    RETURN = (Shutdown(20.0, 2), PowerOn(100.0, 2))

    @pytest.mark.parametrize("hosts", [HOSTS, (1, 2)], ids=["blackout", "NAS on a UPS"])
    @pytest.mark.parametrize(("at", "expected"), [(125.0, set()), (148.0, set()), (160.0, {2})])
    @pytest.mark.sample("*-stock", "148.0-*-NAS on a UPS-thirdvote")
    def test_returned_node_waits_until_its_copy_is_on_disk(self, setup, hosts, at, expected):
        quorate, _ = play(setup, [*self.RETURN, *cut(at, *hosts), *start(300.0, ARBITRATOR, 2)])
        assert quorate == expected

    def test_other_node_needs_no_person(self, setup):
        faults = [*self.RETURN, *cut(125.0, *HOSTS), *start(300.0, ARBITRATOR, 1)]
        assert play(setup, faults)[0] == {1}

    def test_returned_node_takes_over_while_it_runs(self, setup):
        assert play(setup, [*self.RETURN, *cut(125.0, 1)])[0] == {2}

    @pytest.mark.parametrize("first", [PowerCut(123.0, 1), Shutdown(106.0, 1)], ids=repr)
    @pytest.mark.parametrize("hosts", [(ARBITRATOR, 2), (2,)], ids=["blackout", "NAS on a UPS"])
    @pytest.mark.parametrize(("at", "expected"), [(140.0, set()), (160.0, {2})])
    @pytest.mark.sample(
        "140.0-*-stock", "160.0-*-blackout-PowerCut*-stock", "160.0-*-NAS on a UPS-Shutdown*-stock"
    )
    def test_node_that_went_on_alone_waits_too(self, setup, first, hosts, at, expected):
        faults = [*self.RETURN, first, *cut(at, *hosts), *start(300.0, ARBITRATOR, 2)]
        assert play(setup, faults)[0] == expected

    def test_lone_node_outlasts_a_restart_of_the_arbitrator(self, setup):
        faults = [*self.RETURN, *cut(123.0, 1), KillArbitrator(140.0, restart_s=5.0)]
        assert play(setup, faults)[0] == {2}

    @pytest.mark.parametrize("hosts", [(ARBITRATOR, 2), (2,)], ids=["blackout", "NAS on a UPS"])
    def test_node_that_fails_as_its_peer_shuts_down_waits(self, setup, hosts):
        faults = [*self.RETURN, Shutdown(108.0, 1), *cut(108.3, *hosts)]
        assert not play(setup, [*faults, *start(300.0, ARBITRATOR, 2)])[0]

    def test_node_that_has_kept_running_needs_no_person(self, setup):
        faults = [*self.RETURN, *cut(125.0, ARBITRATOR), Shutdown(700.0, 1)]
        faults += [Split(300.0, ((1,), (2,))), Split(330.0)]
        assert play(setup, [*faults, *start(800.0, ARBITRATOR)])[0] == {2}

    def test_node_that_never_got_the_copy_stays_stale(self, setup):
        """Node 1 returns to an unflushed node 2, just before a blackout."""
        faults = [*self.RETURN, *cut(123.0, 1), *start(140.0, 1), *cut(143.0, *HOSTS)]
        faults += [*start(300.0, 1, 2), *start(305.0, ARBITRATOR), *cut(310.0, 2)]
        assert not play(setup, faults)[0]

    def test_half_of_four_nodes_waits_too(self, setup):
        faults = [
            Shutdown(20.0, 3),
            Shutdown(25.0, 4),
            *start(100.0, 3, 4),
            *cut(140.0, *HOSTS, 3, 4),
        ]
        faults += [*start(300.0, 3, 4), *start(320.0, ARBITRATOR)]
        assert not play(replace(setup, nodes=4), faults)[0]

    def test_node_without_a_connection_waits_too(self, setup):
        unconnected = Split(90.0, ((2,), (ARBITRATOR,)))
        faults = [*self.RETURN, unconnected, *cut(140.0, 1, 2), Split(200.0), *start(300.0, 2)]
        assert not play(setup, faults)[0]
