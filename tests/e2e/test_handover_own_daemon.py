"""Tests for faults with `thirdvote node` on both nodes, and default settings.

The arbitrator waits for a lost node until its lease has expired.

The `results` fixture of conftest.py injects the faults into clusters with the settings below.
`expect_safe` checks that the expected nodes became quorate, and that no partitions overlapped.
"""

import pytest

from tests.e2e.lab.faults import fault_name, select_faults
from tests.e2e.lab.settings import Settings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

SETTINGS = Settings(own_daemons=frozenset({1, 2}))
NODES = 2
CLUSTERS_AT_ONCE = 4

POWER_CUT = select_faults("node 2 without power")
FAULTS = select_faults(
    "node 1 isolated (cable)",
    "split, then the holder's path is silent",
    "split, then the holder's daemon is killed",
    "split, then the holder's daemon hangs",
    "daemon killed, then split",
    "split, and the daemon hangs before corosync sees it",
    "daemon hangs, then split",
    "node 2 long without arbitrator, then isolated",
    "split, node 1's daemon starts again, then node 1 is isolated",
    "node 1 does not hear node 2",
    "node 2 shuts down",
    "the arbitrator restarts just as the nodes split",
    "split, then the arbitrator's host is reset",
    "split, then the arbitrator stops for 5 s",
    "split, then the holder's requests are lost",
    "split, then the holder hears no reply",
    "the arbitrator stops for 5 s",
    "no node reaches the arbitrator",
    "a daemon is killed and starts again",
)

# Without leases, the survivor would wait for a heartbeat of 8 s. `python -m bench.handover`
# measures the exact times.
MAX_DELAY_AFTER_DETECTION_S = 0.4 + 0.6 * SETTINGS.token_ms / 1000


@pytest.mark.parametrize("fault", [*POWER_CUT, *FAULTS], ids=fault_name)
def test_failover_has_no_overlap(results, fault):
    results[fault.name].expect_safe()


@pytest.mark.parametrize("fault", POWER_CUT, ids=fault_name)
def test_failover_after_power_cut_is_immediate(results, fault):
    outcome = results[fault.name].expect_safe()
    assert outcome.detected_s is not None
    assert outcome.handover_s - outcome.detected_s < MAX_DELAY_AFTER_DETECTION_S, outcome.evidence
