"""Draw random faults from a weighted table of all fault types.

A fault is drawn on its own, as part of a *burst* (several faults around one node in quick
succession), as an extra fault for a group of arbitrators, or for a node behind a slow link. Each
use has its own weights.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from enum import IntEnum
from random import Random
from typing import NamedTuple

from thirdvote.sim import schedule
from thirdvote.sim.invariants import liveness_s
from thirdvote.types import Algorithm

MAX_BURSTS = 2

# The most faults in one burst, not counting the split that may precede it.
MAX_FAULTS_PER_BURST = 7

# The typical time from the loss of a node to the new ring, in token timeouts.
DETECTION_TOKENS = 2.1

# In a group, the probability that an arbitrator fault is aimed specifically at the leader.
LEADER_FAULT_PROBABILITY = 0.6

MAX_DELAY_S = 0.2

# The limits of a slow link's one-way delay, in heartbeats. A daemon needs four round trips within
# one heartbeat to connect, and loses its connection if a single one takes that long.
SLOW_LINK_HEARTBEATS = (0.1, 0.2, 0.2, 0.3, 0.5, 1.0)
MAX_LINK_CHANGES = 3

# The fraction of schedules with slow links in which the other faults are aimed at a slow node.
SLOW_NODE_STORY_PROBABILITY = 0.5

CLOCK_JUMP_S = 86_400.0

# The limits of the gap after a spare node is woken. Nodes start together as well as one by one.
SPARE_NODE_GAPS_S = (0.3, 4.0, 12.0)

# A real node's daemon usually connects before Corosync meets the other nodes. A brief split
# gives a simulated daemon the time for that.
STARTS_ALONE_PROBABILITY = 0.8
SPARE_NODE_ALONE_S = 3.0


class _Weights(NamedTuple):
    """The relative frequency of a fault type in each use."""

    single: int = 0
    burst: int = 0
    group: int = 0
    slow_node: int = 0


class WeightColumn(IntEnum):
    """The use for which a fault is drawn. The value is the index of its weight in `_Weights`."""

    SINGLE = 0
    BURST = 1
    GROUP = 2
    SLOW_NODE = 3


def draw_fault(
    random: Random,
    setup: schedule.Setup,
    at: float,
    node: int | None = None,
    column: WeightColumn = WeightColumn.SINGLE,
) -> schedule.Fault:
    """Draw one fault for the time `at`.

    If the fault is one that affects a node, it affects `node`, which defaults to a random one.
    """
    (draw_function,) = random.choices(_DRAW_FUNCTIONS, _WEIGHTS_BY_COLUMN[column])
    node = node or random.randint(1, setup.nodes)
    return draw_function(random, setup, node, round(at, 3))


def draw_bursts(random: Random, setup: schedule.Setup, at: float) -> list[schedule.Fault]:
    """Draw one or more bursts of faults in a node's daemon, host and links, from the time `at`."""
    faults = _draw_burst(random, setup, at)
    for _ in range(random.randrange(MAX_BURSTS)):
        gap_s = random.choice((0.3, 4.0, 12.0)) * random.random()
        faults += _draw_burst(random, setup, faults[-1].at + gap_s)
    return faults


def _draw_burst(random: Random, setup: schedule.Setup, at: float) -> list[schedule.Fault]:
    node = random.randint(1, setup.nodes)
    faults: list[schedule.Fault] = []
    if random.random() < 0.5:
        # Split the cluster first, and start the burst around the time when the ring changes.
        faults.append(_draw_cut_off(random, setup, node, round(at, 3)))
        at += setup.token_s * (DETECTION_TOKENS + random.uniform(-0.2, 0.6))
    pace_s = random.choice((0.05, 0.5, 2.0, setup.token_s, setup.heartbeat_s))
    for _ in range(random.randint(2, MAX_FAULTS_PER_BURST)):
        faults.append(draw_fault(random, setup, at, node, WeightColumn.BURST))
        at += pace_s * random.random()
    return faults


def add_slow_links(
    random: Random, setup: schedule.Setup, faults: list[schedule.Fault]
) -> list[schedule.Fault]:
    """Return the faults with some changes of delay, or else a story about one slow node."""
    node = random.randint(1, setup.nodes)
    if random.random() < SLOW_NODE_STORY_PROBABILITY:
        faults = _draw_slow_node_story(random, setup, node, faults[0].at)
    links = []
    for _ in range(random.randint(1, MAX_LINK_CHANGES)):
        # A link is often slow from the start, or at least before the first fault.
        at = random.choice((0.0, faults[0].at, faults[-1].at)) * random.random()
        links.append(_draw_slow_link(random, setup, node, round(at, 3)))
        node = random.choice((node, random.randint(1, setup.nodes)))
    return sorted([*faults, *links], key=lambda fault: fault.at)


def _draw_slow_node_story(
    random: Random, setup: schedule.Setup, node: int, at: float
) -> list[schedule.Fault]:
    """Slow down a node's link, disturb its daemon or its connection, and split the cluster."""
    # The arbitrator first gets to know the link as it was.
    at += random.choice((0.0, 3.0, 10.0)) * setup.heartbeat_s * random.random()
    faults = [_draw_slow_link(random, setup, node, round(at, 3))]
    at += random.choice((0.0, 0.3, 2.0)) * setup.heartbeat_s * random.random()
    faults.append(draw_fault(random, setup, at, node, WeightColumn.SLOW_NODE))
    at += random.choice((0.3, 2.0, 6.0)) * setup.heartbeat_s * random.random()
    others = tuple(other for other in range(1, setup.nodes + 1) if other != node)
    return [*faults, schedule.Split(round(at, 3), ((node,), others))]


def _draw_slow_link(random: Random, setup: schedule.Setup, node: int, at: float) -> schedule.Fault:
    limit_s = random.choice(SLOW_LINK_HEARTBEATS) * setup.heartbeat_s
    up_s = draw_duration(random, limit_s)
    down_s = random.choice((up_s, draw_duration(random, limit_s)))
    return schedule.SlowLink(at, node, up_s, down_s, wander=random.choice((0.0, 0.0, 0.3, 0.9)))


def add_spare_nodes(
    random: Random, setup: schedule.Setup, faults: list[schedule.Fault]
) -> list[schedule.Fault]:
    """Shut down some nodes, wake them in any order, and postpone the faults until about then."""
    nodes = range(1, setup.nodes + 1)
    # The running nodes can keep quorum without this many.
    max_spares = setup.nodes - 1 if setup.algorithm is Algorithm.LMS else setup.nodes // 2
    spares = random.sample(nodes, random.randint(min(2, max_spares), max_spares))

    story: list[schedule.Fault] = []
    at = faults[0].at
    for node in spares:
        at += random.uniform(2.0, 6.0)
        story.append(schedule.Shutdown(round(at, 3), node))
        if not setup.tls:
            # This looks like a kill. Two in a row are known to exceed the limit of WAIT.
            at += liveness_s(setup)
    # By then, the vote has usually moved to the running nodes.
    at += liveness_s(setup)

    woken_at = at
    for node in random.sample(spares, len(spares)):
        story.append(schedule.PowerOn(round(at, 3), node))
        if random.random() < STARTS_ALONE_PROBABILITY:
            others = tuple(other for other in nodes if other != node)
            story.append(schedule.Split(round(at, 3), ((node,), others)))
            at += SPARE_NODE_ALONE_S
            story.append(schedule.Split(round(at, 3)))
        at += draw_duration(random, *SPARE_NODE_GAPS_S)

    delay_s = random.uniform(woken_at, at) - faults[0].at
    story += [replace(fault, at=round(fault.at + delay_s, 3)) for fault in faults]
    return sorted(story, key=lambda fault: fault.at)


def _draw_split(random: Random, setup: schedule.Setup, node: int, at: float) -> schedule.Fault:
    """Distribute the nodes randomly over two or three sides."""
    sides: list[list[int]] = [[] for _ in range(random.choice((2, 2, 2, 3)))]
    for host in range(1, setup.nodes + 1):
        random.choice(sides).append(host)
    return _with_arbitrators(random, setup, sides, at)


def _draw_cut_off(random: Random, setup: schedule.Setup, node: int, at: float) -> schedule.Fault:
    """Separate `node` from one or more of the other nodes."""
    others = [other for other in range(1, setup.nodes + 1) if other != node]
    lost = random.sample(others, random.randint(1, len(others)))
    reachable = [other for other in others if other not in lost]
    return _with_arbitrators(random, setup, [[node, *reachable], lost], at)


def _with_arbitrators(
    random: Random, setup: schedule.Setup, sides: list[list[int]], at: float
) -> schedule.Fault:
    """Build a split in which each arbitrator is on a random side, or reaches all sides."""
    for host in setup.arbitrator_hosts:
        if random.random() < 0.6:
            random.choice(sides).append(host)
    return schedule.Split(at, tuple(tuple(sorted(side)) for side in sides if side))


def _isolate(setup: schedule.Setup, host: int, at: float) -> schedule.Fault:
    hosts = (*setup.arbitrator_hosts, *range(1, setup.nodes + 1))
    return schedule.Split(at, ((host,), tuple(sorted(other for other in hosts if other != host))))


def _draw_two_hosts(random: Random, setup: schedule.Setup) -> tuple[int, int]:
    first, second = random.sample(range(setup.nodes + 1), 2)
    # The first arbitrator's host stands for any arbitrator.
    if first == schedule.ARBITRATOR:
        first = _draw_arbitrator(random, setup)
    if second == schedule.ARBITRATOR:
        second = _draw_arbitrator(random, setup)
    return first, second


def _draw_arbitrator(random: Random, setup: schedule.Setup) -> int:
    if setup.arbitrators > 1 and random.random() < LEADER_FAULT_PROBABILITY:
        return schedule.LEADER
    return random.choice(setup.arbitrator_hosts)


def draw_duration(random: Random, *limits_s: float) -> float:
    """Pick one of the limits at random, and draw a duration below it."""
    return round(random.choice(limits_s) * random.random(), 3)


def _draw_restart_delay(random: Random, *limits_s: float) -> float | None:
    """Draw the delay until a restart, or None for no restart."""
    return None if random.random() < 0.3 else draw_duration(random, *limits_s)


def _draw_arbitrator_kill(
    random: Random, setup: schedule.Setup, node: int, at: float
) -> schedule.Fault:
    disk_draw = random.random()
    return schedule.KillArbitrator(
        at,
        restart_s=_draw_restart_delay(random, 0.3, 3.0, 15.0),
        arbitrator=_draw_arbitrator(random, setup),
        disk_lost=disk_draw < 0.2,
        disk_old=0.2 <= disk_draw < 0.3,
    )


# Takes the generator, the setup, the node to affect, and the time of the fault.
_DrawFault = Callable[[Random, schedule.Setup, int, float], schedule.Fault]

# Each row has the weights of a fault type, and the function that draws such a fault.
_FAULTS: tuple[tuple[_Weights, _DrawFault], ...] = (
    (_Weights(single=22), _draw_split),
    (_Weights(burst=3), _draw_cut_off),
    (
        _Weights(single=9, burst=1, slow_node=1),
        lambda random, setup, node, at: _isolate(setup, node, at),
    ),
    (_Weights(slow_node=2), _draw_slow_link),
    (
        _Weights(single=5, group=3),
        lambda random, setup, node, at: _isolate(setup, _draw_arbitrator(random, setup), at),
    ),
    (
        _Weights(single=8),
        lambda random, setup, node, at: schedule.OneWayLoss(at, *_draw_two_hosts(random, setup)),
    ),
    (
        _Weights(single=4),
        lambda random, setup, node, at: schedule.Delay(
            at, *_draw_two_hosts(random, setup), draw_duration(random, MAX_DELAY_S)
        ),
    ),
    (_Weights(single=8, burst=2), lambda random, setup, node, at: schedule.Heal(at)),
    (_Weights(single=5, burst=1), lambda random, setup, node, at: schedule.PowerCut(at, node)),
    (
        _Weights(single=3),
        lambda random, setup, node, at: schedule.PowerCut(at, _draw_arbitrator(random, setup)),
    ),
    (_Weights(single=3, burst=5), lambda random, setup, node, at: schedule.PowerOn(at, node)),
    (
        _Weights(single=1),
        lambda random, setup, node, at: schedule.PowerOn(
            at, random.choice(setup.arbitrator_hosts), disk_lost=random.random() < 0.2
        ),
    ),
    (_Weights(single=4, burst=1), lambda random, setup, node, at: schedule.Shutdown(at, node)),
    (
        _Weights(single=10, burst=6, slow_node=2),
        lambda random, setup, node, at: schedule.KillDaemon(
            at, node, _draw_restart_delay(random, 0.0, 0.1, 2.0)
        ),
    ),
    (
        _Weights(single=3, burst=6, slow_node=4),
        lambda random, setup, node, at: schedule.StopDaemon(
            at, node, _draw_restart_delay(random, 0.0, 0.1, 2.0)
        ),
    ),
    (
        _Weights(single=7, burst=4, slow_node=4),
        lambda random, setup, node, at: schedule.HangDaemon(
            at, node, draw_duration(random, 0.1, 2.0, 10.0, 40.0)
        ),
    ),
    (_Weights(single=3, burst=1), lambda random, setup, node, at: schedule.KillCorosync(at, node)),
    (_Weights(single=8, burst=1, group=4, slow_node=2), _draw_arbitrator_kill),
    (
        _Weights(single=5, group=6, slow_node=1),
        lambda random, setup, node, at: schedule.HangArbitrator(
            at, draw_duration(random, 1.0, 5.0, 25.0), _draw_arbitrator(random, setup)
        ),
    ),
    (
        _Weights(single=2),
        lambda random, setup, node, at: schedule.SlowArbitrator(
            at, draw_duration(random, 20.0), draw_duration(random, 0.01, 0.05, 0.3)
        ),
    ),
    (
        _Weights(single=3, group=2),
        lambda random, setup, node, at: schedule.DiskFails(at, draw_duration(random, 4.0, 20.0)),
    ),
    (
        _Weights(single=1),
        lambda random, setup, node, at: schedule.JumpClock(
            at, round(random.uniform(-CLOCK_JUMP_S, CLOCK_JUMP_S), 3)
        ),
    ),
    (
        _Weights(group=4),
        lambda random, setup, node, at: schedule.StopArbitrator(
            at, draw_duration(random, 0.1, 5.0), _draw_arbitrator(random, setup)
        ),
    ),
    (
        _Weights(group=5),
        lambda random, setup, node, at: schedule.CutFromEtcd(
            at, draw_duration(random, 3.0, 10.0, 40.0), _draw_arbitrator(random, setup)
        ),
    ),
    (
        _Weights(group=2),
        lambda random, setup, node, at: schedule.SlowEtcd(
            at, draw_duration(random, 20.0), draw_duration(random, 0.1, 1.5)
        ),
    ),
    (
        _Weights(group=4),
        lambda random, setup, node, at: schedule.StaleEtcd(
            at, draw_duration(random, 5.0, 30.0), _draw_arbitrator(random, setup)
        ),
    ),
    (_Weights(group=3), lambda random, setup, node, at: schedule.EndLeases(at)),
)

_DRAW_FUNCTIONS = [draw_function for _, draw_function in _FAULTS]
_WEIGHTS_BY_COLUMN = {
    column: [weights[column] for weights, _ in _FAULTS] for column in WeightColumn
}
