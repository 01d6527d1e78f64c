"""A real ntfy server and a real mail server, on free loopback ports."""

import json
import os
import re
import shutil
import socket
import subprocess
from contextlib import contextmanager

import httpx2
import pytest

from tests.style.tree import ROOT
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.waiting import poll_until

# scripts/test-programs installs them there.
SEARCH_PATH = os.pathsep.join((str(ROOT / "build/receivers/bin"), os.environ["PATH"]))
NTFY = shutil.which("ntfy", path=SEARCH_PATH)
MAILPIT = shutil.which("mailpit", path=SEARCH_PATH)

needs_receivers = pytest.mark.skipif(not (NTFY and MAILPIT), reason="needs ntfy and mailpit")


def wait_until_listening(port):
    def can_connect():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    poll_until(can_connect, f"a server listens on port {port}")


@contextmanager
def _run_server(command, log_path, *ports):
    with log_path.open("ab") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            for port in ports:
                wait_until_listening(port)
            yield process
        finally:
            process.terminate()


class RealNtfy:
    """An ntfy server that needs a token. It keeps its port and its messages between runs."""

    def __init__(self, directory):
        self.port = free_port()
        self.token = ""
        self._directory = directory
        self._configuration = directory / "ntfy.yml"
        self._configuration.write_text(
            f"listen-http: 127.0.0.1:{self.port}\ncache-file: {directory}/ntfy-cache.db\n"
            f"auth-file: {directory}/ntfy-users.db\nauth-default-access: deny-all\n"
        )

    @contextmanager
    def run(self):
        command = [NTFY, "serve", "--config", self._configuration]
        with _run_server(command, self._directory / "ntfy.log", self.port) as self.process:
            if not self.token:
                self._administer("user", "add", "--role", "admin", "owner")
                self.token = re.search(r"tk_\w+", self._administer("token", "add", "owner"))[0]
            yield self

    def _administer(self, command, *arguments):
        return subprocess.check_output(
            [NTFY, command, "--config", self._configuration, *arguments],
            env={"NTFY_PASSWORD": "the owner's password"},
            stderr=subprocess.STDOUT,
            text=True,
        )

    def fetch_titles(self, topic):
        url = f"http://127.0.0.1:{self.port}/{topic}/json?poll=1"
        response = httpx2.get(url, auth=("", self.token), timeout=WAIT_TIMEOUT_S)
        return [json.loads(line)["title"] for line in response.text.splitlines()]


class RealMailServer:
    """A Mailpit server. It keeps its port and its messages between runs."""

    def __init__(self, directory):
        self.port = free_port()
        self._api_port = free_port()
        self._directory = directory

    @contextmanager
    def run(self):
        command = [MAILPIT, "--database", self._directory / "mailpit.db"]
        command += ["--smtp", f"127.0.0.1:{self.port}", "--listen", f"127.0.0.1:{self._api_port}"]
        command += ["--disable-version-check", "--smtp-disable-rdns"]
        log_path = self._directory / "mailpit.log"
        with _run_server(command, log_path, self.port, self._api_port) as self.process:
            yield self

    def fetch_subjects(self, recipient):
        url = f"http://127.0.0.1:{self._api_port}/api/v1/messages"
        mails = httpx2.get(url, timeout=WAIT_TIMEOUT_S).json()["messages"]
        return [mail["Subject"] for mail in mails if mail["To"][0]["Address"] == recipient]
