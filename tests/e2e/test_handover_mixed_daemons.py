"""Tests for faults with `thirdvote node` on node 1 and the stock daemon on node 2.

The arbitrator must apply the right waiting time to each daemon.

The `results` fixture of conftest.py injects the faults into clusters with the settings below.
`expect_safe` checks that the expected nodes became quorate, and that no partitions overlapped.
"""

import pytest

from tests.e2e.lab.faults import fault_name, select_faults
from tests.e2e.lab.settings import Settings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

SETTINGS = Settings(own_daemons=frozenset({1}))
NODES = 2
CLUSTERS_AT_ONCE = 2

FAULTS = select_faults(
    "node 1 isolated (cable)",
    "node 2 without power",
    "split, then the holder's path is silent",
    "daemon killed, then split",
    "node 2 long without arbitrator, then isolated",
)


@pytest.mark.parametrize("fault", FAULTS, ids=fault_name)
def test_failover_has_no_overlap(results, fault):
    results[fault.name].expect_safe()
