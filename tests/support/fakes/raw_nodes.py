"""Act as the nodes of a cluster through the raw clients of an `ArbitratorProcess`."""

import threading
import time
from contextlib import ExitStack, contextmanager, suppress

from tests.support.servers.arbitrator_process import ring
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import (
    EchoRequest,
    InitReply,
    NodeListReply,
    StartTls,
    VoteInfo,
    VoteInfoReply,
)

BOTH_NODES = (1, 2)

# An echo request with sequence number 7. The slice drops the 6-byte message header.
ECHO = EchoRequest(encode(StartTls(7))[6:])


def get_vote(message):
    """Return the vote in a message, or None if its type has no vote."""
    return message.vote if isinstance(message, NodeListReply | VoteInfo) else None


@contextmanager
def connect_fake_nodes(arbitrator, cluster, *node_ids):
    """Yield nodes that have joined the cluster, but have sent no node lists yet."""
    with ExitStack() as stack:
        nodes = [stack.enter_context(arbitrator.node()) for _ in node_ids]
        for node, node_id in zip(nodes, node_ids, strict=True):
            assert isinstance(node.join(cluster, node_id), InitReply)
        yield nodes


def receive_until(node, predicate):
    """Receive until a message matches, and reply to each VOTE_INFO as a node would."""
    while True:
        message = node.receive()
        assert message is not None, "the connection was closed"
        if isinstance(message, VoteInfo):
            node.send(VoteInfoReply(message.sequence_number))
        if predicate(message):
            return


def wait_for_vote(node, vote):
    receive_until(node, lambda message: get_vote(message) is vote)


def connect_heartbeating_pair(stack, arbitrator, sequence):
    """Connect two fake nodes that share a ring and send heartbeats until they are closed."""

    def send_heartbeats(node):
        with suppress(OSError):
            while True:
                node.send(ECHO)
                time.sleep(2)

    nodes = [stack.enter_context(arbitrator.node()) for _ in range(2)]
    for node_id, node in enumerate(nodes, 1):
        node.join(b"pair", node_id)
    for node in nodes:
        node.send_node_lists(ring(1, sequence), configured=(1, 2), members=(1, 2))
        threading.Thread(target=send_heartbeats, args=(node,), daemon=True).start()
    return nodes
