"""Tests for joining and leaving with an unusual corosync.conf that Corosync accepts."""

from contextlib import ExitStack

import pytest

from tests.e2e.lab.joining import JoiningLab, require_openssh
from tests.e2e.lab.network import Switch

pytestmark = pytest.mark.slow

UNUSUAL_CONF = """\
# Nodes without nodeid: Corosync makes their numbers from the addresses.
totem {
\tversion: 02
\ttransport: udpu
\ttoken: 1000
}
nodelist: {
  node {
    ring0_addr: 10.91.0.1
    datacenterid: east
  }
  node {
    ring0_addr: 10.91.0.2
  }
}
quorum {
  provider: corosync_votequorum
}

totem {
  cluster_name: office
  config_version: +4
}
quorum: {
  expected_votes: 1
}
system {
  move_to_root_cgroup: no
  sched_rr: no
}""".replace("\n", "\r\n")


@pytest.fixture
def lab(real_nodes, tmp_path):
    """Two nodes that were started with `UNUSUAL_CONF`."""
    require_openssh()
    with ExitStack() as stack:
        switch = Switch()
        stack.callback(switch.end)
        lab = JoiningLab(switch, nodes=2, folder=tmp_path, quorum="")
        stack.callback(lab.end)
        for node in lab.nodes:
            (node.etc / "corosync.conf").write_bytes(UNUSUAL_CONF.encode())
        lab.start()
        yield lab


def test_join_and_remove_preserve_unusual_conf(lab):
    node = lab.nodes[0]
    status, output = lab.on(node, "plan")
    assert status == 0, output
    _, output = lab.on(node, "doctor", "--ssh", lab.ssh)
    assert "expected_votes must be 2" in output

    status, output = lab.join(lab.token())
    assert status == 0, f"{output}\n{lab.evidence()}"
    assert [member.quorum.device_votes for member in lab.nodes] == [1, 1]
    assert [member.quorum.expected_votes for member in lab.nodes] == [3, 3]

    status, output = lab.remove()
    assert status == 0, f"{output}\n{lab.evidence()}"

    # Each command increments the version, and the wrong `expected_votes` stays corrected.
    expected_conf = UNUSUAL_CONF.replace("config_version: +4", "config_version: 6")
    expected_conf = expected_conf.replace("expected_votes: 1", "expected_votes: 2")
    # Reading the file as text would hide a change of its line endings.
    final_conf = (node.etc / "corosync.conf").read_bytes().decode()
    assert final_conf == expected_conf
