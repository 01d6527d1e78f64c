"""Tests for a virtual IP address that follows the leader, with the manual's keepalived setup."""

import shutil
import sys

import pytest

from tests.e2e.lab.group import Group, Host, running_group, wait
from tests.e2e.lab.group_faults import ALONE, HANGS, KILLED, POWER, STOPPED, TOGETHER, observe
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings
from tests.support.doc_commands import read_marked_blocks
from tests.support.servers.etcd import needs_etcd

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(900),
    needs_etcd,
    pytest.mark.skipif(shutil.which("keepalived") is None, reason="not installed: keepalived"),
]

VIRTUAL_ADDRESS = "10.91.0.20"


class HostWithKeepalived(Host):
    def start_server(self):
        """Start the arbitrator and keepalived, unless they are already running."""
        super().start_server()
        if self.keepalived is None or not self.keepalived.running:
            self.write_check()
            text = read_marked_blocks()["keepalived"]
            text = text.replace("/usr/bin/thirdvote", "/var/lib/thirdvote.sh")
            text = text.replace("eth0", "lan").replace("192.0.2.20", VIRTUAL_ADDRESS)
            (self.folder / "lib" / "keepalived.conf").write_text(text, encoding="utf-8")
            options = ("--dont-fork", "--log-console", "--use-file", "/var/lib/keepalived.conf")
            self.keepalived = self.start("keepalived", "keepalived", *options)

    def write_check(self, preamble=""):
        """Write the script that keepalived runs, starting with the shell lines in `preamble`."""
        program = self.folder / "lib" / "thirdvote.sh"
        # Replace the script atomically, because a shell may be reading it.
        new = program.with_suffix(".new")
        new.write_text(
            f'#!/bin/sh\n{preamble}exec {sys.executable} -m thirdvote "$@"\n', encoding="utf-8"
        )
        new.chmod(0o755)
        new.replace(program)

    def power_on(self):
        super().power_on()
        self.keepalived = None


class GroupWithKeepalived(Group):
    address = VIRTUAL_ADDRESS
    kind = HostWithKeepalived


@pytest.fixture(scope="module")
def cluster(real_nodes, tmp_path_factory):
    settings = Settings(token_ms=QUICK_TOKEN_MS)
    directory = tmp_path_factory.mktemp("keepalived")
    with running_group(settings, directory, GroupWithKeepalived) as running:
        yield running


@pytest.mark.parametrize(
    ("fault", "cluster_state"),
    [
        pytest.param(POWER, TOGETHER, id="power"),
        pytest.param(STOPPED, TOGETHER, id="stopped"),
        pytest.param(KILLED, ALONE, id="killed"),
        pytest.param(HANGS, TOGETHER, id="hangs"),
    ],
)
def test_nodes_find_the_next_leader(cluster, fault, cluster_state):
    outcome = observe(cluster, fault, cluster_state).expect_safe()
    print(f"{fault.name}, nodes {cluster_state}: votes resumed after {outcome.recovery_s:.1f} s")


def test_leader_on_a_busy_host_keeps_the_address(cluster):
    """On a busy host, `docker exec` takes longer than the check interval."""
    leader = cluster.arbitrator.leader()
    leader.write_check("sleep 3\ntouch /var/lib/checked\n")
    try:
        wait((leader.folder / "lib" / "checked").exists, "keepalived lets a slow check end")
        wait(
            lambda: VIRTUAL_ADDRESS in leader.run("ip", "address", "show", "lan"),
            "the leader has the address",
        )
    finally:
        leader.write_check()
