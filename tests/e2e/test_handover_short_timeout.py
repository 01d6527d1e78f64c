"""Tests for faults of nodes with `timeout: 1250`, which gives the shortest heartbeat.

An isolated node drops its connection to the arbitrator long before its ring changes.

The `results` fixture of conftest.py injects the faults into clusters with the settings below.
`expect_safe` checks that the expected nodes became quorate, and that no partitions overlapped.
"""

import pytest

from tests.e2e.lab.faults import fault_name, select_faults
from tests.e2e.lab.settings import Settings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

SETTINGS = Settings(timeout_ms=1250, sync_timeout_ms=12_000)
NODES = 2
CLUSTERS_AT_ONCE = 2

FAULTS = select_faults(
    "node 1 isolated (cable)",
    "node 2 without power",
    "split, then the holder's path is silent",
    "split, and the daemon hangs before corosync sees it",
    "node 2 long without arbitrator, then isolated",
)


@pytest.mark.parametrize("fault", FAULTS, ids=fault_name)
def test_failover_has_no_overlap(results, fault):
    results[fault.name].expect_safe()
