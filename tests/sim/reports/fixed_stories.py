"""Stories that are too rare or too long to be drawn at random."""

from tests.sim.reports.stories import ClockStep, Kind, write_story
from thirdvote.sim.schedule import ARBITRATOR

# Longer than events are kept. Only the wall clock jumps, because playing months would take hours.
MONTHS_S = 120 * 86_400


def _repeat(kind, host, duration_s):
    """Return a disruption eight times, five minutes apart."""
    return [(kind, host, at, at + duration_s) for at in range(300, 2_700, 300)]


FIXED_STORIES = {
    # pve1 had quorum last, so pve2 waits for it from second 300 on.
    "stale node is shut down": write_story(
        (Kind.SHUTDOWN, 2, 90, 300),
        (Kind.SHUTDOWN, 1, 200, 4_800),
        (Kind.SHUTDOWN, 2, 3_900, 4_860),
    ),
    "stale node loses the arbitrator": write_story(
        (Kind.SHUTDOWN, 2, 90, 300),
        (Kind.SHUTDOWN, 1, 200, 4_000),
        (Kind.STOP, ARBITRATOR, 360, 3_940),
        (Kind.SHUTDOWN, 2, 380, 4_060),
    ),
    "brief return": write_story((Kind.POWER_CUT, 1, 90, 200), (Kind.POWER_CUT, 2, 210, 400)),
    "unguarded brief return": write_story(
        (Kind.POWER_CUT, 1, 90, 200), (Kind.POWER_CUT, 2, 210, 400), is_pasted=False
    ),
    "failover after quiet months": write_story(
        (Kind.POWER_CUT, 2, 300, 450),
        clock_step=ClockStep(100, MONTHS_S),
        extra_looks=range(280, 281),
    ),
    "node is off for months": write_story(
        (Kind.SHUTDOWN, 2, 90, 700),
        (Kind.POWER_CUT, 1, 400, 600),
        clock_step=ClockStep(250, MONTHS_S),
    ),
    "clock steps back": write_story(
        (Kind.POWER_CUT, 2, 90, 210),
        (Kind.POWER_CUT, 1, 400, 580),
        clock_step=ClockStep(300, -3_600),
    ),
    "failover": write_story((Kind.POWER_CUT, 2, 90, 200), extra_looks=range(90, 115)),
    "untuned failover": write_story(
        (Kind.POWER_CUT, 2, 90, 200), is_pasted=False, extra_looks=range(90, 150, 2)
    ),
    "arbitrator reboots at night": write_story(
        (Kind.SHUTDOWN, 2, 90, 500), (Kind.SHUTDOWN, ARBITRATOR, 200, 350)
    ),
    "arbitrator fails at night": write_story(
        (Kind.SHUTDOWN, 2, 90, 500), (Kind.POWER_CUT, ARBITRATOR, 200, 350)
    ),
    "fence": write_story((Kind.SPLIT, 1, 90, 700), has_ha_guests=True),
    "two fences": write_story(
        (Kind.SPLIT, 1, 98, 873),
        (Kind.SPLIT, 2, 1_125, 1_293),
        has_ha_guests=True,
        is_pasted=False,
        may_be_off=False,
    ),
    "slow fence": write_story(
        (Kind.SPLIT, 1, 90, 700), (Kind.POWER_CUT, 2, 160, 420), has_ha_guests=True
    ),
    "split ends during the fence": write_story((Kind.SPLIT, 1, 90, 180), has_ha_guests=True),
    "fenced node stays off": write_story((Kind.SPLIT, 1, 90, 300), (Kind.POWER_CUT, 2, 160, 900)),
    "winner of a split fails": write_story((Kind.SPLIT, 1, 90, 700), (Kind.POWER_CUT, 1, 200, 400)),
    "stale node starts first": write_story(
        (Kind.SHUTDOWN, 2, 90, 700), (Kind.SHUTDOWN, 1, 200, 820), is_pasted=False
    ),
    "arbitrator stops after a failover": write_story(
        (Kind.POWER_CUT, 2, 90, 600), (Kind.STOP, ARBITRATOR, 200, 280)
    ),
    # After a reboot of pve1, the nodes have no contact for four minutes. pve2 keeps reconnecting.
    "bad cable": write_story(
        (Kind.SHUTDOWN, 1, 90, 150),
        (Kind.SPLIT, 1, 400, 640),
        (Kind.UNPLUG, 2, 400, 425),
        *((Kind.UNPLUG, 2, at, at + 15) for at in range(432, 620, 22)),
        extra_looks=range(425, 480, 3),
        may_be_off=False,
    ),
    "quick crash": write_story((Kind.POWER_CUT, 2, 90, 125)),
    "quick crashes": write_story(*_repeat(Kind.POWER_CUT, 2, 30)),
    "crashes": write_story(*_repeat(Kind.POWER_CUT, 2, 100)),
    "crashes at night": write_story(
        (Kind.SHUTDOWN, 2, 90, 2_700), *_repeat(Kind.POWER_CUT, 1, 100)
    ),
    "reboots": write_story(*_repeat(Kind.SHUTDOWN, 2, 150), may_be_off=False, is_pasted=False),
    "arbitrator is cut off": write_story((Kind.UNPLUG, ARBITRATOR, 90, 600)),
    "arbitrator is cut off at night": write_story(
        (Kind.SHUTDOWN, 2, 90, 1_000), (Kind.UNPLUG, ARBITRATOR, 200, 600)
    ),
    "both nodes fail": write_story((Kind.POWER_CUT, 1, 90, 600), (Kind.POWER_CUT, 2, 90, 600)),
    "nodes boot one after the other": write_story(
        (Kind.POWER_CUT, 1, 90, 250), (Kind.POWER_CUT, 2, 90, 285)
    ),
    "network blips": write_story(*_repeat(Kind.UNPLUG, ARBITRATOR, 100), is_pasted=False),
    "restarts": write_story(*_repeat(Kind.STOP, ARBITRATOR, 5), is_pasted=False),
    "restarts at night": write_story(
        (Kind.SHUTDOWN, 2, 90, 2_700), *_repeat(Kind.STOP, ARBITRATOR, 4)
    ),
    "daemon stays stopped": write_story((Kind.STOP, 2, 90, 1_200)),
    "long holiday": write_story((Kind.SHUTDOWN, 2, 90, 4_160), (Kind.SHUTDOWN, 1, 200, 4_100)),
}
