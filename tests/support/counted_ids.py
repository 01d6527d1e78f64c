"""Measure how an algorithm's work grows, by counting hashes and comparisons of node IDs."""

from tests.support.samples.voting_views import LOWEST
from thirdvote.core.voting.view import NodeView, VotingView
from thirdvote.types import NodeId, RingId


class CountedId(int):
    """A node ID that counts how often any such ID is hashed or compared."""

    operations = 0

    def __hash__(self):
        CountedId.operations += 1
        return super().__hash__()

    def __eq__(self, other):
        CountedId.operations += 1
        return super().__eq__(other)


def make_stable_view(size):
    """Return a view in which all nodes share a ring and have sent both lists.

    As with lists that come from the network, no two lists share an object.
    """
    node_ids = [NodeId(number) for number in range(1, size + 1)]

    def make_list():
        return frozenset(NodeId(CountedId(node_id)) for node_id in node_ids)

    ring = RingId(NodeId(1), 4)
    members = {node_id: NodeView(node_id, ring, make_list(), make_list()) for node_id in node_ids}
    return VotingView(members, LOWEST)


def make_unstable_view(size):
    """Return a view in which each node lists all nodes as members, but is in its own ring."""
    connected_view = make_stable_view(size)
    members = {
        node_id: NodeView(node_id, RingId(node_id, 4), node.config_list, node.membership_list)
        for node_id, node in connected_view.members.items()
    }
    return VotingView(members, LOWEST)


def _count_operations(function):
    CountedId.operations = 0
    function()
    return CountedId.operations


def assert_linear(decide, make_view):
    """Assert that the work of `decide` is linear in the total length of the nodes' lists.

    Twice as many nodes send four times as many IDs, so they may take about four times the work,
    but not eight times.
    """
    small_view = make_view(16)
    large_view = make_view(32)
    small_id_count = sum(
        len(member.config_list or ()) + len(member.membership_list or ())
        for member in small_view.members.values()
    )
    small_work = _count_operations(lambda: decide(small_view))
    large_work = _count_operations(lambda: decide(large_view))
    assert small_work <= 6 * small_id_count
    assert large_work <= 5 * small_work
