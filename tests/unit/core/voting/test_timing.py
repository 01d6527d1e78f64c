"""Tests for deriving a node's timeouts from its reports and the settings."""

from dataclasses import replace

import pytest

from thirdvote.core.settings import ClusterPolicy
from thirdvote.core.voting.timing import derive_timing, merge_longest_timeouts
from thirdvote.types import Algorithm, Handover, Lease

SAFE = ClusterPolicy(Handover.SAFE, late_answers=True)
LEASE = Lease(lease_ms=1_000, timeout_ms=500, sync_timeout_ms=1_000)


def make_timing(
    algorithm=Algorithm.FFSPLIT,
    *,
    heartbeat_ms=8000,
    nodes=2,
    lease=None,
    heuristics=False,
    **settings,
):
    """Derive a node's timing under the safe policy, changed by `settings`."""
    policy = replace(SAFE, **settings)
    return derive_timing(heartbeat_ms, algorithm, nodes, heuristics, policy, lease)


class TestCorosyncQdevice:
    def test_timeout_is_longest_that_fits_heartbeat(self):
        assert make_timing(heartbeat_ms=8000).timeout == pytest.approx(10.00125)  # 8.001 / 0.8

    def test_delays_follow_from_timeouts(self):
        timing = make_timing(timeout_ms=10_000)

        assert timing.heartbeat == 8
        assert timing.sync_timeout == 30
        assert timing.echo_timeout == timing.min_vote_lifetime == 16
        assert timing.poll_interval == timing.first_poll_delay == 5
        assert timing.reconnect_delay == 4.5
        assert timing.heuristics_delay == 0

    def test_short_sync_timeout_can_end_vote_first(self):
        assert make_timing(sync_timeout_ms=12_000).min_vote_lifetime == 12

    def test_heuristics_may_take_half_of_sync_timeout(self):
        assert make_timing(heuristics=True).heuristics_delay == pytest.approx(15.3)  # Plus 0.3 s

    def test_timeout_setting_applies_if_heartbeat_matches(self):
        assert make_timing(heartbeat_ms=1000, timeout_ms=500).timeout == 0.5
        assert make_timing(heartbeat_ms=120_000, timeout_ms=600_000).timeout == 600

    def test_timeout_setting_is_ignored_if_heartbeat_differs(self):
        """A 1 s heartbeat fits only timeouts of up to 1,250 ms."""
        timing = make_timing(heartbeat_ms=1000, timeout_ms=10_000)
        assert timing.timeout == pytest.approx(1.25, abs=0.002)

    def test_token_timeout_grows_with_node_count(self):
        """Observed on real nodes: `token: 1000` becomes 2300 with four nodes."""
        assert make_timing().token == 3.0
        assert make_timing(nodes=4).token == pytest.approx(4.3)
        assert make_timing(token_ms=1000).token == 1.0
        assert make_timing(token_ms=1000, nodes=4).token == pytest.approx(2.3)

    def test_reported_token_timeout_applies_only_above_default(self):
        """The reported value may be outdated without anyone noticing."""
        default = make_timing()
        assert make_timing(told_token_ms=1_000) == default
        assert make_timing(told_token_ms=10_000) == replace(default, token=10.0)
        lease = replace(LEASE, token_ms=1_000)
        assert make_timing(lease=lease, consensus_token_ms=9_000).token == 9.0

    def test_lease_overrides_reported_token_timeout(self):
        timing = make_timing(lease=replace(LEASE, token_ms=1_000), told_token_ms=10_000)
        assert timing.token == 1.0

    def test_which_algorithms_vote_without_arbitrator(self):
        assert make_timing(Algorithm.TWO_NODE_LMS).votes_without_arbitrator
        assert make_timing(Algorithm.LMS, wait_for_all=True).votes_without_arbitrator
        assert not make_timing(Algorithm.LMS).votes_without_arbitrator
        assert not make_timing(Algorithm.FFSPLIT, wait_for_all=True).votes_without_arbitrator


class TestLease:
    def test_lease_determines_all_timeouts(self):
        timing = make_timing(lease=LEASE)

        assert timing.heartbeat == pytest.approx(1.0 / 3)
        assert timing.timeout == 0.5
        assert timing.sync_timeout == 1.0
        assert timing.echo_timeout == 1.0
        assert timing.reconnect_delay == timing.first_poll_delay == 0.0
        assert timing.heuristics_delay == 0.0

    @pytest.mark.parametrize(("sync_timeout_ms", "delay"), [(500, 0.5), (20_000, 1)])
    def test_heuristics_delay_is_capped_by_lease(self, sync_timeout_ms, delay):
        timing = make_timing(heuristics=True, lease=replace(LEASE, sync_timeout_ms=sync_timeout_ms))
        assert timing.heuristics == sync_timeout_ms / 1000
        assert timing.heuristics_delay == delay

    @pytest.mark.parametrize(("nodes", "is_pair"), [(1, False), (2, True), (3, False)])
    def test_pair_has_exactly_two_nodes(self, nodes, is_pair):
        assert make_timing(nodes=nodes, lease=LEASE).is_pair is is_pair

    def test_longer_token_timeout_of_lease_and_setting_wins(self):
        """For a third node, Corosync adds 650 ms to the configured value."""
        lease = replace(LEASE, token_ms=10_650)

        assert make_timing(nodes=3, lease=lease).token == 10.65
        assert make_timing(nodes=3, lease=lease, token_ms=1000).token == 10.65
        assert make_timing(nodes=3, lease=lease, token_ms=20_000).token == 20.65

    def test_lease_without_token_timeout_uses_default(self):
        assert make_timing(nodes=3, lease=LEASE).token == 3.65

    def test_leased_node_does_not_vote_without_arbitrator(self):
        timing = make_timing(Algorithm.LMS, wait_for_all=True, lease=LEASE)
        assert timing.votes_without_arbitrator is False


class TestToken:
    def test_delays_follow_from_token_timeout(self):
        timing = make_timing(token_ms=10_000)

        assert timing.token_hold == pytest.approx(1.91)
        assert timing.queued_vote_lifetime == pytest.approx(3.82)
        assert timing.detection_time == pytest.approx(26.32)  # 22.5 + 3.82
        assert timing.max_detection_time == pytest.approx(78.96)  # As with 30 s
        assert make_timing(token_ms=40_000).max_detection_time == pytest.approx(105.28)

    @pytest.mark.parametrize("lease", [None, LEASE, replace(LEASE, token_ms=1_000)])
    def test_only_configured_token_timeout_delays_ring_change(self, lease):
        """A node whose packets are lost changes its ring one token timeout later.

        A node without power looks the same and must not take longer, so a report alone does not
        add that time.
        """
        assert make_timing(lease=lease, told_token_ms=2_000).skew == 0.05
        assert make_timing(lease=lease, token_ms=2_000).skew == 2.05

    @pytest.mark.parametrize(
        ("setup", "last_alive_at", "token"),
        [
            # Corosync needs at least 2.03 token timeouts to notice a loss.
            ({}, 79.7, 10),
            ({"told_token_ms": 5_000}, 79.7, 10),
            ({"lease": LEASE}, 79.7, 10),
            # The result stays between 1 s and 30 s.
            ({}, 99, 1),
            ({}, 0, 30),
            # Nothing is inferred without an observation, or if the timeout is known.
            ({}, None, 3),
            ({"token_ms": 5_000}, 79.7, 5),
            ({"lease": LEASE, "token_ms": 5_000}, 79.7, 5),
            ({"lease": replace(LEASE, token_ms=5_000)}, 79.7, 5),
        ],
    )
    def test_unknown_token_timeout_is_inferred(self, setup, last_alive_at, token):
        assert make_timing(**setup).infer_token_timeout(100, last_alive_at) == pytest.approx(token)


@pytest.mark.parametrize(
    ("setting", "one", "other", "longest"),
    [
        ("timeout_ms", 2_500, 10_000, 10_000),
        ("timeout_ms", 2_500, None, None),  # The longest that fits the heartbeat
        ("sync_timeout_ms", 10_000, 60_000, 60_000),
        ("token_ms", 1_000, 2_000, 2_000),
        ("token_ms", 1_000, None, 3_000),  # Corosync's default
        ("token_ms", 5_000, None, 5_000),
        ("told_token_ms", 5_000, 10_000, 10_000),
        ("told_token_ms", 5_000, None, 5_000),
        ("told_timeout_ms", 2_500, 10_000, 10_000),
        ("wait_for_all", False, True, True),
    ],
)
def test_change_of_settings_keeps_longer_timeout(setting, one, other, longest):
    for new, old in [(one, other), (other, one)]:
        new_policy = replace(SAFE, **{setting: new})
        old_policy = replace(SAFE, handover=Handover.FAST, **{setting: old})
        assert merge_longest_timeouts(new_policy, old_policy) == replace(SAFE, **{setting: longest})
