"""Tests for the outage calculation of `bench.pauses`."""

import pytest

from bench.pauses import time_without_quorum
from tests.e2e.lab.watch import Change, State

pytestmark = pytest.mark.slow

QUORATE = State(quorate=True)
INQUORATE = State()

SURVIVOR = 1
OTHER_NODE = 2


def test_outage_counts_only_the_survivor():
    changes = [Change(10.0, SURVIVOR, QUORATE), Change(10.0, OTHER_NODE, INQUORATE)]
    assert time_without_quorum(changes, end=15.0) == 0.0


def test_outages_add_up_until_the_end():
    changes = [
        Change(10.0, SURVIVOR, QUORATE),
        Change(12.0, SURVIVOR, INQUORATE),
        Change(12.5, SURVIVOR, QUORATE),
        Change(14.0, SURVIVOR, INQUORATE),
    ]
    assert time_without_quorum(changes, end=15.0) == 0.5 + 1.0
