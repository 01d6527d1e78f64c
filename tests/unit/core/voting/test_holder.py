"""Tests for the texts that explain a wait and the loss of a node."""

from math import inf

import pytest

from tests.support.fakes.world import format_plain_reason
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.voting.holder import (
    Blocker,
    HolderKind,
    LossKind,
    NodeLoss,
    explain_loss,
    explain_wait,
    latest_expiry,
)
from thirdvote.types import NodeId

SILENT = Reason(ReasonCode.SILENT, since=3.0)
HANGS = Reason(ReasonCode.HANGS, since=4.0)


def format_time(time):
    return f"{time:.0f} s"


def loss_text(kind, last_alive_at=8.0, holder_kind=HolderKind.GRANTED):
    """Describe a loss at 10 s. If `last_alive_at` is None, the loss was only assumed."""
    loss = NodeLoss(
        kind, at=10.0, answered_echo_at=9.0, last_echo_at=9.0, last_alive_at=last_alive_at
    )
    return format_plain_reason(explain_loss(loss, holder_kind), format_time)


def wait_text(blockers):
    return format_plain_reason(explain_wait(blockers), format_time)


def test_slowest_node_is_named_first():
    blockers = [Blocker(NodeId(1), SILENT, until=9.0), Blocker(NodeId(2), HANGS, until=30.0)]
    expected = (
        "until 30 s for node 2 (also for node 1), which may still report quorum: its "
        "daemon has not answered since 4 s (a hang or a network fault)"
    )
    assert wait_text(blockers) == expected


def test_returning_node_is_not_described_as_quorate():
    returns = Blocker(NodeId(1), Reason(ReasonCode.RETURNS, since=3.0), until=5.0)
    assert wait_text([returns]).startswith(
        "until 5 s for node 1, which had the vote, and gave up the connection at 3 s"
    )


def test_wait_without_deadline_is_longest():
    blockers = [
        Blocker(NodeId(1), SILENT, until=9.0),
        Blocker(NodeId(2), Reason(ReasonCode.NACK_UNCONFIRMED), until=None),
    ]

    assert wait_text(blockers).startswith("for node 2 (also for node 1), ")
    assert latest_expiry(blockers) == inf
    assert latest_expiry(blockers[:1]) == 9.0


@pytest.mark.parametrize("kind", LossKind)
def test_each_loss_kind_has_distinct_text_with_time(kind):
    text = loss_text(kind)
    assert "10 s" in text
    assert [loss_text(other) for other in LossKind].count(text) == 1


def test_dropped_node_is_described_as_silent():
    assert "silent since 8 s" in loss_text(LossKind.DROPPED)
    assert "since the arbitrator started at 10 s" in loss_text(LossKind.DROPPED, last_alive_at=None)


def test_presumed_holder_that_never_connected_has_own_text():
    assumed = loss_text(LossKind.GAVE_UP, last_alive_at=None, holder_kind=HolderKind.PRESUMED)
    observed = loss_text(LossKind.GAVE_UP, holder_kind=HolderKind.PRESUMED)

    assert "may have lost contact with the other nodes just before 10 s" in assumed
    assert observed == loss_text(LossKind.GAVE_UP)
