"""Tests for inspecting SBD on the nodes. `tests/e2e/test_join_sbd.py` uses the real SBD."""

import os
import subprocess
import time

import pytest

from thirdvote.node_setup.nodes.sbd import INSPECT_SCRIPT, parse_sbd_config

DEFAULT_WATCHDOG_S = 5


class FakeNode:
    """A directory with SBD's files, in which `inspect` runs the product's inspection script.

    Attributes:
        unit_properties: What `systemctl` prints about sbd.service.
        sbd_script: The shell script that stands in for the `sbd` program.
    """

    def __init__(self, root):
        self.root = root
        self.pid_file = root / "pid"
        self.watchdogs = root / "watchdogs"
        self.conf = root / "sbd"
        self.unit_properties = "Id=sbd.service\nActiveState=inactive\nUnitFileState=enabled\n"
        self.sbd_script = "exit 1"

    def add_program(self, name, script):
        path = self.root / "bin" / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def mark_running(self, kernel_timeout_s=None):
        self.pid_file.write_text(f"{os.getpid()}\n")
        if kernel_timeout_s is not None:
            (self.watchdogs / "watchdog0").mkdir(parents=True)
            (self.watchdogs / "watchdog0/state").write_text("active\n")
            (self.watchdogs / "watchdog0/timeout").write_text(f"{kernel_timeout_s}\n")

    def inspect(self, settings=None):
        """Write `settings` to SBD's configuration file, and return what the product detects."""
        self.add_program("systemctl", f"cat << END\n{self.unit_properties}END")
        self.add_program("sbd", self.sbd_script)
        if settings is not None:
            self.conf.write_bytes(settings.encode())

        arguments = [self.pid_file, self.watchdogs, self.root / "none", self.conf]
        command = ["sh", "-c", INSPECT_SCRIPT, "sh", *arguments]
        environment = {"PATH": f"{self.root / 'bin'}:{os.environ['PATH']}"}
        result = subprocess.run(
            command, env=environment, capture_output=True, text=True, check=False
        )
        return parse_sbd_config("n1", result.stdout)


@pytest.fixture
def node(tmp_path):
    return FakeNode(tmp_path)


@pytest.mark.parametrize(
    ("settings", "seconds"),
    [
        ("SBD_WATCHDOG_TIMEOUT=10", 10),
        ('  SBD_WATCHDOG_TIMEOUT = "10"  \r\n', 10),
        ("SBD_WATCHDOG_TIMEOUT='10s'\nSBD_OPTS=\n", 10),
        ("SBD_WATCHDOG_TIMEOUT=15000ms", 15),
        ("SBD_WATCHDOG_TIMEOUT=2min", 120),
        ("SBD_WATCHDOG_TIMEOUT=3\n#SBD_WATCHDOG_TIMEOUT=4\nSBD_WATCHDOG_TIMEOUT=7", 7),
        ('SBD_WATCHDOG_TIMEOUT=10\nSBD_OPTS="-n n1 -1 20"', 20),
        ("#SBD_WATCHDOG_TIMEOUT=10", DEFAULT_WATCHDOG_S),
        ("SBD_WATCHDOG_TIMEOUT=", DEFAULT_WATCHDOG_S),
        ("SBD_WATCHDOG_TIMEOUT=soon", 0),
        (None, DEFAULT_WATCHDOG_S),
    ],
)
def test_timeout_is_parsed_like_sbd(node, settings, seconds):
    sbd = node.inspect(settings)
    assert sbd.watchdog_s == seconds
    assert not sbd.has_disk


def test_disabled_sbd_is_ignored(node):
    node.unit_properties = "Id=sbd.service\nActiveState=inactive\nUnitFileState=disabled\n"
    assert node.inspect("SBD_WATCHDOG_TIMEOUT=5") is None


def test_missing_sbd_is_ignored(node):
    node.unit_properties = ""
    assert node.inspect() is None


def test_sbd_running_without_systemd_is_detected(node):
    node.unit_properties = ""
    node.mark_running()
    assert node.inspect() is not None


def test_new_timeout_applies_after_sbd_restart(node):
    """SBD reads its settings only when it starts."""
    node.conf.write_text("SBD_WATCHDOG_TIMEOUT=10")
    a_minute_ago = time.time() - 60
    os.utime(node.conf, (a_minute_ago, a_minute_ago))
    node.mark_running()
    assert node.inspect().watchdog_s == 10

    # The file has changed since SBD started, so the timeout in use is unknown.
    sbd = node.inspect("SBD_WATCHDOG_TIMEOUT=35")
    assert sbd.watchdog_s == DEFAULT_WATCHDOG_S

    # The kernel may know it.
    node.mark_running(kernel_timeout_s=8)
    assert node.inspect().watchdog_s == 8


def test_disk_timeout_overrides_settings(node):
    node.sbd_script = '[ "$*" = "-d /dev/b dump" ] && echo "Timeout (watchdog) : 60"'
    sbd = node.inspect('SBD_DEVICE="/dev/a; /dev/b"\nSBD_WATCHDOG_TIMEOUT=5')
    assert sbd.watchdog_s == 60
    assert sbd.has_disk is True


def test_settings_come_from_unit_environment_file(node):
    environment_file = node.root / "own"
    environment_file.write_text("SBD_WATCHDOG_TIMEOUT=12\n")
    node.unit_properties = (
        f"EnvironmentFiles={environment_file} (ignore_errors=yes)\n{node.unit_properties}"
    )
    sbd = node.inspect("SBD_WATCHDOG_TIMEOUT=40")

    assert sbd.watchdog_s == 12
    assert sbd.conf_path == str(environment_file)


def test_whole_seconds_are_compared(node):
    sbd = node.inspect("SBD_WATCHDOG_TIMEOUT=5")
    assert [sbd.conflicts_with(ms) for ms in (5000, 5999, 6000)] == [False, False, True]
    assert not sbd.conflicts_with(sbd.sync_timeout_ms)
