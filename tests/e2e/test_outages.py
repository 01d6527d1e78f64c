"""Tests that all reports of an outage agree.

`python -m tests.stress.outages` runs more outages and records their reports.
"""

import re

import pytest

from tests.e2e.lab.faults import kill_daemon, power_cut
from tests.e2e.lab.settings import QUICK_TOKEN_MS
from tests.stress.outages.scenes import running_stage

pytestmark = pytest.mark.slow

# The channels that report a cluster's current state, and those that report its cause.
STATE_CHANNELS = (
    "page, overview",
    "page, cluster",
    "`thirdvote status`",
    "`thirdvote clusters`",
    "`thirdvote watch`",
    "Home Assistant",
)
CAUSE_CHANNELS = ("page, cluster", "`thirdvote history`", "Home Assistant")

# For each outage: its fault, the state that it leads to, and its reported cause.
OUTAGES = {
    "power cut": (
        power_cut(2),
        "n2 is offline; n1 keeps running",
        "n2 lost power or its network connection",
    ),
    "daemon killed": (
        kill_daemon(2),
        "both nodes are online, but n2 is not connected to the arbitrator",
        "corosync-qdevice was not running on n2",
    ),
}


@pytest.mark.parametrize("name", OUTAGES)
def test_all_channels_report_same_outage(name, real_nodes, certificates, tmp_path):
    inject_fault, state, cause = OUTAGES[name]

    with running_stage(tmp_path, certificates, token_ms=QUICK_TOKEN_MS, timeout_ms=1_250) as stage:
        stage.happen(inject_fault)
        # Home Assistant is the last channel to be updated.
        stage.wait(lambda: cause in str(stage.home.entities()), "Home Assistant reports the cause")
        stage.capture("told")

    capture = stage.captures[0]
    reports = {channel: " ".join(report.lines) for channel, report in capture.reports.items()}
    for channel in STATE_CHANNELS:
        assert contains(reports[channel], state), channel
    for channel in CAUSE_CHANNELS:
        assert contains(reports[channel], cause), channel


def contains(text, sentence):
    """Ignore case, because a sentence on its own line is capitalized."""
    return re.search(re.escape(sentence), text, re.IGNORECASE) is not None
