"""Tests for the Python names that the manual shows and `surface.json` does not list.

The code is a copy, so that a rename fails here even if it also updates the manual.
"""

import socket

import pytest

from thirdvote.client import Client
from thirdvote.errors import UserError
from thirdvote.sim.faults import run
from thirdvote.sim.invariants import Invariant
from thirdvote.sim.schedule import KillDaemon, Schedule, Setup, Split


def test_simulator_example_runs():
    outcome = run(
        Schedule(
            seed=5,
            setup=Setup(),
            faults=(Split(at=9.0, sides=((1,), (2,))), KillDaemon(at=16.0, node=1)),
            until=40.0,
        )
    )

    assert outcome.failure is None
    assert outcome.lost_quorum(1)[0] > 9.0
    assert outcome.went_on_without(2, lost=1) > 16.0


def test_wait_invariant_exists():
    assert "wait" in list(Invariant)


def test_failed_request_raises_user_error_with_hint():
    # A socket that is bound but does not listen refuses connections.
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        _, port = reserved.getsockname()
        with pytest.raises(UserError) as caught:
            Client(f"http://127.0.0.1:{port}", token="token").status()

    assert str(caught.value)
    assert caught.value.hint
