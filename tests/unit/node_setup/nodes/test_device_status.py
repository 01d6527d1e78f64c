"""Tests for the wait for the device's vote, and for the explanation if it does not come."""

import pytest

from tests.support.samples.quorumtool_output import MEMBERS_WITH_DEVICE, QUORUM_HEADER
from thirdvote.errors import UserError
from thirdvote.node_setup.execution.host import CommandResult, Systemd
from thirdvote.node_setup.execution.steps import InterruptFlag
from thirdvote.node_setup.nodes.device_status import wait_for_vote

DEVICE_WITHOUT_VOTE = MEMBERS_WITH_DEVICE.replace("A,V,NMW n2", "A,NV,NMW n2")


class FakeNode:
    """A node on which only Corosync's two status tools work. `state=None` means no daemon."""

    def __init__(self, name, members=MEMBERS_WITH_DEVICE, state="Connected"):
        self.name = name
        self._outputs = {"corosync-quorumtool": QUORUM_HEADER + members}
        if state is not None:
            self._outputs["corosync-qdevice-tool"] = f"Model:\t\t\tNet\nState:\t\t\t{state}\n"

    def run(self, program, *arguments, **options):
        if program not in self._outputs:
            return CommandResult(1, b"", "no socket")
        return CommandResult(0, self._outputs[program].encode(), "")


def check_vote(hosts, votes):
    wait_for_vote(hosts, votes, Systemd(print), InterruptFlag(), timeout_s=0.0)


def test_device_must_have_the_expected_number_of_votes():
    hosts = [FakeNode("n1"), FakeNode("n2")]
    check_vote(hosts, votes=1)
    check_vote(hosts, votes=None)
    with pytest.raises(UserError, match="n1 does not count the device's vote"):
        check_vote(hosts, votes=2)


@pytest.mark.parametrize(
    ("state", "hint"),
    [
        (None, "corosync-qdevice-tool fails on n2: no socket. Check that corosync-qdevice is"),
        ("Connect failed", "the device on n2 reports 'Connect failed': see the arbitrator's log"),
        ("Connected", "the device on n2 is connected: `thirdvote clusters`"),
    ],
    ids=["stopped", "disconnected", "denied"],
)
def test_hint_fits_the_state_of_the_daemon(state, hint):
    hosts = [FakeNode("n1"), FakeNode("n2", DEVICE_WITHOUT_VOTE, state)]

    with pytest.raises(UserError, match="n2 does not count the device's vote") as raised:
        check_vote(hosts, votes=1)

    assert raised.value.hint.startswith(hint)
