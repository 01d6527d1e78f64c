"""Tests for the published upper bounds on failover and overlap."""

from dataclasses import replace
from math import inf

import pytest

from thirdvote.core.portable.quorum_device import (
    MIN_DEVICE_TIMEOUT_MS,
    derive_heartbeat_ms,
    recommend_timeout_ms,
    slowest_round_trip_ms,
)
from thirdvote.core.settings import ClusterPolicy, ClusterSettings, Limits, Settings
from thirdvote.core.voting.evidence import RingChange
from thirdvote.core.voting.failover_bounds import (
    compute_bounds,
    estimate_failover_s,
    recovery_period_s,
    worst_case_wait_s,
)
from thirdvote.core.voting.holder import LossKind, NodeLoss
from thirdvote.core.voting.release_time import OtherLostNodes, compute_release_time
from thirdvote.core.voting.timing import MIN_DETECTION_TOKENS, derive_timing
from thirdvote.types import Algorithm, ClusterName, Handover

LIMITS = Limits()


def make_policy(handover=Handover.SAFE, *, late_answers=True, token_ms=None):
    return ClusterPolicy(handover, late_answers, token_ms=token_ms)


def make_timing(heartbeat_ms=8000, algorithm=Algorithm.FFSPLIT, policy=None, nodes=2):
    return derive_timing(
        heartbeat_ms, algorithm, nodes, uses_heuristics=False, policy=policy or make_policy()
    )


def get_bounds(timing=None, policy=None, *, loses_several=False, **options):
    """Compute the bounds, by default for two nodes with default timeouts under `safe`."""
    return compute_bounds(
        timing or make_timing(), loses_several, policy or make_policy(), LIMITS, **options
    )


def silent_loss(echo_at, at=0.0):
    """Return the loss of a node whose last sign of life was an answered echo."""
    return NodeLoss(
        LossKind.SILENT, at, answered_echo_at=echo_at, last_echo_at=echo_at, last_alive_at=echo_at
    )


def test_safe_has_no_overlap():
    assert get_bounds().overlap_s == 0


@pytest.mark.parametrize("heartbeat_ms", [1000, 8000, 120_000])
@pytest.mark.parametrize("late_answers", [True, False])
def test_handover_bound_covers_any_single_loss(heartbeat_ms, late_answers):
    """The node is lost at time 0, up to one heartbeat after its last echo.

    A late echo reply is sent only if it is due before the ring changes.
    """
    timing = make_timing(heartbeat_ms)
    handover_s = get_bounds(timing, make_policy(late_answers=late_answers)).handover_s
    changed_at = MIN_DETECTION_TOKENS * timing.token
    change = RingChange(at=changed_at, earliest=changed_at)

    for step in range(21):
        echo_at = -step / 20 * timing.heartbeat
        reply_due_at = echo_at + 0.9 * timing.heartbeat
        is_reply_pending = late_answers and reply_due_at > 0
        loss = replace(silent_loss(echo_at), echo_reply_unconfirmed=is_reply_pending)
        if is_reply_pending and reply_due_at >= changed_at:
            loss = replace(loss, answered_echo_at=echo_at - timing.heartbeat)

        released_at = compute_release_time(loss, change, OtherLostNodes.NONE, timing)

        assert released_at - changed_at <= handover_s + 0.01


def test_fast_trades_safe_wait_for_overlap():
    fast = get_bounds(policy=make_policy(Handover.FAST))
    safe = get_bounds()

    assert fast.handover_s == 1.0
    assert fast.overlap_s == safe.handover_s


def test_stock_overlaps_for_sync_timeout():
    assert get_bounds(policy=make_policy(Handover.STOCK)).overlap_s == 30
    assert get_bounds(policy=make_policy(Handover.STOCK)).handover_s == 12


@pytest.mark.parametrize(
    ("token_ms", "round_trip_ms", "expected"),
    [
        (1_000, 0.5, 2_500),
        (3_000, 0.5, 2_500),
        (3_000, 250, 2_500),
        (3_000, 300, 2_750),
        (3_000, 600, 5_000),
        (7_000, 1, 3_000),
        (10_000, 1, 4_000),
        (60_000, 1, 10_000),
        (3_000, inf, 10_000),
    ],
)
def test_timeout_fits_token_and_round_trip(token_ms, round_trip_ms, expected):
    assert recommend_timeout_ms(token_ms, round_trip_ms) == expected


def test_shortest_timeout_allows_100_ms_round_trip():
    def recommend(round_trip_ms):
        return recommend_timeout_ms(3_000, round_trip_ms, shortest_ms=MIN_DEVICE_TIMEOUT_MS)

    assert recommend(round_trip_ms=100) == 1_250
    assert recommend(round_trip_ms=101) == 1_500


def test_one_slow_sample_per_node_is_ignored():
    assert slowest_round_trip_ms([[2, 3, 1_002], [5, inf, 4]]) == 5
    assert slowest_round_trip_ms([[2, 1_001, 1_002], [5, 4]]) == 1_001
    assert slowest_round_trip_ms([[], [7]]) == 7
    assert slowest_round_trip_ms([]) == 0


def test_2nodelms_waits_for_sync_timeout():
    bounds = get_bounds(make_timing(algorithm=Algorithm.TWO_NODE_LMS))
    assert bounds.handover_s >= 30


def test_advice_suggests_tuning_default_timeout():
    assert get_bounds().advice == (
        "after a power cut, failover takes up to 23 s with `token: 3000`. To "
        "reduce this to 12 s, run the commands that "
        "`thirdvote tune --by-hand` prints, or use `thirdvote node` in place of corosync-qdevice"
    )


@pytest.mark.parametrize("heartbeat_ms", [1000, 4000])
def test_no_advice_if_timeout_was_chosen(heartbeat_ms):
    assert get_bounds(make_timing(heartbeat_ms)).advice == ""


def test_advice_omits_tuning_under_2nodelms():
    """Its wait depends on the sync timeout, not on the device timeout."""
    assert "tune" not in get_bounds(make_timing(algorithm=Algorithm.TWO_NODE_LMS)).advice


@pytest.mark.parametrize("handover", [Handover.FAST, Handover.STOCK])
def test_advice_suggests_safe_handover(handover):
    assert "safe" in get_bounds(policy=make_policy(handover)).advice


@pytest.mark.parametrize("token_ms", [1_000, 3_000, 5_000, 10_000])
@pytest.mark.parametrize("timeout_ms", [1_250, 5_000, 10_000])
def test_estimate_covers_every_heartbeat_phase(token_ms, timeout_ms):
    timing = make_timing(max(1_000, timeout_ms * 8 // 10), policy=make_policy(token_ms=token_ms))
    estimate = estimate_failover_s(token_ms, timeout_ms)
    changed_at = 2.2 * token_ms / 1_000  # Corosync takes 2.2 token timeouts to form a ring.
    ring_change = RingChange(at=changed_at, earliest=changed_at)
    for step in range(101):
        echo = -step / 100 * timing.heartbeat
        released_at = compute_release_time(
            silent_loss(echo_at=echo),
            ring_change,
            OtherLostNodes.NONE,
            replace(timing, one_way_delay=0.0),
        )
        assert released_at <= estimate + 0.01


@pytest.mark.parametrize(
    ("token_ms", "longest_s"), [(1_000, 5.5), (3_000, 8.9), (5_000, 13.9), (10_000, 27.6)]
)
@pytest.mark.usefixtures("settled_nodes")
def test_estimate_matches_measured_failovers(token_ms, longest_s):
    """Each case is the longest of ten real power cuts, with the timeout that `join` sets."""
    policy = replace(make_policy(), told_token_ms=token_ms)
    heartbeat_ms = derive_heartbeat_ms(recommend_timeout_ms(token_ms))
    timing = make_timing(heartbeat_ms, policy=policy)

    bounds = get_bounds(timing, policy)
    outdated = get_bounds(timing, policy, is_report_outdated=True)

    assert longest_s <= bounds.after_failure_s <= longest_s + 2
    assert bounds.assumed_token_ms is None
    assert outdated == replace(bounds, assumed_token_ms=token_ms)


def test_estimate_names_assumed_token_timeout():
    assert get_bounds().assumed_token_ms == 3_000


def test_configured_token_timeout_is_not_assumed():
    policy = make_policy(token_ms=1_000)
    assert get_bounds(make_timing(policy=policy), policy).assumed_token_ms is None


def test_advice_does_not_suggest_daemon_already_in_use():
    advice = get_bounds(is_lease_declined=True).advice
    assert "renewals-per-second" in advice
    assert "thirdvote node" not in advice


def test_bound_covers_hang_in_unchanged_ring():
    """Corosync drops the vote T after the last poll, which may be just before the next echo."""
    loss = silent_loss(echo_at=0.0)
    released_at = compute_release_time(loss, None, OtherLostNodes.NONE, make_timing())
    assert released_at <= get_bounds().handover_s + 0.01


def test_bound_covers_unseen_ring_change():
    loss = silent_loss(echo_at=0.0)
    timing = make_timing(8000, Algorithm.FFSPLIT, nodes=4)
    released_at = compute_release_time(loss, None, OtherLostNodes.IN_ITS_RING, timing)

    assert released_at <= get_bounds(timing, loses_several=True).handover_s + 0.01


@pytest.mark.parametrize("heartbeat_ms", [1000, 8000])
@pytest.mark.parametrize("algorithm", [Algorithm.FFSPLIT, Algorithm.TWO_NODE_LMS])
def test_bound_covers_nodes_lost_together(heartbeat_ms, algorithm):
    timing = make_timing(heartbeat_ms, algorithm, nodes=4)
    handover = get_bounds(timing, loses_several=True).handover_s
    for step in range(11):
        at = -step / 10 * heartbeat_ms / 1000
        released_at = compute_release_time(
            silent_loss(echo_at=at, at=at),
            RingChange(at=0.0, earliest=0.0),
            OtherLostNodes.IN_ITS_RING,
            timing,
        )
        assert released_at <= handover + 0.01


@pytest.mark.parametrize(("was_killed", "limit_s"), [(True, 42.0), (False, 40.0)])
def test_default_wait_for_two_nodes_is_about_40_s(was_killed, limit_s):
    assert 30.0 < worst_case_wait_s(make_timing(), 2, was_killed=was_killed) < limit_s


def test_2nodelms_may_wait_two_sync_timeouts():
    timing = make_timing(algorithm=Algorithm.TWO_NODE_LMS)
    assert worst_case_wait_s(timing, 2, was_killed=False) > 60.0


@pytest.mark.parametrize("limits", [Limits(), Limits(heartbeat_ms_max=8_000)])
def test_recovery_period_outlasts_unrecorded_votes(limits):
    slow = ClusterSettings(timeout_ms=200_000, sync_timeout_ms=60_000, token_ms=60_000)
    for cluster_settings in (ClusterSettings(), slow):
        settings = Settings(limits=limits, clusters={ClusterName(b"office"): cluster_settings})
        policy = settings.get_policy(ClusterName(b"office"))
        for nodes in (2, 3, 16):
            slowest = derive_timing(
                limits.heartbeat_ms_max,
                Algorithm.LMS,
                nodes,
                uses_heuristics=True,
                policy=policy,
            )
            for was_killed in (False, True):
                wait_s = worst_case_wait_s(slowest, nodes, was_killed=was_killed)
                assert recovery_period_s(settings) > wait_s


def test_consensus_counts_as_a_token():
    reported = replace(make_policy(), told_token_ms=10_000)
    expected_s = get_bounds(policy=reported).after_failure_s
    assert get_bounds(consensus_ms=12_000).after_failure_s == expected_s


@pytest.mark.parametrize("handover", Handover)
def test_forecast_includes_the_survivors_heuristics(handover):
    policy = make_policy(handover)
    timing = derive_timing(2000, Algorithm.FFSPLIT, 2, uses_heuristics=True, policy=policy)
    reported_at = get_bounds(make_timing(2000), make_policy(Handover.STOCK)).after_failure_s + 15
    assert get_bounds(timing, policy).after_failure_s >= reported_at - 1


def test_stock_has_no_limit_without_dead_peer_detection():
    limits = replace(LIMITS, dead_peer_enabled=False)
    bounds = compute_bounds(make_timing(), False, make_policy(Handover.STOCK), limits)
    assert (bounds.handover_s, bounds.after_failure_s) == (None, None)
