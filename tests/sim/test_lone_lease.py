"""Tests for the lone lease.

While no other node is connected, a node that needs the vote keeps it longer without a reply.
In the `sides` of a split, host 0 is the arbitrator.
"""

from dataclasses import replace

import pytest

from thirdvote.core.voting.holder_registry import HolderRegistry
from thirdvote.extras.node_daemon.core import QdeviceStateMachine
from thirdvote.sim.faults import run
from thirdvote.sim.invariants import Invariant
from thirdvote.sim.schedule import (
    DiskFails,
    HangArbitrator,
    KillArbitrator,
    PowerCut,
    PowerOn,
    Schedule,
    Setup,
    Split,
)
from thirdvote.types import LONE_LEASE_MS, Handover

LONE_LEASE_S = LONE_LEASE_MS / 1000
THIRDVOTE_NODES = Setup(thirdvote_nodes=(1, 2))

NODE_2_IS_OFF = PowerCut(at=12.0, host=2)
NODE_2_RETURNS_PARTITIONED = (Split(at=39.0, sides=((1,), (2,))), PowerOn(at=40.0, host=2))


def run_with_node_2_off(*faults, until=90.0, seed=5):
    """Run a schedule in which node 2 loses power before the given faults."""
    return run(Schedule(seed, setup=THIRDVOTE_NODES, faults=(NODE_2_IS_OFF, *faults), until=until))


@pytest.mark.parametrize(
    "faults",
    [
        (KillArbitrator(at=40.0, restart_s=2.0),),
        (KillArbitrator(at=40.0, restart_s=10.0),),
        (HangArbitrator(at=40.0, seconds=10.0),),
        (Split(at=40.0, sides=((0,), (1,))), Split(at=50.0)),
    ],
    ids=["restarted", "off for a while", "hangs", "cut off"],
)
def test_short_arbitrator_outage_keeps_quorum(faults):
    outcome = run_with_node_2_off(*faults)
    assert outcome.failure is None
    assert outcome.went_on_without(1, lost=2)
    assert outcome.lost_quorum(1) == []


def test_lone_lease_ends_when_peer_connects():
    """The vote therefore moves as fast as between two nodes that have just split."""
    lost_at = 55.0
    outcome = run_with_node_2_off(
        *NODE_2_RETURNS_PARTITIONED, Split(at=lost_at, sides=((1,), (0, 2)))
    )

    assert outcome.failure is None
    assert outcome.went_on_without(2, lost=1, after=lost_at) - lost_at < 5.0


def test_fast_handover_grants_no_lone_lease():
    """The `fast` handover would not wait for a lone lease to expire."""
    setup = replace(THIRDVOTE_NODES, handover=Handover.FAST)
    # Node 2 starts twice, so that its ring is the newest.
    starts_twice = (PowerOn(at=39.1, host=2), PowerCut(at=40.5, host=2), PowerOn(at=41.0, host=2))
    faults = (NODE_2_IS_OFF, Split(at=39.0, sides=((1,), (0, 2))), *starts_twice)

    outcome = run(Schedule(seed=5, setup=setup, faults=faults, until=90.0))

    assert outcome.measurements.overlap_s < 1.0


def test_returning_node_waits_for_lone_lease():
    """Node 1 loses the arbitrator before node 2 connects, so it may still rely on its lease."""
    outcome = run_with_node_2_off(Split(at=39.0, sides=((1,), (0, 2))), PowerOn(at=40.0, host=2))
    assert outcome.failure is None
    assert outcome.went_on_without(2, lost=1)


UNRECORDED_LEASE_FAULTS = (
    DiskFails(at=13.0, seconds=30.0),
    KillArbitrator(at=20.0, restart_s=0.5),
    Split(at=20.0, sides=((1,), (0, 2))),
    PowerOn(at=20.0, host=2),
)


def test_lone_lease_requires_ledger_write():
    outcome = run_with_node_2_off(*UNRECORDED_LEASE_FAULTS)
    assert outcome.failure is None
    assert outcome.went_on_without(2, lost=1) < 20.0 + LONE_LEASE_S


def test_detects_lease_granted_before_ledger_write(monkeypatch):
    real_is_grant_persisted = HolderRegistry.is_grant_persisted

    def assume_lease_is_persisted(registry, node_id, lease=None):
        return lease is not None or real_is_grant_persisted(registry, node_id)

    monkeypatch.setattr(HolderRegistry, "is_grant_persisted", assume_lease_is_persisted)

    outcome = run_with_node_2_off(*UNRECORDED_LEASE_FAULTS)

    assert outcome.failure.invariant is Invariant.OVERLAP


def test_detects_daemon_that_keeps_lone_lease(monkeypatch):
    real_switch_lease = QdeviceStateMachine._switch_lease

    def never_end_lone_lease(state_machine, lone_lease_ms):
        return lone_lease_ms and real_switch_lease(state_machine, lone_lease_ms)

    monkeypatch.setattr(QdeviceStateMachine, "_switch_lease", never_end_lone_lease)

    outcome = run_with_node_2_off(*NODE_2_RETURNS_PARTITIONED, Split(at=55.0, sides=((1,), (0, 2))))

    assert outcome.failure.invariant is Invariant.OVERLAP
