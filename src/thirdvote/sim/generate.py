"""Generate a random schedule from a seed: a cluster, and faults that are often close together.

The order of the random draws decides which schedule a seed produces. Optional features draw from
separately seeded generators, so that they do not shift the other draws.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import Enum
from random import Random
from typing import TypeVar

from thirdvote.core.portable.quorum_device import DEFAULT_SYNC_TIMEOUT_MS
from thirdvote.sim import schedule
from thirdvote.sim.generate_faults import (
    WeightColumn,
    add_slow_links,
    add_spare_nodes,
    draw_bursts,
    draw_duration,
    draw_fault,
)
from thirdvote.sim.invariants import liveness_s, wait_limit_s
from thirdvote.types import Algorithm, Handover, TieBreakerMode

# By this time all nodes have the vote, unless the heuristics are slow, which is also worth testing.
FIRST_FAULT_S = 2.0

MAX_FAULTS = 5

# The fraction of schedules that have bursts instead of independent faults.
BURST_PROBABILITY = 0.5

# The most extra faults in a schedule with several arbitrators.
MAX_GROUP_FAULTS = 4

# A lease that outlasts a change of leader.
LONG_LEASE_MS = 15_000

REENROLL_PROBABILITY = 0.15

RECONFIGURE_PROBABILITY = 0.3
MAX_CHANGES = 4

# The fraction of schedules with slow links. The others are as fast as a LAN or a good VPN.
SLOW_LINK_PROBABILITY = 0.4

# The fraction of clusters with three or more nodes that keep some off, and wake them later.
SPARE_NODES_PROBABILITY = 0.4

SYNC_TIMEOUTS_MS = (30_000, 12_000, 5_000)

# The probability that a cluster has reported its timeouts.
REPORTED_TIMEOUTS_PROBABILITY = 0.5

# The probability that a short sync timeout appears in the arbitrator's settings.
CONFIGURED_SYNC_PROBABILITY = 0.5

HA_GUESTS_PROBABILITY = 0.25

# The fraction of schedules whose faults outlast the limit of the WAIT invariant. The others are
# repaired sooner, because a repair in the middle of a handover can cause an overlap.
LATE_REPAIR_PROBABILITY = 0.5

# The shortest time from the last fault to the repair.
MIN_REPAIR_DELAY_S = 2.0

_T = TypeVar("_T")


class DaemonMix(Enum):
    """Which daemon the nodes run: `corosync-qdevice` (STOCK), `thirdvote node` (OURS), or both.

    ANY picks one of the other three at random.
    """

    STOCK = "stock"
    OURS = "ours"
    MIXED = "mixed"
    ANY = "any"


@dataclass(frozen=True, slots=True)
class Overrides:
    """The parts of the setup that the caller fixes. A value of None is drawn at random."""

    handover: Handover = Handover.SAFE
    algorithm: Algorithm | None = None
    timeout_ms: int | None = None
    daemons: DaemonMix = DaemonMix.STOCK
    nodes: int | None = None
    arbitrators: int = 1


def draw(seed: int, overrides: Overrides) -> schedule.Schedule:
    """Return the schedule for a seed.

    The main faults are either independent, or come in *bursts*: quick sequences that are aimed at
    one node. Slow links, spare nodes, new certificates, changes of settings and faults of a group
    of arbitrators may be mixed in. The repair follows the last fault after a random delay.
    """
    random = Random(seed)
    setup = _add_features(draw_setup(random, overrides), seed, overrides)

    # These faults are drawn even if bursts replace them, because the first one sets the start time.
    at = FIRST_FAULT_S + random.random() * setup.heartbeat_s
    faults: list[schedule.Fault] = []
    for _ in range(random.randint(1, MAX_FAULTS)):
        faults.append(draw_fault(random, setup, at))
        # Pick a scale in seconds, and then a gap below it, so that short gaps are common.
        at += random.choice((0.0, 0.3, 2.5, 4.0, 12.0)) * random.random()

    burst_rng = Random(f"bursts of {seed}")
    if burst_rng.random() < BURST_PROBABILITY:
        setup = replace(setup, sync_timeout_ms=burst_rng.choice(SYNC_TIMEOUTS_MS))
        if setup.sync_timeout_ms < DEFAULT_SYNC_TIMEOUT_MS:
            is_configured = Random(f"settings of {seed}").random() < CONFIGURED_SYNC_PROBABILITY
            setup = replace(setup, has_sync_timeout_setting=is_configured)
        faults = draw_bursts(burst_rng, setup, faults[0].at)
        at = faults[-1].at

    link_rng = Random(f"links of {seed}")
    if link_rng.random() < SLOW_LINK_PROBABILITY:
        faults = add_slow_links(link_rng, setup, faults)
        at = faults[-1].at

    spare_rng = Random(f"spare nodes of {seed}")
    if setup.nodes > 2 and spare_rng.random() < SPARE_NODES_PROBABILITY:
        faults = add_spare_nodes(spare_rng, setup, faults)
        at = faults[-1].at

    first_at = faults[0].at
    last_at = faults[-1].at
    faults += _draw_enrolments(setup, Random(f"certificates of {seed}"), last_at)
    if overrides.handover is Handover.SAFE:
        faults += _draw_settings_changes(setup, Random(f"settings of {seed}"), last_at)
    if setup.arbitrators > 1:
        faults += _draw_group_faults(setup, Random(f"arbitrators of {seed}"), first_at, last_at)
    faults.sort(key=lambda fault: fault.at)

    at = max(at, faults[-1].at)
    draft = schedule.Schedule(seed, setup, tuple(faults), until=at)
    return replace(draft, until=round(at + _draw_repair_delay(random, draft), 3))


def _draw_repair_delay(random: Random, draft: schedule.Schedule) -> float:
    """Draw the time from the last fault to the repair."""
    if Random(f"repair of {draft.seed}").random() >= LATE_REPAIR_PROBABILITY:
        return random.uniform(MIN_REPAIR_DELAY_S, wait_limit_s(draft))
    # A wait counts only once the daemons have reconnected and Corosync has given up its old quorum.
    # The limit for LIVENESS allows for the same steps.
    return liveness_s(draft.setup) + wait_limit_s(draft, saw_unclean_close=True)


def _choose_weighted(random: Random, weights: Mapping[_T, int]) -> _T:
    """Choose a key, with a probability that is proportional to its value."""
    return random.choices(list(weights), list(weights.values()))[0]


def _add_features(setup: schedule.Setup, seed: int, overrides: Overrides) -> schedule.Setup:
    """Add the parts of the setup that have their own generators."""
    setup = _with_daemons(setup, Random(f"daemons of {seed}"), overrides.daemons)
    reports_timeouts = Random(f"times of {seed}").random() < REPORTED_TIMEOUTS_PROBABILITY
    has_ha_guests = Random(f"guests of {seed}").random() < HA_GUESTS_PROBABILITY
    setup = replace(setup, has_reported_timeouts=reports_timeouts, ha_guests=has_ha_guests)
    if overrides.arbitrators > 1:
        lease_ms = Random(f"lease of {seed}").choice((1_000, 1_000, LONG_LEASE_MS))
        setup = replace(setup, arbitrators=overrides.arbitrators, lease_ms=lease_ms)
    return setup


def _with_daemons(setup: schedule.Setup, random: Random, mix: DaemonMix) -> schedule.Setup:
    """Choose the nodes that run `thirdvote node`, and sometimes allow too few leases for them."""
    if mix is DaemonMix.ANY:
        mix = _choose_weighted(
            random, {DaemonMix.STOCK: 50, DaemonMix.OURS: 30, DaemonMix.MIXED: 20}
        )
    # Draw this for every mix. Skipping it would change the draws that follow.
    mixed_count = random.randint(1, setup.nodes - 1)
    count_by_mix = {DaemonMix.STOCK: 0, DaemonMix.OURS: setup.nodes, DaemonMix.MIXED: mixed_count}
    count = count_by_mix[mix]
    leases_are_scarce = count > 0 and random.random() < 0.2
    return replace(
        setup,
        thirdvote_nodes=tuple(sorted(random.sample(range(1, setup.nodes + 1), count))),
        leases=random.randrange(count) if leases_are_scarce else None,
    )


def _draw_enrolments(setup: schedule.Setup, random: Random, last_at: float) -> list[schedule.Fault]:
    """Sometimes give every node a new certificate, each at a different time."""
    if not setup.tls or random.random() >= REENROLL_PROBABILITY:
        return []
    return [
        schedule.Enrol(round(random.uniform(FIRST_FAULT_S, last_at + 1.0), 3), node)
        for node in range(1, setup.nodes + 1)
    ]


def _draw_group_faults(
    setup: schedule.Setup, random: Random, first_at: float, last_at: float
) -> list[schedule.Fault]:
    times = [
        random.uniform(first_at - 2.0, last_at + 2.0)
        for _ in range(random.randint(0, MAX_GROUP_FAULTS))
    ]
    return [draw_fault(random, setup, at, column=WeightColumn.GROUP) for at in times]


def _draw_settings_changes(
    setup: schedule.Setup, random: Random, last_at: float
) -> list[schedule.Fault]:
    """Sometimes change the settings, often several times in quick succession."""
    changes: list[schedule.Fault] = []
    if random.random() < RECONFIGURE_PROBABILITY:
        at = random.uniform(FIRST_FAULT_S, last_at + 1.0)
        for _ in range(random.randint(1, MAX_CHANGES)):
            changes.append(_draw_settings_change(random, setup, round(at, 3)))
            at += random.choice((0.1, 1.0, 10.0)) * random.random()
    return changes


def _draw_settings_change(random: Random, setup: schedule.Setup, at: float) -> schedule.Fault:
    """Draw new settings. They may overstate or omit a timeout, but never understate it."""
    token_timeouts = [
        ms for ms in (None, setup.token_ms, 5_000, 20_000) if ms is None or ms >= setup.token_ms
    ]
    sync_timeouts = [
        ms
        for ms in (None, setup.sync_timeout_ms, 45_000)
        if (ms or DEFAULT_SYNC_TIMEOUT_MS) >= setup.sync_timeout_ms
    ]
    return schedule.ChangeSettings(
        at,
        handover=_choose_weighted(
            random, {Handover.SAFE: 60, Handover.STOCK: 25, Handover.FAST: 15}
        ),
        token_ms=random.choice(token_timeouts),
        sync_timeout_ms=random.choice(sync_timeouts),
        late_answers=random.random() < 0.7,
        tls=setup.tls and random.random() < 0.9,
        restart_s=None if random.random() < 0.6 else draw_duration(random, 0.3, 3.0),
    )


def draw_setup(random: Random, overrides: Overrides) -> schedule.Setup:
    """Draw the cluster's size, algorithm, timeouts and environment."""
    nodes = overrides.nodes or _choose_weighted(random, {2: 80, 3: 10, 4: 7, 5: 3})
    algorithm = overrides.algorithm
    if algorithm is None:
        algorithm = _choose_weighted(
            random, {Algorithm.FFSPLIT: 70, Algorithm.LMS: 25, Algorithm.TWO_NODE_LMS: 5}
        )
        if algorithm is Algorithm.TWO_NODE_LMS and overrides.nodes not in (None, 2):
            # 2nodelms would reduce the cluster to two nodes, but the caller has fixed its size.
            algorithm = Algorithm.LMS
    timeout_ms = overrides.timeout_ms or _choose_weighted(
        random, {10_000: 45, 2_500: 20, 1_250: 20, 4_000: 7, 1_000: 4, 20_000: 4}
    )
    token_ms = random.choice((1_000, 3_000, 3_000, 3_000, 3_000, 5_000, 10_000, 30_000))
    return schedule.Setup(
        nodes=2 if algorithm is Algorithm.TWO_NODE_LMS else nodes,
        algorithm=algorithm,
        handover=overrides.handover,
        timeout_ms=timeout_ms,
        token_ms=token_ms,
        has_token_setting=random.random() < 0.5,
        tie_breaker=_choose_weighted(
            random, {TieBreakerMode.LOWEST: 70, TieBreakerMode.HIGHEST: 30}
        ),
        keep_active_partition=random.random() < 0.7,
        wait_for_all=algorithm is not Algorithm.TWO_NODE_LMS and random.random() < 0.15,
        tls=random.random() < 0.9,
        late_answers=random.random() < 0.7,
        heuristics_s=_choose_weighted(random, {0.0: 80, 0.3: 15, 3.0: 5}),
        latency_s=random.choice((0.0005, 0.002, 0.03, 0.15)),
        persist_s=random.choice((0.002, 0.02, 0.2)),
    )
