"""Unusual but legal use of TLS and TCP does not affect well-behaved clusters.

`harness` (see conftest.py) runs an arbitrator with well-behaved clusters, the "bystanders".
"""

import pytest

from tests.stress.abuse.harness import SECONDS
from tests.stress.abuse.in_tls import ATTACKS

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", ATTACKS)
def test_bystanders_survive_unusual_tls_and_tcp(harness, name):
    result = harness.run_trial(name, lambda: harness.attack(ATTACKS[name], SECONDS))
    print(result.row())
    result.check()
