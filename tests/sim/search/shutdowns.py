"""`python -m tests.sim.search.shutdowns`: does a yes of `ok-to-stop` keep its promise?

At a random moment of a random history, a script waits for a yes for one machine. The later faults
are then dropped, and the machine is shut down. The yes is *broken* if another node loses quorum, or
only stale nodes remain. Staleness is tracked here, from the true rings, and not by the arbitrator.

Some scripts ignore a refusal, which was *needless* if nothing goes wrong. The simulator has no HA,
so its five minutes are left out.
"""

import argparse
import sys
import time
from collections import Counter
from dataclasses import replace
from functools import partial
from itertools import count
from random import Random
from typing import NamedTuple

from thirdvote.core.model.ok_to_stop import ARBITRATOR, NOT_ASSESSED, Verdict
from thirdvote.core.voting.state_machine import VotingStateMachine
from thirdvote.explain.rules.ok_to_stop import assess
from thirdvote.sim import faults
from thirdvote.sim import schedule as kinds
from thirdvote.sim.daemon import CLUSTER
from thirdvote.sim.generate import DaemonMix, Overrides, draw
from thirdvote.sim.world import World
from thirdvote.types import Algorithm, Handover

# What the pasted command sets up.
DEFAULT_SETUP = kinds.Setup(
    timeout_ms=2500,
    token_ms=3000,
    has_reported_timeouts=True,
    ha_guests=True,
    has_sync_timeout_setting=False,
)

# How long pmxcfs needs to copy /etc/pve in a finished ring.
COPY_S = 7.0
POLL_S = 0.25
MAX_WAIT_S = 25.0
# With the default settings, a fault can go unnoticed for this long.
BLIND_S = 10.0
# With a longer round trip, a host is off before its daemon's goodbye is acknowledged.
SLOW_LINK_S = faults.SHUTDOWN_S

GAP = "a gap in quorum"

HARMLESS_FAULTS = (kinds.PowerOn, kinds.Heal, kinds.JumpClock, kinds.ConfirmOff)


class Trial(NamedTuple):
    """A shutdown. `why` is empty after a yes, and `harm` is empty if all went well."""

    seed: int
    machine: int
    at: float
    why: str
    harm: str
    excuse: str


class History:
    """A simulated world that knows which nodes really have the newest /etc/pve."""

    def __init__(self, schedule, tracing=False):
        self.world = World(schedule, tracing)
        self.engine = self.world.engine
        self._setup = schedule.setup
        self._fresh = set(self.world.nodes)
        self._copying_since = {}
        self._timers = [
            self.engine.at(fault.at, partial(faults.inject, self.world, fault))
            for fault in schedule.faults
        ]
        self._timers.append(self.engine.at(schedule.until, self._repair))
        self.engine.after(POLL_S, self._track_copies)
        # Other tests check the invariants, and a violation would stop the engine.
        self.world.fail = lambda *_: None

    def _repair(self):
        faults.repair(self.world)
        # Otherwise, the run ends once the cluster has recovered.
        self.world.repaired_at = None

    def _find_quorate(self):
        return {node for node, report in self.world.reports.latest.items() if report.quorate}

    def _track_copies(self):
        now = self.engine.now
        corosyncs = [host.corosync for host in self.world.nodes.values()]
        copying = {}
        for ring in (corosync.ring for corosync in corosyncs if corosync.running):
            if not ring.settled or ring.stalled:
                continue
            if ring.members & self._fresh:
                for node in ring.members - self._fresh:
                    copying[node] = self._copying_since.get(node, now)
                self._fresh |= {node for node, since in copying.items() if now >= since + COPY_S}
            if ring.members <= self._find_quorate():
                self._fresh = (self._fresh & ring.members) or set(ring.members)
        self._copying_since = copying
        self.engine.after(POLL_S, self._track_copies)

    def ask(self, machine):
        """Return the answer for a machine that is running, if the arbitrator has one."""
        arbitrator = self.world.arbitrator
        is_on = machine == ARBITRATOR or self.world.nodes[machine].corosync.running
        if not is_on or arbitrator.state_machine is None or arbitrator.hung:
            return NOT_ASSESSED
        cluster = arbitrator.state_machine.snapshot(CLUSTER, arbitrator.clock.now())
        if cluster is None:
            return NOT_ASSESSED
        return assess(replace(cluster, is_without_ha=True), machine)

    def wait_for_yes(self, machine, limit_s=MAX_WAIT_S):
        """Return the first yes, or the last refusal."""
        ends_at = self.engine.now + limit_s
        while (answer := self.ask(machine)).verdict != Verdict.YES and self.engine.now < ends_at:
            self.engine.run(self.engine.now + POLL_S)
        return answer

    def is_outside(self, node):
        """Return whether no other node has reported quorum in a ring with this one."""
        reports = self.world.reports.latest
        return not any(node in reports[other].members for other in self._find_quorate() - {node})

    def was_outside_since(self, node, since):
        changes = [change for change in self.world.changes if change.at >= since]
        return not any(change.node != node and node in change.report.members for change in changes)

    def find_excuse(self):
        """Name a fault that the arbitrator cannot have noticed yet."""
        harmful = [fault for fault in self.world.applied if not isinstance(fault, HARMLESS_FAULTS)]
        blind_s = max(BLIND_S, 3.25 * self._setup.token_s, self._setup.heartbeat_s + 1.0)
        if any(self.engine.now - fault.at < blind_s for fault in harmful):
            return "a fault just before"
        links = [(node, self.world.arbitrator.host) for node in self.world.nodes]
        if any(self.world.network.max_round_trip_s(*link) > SLOW_LINK_S for link in links):
            return "a link that is still slow"
        return "a disk that fails at its next write" if self.world.disk.fails else ""

    def shut_down(self, machine):
        """Shut a machine down, and return what went wrong."""
        world = self.world
        for timer in self._timers:
            timer.cancel()
        started_at = self.engine.now
        quorate = self._find_quorate()
        others = quorate - {machine}
        if not others:
            return "no quorum"
        is_stale = others.isdisjoint(self._fresh) and not quorate.isdisjoint(self._fresh)
        if machine == ARBITRATOR:
            leader = world.arbitrator
            leader.kill()
            self.engine.after(faults.SHUTDOWN_S, partial(faults.cut_power, world, leader.host))
        else:
            faults.inject(world, kinds.Shutdown(started_at, machine))
        self._watch(machine, others)

        if not others <= self._find_quorate():
            return "no quorum"
        changes = [change for change in world.changes if change.at > started_at]
        if any(change.node in others and not change.report.quorate for change in changes):
            return GAP
        protects_copies = self._setup.ha_guests and world.handover is Handover.SAFE
        return "stale" if is_stale and protects_copies else ""

    def _watch(self, machine, others):
        """Run until any vote from before the shutdown has expired, and Corosync has reacted."""
        setup = self._setup
        margin_s = 2 * setup.timeout_s + 3 * setup.token_s
        ends_at = self.engine.now + margin_s + (setup.sync_timeout_s if machine else 0.0)
        corosyncs = [self.world.nodes[node].corosync for node in others]
        while self.engine.now < ends_at:
            self.engine.run(self.engine.now + 1.0)
            reports = [corosync.report for corosync in corosyncs]
            if all(report.quorate and machine not in report.members for report in reports):
                ends_at = min(ends_at, self.engine.now + margin_s)


def draw_default(seed):
    """Return random faults with the pasted command's settings."""
    schedule = draw(seed, Overrides(algorithm=Algorithm.FFSPLIT, nodes=2, timeout_ms=2500))
    kept = [fault for fault in schedule.faults if not isinstance(fault, kinds.ChangeSettings)]
    return replace(schedule, setup=DEFAULT_SETUP, faults=tuple(kept))


def draw_any(seed):
    """Return random faults with random settings. Every tenth cluster has a group of arbitrators."""
    schedule = draw(seed, Overrides(daemons=DaemonMix.ANY, arbitrators=1 if seed % 10 else 3))
    return replace(schedule, setup=replace(schedule.setup, ha_guests=seed % 4 != 0))


def run_trial(schedule, ignores_refusal=False, tracing=False):
    """Return the result of one script, or None if it shut nothing down, and its history."""
    random = Random(f"shutdown of {schedule.seed}")
    history = History(schedule, tracing)
    machine = random.choice([ARBITRATOR, *history.world.nodes, *history.world.nodes])
    anchors = [fault.at for fault in schedule.faults] + [schedule.until] * 3
    history.engine.run(random.choice(anchors) + random.choice((3, 15, 40)) * random.random())
    answer = history.wait_for_yes(machine, 0.0 if ignores_refusal else MAX_WAIT_S)
    if answer is NOT_ASSESSED or (answer.why and not ignores_refusal):
        return None, history
    at = round(history.engine.now, 3)
    excuse = history.find_excuse()
    was_outside = machine != ARBITRATOR and answer.why == "" and history.is_outside(machine)
    harm = history.shut_down(machine)
    if was_outside and not history.was_outside_since(machine, at):
        excuse = excuse or "it joined the others only while it shut down"
    if harm == GAP and set(schedule.setup.thirdvote_nodes) - {machine}:
        excuse = excuse or "a handover, during which `thirdvote node` gives up quorum"
    return Trial(schedule.seed, machine, at, answer.why, harm, excuse), history


def print_figures(trials):
    yeses = [trial for trial in trials if not trial.why]
    broken = [trial for trial in yeses if trial.harm]
    print(f"{len(yeses)} yeses, {len(broken)} broken")
    for (harm, excuse), total in Counter((trial.harm, trial.excuse) for trial in broken).items():
        print(f"  {total} with {harm}. Cause: {excuse or 'unknown'}")
    refusals = [trial for trial in trials if trial.why]
    needless = Counter(trial.why for trial in refusals if not trial.harm)
    print(f"{len(refusals)} refusals ignored, {needless.total()} needless")
    for why, total in Counter(trial.why for trial in refusals).most_common():
        print(f"  {why}: {needless[why]} of {total}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=180.0)
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--any", action="store_true", help="use random settings")
    parser.add_argument("--trace", action="store_true", help="only print the first seed's log")
    options = parser.parse_args()
    # These checks take most of the time, and other searches run them.
    VotingStateMachine.check_invariants = lambda _: None
    ends_at = time.monotonic() + options.seconds
    trials = []
    for seed in count(options.first_seed):
        schedule = (draw_any if options.any else draw_default)(seed)
        trial, history = run_trial(schedule, seed % 3 == 0, options.trace)
        trials += [trial] if trial else []
        if options.trace:
            print(kinds.format_literal(schedule), *history.world.trace, sep="\n")
        if options.trace or time.monotonic() > ends_at:
            break
    print_figures(trials)
    unexcused = [trial for trial in trials if trial.harm and not (trial.why or trial.excuse)]
    print(*unexcused, sep="\n")
    return int(bool(unexcused))


if __name__ == "__main__":
    sys.exit(main())
