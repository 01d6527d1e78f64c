"""Create a data directory and two backups of it.

It has tokens, history, queued notifications, a named target, a login with its time zone, and four
clusters:

    office   Has votes, certificates, a timeout report, and a node that may be off.
    depot    Node 1 may be off, with a limit. Node 2 has sent its own report, and is unflushed.
    attic    Was revoked while its node was connected.
    annex    Has a dead link and an obstacle for a guest. Both alerts are open, and still queued.

To create them with the program in CHECKOUT:

    PYTHONPATH=CHECKOUT/src:CHECKOUT python tests/compat/make_data.py DIRECTORY

The stored files of each release were created this way, with that release's program.
The private keys in them are used only by tests.
"""

import asyncio
import os
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from pathlib import Path

import httpx2

from tests.support.fakes.node_pair import connect_fake_pairs
from tests.support.fakes.nodes import create_cluster_tls_context
from tests.support.ports import free_port
from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.arbitrator_process import ArbitratorProcess, ring
from tests.support.waiting import poll_until
from thirdvote.control_client import ControlClient
from thirdvote.core.settings import Settings
from thirdvote.dashboard.notify.alerting.alerts import Alert, GuestKind, LinkKind
from thirdvote.dashboard.notify.alerting.rules import OBSTACLE_DELAY_S, AlertState
from thirdvote.dashboard.notify.queue.outbox import Outbox
from thirdvote.dashboard.notify.targets.saved import add_target

PASSPHRASE = "correct horse battery"

# Nothing listens here, so messages stay in the queue. The recorded queues have this URL's hash.
NOTIFY_URL = "json://127.0.0.1:1"

# The Settings page has saved this target.
SAVED_URL = f"{NOTIFY_URL}/saved"
SAVED_NAME = "Anna's phone"

CLUSTER_COUNT = 4

OFF_LIMIT_S = 50_400

LOGIN_ZONE = "Asia/Tokyo"

# The Host header has no port, because that would be part of the cookies' names.
BROWSER_HEADERS = {"Host": "localhost"}

# This file in the archive has the Cookie header that the browser sends after it was restarted.
COOKIE_FILE = "login-cookie"

# Every field that a node reports. No value is a default, so that the loss of any would show.
TIMEOUT_REPORT = {
    "token": 4_000,
    "timeout": 2_750,
    "sync_timeout": 31_000,
    "wait_for_all": True,
    "votes": [[0, 1], [1, 1], [2, 1]],
    "direct": True,
    "dependencies": [{"part": "router", "node": 2}],
    "config_version": 4,
    "proxmox": True,
    "boot_guard": True,
    "boot_guard_version": 2,
    "files_checksum": 1_234_567_890,
}

# The report that node 2 of depot sends.
NODE_REPORT = {
    "node": 2,
    "ring": "1.9",
    "token": 4_000,
    "consensus": 12_000,
    "timeout": 2_750,
    "sync_timeout": 31_000,
    "wait_for_all": False,
    "config_version": 5,
    "votes": 1,
    "expected_votes": 3,
    "links": [0, 1],
    "links_down": [[1, 1]],
    "watchdog": True,
    "files": {},
}

# The result of the guest check in annex, and the alerts of that cluster.
GUEST_RESULT = "vm:100=disk ct:101=ok"
GUEST_ALERT = Alert(GuestKind.OBSTACLE, "annex", 100, "vm")
LINK_ALERT = Alert(LinkKind.DOWN, "annex", 1)


def thirdvote(*arguments, text=""):
    """Run a command with `text` as its standard input, and return its output."""
    return subprocess.run(
        [sys.executable, "-m", "thirdvote", *map(str, arguments)],
        input=text,
        capture_output=True,
        text=True,
        check=True,
    ).stdout


def log_in(address):
    """Log in with the password, and return the cookie that outlasts the browser's session."""
    form = {"password": PASSPHRASE, "zone": LOGIN_ZONE}
    response = httpx2.post(
        f"http://{address}/login", data=form, headers=BROWSER_HEADERS, timeout=60, trust_env=False
    )
    (cookie,) = (cookie for cookie in response.cookies.jar if cookie.expires)
    return f"{cookie.name}={cookie.value}"


def request(arbitrator, command, cluster, **fields):
    with ControlClient(arbitrator.control_path) as client:
        return client.request({"command": command, "cluster": cluster, **fields})


async def split_and_heal(arbitrator):
    async with connect_fake_pairs(arbitrator, "office") as (pair,):
        await pair.split()
        outbox = Outbox(arbitrator.data)
        await asyncio.to_thread(poll_until, outbox.next_attempt_at, "a notification has failed")
        await pair.heal()
        request(arbitrator, "may-be-off", "office", node=2)
        request(arbitrator, "tell-times", "office", times=TIMEOUT_REPORT)


def join_and_revoke(arbitrator):
    control = ("--control", arbitrator.control_path)
    with arbitrator.node() as node:
        node.join(b"attic", 1, create_cluster_tls_context(arbitrator.data, "attic"))
        node.send_node_lists(ring(1, 1), configured=(1, 2), members=(1,))
        thirdvote("ca", "revoke", "attic", "--force", "--data", arbitrator.data, *control)
        node.wait_until_closed()


def has_unflushed_node(arbitrator):
    """Search the ledger's files, because opening the database could change them."""
    return any(b'"unflushed"' in path.read_bytes() for path in arbitrator.data.glob("ledger.db*"))


def backdate_obstacle(data):
    """Store the guest's alert as begun long ago, so that it is due once a node reports it."""
    since = time.time() - OBSTACLE_DELAY_S
    Outbox(data).save({GUEST_ALERT: AlertState(since, (since,))}, since, items=(), targets=())


def report_faults(arbitrator, guests=GUEST_RESULT):
    """Send the reports of both nodes of annex, in which link 1 is down."""
    for fields in ({"node": 1, "links_down": [[1, 2]], "guests": guests}, {"node": 2}):
        request(arbitrator, "node-report", "annex", report=NODE_REPORT | {"ring": "1.1"} | fields)


def are_fault_alerts_open(data):
    open_alerts = {alert for alert, state in Outbox(data).load().items() if state.is_open}
    return {GUEST_ALERT, LINK_ALERT} <= open_alerts


async def raise_alerts_and_stop(arbitrator):
    """Keep annex connected until the end, so that it has no other alert."""
    dashboard_pid = arbitrator.status()["dashboard"]["pid"]
    async with AsyncExitStack() as stack:
        # If the dashboard saw annex before its report, it would drop the backdated obstacle.
        os.kill(dashboard_pid, signal.SIGSTOP)
        try:
            await stack.enter_async_context(connect_fake_pairs(arbitrator, "annex"))
            await asyncio.to_thread(report_faults, arbitrator)
        finally:
            os.kill(dashboard_pid, signal.SIGCONT)
        are_open = partial(are_fault_alerts_open, arbitrator.data)
        await asyncio.to_thread(poll_until, are_open, "both alerts are open")
        await rejoin_and_stop(arbitrator)


async def rejoin_and_stop(arbitrator):
    """Stop the arbitrator while node 2 still runs, because a shutdown would flush its disk."""
    async with connect_fake_pairs(arbitrator, "depot") as (pair,):
        request(arbitrator, "may-be-off", "depot", node=1, for_s=OFF_LIMIT_S)
        # A short token timeout proves sooner that node 2 has the newer copy of /etc/pve.
        request(arbitrator, "tell-times", "depot", times=TIMEOUT_REPORT | {"token": 1_000})
        await pair.split()
        await pair.heal()
        await asyncio.to_thread(join_and_revoke, arbitrator)
        # Meanwhile, the history and the dashboard store the events.
        is_unflushed = partial(has_unflushed_node, arbitrator)
        await asyncio.to_thread(poll_until, is_unflushed, "node 2 is unflushed")
        request(arbitrator, "node-report", "depot", report=NODE_REPORT)
        assert await asyncio.to_thread(arbitrator.stop) == 0


def main(output_dir):
    """Write data.tar.gz, backup.bin and the encrypted sealed.bin to `output_dir`."""
    output_dir.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as temp_dir, ExitStack() as stack:
        arbitrator = ArbitratorProcess(Path(temp_dir), "--tls", "on")
        arbitrator.environment |= {
            "THIRDVOTE_DASHBOARD": f"127.0.0.1:{free_port()}",
            "THIRDVOTE_ENROLL_SSH": f"127.0.0.1:{free_port()}",
            "THIRDVOTE_ENROLL_HTTPS": f"127.0.0.1:{free_port()}",
            "THIRDVOTE_NOTIFY": NOTIFY_URL,
            "THIRDVOTE_NOTIFY_DELAY": "1s",
        }
        arbitrator.data.mkdir(mode=0o700)
        backdate_obstacle(arbitrator.data)
        arbitrator.start()
        stack.callback(arbitrator.stop)
        arbitrator.wait_for_log("dashboard", "prints the link")
        arbitrator.wait_for_log("enrolment", "https listens")
        data = ("--data", arbitrator.data)
        request_file = Path(temp_dir) / "request"
        request_file.write_bytes(make_csr("office"))
        # The second certificate replaces the first one, which leaves one valid and one revoked.
        for _ in range(2):
            thirdvote("ca", "sign", request_file, "--name", "office", "--replace", "--force", *data)
        thirdvote("enroll", "token", "branch", "--for", "24h", *data)
        thirdvote("dashboard", "password", *data, text=f"{PASSPHRASE}\n")
        thirdvote("dashboard", "token", "--act", *data)
        cookie_file = Path(temp_dir) / COOKIE_FILE
        cookie_file.write_text(log_in(arbitrator.environment["THIRDVOTE_DASHBOARD"]))
        add_target(Settings(str(arbitrator.data)), SAVED_URL, SAVED_NAME)
        asyncio.run(split_and_heal(arbitrator))
        asyncio.run(raise_alerts_and_stop(arbitrator))
        passphrase_file = Path(temp_dir) / "passphrase"
        passphrase_file.write_text(PASSPHRASE)
        thirdvote("backup", output_dir / "backup.bin", *data)
        thirdvote("backup", output_dir / "sealed.bin", "--passphrase-file", passphrase_file, *data)
        with tarfile.open(output_dir / "data.tar.gz", "w:gz") as archive:
            archive.add(arbitrator.data, "data")
            archive.add(cookie_file, COOKIE_FILE)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
