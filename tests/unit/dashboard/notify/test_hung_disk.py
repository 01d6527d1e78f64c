"""Tests that the dashboard keeps alerting while writes to the data directory hang."""

import asyncio
import threading
import time
from dataclasses import replace

import pytest

from tests.support.fakes.arbitrator_client import FakeArbitratorClient
from tests.support.fakes.notification_servers import FakeWebhookServer
from tests.support.loop_clock import wait_until
from tests.support.samples.clusters import build_cluster, build_degraded_cluster
from tests.support.servers.dashboard import NOW, create_dashboard
from tests.support.servers.notification_service import received_titles, run_notification_service
from tests.support.waiting import poll_until
from thirdvote.certificates import files
from thirdvote.common.storage import hangs
from thirdvote.common.storage.hangs import HangError, get_disk_watch
from thirdvote.dashboard import poller
from thirdvote.dashboard.__main__ import report_hangs
from thirdvote.dashboard.access.credentials import Credentials
from thirdvote.dashboard.access.login_address import record_login_origin
from thirdvote.dashboard.notify import delivery
from thirdvote.dashboard.notify.queue import outbox
from thirdvote.dashboard.notify.queue.outbox import Outbox
from thirdvote.dashboard.owner_time import record_login_zone
from thirdvote.dashboard.state.live_state import LiveState
from thirdvote.dashboard.state.store import Store
from thirdvote.dashboard.state.store_file import StoreFile


@pytest.fixture
def thawed(tmp_path_factory, monkeypatch):
    """Return the event for which the fake hung writes of a test wait."""
    monkeypatch.setattr(outbox, "TMPFS_DIRECTORY", str(tmp_path_factory.mktemp("memory")))
    monkeypatch.setattr(hangs, "POLL_INTERVAL_S", 0.01)
    event = threading.Event()
    yield event
    event.set()


@pytest.fixture
def hang(thawed, monkeypatch):
    """Return a function that blocks until `thawed`. Only then does the hang timeout get short."""

    def block(*_):
        monkeypatch.setattr(hangs, "HANG_TIMEOUT_S", 0.05)
        assert thawed.wait(20)
        monkeypatch.setattr(hangs, "HANG_TIMEOUT_S", 30.0)

    return block


@pytest.mark.usefixtures("in_process_sender")
@pytest.mark.parametrize("step", ["open", "commit"])
async def test_alert_whose_save_hangs_is_sent_once(tmp_path, thawed, hang, monkeypatch, step):
    save = Outbox.save

    def save_slowly(self, changes, now, items, targets):
        is_affected = self.path.parent == tmp_path and bool(items) and not thawed.is_set()
        if is_affected and step == "open":
            hang()
        save(self, changes, now, items, targets)
        if is_affected and step == "commit":
            hang()

    monkeypatch.setattr(Outbox, "save", save_slowly)
    monkeypatch.delenv("TZ", raising=False)
    # Every message then counts as delayed, and says when it was queued.
    monkeypatch.setattr(delivery, "MIN_RETRY_S", -1.0)
    record_login_origin(tmp_path, "192.0.2.20:5480", secure=True)
    record_login_zone(tmp_path, "Asia/Tokyo")
    with FakeWebhookServer() as webhook:
        dashboard = create_dashboard(
            tmp_path, build_cluster(), notify=webhook.url(), notify_delay_s=0.2
        )
        async with run_notification_service(dashboard):
            dashboard.context.live_state.set_clusters([build_degraded_cluster()], NOW)
            await wait_until(lambda: webhook.messages)
            assert get_disk_watch(tmp_path).is_hung
            thawed.set()
            await wait_until(lambda: not get_disk_watch(tmp_path).is_hung)
            dashboard.context.live_state.set_clusters([build_cluster()], NOW)
            await wait_until(lambda: "healthy again" in str(webhook.messages))

    alert, _resolution = received_titles(webhook)
    assert "node 2 is offline" in alert
    assert "https://192.0.2.20:5480/clusters/office" in webhook.messages[0]["message"]
    # Only a time that is not in the owner's zone names its zone.
    assert time.strftime(" %Z") not in str(webhook.messages[0])


async def test_clusters_are_refreshed_while_the_store_hangs(tmp_path, thawed, monkeypatch):
    monkeypatch.setattr(StoreFile, "record_snapshot", lambda *_: thawed.wait())
    monkeypatch.setattr(poller, "STORE_TIMEOUT_S", 0.01)
    monkeypatch.setattr(poller, "FULL_REFRESH_INTERVAL_S", 0.01)
    monkeypatch.setattr(poller, "FULL_REFRESH_BACKOFF_FACTOR", 0)
    arbitrator = FakeArbitratorClient(connected={"office": build_cluster()})
    store = Store(tmp_path, retention_days=90, max_events=100, warn=print)
    task = asyncio.create_task(poller.StatePoller(arbitrator, LiveState(), store, print).run())
    try:
        await wait_until(lambda: arbitrator.snapshot_requests.count(None) >= 3)
        monkeypatch.setattr(hangs, "HANG_TIMEOUT_S", 0.0)
        with pytest.raises(HangError):
            await asyncio.wait_for(store.read_history("office"), 10)
    finally:
        thawed.set()
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await store.close()


def test_login_gives_up_on_a_hung_disk(tmp_path, thawed, hang, monkeypatch):
    monkeypatch.setattr(files, "write", hang)
    with pytest.raises(HangError):
        Credentials(tmp_path).issue_read_cookie("password", time.time())
    record_login_origin(tmp_path, "192.0.2.20:5480", secure=True)
    record_login_zone(tmp_path, "Asia/Tokyo")

    # If the write outlived this test, it would reset the timeout in the next one.
    thawed.set()
    poll_until(lambda: not get_disk_watch(tmp_path).is_hung, "the write has ended")


@pytest.mark.usefixtures("thawed")
@pytest.mark.parametrize("has_history", [True, False])
async def test_hang_and_its_end_are_reported(tmp_path, monkeypatch, has_history):
    monkeypatch.setattr(hangs, "HANG_TIMEOUT_S", 0.0)
    dashboard = create_dashboard(tmp_path, build_cluster())
    state = dashboard.context.live_state
    state.status = replace(state.status, history=replace(state.status.history, kept=has_history))
    task = asyncio.create_task(report_hangs(dashboard.context))
    with get_disk_watch(tmp_path).operation():
        await wait_until(lambda: f"the disk of {tmp_path} hangs" in str(dashboard.events))
    await wait_until(lambda: "can save its history again" in str(dashboard.events))
    task.cancel()

    # Without a history, the arbitrator writes nothing that would reveal the hang.
    assert any("effect" in entry for entry in dashboard.events) is not has_history
