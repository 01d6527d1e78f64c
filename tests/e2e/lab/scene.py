"""Injects one fault into a cluster, and measures how its nodes react.

The *winners* of a fault are the nodes that have quorum in the end. Points in time are in seconds
of `time.monotonic()`.
"""

from __future__ import annotations

import random
import re
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from tests.e2e.lab.arbitrator import Arbitrator
from tests.e2e.lab.cluster import Cluster
from tests.e2e.lab.watch import Change, State
from thirdvote.common.qdevice.settings import DEFAULT_LEASE_MS
from thirdvote.core.portable.quorum_device import effective_token_ms

# A cluster must settle within a fixed time, which covers quorum.device.sync_timeout (30 s), plus
# the time that Corosync needs to detect this number of failures.
SETTLE_BASE_S = 80.0
SETTLE_DETECTIONS = 5.0

# An outcome counts only if it still holds after this time.
STABLE_PERIOD_S = 2.0

# The arbitrator's port on the switch, and its TCP port.
ARBITRATOR = "arbitrator"
ARBITRATOR_PORT = 5403

# In the output of `ss -i`: the milliseconds since a socket last sent data.
LAST_SENT = re.compile(r"\blastsnd:(\d+)")


@dataclass(frozen=True)
class Scene:
    """The context in which a fault runs: the cluster, and helpers for timing and partitions."""

    cluster: Cluster[Arbitrator]
    # Seeded, so that a run can be repeated.
    rng: random.Random
    # When the fault occurs within the heartbeat of the affected node, from 0 (just after an echo
    # request) to 1. None means at random.
    moment: float | None = None
    # The time of one echo request, by node ID. It is only filled if `moment` is set.
    echo_times: Mapping[int, float] = field(default_factory=dict)
    steps: list[tuple[float, str]] = field(default_factory=list)

    def log_step(self, description):
        """Add a step to the timeline that is shown after a failure."""
        self.steps.append((time.monotonic(), description))

    @property
    def heartbeat_s(self):
        return heartbeat_s(self.cluster.settings)

    @property
    def detection_s(self):
        return detection_s(self.cluster)

    def node(self, number):
        return self.cluster.node(number)

    def pause(self, min_s, max_s):
        """Sleep for a random time within a range."""
        time.sleep(self.rng.uniform(min_s, max_s))

    def pause_within_heartbeat(self, node_id):
        """Sleep for up to one heartbeat: until `moment` in this node's heartbeat, or at random."""
        if self.moment is None:
            self.pause(0.0, self.heartbeat_s)
        else:
            target = self.echo_times[node_id] + self.moment * self.heartbeat_s
            time.sleep((target - time.monotonic()) % self.heartbeat_s)

    def split(self, *partitions):
        """Split the nodes into partitions of node IDs. All of them still reach the arbitrator."""
        self.cluster.switch.partition(*(port_names(node_ids) for node_ids in partitions))

    def isolate(self, *node_ids):
        """Cut these nodes off from the other nodes and from the arbitrator."""
        others = [node.name for node in self.cluster.nodes if node.number not in node_ids]
        self.cluster.switch.partition(port_names(node_ids), [*others, ARBITRATOR])

    def wait_for_winners(self, *node_ids):
        """Wait until these nodes, and no others, have quorum."""
        partition = frozenset(node_ids)
        self.cluster.watch.wait(
            lambda states: is_only_quorate_partition(states, partition),
            settle_timeout_s(self.cluster),
            f"only nodes {sorted(partition)} have quorum",
        )


@dataclass(frozen=True)
class Fault:
    """A fault, and what is expected of the cluster after it."""

    name: str
    # Injects the fault, and returns the time from which to measure.
    inject: Callable[[Scene], float]
    # The nodes that must end up as the only quorate partition. None means that either may win.
    winners: frozenset[int] | None
    # Whether the winners must keep quorum throughout.
    keeps: bool = False
    # Whether the fault consists of random steps, which can add up to a case that is not promised.
    is_random: bool = False
    # See `Scene.moment`.
    moment: float | None = None


@dataclass(frozen=True)
class Outcome:
    """The measurements for one fault. Except for the overlap, durations count from the fault."""

    # The time just before the fault's first step.
    start: float
    winners: frozenset[int]
    # Until Corosync formed the winners' ring. None if the ring predates the fault.
    detected_s: float | None
    # Until the winners had quorum in that ring.
    handover_s: float
    overlap_s: float
    # The states after the fault in which a winner was inquorate.
    lost: tuple[Change, ...]
    # Until each loser became inquorate, by node ID.
    gave_up_s: Mapping[int, float]
    # Until each node entered its last ring, by node ID.
    ring_s: Mapping[int, float]
    # A timeline of the steps and state changes.
    evidence: str = field(repr=False)


def port_names(node_ids):
    """Return the switch ports of these nodes."""
    return [f"n{node_id}" for node_id in node_ids]


def heartbeat_s(settings):
    """Return the stock daemon's echo interval, or the lease if several nodes run our daemon."""
    if len(settings.own_daemons) > 1:
        return DEFAULT_LEASE_MS / 1000
    # corosync-qdevice uses 80% of quorum.device.timeout, within limits.
    timeout_ms = settings.timeout_ms or 10_000
    return min(120.0, max(1.0, 0.8 * timeout_ms / 1000))


def detection_s(cluster):
    """Return how long Corosync takes to form a new ring after a failure.

    That is the token timeout, plus the consensus timeout, which is 1.2 times as long.
    """
    return 2.2 * effective_token_ms(len(cluster.nodes), cluster.settings.token_ms) / 1000


def settle_timeout_s(cluster):
    """Return how long the cluster may take to settle after a fault."""
    return SETTLE_BASE_S + SETTLE_DETECTIONS * detection_s(cluster)


def get_last_send_time(node):
    """Return when the node last sent data to its arbitrator, or None if it is not connected."""
    output = node.run("ss", "-tinH", "state", "established", f"dport = {ARBITRATOR_PORT}")
    ages_ms = [int(age_ms) for age_ms in LAST_SENT.findall(output)]
    return time.monotonic() - min(ages_ms) / 1000 if ages_ms else None


def _measure_echo_times(cluster, steady_s):
    """Return the time of one echo request per node, `steady_s` after the cluster has all votes.

    On a busy host, a node with a short heartbeat can briefly lose its arbitrator. In that case,
    the measurement starts again.
    """
    deadline = time.monotonic() + settle_timeout_s(cluster)
    while time.monotonic() < deadline:
        cluster.wait_all_votes()
        time.sleep(steady_s)
        echo_times = {}
        for node in cluster.nodes:
            sent_at = get_last_send_time(node)
            if sent_at is not None:
                echo_times[node.number] = sent_at
        if len(echo_times) == len(cluster.nodes):
            return echo_times
    raise AssertionError(f"only nodes {sorted(echo_times)} are connected to the arbitrator")


def is_only_quorate_partition(states, partition):
    """Return whether exactly these nodes have quorum, in a membership of their own."""
    return all(
        (state.quorate and state.members == partition) if node in partition else not state.quorate
        for node, state in states.items()
    )


def find_quorate_partition(states):
    """Return the only quorate partition, or None if there is none or it is the entire cluster."""
    quorate = frozenset(node for node, state in states.items() if state.quorate)
    if not quorate or quorate == states.keys():
        return None
    return quorate if is_only_quorate_partition(states, quorate) else None


def observe(cluster, fault, seed, pause_s):
    """Inject a fault, wait until the cluster has settled, and return the `Outcome`.

    `pause_s` is the (minimum, maximum) of a random delay before the fault. A fault with a `moment`
    waits for the minimum, and then for that moment of a heartbeat.
    """
    watch = cluster.watch
    scene = _wait_for_fault_time(cluster, fault, seed, pause_s)
    title = f"{fault.name}, seed {seed}"
    start = time.monotonic()
    try:
        fault_at = fault.inject(scene)
    except Exception as error:
        error.add_note(_format_timeline(title, watch.changes(start), scene.steps))
        raise
    winners = _wait_for_winners(cluster, fault)

    def have_formed_ring(states):
        return all(states[node].ring == winners for node in winners)

    def have_quorum(states):
        return all(states[node].quorate and states[node].members == winners for node in winners)

    changes = watch.changes(fault_at)
    steps = [*scene.steps, (fault_at, "the fault")]
    return Outcome(
        start=start,
        winners=winners,
        detected_s=time_until_stable(changes, fault_at, have_formed_ring),
        handover_s=time_until_stable(changes, fault_at, have_quorum) or 0.0,
        overlap_s=watch.overlap(start),
        lost=tuple(
            change for node in sorted(winners) for change in watch.lost_quorum(node, fault_at)
        ),
        gave_up_s={
            node: watch.lost_quorum(node, fault_at)[0].at - fault_at
            for node in watch.now
            if node not in winners
        },
        ring_s={node: change.at - fault_at for node, change in _last_ring_changes(changes).items()},
        evidence=_format_timeline(title, watch.changes(start), steps),
    )


def _wait_for_fault_time(cluster, fault, seed, pause_s):
    """Sleep until the fault is due, and return its `Scene`."""
    if fault.moment is None:
        scene = Scene(cluster, random.Random(seed))
        scene.pause(*pause_s)
        return scene
    echo_times = _measure_echo_times(cluster, steady_s=pause_s[0])
    scene = Scene(cluster, random.Random(seed), fault.moment, echo_times)
    losers = [node for node in echo_times if fault.winners is None or node not in fault.winners]
    scene.pause_within_heartbeat(min(losers or echo_times))
    return scene


def _wait_for_winners(cluster, fault):
    """Wait until the expected partition is the only quorate one, and return its node IDs."""
    expected = fault.winners

    def is_settled(states):
        if expected is None:
            return find_quorate_partition(states) is not None
        return is_only_quorate_partition(states, expected)

    label = "one side" if expected is None else sorted(expected)
    description = f"{fault.name}: quorum for {label} and nobody else"
    wait_until_stable(cluster.watch, is_settled, settle_timeout_s(cluster), description)
    winners = expected or find_quorate_partition(cluster.watch.now)
    assert winners is not None
    return winners


def wait_until_stable(watch, condition, seconds, description):
    """Wait until a condition is true, and is also true `STABLE_PERIOD_S` later."""
    deadline = time.monotonic() + seconds
    while True:
        watch.wait(condition, deadline - time.monotonic(), description)
        time.sleep(STABLE_PERIOD_S)
        watch.read()
        if condition(watch.now):
            return


def _last_ring_changes(changes):
    """Return the change with which each node entered its last ring, by node ID."""
    latest: dict[int, Change] = {}
    for change in changes:
        if change.node not in latest or latest[change.node].state.ring != change.state.ring:
            latest[change.node] = change
    return latest


def _format_timeline(title, changes, steps):
    entries = [(change.at, str(change)) for change in changes]
    entries += [(at, f"{at:.3f} --- {step}") for at, step in steps]
    return "\n".join([title, *(line for _, line in sorted(entries))])


def time_until_stable(changes, start, condition):
    """Return the seconds from `start` until the condition became true and stayed true.

    Return None if it was true throughout, or is false in the end.
    """
    node_count = len({change.node for change in changes})
    states: dict[int, State] = {}
    true_since: float | None = None
    for change in changes:
        states[change.node] = change.state
        if len(states) == node_count and condition(states):
            true_since = true_since or change.at
        else:
            true_since = None
    if true_since is None or true_since <= start:
        return None
    return true_since - start
