"""Property tests of the `release_time` formulas against the model in `lost_node`.

A lost node is released when it can no longer be quorate. The formulas must never release it before
the model's quorum ends, and should not wait longer than needed. All cases are of nodes whose vote
was in effect. Times are in seconds.
"""

from __future__ import annotations

import random
from dataclasses import replace
from functools import partial
from math import inf
from typing import NamedTuple

import pytest

from tests.properties.lost_node import latest_end, quorum_ends
from tests.support.hypothesis_examples import scale_examples
from thirdvote.core.settings import ClusterPolicy
from thirdvote.core.voting.evidence import RingChange
from thirdvote.core.voting.holder import LossKind, NodeLoss, assume_lost
from thirdvote.core.voting.release_time import (
    LEASE_SAFETY_MARGIN_S,
    SAFETY_MARGIN_S,
    OtherLostNodes,
    compute_release_time,
)
from thirdvote.core.voting.timing import MIN_DETECTION_TOKENS, NodeTiming, derive_timing
from thirdvote.types import Algorithm, Handover, Lease

CASES_PER_SEED = scale_examples(4_000)
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 10))]

LAST_ALIVE_AT = 100.0
ROUNDING_ERROR_S = 1e-6


class Case(NamedTuple):
    """The arguments of `compute_release_time`."""

    loss: NodeLoss
    change: RingChange | None
    others_lost: OtherLostNodes
    timing: NodeTiming


def random_timing(rng):
    token_ms = rng.choice((None, None, 1_000, 3_000, 10_000))
    policy = ClusterPolicy(
        Handover.SAFE,
        late_answers=True,
        sync_timeout_ms=rng.choice((30_000, 12_000)),
        token_ms=token_ms,
    )
    lease = None
    if rng.random() < 0.25:
        lease = Lease(
            lease_ms=1_000,
            timeout_ms=500,
            sync_timeout_ms=1_000,
            token_ms=rng.choice((None, 1_000, 3_000)),
        )
    return derive_timing(
        heartbeat_ms=rng.choice((1_000, 3_200, 8_000, 24_000)),
        algorithm=Algorithm.FFSPLIT,
        node_count=rng.choice((2, 2, 4)),
        uses_heuristics=rng.random() < 0.2,
        policy=policy,
        lease=lease,
    )


def random_loss(rng, heartbeat):
    """Return a loss whose last sign of life is up to one heartbeat after the last echo."""
    kind = rng.choice(list(LossKind))
    echo_at = LAST_ALIVE_AT - rng.choice((0.0, rng.uniform(0.0, heartbeat)))
    # If the answered echo was delayed, the next one follows after less than a heartbeat.
    answered_at = echo_at - rng.choice((0.0, 0.0, heartbeat, heartbeat / 2))
    match kind:
        case LossKind.GAVE_UP:  # Its next echo was due.
            return NodeLoss(
                kind,
                at=LAST_ALIVE_AT,
                answered_echo_at=LAST_ALIVE_AT - 2 * heartbeat,
                last_echo_at=LAST_ALIVE_AT - heartbeat,
                last_alive_at=LAST_ALIVE_AT,
            )
        case LossKind.DROPPED if rng.random() < 0.3:
            return assume_lost(LAST_ALIVE_AT)
        case LossKind.DROPPED:
            return NodeLoss(
                kind,
                at=LAST_ALIVE_AT + rng.choice((0.0, 0.5, 1.2)) * heartbeat,
                answered_echo_at=answered_at,
                last_echo_at=echo_at,
                last_alive_at=LAST_ALIVE_AT,
            )
        case _:
            return NodeLoss(
                kind,
                at=LAST_ALIVE_AT,
                answered_echo_at=answered_at,
                last_echo_at=echo_at,
                last_alive_at=LAST_ALIVE_AT,
                echo_reply_unconfirmed=answered_at == echo_at and rng.random() < 0.3,
            )


def random_ring_change(rng, loss, token):
    """Return a ring change, or None if no change was reported."""
    if rng.random() < 0.25:
        return None
    shortest_delay = MIN_DETECTION_TOKENS * token
    typical_delay = 2.2 * token
    long_delay = rng.uniform(MIN_DETECTION_TOKENS, 20.0) * token
    unrelated_delay = rng.uniform(-2.0, 60.0)
    at = LAST_ALIVE_AT + rng.choice((shortest_delay, typical_delay, long_delay, unrelated_delay))
    if loss.kind is LossKind.STOPPED:
        # A daemon that stops cleanly has reported any earlier change itself.
        at = max(at, loss.at)
    max_report_age = rng.choice((0.0, 0.0, 0.2, 8.0, inf))
    return RingChange(at, earliest=at - max_report_age)


def random_cases(seed):
    rng = random.Random(seed)
    for _ in range(CASES_PER_SEED):
        timing = random_timing(rng)
        loss = random_loss(rng, timing.heartbeat)
        change = random_ring_change(rng, loss, timing.token)
        others_lost = rng.choice((OtherLostNodes.NONE, *OtherLostNodes))
        yield Case(loss, change, others_lost, timing)


def worst_real_timing(case):
    """Return the timing with the longest token timeout that the observations allow.

    If one fault silenced the node and changed its ring, the time between the two limits the token
    timeout. If other nodes are also lost, an unreported token timeout is assumed not to exceed
    Corosync's default.
    """
    loss, change, others_lost, assumed = case
    is_one_fault = (
        change is not None
        and loss.kind in (LossKind.SILENT, LossKind.DROPPED)
        and loss.last_alive_at is not None
    )
    if not is_one_fault or assumed.token_known or change.at < loss.last_alive_at:
        return assumed
    token = assumed.infer_token_timeout(change.at, loss.last_alive_at)
    if others_lost is not OtherLostNodes.NONE:
        token = min(token, assumed.token)
    return replace(assumed, token=token)


def safety_margin_s(case):
    if case.loss.kind is LossKind.STOPPED:
        return 0.0
    return SAFETY_MARGIN_S if case.timing.lease is None else LEASE_SAFETY_MARGIN_S


def spare_s(case):
    """Return the seconds between the node's last possible quorum and its release.

    The safety margin is excluded, because it is reserved for clocks and schedulers.
    """
    build_scenario = partial(
        quorum_ends,
        loss=case.loss,
        change=case.change,
        others_lost=case.others_lost,
        timing=worst_real_timing(case),
    )
    return compute_release_time(*case) - safety_margin_s(case) - latest_end(build_scenario)


@pytest.mark.parametrize("seed", SEEDS)
def test_no_lost_node_is_quorate_after_release(seed):
    for case in random_cases(seed):
        assert spare_s(case) > -ROUNDING_ERROR_S, case


@pytest.mark.parametrize("seed", SEEDS)
def test_reported_token_timeout_never_shortens_wait(seed):
    """A cluster's report can only raise the assumed token timeout, so only that is tried."""
    rng = random.Random(seed)
    for case in random_cases(seed):
        if case.timing.token_known:
            continue
        reported_token = rng.choice((5.0, 10.0, 60.0))
        raised = replace(case.timing, token=max(case.timing.token, reported_token))

        with_report = compute_release_time(*case._replace(timing=raised))
        without_report = compute_release_time(*case)

        assert with_report >= without_report


@pytest.mark.parametrize("seed", SEEDS)
def test_release_times_are_tight(seed):
    """For each loss kind, with and without a ring change, some case needs the whole wait.

    Leases and the loss of several nodes are exempt.
    """
    min_spare = {}
    for case in random_cases(seed):
        if case.others_lost is OtherLostNodes.NONE and case.timing.lease is None:
            category = (case.loss.kind, case.change is None)
            min_spare[category] = min(min_spare.get(category, inf), spare_s(case))

    assert len(min_spare) == 2 * len(LossKind)
    too_long = {category: spare for category, spare in min_spare.items() if spare > 0.01}
    assert too_long == {}
