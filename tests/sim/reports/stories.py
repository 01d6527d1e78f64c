"""Draw stories from the life of a home cluster: two nodes, one arbitrator and one switch.

A story has one to three *events*, such as a power cut. An event consists of *disruptions*, each of
which takes one thing away for a time. Times are in whole seconds since the start of the story.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from random import Random

from thirdvote.sim.schedule import ARBITRATOR

NODES = (1, 2)
HOSTS = (ARBITRATOR, *NODES)

# The node that is shut down at night, and that may be off in some stories.
SPARE_NODE = 2

FIRST_EVENT_AT = 90

# Ranges of durations.
RESTART_S = (2, 8)
NODE_BOOT_S = (30, 70)
NAS_BOOT_S = (60, 200)
SHORT_S = (40, 200)
# Longer than `notify-delay`, and often longer than the slowest shutdown that is allowed for.
LONG_S = (420, 900)
PAUSE_S = (150, 300)
# Together with the usual reboot, these cover every length up to that of a night.
QUICK_REBOOT_S = (15, 130)
SLOW_REBOOT_S = (170, 420)
ANY_NAS_REBOOT_S = (10, 900)
# From the stop of a daemon until its new package is configured.
UPGRADE_S = (8, 40)

DROPOUT_S = (3, 25)

# Some alerts take an hour. Such stories are rare, because they are slow to play.
VERY_LONG_S = (3_700, 4_000)
VERY_LONG_PROBABILITY = 0.04


class Kind(StrEnum):
    """What a disruption does to its host."""

    SHUTDOWN = "shutdown"
    POWER_CUT = "power cut"
    UNPLUG = "unplug"
    # The nodes cannot reach each other, but both can reach the arbitrator.
    SPLIT = "split"
    # A clean stop of corosync-qdevice on a node, or of thirdvote on the arbitrator.
    STOP = "stop"
    # A stop of corosync-qdevice that even a reboot does not end.
    DISABLE = "disable"
    STOP_DASHBOARD = "stop dashboard"
    # A stop of corosync-qdevice, after which the node has the settings of the pasted command.
    TUNE = "tune"
    # The owner runs `thirdvote-take-over`, provided that the node waits and the other one is off.
    TAKE_OVER = "take over"


@dataclass(frozen=True)
class Disruption:
    kind: Kind
    host: int
    since: int
    until: int


@dataclass(frozen=True)
class ClockStep:
    """A jump of the wall clock. One back must exceed the story's length, to keep times unique."""

    at: int = 0
    seconds: int = 0


@dataclass(frozen=True)
class Story:
    seed: int
    # Whether the pasted command connected the cluster. `pvecm qdevice setup` leaves the timeout at
    # 10 s, and lets a node stop its daemon before its guests.
    is_pasted: bool
    # With HA guests, a node resets itself after a minute without quorum.
    has_ha_guests: bool
    may_be_off: bool
    events: tuple[str, ...]
    has_overlap: bool
    disruptions: tuple[Disruption, ...] = field(repr=False)
    # Whether `may_be_off` applies to both nodes, instead of only the spare one.
    is_switch_on_all: bool = False
    clock_step: ClockStep = field(default=ClockStep(), repr=False)
    extra_looks: range = field(default=range(0), repr=False)

    @property
    def nodes_that_may_be_off(self):
        if not self.may_be_off:
            return ()
        return NODES if self.is_switch_on_all else (SPARE_NODE,)

    @property
    def ends_at(self):
        return max(disruption.until for disruption in self.disruptions)


def _draw_events(random):
    """Return each possible event, as a list of (kind, host, delay, duration)."""
    node, other = random.sample(NODES, 2)
    restart_s = random.randint(*RESTART_S)
    short_s = random.randint(*SHORT_S)
    long_s = random.randint(*(VERY_LONG_S if random.random() < VERY_LONG_PROBABILITY else LONG_S))
    any_s = random.choice((short_s, long_s))
    boot_s = {host: random.randint(*NODE_BOOT_S) for host in NODES}
    boot_s[ARBITRATOR] = random.randint(*NAS_BOOT_S)
    upgrade_s = random.randint(*UPGRADE_S)
    stagger_s = random.randint(5, 20)

    def cut_power(*hosts):
        return [(Kind.POWER_CUT, host, 0, any_s + boot_s[host]) for host in hosts]

    return {
        "night": [(Kind.SHUTDOWN, SPARE_NODE, 0, long_s)],
        "node reboot": [(Kind.SHUTDOWN, node, 0, 100 + boot_s[node])],
        # As in the manual, the node that was shut down last is started first.
        "holiday": [(Kind.SHUTDOWN, node, 0, long_s + 180), (Kind.SHUTDOWN, other, 120, long_s)],
        "node power cut": cut_power(node),
        "power cut of both nodes": cut_power(*NODES),
        "power cut of all three": cut_power(*HOSTS),
        "node unplugged": [(Kind.UNPLUG, node, 0, any_s)],
        "split": [(Kind.SPLIT, node, 0, any_s)],
        "switch reboot": [(Kind.UNPLUG, host, 0, short_s) for host in HOSTS],
        "arbitrator restart": [(Kind.STOP, ARBITRATOR, 0, restart_s)],
        "arbitrator reboot": [(Kind.SHUTDOWN, ARBITRATOR, 0, boot_s[ARBITRATOR])],
        "arbitrator power cut": cut_power(ARBITRATOR),
        "arbitrator unplugged": [(Kind.UNPLUG, ARBITRATOR, 0, any_s)],
        "dashboard restart": [(Kind.STOP_DASHBOARD, ARBITRATOR, 0, restart_s)],
        "daemon restart": [(Kind.STOP, node, 0, restart_s)],
        "daemon stop": [(Kind.DISABLE, node, 0, any_s)],
        "quick reboot": [(Kind.SHUTDOWN, node, 0, random.randint(*QUICK_REBOOT_S))],
        "slow reboot": [(Kind.SHUTDOWN, node, 0, random.randint(*SLOW_REBOOT_S))],
        "arbitrator off": [(Kind.SHUTDOWN, ARBITRATOR, 0, random.randint(*ANY_NAS_REBOOT_S))],
        "upgrade of one daemon": [(Kind.STOP, node, 0, upgrade_s)],
        "upgrade of both daemons": [
            (Kind.STOP, node, 0, upgrade_s),
            (Kind.STOP, other, stagger_s, upgrade_s),
        ],
        "upgrade leaves both stopped": [
            (Kind.STOP, node, 0, any_s),
            (Kind.STOP, other, stagger_s, any_s),
        ],
        "tune": [(Kind.TUNE, node, 0, 2), (Kind.TUNE, other, stagger_s, 2)],
        # The node that runs alone fails, so the owner starts the stale one.
        "takeover": [
            (Kind.SHUTDOWN, node, 0, 240),
            (Kind.POWER_CUT, other, 150, 240 + short_s),
            (Kind.TAKE_OVER, node, 240 + short_s, 100),
        ],
    }


def _draw_link_events(random):
    """Return more events. They have their own generator, so that old seeds keep their stories."""
    host = random.choice(HOSTS)
    dropouts = [
        (Kind.UNPLUG, host, delay_s + random.randrange(20), random.randint(*DROPOUT_S))
        for delay_s in range(120, 120 + 80 * random.randint(1, 4), 80)
    ]
    reboot = random.choice((Kind.POWER_CUT, Kind.POWER_CUT, Kind.SHUTDOWN))
    return {
        "link drops out": dropouts,
        "link drops out at night": [(Kind.SHUTDOWN, SPARE_NODE, 0, 500), *dropouts],
        "reboot in a split": [
            (Kind.SPLIT, SPARE_NODE, 0, random.randint(250, 400)),
            (reboot, SPARE_NODE, random.randint(30, 70), random.randint(*NODE_BOOT_S)),
        ],
    }


# The first event of a story, by its seed modulo 20. No seed that a test names has these remainders.
LINK_EVENTS = {
    8: "link drops out",
    9: "link drops out at night",
    14: "link drops out at night",
    18: "reboot in a split",
    19: "reboot in a split",
}

USUAL_EVENTS = tuple(_draw_events(Random(0)))
EVENTS = (*USUAL_EVENTS, *_draw_link_events(Random(0)))


def draw_story(seed, events=(), **choices):
    """Draw a story. `events` and `choices`, which are fields of `Story`, replace random values."""
    random = Random(seed)
    switches = ("is_pasted", "has_ha_guests", "may_be_off", "has_overlap", "is_switch_on_all")
    choices = {name: random.random() < 0.5 for name in switches} | choices
    drawn_events = random.choices(USUAL_EVENTS, k=1 + seed % 3)
    if choices["has_overlap"] and len(drawn_events) > 1 and random.random() < 0.5:
        # Nights are long, so they are what other events most often fall into.
        drawn_events[0] = "night"
    drawn_events[0] = LINK_EVENTS.get(seed % 20, drawn_events[0])
    events = tuple(events or drawn_events)
    choices["may_be_off"] |= "reboot in a split" in events
    link_events = _draw_link_events(Random(f"links {seed}"))
    choices["has_overlap"] &= len(events) > 1

    disruptions = []
    at = FIRST_EVENT_AT + random.randrange(30)
    for event in events:
        for kind, host, delay_s, duration_s in (_draw_events(random) | link_events)[event]:
            disruptions.append(Disruption(kind, host, at + delay_s, at + delay_s + duration_s))
        ends_at = max(disruption.until for disruption in disruptions)
        if choices["has_overlap"]:
            at = random.randrange(at, ends_at)
        else:
            at = ends_at + random.randint(*PAUSE_S)
    return Story(seed, events=events, disruptions=tuple(disruptions), **choices)


def write_story(*disruptions, **choices):
    """Return a fixed story. Each disruption is a tuple of (kind, host, since, until)."""
    defaults = {"is_pasted": True, "has_ha_guests": False, "may_be_off": True, "has_overlap": True}
    parsed = tuple(Disruption(*disruption) for disruption in disruptions)
    return Story(0, events=("fixed",), disruptions=parsed, **defaults | choices)
