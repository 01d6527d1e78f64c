"""Create a data directory and two backups of it.

It has votes, certificates, tokens, history, a timeout report, a node that may be off, a queued
notification, and a login with its time zone.

To create them with the program in CHECKOUT:

    PYTHONPATH=CHECKOUT/src:CHECKOUT python tests/compat/make_data.py DIRECTORY

The stored files of each release were created this way, with that release's program.
The private keys in them are used only by tests.
"""

import asyncio
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import httpx2

from tests.support.fakes.node_pair import connect_fake_pairs
from tests.support.ports import free_port
from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.arbitrator_process import ArbitratorProcess
from tests.support.waiting import poll_until
from thirdvote.control_client import ControlClient
from thirdvote.dashboard.notify.outbox import Outbox

PASSPHRASE = "correct horse battery"

# Nothing listens here, so messages stay in the queue. The recorded queues have this URL's hash.
NOTIFY_URL = "json://127.0.0.1:1"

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


async def split_and_heal(arbitrator):
    async with connect_fake_pairs(arbitrator, "office") as (pair,):
        await pair.split()
        outbox = Outbox(arbitrator.data)
        await asyncio.to_thread(poll_until, outbox.next_attempt_at, "a notification has failed")
        await pair.heal()
        with ControlClient(arbitrator.control_path) as client:
            client.request({"command": "may-be-off", "cluster": "office", "node": 2})
            client.request({"command": "tell-times", "cluster": "office", "times": TIMEOUT_REPORT})
        await asyncio.sleep(3)  # Let the history and the dashboard store the events.


def main(output_dir):
    """Write data.tar.gz, backup.bin and the encrypted sealed.bin to `output_dir`."""
    output_dir.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as temp_dir:
        arbitrator = ArbitratorProcess(Path(temp_dir), "--tls", "on")
        arbitrator.environment |= {
            "THIRDVOTE_DASHBOARD": f"127.0.0.1:{free_port()}",
            "THIRDVOTE_ENROLL_SSH": f"127.0.0.1:{free_port()}",
            "THIRDVOTE_ENROLL_HTTPS": f"127.0.0.1:{free_port()}",
            "THIRDVOTE_NOTIFY": NOTIFY_URL,
            "THIRDVOTE_NOTIFY_DELAY": "1s",
        }
        arbitrator.start()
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
        asyncio.run(split_and_heal(arbitrator))
        assert arbitrator.stop() == 0
        passphrase_file = Path(temp_dir) / "passphrase"
        passphrase_file.write_text(PASSPHRASE)
        thirdvote("backup", output_dir / "backup.bin", *data)
        thirdvote("backup", output_dir / "sealed.bin", "--passphrase-file", passphrase_file, *data)
        with tarfile.open(output_dir / "data.tar.gz", "w:gz") as archive:
            archive.add(arbitrator.data, "data")
            archive.add(cookie_file, COOKIE_FILE)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
