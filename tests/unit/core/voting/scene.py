"""One cluster's state, arranged directly, for testing the parts of `SafeHandover` one by one.

The clock starts at 1000. In the notation of `release_time`, each node has H = 8, T = 10, C = 5,
S = 30, and a token timeout of 5 s. So D is 0.955, a queued vote lasts 2 D = 1.91, and a new ring
takes effect within 2.25 * 5 + 1.91 = 13.16 s, the detection time.
"""

from dataclasses import replace
from math import inf

from tests.support.fakes.world import LOWEST, make_node_infos, parse_messages
from tests.unit.core.voting.nodes import connected
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.voting.ha_guests import HaGuestRules
from thirdvote.core.voting.handover import ClusterContext
from thirdvote.core.voting.holder import LossKind, NodeLoss
from thirdvote.core.voting.holder_registry import HolderRegistry
from thirdvote.core.voting.interface import DEFAULT_POLICY, Send
from thirdvote.core.voting.outbox import Outbox
from thirdvote.core.voting.release_rules import ReleaseRules
from thirdvote.core.voting.view import Verdict
from thirdvote.core.voting.vote_tracking import VoteTracker
from thirdvote.types import Algorithm, Heuristics, Lease, Vote

GRANT = Verdict(Vote.ACK, Reason(ReasonCode.ONLY_HALF))
DENIAL = Verdict(Vote.NACK, Reason(ReasonCode.OUT_OF_DATE))


class Scene:
    """A cluster that is not Proxmox VE, unless the keywords for its `ClusterPolicy` say so."""

    def __init__(self, node_count=2, algorithm=Algorithm.FFSPLIT, **settings):
        policy = replace(DEFAULT_POLICY, timeout_ms=10_000, told_token_ms=5_000, proxmox=False)
        self.outbox = Outbox()
        self.outbox.now = 1000.0
        self.context = ClusterContext(b"c", algorithm, LOWEST, self.outbox)
        self.holders = HolderRegistry(
            algorithm,
            configured=frozenset(range(1, node_count + 1)),
            policy=replace(policy, **settings),
        )
        self.rules = ReleaseRules(self.context, self.holders)
        self.ha_rules = HaGuestRules(self.context, self.holders, self.rules)
        self.tracker = VoteTracker(self.context, self.holders, self.rules)

    def set_time(self, now):
        self.outbox.now = now

    def update_evidence(self, node_id, **facts):
        for name, value in facts.items():
            setattr(self.holders.evidence.get(node_id), name, value)

    def connect(self, node_id, *members, ring=14, **session):
        """Return a node that was heard just now, in a ring of its own or with these members."""
        members = members or (node_id,)
        node = connected(node_id, ring, members, **session)
        node.on_config(make_node_infos(*self.holders.configured), version=None)
        node.on_membership(make_node_infos(*members), node.ring_id, Heuristics.UNDEFINED)
        node.session.last_message_at = node.echo_expected_at = self.outbox.now
        self.context.nodes[node_id] = node
        return node

    def add_holder(self, node_id, **session):
        """Make a node a holder whose vote has long been in effect."""
        self.holders.add(connected(node_id, **session))
        self.update_evidence(
            node_id, last_activity_at=500.0, has_polled=True, members=self.holders.configured
        )

    def lose_holder(self, node_id, kind=LossKind.GAVE_UP, at=1000.0, **facts):
        """Add a lost holder. One that gave up, and is the only lost node, expires 0.2 s later."""
        self.add_holder(node_id)
        self.update_evidence(node_id, loss=NodeLoss(kind, at, at, at, at), **facts)

    def connect_silent_holder(self, node_id, since):
        """Return a holder that has ignored a probe, and sent nothing, since its last echo."""
        self.add_holder(node_id)
        node = self.connect(node_id)
        node.session.last_message_at = node.last_echo_at = node.answered_echo_at = since
        node.echo_expected_at = since
        node.on_vote_info_sent(Vote.NO_CHANGE, since)
        return node

    def confirm(self, node):
        """Let the node answer its last vote."""
        node.on_vote_info_reply(node.vote_info_number, self.outbox.now)
        self.tracker.record_confirmation(node)

    def deny(self, node):
        """Send the node a NACK, which it confirms."""
        self.tracker.send_vote(node, DENIAL)
        self.confirm(node)
        self.outbox.drain()

    def report_quorum(self, node, *, quorate):
        node.on_quorum(quorate)
        self.tracker.record_quorum(node)

    def drain_votes(self, field="vote"):
        """Return the node ID and this field of each VOTE_INFO since the last call."""
        return [
            (effect.connection, getattr(message, field))
            for effect in self.outbox.drain()
            if isinstance(effect, Send)
            for message in parse_messages(effect.data)
        ]

    def find_checked_quorum(self):
        """Return until when the safety check counts each node as quorate."""
        blockers = self.holders.safety_check.find_blockers((), {}, -inf)
        return {blocker.node_id: round(blocker.expires_at, 6) for blocker in blockers}


def make_survivor_scene(node_count=2, **settings):
    """Return a scene with node 1 connected. Its timeouts differ, so that a mix-up would show."""
    scene = Scene(node_count, **settings)
    scene.connect(1, lease=Lease(90_000, timeout_ms=1000, sync_timeout_ms=1000, token_ms=1000))
    return scene
