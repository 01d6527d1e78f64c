"""Play a scenario against a server, and record what each node receives after each action.

VOTE_INFOs are answered before the next action, one at a time and in slot order, so that two servers
that send the same messages also receive the same replies.
"""

from __future__ import annotations

from collections import defaultdict, deque
from dataclasses import replace

from tests.stress.lockstep.scenario import (
    Connect,
    Disconnect,
    ReplyToVoteInfo,
    SendMessage,
    Withhold,
)
from thirdvote.core.protocol.codec import decode, encode
from thirdvote.core.protocol.messages import MessageType, Preinit, VoteInfo, VoteInfoReply
from thirdvote.types import ClusterName, Vote

# The messages that each slot received after one action.
MessagesBySlot = dict[int, list[bytes]]


class Player:
    """Acts as the nodes of one cluster. `wait_s` is the time to allow for server timers."""

    def __init__(self, server, name, wait_s=0.0):
        self._server = server
        self._name = ClusterName(name)
        self._wait_s = wait_s
        self._connected: set[int] = set()
        self._withheld: set[int] = set()
        self._unanswered: dict[int, deque[int]] = defaultdict(deque)
        # The last vote of each connected node, ignoring NO_CHANGE.
        self.votes: dict[int, Vote] = {}

    def play(self, action):
        """Perform an action and return the messages that it caused."""
        received: MessagesBySlot = defaultdict(list)
        if self._perform(action):
            self._collect(received)
            while self._reply_to_next():
                self._collect(received)
        return dict(received)

    def collect_late(self, received):
        """Wait once more for a slow server, and add its messages to `received`."""
        self._server.settle(self._wait_s)
        self._record(received)

    def _perform(self, action):
        """Perform an action, or return False if it is impossible in the current state."""
        slot = action.slot
        match action:
            case Connect() if slot not in self._connected:
                self._connected.add(slot)
                self._server.connect(slot)
            case Disconnect() if slot in self._connected:
                self._forget(slot)
                self._server.close(slot)
            case SendMessage(_, message) if slot in self._connected:
                if isinstance(message, Preinit):
                    message = replace(message, cluster_name=self._name)
                self._server.send(slot, encode(message))
            case Withhold(_, True):
                self._withheld.add(slot)
            case Withhold(_, False):
                self._withheld.discard(slot)
            case ReplyToVoteInfo() if self._unanswered[slot]:
                self._server.send(slot, encode(VoteInfoReply(self._unanswered[slot].popleft())))
            case _:
                return False
        return True

    def _forget(self, slot):
        self._connected.discard(slot)
        self._withheld.discard(slot)
        self._unanswered[slot].clear()
        self.votes.pop(slot, None)

    def _collect(self, received):
        """Collect messages, waiting for the server's timers only if a node is in WAIT_FOR_REPLY."""
        self._server.settle()
        self._record(received)
        if self._wait_s and Vote.WAIT_FOR_REPLY in self.votes.values():
            self._server.settle(self._wait_s)
            self._record(received)

    def _record(self, received):
        for slot, messages in self._server.drain().items():
            received[slot] += messages
            for message in map(decode_message, messages):
                vote = getattr(message, "vote", None)
                if vote is not None and vote is not Vote.NO_CHANGE:
                    self.votes[slot] = vote
                if isinstance(message, VoteInfo):
                    assert message.sequence_number is not None
                    self._unanswered[slot].append(message.sequence_number)

    def _reply_to_next(self):
        for slot in sorted(self._connected - self._withheld):
            if self._unanswered[slot]:
                self._server.send(slot, encode(VoteInfoReply(self._unanswered[slot].popleft())))
                return True
        return False


def play_all(scenario, server, name, wait_s=0.0):
    """Play a whole scenario and return the messages after each action."""
    player = Player(server, name, wait_s)
    return [player.play(action) for action in scenario.actions]


def decode_message(data):
    """Decode one complete message."""
    return decode(MessageType(int.from_bytes(data[:2], "big")), data[6:])
