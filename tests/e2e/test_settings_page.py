"""Tests that what is saved on the Settings page takes effect in real arbitrators."""

import asyncio
import re
import signal
import subprocess
import sys
from contextlib import ExitStack

import httpx2
import pytest

from tests.e2e.lab.settled_group import wait_until_settled
from tests.support.fakes.node_pair import connect_fake_pairs
from tests.support.fakes.notification_servers import FakeHeartbeatServer, FakeSmtpServer
from tests.support.fakes.raw_nodes import connect_heartbeating_pair
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S, arbitrator_process, ring
from tests.support.servers.dashboard import DASHBOARD_PASSWORD, write_password_file
from tests.support.servers.etcd import needs_etcd, run_etcd
from tests.support.servers.group_members import (
    NOTIFICATION_TIMEOUT_S,
    copy_group_key,
    wait_for_group,
    wait_until_leader,
)
from tests.support.waiting import poll_until
from thirdvote.core.settings import SAVED_TARGETS_FILE
from thirdvote.dashboard import heartbeat
from thirdvote.dashboard.state.live_state import STATUS_TTL_S

pytestmark = pytest.mark.slow

LOGIN = ("arbitrator@example.org", "p#a%41 @&+")


def get_status_code(port, path):
    """Return the HTTP status of a dashboard's path, or None if the dashboard is not up."""
    try:
        return httpx2.get(f"http://127.0.0.1:{port}{path}", timeout=WAIT_TIMEOUT_S).status_code
    except httpx2.TransportError:
        return None


def submit(arbitrator, port, form, /, **fields):
    """Log in to an arbitrator's dashboard, and submit a form of the Settings page."""
    poll_until(lambda: get_status_code(port, "/readyz") == 200, "the dashboard is ready")
    write_password_file(arbitrator.data)
    with httpx2.Client(
        base_url=f"http://127.0.0.1:{port}", timeout=NOTIFICATION_TIMEOUT_S
    ) as browser:
        browser.post("/login", data={"password": DASHBOARD_PASSWORD})
        csrf = re.search('name="csrf" value="(.+?)"', browser.get("/settings").text)[1]
        response = browser.post("/settings", data={"csrf": csrf, "form": form, **fields})
    assert response.status_code == 303, response.text


def add_email(arbitrator, port, smtp):
    user, password = LOGIN
    server = {"server": "127.0.0.1", "port": smtp.port, "encryption": "none"}
    submit(arbitrator, port, "email", **server, user=user, password=password, recipients=user)


def wait_for_email(smtp, subject):
    def find_emails():
        return [mail for mail in smtp.messages if subject in mail["subject"]]

    return poll_until(find_emails, f"an email about {subject!r}", NOTIFICATION_TIMEOUT_S)[0]


async def test_email_needs_no_restart_and_survives_new_keys(tmp_path):
    port = free_port()
    options = ("--dashboard", f"127.0.0.1:{port}", "--client-cert", "off", "--tls", "on")
    with (
        FakeSmtpServer(login=LOGIN) as smtp,
        arbitrator_process(tmp_path, *options, "--notify-delay", "1s") as arbitrator,
    ):
        add_email(arbitrator, port, smtp)
        renew = [sys.executable, "-m", "thirdvote", "ca", "renew", "--all"]
        renew += ["--data", arbitrator.data, "--control", arbitrator.control_path]
        output = await asyncio.to_thread(subprocess.check_output, renew, text=True)

        async with connect_fake_pairs(arbitrator, "office") as (office,):
            await office.split()
            mail = await asyncio.to_thread(wait_for_email, smtp, "cannot reach each other")

        assert arbitrator.status()["dashboard"]["restarts"] == 0
        assert "p#a" not in arbitrator.log()
        assert "p%23a" not in arbitrator.log()
    assert "passwords and URLs under Settings" in output
    assert f"http://127.0.0.1:{port}/clusters/office" in mail["text"]


@needs_etcd
def test_next_leader_sends_to_the_saved_email(tmp_path):
    ports = (free_port(), free_port())
    with ExitStack() as stack:
        smtp = stack.enter_context(FakeSmtpServer(login=LOGIN))
        etcd = stack.enter_context(run_etcd(tmp_path))

        def start(name, port):
            options = ("--ledger", etcd.url("saved"), "--dashboard", f"127.0.0.1:{port}")
            options += ("--client-cert", "off", "--tls", "on", "--notify-delay", "1s")
            return stack.enter_context(arbitrator_process(tmp_path / name, *options))

        first = wait_until_leader(start("a", ports[0]))
        copy_group_key(first, tmp_path / "b")
        second = start("b", ports[1])
        assert wait_until_settled(first, second) is first
        add_email(first, ports[0], smtp)
        poll_until((second.data / SAVED_TARGETS_FILE).exists, "the standby has the target")

        first.stop()
        wait_until_leader(second)
        node1, node2 = connect_heartbeating_pair(stack, second, sequence=1)
        wait_for_group(lambda: all(node["has_vote"] for node in second.clusters()["pair"]["nodes"]))
        node2.socket.close()
        node1.send_node_lists(ring(1, 5), configured=(1, 2), members=(1,))
        wait_for_email(smtp, "node 2 is offline")

        # Without etcd, the arbitrator becomes a standby, which uses the saved target too.
        etcd.kill(0)
        wait_for_email(smtp, "the current leader is not known")


def test_heartbeat_stops_while_voting_process_hangs(tmp_path):
    port = free_port()
    with (
        FakeHeartbeatServer() as monitor,
        arbitrator_process(tmp_path, "--dashboard", f"127.0.0.1:{port}") as arbitrator,
    ):
        submit(arbitrator, port, "heartbeat", url=monitor.url())
        # The test request counts as the first regular one.
        monitor.assert_no_more_than(1, 2 * heartbeat.POLL_INTERVAL_S)

        arbitrator.kill(signal.SIGSTOP)
        try:
            poll_until(lambda: get_status_code(port, "/readyz") == 503, "the hang is detected")
            count = len(monitor.messages)
            monitor.assert_no_more_than(count, heartbeat.INTERVAL_S + STATUS_TTL_S)
        finally:
            arbitrator.kill(signal.SIGCONT)
        monitor.wait(count + 1)


async def test_silent_heartbeat_server_delays_nothing_else(tmp_path):
    port = free_port()
    with FakeHeartbeatServer() as monitor, FakeSmtpServer() as smtp:
        monitor.gate.clear()
        options = ("--dashboard", f"127.0.0.1:{port}", "--tls", "off", "--notify-delay", "1s")
        options += ("--heartbeat-url", monitor.url(), "--notify", smtp.url())
        with arbitrator_process(tmp_path, *options) as arbitrator:
            await asyncio.to_thread(monitor.wait, 1)
            async with connect_fake_pairs(arbitrator, "office") as (office,):
                await office.split()
                await asyncio.to_thread(wait_for_email, smtp, "cannot reach each other")
            assert get_status_code(port, "/readyz") == 200
            assert "secret-token" not in f"{arbitrator.status()} {arbitrator.log()}"
