"""Splits of clusters with HA guests in which both halves still reach the arbitrator.

The simulator has no random packet loss. A link that becomes slow stands in for it.
"""

from dataclasses import replace
from typing import NamedTuple

from tests.support.ha_model import PASTED_SETUP, PVECM_SETUP
from thirdvote.sim.schedule import (
    PowerCut,
    PowerOn,
    Schedule,
    SlowLink,
    Split,
    StopArbitrator,
)
from thirdvote.types import TieBreakerMode

SPLIT = Split(30.0, ((1,), (2,)))


class Tie(NamedTuple):
    winners: set[int]
    schedule: Schedule


def _tie(winners, setup, *faults):
    return Tie(winners, Schedule(seed=0, setup=setup, faults=faults, until=70.0))


def _bad_link(node):
    return SlowLink(29.0, node, 0.1, 0.1)


def _long_path(node):
    return SlowLink(0.0, node, 0.02, 0.02)


TIES = {
    "good links": _tie({1}, PASTED_SETUP, SPLIT),
    "tie-breaker has a long path": _tie({1}, PVECM_SETUP, _long_path(1), SPLIT),
    "other node has a bad link": _tie({1}, PVECM_SETUP, _bad_link(2), SPLIT),
    "arbitrator has a bad link": _tie({1}, PASTED_SETUP, _bad_link(1), _bad_link(2), SPLIT),
    "tie-breaker has a bad link": _tie({2}, PASTED_SETUP, _bad_link(1), SPLIT),
    "bad link dies": _tie({2}, PVECM_SETUP, _bad_link(1), SPLIT, Split(45.0, ((1,), (0, 2)))),
    "bad link against a long path": _tie({2}, PVECM_SETUP, _long_path(2), _bad_link(1), SPLIT),
    "bad link at the highest node": _tie(
        {1}, replace(PVECM_SETUP, tie_breaker=TieBreakerMode.HIGHEST), _bad_link(2), SPLIT
    ),
    "bad link behind a proxy": _tie(
        {2}, replace(PASTED_SETUP, through_proxy=True), _bad_link(1), SPLIT
    ),
    "bad link with leases": _tie(
        {2}, replace(PVECM_SETUP, thirdvote_nodes=(1, 2)), _bad_link(1), SPLIT
    ),
    "bad link in a half of four nodes": _tie(
        {3, 4}, replace(PASTED_SETUP, nodes=4), _bad_link(2), Split(30.0, ((1, 2), (3, 4)))
    ),
    "bad link in one half, and a stall in the other": _tie(
        {1, 2},
        replace(PVECM_SETUP, nodes=4),
        _bad_link(2),
        SlowLink(29.0, 3, 0.15, 0.15),
        Split(30.0, ((1, 2), (3, 4))),
    ),
    "tie-breaker has had an outage": _tie(
        {2}, PASTED_SETUP, Split(29.0, ((1,), (0, 2))), replace(SPLIT, at=33.0)
    ),
    "leader changes before the split": _tie(
        {1}, replace(PASTED_SETUP, arbitrators=2), SPLIT, StopArbitrator(31.0, restart_s=5.0)
    ),
    "nodes boot together without contact": _tie(
        {1},
        PVECM_SETUP,
        PowerCut(29.0, 1),
        PowerCut(29.0, 2),
        SPLIT,
        PowerOn(32.0, 1),
        PowerOn(32.0, 2),
    ),
}
