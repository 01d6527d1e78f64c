"""The stress tests notice a lost vote, whenever it happens."""

import signal

import pytest

from tests.stress.abuse.harness import ECHOES, running_harness

pytestmark = pytest.mark.slow


def test_arbitrator_that_stops_responding_fails_the_trial(tmp_path):
    with running_harness(tmp_path) as harness:

        def stall_until_nodes_give_up():
            harness.arbitrator.kill(signal.SIGSTOP)
            try:
                harness.collect(ECHOES)
            finally:
                harness.arbitrator.kill(signal.SIGCONT)

        result = harness.run_trial("a long stall", stall_until_nodes_give_up)

    assert "kept" not in result.row()
    with pytest.raises(AssertionError, match="halved-1 node 1 lost the arbitrator"):
        result.check()
