"""A real Mosquitto broker on a free loopback port, inspected with Mosquitto's own clients."""

from __future__ import annotations

import json
import shutil
import subprocess
import time
from contextlib import contextmanager

from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S

MOSQUITTO = shutil.which("mosquitto") or "/usr/sbin/mosquitto"
USER = "thirdvote"
PASSWORD = "a secret of the broker"

# Prints one line for each retained topic, and ends within a second. It avoids the program's own
# timeout option, -W, which can deadlock before version 2.0.21.
READ_RETAINED_COMMAND = (
    "timeout",
    "-s",
    "KILL",
    "1",
    "mosquitto_sub",
    "--retained-only",
    "-F",
    "%t %p",
)


class MosquittoBroker:
    """A broker that requires `USER` and `PASSWORD`.

    `tls` is None, or the paths of the broker's certificate, its key and its CA certificate.
    With `is_persistent`, the broker saves each change to `database`, and loads that when it starts.
    """

    def __init__(self, directory, tls=None, *, is_persistent=False):
        self.port = free_port()
        self.tls = tls
        self._directory = directory
        self._process: subprocess.Popen[bytes] | None = None
        self.password_file = directory / "password"
        self.password_file.write_text(f"{PASSWORD}\n")
        users = directory / "users"
        subprocess.run(
            ["mosquitto_passwd", "-b", "-c", users, USER, PASSWORD], check=True, capture_output=True
        )
        tls_config = "" if tls is None else f"certfile {tls[0]}\nkeyfile {tls[1]}\n"
        self.database = directory / "mosquitto.db"
        persistence_config = (
            f"persistence {str(is_persistent).lower()}\npersistence_location {directory}/\n"
            "autosave_on_changes true\nautosave_interval 1\n"
        )
        self._configuration = directory / "mosquitto.conf"
        self._configuration.write_text(
            f"user root\nlistener {self.port} 127.0.0.1\n{tls_config}"
            f"allow_anonymous false\npassword_file {users}\n{persistence_config}"
        )

    @property
    def url(self):
        return f"mqtt{'' if self.tls is None else 's'}://{USER}@localhost:{self.port}"

    def start(self):
        with (self._directory / "mosquitto.log").open("ab") as log:
            self._process = subprocess.Popen(
                [MOSQUITTO, "-c", self._configuration], stdout=log, stderr=log
            )

    def stop(self):
        if self._process is not None:
            self._process.terminate()
            self._process.wait(WAIT_TIMEOUT_S)

    def kill(self):
        """End the broker like a power cut, so that it publishes no last will."""
        self._process.kill()
        self._process.wait(WAIT_TIMEOUT_S)

    @property
    def _client_options(self):
        tls_options = [] if self.tls is None else ["--cafile", str(self.tls[2])]
        return ["-h", "localhost", "-p", str(self.port), "-u", USER, "-P", PASSWORD, *tls_options]

    def publish(self, topic, payload, *options):
        subprocess.run(
            ["mosquitto_pub", *self._client_options, "-t", topic, "-m", payload, *options],
            check=True,
        )

    def read_retained(self, topic="#"):
        """Return the retained payloads by topic, with JSON objects parsed."""
        command = [*READ_RETAINED_COMMAND, *self._client_options, "-t", topic]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        retained = {}
        for line in result.stdout.splitlines():
            name, _, payload = line.partition(" ")
            retained[name] = _parse_payload(payload)
        return retained

    def wait(self, condition, topic="#"):
        """Wait until the retained messages satisfy `condition`, and return them."""
        deadline = time.monotonic() + 2 * WAIT_TIMEOUT_S
        while not condition(retained := self.read_retained(topic)):
            assert time.monotonic() < deadline, retained
        return retained


def _parse_payload(payload):
    return json.loads(payload) if payload.startswith("{") else payload


@contextmanager
def run_mosquitto(directory, tls=None, *, is_persistent=False):
    """Run a `MosquittoBroker` for the duration of the context. It may not listen yet at first."""
    broker = MosquittoBroker(directory, tls, is_persistent=is_persistent)
    broker.start()
    try:
        yield broker
    finally:
        broker.stop()
