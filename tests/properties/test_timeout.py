"""Property tests for the automatically chosen device timeout."""

from hypothesis import given
from hypothesis import strategies as st

from thirdvote.core.portable.quorum_device import (
    DEFAULT_TIMEOUT_MS,
    HEARTBEAT_RATIO,
    recommend_timeout_ms,
)
from thirdvote.core.settings import ClusterPolicy
from thirdvote.core.voting.evidence import RingChange
from thirdvote.core.voting.holder import LossKind, NodeLoss
from thirdvote.core.voting.release_time import OtherLostNodes, compute_release_time
from thirdvote.core.voting.timing import derive_timing
from thirdvote.types import Algorithm, Handover

token_timeouts_ms = st.integers(1_000, 600_000)
round_trips_ms = st.floats(0, 5_000)


@given(token_timeouts_ms, round_trips_ms)
def test_timeout_tolerates_two_consecutive_lost_packets(token_ms, round_trip_ms):
    """TCP retransmits after one round trip plus 200 ms, and again after twice that time."""
    retransmit_ms = round_trip_ms + 200
    echo_ms = 3 * retransmit_ms + round_trip_ms

    timeout_ms = recommend_timeout_ms(token_ms, round_trip_ms)

    # The default is the longest timeout that is ever recommended.
    if timeout_ms != DEFAULT_TIMEOUT_MS:
        assert echo_ms <= HEARTBEAT_RATIO * timeout_ms


@given(st.tuples(token_timeouts_ms, token_timeouts_ms), st.tuples(round_trips_ms, round_trips_ms))
def test_timeout_grows_with_token_and_round_trip(tokens_ms, trips_ms):
    for_fast_cluster = recommend_timeout_ms(min(tokens_ms), min(trips_ms))
    for_slow_cluster = recommend_timeout_ms(max(tokens_ms), max(trips_ms))

    assert for_fast_cluster <= for_slow_cluster


def failover_s(timeout_ms, token_ms, phase):
    """Return the seconds from a power cut until the survivor gets the vote.

    `phase` is the fraction of a heartbeat that has passed since the lost node's last echo.
    """
    heartbeat_ms = max(1_000, timeout_ms * 8 // 10)
    policy = ClusterPolicy(Handover.SAFE, late_answers=False, token_ms=token_ms)
    timing = derive_timing(
        heartbeat_ms, Algorithm.FFSPLIT, node_count=2, uses_heuristics=False, policy=policy
    )
    echo_at = -phase * heartbeat_ms / 1_000
    loss = NodeLoss(
        LossKind.SILENT,
        at=0.0,
        answered_echo_at=echo_at,
        last_echo_at=echo_at,
        last_alive_at=echo_at,
    )
    # Corosync takes 2.2 token timeouts to form the new ring.
    changed_at = 2.2 * token_ms / 1_000
    change = RingChange(at=changed_at, earliest=changed_at)
    return max(changed_at, compute_release_time(loss, change, OtherLostNodes.NONE, timing))


@given(token_ms=st.integers(3_000, 25_000), phase=st.floats(0, 1))
def test_wait_is_within_10_percent_of_shortest_timeout(token_ms, phase):
    shortest_timeout_ms = 1_250  # This gives the minimum heartbeat of one second.

    with_recommended = failover_s(recommend_timeout_ms(token_ms), token_ms, phase)
    with_shortest = failover_s(shortest_timeout_ms, token_ms, phase)

    assert with_recommended <= 1.1 * with_shortest
