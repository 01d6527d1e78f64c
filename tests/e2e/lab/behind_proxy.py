"""Arbitrators that the nodes reach through a TCP proxy, or through NAT."""

from __future__ import annotations

import sys
import time
from pathlib import Path

from tests.e2e.lab import proxy
from tests.e2e.lab.arbitrator import CONTROL_SOCKET, START_TIMEOUT_S, ThirdvoteArbitrator
from tests.e2e.lab.namespaces import POLL_INTERVAL_S, LabCommandError
from tests.e2e.lab.settings import Settings
from thirdvote.control_client import ControlClient

PORT = 5403
GATEWAY_ADDRESS = "172.17.0.1"
CONTAINER_ADDRESS = "172.17.0.2"

# An nftables ruleset that makes all nodes appear to connect from the router's address.
ROUTER_ADDRESS = "10.91.0.254"
NAT_RULESET = (
    "table ip nat { chain input { type nat hook input priority 100; "
    f"tcp dport {{ 5403, 5443 }} snat to {ROUTER_ADDRESS}; }}; }}"
)


def start_proxy(arbitrator, port, to_address="127.0.0.1"):
    """Start a proxy from `port` on the arbitrator's machine to its server. Wait until it is up."""
    program = arbitrator.start(
        "proxy", sys.executable, proxy.__file__, arbitrator.address, port, to_address, PORT
    )
    deadline = time.monotonic() + START_TIMEOUT_S
    while f"{arbitrator.address}:{port}" not in arbitrator.run("ss", "-tlnH"):
        if not program.running or time.monotonic() >= deadline:
            log = program.log.read_text(errors="replace")
            raise LabCommandError(f"the proxy did not start:\n{log}")
        time.sleep(POLL_INTERVAL_S)


class ProxiedArbitrator(ThirdvoteArbitrator):
    """An arbitrator that listens on the loopback interface, behind a proxy."""

    def __init__(self, switch, folder, options=(), **kwargs):
        super().__init__(switch, folder, ("--listen", f"127.0.0.1:{PORT}", *options), **kwargs)

    def start_server(self):
        super().start_server()
        start_proxy(self, PORT)


class BridgedArbitrator(ThirdvoteArbitrator):
    """An arbitrator in its own network behind a proxy, like a container on Docker's bridge.

    All nodes appear to connect from the gateway's address.
    """

    program = ("ip", "netns", "exec", "container", *ThirdvoteArbitrator.program)

    def power_on(self):
        super().power_on()
        for command in (
            "netns add container",
            "link add bridge0 type veth peer name eth0 netns container",
            f"address add {GATEWAY_ADDRESS}/24 dev bridge0",
            "link set bridge0 up",
            f"-n container address add {CONTAINER_ADDRESS}/24 dev eth0",
            "-n container link set eth0 up",
            "-n container link set lo up",
        ):
            self.run("ip", *command.split())

    def start_server(self):
        super().start_server()
        start_proxy(self, PORT, CONTAINER_ADDRESS)


class NatArbitrator(ThirdvoteArbitrator):
    """An arbitrator behind NAT, whose cluster has reported that there is no proxy in between."""

    def power_on(self):
        super().power_on()
        self.run("nft", NAT_RULESET)

    def start_server(self):
        super().start_server()
        settings = Settings()
        times = {
            "token": settings.token_ms,
            "timeout": 1_250,
            "sync_timeout": 30_000,
            "direct": True,
        }
        request = {"command": "tell-times", "cluster": settings.cluster_name, "times": times}
        with ControlClient(Path(f"/proc/{self.pid}/root{CONTROL_SOCKET}")) as client:
            client.request(request)
