"""Two-node clusters with HA guests in a `VotingWorld`, before and after a take-over."""

from copy import deepcopy
from dataclasses import replace
from functools import wraps

from tests.support.fakes.world import SAFE_SETTINGS, make_settled_pair, ring
from thirdvote.core.settings import ClusterSettings
from thirdvote.core.voting.interface import ConnectionEnd, ReleaseNodes
from thirdvote.types import ClusterName, NodeId, Vote

CLUSTER = ClusterName(b"c")
RELEASE_NODE_1 = ReleaseNodes(CLUSTER, frozenset({NodeId(1)}))
# Longer than any wait that ends by itself.
LONG_WAIT_S = 600.0
# A minute for a node to start, and two for its previous lock to expire.
MIN_CONTACT_S = 180.0
# Long enough for a node that has rejoined to count as up to date.
REUNION_S = 18.0


def settings_with_ha_guests(ha_guests):
    """Return settings with `ha_guests` for the cluster; None leaves it unset."""
    return replace(SAFE_SETTINGS, clusters={CLUSTER: ClusterSettings(ha_guests=ha_guests)})


def _copy_first_result(make):
    """Run a scenario once for each set of arguments. A copy costs far less than its echoes."""
    results = {}

    @wraps(make)
    def make_copy(*arguments, **options):
        # Settings cannot be hashed.
        key = repr((arguments, options))
        if key not in results:
            results[key] = make(*arguments, **options)
        return deepcopy(results[key])

    return make_copy


@_copy_first_result
def make_split_pair(seconds=60.0, settings=None, together_s=MIN_CONTACT_S + 30.0):
    """Return a cluster that has been split for `seconds`, in which node 1 has the vote."""
    world, node1, node2 = make_settled_pair(settings or settings_with_ha_guests(True))
    world.pass_time(together_s, node1, node2)
    node2.auto_reply = False
    node2.membership(ring(2, 14), 2)
    node1.membership(ring(1, 14), 1)
    node2.auto_reply = True
    node2.reply_to(*node2.drain_vote_infos())
    node2.quorum(2, quorate=False)
    assert world.votes()[1] is Vote.ACK
    world.pass_time(seconds, node1, node2)
    return world, node1, node2


@_copy_first_result
def make_pair_after_takeover(settings=None):
    """Return a cluster in which node 2, which was stale, has taken over the vote."""
    world, node1, node2 = make_split_pair(settings=settings)
    node1.leave(ConnectionEnd.CLOSED)
    world.pass_time(LONG_WAIT_S, node2)
    world.step(RELEASE_NODE_1)
    assert world.votes()[2] is Vote.ACK
    return world, node2


def rejoin_node_1(world, node2):
    """Reconnect node 1 in a ring with node 2, and return its client."""
    node1 = world.join(1, 1, 2)
    node1.membership(ring(1, 22), 1, 2)
    node2.membership(ring(1, 22), 1, 2)
    world.pass_time(REUNION_S, node1, node2)
    assert world.votes() == {1: Vote.ACK, 2: Vote.ACK}
    return node1
