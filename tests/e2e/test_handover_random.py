"""Tests for random fault sequences on real nodes.

Two partitions must never be quorate at once, and all nodes must be quorate in the end.

The `results` fixture of conftest.py injects the faults into clusters with the settings below.
`expect_safe` checks that the expected nodes became quorate, and that no partitions overlapped.
"""

import pytest

from tests.e2e.lab.faults import fault_name
from tests.e2e.lab.random_steps import random_fault
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

SETTINGS = Settings(timeout_ms=2500, token_ms=QUICK_TOKEN_MS)
NODES = 2
CLUSTERS_AT_ONCE = 4


@pytest.mark.parametrize("fault", [random_fault(number) for number in range(4)], ids=fault_name)
def test_random_faults_cause_no_overlap(results, fault):
    results[fault.name].expect_safe()
