"""Tests for detecting what the path to the arbitrator depends on.

Such a dependency would fail together with one of the nodes.
"""

from types import SimpleNamespace

import pytest

from tests.support.samples.corosync_confs import PROXMOX
from thirdvote.core.portable.quorum_device import Dependency
from thirdvote.node_setup.conf.cluster import parse_cluster
from thirdvote.node_setup.execution.host import CommandResult
from thirdvote.node_setup.failover import dependencies

# The host on which the arbitrator runs.
NAS = "10.0.0.9"
GUEST_MAC = "bc:24:11:00:00:05"
OTHER_MAC = "00:11:32:00:00:01"
# The network lines in the configurations of a virtual machine and a container.
GUESTS = (
    f"net0: virtio={GUEST_MAC.upper()},bridge=vmbr0\n"
    "net0: name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:00:06,ip=dhcp\n"
)
DIRECT_ROUTE = f"{NAS} dev vmbr0 src 10.0.0.1"
LOCAL_ROUTE = f"local {NAS} dev lo src {NAS}"
GATEWAY_ROUTE = f"{NAS} via 10.0.0.254 dev vmbr0 src 10.0.0.1"
# The arbitrator limits the segment size of its connections. The local end of a tunnel does not.
ARBITRATOR_MSS = "mss:1201"
TUNNEL_MSS = "mss:65483"


class FakeNode:
    """A node with canned command output. `macs` holds the MAC addresses of its neighbours."""

    def __init__(self, route=DIRECT_ROUTE, macs=None, segment="", known_names="", resolver=""):
        self.name = "n"
        self._routes = route if isinstance(route, dict) else {NAS: route}
        self._macs = {NAS: OTHER_MAC} if macs is None else macs
        self._segment = segment
        self._known = known_names
        self._resolver = resolver

    def run(self, *command, **options):
        text = ""
        match command:
            case ("getent", "ahosts", name):
                text = f"{name if name[0].isdigit() else NAS} STREAM\n"
            case ("getent", *_, name):
                return CommandResult(0 if name in self._known else 2, b"", "")
            case ("ip", "-o", "route", "get", address):
                text = self._routes.get(address, f"{address} dev vmbr0 src 10.0.0.1")
            case ("ip", "neigh", *_, address) if address in self._macs:
                text = f"{address} dev vmbr0 lladdr {self._macs[address]} REACHABLE"
            case ("timeout", *_):
                text = self._segment
            case ("sh", _, script, *_):
                text = GUESTS if "net" in script else self._resolver
        return CommandResult(0, text.encode(), "")


def find_dependencies(first, second, name=NAS, is_proxmox=True):
    """Return the dependencies of a two-node cluster: () if it has none, and None if unknown."""
    cluster = parse_cluster(PROXMOX)
    reachable_nodes = tuple(
        SimpleNamespace(node=node, host=host)
        for node, host in zip(cluster.nodes, (first, second), strict=True)
    )
    running_cluster = SimpleNamespace(
        config=cluster,
        reachable_nodes=reachable_nodes,
        hosts=[first, second],
        manual_nodes=(),
        is_proxmox=is_proxmox,
    )
    return dependencies.find_dependencies(running_cluster, name, 5403)


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        pytest.param(FakeNode(), FakeNode(), (), id="separate host"),
        pytest.param(
            FakeNode(macs={NAS: GUEST_MAC}),
            FakeNode(macs={NAS: GUEST_MAC}),
            (Dependency("arbitrator"),),
            id="a guest",
        ),
        pytest.param(
            FakeNode(),
            FakeNode(LOCAL_ROUTE, macs={}, segment=ARBITRATOR_MSS),
            (Dependency("arbitrator", node=2),),
            id="on a node",
        ),
        pytest.param(
            FakeNode(),
            FakeNode(LOCAL_ROUTE, macs={}, segment=TUNNEL_MSS),
            (Dependency("router", node=2),),
            id="a tunnel on a node",
        ),
        pytest.param(
            FakeNode(GATEWAY_ROUTE, macs={"10.0.0.254": GUEST_MAC}),
            FakeNode(GATEWAY_ROUTE, macs={}),
            (Dependency("router"),),
            id="behind a guest",
        ),
        pytest.param(
            FakeNode(GATEWAY_ROUTE, macs={"10.0.0.254": OTHER_MAC}),
            FakeNode(GATEWAY_ROUTE, macs={}),
            None,
            id="behind a router",
        ),
        pytest.param(FakeNode(macs={}), FakeNode(macs={}), None, id="unknown"),
    ],
)
def test_arbitrator_location_is_detected(first, second, expected):
    assert find_dependencies(first, second) == expected


def test_guests_are_unknown_without_proxmox():
    assert find_dependencies(FakeNode(), FakeNode(), is_proxmox=False) is None


def test_arbitrator_on_a_node_is_detected_without_proxmox():
    arbitrator_node = FakeNode(LOCAL_ROUTE, macs={}, segment=ARBITRATOR_MSS)

    result = find_dependencies(FakeNode(), arbitrator_node, is_proxmox=False)

    assert result == (Dependency("arbitrator", node=2),)


def make_loopback_node(segment):
    return FakeNode({"127.0.0.1": "local 127.0.0.1 dev lo"}, segment=segment)


def test_tunnel_on_every_node_is_inconclusive():
    nodes = [make_loopback_node(TUNNEL_MSS), make_loopback_node(TUNNEL_MSS)]

    assert find_dependencies(*nodes, name="127.0.0.1") is None


def test_node_without_tunnel_hosts_the_arbitrator():
    nodes = [make_loopback_node(ARBITRATOR_MSS), make_loopback_node(TUNNEL_MSS)]

    assert find_dependencies(*nodes, name="127.0.0.1") == (Dependency("arbitrator", node=1),)


@pytest.mark.parametrize(
    ("servers", "known_names", "expected"),
    [
        (["10.0.0.5"], "", (Dependency("name-server"),)),
        (["10.0.0.5"], "nas", ()),
        (["10.0.0.5", "10.0.0.254"], "", ()),
        (["10.0.0.254"], "", ()),
    ],
    ids=["a guest", "name resolved without DNS", "a second one elsewhere", "elsewhere"],
)
def test_name_server_may_be_a_guest(servers, known_names, expected):
    resolver = "".join(f"nameserver {server}\n" for server in servers)
    nodes = [
        FakeNode(
            macs={NAS: OTHER_MAC, "10.0.0.5": GUEST_MAC, "10.0.0.254": OTHER_MAC},
            known_names=known_names,
            resolver=resolver,
        )
        for _ in range(2)
    ]
    assert find_dependencies(*nodes, name="nas") == expected

    advice = dependencies.get_dns_advice(nodes, "nas")
    if not known_names:
        assert advice.endswith("run on every node: echo '10.0.0.9 nas' >> /etc/hosts")
