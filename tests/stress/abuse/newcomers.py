"""Check that a new cluster gets its vote while unauthenticated peers flood the listener.

A *slot* is one of the connections that the arbitrator admits before INIT.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial

from bench.crowd import raise_file_limit
from tests.stress.abuse.crowd import Connection, address, attack_with
from tests.stress.abuse.half_open import own_network, syn_flood
from tests.stress.abuse.harness import POLL_INTERVAL_S, running_harness
from tests.stress.abuse.machine import Fault, Setup, time_vote_with_retries
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S

# The source address of all simulated nodes.
NODE_ADDRESS = "127.0.0.1"

# A fifth of the defaults, so that even a busy machine fills them before the first one times out.
SLOTS = 1_000
SLOTS_PER_ADDRESS = 800

# The idle connections of the second phase that exceed the number of slots.
IDLE_CONNECTIONS = 500


@contextmanager
def with_few_slots(directory):
    """Start an arbitrator with reduced limits on connections before INIT."""
    with running_harness(
        directory,
        limits={"connections_before_init": SLOTS, "before_init_per_address": SLOTS_PER_ADDRESS},
    ) as harness:
        yield harness


@contextmanager
def with_own_network(directory):
    """Start an arbitrator in its own network namespace. This needs root."""
    with own_network(), running_harness(directory) as harness:
        yield harness


def stay_idle(connection):
    """Stay connected without sending anything."""
    while True:
        connection.read_available()
        yield


def hold_slots(harness, seconds, slots, sources):
    """Hold all slots and time a new vote, first on its own and then during a flood."""
    raise_file_limit()
    with ExitStack() as held:
        for number in range(slots):
            held.callback(Connection(harness.target, number, sources[number % len(sources)]).close)
        await_occupied(harness, slots)
        waited = time_vote_with_retries(harness)
        # The arbitrator closes the held connections within 10 s, so the flood must replace them.
        attack = attack_with(stay_idle, slots + IDLE_CONNECTIONS, sources)
        flood = time_votes_during(harness, attack, seconds)
        return f"{slots:,} places, a new vote came after {waited:.1f} s; {flood}"


def await_occupied(harness, slots):
    """Wait until the arbitrator counts this many connections before INIT."""
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while (occupied := harness.arbitrator.status()["connections_before_init"]) < slots:
        assert time.monotonic() < deadline, f"{occupied} places are taken, not {slots}"
        time.sleep(POLL_INTERVAL_S)


def time_votes_during(harness, attack, seconds):
    """Connect one new cluster after another for as long as the attack lasts."""
    waited = []
    with ThreadPoolExecutor(1) as executor:
        done: Future[str] = executor.submit(harness.attack, attack, seconds)
        while not done.done():
            waited.append(time_vote_with_retries(harness))
    return f"{done.result()}, {len(waited)} new votes came after at most {max(waited):.1f} s"


def half_open(harness, seconds):
    """Time new votes during a SYN flood."""
    return time_votes_during(harness, syn_flood, seconds)


FAULTS: Mapping[str, tuple[Setup, Fault]] = {
    "all places of newcomers held": (
        with_few_slots,
        partial(hold_slots, slots=SLOTS, sources=(address(0), address(1))),
    ),
    "all places of a node's own address held": (
        with_few_slots,
        partial(hold_slots, slots=SLOTS_PER_ADDRESS, sources=(NODE_ADDRESS,)),
    ),
    "half-open connections from forged addresses": (with_own_network, half_open),
}
