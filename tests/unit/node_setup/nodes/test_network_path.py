"""Tests for how nodes detect whether they reach the arbitrator directly or through a proxy.

The arbitrator limits the TCP segment size of its connections, which a proxy does not pass on.
`is_direct` returns None if the sizes allow no conclusion.
"""

import os
import shutil
import socket
from contextlib import ExitStack

import pytest

from tests.support.ports import free_port
from thirdvote.common.net.tcp import listen_tcp
from thirdvote.errors import UserError
from thirdvote.node_setup.execution.host import CommandResult, LocalHost
from thirdvote.node_setup.failover import timeouts
from thirdvote.node_setup.nodes.network_path import (
    check_vote_port,
    find_fixed_first_address,
    find_reachable_address,
    is_direct,
)

SS_OUTPUT = """\
Recv-Q Send-Q Local Address:Port   Peer Address:Port Process
0      0      192.0.2.1:57618      192.0.2.20:5403
\t ts sack cubic wscale:10,10 rto:204 rtt:0.305/0.152 mss:{} \
pmtu:1500 rcvmss:536 advmss:1448 cwnd:10 bytes_acked:1
"""


class FakeNode:
    """A node on which `ss` shows connections with the given segment sizes."""

    name = "pve1"

    def __init__(self, *segments):
        self._text = "".join(map(SS_OUTPUT.format, segments))

    def run(self, *command, **options):
        return CommandResult(0, self._text.encode(), b"")


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        pytest.param([FakeNode(1201), FakeNode(1201)], True, id="NAT"),
        pytest.param([FakeNode(1213)], True, id="without timestamps"),
        pytest.param([FakeNode(1201), FakeNode(1448)], False, id="one node through a proxy"),
        pytest.param(
            [FakeNode(1448), FakeNode()], False, id="a proxy, and a node without a connection"
        ),
        pytest.param([FakeNode(1228)], False, id="a proxy at the end of a tunnel"),
        pytest.param([FakeNode(1201), FakeNode()], True, id="NAT, and a node without a connection"),
        pytest.param([FakeNode(948)], None, id="a path for small packets"),
        pytest.param([FakeNode(), FakeNode()], None, id="no connection"),
    ],
)
def test_proxy_is_detected_by_segment_size(nodes, expected):
    assert is_direct(nodes, 5403) is expected


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("ss") is None, reason="ss is not installed (Debian: iproute2)")
@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_vote_port_is_distinguishable_from_others(host):
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with (
        listen_tcp(host, port=0, ip_version=0, backlog=10) as vote_socket,
        socket.create_server((host, 0), family=family) as other,
    ):
        for listening, expected in ((vote_socket, True), (other, False)):
            _, port, *_ = listening.getsockname()
            with socket.create_connection((host, port)):
                assert is_direct([LocalHost("n1")], port) is expected


def test_missing_bash_is_not_blamed_on_the_network(tmp_path, monkeypatch):
    for program in ("env", "timeout", "getent"):
        (tmp_path / program).symlink_to(shutil.which(program))
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(UserError, match="failed to run command 'bash'"):
        check_vote_port([LocalHost("n1")], "127.0.0.1", free_port())


@pytest.fixture
def name(tmp_path, monkeypatch):
    """Return a host name that resolves to the addresses of two hosts."""
    program = tmp_path / "getent"
    program.write_text(
        "#!/bin/sh\nprintf '%s STREAM arbitrators\\n%s DGRAM\\n"
        "' 127.0.0.1 127.0.0.1 127.0.0.2 127.0.0.2\n"
    )
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    return "arbitrators"


@pytest.mark.parametrize(
    "is_silent", [False, pytest.param(True, marks=pytest.mark.slow)], ids=["stands by", "is off"]
)
def test_reachable_arbitrator_is_measured(name, is_silent):
    """The first address belongs to an arbitrator that is not the leader."""
    with ExitStack() as stack:
        port = free_port()
        stack.enter_context(socket.create_server(("127.0.0.2", port), backlog=64))
        if is_silent:  # The kernel ignores connections while the backlog is full.
            stack.enter_context(socket.create_server(("127.0.0.1", port), backlog=0))
            stack.enter_context(socket.create_connection(("127.0.0.1", port)))
        node = LocalHost("pve1")
        assert find_reachable_address(node, name, port) == "127.0.0.2"

        connect_times_ns = timeouts._measure_connect_times(node, name, port)
        assert max(connect_times_ns) < 1e9
        check_vote_port([node], name, port)


def test_name_is_kept_if_no_address_is_reachable(name):
    with socket.create_server(("127.0.0.3", 0)) as other:
        assert find_reachable_address(LocalHost("pve1"), name, other.getsockname()[1]) == name


@pytest.mark.parametrize(
    ("lookups", "first"),
    [
        (["10.0.0.1 10.0.0.2 10.0.0.3"], "10.0.0.1"),
        (["10.0.0.1 10.0.0.2 10.0.0.3", "10.0.0.1 10.0.0.3 10.0.0.2"], "10.0.0.1"),
        (["10.0.0.1 10.0.0.2 10.0.0.3", "10.0.0.2 10.0.0.3 10.0.0.1"], ""),
        (["10.0.0.1"], ""),
        ([""], ""),
    ],
    ids=["as in /etc/hosts", "sorted by the node", "by turns", "only one", "unknown"],
)
def test_fixed_first_address_is_detected(tmp_path, monkeypatch, lookups, first):
    """The fake `getent` returns the addresses of each lookup in turn."""
    (tmp_path / "answers").write_text("\n".join(lookups * 8))
    program = tmp_path / "getent"
    program.write_text(
        f"""#!/bin/sh
cd {tmp_path}; read -r all < answers; sed -i 1d answers
for each in $all; do echo "$each STREAM $2"; echo "$each DGRAM"; done
[ "$all" ]
"""
    )
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")

    assert find_fixed_first_address(LocalHost("pve1"), "arbitrators") == first
