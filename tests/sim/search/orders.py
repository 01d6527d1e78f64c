"""Enumerate all sequences of a few faults on a two-node cluster, common setups first.

Each fault after the first comes just before or after a state change that follows the previous
fault, at a random delay, or a minute later.
"""

from dataclasses import replace
from functools import lru_cache
from itertools import chain
from random import Random

from tests.support.ha_model import USUAL_SETUPS, with_aftermath
from thirdvote.core.voting.timing import MAX_DETECTION_TOKENS
from thirdvote.sim.faults import run
from thirdvote.sim.invariants import wait_limit_s
from thirdvote.sim.schedule import (
    HangArbitrator,
    HangDaemon,
    Heal,
    KillArbitrator,
    KillCorosync,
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

# By this time, both nodes have the vote.
FIRST_FAULT_S = 3.0

# The usual set-ups also start this late, because the rule for HA guests treats nodes differently
# once they have been in contact for three minutes.
LATE_FIRST_FAULT_S = 240.0

# The number of variants of latencies and phases. The seed also selects the quarter of a heartbeat
# interval in which the first fault happens.
SEED_COUNT = 8

# How long before or after a state change the next fault happens.
CHANGE_OFFSETS_S = (0.001, 0.05)

MAX_CHANGES = 16

# A fault is also tried at a random delay after the previous one, within each of these ranges.
# The first makes the two faults simultaneous. After the last, a node that was cut off is stale.
DELAY_RANGES_S = ((0.0, 0.0), (0.0, 4.0), (0.0, 8.0), (0.0, 12.0), (60.0, 60.0))

# The number of ways to time a fault: before or after each state change, or at a random delay.
TIME_SLOTS = 2 * MAX_CHANGES + len(DELAY_RANGES_S)

# Corosync's default timeouts, which were not reported to the arbitrator.
DEFAULT_SETUP = Setup(token_ms=3_000)

# A cluster that was connected with the setup command that users paste on a node.
ENROLLED_SETUP = replace(DEFAULT_SETUP, timeout_ms=2_500, has_reported_timeouts=True)

# Typical Proxmox VE clusters.
COMMON_SETUPS = (
    *USUAL_SETUPS,
    # The setup command of earlier versions configured this timeout.
    replace(DEFAULT_SETUP, timeout_ms=1_250, ha_guests=True),
    replace(DEFAULT_SETUP, thirdvote_nodes=(1, 2), ha_guests=True),
)

SHORT_TIMEOUT_SETUP = Setup(timeout_ms=1_250, sync_timeout_ms=5_000)

OTHER_SETUPS = (
    DEFAULT_SETUP,
    ENROLLED_SETUP,
    replace(DEFAULT_SETUP, token_ms=10_000),
    replace(DEFAULT_SETUP, token_ms=30_000, timeout_ms=1_250),
    SHORT_TIMEOUT_SETUP,
    replace(SHORT_TIMEOUT_SETUP, has_token_setting=True),
    replace(SHORT_TIMEOUT_SETUP, has_token_setting=True, token_ms=3_000),
    Setup(sync_timeout_ms=12_000),
    Setup(sync_timeout_ms=5_000, thirdvote_nodes=(1, 2)),
)

# Host 0 is the arbitrator. `build_schedule` replaces the time of each fault.
FAULTS = (
    Heal(0.0),
    *(
        Split(0.0, partitions)
        for partitions in (
            ((1,), (0, 2)),
            ((2,), (0, 1)),
            ((1,), (2,)),
            ((0,), (1, 2)),
            ((0,), (1,), (2,)),
        )
    ),
    *(
        OneWayLoss(0.0, source, target)
        for source in (0, 1, 2)
        for target in (0, 1, 2)
        if source != target
    ),
    *(kind(0.0, node) for kind in (PowerCut, PowerOn, Shutdown, KillCorosync) for node in (1, 2)),
    *(
        kind(0.0, node, restart_s)
        for kind in (KillDaemon, StopDaemon)
        for node in (1, 2)
        for restart_s in (None, 0.1)
    ),
    *(HangDaemon(0.0, node, 3.0) for node in (1, 2)),
    KillArbitrator(0.0, 0.3),
    KillArbitrator(0.0, 0.3, disk_lost=True),
    HangArbitrator(0.0, 3.0),
)

# The limit for each group of setups. Sequences of two faults stay below it.
MAX_SCHEDULES = 500_000


def orders(depth, groups=(COMMON_SETUPS, OTHER_SETUPS)):
    """Return schedules for all sequences of `depth` faults in which every fault has an effect.

    The order is shuffled but reproducible. If there are too many, a random sample is used.
    """
    return chain.from_iterable(_sample_schedules(depth, setups) for setups in groups)


def _sample_schedules(depth, setups):
    count = len(_list_starts(setups)) * len(FAULTS) ** depth * TIME_SLOTS ** (depth - 1)
    schedules = (
        build_schedule(depth, setups, number)
        for number in Random(depth).sample(range(count), min(count, MAX_SCHEDULES))
    )
    return (schedule for schedule in schedules if schedule is not None)


def _list_starts(setups):
    """Return each setup with the times at which its faults can begin."""
    late_starts = [(setup, LATE_FIRST_FAULT_S) for setup in setups if setup in USUAL_SETUPS]
    return [(setup, FIRST_FAULT_S) for setup in setups] + late_starts


def build_schedule(depth, setups, number):
    """Build the schedule that `number` encodes, one digit of a mixed-radix number per choice.

    Return None if a fault has no effect, or is timed for a state change that does not happen.
    """

    def choose(options):
        nonlocal number
        number, index = divmod(number, len(options))
        return options[index]

    rng = Random(number)
    seed = rng.randrange(SEED_COUNT)
    setup, start_at = choose(_list_starts(setups))
    faults = tuple(choose(FAULTS) for _ in range(depth))
    if not has_effect(faults):
        return None
    first_at = start_at + seed % 4 / 4 * setup.heartbeat_s
    schedule = _schedule_until_settled(seed, setup, (replace(faults[0], at=round(first_at, 3)),))
    for fault in faults[1:]:
        at = schedule.faults[-1].at
        slot = choose(range(TIME_SLOTS))
        if slot < len(DELAY_RANGES_S):
            at += rng.uniform(*DELAY_RANGES_S[slot])
        else:
            change_times = find_change_times(schedule)
            change_index, is_after = divmod(slot - len(DELAY_RANGES_S), 2)
            if change_index >= len(change_times):
                return None
            offset_s = rng.choice(CHANGE_OFFSETS_S) if is_after else -rng.choice(CHANGE_OFFSETS_S)
            at = max(at, change_times[change_index] + offset_s)
        schedule = _schedule_until_settled(
            seed, setup, (*schedule.faults, replace(fault, at=round(at, 3)))
        )
    return with_aftermath(schedule) if setup in USUAL_SETUPS else schedule


def _schedule_until_settled(seed, setup, faults):
    """Return a schedule that runs until the last fault is detected and the longest wait is over."""
    schedule = Schedule(seed, setup, faults, faults[-1].at)
    until = schedule.until + MAX_DETECTION_TOKENS * setup.token_s + wait_limit_s(schedule)
    return replace(schedule, until=round(until, 3))


@lru_cache(len(_list_starts(COMMON_SETUPS + OTHER_SETUPS)) * len(FAULTS) * SEED_COUNT)
def find_change_times(schedule):
    """Return the times after the last fault at which a trace message first appears.

    These are changes of a ring, a connection, a vote, or the reason why a vote is delayed.
    """
    last_fault_at = schedule.faults[-1].at
    first_seen = {}
    for line in run(schedule, tracing=True).trace:
        at, message = line.split(maxsplit=1)
        first_seen.setdefault(message, float(at))
    return sorted({at for at in first_seen.values() if last_fault_at < at < schedule.until})[
        :MAX_CHANGES
    ]


def has_effect(faults):
    """Return whether every fault changes the state left by the previous ones."""
    network_faults = set()
    stopped_nodes = set()
    without_daemon = set()
    for fault in faults:
        # The sets are replaced rather than mutated below, so that this snapshot stays valid.
        before = (network_faults, stopped_nodes, without_daemon)
        match fault:
            case Heal():
                network_faults = set()
            case Split():
                network_faults = {
                    replace(fault, at=0.0),
                    *(earlier for earlier in network_faults if isinstance(earlier, OneWayLoss)),
                }
            case OneWayLoss():
                network_faults = {replace(fault, at=0.0), *network_faults}
            case PowerOn(host=node):
                stopped_nodes = stopped_nodes - {node}
                without_daemon = without_daemon - {node}
            case PowerCut(host=node) | Shutdown(node=node) | KillCorosync(node=node):
                stopped_nodes = {node, *stopped_nodes}
            case KillDaemon(node=node, restart_s=None) | StopDaemon(node=node, restart_s=None) if (
                node not in stopped_nodes
            ):
                without_daemon = {node, *without_daemon}
            case KillDaemon(node=node) | StopDaemon(node=node) | HangDaemon(node=node) if (
                node not in stopped_nodes | without_daemon
            ):
                continue
            case KillArbitrator() | HangArbitrator():
                continue
        if before == (network_faults, stopped_nodes, without_daemon):
            return False
    return True
