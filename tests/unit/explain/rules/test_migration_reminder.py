"""Tests for the reminder of the migration wait, on the Status page and in `thirdvote status`."""

import re
from dataclasses import replace

import pytest

from tests.support import cli_fixtures
from tests.support.samples.clusters import (
    BOOT_GUARD_TIMEOUTS,
    build_cluster,
    build_degraded_cluster,
    build_node,
    build_split_cluster,
    build_stale_waiting_cluster,
)
from tests.support.servers.dashboard import create_dashboard, create_test_client
from thirdvote.api.shapes import Absent
from thirdvote.common.system.formatting import format_iso, format_time
from thirdvote.dashboard.web.app import make_app
from thirdvote.explain.health.problems import build_view
from thirdvote.explain.rules.ok_to_stop import add_answers

show = cli_fixtures.status_on_terminal

NOON = 1_769_860_800
REMINDER_RE = re.compile("With HA, migrate no VM before|not running on node 2. Migrate no VM until")


def joined(first_s, second_s, without_ha=None, **overrides):
    nodes = (
        build_node(node, quorate=True, membership_for_s=age_s, is_ha_stopped=node == without_ha)
        for node, age_s in enumerate((first_s, second_s), 1)
    )
    cluster = replace(build_cluster(*nodes, times=BOOT_GUARD_TIMEOUTS), **overrides)
    return add_answers(cluster, lambda wait_s: format_iso(NOON + wait_s))


BOOTING = build_cluster(
    build_node(1, [1], "1.e", membership_for_s=60.0),
    build_node(2, [2], "2.e", has_vote=False, connected_for_s=2.0, membership_for_s=2.0),
    times=BOOT_GUARD_TIMEOUTS,
)
SHUTTING_DOWN = build_cluster(build_node(1, membership_for_s=60.0), times=BOOT_GUARD_TIMEOUTS)
CASES = {
    "healed split": (joined(5.0, 5.0), True),
    "one node reconnected": (joined(9_000.0, 5.0), True),
    "just after the wait": (joined(300.0, 300.0), False),
    "no HA": (joined(5.0, 5.0, is_without_ha=True), False),
    "not Proxmox VE": (joined(5.0, 5.0, times=None), False),
    "replication is off": (joined(5.0, 5.0, rejoined=(2,), marked=True), False),
    "guest may run twice": (joined(5.0, 5.0, rejoined=(2,), may_run_twice=True), False),
    "not joined yet": (BOOTING, False),
    "daemon stopped": (SHUTTING_DOWN, False),
}


@pytest.mark.parametrize(("cluster", "is_due"), CASES.values(), ids=CASES)
def test_page_and_terminal_remind_after_a_join(show, tmp_path, cluster, is_due):
    browser = create_test_client(make_app(create_dashboard(tmp_path, cluster).context))
    page = browser.get("/").text
    screen = " ".join(show([cluster]).split())

    assert ('id="migration"' in page) == is_due
    assert ("With HA, migrate no VM before" in screen) == is_due


@pytest.mark.parametrize(
    ("cluster", "expected"),
    [
        (joined(299.0, 299.0, without_ha=2), ["With HA, migrate no VM before"]),
        (joined(300.0, 300.0, without_ha=2), ["not running on node 2. Migrate no VM until"]),
        (joined(300.0, 300.0, without_ha=2, is_without_ha=True), []),
    ],
)
def test_reminder_stays_while_ha_is_stopped(show, tmp_path, cluster, expected):
    browser = create_test_client(make_app(create_dashboard(tmp_path, cluster).context))
    for text in (browser.get("/").text, " ".join(show([cluster]).split())):
        assert REMINDER_RE.findall(text) == expected


def test_wait_ends_five_minutes_after_the_last_join(show):
    assert f"migrate no VM before {format_time(NOON + 290)}" in show([joined(9_000.0, 10.0)])


OUTAGES = {
    "failed": build_degraded_cluster(),
    "shut down": build_cluster(build_node(1, [1]), stopped=(2,)),
    "split": build_split_cluster(),
    "waiting": build_stale_waiting_cluster(),
    "taken over": build_cluster(build_node(1, [1]), released=(2,), marked=True),
    "rejoined": joined(5.0, 5.0, rejoined=(2,), marked=True),
    "away": Absent(name="office", nodes=(1, 2)),
    "off": Absent(name="office", nodes=(1, 2), stopped=True),
    "off in turn": Absent(name="office", nodes=(1, 2), last=(1,), needed_vote=True),
}


@pytest.mark.parametrize("cluster", OUTAGES.values(), ids=OUTAGES)
def test_steps_lose_the_reminder_without_ha(cluster):
    cluster = replace(cluster, ha_guests="possible")
    with_ha = build_view(cluster).condition
    without_ha = build_view(replace(cluster, is_without_ha=True)).condition

    assert "five minutes" in with_ha.to_do
    assert not re.search("five minutes|HA tries|failed over", without_ha.to_do)
    assert [(step.command, bool(step.caution)) for step in without_ha.steps] == [
        (step.command.replace("ha-manager status", ""), bool(step.caution))
        for step in with_ha.steps
    ]
