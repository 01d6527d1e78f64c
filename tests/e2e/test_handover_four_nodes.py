"""Tests for faults of four nodes with ffsplit: even splits, and losing several nodes at once.

The arbitrator is configured with `token: 1000`, which Corosync extends to 2300 ms, so that it waits
no longer than necessary.

The `results` fixture of conftest.py injects the faults into clusters with the settings below.
`expect_safe` checks that the expected nodes became quorate, and that no partitions overlapped.
"""

import pytest

from tests.e2e.lab.faults import FOUR_NODE_FAULTS, fault_name
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

SETTINGS = Settings(
    timeout_ms=4000, token_ms=QUICK_TOKEN_MS, sync_timeout_ms=12_000, tells_token=True
)
NODES = 4
CLUSTERS_AT_ONCE = 3


@pytest.mark.parametrize("fault", FOUR_NODE_FAULTS, ids=fault_name)
def test_failover_has_no_overlap(results, fault):
    results[fault.name].expect_safe()
