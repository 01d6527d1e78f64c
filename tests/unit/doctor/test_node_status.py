"""Tests for the summary that `thirdvote status` prints on a cluster node.

`make_quorum_status()` takes each node's device flags as corosync-quorumtool prints them: alive (A
or NA), voting (V or NV) and master wins (NMW), or NR if no device is registered.
"""

from dataclasses import replace

import pytest

from tests.support.samples.doctor_facts import (
    CONF,
    DEVICE,
    LONE_NODE_QUORUM,
    make_node_facts,
    make_quorum_status,
)
from thirdvote.doctor.node_status import HAS_VOTE_TEXT, NodeRow, VoteStatus, build_status
from thirdvote.doctor.observations import SystemdUnit

NO_DEVICE_CONF = CONF[: CONF.index("  device {")] + "}\n"
THIRDVOTE_UNIT = SystemdUnit("thirdvote-node", is_active=True, is_enabled=True)
STOPPED_UNIT = SystemdUnit("corosync", is_active=False, is_enabled=True)
BOTH_VOTING = make_quorum_status("A,V,NMW", "A,V,NMW")


def node_status(**changes):
    """Return the status of node n1, which is healthy except for `changes`."""
    return build_status(make_node_facts(**changes))


def test_unknown_status_shows_the_error_of_the_tool():
    assert ("seen", "no CMAP") in node_status(quorum=None, quorum_problem="no CMAP").details


def test_healthy_cluster_has_its_vote():
    status = node_status()

    assert status.vote_status == VoteStatus.HEALTHY
    assert status.remedy == ()
    assert status.headline == "the cluster has its third vote"
    assert status.details[0] == (
        "votes",
        "3 of 3, 2 are needed, so the cluster survives the loss of one node or the arbitrator",
    )
    assert status.rows == (
        NodeRow(node=1, name="n1", is_this=True, votes=1, device=HAS_VOTE_TEXT),
        NodeRow(node=2, name="n2", is_this=False, votes=1, device=HAS_VOTE_TEXT),
    )
    assert status.details[1] == ("arbitrator", f"{DEVICE.qnetd_host}, connected")


@pytest.mark.parametrize(
    ("changes", "vote_status", "phrase"),
    [
        (
            {
                "quorum": replace(
                    BOTH_VOTING, expected_votes=5, total_votes=5, quorum=3, device_votes=3
                )
            },
            VoteStatus.HEALTHY,
            "3 are needed, so the cluster survives the loss of one node",
        ),
        (
            {"quorum": replace(make_quorum_status("A,V,NMW"), total_votes=2)},
            VoteStatus.HEALTHY,
            "the cluster runs without n2, with the arbitrator's vote",
        ),
        (
            {"quorum": make_quorum_status("A,V,NMW", "NA,NV,NMW")},
            VoteStatus.NOT_EVERYWHERE,
            "but n2 would have no quorum alone",
        ),
        ({"daemon": None}, VoteStatus.NOT_EVERYWHERE, "but n1 would have no quorum alone"),
        (
            {"daemon": None, "is_daemon_tool_missing": True, "units": (THIRDVOTE_UNIT,)},
            VoteStatus.HEALTHY,
            "the cluster has its third vote",
        ),
        (
            {"quorum": replace(BOTH_VOTING, total_votes=2, device_votes=0)},
            VoteStatus.NO_VOTE,
            "the cluster runs without its third vote",
        ),
        (
            {"quorum": replace(make_quorum_status("A,V,NMW", quorate=False), total_votes=1)},
            VoteStatus.NO_QUORUM,
            "no quorum here, 1 of 3, 2 are needed",
        ),
        (
            {"quorum": replace(make_quorum_status("A,V,NMW"), total_votes=2)},
            VoteStatus.HEALTHY,
            "the cluster survives no further loss on this side",
        ),
        (
            {"conf_text": NO_DEVICE_CONF, "quorum": replace(BOTH_VOTING, device_votes=None)},
            VoteStatus.NO_DEVICE,
            "the cluster has no arbitrator",
        ),
        (
            {
                "conf_text": NO_DEVICE_CONF,
                "quorum": replace(BOTH_VOTING, quorum=1, device_votes=None),
            },
            VoteStatus.NO_DEVICE,
            "1 is needed",
        ),
        (
            {"quorum": None, "quorum_hangs": True},
            VoteStatus.UNKNOWN,
            "corosync is running but does not answer",
        ),
        ({"quorum": None, "units": (STOPPED_UNIT,)}, VoteStatus.UNKNOWN, "corosync is not running"),
        ({"quorum": None}, VoteStatus.UNKNOWN, "corosync does not report its votes"),
    ],
    ids=[
        "device with three votes",
        "peer offline",
        "peer's daemon hangs",
        "local daemon stopped",
        "thirdvote node",
        "no device vote",
        "inquorate",
        "no vote to spare",
        "no device",
        "no device, quorum of one",
        "Corosync hangs",
        "Corosync stopped",
        "Corosync's tool fails",
    ],
)
def test_headline_and_votes_describe_each_state(changes, vote_status, phrase):
    status = node_status(**changes)

    vote_lines = [text for name, text in status.details if name == "votes"]
    summary = ", ".join([status.headline, *vote_lines])
    needs_remedy = vote_status not in (VoteStatus.HEALTHY, VoteStatus.NO_DEVICE)
    assert status.vote_status == vote_status
    assert phrase in summary
    assert bool(status.remedy) is needs_remedy


def test_wait_for_all_is_explained():
    """After a power cut, one of two nodes boots. It has enough votes, but no quorum."""
    status = node_status(
        quorum=replace(
            make_quorum_status("", quorate=False),
            expected_votes=2,
            total_votes=1,
            quorum=1,
            waits_for_all=True,
        )
    )

    assert "waits until it has seen all nodes" in dict(status.details)["why"]
    assert "cancel_wait_for_all" in status.remedy[-1]


def test_deliberately_lone_node_gets_no_remedy():
    status = node_status(quorum=LONE_NODE_QUORUM, daemon=None)
    assert "runs alone on purpose" in dict(status.details)["why"]
    assert status.remedy == ()


@pytest.mark.parametrize(
    ("flags", "device", "reason", "row_text"),
    [
        (
            "A,NV,NMW",
            {"state": "Connect failed", "is_casting": False},
            "is not connected to the arbitrator at",
            "does not have the",
        ),
        (
            "A,NV,NMW",
            {"is_casting": False},
            "the arbitrator refuses this side the vote",
            "does not have the",
        ),
        (
            "A,NV,NMW",
            {"is_casting": None},
            "the device waits for the arbitrator's decision",
            "does not have the",
        ),
        (
            "NA,NV,NMW",
            {"is_casting": True},
            "corosync no longer hears from the device",
            "does not answer",
        ),
        ("NR", {}, "corosync does not know it", "is not running"),
    ],
    ids=["disconnected", "denied", "waiting", "hung", "not registered"],
)
def test_missing_vote_is_explained(flags, device, reason, row_text):
    status = node_status(
        quorum=replace(make_quorum_status(flags, "A,V,NMW"), total_votes=2, device_votes=0),
        daemon=replace(DEVICE, **device),
    )
    details = dict(status.details)

    assert status.vote_status == VoteStatus.NO_VOTE
    assert reason in details["why"]
    assert row_text in status.rows[0].device
    assert "in pvecm status" in details


def test_stopped_daemon_is_shown_with_its_log():
    without_vote = replace(make_quorum_status("NR", "A,V,NMW"), total_votes=2, device_votes=0)
    status = node_status(
        quorum=without_vote, daemon=None, daemon_log="invalid option", units=(THIRDVOTE_UNIT,)
    )

    assert "thirdvote-node is not running" in dict(status.details)["why"]
    assert ("its log", "invalid option") in status.details
    assert status.remedy[0] == "systemctl enable --now thirdvote-node"
