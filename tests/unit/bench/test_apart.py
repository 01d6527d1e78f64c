"""Tests for `bench.apart`."""

import pytest

from bench import apart
from bench.apart import Restart, time_without_quorum
from tests.e2e.lab.watch import Change, State

pytestmark = pytest.mark.slow

QUORATE = State(quorate=True)
INQUORATE = State()


# Each change has a time, a node ID and the node's new state.
START = [Change(10.0, 1, QUORATE), Change(10.0, 2, INQUORATE)]


def test_one_quorate_node_is_no_outage():
    assert time_without_quorum(START, end=15.0) == 0.0


def test_outage_is_the_time_with_no_quorate_node():
    changes = [*START, Change(12.0, 1, INQUORATE), Change(13.5, 2, QUORATE)]
    assert time_without_quorum(changes, end=15.0) == 1.5


def test_ongoing_outage_lasts_until_the_end():
    changes = [*START, Change(12.0, 1, INQUORATE)]
    assert time_without_quorum(changes, end=15.0) == 3.0


@pytest.mark.parametrize(("mover", "status"), [("stock", 0), ("safe", 1)])
def test_run_fails_only_if_thirdvote_moves_the_vote(mover, status, monkeypatch):
    def measure(server, *_):
        """Only one of three restarts moves the vote."""
        return [Restart(False, 1.0), Restart(server == mover, 1.0), Restart(False, 1.0)]

    monkeypatch.setattr(apart, "get_nodes_skip_reason", lambda: None)
    monkeypatch.setattr(apart, "measure", measure)
    monkeypatch.setattr("sys.argv", ["apart", "--at-once", "1"])

    assert apart.main() == status
