"""A certain obstacle causes one alert and one recovery. Anything passing or unknown causes none."""

import asyncio
from dataclasses import replace

import pytest

from tests.support.samples.clusters import build_checked_cluster, build_degraded_cluster
from tests.support.servers import notification_service
from tests.support.servers.dashboard import NOW
from tests.support.servers.notification_service import Inbox
from thirdvote.api.shapes import GuestCheck
from thirdvote.dashboard.notify.alerting.alerts import build_guest_topic
from thirdvote.dashboard.notify.alerting.messages import (
    TITLE_PREFIX,
    MessageItem,
    split_into_messages,
)
from thirdvote.dashboard.notify.queue.outbox import Outbox
from thirdvote.dashboard.notify.targets.parsing import parse_targets

pytestmark = pytest.mark.usefixtures("lasting_outboxes")

ALERT = "office: if a node failed, VM 100 would stay down, because a disk is not on the other node"
RECOVERY = "office: the check no longer finds an obstacle for VM 100"

CLEAR = build_checked_cluster("vm:100=ok ct:101=note")
DISK = build_checked_cluster("vm:100=disk ct:101=note")
UNKNOWN = build_checked_cluster("vm:100=unknown ct:101=note")
FAILED = replace(DISK, guest_check=GuestCheck.FAILED)
BOOTED = replace(DISK, guest_check=GuestCheck.PENDING)
RESTARTED = replace(DISK, guest_check=None, guests=None)
SILENT = replace(DISK, links=())
NIGHT = build_degraded_cluster(
    names=DISK.names, times=DISK.times, guest_check=DISK.guest_check, guests=DISK.guests
)
DOUBTS = {
    "unknown": UNKNOWN,
    "failed": FAILED,
    "booted": BOOTED,
    "restarted": RESTARTED,
    "silent": SILENT,
    "night": NIGHT,
}


@pytest.fixture
def inbox(tmp_path, monkeypatch):
    monkeypatch.setattr(notification_service, "STEP_S", 30)
    inbox = Inbox(tmp_path)
    asyncio.run(inbox.start())
    return inbox


async def collect_titles(inbox, *steps):
    """Run steps of a cluster and its minutes, and return the titles that are about guests."""
    titles = []
    for cluster, minutes in steps:
        messages = await inbox.run_with(cluster, seconds=minutes * 60)
        for message, queued in zip(messages, inbox.queued_messages, strict=True):
            if queued.items[0].is_about_guests:
                titles.append(message.title.removeprefix(TITLE_PREFIX))
    return titles


async def test_obstacle_causes_one_alert_and_one_recovery(inbox):
    assert not await collect_titles(inbox, (CLEAR, 1), (DISK, 89))
    (alert,) = await inbox.run_with(DISK, seconds=120)
    assert alert.title == TITLE_PREFIX + ALERT
    assert "`thirdvote-cluster check`" in alert.body
    assert alert.tone == "warning"

    assert not await collect_titles(inbox, (build_checked_cluster("vm:100=iso"), 100))
    (recovery,) = await inbox.run_with(CLEAR, seconds=120)
    assert (recovery.title, recovery.tone) == (TITLE_PREFIX + RECOVERY, "success")


@pytest.mark.parametrize("gap", [CLEAR, *DOUBTS.values()], ids=["clear", *DOUBTS])
async def test_any_interruption_restarts_the_delay(inbox, gap):
    assert not await collect_titles(inbox, (DISK, 80), (gap, 0.5), (DISK, 80))
    assert await collect_titles(inbox, (DISK, 12)) == [ALERT]


async def test_repeated_checks_by_hand_do_not_skip_the_delay(inbox):
    assert not await collect_titles(inbox, *[(DISK, 2), (CLEAR, 2)] * 6)


@pytest.mark.parametrize("gap", DOUBTS.values(), ids=DOUBTS)
async def test_open_alert_outlasts_doubts_and_restarts(inbox, gap):
    assert await collect_titles(inbox, (DISK, 92), (gap, 5)) == [ALERT]
    await inbox.start()
    assert not await collect_titles(inbox, (gap, 5), (DISK, 92))
    assert await collect_titles(inbox, (CLEAR, 2)) == [RECOVERY]


@pytest.mark.parametrize("result", ["vm:100=exempt", "ct:101=ok", ""])
async def test_guest_that_leaves_ha_is_not_called_repaired(inbox, result):
    titles = await collect_titles(inbox, (DISK, 92), (build_checked_cluster(result), 2))
    assert titles == [ALERT, "office: HA is no longer set to fail over VM 100"]


@pytest.mark.parametrize("check", [GuestCheck.OFF, GuestCheck.UNAVAILABLE])
async def test_check_that_is_off_closes_its_alert_silently(inbox, check):
    without_check = replace(DISK, guest_check=check, guests=None)
    assert await collect_titles(inbox, (DISK, 92), (without_check, 5), (CLEAR, 5)) == [ALERT]
    assert not Outbox(inbox.context.data).load()


async def test_guests_with_the_same_word_share_a_sentence(inbox):
    result = " ".join([*(f"vm:{vmid}=old" for vmid in range(200, 219)), "vm:100=disk"])
    (alert,) = await inbox.run_with(build_checked_cluster(result), seconds=92 * 60)

    assert alert.title == TITLE_PREFIX + ALERT
    assert "VM 200, VM 201, VM 202 and 16 more would start with old data" in alert.body


@pytest.mark.parametrize(("word", "may_be_ignored"), [("ha", True), ("old", False)])
async def test_alert_about_ha_first_says_to_save_the_disks(inbox, word, may_be_ignored):
    cluster = build_checked_cluster(f"vm:100=disk ct:101={word}")
    (alert,) = await inbox.run_with(cluster, seconds=92 * 60)

    before_check, _ = alert.body.split("`thirdvote-cluster check`")
    assert "CT 101" in before_check
    assert ("Save data from a replicated disk" in before_check) == may_be_ignored


async def test_recovery_names_only_obstacles_that_were_notified(inbox):
    await collect_titles(inbox, (build_checked_cluster("vm:100=disk ct:101=ha"), 92))
    afterwards = build_checked_cluster("vm:100=ok ct:101=ha vm:102=iso")
    (recovery,) = await inbox.run_with(afterwards, seconds=120)

    assert (recovery.title, recovery.tone) == (TITLE_PREFIX + RECOVERY, "warning")
    assert "CT 101 would stay down" in recovery.body
    assert "102" not in recovery.body


async def test_outage_is_told_as_without_the_obstacle(inbox, tmp_path):
    (tmp_path / "other").mkdir()
    other = Inbox(tmp_path / "other")
    await other.start()
    await collect_titles(inbox, (DISK, 92))
    await collect_titles(other, (CLEAR, 92))

    for cluster in (NIGHT, DISK):
        (expected,) = await other.run_with(replace(cluster, guests=CLEAR.guests), seconds=600)
        assert await inbox.run_with(cluster, seconds=600) == [expected]


async def test_new_target_learns_of_the_obstacle(inbox):
    await collect_titles(inbox, (DISK, 92))
    urls = "json://127.0.0.1 json://127.0.0.1/new"
    await inbox.start(notify=urls)
    inbox.context.live_state.set_clusters([DISK], NOW)
    await inbox.service.catch_up()

    (message,) = Outbox(inbox.context.data).get_queue(parse_targets(urls, "notify")[1])
    assert [item.title for item in message.items] == [ALERT]


def repair_during_next_item(inbox, monkeypatch):
    """Let a new result arrive at the first `await` for a message."""
    build_items = inbox.service._build_items

    async def repair_and_build(*arguments):
        inbox.context.live_state.set_clusters([CLEAR], NOW)
        return await build_items(*arguments)

    monkeypatch.setattr(inbox.service, "_build_items", repair_and_build)


async def test_obstacle_may_clear_while_its_alert_is_written(inbox, monkeypatch):
    await collect_titles(inbox, (DISK, 89))
    repair_during_next_item(inbox, monkeypatch)
    assert await collect_titles(inbox, (DISK, 5)) == [ALERT, RECOVERY]


async def test_obstacle_may_clear_while_a_new_target_is_told(inbox, monkeypatch):
    await collect_titles(inbox, (DISK, 92))
    urls = "json://127.0.0.1 json://127.0.0.1/new"
    await inbox.start(notify=urls)
    inbox.context.live_state.set_clusters([DISK], NOW)
    repair_during_next_item(inbox, monkeypatch)
    await inbox.service.catch_up()

    (message,) = Outbox(inbox.context.data).get_queue(parse_targets(urls, "notify")[1])
    assert [item.title for item in message.items] == [ALERT]


def test_obstacles_never_share_a_message_with_an_outage():
    def build(cluster, topic):
        return MessageItem(cluster=cluster, is_urgent=False, is_well=False, title="", topic=topic)

    obstacles = [build(name, build_guest_topic(name)) for name in "abcd"]
    outage = build("e", "state e")
    assert split_into_messages([*obstacles, outage]) == [[outage], obstacles]
