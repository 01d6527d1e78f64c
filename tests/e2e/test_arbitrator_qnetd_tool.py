"""Tests that Debian's corosync-qnetd-tool prints the same for thirdvote as for the stock server."""

import contextlib
import re
import shutil
import socket
import subprocess

import pytest

from tests.stress.lockstep.servers import start_stock
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import (
    WAIT_TIMEOUT_S,
    RawNode,
    arbitrator_process,
    make_node_infos,
    ring,
)
from thirdvote.core.protocol.messages import Init, NodeList, NodeListReply, Preinit, SetOption
from thirdvote.types import (
    Algorithm,
    ClusterName,
    Heuristics,
    NodeId,
    NodeInfo,
    NodeListType,
    TieBreaker,
    TieBreakerMode,
)

TOOL = "corosync-qnetd-tool"

# The longest heartbeat that both servers accept. These nodes send no echo requests, and must stay
# connected on a busy machine.
HEARTBEAT_MS = 120_000

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        shutil.which(TOOL) is None or shutil.which("corosync-qnetd") is None,
        reason="needs Debian's corosync-qnetd",
    ),
]


class ServerPair:
    """Our arbitrator and the stock server, with identical nodes connected to both."""

    def __init__(self, our_socket, stock_socket):
        self.sockets = (our_socket, stock_socket)

    def run_tool(self, *arguments):
        """Run the tool against both servers. Return its output and status, with ports masked."""
        outputs = []
        for path in self.sockets:
            result = run_tool(path, *arguments)
            text = f"{result.stdout}--- {result.stderr}--- {result.returncode}"
            outputs.append(re.sub(r"(127\.0\.0\.1):\d+", r"\1:PORT", text))
        return outputs

    def query(self, request):
        """Send `request` to both sockets. Return the complete responses, with ports masked."""
        responses = [query_socket(path, request) for path in self.sockets]
        return [re.sub(rb"(127\.0\.0\.1):\d+", rb"\1:PORT", response) for response in responses]


def run_tool(socket_path, *arguments, check=False):
    command = [TOOL, "-p", str(socket_path), *arguments]
    return subprocess.run(
        command, capture_output=True, text=True, timeout=WAIT_TIMEOUT_S, check=check
    )


def query_socket(path, request):
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as client:
        client.settimeout(WAIT_TIMEOUT_S)
        client.connect(str(path))
        client.sendall(request)
        response = b""
        with contextlib.suppress(ConnectionResetError):
            while chunk := client.recv(65_536):
                response += chunk
        return response


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    directory = tmp_path_factory.mktemp("pair")
    port = free_port()
    options = ["--tls", "off", "--handover", "stock", "--test-algorithm", "on"]
    options += ["--listen", f"127.0.0.1:{port}"]
    with (
        arbitrator_process(directory / "ours", *options) as arbitrator,
        contextlib.ExitStack() as stack,
    ):
        arbitrator.port = port
        stock = start_stock(directory)
        stack.callback(stock.stop)
        for server_port in (arbitrator.port, stock.port):
            connect_nodes(stack, server_port)
        yield ServerPair(arbitrator.qnetd_path, directory / "qnetd.sock")


def connect_nodes(stack, port):
    """Connect three clusters that fill in every output line, and one peer that sends no INIT."""
    first = join(stack, port, b"pair", 1)
    first.ask(SetOption(8, keep_active_partition=True))
    configured = (NodeInfo(NodeId(1), data_center_id=4), NodeInfo(NodeId(2)))
    first.ask(NodeList(9, NodeListType.INITIAL_CONFIG, config_version=7, nodes=configured))
    membership = NodeList(
        10,
        NodeListType.MEMBERSHIP,
        ring_id=ring(1, 26),
        nodes=make_node_infos((1,)),
        heuristics=Heuristics.PASS,
    )
    send_and_await_reply(first, membership)
    second = join(stack, port, b"pair", 2)
    second.ask(SetOption(8, keep_active_partition=True))

    prefer_node_12 = TieBreaker(TieBreakerMode.NODE_ID, NodeId(12))
    lms_node = join(stack, port, b"a name", 12, Algorithm.LMS, prefer_node_12)
    membership = NodeList(
        10, NodeListType.MEMBERSHIP, ring_id=ring(12, 3), nodes=make_node_infos((12, 13))
    )
    send_and_await_reply(lms_node, membership)

    join(stack, port, b"tested", 3, Algorithm.TEST, TieBreaker(TieBreakerMode.HIGHEST))

    peer_without_init = stack.enter_context(RawNode("127.0.0.1", port))
    peer_without_init.ask(Preinit(1, ClusterName(b"not yet")))


def join(stack, port, cluster, node_id, algorithm=Algorithm.FFSPLIT, tie_breaker=None):
    node = stack.enter_context(RawNode("127.0.0.1", port))
    node.preinit(cluster)
    init = Init(
        sequence_number=2,
        supported_messages=(),
        supported_options=(),
        node_id=NodeId(node_id),
        algorithm=algorithm,
        heartbeat_ms=HEARTBEAT_MS,
        tie_breaker=tie_breaker or TieBreaker(TieBreakerMode.LOWEST),
        ring_id=ring(node_id, 1),
    )
    node.ask(init)
    return node


def send_and_await_reply(node, message):
    node.send(message)
    while not isinstance(node.receive(), NodeListReply):
        pass


@pytest.mark.parametrize(
    "arguments",
    [
        "-s",
        "-s -v",
        "-l",
        "-l -v",
        "-l -v -c pair",
        "-l -c nobody",
        "-s -c pair",
        "-l -v -s",
        "-l -c",
    ],
)
def test_tool_output_matches_stock(pair, arguments):
    our_output, stock_output = pair.run_tool(*arguments.split())
    assert our_output == stock_output


def test_cluster_name_with_a_space_can_be_queried(pair):
    our_output, stock_output = pair.run_tool("-l", "-v", "-c", "a name")
    assert our_output == stock_output
    assert "Node ID 12:" in our_output


@pytest.mark.parametrize(
    "request_line",
    [
        b"\n",
        b"   \n",
        b"nonsense\n",
        b"STATUS\n",
        b'st"at"us verbose\n',
        b"status\\ \n",
        b"status other words verbose\n",
        b"status cluster pair verbose\n",
        b"status verbose verbose\n",
        b"status verbose\rlist\n",
        b"list unknown verbose\n",
        b"list verbose unknown\n",
        b'list cluster "a name" verbose\n',
        b"list cluster a\\ name\n",
        b'list cluster "pair\n',
        b"list cluster\n",
        b'list cluster ""\n',
        b"list Verbose CLUSTER pair\n",
        b'"nonsense \\x \\" \\\\"\n',
        b"status" + b" " * 4_200 + b"\n",
    ],
)
def test_requests_are_parsed_like_stock(pair, request_line):
    our_output, stock_output = pair.query(request_line)
    assert our_output == stock_output


def test_tool_shuts_the_arbitrator_down(tmp_path):
    with arbitrator_process(tmp_path, "--tls", "off") as arbitrator:
        result = run_tool(arbitrator.qnetd_path, "-H")

        assert result.returncode == 0
        assert result.stdout == ""
        assert result.stderr == ""
        assert arbitrator.wait() == 0


@pytest.mark.differs("S31")
def test_control_characters_in_names_are_escaped(tmp_path):
    """The stock server prints the name unescaped, and truncates it at a NUL."""
    with arbitrator_process(tmp_path, "--tls", "off") as arbitrator, arbitrator.node() as node:
        node.join(b'x"\n\x1b[31m\0y', 1)

        result = run_tool(arbitrator.qnetd_path, "-l", check=True)

        assert result.stdout.splitlines()[0] == 'Cluster "x\\"\\n\\x1b[31m\\x00y":'


@pytest.mark.differs("S39")
def test_idle_local_connections_time_out(tmp_path):
    """The stock server keeps ten of them open forever, and then responds to no other client."""
    with (
        arbitrator_process(tmp_path, "--tls", "off", limits={"ipc_idle_s": 1.0}) as arbitrator,
        contextlib.ExitStack() as stack,
    ):
        silent = []
        for _ in range(10):
            client = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
            client.settimeout(WAIT_TIMEOUT_S)
            client.connect(str(arbitrator.qnetd_path))
            silent.append(client)

        for client in silent:
            assert client.recv(1) == b""
        response = query_socket(arbitrator.qnetd_path, b"status\n")
        assert response.startswith(b"OK\nQNetd address:")
