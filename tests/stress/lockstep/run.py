"""Run scenarios in sequence, reusing one stock server process."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from itertools import count

from tests.stress.lockstep.compare import DivergenceError, Report, compare
from tests.stress.lockstep.servers import Process, Server, SocketServer, start_stock
from tests.stress.lockstep.shrink import shrink
from tests.stress.lockstep.thirdvote_servers import MemoryServer

# Creates the thirdvote server for one scenario.
ServerFactory = Callable[[], Server]


class Runner:
    """Compares the servers and collects a report for each scenario."""

    def __init__(self, directory, server_factory=MemoryServer):
        self._directory = directory
        self._server_factory = server_factory
        self._stock: Process | None = None
        self._names = (b"story %d" % number for number in count(1))
        self.reports: list[Report] = []

    def run(self, scenarios):
        """Run the scenarios. At the first divergence, shrink the scenario and raise the error."""
        for scenario in scenarios:
            try:
                self.reports.append(self._compare(scenario))
            except DivergenceError:
                self._compare(shrink(scenario, self._fails))
                raise

    def stop(self):
        if self._stock is not None:
            self._stock.stop()
            self._stock = None

    def summary(self):
        defects = Counter(defect for report in self.reports for defect in report.defects)
        differing = sum(report.differing for report in self.reports)
        actions = sum(report.actions for report in self.reports)
        counts = (
            ", ".join(f"{defect} in {number}" for defect, number in sorted(defects.items()))
            or "none"
        )
        return (
            f"{len(self.reports)} stories, {actions} actions, "
            f"{differing} with a listed difference; by defect: {counts}"
        )

    def _fails(self, scenario):
        try:
            self._compare(scenario)
        except DivergenceError:
            return True
        return False

    def _compare(self, scenario):
        if self._stock is None or not self._stock.alive():
            self.stop()
            self._stock = start_stock(self._directory)
        stock = SocketServer(self._stock)
        thirdvote = self._server_factory()
        try:
            report = compare(scenario, stock, thirdvote, next(self._names))
        finally:
            stock.close_all()
            if isinstance(thirdvote, SocketServer):
                thirdvote.close_all()
        if report.crashed:
            self.stop()
        return report
