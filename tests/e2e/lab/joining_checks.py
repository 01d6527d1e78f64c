"""Checks a `JoiningLab` after its quorum device was added or removed."""

import json


def assert_votes(lab, device):
    """Check that each node is quorate, and counts all nodes' votes plus `device` votes."""
    all_votes = len(lab.nodes) + device
    for node in lab.nodes:
        quorum = node.quorum
        assert quorum.quorate
        assert quorum.total_votes == all_votes
        assert quorum.expected_votes == all_votes
        assert quorum.device_votes == (device or None)


def assert_removal_recorded(lab):
    """Check that the arbitrator was notified of the cluster's removal."""
    events = json.loads(lab.arbitrator.thirdvote("history", "--json"))
    # Skip the later event for rereading the revoked certificates, which names no cluster.
    last_event = [event for event in events if "cluster" in event][-1]
    assert last_event["event"] == "removed", last_event
    assert last_event["cluster"] == "office", last_event

    assert json.loads(lab.arbitrator.thirdvote("status", "--json"))["away"] == []
    assert "office" not in lab.arbitrator.thirdvote("clusters")
    *_, previous_line, last_line = lab.arbitrator.thirdvote("history", "office").splitlines()
    assert last_line.endswith("it was disconnected on purpose")
    assert "released" not in previous_line
    assert " lost " not in previous_line
