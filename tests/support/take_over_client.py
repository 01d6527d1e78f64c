"""Send real requests to POST /take-over, and play a take-over against a real arbitrator."""

import asyncio
import json
import ssl
from contextlib import closing
from http.client import HTTPSConnection

from tests.support.fakes.node_pair import HEARTBEAT_MS, NODE_IDS
from tests.support.fakes.nodes import ArbitratorAddress, FakeNode
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.types import ClusterName, NodeId, RingId, Vote

CLUSTER = "office"
# The body of POST /times for a Proxmox VE cluster.
REPORTED_TIMEOUTS = {
    "token": 3000,
    "timeout": 1250,
    "sync_timeout": 30000,
    "wait_for_all": False,
    "proxmox": True,
    "boot_guard": True,
    "boot_guard_version": 2,
}


def post(port, certificate, body, path="/take-over"):
    """Send a POST request, and return the status and text of the response.

    `certificate` is the path of a PEM file that includes the key, or None.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if certificate is not None:
        context.load_cert_chain(certificate)
    with closing(
        HTTPSConnection("127.0.0.1", port, timeout=WAIT_TIMEOUT_S, context=context)
    ) as connection:
        connection.request("POST", path, body)
        response = connection.getresponse()
        return response.status, response.read().decode()


def build_body(step, node=2, began_s=5, **fields):
    """Return the JSON body for one step of POST /take-over."""
    return json.dumps({"step": step, "node": node, "began_s": began_s, **fields}).encode()


def write_settings(directory):
    """Write a settings file, and return the command-line options that load it.

    With these settings the vote moves at once, instead of 80 s after a confirmation.
    """
    path = directory / "settings.toml"
    path.write_text(f'[clusters.{CLUSTER}]\nha-guests = "off"\n')
    return "--config", str(path)


def create_node(arbitrator, node_id):
    """Return a fake node of `CLUSTER` that has not yet connected."""
    address = ArbitratorAddress("127.0.0.1", arbitrator.port, None)
    return FakeNode(ClusterName(CLUSTER.encode()), node_id, NODE_IDS, address, HEARTBEAT_MS)


async def take_over(arbitrator, https_port, **fields):
    """Fail over from node 1 to node 2 after a split, and report the take-over with `fields`."""
    certificate = arbitrator.authority().issue(CLUSTER)
    status, text = await asyncio.to_thread(
        post, https_port, certificate, json.dumps(REPORTED_TIMEOUTS), "/times"
    )
    assert status == 200, text
    nodes = [create_node(arbitrator, node_id) for node_id in NODE_IDS]
    node1, node2 = nodes
    try:
        for node in nodes:
            await node.power_on()
        for node in nodes:
            await node.wait_for(Vote.ACK, WAIT_TIMEOUT_S)
        for node in nodes:
            node.enter_ring(RingId(NodeId(node.node_id), 5), node.node_id)
        await node1.wait_for(Vote.ACK, WAIT_TIMEOUT_S)
        await node2.wait_for(Vote.NACK, WAIT_TIMEOUT_S)
        node1.leave()
        await node2.wait_for(Vote.ACK, WAIT_TIMEOUT_S)

        for step in ("check", "done"):
            body = build_body(step, **fields)
            status, text = await asyncio.to_thread(post, https_port, certificate, body)
            assert status == 200, text
    finally:
        for node in nodes:
            node.leave()


async def reconnect_node_2(arbitrator):
    """Connect node 2 alone, and return the cluster's snapshot once the node has the vote."""
    node = create_node(arbitrator, 2)
    node.enter_ring(RingId(NodeId(2), 5), 2)
    try:
        await node.power_on()
        await node.wait_for(Vote.ACK, WAIT_TIMEOUT_S)
        return arbitrator.clusters()[CLUSTER]
    finally:
        node.leave()
