"""Real nodes fail over while writes to the arbitrator's data directory hang.

`HANG_S=300 pytest -s` keeps the disk frozen for that long, and prints the times.
"""

import os
import time
from contextlib import contextmanager
from functools import partial

import pytest

from tests.e2e.lab.arbitrator import DATA_DIR, ThirdvoteArbitrator
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

ALERT_TIMEOUT_S = 180
HANG_S = float(os.environ.get("HANG_S", "0"))
HANG_TEXT = f"disk of {DATA_DIR} hangs"

# Prints the time, path and body of each request. It runs in the arbitrator's network namespace.
RECEIVER_SCRIPT = """
import http.server, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        print(time.time(), self.path, body, flush=True)
        self.send_response(200)
        self.end_headers()
    do_POST = do_GET
    def log_message(self, *_): pass
http.server.HTTPServer(("127.0.0.1", 8000), Handler).serve_forever()
"""


class LoopDiskArbitrator(ThirdvoteArbitrator):
    """Moves its data to a file system of its own, which only its mount namespace has."""

    def move_to_loop_disk(self):
        self.stop_server()
        image = self.folder / "image"
        script = f"""
            truncate -s 400M {image}; mkfs.ext4 -q -d {DATA_DIR} {image}
            mount -o loop {image} {DATA_DIR}; chmod 700 {DATA_DIR}; rmdir {DATA_DIR}/lost+found
        """
        self.run("sh", "-ec", script)
        self.start_server()

    @contextmanager
    def frozen_disk(self):
        # Without the mount, this would freeze a file system of the test host.
        assert self.run("findmnt", "-no", "SOURCE", DATA_DIR).split()[-1].startswith("/dev/loop")
        self.run("fsfreeze", "--freeze", DATA_DIR)
        try:
            yield
        finally:
            self.run("fsfreeze", "--unfreeze", DATA_DIR)

    def run_failing(self, command):
        """Return the output of a command that reports a problem, as one line."""
        output = self.run("sh", "-c", f"timeout 60 {' '.join(self.program)} {command} 2>&1 || true")
        return " ".join(output.split())


def wait_for(condition, timeout_s):
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.5)


def test_failover_and_alert_while_writes_hang(real_nodes, tmp_path, certificates):
    options = ("--notify", "json://127.0.0.1:8000/alert")
    options += ("--heartbeat-url", "http://127.0.0.1:8000/beat")
    create = partial(LoopDiskArbitrator, options=options)
    settings = Settings(token_ms=QUICK_TOKEN_MS)
    with running_cluster(settings, 2, create, tmp_path, certificates) as cluster:
        arbitrator = cluster.arbitrator
        receiver = arbitrator.start("receiver", arbitrator.program[0], "-c", RECEIVER_SCRIPT)
        arbitrator.move_to_loop_disk()

        def requests(path, text=""):
            lines = [line.split(" ", 2) for line in receiver.log.read_text().splitlines()]
            return [(float(at), body) for at, to, body in lines if to == path and text in body]

        def events():
            with arbitrator.control_client() as client:
                return client.request({"command": "history"})["events"]

        wait_for(lambda: arbitrator.server.log.read_text().count("vote-sent") >= 2, 60)
        cluster.restore()
        wait_for(lambda: requests("/beat"), 90)
        last_id = events()[-1]["id"]
        with arbitrator.frozen_disk():
            began = time.time()
            cluster.cut_power(cluster.node(2))
            cluster.watch.wait(lambda now: now[1].is_quorate_alone, 60, "node 1 goes on alone")
            print(f"failover after {time.time() - began:.1f} s")
            wait_for(lambda: requests("/alert", HANG_TEXT), ALERT_TIMEOUT_S)
            assert HANG_TEXT in arbitrator.run_failing("status")
            assert HANG_TEXT in arbitrator.run_failing("doctor")
            time.sleep(max(0, began + HANG_S - time.time()))
            thawed = time.time()
        print(f"thawed after {thawed - began:.0f} s")
        wait_for(lambda: requests("/alert", '"success"'), ALERT_TIMEOUT_S)

        for at, body in requests("/alert") + requests("/beat"):
            print(f"{at - began:.0f} s", body)
        assert not [at for at, _ in requests("/beat") if began + 50 < at < thawed]
        assert len(requests("/alert", "node 2 is offline")) == 1
        bodies = [body for _, body in requests("/alert")]
        assert len(set(bodies)) == len(bodies)
        stored = [event for event in events() if event["id"] > last_id]
        assert [event["event"] for event in stored].count("left") == 1
        assert HANG_TEXT in str(stored)
        assert "the ledger can be written again" in str(stored)
        assert "events are missing" not in str(stored)
