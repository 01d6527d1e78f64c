"""Tests for how `--handover` affects the failover time after a power cut."""

from functools import partial

import pytest

from tests.e2e.lab.arbitrator import ThirdvoteArbitrator
from tests.e2e.lab.faults import NODE_1_WINS, power_cut
from tests.e2e.lab.fleet import Plan, run_in_parallel
from tests.e2e.lab.scene import Fault, heartbeat_s
from tests.e2e.lab.settings import Settings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

POWER_CUT = Fault("node 2 without power", power_cut(2), NODE_1_WINS, keeps=True)
POLICIES = ("fast", "stock")
SETTINGS = Settings()

# The time from a vote until Corosync notifies its services: up to three steps of 0.18 token
# timeouts each.
MAX_COROSYNC_DELAY_S = 0.6 * SETTINGS.token_ms / 1000


def create_plan(policy):
    """Return the plan for a cluster whose arbitrator has this handover policy."""
    create_arbitrator = partial(ThirdvoteArbitrator, options=("--handover", policy))
    return Plan(
        policy, SETTINGS, nodes=2, kind=create_arbitrator, faults=(POWER_CUT,), records_events=True
    )


@pytest.fixture(scope="module")
def results_by_policy(real_nodes, tmp_path_factory, certificates):
    plans = [create_plan(policy) for policy in POLICIES]
    results = run_in_parallel(plans, tmp_path_factory.mktemp("policies"), certificates=certificates)
    return {result.plan.name: result for result in results}


def test_fast_handover_waits_only_for_probe(results_by_policy):
    result = results_by_policy["fast"]
    result.expect_safe()

    (release,) = result.get_reasons("released")
    assert release["why"] == "ring-gone"
    assert result.longest_planned_wait_s == 0, result.events


def test_stock_handover_waits_for_heartbeat_timeout(results_by_policy):
    """The timeout is 1.5 heartbeats from the last message, up to one heartbeat before the fault."""
    earliest_s = 0.5 * heartbeat_s(SETTINGS)
    latest_s = 1.5 * heartbeat_s(SETTINGS) + MAX_COROSYNC_DELAY_S

    outcome = results_by_policy["stock"].expect_safe()

    assert earliest_s < outcome.handover_s < latest_s, outcome.evidence
