"""Tests that replay 23 multi-node scenarios recorded from the stock server.

With ffsplit, our replies are identical except when a node leaves. We stop counting that node
(S14), so the vote moves at once, whereas the stock server moves it on the next message.

With lms and 2nodelms, we reply sooner than the stock server, which evaluates node lists one
message late, never notifies losers, and applies the tie-breaker only partly (S16 to S22 in
docs/differences.md). These tests therefore compare each node's effective vote after every step.
`VOTE_DIFFERENCES` lists the steps in which even those differ.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.support.fakes.world import VotingWorld, parse_messages
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.voting.interface import ConnectionEnd, Disconnected, Received
from thirdvote.types import Vote

# Each step has a description ("do"), the clients' actions ("send") and the replies ("then").
SCENARIO_FILE = Path(__file__).parent / "scenarios.json"
SCENARIOS: list[dict[str, Any]] = json.loads(SCENARIO_FILE.read_text())["scenarios"]

# 1 is the protocol's code for ffsplit.
FFSPLIT_SCENARIOS = [scenario for scenario in SCENARIOS if scenario["algorithm"] == 1]
LMS_SCENARIOS = [scenario for scenario in SCENARIOS if scenario["algorithm"] != 1]

# The ffsplit scenario and step in which we differ, and the votes that we send in that step.
NODE_LEAVES_STEP = (
    "ffsplit: four nodes 2:2, tie-breaker lowest",
    "node 2 closes (it is still counted during this evaluation)",
)
VOTES_AFTER_NODE_LEAVES = {"1": Vote.NACK, "3": Vote.ACK, "4": Vote.ACK}

FOUR_NODE_LMS = "lms: four nodes 2:2, tie-breaker node id 1 (stock server: only node 1 gets ACK)"
TWO_NODE_LMS = "lms: two nodes, split, tie-breaker lowest, heal"
TWO_NODE_2NODELMS = "2nodelms: split, tie-breaker lowest; loser is not told when the winner goes"
LMS_NEW_NODE = "lms: newcomer while another partition is active"

# Our votes where they differ from the stock server's, by scenario and step.
VOTE_DIFFERENCES: dict[tuple[str, str], dict[str, Vote]] = {
    # The tie-breaker node's entire partition gets the vote (S16).
    (FOUR_NODE_LMS, "all report"): {"2": Vote.ACK},
    (FOUR_NODE_LMS, "quorum lists"): {"2": Vote.ACK},
    # The loser gets the vote when the winner disconnects (S19).
    (TWO_NODE_LMS, "winner closes: nobody is told"): {"2": Vote.ACK},
    (TWO_NODE_2NODELMS, "node 1 closes"): {"2": Vote.ACK},
    (TWO_NODE_2NODELMS, "node 2 asks for a vote"): {"2": Vote.ACK},
    # So does a new node that was denied the vote (S22).
    (LMS_NEW_NODE, "node 1 closes"): {"2": Vote.ACK},
}


class Replay:
    """Feeds the recorded steps of a scenario to a voting state machine."""

    def __init__(self):
        self.world = VotingWorld()
        self.connections: dict[int, int] = {}

    def step(self, step):
        """Play one step, and return the messages that each client received."""
        for client in self.world.clients.values():
            client.auto_reply = step.get("auto_reply", True)
        for action in step["send"]:
            client_id = action["client"]
            if action.get("connect"):
                client = self.world.connect()
                client.auto_reply = step.get("auto_reply", True)
                self.connections[client_id] = client.connection
            elif action.get("close"):
                connection = self.connections[client_id]
                reason = Reason(ReasonCode.END_OF_STREAM)
                self.world.step(Disconnected(connection, ConnectionEnd.GOODBYE, reason))
            else:
                self.world.step(Received(self.connections[client_id], bytes.fromhex(action["hex"])))
        received = {
            str(client_id): self.world.clients[connection].drain()
            for client_id, connection in self.connections.items()
        }
        return {client_id: messages for client_id, messages in received.items() if messages}


def stock_replies(step):
    """Return the messages that each client received from the stock server in this step."""
    return {
        client_id: [
            message for reply in replies for message in parse_messages(bytes.fromhex(reply["hex"]))
        ]
        for client_id, replies in step["then"].items()
        if replies
    }


@pytest.mark.parametrize("scenario", FFSPLIT_SCENARIOS, ids=lambda scenario: scenario["name"])
def test_ffsplit_replies_match_stock_server(scenario):
    replay = Replay()
    for step in scenario["steps"]:
        received = replay.step(step)
        if (scenario["name"], step["do"]) == NODE_LEAVES_STEP:
            votes: dict[str, Vote] = {}
            _update_votes(votes, received)
            assert votes == VOTES_AFTER_NODE_LEAVES
        else:
            assert received == stock_replies(step), step["do"]


@pytest.mark.parametrize("scenario", LMS_SCENARIOS, ids=lambda scenario: scenario["name"])
def test_lms_and_2nodelms_votes_match_stock_server(scenario):
    replay = Replay()
    our_votes: dict[str, Vote] = {}
    stock_votes: dict[str, Vote] = {}
    for step in scenario["steps"]:
        _update_votes(our_votes, replay.step(step))
        _update_votes(stock_votes, stock_replies(step))
        differences = VOTE_DIFFERENCES.get((scenario["name"], step["do"]), {})
        assert our_votes == stock_votes | differences, step["do"]


def test_listed_differences_refer_to_existing_steps():
    steps = {
        (scenario["name"], step["do"]) for scenario in LMS_SCENARIOS for step in scenario["steps"]
    }
    assert VOTE_DIFFERENCES.keys() <= steps


def _update_votes(votes, received):
    """Update `votes` with the latest vote that each client received."""
    for client_id, messages in received.items():
        for message in messages:
            vote = getattr(message, "vote", None)
            if vote is not None and vote is not Vote.NO_CHANGE:
                votes[client_id] = vote
