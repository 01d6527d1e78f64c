"""Tests that all screens agree on the result of the nodes' guest check."""

import json
from dataclasses import replace

import pytest

from tests.support import cli_fixtures
from tests.support.fakes.control_socket import STATUS as STATUS_RESPONSE
from tests.support.samples.clusters import (
    build_checked_cluster,
    build_cluster,
    build_degraded_cluster,
    build_node,
    build_reporting_cluster,
    build_split_cluster,
    build_view,
)
from tests.support.samples.doctor_facts import make_arbitrator_facts
from tests.support.servers.dashboard import STATUS, create_dashboard, create_test_client
from thirdvote.api.shapes import GuestCheck
from thirdvote.cli.arbitrator_report import ArbitratorReport
from thirdvote.cli.clusters import show_cluster
from thirdvote.common.snapshot import Snapshot
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.dashboard.web import metrics
from thirdvote.dashboard.web.app import make_app
from thirdvote.dashboard.web.pages import lists
from thirdvote.doctor import check_clusters
from thirdvote.explain.findings import Severity, worst_severity
from thirdvote.explain.screens.readiness import (
    Mark,
    assess_readiness,
    needs_pasted_check,
    rate_readiness,
)
from thirdvote.extras.mqtt.messages import build_cluster_state

status_on_terminal = cli_fixtures.status_on_terminal

HTTPS_STATUS = replace(STATUS, tune_command="curl tune")
OBSTRUCTED = build_checked_cluster("vm:100=disk ct:101=ok")
OBSTACLE_TEXT = "VM 100 would stay down, because a disk is not on the other node"
UNREPORTED = build_reporting_cluster(reporters=(), age_s=5.0)
OLD_FILES = replace(UNREPORTED, times=replace(UNREPORTED.times, files_outdated=True))


def find_row(cluster, status=HTTPS_STATUS):
    checks = assess_readiness(build_view(cluster), status, []).checks
    return next((check for check in checks if check.label == "Guests"), None)


def read_count(cluster):
    """Return the number of obstacles, which must be the same in the metrics and in MQTT."""
    view = build_view(cluster)
    families = {family.name: family for family in metrics.cluster_metrics([view], 1)}
    samples = families["thirdvote_cluster_guests_with_obstacle"].samples
    count = json.loads(build_cluster_state(view))["guests"]
    assert [sample.value for sample in samples] == ([] if count is None else [count])
    return count


def with_result(cluster, result):
    return replace(
        cluster, guest_check=GuestCheck.DONE, guests=build_checked_cluster(result).guests
    )


def with_state(state, result="vm:100=ok"):
    return build_checked_cluster(result, guest_check=state)


HARMLESS_CASES = {
    "ok": (
        build_checked_cluster("vm:1=ok ct:2=note vm:3=exempt"),
        Mark.MET,
        "No obstacle for 2 HA guests",
        0,
    ),
    "no HA": (build_checked_cluster(""), Mark.NOTE, "No HA guests", 0),
    "exempt": (build_checked_cluster("vm:1=exempt"), Mark.NOTE, "None set to fail over", 0),
    "unknown": (build_checked_cluster("vm:1=ok vm:2=unknown"), Mark.NOTE, "Unknown", None),
    "failed": (with_state(GuestCheck.FAILED), Mark.NOTE, "Unknown", None),
    "silent": (build_checked_cluster("vm:1=ok", reporters=(2,)), Mark.NOTE, "Unknown", None),
    "pending": (with_state(GuestCheck.PENDING), Mark.NOTE, "Not checked yet", None),
    "restart": (UNREPORTED, Mark.NOTE, "Not checked yet", None),
    "off": (build_reporting_cluster(guest_check=GuestCheck.OFF), Mark.NOTE, "Turned off", None),
}


@pytest.mark.parametrize("case", HARMLESS_CASES)
def test_result_without_obstacle_leaves_the_verdict(case):
    cluster, mark, value, count = HARMLESS_CASES[case]
    row = find_row(cluster)
    assert (row.mark, row.value, read_count(cluster)) == (mark, value, count)
    assert rate_readiness(build_view(cluster), HTTPS_STATUS, []).text == "Vote ready"
    assert not needs_pasted_check(build_view(cluster))


def test_row_promises_no_check_if_reports_cannot_arrive():
    assert find_row(UNREPORTED, replace(STATUS, tune_command=None)).value == "Unknown"


def test_obstacle_changes_the_verdict_but_not_the_health():
    view = build_view(OBSTRUCTED)
    assert rate_readiness(view, HTTPS_STATUS, []) == ("odd", "1 thing to do")
    assert view.condition == build_view(build_checked_cluster("vm:100=ok")).condition


def test_row_about_ha_first_says_to_save_the_disks():
    note = find_row(build_checked_cluster("vm:1=disk vm:2=disk vm:3=disk vm:4=ha")).note
    assert note.index("'Save data from a replicated disk'") < note.index("thirdvote-cluster check")


def test_row_names_the_three_worst_and_counts_the_rest():
    cluster = build_checked_cluster("vm:1=old vm:2=old vm:3=disk ct:4=disk vm:5=iso vm:6=unknown")
    assert find_row(cluster).note == (
        "VM 3 and CT 4 would stay down, because a disk is not on the other node. "
        "VM 5 would stay down, because an ISO image is not on the other node. "
        "The check also found an obstacle for 2 other guests. "
        "For the details and the remedy, run `thirdvote-cluster check` on a node"
    )
    assert read_count(cluster) == 5


@pytest.mark.parametrize("state", [GuestCheck.FAILED, GuestCheck.PENDING])
def test_obstacle_stays_until_a_check_finishes(state):
    cluster = with_state(state, "vm:100=disk")
    row = find_row(cluster)
    assert (row.mark, read_count(cluster)) == (Mark.WARNING, 1)
    assert row.note.startswith(f"according to an earlier check, {OBSTACLE_TEXT}")


@pytest.mark.parametrize("outage", [build_degraded_cluster(), build_split_cluster()])
def test_outage_shows_only_an_earlier_obstacle(outage):
    row = find_row(with_result(outage, "vm:100=disk"))
    assert (row.mark, row.note) == (Mark.NOTE, f"according to an earlier check, {OBSTACLE_TEXT}")
    assert find_row(with_result(outage, "vm:100=ok")) is None
    assert read_count(with_result(outage, "vm:100=ok")) is None


def test_outage_is_listed_before_an_obstacle():
    views = [build_view(OBSTRUCTED), build_view(build_degraded_cluster(name="shop"))]
    rows = lists.overview(views, lists.parse_cluster_filter({}), HTTPS_STATUS).rows
    assert [view.name for view in rows] == ["shop", "office"]


@pytest.mark.parametrize(
    "cluster", [OLD_FILES, replace(OLD_FILES, guest_check=GuestCheck.UNAVAILABLE)]
)
def test_old_helper_files_keep_the_pasted_command(cluster):
    assert needs_pasted_check(build_view(cluster))
    assert (find_row(cluster), read_count(cluster)) == (None, None)


def build_grown_cluster(**overrides):
    ids = (1, 2, 3)
    return build_cluster(*(build_node(node, ids, configured=ids) for node in ids), **overrides)


def test_grown_cluster_shows_no_earlier_result():
    cluster = with_result(build_grown_cluster(), "vm:100=disk")
    assert (find_row(cluster), read_count(cluster)) == (None, None)


@pytest.mark.parametrize(
    ("times", "command"),
    [(UNREPORTED.times, "thirdvote-cluster remove"), (OLD_FILES.times, "thirdvote enroll open")],
)
def test_removal_step_uses_a_command_that_the_nodes_have(times, command):
    ids = (1, 2, 3)
    nodes = [build_node(node, ids, configured=ids) for node in (1, 2)]
    (step,) = build_view(build_cluster(*nodes, times=times, missing=(3,))).condition.steps
    assert step.command == command


def test_page_has_only_one_guests_row(tmp_path):
    page = (
        create_test_client(make_app(create_dashboard(tmp_path, OBSTRUCTED).context)).get("/").text
    )
    assert page.count(">Guests<") == 1
    assert 'href="/help/high-availability#check-your-guests">How to fix' in page
    assert "<code>thirdvote-cluster check</code>" in page


def test_status_shows_an_obstacle_but_no_problem(capsys):
    counts = {"clusters": 1, "connections": 2}
    report = ArbitratorReport(
        STATUS_RESPONSE | counts, Snapshot({"clusters": [to_json(OBSTRUCTED)]})
    )
    report.show(is_verbose=False)

    out = capsys.readouterr().out
    assert not report.problems
    assert f"office: {OBSTACLE_TEXT}" in out
    assert "all well" not in out


def test_terminal_shows_an_obstacle_after_an_outage(status_on_terminal):
    screen = status_on_terminal([OBSTRUCTED, build_degraded_cluster(name="shop")])
    assert screen.index("shop: ") < screen.index(OBSTACLE_TEXT)


def test_clusters_and_doctor_name_the_obstacle(capsys):
    show_cluster(build_view(OBSTRUCTED), with_details=False)
    assert OBSTACLE_TEXT in capsys.readouterr().out

    findings = check_clusters.check(make_arbitrator_facts(clusters=(OBSTRUCTED,)))
    obstacles = [finding for finding in findings if finding.what == OBSTACLE_TEXT]
    assert worst_severity(obstacles) is Severity.NOTE


def test_unknown_guest_may_only_be_busy():
    note = find_row(build_checked_cluster("vm:2=unknown")).note
    assert note.startswith("no result for VM 2: a migration or replication may be running, or")
