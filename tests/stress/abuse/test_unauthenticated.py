"""Well-behaved clusters retain their votes during attacks by unauthenticated peers.

`python -m tests.stress.abuse` runs the same attacks at full size.

`harness` (see conftest.py) runs an arbitrator with well-behaved clusters, the "bystanders".
"""

import pytest

from tests.stress.abuse.harness import SECONDS
from tests.stress.abuse.unauthenticated import ATTACKS

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", ATTACKS)
def test_bystanders_survive_unauthenticated_attack(harness, name):
    result = harness.run_trial(name, lambda: harness.attack(ATTACKS[name], SECONDS))
    print(result.row())
    result.check()
