"""The simulator accepts the exceptions in the manual, but only within their limits.

In a split, host 0 is the arbitrator.
"""

from dataclasses import replace

import pytest

from thirdvote.core.voting import release_rules
from thirdvote.core.voting.safety_check import SafetyCheck
from thirdvote.sim.corosync import Corosync
from thirdvote.sim.faults import run
from thirdvote.sim.invariants import MAX_OVERLAP_S, Invariant
from thirdvote.sim.known_limitations import Excuse, KnownLimitations
from thirdvote.sim.schedule import (
    ChangeSettings,
    HangDaemon,
    Heal,
    KillArbitrator,
    KillDaemon,
    OneWayLoss,
    PowerCut,
    PowerOn,
    Schedule,
    Setup,
    Shutdown,
    Split,
    StopDaemon,
)
from thirdvote.types import Algorithm, Handover

NODES_SPLIT = Split(at=9.0, sides=((1,), (2,)))
ISOLATED = Split(at=9.0, sides=((2,), (0, 1)))
CANNOT_SEND = (OneWayLoss(at=9.0, source=2, target=0), OneWayLoss(at=9.0, source=2, target=1))
HANG = HangDaemon(at=9.0, node=2, seconds=100.0)


def make_schedule(*faults, seed=1, until=90.0, **setup):
    return Schedule(seed, Setup(**setup), faults, until)


DELAYED_VOTE = make_schedule(
    KillArbitrator(at=8.0, restart_s=1.0),
    NODES_SPLIT,
    Split(at=13.0, sides=((0,), (1,), (2,))),
    token_ms=3_000,
    timeout_ms=2_500,
)

# A schedule for each exception, and the longest overlap that the manual allows in it.
EXCEPTIONS = {
    "unseen hang": (make_schedule(ISOLATED, HANG), 30.0),
    "one-way loss": (make_schedule(*CANNOT_SEND, token_ms=3_000, timeout_ms=2_500), 6.1),
    "one-way loss without daemon": (
        make_schedule(
            OneWayLoss(at=9.0, source=2, target=1), KillDaemon(at=35.0, node=2), token_ms=10_000
        ),
        9.0,
    ),
    "delayed vote": (DELAYED_VOTE, 4.0),
    "majority": (
        make_schedule(
            KillArbitrator(at=5.0), Split(at=9.0, sides=((2,), (1, 3, 4))), HANG, nodes=4
        ),
        30.0,
    ),
    "granted before safe": (
        make_schedule(ChangeSettings(at=5.0, handover=Handover.FAST), ISOLATED, ChangeSettings(12)),
        30.0,
    ),
    "slow token": (
        make_schedule(
            Split(at=27.076, sides=((1,), (0, 2))),
            Split(at=77.584, sides=((2,), (0, 1))),
            seed=301540,
            until=180.0,
            timeout_ms=1_250,
            token_ms=30_000,
        ),
        75.0,
    ),
}


# Schedules that the searches have found, by the only exception that applies to each.
RARE_EXCEPTIONS = {
    Excuse.ONE_WAY_LOSS_WITHOUT_DAEMON: EXCEPTIONS["one-way loss without daemon"][0],
    Excuse.FLAPPING_LINK: make_schedule(
        Split(at=7.5, sides=((2,), (0, 1))),
        Heal(at=9.7),
        StopDaemon(at=10.0, node=2),
        seed=637094,
        extreme=True,
    ),
    Excuse.MIXED_DAEMONS: make_schedule(
        Shutdown(at=19.9, node=3),
        PowerOn(at=60.0, host=3),
        OneWayLoss(at=60.1, source=0, target=3),
        Split(at=63.9, sides=((1, 2), (3,))),
        seed=383212,
        nodes=3,
        algorithm=Algorithm.LMS,
        token_ms=3_000,
        thirdvote_nodes=(1, 2),
    ),
    Excuse.ONE_WAY_REJOIN: make_schedule(
        Split(at=3.0, sides=((1, 2), (3, 4))),
        OneWayLoss(at=3.2, source=3, target=1),
        Split(at=100.0, sides=((0, 1, 3, 4), (2,))),
        seed=151031,
        until=200.0,
        nodes=4,
        token_ms=30_000,
        has_token_setting=True,
    ),
}


@pytest.mark.parametrize(("excuse", "schedule"), RARE_EXCEPTIONS.items())
def test_rare_overlap_has_exactly_one_excuse(excuse, schedule, monkeypatch):
    excuses = set()
    real_find_excuses = KnownLimitations._find_excuses

    def record_excuses(limitations, *pair):
        excuses.update(current := real_find_excuses(limitations, *pair))
        return current

    monkeypatch.setattr(KnownLimitations, "_find_excuses", record_excuses)
    outcome = run(schedule)

    assert outcome.failure is None
    assert outcome.measurements.excused_overlap_s > MAX_OVERLAP_S
    assert excuses == {excuse}


@pytest.mark.parametrize(("schedule", "limit_s"), EXCEPTIONS.values(), ids=EXCEPTIONS)
def test_exception_ends_at_its_limit(schedule, limit_s, monkeypatch):
    outcome = run(schedule)
    assert outcome.failure is None
    assert outcome.measurements.excused_overlap_s > MAX_OVERLAP_S

    real_publish = Corosync._publish

    def never_lose_quorum(corosync, report):
        return report.quorate and real_publish(corosync, report)

    monkeypatch.setattr(Corosync, "_publish", never_lose_quorum)
    outcome = run(schedule)
    assert outcome.failure.invariant is Invariant.OVERLAP
    assert limit_s / 2 < outcome.measurements.excused_overlap_s < limit_s + 1.0


@pytest.mark.parametrize(
    "schedule",
    [
        pytest.param(make_schedule(NODES_SPLIT, HANG), id="hang on a reachable host"),
        pytest.param(make_schedule(*CANNOT_SEND, has_token_setting=True), id="token is configured"),
        pytest.param(
            make_schedule(OneWayLoss(at=9.0, source=2, target=1), HANG, token_ms=3_000),
            id="daemon hangs on a one-way link",
        ),
        pytest.param(
            make_schedule(OneWayLoss(at=9.0, source=2, target=1), KillDaemon(at=9.0, node=2)),
            id="daemon is killed on a one-way link",
        ),
        pytest.param(
            make_schedule(OneWayLoss(at=9.0, source=1, target=2), ISOLATED),
            id="loss in the other direction",
        ),
        pytest.param(make_schedule(ISOLATED, thirdvote_nodes=(1,)), id="mixed, but no boot"),
    ],
)
def test_similar_fault_does_not_excuse_early_release(schedule, monkeypatch):
    monkeypatch.setattr(SafetyCheck, "find_blockers", lambda *arguments: [])
    monkeypatch.setattr(release_rules, "compute_quorum_expiry", lambda lost, *_: lost.loss.at)

    outcome = run(schedule)

    assert outcome.failure.invariant is Invariant.OVERLAP
    assert outcome.measurements.excused_overlap_s == 0.0


def test_new_membership_prolongs_an_exception():
    """The nodes regain contact while a delayed vote counts, and Corosync waits for the daemons."""
    hangs = [HangDaemon(at=18.2, node=node, seconds=10.0) for node in (1, 2)]
    faults = (*DELAYED_VOTE.faults, Split(at=16.5, sides=((0,), (1, 2))), *hangs)

    outcome = run(replace(DELAYED_VOTE, faults=faults))

    assert outcome.failure is None
    assert outcome.measurements.excused_overlap_s > 5.0


@pytest.mark.parametrize(
    "faults",
    [
        pytest.param((NODES_SPLIT, PowerCut(at=20.0, host=1)), id="lone holder fails"),
        pytest.param(
            (PowerCut(at=9.0, host=1), KillArbitrator(at=20.0, restart_s=1.0)),
            id="arbitrator restarts",
        ),
    ],
)
def test_2nodelms_may_wait_for_ever_without_ring_change(faults):
    outcome = run(make_schedule(*faults, algorithm=Algorithm.TWO_NODE_LMS, until=200.0))

    assert outcome.failure is None
    assert outcome.went_on_without(2, lost=1) is None
