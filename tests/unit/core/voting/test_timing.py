"""Tests for deriving a node's timeouts from its reports and the settings."""

from dataclasses import replace

import pytest

from thirdvote.core.settings import ClusterPolicy
from thirdvote.core.voting.timing import derive_timing
from thirdvote.types import Algorithm, Handover, Lease

SAFE = ClusterPolicy(Handover.SAFE, late_answers=True)
LEASE = Lease(lease_ms=1_000, timeout_ms=500, sync_timeout_ms=1_000)


def make_timing(algorithm=Algorithm.FFSPLIT, *, heartbeat_ms=8000, nodes=2, lease=None, **settings):
    """Derive a node's timing under the safe policy, changed by `settings`."""
    policy = replace(SAFE, **settings)
    return derive_timing(
        heartbeat_ms, algorithm, nodes, uses_heuristics=False, policy=policy, lease=lease
    )


class TestCorosyncQdevice:
    def test_timeout_is_longest_that_fits_heartbeat(self):
        assert make_timing(heartbeat_ms=8000).timeout == pytest.approx(10.0, abs=0.002)
        assert make_timing(heartbeat_ms=8000).timeout >= 10.0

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
        assert timing.reconnect_delay == 0.0
        assert timing.heuristics_delay == 0.0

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
        assert not timing.votes_without_arbitrator
