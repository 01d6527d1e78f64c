"""Builders, enumerators and Hypothesis strategies for the views that the algorithms decide on."""

from itertools import combinations, product

from hypothesis import strategies as st

from thirdvote.core.voting.lms import VoteState
from thirdvote.core.voting.view import NodeView, VotingView
from thirdvote.types import Heuristics, NodeId, RingId, TieBreaker, TieBreakerMode

LOWEST = TieBreaker(TieBreakerMode.LOWEST)
HIGHEST = TieBreaker(TieBreakerMode.HIGHEST)


def prefer_node(node_id):
    """Return a tie-breaker that prefers this node."""
    return TieBreaker(TieBreakerMode.NODE_ID, NodeId(node_id))


def ids(*node_ids):
    """Return a frozen set of node IDs."""
    return frozenset(map(NodeId, node_ids))


def ring(node_id, sequence):
    """Return the ring ID with this representative node and sequence number."""
    return RingId(NodeId(node_id), sequence)


def make_member(
    node_id,
    ring_id,
    membership=None,
    config=None,
    heuristics=Heuristics.UNDEFINED,
    keep_active=False,
):
    """Return the view of one node. A list is None if the node has not sent it."""
    return NodeView(
        NodeId(node_id),
        ring_id,
        None if config is None else ids(*config),
        None if membership is None else ids(*membership),
        heuristics,
        keep_active,
    )


def make_view(*members, tie_breaker=LOWEST):
    """Return the view of a cluster with these connected nodes."""
    return VotingView(
        {node.node_id: node for node in sorted(members, key=lambda node: node.node_id)}, tie_breaker
    )


def subsets(node_ids):
    """Yield all subsets as tuples, smallest first."""
    for size in range(len(node_ids) + 1):
        yield from combinations(node_ids, size)


def set_partitions(node_ids):
    """Yield every way to divide the nodes into non-empty groups."""
    if not node_ids:
        yield []
        return
    first, *rest = node_ids
    for peers in subsets(rest):
        for others in set_partitions([node_id for node_id in rest if node_id not in peers]):
            yield [(first, *peers), *others]


def tie_breakers(*node_ids):
    """Return the tie-breakers "lowest" and "highest", and one for each of these nodes."""
    return [LOWEST, HIGHEST, *map(prefer_node, node_ids)]


def all_combinations(choices):
    """Yield every combination of one item from each sequence in `choices`."""
    yield from product(*choices)


SAMPLE_NODE_IDS = [1, 2, 3, 5, 2**31, 2**32 - 1]
RINGS = [ring(1, 4), ring(2, 4), ring(2, 8), ring(3, 12), ring(1, 0)]


@st.composite
def split_views(draw):
    """Draw a cluster in the middle of a change.

    Its nodes are divided into up to three partitions. Occasionally a node's report is stale or
    missing.
    """
    node_ids = draw(st.lists(st.sampled_from(SAMPLE_NODE_IDS), min_size=1, max_size=6, unique=True))
    config = draw(st.sampled_from([node_ids, [*node_ids, 77], SAMPLE_NODE_IDS]))
    groups = {node_id: draw(st.integers(0, 2)) for node_id in node_ids}
    disconnected = [draw(st.sampled_from([[], [], [66], [66, 77]])) for _ in range(3)]
    members = []
    for node_id in node_ids:
        group = groups[node_id]
        peers = [other for other in node_ids if groups[other] == group]
        members.append(
            draw(
                _members(node_id, [*peers, *disconnected[group]], [node_id, *config], RINGS[group])
            )
        )
    return make_view(*members, tie_breaker=draw(st.sampled_from(tie_breakers(1, 2, 77, 2**32 - 1))))


@st.composite
def _members(draw, node_id, peers, config, ring_id):
    rarely = st.sampled_from([False] * 12 + [True])
    membership = peers
    if draw(rarely):
        membership = [node_id, *draw(st.lists(st.sampled_from(SAMPLE_NODE_IDS), max_size=3))]
    return make_member(
        node_id,
        draw(st.sampled_from(RINGS)) if draw(rarely) else ring_id,
        None if draw(rarely) else membership,
        None if draw(rarely) else config,
        draw(st.sampled_from(Heuristics)),
        draw(st.sampled_from([True, True, True, False])),
    )


# A strategy for the nodes' previous states under lms.
vote_states = st.dictionaries(
    st.sampled_from([NodeId(node_id) for node_id in SAMPLE_NODE_IDS]), st.sampled_from(VoteState)
)
