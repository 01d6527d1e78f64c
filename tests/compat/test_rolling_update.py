"""Tests that update a running group from the last release, member by member, and roll it back."""

import asyncio
import json
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.compat.archives import export_source
from tests.compat.releases import LAST_RELEASE
from tests.e2e.lab.settled_group import wait_until_settled
from tests.style.tree import ROOT
from tests.support.fakes.nodes import ArbitratorAddress, FakeNode
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S, ArbitratorProcess
from tests.support.servers.etcd import needs_etcd, run_etcd
from tests.support.servers.group_members import (
    copy_group_key,
    run_on_member,
    wait_for_group,
    wait_until_leader,
)
from thirdvote.control_client import ControlClient
from thirdvote.types import ClusterName, Vote

pytestmark = [pytest.mark.slow, needs_etcd]

CLUSTER = "office"
NODE_IDS = (1, 2)
HEARTBEAT_MS = 8_000

TIMEOUT_REPORT = {"token": 5_000, "timeout": 2_000, "sync_timeout": 30_000, "wait_for_all": False}

# A log line with one of these texts reports an error, or values in etcd that are not trusted.
ALARMING_TEXTS = (" error ", "Traceback", "without the group's key", "or somebody else")


@pytest.fixture(params=["required", "off"], ids=["tls", "no tls"])
def tls(request):
    return request.param


@pytest.fixture
def last_source(tmp_path):
    return export_source(LAST_RELEASE, tmp_path / "last")


@pytest.fixture
def members(tls, last_source, tmp_path):
    """Three arbitrators of the last release, in the first term of a new group. The first leads."""
    with run_etcd(tmp_path) as etcd, ExitStack() as stack:
        members = []
        for name in ("a", "b", "c"):
            options = ["--ledger", etcd.url(), "--tls", tls]
            if tls != "off":
                options += ["--enroll-https", f"127.0.0.1:{free_port()}"]
                if members:
                    copy_group_key(members[0], tmp_path / name)
            member = ArbitratorProcess(tmp_path / name, *options)
            select_source(member, last_source)
            stack.callback(member.stop)
            member.start()
            members.append(member)
            wait_until_leader(members[0])
        wait_until_settled(*members)
        # The leader may have sent its first heartbeat before it created the group's key.
        wait_for_group(lambda: all(map(lists_three_proven_members, members)))
        yield members


def select_source(member, source):
    """Make the member's next start, and its commands, use the program in `source`."""
    member.environment["PYTHONPATH"] = str(source)
    # The version cannot tell the two programs apart until it is raised for the next release.
    command = [sys.executable, "-c", "import thirdvote; print(thirdvote.__file__)"]
    location = subprocess.check_output(command, text=True, env=member.environment)
    assert location.startswith(str(source))


async def test_group_is_updated_and_rolled_back_member_by_member(members, tls, last_source):
    """The nodes run in the event loop, so everything that blocks runs in a thread."""
    has_tls = tls != "off"
    leader = members[0]
    context = leader.client_context(CLUSTER) if has_tls else None
    address = ArbitratorAddress("127.0.0.1", leader.port, context)
    name = ClusterName(CLUSTER.encode())
    nodes = [FakeNode(name, node_id, NODE_IDS, address, HEARTBEAT_MS) for node_id in NODE_IDS]
    try:
        await connect_nodes(nodes, leader)
        # Without TLS, a group shares only its ledger and its history.
        if has_tls:
            await asyncio.to_thread(fill_shared_files, leader)
            await asyncio.to_thread(wait_for_shared_files, members)

        for source in (ROOT / "src", last_source):
            events = await asyncio.to_thread(wait_for_vote_in_history, leader)
            for standby in (member for member in members if member is not leader):
                assert await asyncio.to_thread(replace_member, members, standby, source) is leader
                assert [node.vote for node in nodes] == [Vote.ACK, Vote.ACK]

            leader = await asyncio.to_thread(replace_member, members, leader, source)

            # Check the ledger first, because the nodes would give it a new record.
            check_ledger(leader)
            await connect_nodes(nodes, leader)
            await asyncio.to_thread(check_history, leader, events)
            if has_tls:
                await asyncio.to_thread(check_shared_files, leader)
            check_logs(members)
    finally:
        for node in nodes:
            node.leave()


async def connect_nodes(nodes, leader):
    """Connect the nodes to the leader, as a shared address would, and wait for their votes."""
    for node in nodes:
        node.address = ArbitratorAddress("127.0.0.1", leader.port, node.address.context)
        await node.power_on()
    for node in nodes:
        await node.wait_for(Vote.ACK, WAIT_TIMEOUT_S)


def replace_member(members, member, source):
    """Restart a member with another program, check the group, and return its only leader."""
    assert member.stop() == 0
    select_source(member, source)
    member.notified.clear()
    member.start()

    leader = wait_until_settled(*members)
    for observer in members:
        assert lists_three_proven_members(observer)
        assert observer.status()["group"]["problem"] is None
    check_logs(members)
    return leader


def lists_three_proven_members(observer):
    return [member["proven"] for member in observer.status()["group"]["members"]] == [True] * 3


def check_logs(members):
    lines = [line for member in members for line in member.log().splitlines()]
    assert [line for line in lines if any(text in line for text in ALARMING_TEXTS)] == []


def check_ledger(leader):
    ledger = leader.status()["ledger"]
    assert ledger["state"] == "ok"
    assert ledger["records"] == 1
    assert ledger["past_complete"] is True


def run_command(member, *words):
    result = run_on_member(member, *words)
    assert result.returncode == 0, result.stderr
    return result.stdout


def list_events(leader):
    events = json.loads(run_command(leader, "history", CLUSTER, "--since", "1d", "--json"))
    return {(event["time"], event["event"]) for event in events}


def wait_for_vote_in_history(leader):
    """Return the events of the history, once they include a vote."""
    wait_for_group(lambda: any(event == "vote-sent" for _, event in list_events(leader)))
    return list_events(leader)


def check_history(leader, earlier_events):
    wait_for_group(lambda: earlier_events <= list_events(leader))


def fill_shared_files(leader):
    leader.wait_for_log("https listens")
    run_command(leader, "enroll", "token", "branch", "--for", "24h")
    run_command(leader, "name", CLUSTER, "1=left")
    run_command(leader, "may-be-off", CLUSTER, "2")
    with ControlClient(leader.control_path) as client:
        client.request({"command": "tell-times", "cluster": CLUSTER, "times": TIMEOUT_REPORT})


def wait_for_shared_files(members):
    """Wait for the last change. The leader needs some seconds to share it, and is stopped soon."""
    paths = [member.data / "names.jsonl" for member in members]
    wait_for_group(lambda: all(path.exists() and '"times"' in path.read_text() for path in paths))


def check_shared_files(leader):
    cluster = leader.clusters()[CLUSTER]
    assert {"node": 1, "name": "left", "source": "administrator"} in cluster["names"]
    assert cluster["may_be_off"] == [2]
    assert cluster["times"]["token_ms"] == TIMEOUT_REPORT["token"]
    wait_for_group(lambda: "branch" in run_on_member(leader, "enroll", "status").stdout)
