"""Records the quorum state of a cluster's nodes, and measures overlap.

Overlap is time during which two partitions are quorate (split brain). Each node runs `monitor.py`,
which timestamps what Corosync reports. All times are in seconds of `time.monotonic()`.
"""

from __future__ import annotations

import json
import os
import selectors
import signal
import subprocess
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from tests.e2e.lab.namespaces import signal_child, wait_for_child_pid

# A shorter overlap cannot be distinguished from none: Corosync notifies two machines at slightly
# different times, and their monitors have to wait for a CPU.
OVERLAP_RESOLUTION_S = 0.1

MONITOR_PATH = Path(__file__).with_name("monitor.py")


@dataclass(frozen=True)
class State:
    """What Corosync reports on one node. The defaults describe a node without Corosync."""

    quorate: bool = False
    # The membership to which `quorate` applies. It lags behind `ring` during a change.
    members: frozenset[int] = frozenset()
    ring: frozenset[int] = frozenset()
    total_votes: int = 0
    expected_votes: int = 0
    # Whether the quorum device is registered, and whether it casts its vote for this node.
    device: bool = False
    cast: bool = False

    @property
    def is_quorate_alone(self):
        return self.quorate and len(self.members) == 1

    def after(self, event):
        """Return the state that results from an event of the monitor."""
        match event["kind"]:
            case "quorum":
                return replace(self, quorate=event["quorate"], members=frozenset(event["members"]))
            case "ring":
                return replace(self, ring=frozenset(event["members"]))
            case "votes":
                state = replace(self, total_votes=event["total"], expected_votes=event["expected"])
                return replace(state, device=event["device"], cast=event["cast"])
            case _:
                return State()

    def __str__(self):
        quorum = f"{'quorate' if self.quorate else 'no quorum'} in {sorted(self.members)}"
        return (
            f"{quorum}, ring {sorted(self.ring)}, votes {self.total_votes}/{self.expected_votes}"
            f"{' with the device' if self.cast else ''}"
        )


@dataclass(frozen=True)
class Change:
    """A node's new state, and the time at which it began."""

    at: float
    node: int
    state: State

    def __str__(self):
        return f"{self.at:.3f} node {self.node}: {self.state}"


# A predicate on the states of all nodes, by node ID.
Condition = Callable[[Mapping[int, State]], bool]


class Watch:
    """Collects the events of all nodes' monitors.

    The monitors timestamp their events, so it does not matter how late these are read.
    """

    def __init__(self):
        # The latest state that has been read, by node ID.
        self.now: dict[int, State] = {}
        self._changes: list[Change] = []
        self._monitors: dict[int, _Monitor] = {}
        self._selector = selectors.DefaultSelector()

    def add(self, node, machine):
        """Start monitoring a node whose machine has been powered on."""
        assert node not in self._monitors
        monitor = _Monitor(machine)
        self._monitors[node] = monitor
        self._selector.register(monitor.fd, selectors.EVENT_READ, node)
        self._record(Change(time.monotonic(), node, State()))

    def remove(self, node):
        """Stop monitoring a node that has lost power, and reset its state."""
        self._drain(node)
        monitor = self._monitors.pop(node)
        self._selector.unregister(monitor.fd)
        monitor.close()
        self._record(Change(time.monotonic(), node, State()))

    def forget(self, node):
        """Drop the state of a node that has been removed from the cluster."""
        del self.now[node]

    def wait(self, condition, seconds, description):
        """Wait for a `Condition`. Return the time at which it became true, or now if it is true."""
        self.read()
        if condition(self.now):
            return time.monotonic()
        deadline = time.monotonic() + seconds
        while (remaining_s := deadline - time.monotonic()) > 0:
            for key, _ in self._selector.select(remaining_s):
                true_at = [
                    change.at for change in self._apply_events(key.data) if condition(self.now)
                ]
                if true_at:
                    return true_at[0]
                self._monitors[key.data].assert_running()
        raise AssertionError(
            f"not within {seconds} s: {description}\n" + "\n".join(map(str, self._changes[-40:]))
        )

    def assert_stays(self, condition, seconds, description):
        """Assert that a `Condition` holds now, and after every change in the next `seconds`."""
        self.read()
        assert condition(self.now), f"{description}: {self.format_states()}"
        deadline = time.monotonic() + seconds
        while (remaining_s := deadline - time.monotonic()) > 0:
            for key, _ in self._selector.select(remaining_s):
                for change in self._apply_events(key.data):
                    assert condition(self.now), f"{description}, until {change}"
                self._monitors[key.data].assert_running()

    def format_states(self):
        """Return the states of all nodes as one line of text."""
        return "; ".join(f"node {node}: {state}" for node, state in sorted(self.now.items()))

    def read(self):
        """Process all events that the monitors have written so far."""
        for node in list(self._monitors):
            self._drain(node)

    def changes(self, since=0.0):
        """Return each node's state at `since`, followed by all later changes in time order."""
        self.read()
        ordered = sorted(self._changes, key=lambda change: change.at)
        initial = {
            change.node: replace(change, at=since) for change in ordered if change.at < since
        }
        return [*initial.values(), *(change for change in ordered if change.at >= since)]

    def overlap(self, since):
        """Return the longest overlap between `since` and now, in seconds."""
        return max(
            (end - start for start, end in overlaps(self.changes(since), time.monotonic())),
            default=0.0,
        )

    def lost_quorum(self, node, since):
        """Return those of `changes(since)` in which the node is inquorate."""
        return [
            change
            for change in self.changes(since)
            if change.node == node and not change.state.quorate
        ]

    def end(self):
        for node in list(self._monitors):
            self.remove(node)
        self._selector.close()

    def _drain(self, node):
        for _ in self._apply_events(node):
            pass

    def _apply_events(self, node):
        """Apply the node's pending events to `now` one at a time, and yield each change."""
        for event in self._monitors[node].read_events():
            change = Change(event["at"], node, self.now.get(node, State()).after(event))
            self._record(change)
            yield change

    def _record(self, change):
        self.now[change.node] = change.state
        self._changes.append(change)


def overlaps(changes, end):
    """Return the (start, end) intervals in which two partitions were quorate.

    `changes` must be in time order. The last state is taken to last until `end`.
    """
    states: dict[int, State] = {}
    intervals: list[tuple[float, float]] = []
    start: float | None = None
    for change in changes:
        states[change.node] = change.state
        is_split_brain = _is_split_brain(states)
        if is_split_brain and start is None:
            start = change.at
        elif not is_split_brain and start is not None:
            intervals.append((start, change.at))
            start = None
    return intervals if start is None else [*intervals, (start, end)]


def _is_split_brain(states):
    """Return whether a node is quorate without another node that still reports quorum."""
    quorate = {node: state for node, state in states.items() if state.quorate}
    return any(
        other not in state.members
        # Two nodes that are in each other's ring have merged, even if `members` still lags behind.
        and not (other in state.ring and node in quorate[other].ring)
        for node, state in quorate.items()
        for other in quorate
    )


def was_cast_in_failing_ring(changes, node, detection_s):
    """Return whether the device's vote began to count on a node whose ring was already failing.

    That is the case if the node's ring lost a member less than `detection_s` later.
    """
    previous: State | None = None
    cast_at: float | None = None
    for change in changes:
        if change.node != node:
            continue
        if previous is not None:
            if change.state.cast and not previous.cast:
                cast_at = change.at
            if (
                cast_at is not None
                # The node is in a new ring that is a proper subset of the previous one.
                and node in change.state.ring < previous.ring
                and change.at - cast_at < detection_s
            ):
                return True
        previous = change.state
    return False


class _Monitor:
    """The process that runs `monitor.py` on one machine."""

    def __init__(self, machine):
        self._process = subprocess.Popen(
            machine.command(machine.python, "-I", "-S", MONITOR_PATH),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            env=dict(machine.environment()),
            start_new_session=True,
        )
        self._pid = wait_for_child_pid(self._process)
        assert self._process.stdout is not None
        self.fd = self._process.stdout.fileno()
        os.set_blocking(self.fd, False)
        self._buffer = b""

    def read_events(self):
        """Return the events that have arrived since the last call, without blocking."""
        with suppress(BlockingIOError):
            while chunk := os.read(self.fd, 65536):
                self._buffer += chunk
        *lines, self._buffer = self._buffer.split(b"\n")
        return [json.loads(line) for line in lines]

    def assert_running(self):
        assert self._process.poll() is None, (
            f"the monitor ended with status {self._process.returncode}"
        )

    def close(self):
        signal_child(self._process, self._pid, signal.SIGKILL)
        self._process.communicate()
