"""Drive the report and the hourly guest check on booted nodes, in place of their timer."""

import json
import time

from tests.e2e.lab.proxmox_boot import wait_until
from thirdvote.node_setup.nodes.node_files import REPORT_DIRECTORY, REPORT_SERVICE

UNIT = "thirdvote-guests.service"
STATE_PATH = f"{REPORT_DIRECTORY}/variables"

# Far longer than a report or the stop of a unit takes, and shorter than a check that hangs.
PROMPT_S = 15


def get_result(lab):
    (cluster,) = json.loads(lab.arbitrator.thirdvote("clusters", "--json"))
    return cluster["guest_check"], [guest["state"] for guest in cluster["guests"] or ()]


def report(node, *assignments):
    """Change the script's state, and run it."""
    # A report that was stopped halfway would pause the next one.
    lines = "".join(f"{line}\n" for line in ("retry_at=0", *assignments))
    node.run("tee", "--append", STATE_PATH, text=lines)
    # systemd would refuse the sixth start within ten seconds.
    node.run_unchecked("systemctl", "reset-failed", REPORT_SERVICE.name)
    started_at = time.monotonic()
    node.run("systemctl", "start", REPORT_SERVICE.name)
    assert time.monotonic() - started_at < PROMPT_S


def is_idle(node):
    states = {node.property("ActiveState", unit) for unit in (REPORT_SERVICE.name, UNIT)}
    return states <= {"inactive", "failed"}


def run_hourly_check(node):
    """Let a check run and be reported, and return the lines that this has logged."""
    before = read_journal(node)
    report(node, "check_at=0")
    wait_until(lambda: is_idle(node), "the check has ended")
    report(node, "check_ends_at=0")
    return read_journal(node)[len(before) :]


def read_journal(node):
    node.run("journalctl", "--sync")
    lines = node.run("journalctl", "--quiet", "--output", "with-unit").splitlines()
    return [line for line in lines if "thirdvote" in line]
