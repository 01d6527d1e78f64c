"""Tests for alerts that fall due while the dashboard is paused, which no story imitates."""

import time

import pytest

from tests.sim.reports.simulated_time import simulated_time
from tests.sim.reports.stories import ClockStep
from tests.support.samples.clusters import build_cluster, build_degraded_cluster, build_node
from tests.support.servers.dashboard import create_dashboard
from tests.support.servers.notification_service import UNREACHABLE_URL
from thirdvote.dashboard.notify.queue.outbox import Outbox
from thirdvote.dashboard.notify.service import NotificationService
from thirdvote.sim.engine import Engine


@pytest.mark.parametrize("is_restart", [False, True], ids=["pause", "restart"])
def test_guest_warning_does_not_wait_for_the_reconnection(tmp_path, monkeypatch, is_restart):
    titles = []
    real_save = Outbox.save

    def record_titles(outbox, changes, now, items, targets):
        titles.extend(item.title for item in items)
        real_save(outbox, changes, now, (), targets)

    monkeypatch.setattr(Outbox, "save", record_titles)
    engine = Engine()
    paused_s = 0.0
    with simulated_time(engine, ClockStep()) as loop:
        context = create_dashboard(tmp_path, build_cluster(), notify=UNREACHABLE_URL).context

        def start():
            service = NotificationService(context, lambda: time.time() + paused_s)
            loop.finish(service.restore())
            return loop.create_task(service.run())

        def show(*clusters, seconds):
            context.live_state.set_clusters(clusters, time.time() + paused_s)
            engine.run(engine.now + seconds)

        task = start()
        show(build_degraded_cluster(), seconds=10)
        if is_restart:
            task.cancel()
            engine.run(engine.now)
        paused_s = 60.0
        if is_restart:
            task = start()
        # The alert about node 2 is overdue, so the service waits for nodes to reconnect.
        show(build_degraded_cluster(released=(2,), marked=True), seconds=2)
        assert titles == []
        show(build_cluster(released=(2,), rejoined=(2,), may_run_twice=True), seconds=1)
        task.cancel()
        engine.run(engine.now)

    assert titles == ["office: a guest may be running on two nodes"]


def test_alert_that_fell_due_in_a_pause_waits_for_the_reconnection(tmp_path, monkeypatch):
    titles = []

    def record_titles(_outbox, _changes, _now, items, _targets):
        titles.extend(item.title for item in items)

    monkeypatch.setattr(Outbox, "save", record_titles)
    engine = Engine()
    paused_s = 0.0
    with simulated_time(engine, ClockStep()) as loop:
        context = create_dashboard(tmp_path, build_cluster(), notify=UNREACHABLE_URL).context
        service = NotificationService(context, lambda: time.time() + paused_s)
        loop.finish(service.restore())
        task = loop.create_task(service.run())

        def show(cluster, seconds):
            context.live_state.set_clusters([cluster], time.time() + paused_s)
            engine.run(engine.now + seconds)

        show(build_degraded_cluster(), 10)
        paused_s = 60.0
        show(build_cluster(build_node(1, [1], "1.e", quorate=False)), 2)
        show(build_degraded_cluster(), 20)
        task.cancel()
        engine.run(engine.now)

    assert titles == ["office: node 2 is offline; node 1 keeps running"]
