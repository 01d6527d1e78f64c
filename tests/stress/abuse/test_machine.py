"""Well-behaved clusters retain their votes during faults on the arbitrator's host.

`python -m tests.stress.abuse` runs the same faults at full size.
"""

import shutil
from functools import partial

import pytest

from tests.stress.abuse import local, machine
from tests.stress.abuse.machine import (
    JUMPS_S,
    FaultInjector,
    with_dashboard,
    with_fault_injection,
    with_unread_log,
)
from tests.support.rights import CAN_MOUNT
from tests.support.servers.arbitrator_process import arbitrator_process
from tests.support.waiting import poll_until
from thirdvote.core.protocol.messages import InitReply

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        shutil.which("cc") is None,
        reason="needs a C compiler, to build the fault injector",
    ),
]

SECONDS = 0.5


def faults_for(setup):
    """Return the faults that need this setup, by name."""
    return {
        name: fault
        for name, (required_setup, fault) in machine.FAULTS.items()
        if required_setup is setup
    }


HOST_FAULTS = faults_for(with_fault_injection)


@pytest.fixture(scope="module")
def harness(tmp_path_factory):
    with with_fault_injection(tmp_path_factory.mktemp("arbitrator")) as running:
        yield running


@pytest.mark.parametrize("name", [*HOST_FAULTS, *local.FAULTS])
def test_bystanders_survive_host_fault(harness, name):
    if name == "a disk that is full" and not CAN_MOUNT:
        pytest.skip("needs root with the right to mount")
    fault = HOST_FAULTS.get(name) or local.FAULTS[name]
    result = harness.run_trial(name, partial(fault, harness, SECONDS))
    print(result.row())
    result.check()


@pytest.mark.parametrize("setup", [with_dashboard, with_unread_log])
def test_bystanders_survive_dashboard_and_log_faults(tmp_path, setup):
    with setup(tmp_path) as harness:
        for name, fault in faults_for(setup).items():
            result = harness.run_trial(name, partial(fault, harness, SECONDS))
            print(result.row())
            result.check()


def test_nodes_are_served_while_clock_is_unset(tmp_path):
    """After a power cut, nodes are served at once, and a warning lasts until the clock is set."""
    injector = FaultInjector(tmp_path)
    prefix = injector.prepare()
    with arbitrator_process(tmp_path, prefix=prefix) as arbitrator:
        context = arbitrator.client_context("web")

    # The largest jump backwards puts the clock in the 1970s.
    injector.inject(clock_s=min(JUMPS_S))
    with arbitrator_process(tmp_path, prefix=prefix) as arbitrator:
        arbitrator.wait_for_log(
            "warning certificate:", "is valid from", "the clock of this host says 197"
        )
        with arbitrator.node() as node:
            reply = node.join(b"web", 1, context)
        assert isinstance(reply, InitReply)
        assert arbitrator.status()["certificates"]["warnings"]

        # Without arguments, this ends the fault.
        injector.inject()
        poll_until(lambda: not arbitrator.status()["certificates"]["warnings"], "the warning ends")
