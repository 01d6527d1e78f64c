"""Decide when to answer echo requests, the heartbeats of the qdevice protocol.

A daemon withdraws its vote when an echo goes unanswered, so each reply extends that vote. (The
exception is a daemon without a lease under 2nodelms, or lms with wait_for_all.) Holding replies
back therefore shortens the time for which a lost node stays quorate:

* A reply is *delayed* while the cluster is fully connected. A node that is lost during the delay
  never gets the reply, and gives up one heartbeat sooner.
* A reply is *withheld* from a node that keeps the winners waiting and does not answer our probes.

For example, take a heartbeat of 8 s and a token timeout of 3 s. A node that is cut off has a new
ring within 6.8 s, so the reply is delayed by the remaining 1.2 s. A node that is lost during the
delay gives up 8 s after its echo instead of 16 s, and has its new ring by then. If the heartbeat is
shorter than the time to a new ring, replies are not delayed.
"""

from __future__ import annotations

from thirdvote.core.voting.handover import ClusterContext
from thirdvote.core.voting.holder_registry import HolderRegistry
from thirdvote.core.voting.node import Node
from thirdvote.core.voting.pending_grants import PendingGrants
from thirdvote.core.voting.timing import MAX_DETECTION_TOKENS
from thirdvote.types import Vote

# The *echo slack* is the time that must remain between a delayed reply and the next echo. It is
# this fraction of the heartbeat, but no less than the minimum.
ECHO_SLACK_RATIO = 0.1
MIN_ECHO_SLACK_S = 0.2

# If a delayed echo reply misses its due time by more than this fraction of the slack, the machine
# is overloaded. Echoes are then answered immediately until the cooldown has passed.
MAX_ECHO_OVERRUN_RATIO = 0.25
ECHO_DELAY_COOLDOWN_S = 60.0

# Replies are delayed only if a round trip takes at most this fraction of the echo slack.
MAX_ROUND_TRIP_RATIO = 0.25


class EchoPacer:
    """Delays, withholds and sends the echo replies of one cluster.

    Attributes:
        is_fully_connected: Whether, at the last `flush`, all configured nodes were connected,
            shared one ring and had the vote. Such a cluster is quorate without the arbitrator.
    """

    def __init__(self, context: ClusterContext, holders: HolderRegistry) -> None:
        self._context = context
        self._holders = holders
        self.is_fully_connected = False

    def get_delay(self, node: Node, pending: PendingGrants) -> float | None:
        """Return how many seconds after the node's echo request to send the reply.

        Returns:
            0.0 to reply immediately, or None to withhold the reply until the state changes.
        """
        # Do not extend the vote of a node that blocks the winners and ignores our probes,
        # or of one that has not answered since its ring was superseded.
        now = self._context.now
        if node.is_unresponsive(now) and node.node_id in pending.find_blocking_nodes():
            return None
        if node.behind_since is not None and node.answered_vote_info_sent_at < node.behind_since:
            return None

        # A delayed reply may arrive too late. Take that risk only while no node needs the vote.
        may_delay = self.is_fully_connected and self._holders.policy.late_answers
        if not may_delay or not _can_delay_reply(node):
            return 0.0
        if node.unanswered_since is not None:
            return None  # The node may be lost already. Wait for its answer to the probe.

        # A node that is lost before our reply gives up at its next echo. Its new ring should have
        # formed by then: the "no" that it casts then counts in that ring, and the winners do not
        # have to wait for its next poll.
        timing = self._holders.get_node_timing(node)
        time_to_new_ring = MAX_DETECTION_TOKENS * timing.token + timing.skew
        heartbeat = node.session.echo_interval_s
        return max(0.0, heartbeat - max(compute_echo_slack(heartbeat), time_to_new_ring))

    def flush(self, pending: PendingGrants) -> None:
        """Update `is_fully_connected`, and send the replies that no longer need to be held."""
        self.is_fully_connected = not pending.blockers and self._all_nodes_vote_in_one_ring()
        for node in self._context.nodes.values():
            if node.pending_echo is None:
                continue
            delay = self.get_delay(node, pending)
            if delay is None:
                node.on_echo_delayed(None)
            elif delay == 0.0 or node.echo_reply_due_at is None:
                # A reply without a due time was withheld, and is not delayed a second time.
                self._context.outbox.send_echo_reply(node)

    def _all_nodes_vote_in_one_ring(self) -> bool:
        configured = self._holders.configured
        if not configured or self._context.nodes.keys() != configured:
            return False
        nodes = self._context.nodes.values()
        if len({node.ring_id for node in nodes}) != 1:
            return False
        return all(
            node.was_sent(Vote.ACK) and node.view.membership_list == configured for node in nodes
        )


def compute_echo_slack(heartbeat: float) -> float:
    """Return the seconds that must remain between a delayed echo reply and the next echo."""
    return max(ECHO_SLACK_RATIO * heartbeat, MIN_ECHO_SLACK_S)


def _can_delay_reply(node: Node) -> bool:
    # A lease must be renewed immediately, and gains nothing from a delay.
    if node.session.lease is not None or node.round_trip is None:
        return False
    slack = compute_echo_slack(node.session.echo_interval_s)
    return node.round_trip <= MAX_ROUND_TRIP_RATIO * slack
