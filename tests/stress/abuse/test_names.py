"""Without certificates anyone can choose a cluster name, so names must never inject anything."""

from __future__ import annotations

import subprocess
import sys
import time
import urllib.request
from contextlib import ExitStack
from html.parser import HTMLParser

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.stress.abuse.harness import POLL_INTERVAL_S
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S, arbitrator_process
from thirdvote.core.protocol.messages import InitReply
from thirdvote.dashboard.access.credentials import ensure_token
from thirdvote.types import MAX_PRINTED_NAME_LENGTH, ClusterName, format_cluster_name

pytestmark = pytest.mark.slow

# Just below the message size limit of 32 KiB.
LONGEST_NAME_BYTES = 32_000

NAMES = (
    b"two\nlines",
    b"2026-01-01 00:00:00 info    joined: \r\x85\xe2\x80\xa8",
    b"\x1b]0;title\x07\x1b[2J\x1b[31mred",
    b'"} 1\nthirdvote_up{cluster="\\',
    b"'\"><img src=x onerror=alert(1)><script>alert(1)</script>",
    b"\xff\xfe\x00\xc3",
    "\N{RIGHT-TO-LEFT OVERRIDE}\N{ZERO WIDTH SPACE}drow".encode(),
    b"${jndi} {{7*7}} %s %n `id` $(id)",
    b"\xff" * LONGEST_NAME_BYTES,
    b"<&\n" * (LONGEST_NAME_BYTES // 3),
)

# An unprintable byte is escaped as four characters.
MAX_LINE_CHARACTERS = 4 * MAX_PRINTED_NAME_LENGTH + 1_000


class PageScanner(HTMLParser):
    """Collects a page's texts, and the elements that could run injected code."""

    def __init__(self, text):
        super().__init__()
        self.active_tags: set[str] = set()
        self.texts: set[str | None] = set()
        self.feed(text)

    def handle_starttag(self, tag, attributes):
        values = dict(attributes)
        # A name that is too long to display is in the title.
        self.texts.add(values.get("title"))
        is_inline_script = tag == "script" and "src" not in values
        is_injected_image = values.get("src") == "x"
        has_event_handler = any(name.startswith("on") for name in values)
        if is_inline_script or is_injected_image or has_event_handler:
            self.active_tags.add(tag)

    def handle_data(self, data):
        self.texts.add(data.strip())


def test_hostile_cluster_names_are_escaped_everywhere(tmp_path):
    port = free_port()
    address = f"127.0.0.1:{port}"
    printed_names = {format_cluster_name(ClusterName(name)) for name in NAMES}
    assert all(name.isprintable() for name in printed_names)

    with (
        arbitrator_process(tmp_path, "--tls", "off", "--dashboard", address) as arbitrator,
        ExitStack() as stack,
    ):
        arbitrator.wait_for_log("dashboard: ", address)
        # The first request loads the web server, which blocks the dashboard. If it were fetching a
        # cluster at that moment, it would pause for four times as long before fetching the next.
        fetch(arbitrator, port, "/metrics")
        for name in NAMES:
            node = stack.enter_context(arbitrator.node())
            reply = node.join(name, 1)
            assert isinstance(reply, InitReply)

        assert set(arbitrator.clusters()) == printed_names
        assert clusters_in_metrics(arbitrator, port) == printed_names
        page = PageScanner(fetch(arbitrator, port, "/"))
        assert page.active_tags == set()
        assert printed_names <= page.texts
        for command in ("status", "clusters", "history"):
            assert_printable_lines(run_command(arbitrator, command))
    assert_printable_lines(arbitrator.log())


def assert_printable_lines(text):
    for line in text.split("\n"):
        assert line.isprintable(), repr(line)
        assert len(line) <= MAX_LINE_CHARACTERS, line[:MAX_LINE_CHARACTERS]


def run_command(arbitrator, command):
    argv = [sys.executable, "-m", "thirdvote", command, "--control", str(arbitrator.control_path)]
    return subprocess.run(
        argv, capture_output=True, text=True, timeout=WAIT_TIMEOUT_S, check=False
    ).stdout


def fetch(arbitrator, port, path):
    request = urllib.request.Request(
        f"http://127.0.0.1:{port}{path}",
        headers={"Authorization": f"Bearer {ensure_token(arbitrator.data)}"},
    )
    with urllib.request.urlopen(request, timeout=WAIT_TIMEOUT_S) as response:
        text: str = response.read().decode()
        return text


def clusters_in_metrics(arbitrator, port):
    """Return the cluster names in the metrics, waiting until the dashboard has them all."""
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while True:
        families = text_string_to_metric_families(fetch(arbitrator, port, "/metrics"))
        names = {
            sample.labels["cluster"]
            for family in families
            for sample in family.samples
            if "cluster" in sample.labels
        }
        if len(names) >= len(NAMES) or time.monotonic() > deadline:
            return names
        time.sleep(POLL_INTERVAL_S)
