"""Tests for renewing a group's keys after one of its three arbitrators was stolen.

The stolen arbitrator still has access to etcd. `test_stolen_arbitrator.py` covers the same with
real nodes.
"""

import re
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import arbitrator_process
from tests.support.servers.etcd import needs_etcd, run_etcd
from tests.support.servers.group_members import is_leader, run_on_member, wait_for_group

pytestmark = [pytest.mark.slow, needs_etcd]


def read_ca_key(data):
    return (data / "pki" / "ca.key").read_bytes()


def standby_ports(first):
    """Return the ports of the standbys that `first` lists."""
    return [
        int(member["address"].rpartition(":")[2])
        for member in first.status()["group"]["members"]
        if member["state"] == "stands_by" and member["address"]
    ]


def add_arbitrator(first, stack, folder):
    """Start another arbitrator, and wait until it has the group's files and `first` lists it."""
    url = re.search(r"https://\S+", run_on_member(first, "enroll", "arbitrator").stdout)[0]
    other = stack.enter_context(arbitrator_process(folder, "--join", url))
    wait_for_group(lambda: (other.data / "pki" / "ca.key").exists())
    wait_for_group(lambda: other.port in standby_ports(first))
    return other


def enable_authentication(etcd):
    """Require a login, and add the user "arbiter" with the password "old password"."""
    etcd.ctl("user", "add", "root:root")
    etcd.ctl("user", "grant-role", "root", "root")
    etcd.ctl("user", "add", "arbiter:old password")
    etcd.ctl("role", "add", "thirdvote")
    etcd.ctl("role", "grant-permission", "thirdvote", "--prefix=true", "readwrite", "/thirdvote/")
    etcd.ctl("user", "grant-role", "arbiter", "thirdvote")
    etcd.ctl("auth", "enable")


def run(*command):
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def test_stolen_arbitrator_gets_no_new_key(tmp_path):
    password = tmp_path / "password"
    password.write_text("old password\n")
    with run_etcd(tmp_path) as etcd, ExitStack() as stack:
        enable_authentication(etcd)
        url = f"etcd://arbiter@{etcd.hosts}/stolen?password-file={password}"
        options = ("--ledger", url, "--enroll-https", f"127.0.0.1:{free_port()}")
        first = stack.enter_context(arbitrator_process(tmp_path / "a", *options))
        wait_for_group(lambda: is_leader(first))
        second = add_arbitrator(first, stack, tmp_path / "b")
        stolen = add_arbitrator(first, stack, tmp_path / "c")
        stolen.stop()

        renewal = run_on_member(first, "ca", "renew", "--all")
        assert renewal.returncode == 0, renewal.stderr

        # The second arbitrator gets the new keys with the printed command.
        line = re.search(r"^  (echo .* --join -)$", renewal.stdout, re.MULTILINE)[1]
        serve_command = f"{sys.executable} -m thirdvote serve --data {second.data}"
        rejoin = run("sh", "-c", line.replace("thirdvote serve", serve_command))
        assert "can take over within a minute" in rejoin.stdout, rejoin.stderr
        wait_for_group(lambda: read_ca_key(second.data) == read_ca_key(first.data))

        # The stolen one cannot decrypt them.
        stolen_options = ("--data", str(stolen.data), "--listen", f"127.0.0.1:{free_port()}")
        stolen_start = run(sys.executable, "-m", "thirdvote", "serve", *stolen_options)
        assert stolen_start.returncode == 1, stolen_start.stderr
        assert "cannot be opened with" in stolen_start.stderr
        assert read_ca_key(stolen.data) != read_ca_key(first.data)
        assert read_ca_key(stolen.data) != read_ca_key(second.data)

        first.stop()
        wait_for_group(lambda: is_leader(second))
        assert "somebody without the group's key" not in second.log()
