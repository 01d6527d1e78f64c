"""Mutation tests: the invariants detect bugs injected into the arbitrator, disk or nodes.

In the `sides` of a split, host 0 is the arbitrator.
"""

from dataclasses import replace
from math import inf

import pytest

from thirdvote.core.portable.quorum_device import DEFAULT_TOKEN_MS
from thirdvote.core.protocol import server_session
from thirdvote.core.voting import release_rules, timing
from thirdvote.core.voting.evidence import ClusterEvidence, NodeEvidence
from thirdvote.core.voting.interface import Persisted
from thirdvote.core.voting.release_pass import ReleasePass
from thirdvote.core.voting.release_time import compute_quorum_expiry
from thirdvote.core.voting.safety_check import SafetyCheck
from thirdvote.sim import arbitrator
from thirdvote.sim.arbitrator import Disk
from thirdvote.sim.campaign import shrink
from thirdvote.sim.faults import run
from thirdvote.sim.generate import Overrides, draw
from thirdvote.sim.invariants import MAX_OVERLAP_S, Invariant
from thirdvote.sim.schedule import (
    DiskFails,
    Enrol,
    HangDaemon,
    KillArbitrator,
    KillDaemon,
    OneWayLoss,
    Schedule,
    Setup,
    Split,
)
from thirdvote.sim.world import World
from thirdvote.types import Algorithm, Handover

pytestmark = pytest.mark.slow

ISOLATED = Schedule(
    seed=3, setup=Setup(), faults=(Split(at=9.0, sides=((2,), (0, 1))),), until=40.0
)


@pytest.fixture
def no_safety_check(monkeypatch):
    """Disable the final safety check, so that the effect of a broken rule is visible."""
    monkeypatch.setattr(SafetyCheck, "find_blockers", lambda *arguments: [])


def expire_immediately(lost, others, timing):
    """A broken `compute_quorum_expiry`, which releases a node as soon as it is lost."""
    return lost.loss.at


KILLED = replace(ISOLATED, faults=(Split(at=9.0, sides=((1,), (2,))), KillDaemon(at=16.0, node=1)))


@pytest.mark.parametrize(
    ("schedule", "target", "name", "mutant"),
    [
        pytest.param(
            ISOLATED,
            release_rules,
            "compute_quorum_expiry",
            expire_immediately,
            id="expiry of a silent node",
        ),
        pytest.param(
            KILLED,
            release_rules,
            "compute_quorum_expiry",
            expire_immediately,
            id="expiry of a killed daemon",
        ),
        pytest.param(KILLED, ReleasePass, "run", lambda votes, members: [], id="list of blockers"),
    ],
)
def test_safety_check_blocks_vote_from_broken_rule(schedule, target, name, mutant, monkeypatch):
    assert run(schedule).failure is None

    monkeypatch.setattr(target, name, mutant)
    outcome = run(schedule)
    assert outcome.failure.invariant is Invariant.CHECK
    assert outcome.measurements.overlap_s == 0.0

    # If the run goes on after the violation, the check still prevents an overlap.
    monkeypatch.setattr(World, "fail", lambda world, invariant, text: None)
    assert run(schedule).measurements.overlap_s <= MAX_OVERLAP_S

    # Without the check, the broken rule does cause one.
    monkeypatch.setattr(SafetyCheck, "find_blockers", lambda *arguments: [])
    assert run(schedule).measurements.overlap_s > 1.0


@pytest.mark.usefixtures("no_safety_check")
def test_detects_immediate_release_as_overlap(monkeypatch):
    assert run(ISOLATED).failure is None
    monkeypatch.setattr(release_rules, "compute_quorum_expiry", expire_immediately)
    failure = run(ISOLATED).failure
    assert failure.invariant is Invariant.OVERLAP


@pytest.mark.usefixtures("no_safety_check")
def test_detects_release_half_a_second_early(monkeypatch):
    monkeypatch.setattr(
        release_rules,
        "compute_quorum_expiry",
        lambda lost, others, timing: compute_quorum_expiry(lost, others, timing) - 0.5,
    )
    assert run(ISOLATED).failure.invariant is Invariant.OVERLAP


def test_detects_ignored_token_coefficient(monkeypatch):
    """Corosync extends the token timeout in larger clusters.

    Three of six nodes lose the others, and then each other just before they time out on the
    arbitrator. Nobody hears them withdraw the vote.
    """
    halves = Split(at=9.4, sides=((4, 5, 6), (0, 1, 2, 3)))
    alone = Split(at=17.4, sides=((0, 1, 2, 3), (4,), (5,), (6,)))
    schedule = Schedule(
        seed=0,
        setup=Setup(nodes=6, timeout_ms=4_000, sync_timeout_ms=12_000, has_token_setting=True),
        faults=(halves, alone),
        until=50.0,
    )
    assert run(schedule).failure is None

    monkeypatch.setattr(timing, "effective_token_ms", lambda nodes, token_ms: token_ms)
    failure = run(schedule).failure
    assert failure.invariant is Invariant.OVERLAP


def test_detects_ignored_token_timeout_from_daemon(monkeypatch):
    """The timeout is 10 s and not configured, so without a report the default is assumed."""
    halves = Split(at=9.0, sides=((3, 4), (0, 1, 2)))
    alone = Split(at=31.5, sides=((0, 1, 2), (3,), (4,)))
    schedule = Schedule(
        seed=0,
        setup=Setup(nodes=4, token_ms=10_000, thirdvote_nodes=(1, 2, 3, 4)),
        faults=(halves, alone),
        until=120.0,
    )
    assert run(schedule).failure is None

    monkeypatch.setattr(server_session, "MAX_TOKEN_MS", DEFAULT_TOKEN_MS)
    failure = run(schedule).failure
    assert failure.invariant is Invariant.OVERLAP


def test_detects_ignored_rejection_of_restarted_daemon(monkeypatch):
    """Node 2 is enrolled again while node 1 cannot hear it.

    Its Corosync waits for the new daemon, which the arbitrator rejects.
    """
    schedule = Schedule(
        seed=1,
        setup=Setup(has_token_setting=True, persist_s=0.2),
        faults=(OneWayLoss(at=6.891, source=2, target=1), Enrol(at=9.276, node=2)),
        until=52.1,
    )
    assert run(schedule).failure is None

    # A rejection also counts as a failed attempt to connect, which gives the same wait.
    monkeypatch.setattr(ClusterEvidence, "has_attempt_since", lambda evidence, since: False)
    assert run(schedule).failure is None

    monkeypatch.setattr(NodeEvidence, "on_rejected", lambda evidence, now: None)
    failure = run(schedule).failure
    assert failure.invariant is Invariant.OVERLAP


def test_detects_release_without_final_tcp_ack_check(monkeypatch):
    """Node 1 is cut off while its daemon hangs, but its kernel answers before the release."""
    faults = (
        Split(at=9.0, sides=((1,), (0, 2))),
        HangDaemon(at=9.0, node=1, seconds=60.0),
        Split(at=14.0, sides=((1,), (2,))),
    )
    schedule = Schedule(seed=1, setup=Setup(), faults=faults, until=60.0)
    outcome = run(schedule)
    assert outcome.failure is None
    assert outcome.measurements.excused_overlap_s == 0.0

    monkeypatch.setattr(release_rules.ReleaseRules, "_needs_tcp_ack_check", lambda *_: False)
    assert run(schedule).failure.invariant is Invariant.OVERLAP


def test_detects_disk_that_confirms_before_writing(monkeypatch):
    real_submit = Disk.submit

    def confirm_early(disk, request, on_persisted):
        assert callable(on_persisted)
        real_submit(disk, request, lambda written: None)
        on_persisted(Persisted((request.ticket,)))

    monkeypatch.setattr(Disk, "submit", confirm_early)
    failure = run(ISOLATED).failure
    assert failure.invariant is Invariant.LEDGER


def test_detects_grant_without_ledger_record(monkeypatch):
    """The arbitrator uses `stock` while the invariants expect `safe`.

    It sends a vote whose holder is in no ledger record.
    """
    real_settings = arbitrator.build_settings
    monkeypatch.setattr(
        arbitrator,
        "build_settings",
        lambda setup: real_settings(replace(setup, handover=Handover.STOCK)),
    )
    failure = run(ISOLATED).failure

    assert failure.invariant is Invariant.LEDGER


@pytest.mark.parametrize("algorithm", [Algorithm.FFSPLIT, Algorithm.TWO_NODE_LMS])
def test_detects_vote_that_is_never_granted(algorithm, monkeypatch):
    """Holders are never released, so the survivor waits forever."""
    monkeypatch.setattr(release_rules, "compute_quorum_expiry", lambda *arguments: inf)
    failure = run(replace(ISOLATED, setup=Setup(algorithm=algorithm), until=150.0)).failure
    assert failure.invariant is Invariant.WAIT


@pytest.mark.parametrize("ha_guests", [False, True])
def test_random_schedules_detect_endless_wait(ha_guests, monkeypatch):
    monkeypatch.setattr(release_rules, "compute_quorum_expiry", lambda *arguments: inf)
    schedules = (draw(seed, Overrides()) for seed in range(100))
    failures = (
        run(schedule).failure for schedule in schedules if schedule.setup.ha_guests is ha_guests
    )
    assert any(failure and failure.invariant is Invariant.WAIT for failure in failures)


@pytest.mark.usefixtures("no_safety_check")
def test_detects_early_release_during_one_way_loss(monkeypatch):
    """The exception for one-way loss applies, but this overlap exceeds its limit."""
    faults = (Split(at=9.0, sides=((0,), (2,))), OneWayLoss(at=9.0, source=2, target=1))
    schedule = replace(ISOLATED, setup=Setup(late_answers=False), faults=faults)
    assert run(schedule).failure is None

    monkeypatch.setattr(release_rules, "compute_quorum_expiry", expire_immediately)
    outcome = run(schedule)
    assert outcome.failure.invariant is Invariant.OVERLAP
    assert outcome.measurements.excused_overlap_s > 10.0


def test_detects_disk_that_never_responds(monkeypatch):
    monkeypatch.setattr(Disk, "submit", lambda disk, request, on_persisted: None)
    failure = run(Schedule(seed=1, setup=Setup(), faults=(), until=5.0)).failure
    assert failure.invariant is Invariant.LIVENESS


def test_detects_quorum_loss_in_healthy_cluster(monkeypatch):
    """Make Corosync require the device's vote even while all nodes are present."""
    monkeypatch.setattr(
        "thirdvote.sim.corosync.quorum_threshold", lambda setup: setup.nodes + setup.device_votes
    )
    failure = run(
        Schedule(seed=1, setup=Setup(), faults=(KillArbitrator(at=9.0, restart_s=1.0),), until=20.0)
    ).failure

    assert failure.invariant is Invariant.HEALTHY


def test_exception_is_reported_as_failure(monkeypatch):
    def raise_error(*arguments):
        raise ZeroDivisionError

    monkeypatch.setattr(release_rules, "compute_quorum_expiry", raise_error)
    failure = run(ISOLATED).failure
    assert failure.invariant is Invariant.PROGRAM
    assert "ZeroDivisionError" in failure.text


@pytest.mark.usefixtures("no_safety_check")
def test_shrink_minimizes_failing_schedule(monkeypatch):
    monkeypatch.setattr(release_rules, "compute_quorum_expiry", expire_immediately)
    big = replace(
        ISOLATED,
        setup=Setup(
            latency_s=0.03, tie_breaker=Setup().tie_breaker, heuristics_s=0.0, persist_s=0.2
        ),
        faults=(
            DiskFails(at=3.0, seconds=0.5),
            *ISOLATED.faults,
            KillArbitrator(at=35.0, restart_s=1.0),
        ),
    )
    small = shrink(run(big))

    assert small.failure.invariant is Invariant.OVERLAP
    assert small.schedule.faults == ISOLATED.faults
    assert small.schedule.setup == Setup()
