"""Tests for drawing, running and shrinking random schedules."""

import os
import signal
from dataclasses import replace
from itertools import permutations

import pytest

from tests.support.forks import forks
from thirdvote.core.portable.quorum_device import DEFAULT_SYNC_TIMEOUT_MS
from thirdvote.errors import UserError
from thirdvote.sim import campaign as campaign_module
from thirdvote.sim import generate
from thirdvote.sim import schedule as schedule_module
from thirdvote.sim.campaign import (
    BATCH_SIZE,
    MAX_SHRINK_RUNS,
    run_all,
    run_and_shrink,
    run_seeds,
    shrink,
)
from thirdvote.sim.faults import Outcome, run
from thirdvote.sim.generate import (
    FIRST_FAULT_S,
    MAX_CHANGES,
    MAX_FAULTS,
    DaemonMix,
    Overrides,
    draw,
)
from thirdvote.sim.generate_faults import MAX_BURSTS, MAX_FAULTS_PER_BURST
from thirdvote.sim.invariants import Invariant, Measurements, Violation
from thirdvote.sim.schedule import (
    ChangeSettings,
    Delay,
    Enrol,
    HangArbitrator,
    HangDaemon,
    Heal,
    KillDaemon,
    OneWayLoss,
    PowerCut,
    PowerOn,
    Schedule,
    Setup,
    Shutdown,
    SlowLink,
    Split,
    StopDaemon,
    format_literal,
    is_arbitrator_fault,
)
from thirdvote.types import Algorithm, Handover, TieBreakerMode

STOCK = Overrides(handover=Handover.STOCK)


@pytest.mark.slow
@forks
def test_parallel_campaign_matches_serial_campaign(monkeypatch):
    monkeypatch.setattr(campaign_module, "BATCH_SIZE", 5)
    *_, serial = run_seeds(first_seed=1, runs=13, jobs=1, overrides=STOCK)
    *_, parallel = run_seeds(first_seed=1, runs=13, jobs=2, overrides=STOCK)

    assert serial == parallel
    assert serial.runs == 13
    assert serial.faults.total() > serial.runs
    assert serial.failures == []


def fake_run_raising(schedule):
    if schedule.seed == 2:
        raise ValueError("no such world")
    return run(schedule)


@forks
def test_exception_in_run_is_reported_as_failure():
    schedules = [draw(seed, STOCK) for seed in (1, 2, 3)]
    *_, summary = run_all(schedules, jobs=2, run=fake_run_raising)
    assert summary.runs == 3
    assert summary.failures == [
        (
            draw(2, STOCK),
            Violation(Invariant.PROGRAM, at=0.0, step=0, text="ValueError: no such world"),
        )
    ]


def fake_run_killed(schedule):
    os.kill(os.getpid(), signal.SIGKILL)
    raise AssertionError


@forks
def test_killed_worker_ends_campaign():
    with pytest.raises(UserError, match="a process of the simulator was killed"):
        list(run_all([draw(1, STOCK)] * 3 * BATCH_SIZE, jobs=2, run=fake_run_killed))


@pytest.fixture(scope="module")
def random_schedules():
    return [draw(seed, Overrides()) for seed in range(600)]


def test_overrides_replace_random_values():
    overrides = Overrides(handover=Handover.FAST, algorithm=Algorithm.LMS, timeout_ms=1_250)
    for seed in range(50):
        setup = draw(seed, overrides).setup
        assert setup.handover == Handover.FAST
        assert setup.algorithm == Algorithm.LMS
        assert setup.timeout_ms == 1_250


@pytest.mark.slow
def test_faults_are_bounded_and_precede_repair(random_schedules):
    max_other_faults = max(MAX_FAULTS, MAX_BURSTS * (MAX_FAULTS_PER_BURST + 1))
    for schedule in random_schedules:
        times = [fault.at for fault in schedule.faults]
        links = sum(isinstance(fault, SlowLink) for fault in schedule.faults)
        enrolments = sum(isinstance(fault, Enrol) for fault in schedule.faults)
        changes = sum(isinstance(fault, ChangeSettings) for fault in schedule.faults)
        other_faults = len(schedule.faults) - enrolments - changes - links
        # A spare node is shut down, woken, split from the others and reconnected.
        max_spare_faults = 4 * (schedule.setup.nodes - 1) if schedule.setup.nodes > 2 else 0

        assert enrolments in (0, schedule.setup.nodes)
        assert changes <= MAX_CHANGES
        assert 1 <= other_faults <= max_other_faults + max_spare_faults
        assert times == sorted(times)
        early = [fault for fault in schedule.faults if fault.at < FIRST_FAULT_S]
        assert all(isinstance(fault, SlowLink) for fault in early)
        assert max(times) < schedule.until


def test_node_often_has_several_faults_per_heartbeat(random_schedules):
    def daemon_events(schedule):
        return [
            (fault.at, fault.node)
            for fault in schedule.faults
            if isinstance(fault, KillDaemon | StopDaemon | HangDaemon)
        ]

    def is_crowded(schedule):
        node_events = daemon_events(schedule)
        return any(
            sum(node == other and 0 <= later - at < 2.0 for later, other in node_events) >= 3
            for at, node in node_events
        )

    assert sum(map(is_crowded, random_schedules)) > len(random_schedules) / 20


def test_changed_settings_never_understate_timeouts(random_schedules):
    changed = [
        (schedule.setup, fault)
        for schedule in random_schedules
        for fault in schedule.faults
        if isinstance(fault, ChangeSettings)
    ]

    assert {fault.handover for _, fault in changed} == set(Handover)
    assert {fault.restart_s is None for _, fault in changed} == {True, False}
    for setup, fault in changed:
        assert fault.token_ms is None or fault.token_ms >= setup.token_ms
        assert (fault.sync_timeout_ms or DEFAULT_SYNC_TIMEOUT_MS) >= setup.sync_timeout_ms


def test_a_third_to_a_half_of_the_schedules_have_slow_links(random_schedules):
    slow = [s for s in random_schedules if any(isinstance(fault, SlowLink) for fault in s.faults)]
    assert 1 / 3 <= len(slow) / len(random_schedules) <= 1 / 2


@pytest.mark.slow
def test_spare_nodes_are_woken_in_any_order():
    orders = set()
    for seed in range(300):
        faults = draw(seed, Overrides(nodes=6, algorithm=Algorithm.FFSPLIT)).faults
        spares = [fault.node for fault in faults[:3] if isinstance(fault, Shutdown)]
        woken = [fault.host for fault in faults if isinstance(fault, PowerOn)]
        if len(set(spares)) == 3:
            orders.add(tuple(sorted(range(3), key=lambda index: woken.index(spares[index]))))

    assert orders == set(permutations(range(3)))


def test_two_nodes_are_never_kept_off_as_spares(monkeypatch):
    schedules = [draw(seed, Overrides(nodes=2)) for seed in range(50)]
    monkeypatch.setattr(generate, "SPARE_NODES_PROBABILITY", 0.0)

    assert [draw(seed, Overrides(nodes=2)) for seed in range(50)] == schedules


def test_every_kind_of_fault_is_drawn(random_schedules):
    fault_types = {type(fault) for schedule in random_schedules for fault in schedule.faults}

    assert len(fault_types) == 19


def test_every_kind_of_cluster_is_drawn(random_schedules):
    setups = [schedule.setup for schedule in random_schedules]

    assert {setup.nodes for setup in setups} == {2, 3, 4, 5}
    assert {setup.algorithm for setup in setups} == {
        Algorithm.FFSPLIT,
        Algorithm.LMS,
        Algorithm.TWO_NODE_LMS,
    }
    assert all(setup.nodes == 2 for setup in setups if setup.algorithm is Algorithm.TWO_NODE_LMS)


def classify_daemons(setup):
    """Return whether "none", "some" or "all" of the nodes run `thirdvote node`."""
    if not setup.thirdvote_nodes:
        return "none"
    return "all" if len(setup.thirdvote_nodes) == setup.nodes else "some"


@pytest.mark.parametrize(
    ("mix", "expected"),
    [
        (DaemonMix.STOCK, {"none"}),
        (DaemonMix.OURS, {"all"}),
        (DaemonMix.MIXED, {"some"}),
        (DaemonMix.ANY, {"none", "some", "all"}),
    ],
    ids=["stock", "ours", "mixed", "any"],
)
@pytest.mark.sample("any")
def test_daemon_mix_selects_daemons(mix, expected):
    setups = [draw(seed, Overrides(daemons=mix)).setup for seed in range(100)]

    assert {classify_daemons(setup) for setup in setups} == expected


def test_daemon_mix_changes_only_daemons_and_duration():
    for seed in range(50):
        stock = draw(seed, Overrides())
        thirdvote = draw(seed, Overrides(daemons=DaemonMix.OURS))

        with_stock_daemons = replace(thirdvote.setup, thirdvote_nodes=(), leases=None)
        assert replace(thirdvote, setup=with_stock_daemons, until=stock.until) == stock


EVAL_NAMESPACE = {
    **vars(schedule_module),
    "Algorithm": Algorithm,
    "Handover": Handover,
    "TieBreakerMode": TieBreakerMode,
}


def test_schedule_literal_round_trips():
    for seed in range(50):
        original = draw(seed, Overrides())
        assert eval(format_literal(original), EVAL_NAMESPACE) == original


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        (HangArbitrator(at=1.0, seconds=2.0), True),
        (PowerCut(at=1.0, host=0), True),
        (PowerCut(at=1.0, host=2), False),
        (Split(at=1.0, sides=((0,), (1, 2))), True),
        (Split(at=1.0, sides=((0, 1), (2,))), False),
        (OneWayLoss(at=1.0, source=0, target=2), True),
        (OneWayLoss(at=1.0, source=1, target=2), False),
        (Delay(at=1.0, host=1, other=0, seconds=0.1), True),
        (HangDaemon(at=1.0, node=1, seconds=2.0), False),
    ],
)
def test_arbitrator_faults_are_those_sparing_nodes(fault, expected):
    assert is_arbitrator_fault(fault) is expected


@pytest.mark.slow
def test_same_schedule_gives_same_outcome():
    for seed in range(5):
        schedule = draw(seed, Overrides(handover=Handover.STOCK))
        first = run(schedule)
        second = run(schedule, tracing=True)
        assert first.steps == second.steps
        assert first.changes == second.changes
        assert first.measurements == second.measurements
        assert second.trace
        assert not first.trace


def test_outcome_reports_quorum_times():
    schedule = Schedule(
        seed=4,
        setup=Setup(handover=Handover.STOCK),
        faults=(PowerCut(at=9.0, host=2),),
        until=30.0,
    )
    outcome = run(schedule)
    assert outcome.lost_quorum(2) == [9.0]
    assert outcome.lost_quorum(2, after=9.0) == []
    assert outcome.lost_quorum(1) == []

    failover_at = outcome.went_on_without(1, lost=2)
    assert 11.0 < failover_at < 22.0
    assert outcome.went_on_without(1, lost=2, after=30.0) is None


CULPRIT = KillDaemon(at=5.123, node=1)
LARGE_SCHEDULE = Schedule(
    seed=9,
    setup=Setup(nodes=3, latency_s=0.03, timeout_ms=1_250),
    faults=(
        Split(at=2.0, sides=((1,), (2,))),
        CULPRIT,
        Heal(at=6.0),
        HangDaemon(at=30.0, node=1, seconds=1.0),
    ),
    until=40.0,
)


def make_outcome(schedule, invariant=Invariant.OVERLAP):
    failure = None if invariant is None else Violation(invariant, at=20.0, step=100, text="")
    return Outcome(schedule, failure=failure, measurements=Measurements(), changes=(), steps=100)


def test_shrink_minimizes_failing_schedule():
    def fake_run(schedule):
        """Report an overlap only if a daemon is killed and the timeout is short."""
        if not any(isinstance(fault, KillDaemon) for fault in schedule.faults):
            return make_outcome(schedule, Invariant.LIVENESS)
        return make_outcome(
            schedule, Invariant.OVERLAP if schedule.setup.timeout_ms == 1_250 else None
        )

    small = shrink(make_outcome(LARGE_SCHEDULE), fake_run)
    assert small.failure.invariant is Invariant.OVERLAP
    assert small.schedule.faults == (replace(CULPRIT, at=5.1),)
    assert small.schedule.setup == Setup(nodes=3, timeout_ms=1_250)


def test_passing_schedule_is_not_shrunk():
    assert run_and_shrink(draw(1, STOCK)) is None


def test_shrink_stops_after_max_runs():
    faults = tuple(Heal(at=index + 0.123) for index in range(40))
    count = 0

    def fake_flaky_run(schedule):
        nonlocal count
        count += 1
        return make_outcome(schedule, Invariant.OVERLAP if count % 30 == 0 else None)

    shrink(make_outcome(replace(LARGE_SCHEDULE, faults=faults)), fake_flaky_run)
    assert count <= MAX_SHRINK_RUNS
