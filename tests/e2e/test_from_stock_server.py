"""Test that one pasted command moves a cluster from the stock server to ours, as in the manual."""

import json
import shlex
import shutil

import pytest

from tests.e2e.lab.arbitrator import QnetdArbitrator
from tests.e2e.lab.cluster import enroll_nodes
from tests.e2e.lab.corosync_conf import write_and_reload
from tests.e2e.lab.joining import joining_lab
from tests.e2e.lab.joining_checks import assert_votes
from tests.e2e.lab.terminal import Terminal

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        shutil.which("corosync-qnetd") is None, reason="needs Debian's corosync-qnetd"
    ),
]

# The section that `pvecm qdevice setup` writes.
DEVICE_SECTION = """\
  device {{
    model: net
    votes: 1
    net {{
      tls: on
      host: {}
      algorithm: ffsplit
    }}
  }}
"""


def connect_to_stock_server(lab, stock):
    """Set the cluster up as `pvecm qdevice setup` does, and wait for the vote."""
    stock.power_on()
    enroll_nodes(lab.nodes, stock, "office")
    stock.start_server()
    device = DEVICE_SECTION.format(stock.address)
    write_and_reload(lab, lab.nodes[0].conf.replace("votequorum\n", "votequorum\n" + device))
    for node in lab.nodes:
        node.run("systemctl", "enable", "--now", "corosync-qdevice")
    lab.wait(
        lambda: all(node.quorum.total_votes == 3 for node in lab.nodes),
        "the stock server gives its vote",
    )


def test_pasted_command_replaces_the_stock_server(real_nodes, tmp_path):
    with joining_lab(tmp_path) as lab:
        stock = QnetdArbitrator(lab.switch, tmp_path / "old", server="stock", name="old", number=99)
        try:
            connect_to_stock_server(lab, stock)
            assert 'Cluster "office"' in stock.qnetd_tool("-l")

            first = lab.nodes[0]
            with Terminal(first, PATH=first.environment()["PATH"]) as terminal:
                join_command = lab.create_token()["join_command"]
                line = f"{join_command} --ssh {shlex.quote(lab.ssh)} --replace"
                status, output = terminal.run(line, ("Type y or n: ", "y\n"))

            assert status == 0, f"{output}\n{lab.evidence()}"
            assert_votes(lab, device=1)
            assert stock.address not in first.conf
            assert 'Cluster "office"' not in stock.qnetd_tool("-l")
            (cluster,) = json.loads(lab.arbitrator.thirdvote("clusters", "--json"))
            assert cluster["name"] == "office"
        finally:
            stock.end()
