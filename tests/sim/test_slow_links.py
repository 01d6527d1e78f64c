"""Tests for a node whose link to the arbitrator is much slower than a LAN."""

from dataclasses import replace
from math import inf

import pytest

from thirdvote.sim.faults import run
from thirdvote.sim.schedule import (
    ARBITRATOR,
    HangDaemon,
    KillArbitrator,
    KillDaemon,
    Schedule,
    Setup,
    SlowArbitrator,
    SlowLink,
    Split,
    StopDaemon,
)
from thirdvote.types import Algorithm, TieBreakerMode

DEFAULT = Setup(token_ms=3_000, has_reported_timeouts=True)
TUNED = replace(DEFAULT, timeout_ms=2_500)
ALGORITHMS = [Algorithm.FFSPLIT, Algorithm.LMS, Algorithm.TWO_NODE_LMS]


def slow_link(at, round_trip_s, node=1):
    return SlowLink(at, node, up_s=round_trip_s / 2, down_s=round_trip_s / 2)


def split(at):
    return Split(at, sides=((1,), (2,)))


def run_without_overlap(setup, *faults, seed=1, watch_s=45.0):
    """Run faults that must cause no overlap, not even an excused one."""
    outcome = run(Schedule(seed, setup, faults, until=max(f.at for f in faults) + watch_s))
    assert outcome.failure is None
    assert outcome.measurements.excused_overlap_s == 0
    return outcome


class TestFailedAttempts:
    """The daemon's INIT arrives, but its connect timeout ends before the reply does."""

    @pytest.mark.parametrize("algorithm", ALGORITHMS)
    @pytest.mark.parametrize("thirdvote_nodes", [(), (1, 2)])
    @pytest.mark.parametrize(("tls", "round_trip_s"), [(True, 0.6), (False, 0.9)])
    @pytest.mark.sample("*-1", "True-*_nodes0-?")
    def test_other_node_gets_the_vote(self, algorithm, thirdvote_nodes, tls, round_trip_s):
        setup = replace(TUNED, algorithm=algorithm, thirdvote_nodes=thirdvote_nodes, tls=tls)
        faults = slow_link(20.0, round_trip_s), StopDaemon(21.0, 1, restart_s=1.0), split(30.0)

        outcome = run_without_overlap(setup, *faults)

        # Corosync needs up to 7 s to detect the split, and then waits for up to 30 s. Without TLS,
        # the daemon looks killed, which adds 3 s for a one-way link.
        assert (outcome.went_on_without(2, lost=1) or inf) < 30.0 + (38.0 if tls else 41.0)

    @pytest.mark.parametrize("seed", range(8))
    def test_attempts_may_stop_arriving(self, seed):
        faults = slow_link(20.0, 2.3), StopDaemon(21.0, 1, 1.0), slow_link(35.0, 4.0)
        run_without_overlap(DEFAULT, *faults, split(45.0 + 2.5 * seed), seed=seed)


class TestSleepingDaemon:
    """The daemon gives up before its INIT is sent, and sleeps after each attempt."""

    @pytest.mark.parametrize(
        "fault",
        [StopDaemon(4.0, 1, 1.0), KillDaemon(4.0, 1, 1.0), KillArbitrator(4.0, 1.0)],
        ids=["restarted", "killed", "arbitrator restarted"],
    )
    @pytest.mark.parametrize("first_seed", range(0, 40, 10))
    @pytest.mark.sample("0-*")
    def test_vote_waits_for_its_first_poll(self, fault, first_seed):
        for seed in range(first_seed, first_seed + 10):
            faults = slow_link(3.0, 4.0), fault, split(40.0 + seed / 2)
            run_without_overlap(DEFAULT, *faults, seed=seed, watch_s=20.0)

    def test_restart_just_before_the_ring_change_is_noticed(self):
        setup = Setup(algorithm=Algorithm.LMS, timeout_ms=2_500)
        faults = SlowLink(6.8, 2, 0.449, 0.449, 0.3), StopDaemon(6.8, 2, 0.0), split(6.9)
        run_without_overlap(setup, *faults, seed=1711)


class TestHungDaemon:
    """The link becomes slow just as the daemon hangs. It must not be taken for a power cut."""

    @pytest.mark.parametrize("setup", [DEFAULT, TUNED], ids=["default", "tuned"])
    @pytest.mark.parametrize("timeouts", [0.06, 0.25, 0.49])
    @pytest.mark.parametrize("phase", range(4))
    @pytest.mark.sample("?-0.49-*", "0-0.06-*")
    def test_hang_is_seen_up_to_half_the_timeout(self, setup, timeouts, phase):
        at = 20.0 + phase / 4 * setup.heartbeat_s
        faults = slow_link(at, timeouts * setup.timeout_s), HangDaemon(at, 1, 80.0), split(at + 1.9)
        run_without_overlap(setup, *faults, seed=phase)

    def test_late_timers_do_not_skip_the_last_check(self):
        faults = slow_link(20.94, 2.42, node=2), SlowArbitrator(30.0, 30.0, 0.12)
        hang = HangDaemon(35.94, 2, 60.0)
        run_without_overlap(Setup(token_ms=3_000), *faults, hang, split(38.79), seed=29)

    def test_probe_is_not_postponed_by_other_messages(self):
        faults = slow_link(36.38, 4.34, node=2), HangDaemon(36.38, 2, 60.0), split(38.27)
        run_without_overlap(Setup(token_ms=3_000), *faults, seed=114)


def test_first_heartbeat_starts_when_the_reply_arrives():
    links = SlowLink(0.0, 1, 1.469, 1.474, 0.3), SlowLink(1.4, 1, 0.002, 0.735)
    cut_off = Split(10.9, sides=((1,), (ARBITRATOR, 2)))
    run_without_overlap(Setup(token_ms=3_000), *links, cut_off, seed=3007)


def test_node_without_a_vote_may_be_left_in_its_sync_wait():
    """Under 2nodelms, a daemon that was told to wait never polls again without an arbitrator."""
    setup = replace(TUNED, algorithm=Algorithm.TWO_NODE_LMS, tie_breaker=TieBreakerMode.HIGHEST)
    faults = (
        Split(5.0, ((1,), (2, ARBITRATOR))),
        Split(50.0, ((1, 2), (ARBITRATOR,))),
        Split(100.3, ((1,), (2,), (ARBITRATOR,))),
        Split(106.5, ((1, ARBITRATOR), (2,))),
        Split(108.0, ((1,), (2, ARBITRATOR))),
    )
    run_without_overlap(setup, *faults, seed=0)


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_longer_lease_suits_a_slow_link(algorithm):
    setup = replace(DEFAULT, algorithm=algorithm, thirdvote_nodes=(1, 2), lease_ms=5_000)

    outcome = run_without_overlap(setup, slow_link(10.0, 1.5), split(40.0))

    before_repair = [change for change in outcome.changes if change.at < 85.0]
    last_reports = {change.node: change.report for change in before_repair}
    assert sum(report.quorate for report in last_reports.values()) == 1
