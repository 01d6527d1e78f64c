"""A client with one cluster's certificate cannot affect another cluster.

`harness` (see conftest.py) runs an arbitrator with well-behaved clusters, the "bystanders".
"""

import pytest

from tests.stress.abuse.harness import SECONDS
from tests.stress.abuse.insiders import ATTACKS

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", ATTACKS)
def test_bystanders_survive_authenticated_attack(harness, name):
    result = harness.run_trial(name, lambda: harness.attack(ATTACKS[name], SECONDS))
    print(result.row())
    result.check()
