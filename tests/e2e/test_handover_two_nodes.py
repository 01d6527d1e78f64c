"""Tests for every fault of two nodes with the default device timeouts.

Two partitions must never be quorate at once, and the right one must be quorate in the end.

The `results` fixture of conftest.py injects the faults into clusters with the settings below.
`expect_safe` checks that the expected nodes became quorate, and that no partitions overlapped.
"""

import pytest

from tests.e2e.lab.echo_timing import next_echo_time, sleep_until
from tests.e2e.lab.faults import (
    ARBITRATOR_FAULTS,
    HARMLESS_FAULTS,
    NODE_1_WINS,
    TWO_NODE_FAULTS,
    UNREACHABLE_AND_HUNG,
    fault_name,
    select_faults,
    suspend_arbitrator,
)
from tests.e2e.lab.scene import Fault
from tests.e2e.lab.settings import Settings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

SETTINGS = Settings()
NODES = 2
CLUSTERS_AT_ONCE = 7

# How long Corosync waits for an unresponsive device during a membership change.
SYNC_TIMEOUT_S = 30.0


def suspend_arbitrator_before_echo(scene):
    """Suspend the arbitrator until the last echo that it read is over 1.5 heartbeats old.

    The next echo is then already waiting in the socket.
    """
    scene.split((1,), (2,))
    scene.wait_for_winners(1)
    fault_time = next_echo_time(scene, node=1) - 0.5
    sleep_until(fault_time)
    suspend_for_5_s = suspend_arbitrator(5)
    suspend_for_5_s(scene)
    return fault_time


STOPPED_BEFORE_AN_ECHO = Fault(
    "split, then the arbitrator stops just before an echo",
    suspend_arbitrator_before_echo,
    NODE_1_WINS,
    keeps=True,
)


PROMISED_FAULTS = select_faults("node 1 isolated (cable)", "node 2 without power")
OTHER_FAULTS = tuple(
    fault
    for fault in (*TWO_NODE_FAULTS, *ARBITRATOR_FAULTS, STOPPED_BEFORE_AN_ECHO)
    if fault not in PROMISED_FAULTS
)


@pytest.mark.promise
@pytest.mark.parametrize("fault", PROMISED_FAULTS, ids=fault_name)
def test_surviving_node_stays_quorate_alone(results, fault):
    results[fault.name].expect_safe()


@pytest.mark.parametrize("fault", OTHER_FAULTS, ids=fault_name)
@pytest.mark.differs("S41")
def test_failover_has_no_overlap(results, fault):
    results[fault.name].expect_safe()


@pytest.mark.parametrize("fault", HARMLESS_FAULTS, ids=fault_name)
def test_healthy_cluster_keeps_quorum_during_fault(results, fault):
    results[fault.name].expect_safe()


@pytest.mark.parametrize("fault", select_faults("node 2 shuts down"), ids=fault_name)
@pytest.mark.differs("L5")
def test_handover_after_clean_shutdown_is_immediate(results, fault):
    result = results[fault.name]
    result.expect_safe()

    # The arbitrator waits only for Corosync to act, and not for a heartbeat of 8 s.
    assert result.get_reasons("released"), result.events
    assert result.longest_planned_wait_s < 1.0, result.events


@pytest.mark.parametrize("fault", [UNREACHABLE_AND_HUNG], ids=fault_name)
def test_isolated_hung_daemon_overlaps_at_most_sync_timeout(results, fault):
    """docs/guarantees.md lists this case as an exception."""
    outcome = results[fault.name].expect()
    assert outcome.overlap_s <= SYNC_TIMEOUT_S, outcome.evidence
