"""New nodes can connect while unauthenticated peers flood the listener.

`python -m tests.stress.abuse` runs the same faults at full size.
"""

from functools import partial

import pytest

from tests.stress.abuse.harness import SECONDS
from tests.stress.abuse.newcomers import FAULTS, with_few_slots, with_own_network
from tests.support.rights import needs_own_network

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "setup", [with_few_slots, pytest.param(with_own_network, marks=needs_own_network)]
)
def test_new_cluster_gets_vote_during_connection_flood(tmp_path, setup):
    faults = {
        name: fault for name, (required_setup, fault) in FAULTS.items() if required_setup is setup
    }

    with setup(tmp_path) as harness:
        for name, fault in faults.items():
            result = harness.run_trial(name, partial(fault, harness, SECONDS))
            print(result.row())
            result.check()
