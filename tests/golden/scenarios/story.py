"""Play voting stories, which show what nodes report and which votes they receive.

A story is a text file. Lines that start with # are comments. Indented lines are the expected
result of the line above: the votes that the nodes receive, in order, each with its reason as
`thirdvote clusters` shows it. A vote is not repeated if it and its reason are unchanged.
All other lines are input. The first one declares the cluster, and may end in ", handover safe"
or ", handover fast":

    cluster ffsplit of nodes 1 2, tie-breaker lowest, keep-active-partition

The others are:

    nodes 1 2 start together in ring 1.a   all join, then each reports this ring with all of them
    node 1 joins                           and sends its configuration; "in ring 1.0" may follow
    node 1 reports ring 1.e with 1         a membership; ", heuristics pass" or "fail" may follow
    node 1 has configuration 1 2 3         a changed configuration; ", version 6" may follow
    node 1 has heuristics pass             the result changes, but the ring does not
    node 1 switches keep-active-partition off     or "on"; applies from the next decision
    node 1 asks for its vote
    node 1 reports quorum                  or "no quorum": the node list that follows each decision
    node 1 holds back its answers          it stops replying to VOTE_INFO
    node 1 answers                         it sends the pending reply, and later ones at once
    node 1 leaves                          its daemon shuts down cleanly
    node 1 is killed                       its daemon is killed
    node 1 falls silent                    neither its daemon nor its kernel sends anything more
    4.5 s pass                             nodes that are not silent send echoes; time starts at 0
    the arbitrator restarts                the ledger survives; every node must join again
    the operator releases node 1
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from tests.support.fakes.world import (
    SAFE_SETTINGS,
    STOCK_SETTINGS,
    FakeClient,
    VotingWorld,
    format_plain_reason,
    parse_messages,
    ring,
)
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.errors import ReplyCode
from thirdvote.core.protocol.messages import ServerError, VoteInfo, VoteInfoReply
from thirdvote.core.voting.interface import (
    ConnectionEnd,
    Received,
    RecoveredState,
    ReleaseNodes,
    Send,
)
from thirdvote.types import (
    Algorithm,
    ClusterName,
    Handover,
    Heuristics,
    NodeId,
    TieBreaker,
    TieBreakerMode,
    Vote,
)

STORY_DIR = Path(__file__).parent

# The name of the cluster in every story.
CLUSTER_NAME = b"story"

ALGORITHMS = {
    "test": Algorithm.TEST,
    "ffsplit": Algorithm.FFSPLIT,
    "2nodelms": Algorithm.TWO_NODE_LMS,
    "lms": Algorithm.LMS,
}

VOTE_LABELS = {
    Vote.ACK: "vote",
    Vote.NACK: "no vote",
    Vote.WAIT_FOR_REPLY: "waits",
    Vote.ASK_LATER: "no vote yet",
    None: "no vote yet",
}


class StoryError(Exception):
    """A story contains an unknown line."""


class RecordingWorld(VotingWorld):
    """A `VotingWorld` that records the recipients of messages, in order, and all error replies."""

    def __init__(self, settings, recovered_state=None, started_at=None):
        super().__init__(settings, recovered_state)
        # When the story started. This is carried over when the arbitrator restarts.
        self.started_at = self.now if started_at is None else started_at
        self.recipients: list[int] = []
        self.errors: list[tuple[int, ReplyCode]] = []
        # The sequence number of the latest VOTE_INFO, by connection.
        self.vote_info_numbers: dict[int, int] = {}

    def format_reason(self, reason):
        """Format a reason, with times in seconds since the story started."""
        return format_plain_reason(reason, lambda time: f"{time - self.started_at:.1f} s")

    def apply_effects(self, effects):
        for effect in effects:
            if isinstance(effect, Send):
                self.recipients.append(effect.connection)
                for message in parse_messages(effect.data):
                    self._record_message(effect.connection, message)
        super().apply_effects(effects)

    def _record_message(self, connection, message):
        if isinstance(message, ServerError) and message.error_code is not None:
            self.errors.append((connection, ReplyCode(message.error_code)))
        if isinstance(message, VoteInfo) and message.sequence_number is not None:
            self.vote_info_numbers[connection] = message.sequence_number


class StoryPlayer:
    """Plays one story, line by line, against a real voting state machine and fake nodes."""

    def __init__(self):
        self.settings = STOCK_SETTINGS
        self.world = RecordingWorld(STOCK_SETTINGS)
        self.clients: dict[int, FakeClient] = {}
        self.configured_nodes: tuple[int, ...] = ()
        self.algorithm = Algorithm.FFSPLIT
        self.tie_breaker = TieBreaker(TieBreakerMode.LOWEST)
        self.keep_active = False
        self.silent_nodes: set[int] = set()
        # The latest line of output for each connection, to suppress repetitions.
        self.last_output: dict[int, str] = {}

    def play(self, line):
        """Apply one input line, and return the resulting lines of output."""
        for pattern, action in ACTIONS:
            match = re.fullmatch(pattern, line)
            if match:
                self.world.recipients.clear()
                self.world.errors.clear()
                action(self, *match.groups())
                return list(self._describe_changes())
        raise StoryError(f"{line!r} is none of the lines that a story knows")

    def _describe_changes(self):
        """Yield a line for each error reply, and for each node whose vote or reason changed."""
        node_by_connection = {
            client.connection: node_id for node_id, client in self.clients.items()
        }
        for connection, code in self.world.errors:
            description = code.name.lower().replace("_", " ")
            yield f"node {node_by_connection[connection]}: error {code:d}, {description}"
        snapshot = self.world.state_machine.snapshot(
            ClusterName(CLUSTER_NAME), self.world.now, format_reason=self.world.format_reason
        )
        nodes = {node.connection: node for node in snapshot.nodes} if snapshot else {}
        # Nodes that received a message come first, in the order of sending.
        for connection in dict.fromkeys([*self.world.recipients, *nodes]):
            if connection in nodes:
                text = self._describe_vote(nodes[connection])
                if text != self.last_output.get(connection):
                    self.last_output[connection] = text
                    yield text

    def _describe_vote(self, node):
        client = self.clients[node.node]
        return f"node {node.node}: {VOTE_LABELS[client.effective_vote]}: {node.because}"

    def declare_cluster(
        self, algorithm, nodes, tie_breaker, tie_breaker_node, keep_active, handover
    ):
        if handover is not None:
            self.settings = replace(SAFE_SETTINGS, handover=Handover(handover))
            self.world = RecordingWorld(self.settings)
        self.algorithm = ALGORITHMS[algorithm]
        self.configured_nodes = parse_node_ids(nodes)
        if tie_breaker_node is not None:
            self.tie_breaker = TieBreaker(TieBreakerMode.NODE_ID, NodeId(int(tie_breaker_node)))
        elif tie_breaker is not None:
            self.tie_breaker = TieBreaker(TieBreakerMode[tie_breaker.upper()])
        self.keep_active = keep_active is not None

    def start_together(self, nodes, ring_name):
        for node_id in parse_node_ids(nodes):
            self.join(str(node_id), ring_name)
        for node_id in parse_node_ids(nodes):
            self.report_membership(str(node_id), ring_name, nodes, None)

    def join(self, node_id, ring_name):
        client = self.clients[int(node_id)] = self.world.connect(CLUSTER_NAME)
        client.preinit()
        client.init(
            int(node_id),
            self.algorithm,
            self.tie_breaker,
            ring_id=parse_ring_id(ring_name) if ring_name else None,
        )
        client.keep_active_partition(self.keep_active)
        # Proxmox VE always sets a configuration version.
        client.config(*self.configured_nodes, version=1)

    def report_membership(self, node_id, ring_name, nodes, heuristics):
        value = Heuristics[heuristics.upper()] if heuristics else None
        self.clients[int(node_id)].membership(
            parse_ring_id(ring_name), *parse_node_ids(nodes), heuristics=value
        )

    def change_configuration(self, node_id, nodes, version):
        self.clients[int(node_id)].config(
            *parse_node_ids(nodes), changed=True, version=int(version or 1)
        )

    def change_heuristics(self, node_id, value):
        self.clients[int(node_id)].heuristics(Heuristics[value.upper()])

    def switch_keep_active(self, node_id, value):
        self.clients[int(node_id)].keep_active_partition(value == "on")

    def request_vote(self, node_id):
        self.clients[int(node_id)].ask_for_vote()

    def report_quorum(self, node_id, negation):
        self.clients[int(node_id)].quorum(int(node_id), quorate=negation is None)

    def stop_replying(self, node_id):
        self.clients[int(node_id)].auto_reply = False

    def resume_replying(self, node_id):
        client = self.clients[int(node_id)]
        client.auto_reply = True
        sequence_number = self.world.vote_info_numbers[client.connection]
        self.world.step(Received(client.connection, encode(VoteInfoReply(sequence_number))))

    def leave(self, node_id, ending=ConnectionEnd.GOODBYE):
        client = self.clients.pop(int(node_id))
        self.last_output.pop(client.connection, None)
        client.leave(ending)

    def kill(self, node_id):
        self.leave(node_id, ConnectionEnd.CLOSED)

    def fall_silent(self, node_id):
        self.silent_nodes.add(int(node_id))
        self.clients[int(node_id)].auto_reply = False

    def pass_time(self, seconds):
        self.world.pass_time(
            float(seconds),
            *(
                client
                for node_id, client in self.clients.items()
                if node_id not in self.silent_nodes
            ),
        )
        for node_id, client in tuple(self.clients.items()):
            if client.closed is not None:
                del self.clients[node_id]

    def restart(self):
        records = {name: record for name, record in self.world.ledger.items() if record is not None}
        now = self.world.now
        started_at = self.world.started_at
        self.world = RecordingWorld(self.settings, RecoveredState(now, records), started_at)
        self.world.now = now
        self.clients.clear()
        self.last_output.clear()

    def release(self, node_id):
        self.world.step(ReleaseNodes(ClusterName(CLUSTER_NAME), frozenset({NodeId(int(node_id))})))


def parse_node_ids(text):
    """Parse node IDs that are separated by spaces."""
    return tuple(map(int, text.split()))


def parse_ring_id(text):
    """Parse a ring ID in Corosync's hexadecimal notation, such as "1.a"."""
    node_id, sequence = (int(part, 16) for part in text.split("."))
    return ring(node_id, sequence)


NODES = r"nodes? ([\d ]+)"
RING = r"([0-9a-f]+\.[0-9a-f]+)"
TIE_BREAKER = r"(?:, tie-breaker (?:(lowest|highest)|node (\d+)))?"

# The pattern of each input line, and the method that receives the regex groups.
ACTIONS: list[tuple[str, Callable[..., None]]] = [
    (
        rf"cluster (\w+) of {NODES}{TIE_BREAKER}"
        r"(, keep-active-partition)?(?:, handover (\w+))?",
        StoryPlayer.declare_cluster,
    ),
    (rf"{NODES} start together in ring {RING}", StoryPlayer.start_together),
    (rf"node (\d+) joins(?: in ring {RING})?", StoryPlayer.join),
    (
        rf"node (\d+) reports ring {RING} with ([\d ]+)(?:, heuristics (pass|fail))?",
        StoryPlayer.report_membership,
    ),
    (
        r"node (\d+) has configuration ([\d ]+)(?:, version (\d+))?",
        StoryPlayer.change_configuration,
    ),
    (r"node (\d+) has heuristics (pass|fail)", StoryPlayer.change_heuristics),
    (r"node (\d+) switches keep-active-partition (on|off)", StoryPlayer.switch_keep_active),
    (r"node (\d+) asks for its vote", StoryPlayer.request_vote),
    (r"node (\d+) reports (no )?quorum", StoryPlayer.report_quorum),
    (r"node (\d+) holds back its answers", StoryPlayer.stop_replying),
    (r"node (\d+) answers", StoryPlayer.resume_replying),
    (r"node (\d+) leaves", StoryPlayer.leave),
    (r"node (\d+) is killed", StoryPlayer.kill),
    (r"node (\d+) falls silent", StoryPlayer.fall_silent),
    (r"([\d.]+) s pass", StoryPlayer.pass_time),
    (r"the arbitrator restarts", StoryPlayer.restart),
    (r"the operator releases node (\d+)", StoryPlayer.release),
]


def find_stories():
    """Return the paths of all voting stories."""
    return sorted(STORY_DIR.glob("*/*.txt"))


def play_story(text):
    """Play a story, and return its text with the actual output in place of the expected."""
    player = StoryPlayer()
    lines: list[str] = []
    for line in text.splitlines():
        if line.startswith(" "):
            continue
        lines.append(line)
        if line and not line.startswith("#"):
            lines += [f"    {output}" for output in player.play(line)]
    return "\n".join(lines) + "\n"
