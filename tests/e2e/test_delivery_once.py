"""Tests that real ntfy and a real mail server get an alert despite an outage and restarts."""

import asyncio
import os
import re
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.support.fakes import node_pair
from tests.support.servers.arbitrator_process import arbitrator_process
from tests.support.servers.receivers import RealMailServer, RealNtfy, needs_receivers
from tests.support.waiting import poll_until
from thirdvote.dashboard.notify.queue.delivery_rule import MIN_RETRY_S
from thirdvote.dashboard.notify.queue.outbox import Outbox
from thirdvote.dashboard.notify.targets.parsing import parse_targets

pytestmark = [pytest.mark.slow, needs_receivers, pytest.mark.timeout(600)]

DEBIAN_12_APPRISE = "apprise==1.2.0"

FREEZE_S = 300.0

NTFY_PASSWORD = "the owner's password"
RECIPIENT = "admin@example.org"

PREFIX_RE = re.compile(r"^\[thirdvote\] (Delayed: )?")
TITLES = [
    "office: the nodes cannot reach each other; node 1 keeps running",
    "office is healthy again",
]


@pytest.fixture(params=["locked", "debian-12"])
def apprise_version(request, tmp_path, monkeypatch):
    if request.param == "debian-12":
        uv = Path(sys.executable).with_name("uv")
        options = ("--quiet", "--no-deps", "--python", sys.executable, "--target", tmp_path / "lib")
        subprocess.run([uv, "pip", "install", *options, DEBIAN_12_APPRISE], check=True)
        monkeypatch.setenv("PYTHONPATH", str(tmp_path / "lib"), prepend=":")


async def wait_for(condition, description):
    await asyncio.to_thread(poll_until, condition, description, 3 * MIN_RETRY_S, 2.0)


async def restart_dashboard(arbitrator):
    def get_pid():
        return arbitrator.status()["dashboard"].get("pid")

    old_pid = await asyncio.to_thread(get_pid)
    os.kill(old_pid, signal.SIGKILL)
    await wait_for(lambda: get_pid() not in (None, old_pid), "the dashboard has restarted")


class Receivers:
    """An ntfy server and a mail server, which are the targets of an arbitrator."""

    def __init__(self, directory):
        self.ntfy = RealNtfy(directory)
        self.mail = RealMailServer(directory)
        self.servers = (self.ntfy, self.mail)
        # The first run creates the user.
        with self.ntfy.run():
            pass
        urls = f"ntfy://owner:{quote(NTFY_PASSWORD)}@127.0.0.1:{self.ntfy.port}/alerts?mode=private"
        urls += f" mailto://127.0.0.1:{self.mail.port}?from=arbitrator@example.org&to={RECIPIENT}"
        self.targets = parse_targets(urls, "")
        path = directory / "notify"
        path.write_text(urls)
        self.options = ("--tls", "off", "--notify-file", str(path), "--notify-delay", "6s")

    def get_states(self, arbitrator):
        return [Outbox(arbitrator.data).get_state(target) for target in self.targets]

    def read_inboxes(self):
        inboxes = (self.ntfy.fetch_titles("alerts"), reversed(self.mail.fetch_subjects(RECIPIENT)))
        return [[PREFIX_RE.sub("", title) for title in inbox] for inbox in inboxes]

    def has_received(self, arbitrator, title):
        # The servers are asked last, because ntfy limits the rate of requests.
        is_idle = not any(state.waiting for state in self.get_states(arbitrator))
        return is_idle and all(title in inbox for inbox in self.read_inboxes())


@pytest.fixture
def receivers(tmp_path, monkeypatch):
    # With their short heartbeat, the nodes would not last for minutes on a busy machine.
    monkeypatch.setattr(node_pair, "HEARTBEAT_MS", 8_000)
    return Receivers(tmp_path)


async def test_alert_arrives_once_across_outage_and_restarts(tmp_path, apprise_version, receivers):
    def have_both_failed():
        return all(state.failures for state in receivers.get_states(arbitrator))

    async def wait_for_title(title):
        await wait_for(lambda: receivers.has_received(arbitrator, title), f"{title!r} has arrived")

    with arbitrator_process(tmp_path, *receivers.options) as arbitrator:
        async with node_pair.connect_fake_pairs(arbitrator, "office") as (office,):
            await office.split()
            await wait_for(have_both_failed, "both fail")
            await restart_dashboard(arbitrator)

            with ExitStack() as servers:
                # The fake nodes would miss their heartbeats if this blocked the event loop.
                for server in receivers.servers:
                    await asyncio.to_thread(servers.enter_context, server.run())
                await wait_for_title(TITLES[0])
                await restart_dashboard(arbitrator)
                await office.heal()
                await wait_for_title(TITLES[1])

                assert await asyncio.to_thread(receivers.read_inboxes) == [TITLES, TITLES]


async def test_frozen_servers_get_the_alert_and_the_recovery(tmp_path, receivers):
    def are_waiting(count):
        states = receivers.get_states(arbitrator)
        return all(state.failures and state.waiting == count for state in states)

    def end_pauses_and_check():
        # By now, a pause lasts for eight minutes.
        with closing(sqlite3.connect(Outbox(arbitrator.data).path)) as database, database:
            database.execute("UPDATE targets SET next_try = 0")
        return receivers.has_received(arbitrator, TITLES[1])

    with (
        receivers.ntfy.run(),
        receivers.mail.run(),
        arbitrator_process(tmp_path, *receivers.options) as arbitrator,
    ):
        async with node_pair.connect_fake_pairs(arbitrator, "office") as (office,):
            with ExitStack() as frozen:
                for server in receivers.servers:
                    server.process.send_signal(signal.SIGSTOP)
                    frozen.callback(server.process.send_signal, signal.SIGCONT)
                thaw_at = time.monotonic() + FREEZE_S
                await office.split()
                await wait_for(lambda: are_waiting(1), "the alert hangs")
                await office.heal()
                await wait_for(lambda: are_waiting(2), "the recovery waits too")
                await asyncio.sleep(thaw_at - time.monotonic())

            await wait_for(end_pauses_and_check, "both have arrived")
            inboxes = await asyncio.to_thread(receivers.read_inboxes)

        assert not any(state.dropped for state in receivers.get_states(arbitrator))
    # A frozen server still takes the requests, so it has some messages twice.
    assert [(set(inbox), inbox[-1]) for inbox in inboxes] == [(set(TITLES), TITLES[1])] * 2
