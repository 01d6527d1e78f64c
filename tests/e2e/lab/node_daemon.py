"""Observes thirdvote's quorum device daemon on a lab node."""

from tests.support.waiting import poll_until

WAIT_TIMEOUT_S = 60.0


def wait_until(condition, description):
    poll_until(condition, description, timeout_s=WAIT_TIMEOUT_S, interval_s=0.1)


def read_daemon_log(node):
    return (node.logs / "qdevice.log").read_text(encoding="utf-8")
