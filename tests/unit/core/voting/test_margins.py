"""The safety margins that no rule spells out, each pinned by a figure that depends on it."""

import pytest

from tests.support.fakes.world import SAFE_SETTINGS
from tests.unit.core.voting.nodes import connected
from tests.unit.core.voting.scene import Scene
from thirdvote.core.voting.echo_pacing import EchoPacer, compute_echo_slack
from thirdvote.core.voting.failover_bounds import recovery_period_s, worst_case_wait_s
from thirdvote.core.voting.name_collisions import record_duplicate_id
from thirdvote.core.voting.pending_grants import PendingGrants
from thirdvote.core.voting.timing import derive_timing
from thirdvote.types import Algorithm


@pytest.mark.parametrize(
    ("round_trip", "timeout"), [(None, 1.0), (0.001, 0.2), (0.05, 0.4), (0.5, 1.0)]
)
def test_probe_gets_8_round_trips_within_limits(round_trip, timeout):
    node = connected(1)
    node.round_trip = round_trip
    assert node.probe_timeout == timeout


@pytest.mark.parametrize(("heartbeat", "slack"), [(1.0, 0.2), (8.0, 0.8)])
def test_delayed_echo_reply_leaves_slack(heartbeat, slack):
    assert compute_echo_slack(heartbeat) == slack


@pytest.mark.parametrize(("round_trip", "is_delayed"), [(0.49, True), (0.51, False)])
def test_echo_reply_is_delayed_only_on_a_fast_network(round_trip, is_delayed):
    """A heartbeat of 20 s has 2 s of slack, of which a round trip may take a quarter."""
    scene = Scene()
    node = scene.connect(1, 1, 2, heartbeat_ms=20_000)
    node.round_trip = round_trip
    pacer = EchoPacer(scene.context, scene.holders)
    pacer.is_fully_connected = True
    assert (pacer.get_delay(node, PendingGrants()) > 0) is is_delayed


@pytest.mark.parametrize(("heard_at", "is_second_cluster"), [(100.9, False), (101.1, True)])
def test_last_message_of_a_replaced_daemon_may_take_1_s(heard_at, is_second_cluster):
    node = connected(1)
    node.certificate = b"old"
    record_duplicate_id(node, b"new", now=100.0)
    node.session.last_message_at = heard_at
    assert record_duplicate_id(node, b"new", now=102.0) is is_second_cluster


def test_recovery_period_is_a_tenth_above_the_longest_wait():
    limits = SAFE_SETTINGS.limits
    policy = SAFE_SETTINGS.get_policy(b"c")
    nodes = limits.nodes_per_cluster
    slowest = derive_timing(limits.heartbeat_ms_max, Algorithm.FFSPLIT, nodes, True, policy)
    waits = [worst_case_wait_s(slowest, nodes, was_killed=killed) for killed in (False, True)]
    assert recovery_period_s(SAFE_SETTINGS) == pytest.approx(1.1 * max(waits))
