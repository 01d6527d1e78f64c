"""Tests that a standby sends its own notifications when the leader is lost and returns."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from tests.support.fakes.notification_servers import FakeWebhookServer
from tests.support.loop_clock import wait_until
from tests.support.samples.groups import as_standby, with_unreachable_etcd
from tests.support.servers.dashboard import create_dashboard
from thirdvote.api.shapes import ProblemKind
from thirdvote.dashboard.notify import service
from thirdvote.dashboard.notify.alerting import rules
from thirdvote.dashboard.notify.alerting.alerts import Alert, NotificationKind
from thirdvote.dashboard.notify.alerting.rules import AlertState
from thirdvote.dashboard.notify.queue.outbox import Outbox
from thirdvote.dashboard.state.live_state import Change

pytestmark = pytest.mark.usefixtures("in_process_sender")

LEADERLESS = as_standby(with_unreachable_etcd(1, 2, has_leader=False, leader=None))

NO_LEADER_TITLE = "the arbitrators have no leader"
LEADER_BACK_TITLE = "there is a leader again"


# How long to wait for a message that must not come.
QUIET_S = 0.5


@asynccontextmanager
async def running_standby(directory, webhook, group, **settings):
    """Run the notification service of a standby, and yield a function that changes the group.

    The service sees the current group every few milliseconds.
    """
    options = {
        "notify": webhook.url(),
        "notify_delay_s": 0.2,
        "stands_by": True,
        "ledger": "etcd://192.0.2.1",
    }
    dashboard = create_dashboard(directory, **options | settings)
    dashboard.context.live_state.status = None
    dashboard.context.live_state.clusters = {}

    def set_group(new_group):
        nonlocal group
        group = new_group

    async def publish_group():
        while True:
            dashboard.context.live_state.set_group(group)
            await asyncio.sleep(0.01)

    tasks = [
        asyncio.create_task(service.run(dashboard.context)),
        asyncio.create_task(publish_group()),
    ]
    try:
        yield set_group
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def titles(webhook):
    """Return the titles of the received messages, without the host name that precedes them."""
    return [message["title"].partition(": ")[2] for message in webhook.messages]


@pytest.mark.slow
async def test_leader_loss_and_return_are_sent_once(tmp_path, monkeypatch):
    monkeypatch.setitem(rules.DELAYS_S, NotificationKind.NO_LEADER, 0.2)
    monkeypatch.setattr(rules, "MAX_RESOLVE_DELAY_S", 0.2)
    with FakeWebhookServer() as webhook:
        async with running_standby(tmp_path, webhook, as_standby()) as set_group:
            await asyncio.to_thread(webhook.assert_no_more_than, count=0, seconds=QUIET_S)
            set_group(LEADERLESS)
            await asyncio.to_thread(webhook.wait, 1)
        async with running_standby(tmp_path, webhook, LEADERLESS) as set_group:  # Restart.
            await asyncio.to_thread(webhook.assert_no_more_than, count=1, seconds=QUIET_S)
            set_group(as_standby())
            await asyncio.to_thread(webhook.wait, 2)
            await asyncio.to_thread(webhook.assert_no_more_than, count=2, seconds=QUIET_S)

    assert titles(webhook) == [NO_LEADER_TITLE, LEADER_BACK_TITLE]


async def test_quick_leader_change_is_not_sent(tmp_path):
    with FakeWebhookServer() as webhook:
        async with running_standby(tmp_path, webhook, LEADERLESS) as set_group:
            await asyncio.to_thread(webhook.assert_no_more_than, count=0, seconds=QUIET_S)
            set_group(as_standby())
            await asyncio.to_thread(webhook.assert_no_more_than, count=0, seconds=QUIET_S)


async def test_leader_found_just_in_time_cancels_alert(tmp_path):
    dashboard = create_dashboard(
        tmp_path,
        notify="json://192.0.2.2",
        notify_delay_s=60.0,
        stands_by=True,
        ledger="etcd://192.0.2.1",
    )
    now = 0.0
    notifier = service.NotificationService(dashboard.context, lambda: now)
    await notifier.restore()
    for at, group in (
        (0.0, LEADERLESS),
        (20.0, LEADERLESS),
        (70.0, as_standby()),
        (80.0, as_standby()),
        (90.0, as_standby()),
        (200.0, as_standby()),
    ):
        now = at
        dashboard.context.live_state.set_group(group)
        notifier.on_change(Change(status=True))
        await notifier.queue_due_messages()

    assert Outbox(tmp_path).next_attempt_at() is None


def stored_alerts(directory):
    return Outbox(directory).load()


async def test_other_problems_are_left_to_the_leader(tmp_path, monkeypatch):
    """They stay stored for when this arbitrator leads again."""
    monkeypatch.setitem(rules.DELAYS_S, NotificationKind.NO_LEADER, 0.2)
    monkeypatch.setattr(rules, "MAX_RESOLVE_DELAY_S", 0.2)
    lost_node = Alert(ProblemKind.LOST, "office", 2)
    state = AlertState(since=5.0, occurrences=(5.0,))
    Outbox(tmp_path).save({lost_node: state}, 6.0, (), ())

    with FakeWebhookServer() as webhook:
        async with running_standby(tmp_path, webhook, LEADERLESS):
            await asyncio.to_thread(webhook.wait, 1)
            await wait_until(lambda: len(stored_alerts(tmp_path)) == 2)

    assert titles(webhook) == [NO_LEADER_TITLE]
    assert stored_alerts(tmp_path)[lost_node] == state
