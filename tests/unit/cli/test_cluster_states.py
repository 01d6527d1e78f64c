"""Run every read-only command against a real arbitrator, in each state of a cluster."""

import time
from contextlib import ExitStack, contextmanager, suppress
from itertools import product
from types import SimpleNamespace
from unittest import mock

import click
import pytest

from tests.support.command_line import run_thirdvote
from tests.support.fakes.raw_nodes import BOTH_NODES, wait_for_vote
from tests.support.servers.arbitrator_process import ring
from tests.support.servers.arbitrator_thread import arbitrator_thread
from tests.support.waiting import poll_until
from thirdvote.cli import output, watch
from thirdvote.cli.main import thirdvote
from thirdvote.common.snapshot import fetch_snapshot
from thirdvote.control_client import ControlClient
from thirdvote.doctor import collect_arbitrator, collect_node
from thirdvote.doctor.observations import NodeFacts
from thirdvote.errors import UserError
from thirdvote.node_setup.execution.host import CommandResult, LocalHost
from thirdvote.types import Vote

# The commands that only read from the arbitrator, each with the arguments that name a cluster.
READ_ONLY_COMMANDS = {
    "ca list": "office",
    "ca show": "",
    "clusters": "office",
    "config": "",
    "dashboard": "",
    "dashboard notes": "office",
    "doctor": "",
    "enroll status": "",
    "history": "office",
    "may-be-off": "office",
    "name": "office",
    "notify status": "",
    "ok-to-stop": "office",
    "plan": "--cluster office",
    "status": "",
    "watch": "office",
}

# These commands change something, or do not use an arbitrator on this host.
OTHER_COMMANDS = {
    *("backup", "restore", "release", "serve", "demo", "simulate", "compat", "completion"),
    *("ca export-nss", "ca import-nss", "ca renew", "ca revoke", "ca sign"),
    *("dashboard password", "dashboard token", "notify test", "group check", "group remove"),
    *("enroll arbitrator", "enroll close", "enroll open", "enroll token"),
    *("check", "join", "node", "remove", "setup", "tune"),
}

# The arbitrator runs without the child processes that these commands ask for.
FAILING_COMMANDS = {"dashboard", "dashboard notes", "enroll status"}

# The fake nodes send no heartbeats, and must not time out on a busy machine.
HEARTBEAT_MS = 60_000


def iter_commands(group=thirdvote, prefix=""):
    """Yield the name and the object of each command that can be run."""
    for name in group.list_commands(None):
        command = group.get_command(None, name)
        is_group = isinstance(command, click.Group)
        if not is_group or command.invoke_without_command:
            yield prefix + name, command
        if is_group:
            yield from iter_commands(command, f"{prefix}{name} ")


def iter_command_lines():
    """Yield each read-only command with and without the cluster's name, and `--json`."""
    for name, command in iter_commands():
        if name in READ_ONLY_COMMANDS:
            has_json = any("--json" in parameter.opts for parameter in command.params)
            scopes = sorted({"", READ_ONLY_COMMANDS[name]})
            for scope, option in product(scopes, ["", "--json"] if has_json else [""]):
                yield name, f"{name} {scope} {option}".split()


@pytest.fixture
def isolated_commands(monkeypatch):
    """Keep the commands from examining this host, and let `watch` end after its first screen."""
    monkeypatch.setattr(LocalHost, "run", lambda *_, **__: CommandResult(1, b"", ""))
    monkeypatch.setattr(collect_node, "collect_quick", lambda host: NodeFacts(host.name, ""))
    monkeypatch.setattr(collect_arbitrator, "is_stock_arbitrator", lambda: False)
    monkeypatch.setattr(ControlClient, "subscribe", lambda *_: iter(()))
    interrupt = mock.Mock(side_effect=click.Abort)
    monkeypatch.setattr(watch, "time", SimpleNamespace(monotonic=time.monotonic, sleep=interrupt))
    monkeypatch.setenv("TERM", "xterm")


@contextmanager
def connect_cluster(arbitrator):
    """Yield the two nodes of the cluster "office", once they have the vote."""
    context = arbitrator.client_context("office")
    with arbitrator.node() as first, arbitrator.node() as second:
        nodes = (first, second)
        for node_id, node in enumerate(nodes, start=1):
            node.preinit(b"office")
            node.start_tls(context)
            node.init(node_id, heartbeat_ms=HEARTBEAT_MS)
            node.send_node_lists(ring(1, 1), BOTH_NODES, BOTH_NODES)
        for node in nodes:
            wait_for_vote(node, Vote.ACK)
        yield nodes


def describe_state(arbitrator):
    with ControlClient(arbitrator.control_path) as client:
        snapshot = fetch_snapshot(client)
    for cluster in snapshot.connected:
        return "one node off" if cluster.stopped else "healthy"
    for cluster in snapshot.offline:
        if cluster.revoked:
            return "revoked"
        return "just restarted" if cluster.awaited else "offline"
    return "none"


@contextmanager
def arbitrator_in_state(state, data):
    """Yield an arbitrator whose cluster has gone through the steps that lead to `state`."""
    with ExitStack() as cluster, ExitStack() as service:
        arbitrator = service.enter_context(arbitrator_thread(data))
        if state != "none":
            first, second = cluster.enter_context(connect_cluster(arbitrator))
        match state:
            case "one node off":
                # A daemon that is stopped ends its TLS session, and waits for no answer.
                with suppress(OSError):
                    second.socket.unwrap()
                first.send_node_lists(ring(1, 2), BOTH_NODES, [1])
            case "offline":
                cluster.close()
            case "revoked":
                assert run_thirdvote("ca", "revoke", "office", "--data", data) == 0
            case "removed":
                assert run_thirdvote("ca", "revoke", "office", "--remove", "--data", data) == 0
            case "just restarted":
                service.close()
                arbitrator = service.enter_context(arbitrator_thread(data))
        expected = "none" if state == "removed" else state
        poll_until(lambda: describe_state(arbitrator) == expected, f"the state is {expected}")
        yield arbitrator


def test_every_command_is_classified():
    assert {name for name, _ in iter_commands()} == READ_ONLY_COMMANDS.keys() | OTHER_COMMANDS


@pytest.mark.usefixtures("isolated_commands")
@pytest.mark.parametrize(
    "state", ["none", "healthy", "one node off", "offline", "revoked", "removed", "just restarted"]
)
def test_read_only_commands_do_not_crash(state, tmp_path, monkeypatch):
    errors = {}
    with arbitrator_in_state(state, tmp_path / "data") as arbitrator:
        for (name, arguments), is_terminal in product(iter_command_lines(), (False, True)):
            if is_terminal and "--json" in arguments:
                continue
            monkeypatch.setattr(output, "is_terminal", mock.Mock(return_value=is_terminal))
            try:
                run_thirdvote(*arguments, "--data", arbitrator.data)
            except UserError as error:
                errors[name] = error

    # A command may report that the cluster is not connected, but not an undecodable response.
    assert not [error for error in errors.values() if "same version" in (error.hint or "")]
    if state in ("healthy", "one node off"):
        assert errors.keys() == FAILING_COMMANDS
