"""Tests for the resource limits of a real arbitrator process.

At each limit the behaviour is defined, and nodes that have joined keep their votes.
"""

import contextlib
import resource
import socket
import struct
import sys
import time
from pathlib import Path

import pytest

from tests.support.servers.arbitrator_process import (
    WAIT_TIMEOUT_S,
    RawNode,
    arbitrator_process,
    make_node_infos,
    ring,
)
from thirdvote.arbitrator.network.listener import EVICTION_GRACE_S
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import (
    EchoReply,
    EchoRequest,
    InitReply,
    NodeList,
    Preinit,
    StartTls,
)
from thirdvote.core.settings import Limits
from thirdvote.types import ClusterName, NodeListType

pytestmark = pytest.mark.slow

# An echo request with sequence number 7. The slice drops the 6-byte message header.
ECHO = EchoRequest(encode(StartTls(7))[6:])
ECHO_REPLY = EchoReply(ECHO.body, sequence_number=7)

# Has a large unknown option, which the arbitrator echoes in full.
LONG_ECHO = EchoRequest(ECHO.body + struct.pack("!HH", 0xFFFF, 20_000) + bytes(20_000))

# If the buffer is smaller than a few packets, the kernel drops data instead of delaying it.
RECEIVE_BUFFER_BYTES = 32_768

LOG_BURST = Limits().log_burst

TLS_RECORD_START = b"\x16\x03\x01"


def test_connection_without_init_times_out(tmp_path):
    with (
        arbitrator_process(tmp_path, limits={"before_init_s": 0.3}) as arbitrator,
        arbitrator.node() as silent,
        arbitrator.node() as after_preinit,
        arbitrator.node() as in_handshake,
    ):
        # Do not wait for the reply, which could take longer than the timeout.
        preinit = encode(Preinit(1, ClusterName(b"c")))
        in_handshake.socket.sendall(preinit + encode(StartTls(2)) + TLS_RECORD_START)
        after_preinit.socket.sendall(preinit)

        for node in (silent, in_handshake, after_preinit):
            node.wait_until_closed()
        arbitrator.wait_for_log("warning", "refused", "it has not introduced itself within 0.3 s")
        arbitrator.wait_for_log(
            "warning", "refused", "it has not finished the TLS handshake within 0.3 s"
        )


def test_connection_beyond_max_clients_is_closed(tmp_path):
    with (
        arbitrator_process(tmp_path, "--tls", "off", "--max-clients", "3") as arbitrator,
        contextlib.ExitStack() as stack,
    ):
        nodes = [stack.enter_context(arbitrator.node()) for _ in range(3)]
        for node_id, node in enumerate(nodes, start=1):
            node.join(b"c", node_id)

        with arbitrator.node() as fourth:
            fourth.wait_until_closed()

        arbitrator.wait_for_log("refused", "there are 3 connections, and no more are allowed")
        assert nodes[0].ask(ECHO) == ECHO_REPLY
        assert arbitrator.status()["connections_max"] == 3


def test_joined_nodes_do_not_count_as_pending(tmp_path):
    limits = {"before_init_per_address": 2}
    with (
        arbitrator_process(tmp_path, "--tls", "off", limits=limits) as arbitrator,
        contextlib.ExitStack() as stack,
    ):
        for node_id in range(1, 5):
            joined = stack.enter_context(arbitrator.node())
            assert isinstance(joined.join(b"c", node_id), InitReply)

        # The limit is reached, and these connections are too new to be evicted.
        waiting = [stack.enter_context(arbitrator.node()) for _ in range(2)]
        with arbitrator.node() as too_soon:
            too_soon.wait_until_closed()
        for node in waiting:
            node.preinit(b"c")

        # After the grace period, the oldest one makes room.
        time.sleep(EVICTION_GRACE_S)
        newcomer = stack.enter_context(arbitrator.node())
        waiting[0].wait_until_closed()
        arbitrator.wait_for_log(
            "refused",
            "closed to make room for a new connection: "
            "its address has 2 connections that have not joined a cluster yet",
        )

        for node_id, node in enumerate((waiting[1], newcomer), start=5):
            assert isinstance(node.join(b"c", node_id), InitReply)


def test_file_limit_caps_connections_at_startup(tmp_path):
    file_limit = ("prlimit", "--nofile=90:90")
    max_nodes = 45
    with (
        arbitrator_process(tmp_path, "--tls", "off", prefix=file_limit) as arbitrator,
        contextlib.ExitStack() as stack,
    ):
        arbitrator.wait_for_log(
            "limit", "at most 45 nodes can be connected: this process may open only 90 files"
        )
        first = stack.enter_context(arbitrator.node())
        first.join(b"c", 1)

        for node_id in range(2, 60):
            node = stack.enter_context(arbitrator.node())
            if node_id <= max_nodes:
                node.join(b"c", node_id)
            else:
                node.wait_until_closed()

        assert first.ask(ECHO) is not None
        assert arbitrator.status()["connections"] == max_nodes


@pytest.mark.differs("S8")
def test_accept_pauses_without_file_descriptors(tmp_path):
    """The waiting node is served later, and the log is not flooded."""
    with (
        arbitrator_process(tmp_path, "--tls", "off", "--history", "off") as arbitrator,
        arbitrator.node() as node,
        contextlib.ExitStack() as stack,
    ):
        node.join(b"c", 1)
        open_count = len(list(Path(f"/proc/{arbitrator.pid}/fd").iterdir()))
        soft_limit, hard_limit = resource.prlimit(arbitrator.pid, resource.RLIMIT_NOFILE)

        resource.prlimit(arbitrator.pid, resource.RLIMIT_NOFILE, (open_count, hard_limit))
        late = stack.enter_context(arbitrator.node())
        arbitrator.wait_for_log(
            "warning", "exhausted", "no new connections for a moment (too many open files)"
        )
        assert node.ask(ECHO) == ECHO_REPLY

        resource.prlimit(arbitrator.pid, resource.RLIMIT_NOFILE, (soft_limit, hard_limit))
        assert isinstance(late.join(b"c", 2), InitReply)
        assert node.ask(ECHO) is not None
        assert arbitrator.log().count("exhausted") < 20


@pytest.mark.differs("S11")
def test_node_that_does_not_read_is_dropped(tmp_path):
    """Votes pile up for a node with full buffers. The node that caused them stays connected."""
    # With this handover policy, each node list is answered with votes.
    options = ("--tls", "off", "--handover", "stock")
    with (
        arbitrator_process(tmp_path, *options, limits={"dead_peer_enabled": "off"}) as arbitrator,
        arbitrator.node() as node,
    ):
        node.join(b"c", 1)
        with RawNode(
            "127.0.0.1", arbitrator.port, receive_buffer=RECEIVE_BUFFER_BYTES
        ) as non_reader:
            non_reader.join(b"c", 2)
            non_reader.send_node_lists(ring(1, 5), configured=(1, 2), members=(1, 2))
            node.send_node_lists(ring(1, 5), configured=(1, 2), members=(1, 2))
            membership = NodeList(
                9, NodeListType.MEMBERSHIP, ring_id=ring(1, 5), nodes=make_node_infos((1, 2))
            )

            for _ in flood_without_reading(non_reader):
                node.send(membership)
                assert node_is_served(node)

            arbitrator.wait_for_log("does not read")
            assert arbitrator.clusters()["c"]["missing"] == [2]
            assert node_is_served(node)


def flood_without_reading(node):
    """Send echo requests without reading replies until disconnected. Yield after each attempt."""
    node.socket.setblocking(False)
    echoes = encode(LONG_ECHO) * 10
    sent = 0
    while True:
        try:
            sent = (sent + node.socket.send(echoes[sent:])) % len(echoes)
        except BlockingIOError:
            pass
        except ConnectionError:
            return
        yield


def node_is_served(node):
    """Send an echo request, and return whether a reply arrives among the node's other messages."""
    node.send(ECHO)
    while (message := node.receive()) is not None:
        if isinstance(message, EchoReply):
            return True
    return False


def test_flooding_node_does_not_starve_others(tmp_path):
    with (
        arbitrator_process(tmp_path, "--tls", "off") as arbitrator,
        arbitrator.node() as loud,
        arbitrator.node() as quiet,
    ):
        loud.join(b"loud", 1)
        quiet.join(b"quiet", 1)

        loud.socket.sendall(encode(ECHO) * 20_000)

        assert quiet.ask(ECHO) == ECHO_REPLY
        assert all(loud.receive() == ECHO_REPLY for _ in range(20_000))


def test_connection_flood_does_not_flood_the_log(tmp_path):
    with (
        arbitrator_process(tmp_path, "--tls", "off", "--max-clients", "1") as arbitrator,
        arbitrator.node() as node,
    ):
        node.join(b"c", 1)
        address = ("127.0.0.1", arbitrator.port)

        for _ in range(200):
            with (
                socket.create_connection(address, WAIT_TIMEOUT_S) as rejected,
                contextlib.suppress(ConnectionResetError),
            ):
                rejected.recv(1)

        assert node.ask(ECHO) is not None
        assert arbitrator.stop() == 0
        lines = [line for line in arbitrator.log().splitlines() if "connection refused" in line]
        assert LOG_BURST <= len(lines) <= 3 * LOG_BURST
        assert "more like this were not written" in arbitrator.log()


def test_idle_memory_is_within_budget(tmp_path):
    """It uses about 34 MiB on the image's Python 3.11, 36 on 3.12, 37 on 3.13, and then 41."""
    budget_mib = {11: 35, 12: 37, 13: 38}.get(sys.version_info.minor, 43)
    with arbitrator_process(tmp_path) as arbitrator:
        assert resident_kib(arbitrator) <= budget_mib * 1_024


def resident_kib(arbitrator):
    text = Path(f"/proc/{arbitrator.pid}/status").read_text(encoding="ascii")
    return next(int(line.split()[1]) for line in text.splitlines() if line.startswith("VmRSS:"))
