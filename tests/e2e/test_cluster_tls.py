"""Tests for every combination of the node's and the server's TLS modes.

The `shared_cluster` fixture in conftest.py builds one cluster from `SETTINGS` and `NODES`.
"""

import re

import pytest

from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings

pytestmark = pytest.mark.slow

SETTINGS = Settings(token_ms=QUICK_TOKEN_MS)
NODES = 2

EXIT_TIMEOUT_S = 60


@pytest.mark.parametrize(
    ("server_mode", "node_mode", "active"),
    [
        ("off", "off", "No"),
        ("off", "on", "No"),
        ("on", "off", "No"),
        ("on", "on", "Yes (client certificate verified)"),
        ("on", "required", "Yes (client certificate verified)"),
        ("req", "on", "Yes (client certificate verified)"),
        ("req", "required", "Yes (client certificate verified)"),
    ],
)
def test_compatible_modes_connect(shared_cluster, server_mode, node_mode, active):
    set_modes(shared_cluster, server_mode, node_mode)
    shared_cluster.restore()

    listing = shared_cluster.arbitrator.qnetd_tool("-lv")
    assert re.findall(r"TLS active:\t+(.*)", listing) == [active, active]


@pytest.mark.parametrize(("server_mode", "node_mode"), [("off", "required"), ("req", "off")])
def test_incompatible_modes_stop_the_stock_daemon(shared_cluster, server_mode, node_mode):
    """The nodes stay quorate with their own two votes."""
    set_modes(shared_cluster, server_mode, node_mode)
    shared_cluster.arbitrator.start_server()
    for node in shared_cluster.nodes:
        node.start_qdevice()

    exit_statuses = [node.qdevice.wait(EXIT_TIMEOUT_S) for node in shared_cluster.nodes]
    assert exit_statuses == [1, 1]
    shared_cluster.watch.wait(
        lambda now: all(
            state.quorate and state.total_votes == 2 and not state.cast for state in now.values()
        ),
        seconds=5,
        description="two votes on both nodes",
    )
    assert 'Cluster "' not in shared_cluster.arbitrator.qnetd_tool("-l")


def set_modes(cluster, server_mode, node_mode):
    """Stop the daemons and the server, and set their TLS modes."""
    for node in cluster.nodes:
        node.stop_qdevice()
    cluster.arbitrator.stop_server()
    cluster.arbitrator.tls = server_mode
    cluster.configure(tls=node_mode)
