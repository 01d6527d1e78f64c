"""Tests for faults of three nodes with `lms`, whose two votes keep the last node quorate.

The `results` fixture of conftest.py injects the faults into clusters with the settings below.
`expect_safe` checks that the expected nodes became quorate, and that no partitions overlapped.
"""

import pytest

from tests.e2e.lab.faults import THREE_NODE_LMS_FAULTS, fault_name
from tests.e2e.lab.settings import Settings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

SETTINGS = Settings(algorithm="lms")
NODES = 3
CLUSTERS_AT_ONCE = 2


@pytest.mark.parametrize("fault", THREE_NODE_LMS_FAULTS, ids=fault_name)
def test_failover_has_no_overlap(results, fault):
    results[fault.name].expect_safe()
