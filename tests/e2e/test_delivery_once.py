"""Tests that real ntfy and a real mail server get an alert once, despite an outage and restarts."""

import asyncio
import os
import re
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.support.fakes import node_pair
from tests.support.servers.arbitrator_process import arbitrator_process
from tests.support.servers.receivers import RealMailServer, RealNtfy, needs_receivers
from tests.support.waiting import poll_until
from thirdvote.dashboard.notify.outbox import MIN_RETRY_S, Outbox
from thirdvote.dashboard.notify.targets import parse_targets

pytestmark = [pytest.mark.slow, needs_receivers, pytest.mark.timeout(600)]

DEBIAN_12_APPRISE = "apprise==1.2.0"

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


async def test_alert_arrives_once_across_outage_and_restarts(
    tmp_path, apprise_version, monkeypatch
):
    # With their short heartbeat, the nodes would not last for minutes on a busy machine.
    monkeypatch.setattr(node_pair, "HEARTBEAT_MS", 8_000)
    ntfy = RealNtfy(tmp_path)
    mail = RealMailServer(tmp_path)
    # The first run creates the user.
    with ntfy.run():
        pass
    urls = f"ntfy://owner:{quote(NTFY_PASSWORD)}@127.0.0.1:{ntfy.port}/alerts?mode=private"
    urls += f" mailto://127.0.0.1:{mail.port}?from=arbitrator@example.org&to={RECIPIENT}"
    (tmp_path / "notify").write_text(urls)
    options = ("--tls", "off", "--notify-file", str(tmp_path / "notify"), "--notify-delay", "6s")

    def get_states():
        return [Outbox(arbitrator.data).get_state(target) for target in parse_targets(urls, "")]

    def read_inboxes():
        inboxes = (ntfy.fetch_titles("alerts"), reversed(mail.fetch_subjects(RECIPIENT)))
        return [[PREFIX_RE.sub("", title) for title in inbox] for inbox in inboxes]

    def has_received(title):
        # The servers are asked last, because ntfy limits the rate of requests.
        is_idle = not any(state.waiting for state in get_states())
        return is_idle and all(title in inbox for inbox in read_inboxes())

    with arbitrator_process(tmp_path, *options) as arbitrator:
        async with node_pair.connect_fake_pairs(arbitrator, "office") as (office,):
            await office.split()
            await wait_for(lambda: all(state.failures for state in get_states()), "both fail")
            await restart_dashboard(arbitrator)

            with ExitStack() as servers:
                # The fake nodes would miss their heartbeats if this blocked the event loop.
                for server in (ntfy, mail):
                    await asyncio.to_thread(servers.enter_context, server.run())
                await wait_for(lambda: has_received(TITLES[0]), "the alert has arrived")
                await restart_dashboard(arbitrator)
                await office.heal()
                await wait_for(lambda: has_received(TITLES[1]), "the recovery has arrived")

                assert await asyncio.to_thread(read_inboxes) == [TITLES, TITLES]
