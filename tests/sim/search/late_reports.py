"""`python -m tests.sim.search.late_reports COUNT`: can a badly delivered report cause an overlap?

Each random world starts with a reload that raises `quorum.device.timeout`. One report of it
arrives. All other reports, also those from before the reload, arrive late, twice, out of order or
never. A node that restarts returns to the short timeout, so reports also lower values.
"""

import sys
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from unittest.mock import patch

from tests.support.samples.node_reports import build_node_report
from thirdvote.arbitrator.clusters.reported_timeouts import parse_timeouts, timeouts_to_json
from thirdvote.core.portable.reported_timeouts import ReportedTimeouts
from thirdvote.core.voting.interface import NodeReported
from thirdvote.sim import arbitrator, faults, invariants
from thirdvote.sim.arbitrator import CLUSTER
from thirdvote.sim.generate import Overrides, draw
from thirdvote.sim.world import World
from thirdvote.types import Handover

RAISED_TIMEOUT_MS = 10_000
RELOAD_AT = 12.0
# Faults start after the reload has been reported. An overlap before that is a known exception.
FAULTS_AFTER = 15.0
REPORT_INTERVAL_S = 5.0


@dataclass
class FakeTimers:
    """The nodes' timers, the network that carries their reports, and the arbitrator's file."""

    random: Random
    saved: ReportedTimeouts
    is_reload_reported: bool
    config_version: int = 1

    def create_world(self, schedule, tracing):
        self.world = World(schedule, tracing)
        self.world.engine.at(1.0, self.send_reports)
        self.world.engine.at(RELOAD_AT, self.reload)
        return self.world

    def reload(self):
        self.config_version += 1
        for node, host in self.world.nodes.items():
            sync_timeout_s = self.world.schedule.setup.sync_timeout_s
            host.corosync.set_timeouts(RAISED_TIMEOUT_MS / 1000, sync_timeout_s)
            self.deliver(self.build_report(node))

    def build_report(self, node):
        corosync = self.world.nodes[node].corosync
        timeout_ms = round(corosync._timeout_s * 1000)
        values = (node, self.saved.token_ms, 0, timeout_ms, self.config_version)
        return build_node_report(
            *values, ring=corosync.ring.ring_id, sync_timeout_ms=self.saved.sync_timeout_ms
        )

    def send_reports(self):
        engine = self.world.engine
        for node, host in self.world.nodes.items():
            for _ in range(self.random.choice((0, 1, 2)) if host.corosync.running else 0):
                delay_s = self.random.choice((0.01, 3.0, 60.0)) * self.random.random()
                engine.at(engine.now + delay_s, partial(self.deliver, self.build_report(node)))
        engine.at(engine.now + REPORT_INTERVAL_S, self.send_reports)

    def deliver(self, report):
        leader = self.world.arbitrator
        if self.is_reload_reported and leader.running and not leader.hung:
            leader._feed(NodeReported(CLUSTER, report))
            self.save()
            self.world.engine.at(self.world.engine.now + 1.0, self.save)

    def save(self):
        if (voting := self.world.arbitrator.state_machine) is not None:
            fields = timeouts_to_json(voting.get_reported_timeouts()[CLUSTER])
            self.saved = parse_timeouts(fields, is_saved=True)


def run_with_reports(schedule, *, is_reload_reported=True):
    """Run a schedule in which the timeout is raised at `RELOAD_AT`, and return its outcome."""
    initial = arbitrator.get_reported_timeouts(replace(schedule.setup, has_reported_timeouts=True))
    timers = FakeTimers(Random(schedule.seed), initial, is_reload_reported)
    raised = replace(initial, timeout_ms=max(RAISED_TIMEOUT_MS, initial.timeout_ms), has_timer=True)
    with (
        patch.object(faults, "World", timers.create_world),
        patch.object(arbitrator, "get_reported_timeouts", lambda setup: timers.saved),
        patch.object(invariants, "get_reported_timeouts", lambda setup: raised),
    ):
        return faults.run(schedule)


def run_random_world(seed):
    schedule = draw(seed, Overrides(Handover.SAFE))
    later = tuple(replace(fault, at=fault.at + FAULTS_AFTER) for fault in schedule.faults)
    return run_with_reports(replace(schedule, faults=later, until=schedule.until + FAULTS_AFTER))


if __name__ == "__main__":
    failures = {seed: run_random_world(seed).failure for seed in range(int(sys.argv[1]))}
    lines = [f"seed {seed}: {failure}" for seed, failure in failures.items() if failure]
    sys.exit("\n".join(lines) or 0)
