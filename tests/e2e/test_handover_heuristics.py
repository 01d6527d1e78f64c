"""Tests for faults of two nodes whose heuristics take one second.

After each ring change, the daemon casts no vote until the heuristics have finished.

The `results` fixture of conftest.py injects the faults into clusters with the settings below.
`expect_safe` checks that the expected nodes became quorate, and that no partitions overlapped.
"""

import pytest

from tests.e2e.lab.faults import fault_name, select_faults
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

SETTINGS = Settings(
    timeout_ms=4000, token_ms=QUICK_TOKEN_MS, heuristics_s=1.0, sync_timeout_ms=12_000
)
NODES = 2
CLUSTERS_AT_ONCE = 2

FAULTS = select_faults(
    "node 2 without power",
    "split, then the holder's path is silent",
    "split, then the holder's daemon is killed",
    "split, and the daemon hangs before corosync sees it",
    "split, then the arbitrator's host is reset",
)


@pytest.mark.parametrize("fault", FAULTS, ids=fault_name)
def test_failover_has_no_overlap(results, fault):
    results[fault.name].expect_safe()
