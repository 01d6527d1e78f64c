"""Two nodes without a daemon or an arbitrator, for testing the bindings to Corosync's libraries.

A test acts as the daemon itself, through a `Caller` on each node.
"""

from __future__ import annotations

import json
import os
import select
import signal
import subprocess
import time
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from tests.e2e.lab.namespaces import EXIT_TIMEOUT_S, signal_child, wait_for_child_pid
from tests.e2e.lab.network import Switch
from tests.e2e.lab.node import Node, corosync_conf
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings
from tests.e2e.lab.watch import Watch

ROOT = Path(__file__).parents[3]
CALLER_PATH = Path(__file__).with_name("caller.py")
START_TIMEOUT_S = 60
REPLY_TIMEOUT_S = 60
BOTH_NODES = frozenset({1, 2})

Event = dict[str, Any]


class Caller:
    """Drives `caller.py` on one node. `events` holds everything that has been read from it."""

    def __init__(self, node):
        python_path = os.pathsep.join([str(ROOT / "src"), str(ROOT)])
        self._process = subprocess.Popen(
            node.command(node.python, CALLER_PATH),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={**node.environment(), "PYTHONPATH": python_path},
            start_new_session=True,
        )
        self._pid = wait_for_child_pid(self._process)
        assert self._process.stdout is not None
        os.set_blocking(self._process.stdout.fileno(), False)
        self._buffer = b""
        self.events: list[Event] = []
        self.wait(lambda event: event.get("kind") == "ready", "the program starts")

    def send_command(self, **command):
        """Send a command, without waiting for a reply."""
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(command).encode() + b"\n")
        self._process.stdin.flush()

    def call(self, name, *arguments):
        """Call a function, and return the event with its result or error."""
        start = len(self.events)
        self.send_command(call=name, **{"with": arguments})
        return self.wait(
            lambda event: "answer" in event or "error" in event, f"{name} is answered", since=start
        )

    def call_for_result(self, name, *arguments):
        """Call a function that must succeed, and return its result."""
        return self.call(name, *arguments)["answer"]

    def wait(self, condition, description, seconds=REPLY_TIMEOUT_S, since=0):
        """Wait for and return the first event, from index `since`, that satisfies `condition`."""
        deadline = time.monotonic() + seconds
        while True:
            for event in self.events[since:]:
                if condition(event):
                    return event
            since = len(self.events)
            remaining_s = deadline - time.monotonic()
            assert remaining_s > 0, f"not within {seconds} s: {description}\n{self._format_tail()}"
            self._read(remaining_s)

    def get_events(self, kind):
        """Return all events of this kind so far."""
        # A round trip ensures that all earlier events have been read.
        self.call("dispatches")
        return [event for event in self.events if event.get("kind") == kind]

    def end(self):
        signal_child(self._process, self._pid, signal.SIGKILL)
        self._process.communicate(timeout=EXIT_TIMEOUT_S)

    def _format_tail(self):
        return "\n".join(map(str, self.events[-40:]))

    def _read(self, timeout_s):
        stdout = self._process.stdout
        assert stdout is not None
        readable, _, _ = select.select([stdout], [], [], timeout_s)
        if not readable:
            return
        chunk = os.read(stdout.fileno(), 65_536)
        assert chunk, f"the program on the node has ended: {self.events[-5:]}"
        *lines, self._buffer = (self._buffer + chunk).split(b"\n")
        self.events += map(json.loads, lines)


@dataclass
class BareNodes:
    """Two nodes that run only Corosync, with a quorum device in their configuration."""

    switch: Switch
    nodes: list[Node]
    watch: Watch
    settings: Settings
    config_version: int = 0

    def configure(self, **overrides):
        """Write a new corosync.conf on both nodes. `overrides` are fields of `Settings`."""
        self.config_version += 1
        settings = replace(self.settings, **overrides)
        text = corosync_conf(settings, self.nodes, "10.91.0.100", self.config_version)
        for node in self.nodes:
            node.configure(text, authkey=b"k" * 256)

    def reload(self):
        self.nodes[0].reload()

    @contextmanager
    def callers(self):
        """Yield a `Caller` for each node, once both cast the device's vote in a common ring."""
        callers: list[Caller] = []
        try:
            for node in self.nodes:
                caller = Caller(node)
                callers.append(caller)
                caller.call_for_result("track")
                caller.call_for_result("register", "Qdevice")
                caller.send_command(poll=True, every=0.1)
            self.wait_all_votes()
            yield callers[0], callers[1]
        finally:
            for caller in callers:
                caller.end()

    def wait_all_votes(self):
        """Wait until both nodes are in one ring, and count three votes."""

        def has_all_votes(state):
            return state.ring == state.members == BOTH_NODES and state.total_votes == 3

        self.watch.wait(
            lambda states: all(has_all_votes(states[node_id]) for node_id in BOTH_NODES),
            START_TIMEOUT_S,
            "both nodes have all votes",
        )

    def start(self, node):
        """Start Corosync on a node, and wait until it is quorate."""
        node.start_corosync()
        self.watch.wait(
            lambda states: states[node.number].quorate, START_TIMEOUT_S, f"{node.name} starts"
        )

    def end(self):
        for node in self.nodes:
            node.end()
        self.watch.end()
        self.switch.end()


@contextmanager
def bare_nodes(folder, suite=""):
    """Yield `BareNodes` that have formed one ring."""
    switch = Switch()
    nodes = [Node(switch, node_id, folder / f"n{node_id}", suite=suite) for node_id in (1, 2)]
    lab = BareNodes(switch, nodes, Watch(), Settings(token_ms=QUICK_TOKEN_MS))
    try:
        for node in nodes:
            node.power_on()
            lab.watch.add(node.number, node)
        lab.configure()
        for node in nodes:
            node.start_corosync()
        lab.watch.wait(
            lambda states: states[1].members == states[2].members == BOTH_NODES,
            START_TIMEOUT_S,
            "both nodes are in one ring",
        )
        yield lab
    finally:
        lab.end()
