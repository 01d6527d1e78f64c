"""Tests for notifications from a real arbitrator to real HTTP and SMTP servers."""

import asyncio
import itertools
import os
import signal

import pytest

from tests.support.fakes.node_pair import connect_fake_pairs
from tests.support.fakes.notification_servers import FakeSmtpServer, FakeWebhookServer
from tests.support.servers.arbitrator_process import arbitrator_process
from tests.support.waiting import poll_until
from thirdvote.api.shapes import ProblemKind
from thirdvote.control_client import ControlClient
from thirdvote.dashboard.notify.alerting.alerts import Alert
from thirdvote.dashboard.notify.queue.outbox import Outbox

pytestmark = pytest.mark.slow

# Clusters that split together must be seen within a quarter of this, even on a busy machine.
DELAY_S = 6.0


def run_notifying_arbitrator(directory, *targets, options=()):
    """Return the context of an arbitrator whose notification file has these lines."""
    notify_file = directory / "notify"
    notify_file.write_text("\n".join(targets))
    notify_options = ("--notify-file", str(notify_file), "--notify-delay", f"{DELAY_S:.0f}s")
    return arbitrator_process(directory, *options, "--tls", "off", *notify_options)


def split_title(cluster):
    return f"{cluster}: the nodes cannot reach each other; node 1 keeps running"


async def test_simultaneous_splits_get_one_message_each(tmp_path):
    with (
        FakeWebhookServer() as webhook,
        FakeSmtpServer() as smtp,
        run_notifying_arbitrator(
            tmp_path, webhook.url(), f"clusters=branch {smtp.url()}"
        ) as arbitrator,
    ):
        async with connect_fake_pairs(arbitrator, "office", "branch") as clusters:
            await asyncio.gather(*(pair.split() for pair in clusters))
            alerts = list(await asyncio.to_thread(webhook.wait, 2))
            (mail,) = await asyncio.to_thread(smtp.wait, 1)

            await asyncio.gather(*(pair.heal() for pair in clusters))
            recoveries = (await asyncio.to_thread(webhook.wait, 4))[2:]

    names = ("branch", "office")
    assert sorted((post["title"], post["type"]) for post in alerts) == [
        (f"[thirdvote] {split_title(name)}", "warning") for name in names
    ]
    assert mail["subject"] == f"[thirdvote] {split_title('branch')}"
    assert "repair the network between the nodes" in mail["text"].lower()
    assert sorted((post["title"], post["type"]) for post in recoveries) == [
        (f"[thirdvote] {name} is healthy again", "success") for name in names
    ]


async def test_status_names_failing_target_but_not_the_reply(tmp_path):
    with (
        FakeSmtpServer(RCPT="554 5.7.1 Relay access denied") as smtp,
        run_notifying_arbitrator(tmp_path, smtp.url()) as arbitrator,
    ):
        async with connect_fake_pairs(arbitrator, "office") as (office,):
            await office.split()
            await asyncio.to_thread(
                poll_until, lambda: arbitrator.status()["wrong_settings"], "the failure is reported"
            )
            (problem,) = arbitrator.status()["wrong_settings"]

    assert problem["effect"] == "notifications cannot be delivered"
    assert "Relay access denied" not in problem["text"]
    (target,) = Outbox(arbitrator.data).get_all_states()
    assert target.name in problem["text"]
    assert "Relay access denied" in str(target.problem)


def is_split_alert_stored(arbitrator):
    alerts = Outbox(arbitrator.data).load()
    return Alert(ProblemKind.SPLIT, "office") in alerts


async def test_pending_alert_survives_dashboard_kill(tmp_path):
    with (
        FakeWebhookServer() as webhook,
        run_notifying_arbitrator(tmp_path, webhook.url()) as arbitrator,
    ):
        async with connect_fake_pairs(arbitrator, "office") as (office,):
            # A split is pending only for the batch delay, which leaves no time to ask later.
            dashboard_pid = await asyncio.to_thread(
                poll_until, lambda: arbitrator.status()["dashboard"]["pid"], "the dashboard runs"
            )
            await office.split()
            await asyncio.to_thread(
                poll_until, lambda: is_split_alert_stored(arbitrator), "the alert is stored"
            )

            os.kill(dashboard_pid, signal.SIGKILL)

            (post,) = await asyncio.to_thread(webhook.wait, 1)
            await asyncio.to_thread(webhook.assert_no_more_than, 1, DELAY_S)

        assert post["title"] == f"[thirdvote] {split_title('office')}"
        assert "secret-token" not in arbitrator.log(), "the webhook's URL was logged"
        arbitrator.wait_for_log("Webhook", "was notified")


async def send_request(arbitrator, **fields):
    """Send a request to the control socket, without blocking the fake nodes."""

    def send():
        with ControlClient(arbitrator.control_path) as client:
            return client.request(fields)

    return await asyncio.to_thread(send)


async def wait_for_post(webhook, title_prefix):
    """Return the first post with such a title."""
    for count in itertools.count(1):
        posts = await asyncio.to_thread(webhook.wait, count)
        post = posts[count - 1]
        if post["title"].startswith(f"[thirdvote] {title_prefix}"):
            break
    return post


async def test_mark_withdraws_the_warning(tmp_path):
    """A takeover marks the survivor's /etc/pve as the newest, so the failed node may return."""
    config = tmp_path / "settings.toml"
    config.write_text('[clusters.office]\nha-guests = "off"\n')
    options = ("--config", str(config))
    timeouts = {
        "token": 3_000,
        "timeout": 1_250,
        "sync_timeout": 3_000,
        "wait_for_all": False,
        "proxmox": True,
    }
    with (
        FakeWebhookServer() as webhook,
        run_notifying_arbitrator(tmp_path, webhook.url(), options=options) as arbitrator,
    ):
        async with connect_fake_pairs(arbitrator, "office") as (office,):
            await send_request(arbitrator, command="tell-times", cluster="office", times=timeouts)
            await office.split()
            await office.lose_node_1()
            warning = await wait_for_post(webhook, "office: do not start node 1 yet")
            history = await send_request(arbitrator, command="history", limit=1)
            last_event_id = history["events"][0]["id"]

            await send_request(
                arbitrator, command="marked", cluster="office", node=2, has_replication=False
            )
            all_clear = await wait_for_post(webhook, "office: you can start node 1 now")
            new_history = await send_request(arbitrator, command="history", after=last_event_id)

    assert "What to do: Do not start node 1 yet" in warning["message"]
    assert "do not start" not in all_clear["message"]
    # Without an event, the dashboard would keep the old hint until its next periodic snapshot.
    new_events = [(event.get("cluster"), event["event"]) for event in new_history["events"]]
    assert ("office", "operator") in new_events
