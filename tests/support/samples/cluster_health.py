"""Hypothesis strategies for clusters in any state, to compare the tools that report health."""

from hypothesis import strategies as st

from tests.support.samples.clusters import build_cluster, build_node
from thirdvote.api.shapes import Absent

TIMESTAMP = "2026-01-31T12:00:00.000+00:00"
WAITING_TEXT = "until 12:03:07 for another node"

# The stages after node 1 has taken over from node 2.
TAKEOVERS = (
    {},
    {"released": (2,)},
    {"released": (2,), "marked": True},
    {"released": (2,), "rejoined": (2,)},
    {"released": (2,), "rejoined": (2,), "may_run_twice": True},
)

# Offline clusters. Like the connected ones, they are named "office".
offline_clusters = st.builds(
    Absent,
    name=st.just("office"),
    stopped=st.booleans(),
    awaited=st.booleans(),
    nodes=st.just((1, 2)),
    last=st.just((1,)),
    needed_vote=st.booleans(),
    expected_votes=st.just(3),
    released=st.sampled_from([(), (2,)]),
    marked=st.booleans(),
    ha_guests=st.sampled_from(["none", "possible"]),
)


@st.composite
def connected_clusters(draw):
    """Draw a cluster of two to four nodes, some of them connected, in up to two rings."""
    count = draw(st.integers(2, 4))
    configured = tuple(range(1, count + 1))
    # Partition 0 means that the node is in no ring.
    partitions = draw(st.lists(st.integers(0, 2), min_size=count, max_size=count))
    partition_by_node = dict(zip(configured, partitions, strict=True))

    nodes = []
    for node, partition in partition_by_node.items():
        is_connected = partition != 0 and draw(st.integers(0, 3)) != 0
        if not is_connected:
            continue
        members = [peer for peer in configured if partition_by_node[peer] == partition]
        ring = f"{partition}.a"
        quorate = draw(st.sampled_from([None, None, True, False]))
        has_vote = draw(st.booleans())
        nodes.append(
            build_node(node, members, ring, has_vote, configured=configured, quorate=quorate)
        )
    if not nodes:
        nodes.append(build_node(1, [1], "1.a", configured=configured))

    is_waiting = draw(st.booleans())
    waiting_until = TIMESTAMP if is_waiting and draw(st.booleans()) else None
    return build_cluster(
        *nodes,
        waiting=WAITING_TEXT if is_waiting else "",
        waiting_until=waiting_until,
        **draw(st.sampled_from(TAKEOVERS)),
    )
