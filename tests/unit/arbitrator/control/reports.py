"""A node's report, and the helpers that send it to the control socket."""

from hashlib import sha256

from tests.unit.arbitrator.control.helpers import TIMES, encode_join
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import NodeList
from thirdvote.core.protocol.options import NodeListType
from thirdvote.core.voting.interface import Connected, Received
from thirdvote.node_setup.nodes import node_files
from thirdvote.types import NodeInfo


def select(files):
    return {file.path: sha256(file.content).hexdigest() for file in files}


FILES = select(node_files.ALL_FILES)
DEBIAN_FILES = select(node_files.UPGRADE_HOOK + node_files.REPORT_FILES)
GUARD_PATH = node_files.BOOT_GUARDS[1].path
SETUP = TIMES | {
    "timeout": 10_000,
    "config_version": 4,
    "votes": [[0, 1], [1, 1], [2, 1]],
    "boot_guard": True,
    "boot_guard_version": 2,
    "timer": True,
    "has_ha": False,
}
REPORT = {
    "node": 1,
    "ring": "1.1",
    "config_version": 4,
    "token": 5_000,
    "consensus": 6_000,
    "timeout": 10_000,
    "sync_timeout": 30_000,
    "wait_for_all": False,
    "votes": 1,
    "expected_votes": 3,
    "links": [0, 1],
    "links_down": [[1, 2]],
    "watchdog": False,
    "files": FILES,
}


def connect(server, nodes=(1, 2), version=4):
    """Connect node 1, in ring 1.1."""
    server.feed(Connected(1_000, "192.0.2.1:1"))
    config = NodeList(
        3, NodeListType.INITIAL_CONFIG, nodes=tuple(map(NodeInfo, nodes)), config_version=version
    )
    server.feed(Received(1_000, encode_join(b"c") + encode(config)))


async def report(client, cluster="c", **changes):
    return await client.call(command="node-report", cluster=cluster, report=REPORT | changes)
