"""A flood of invalid client certificates does not affect well-behaved clusters.

`harness` (see conftest.py) runs an arbitrator with well-behaved clusters, the "bystanders".
"""

from functools import partial

import pytest

from tests.stress.abuse.harness import SECONDS
from tests.stress.abuse.rejected_certificates import FAULTS

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", FAULTS)
def test_bystanders_survive_rejected_certificates(harness, name):
    _setup, fault = FAULTS[name]
    result = harness.run_trial(name, partial(fault, harness, SECONDS))
    print(result.row())
    result.check()
