"""Tests that no screen makes a promise that a row of the outlook voids."""

import re
from dataclasses import replace
from math import inf
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from tests.support.fakes.control_socket import STATUS
from tests.support.samples.clusters import (
    BOOT_GUARD_TIMEOUTS,
    build_cluster,
    build_four_node_cluster,
    build_node,
    build_proxied_cluster,
    build_view,
)
from tests.support.samples.doctor_facts import CONF, make_arbitrator_facts, make_node_facts
from thirdvote.api.shapes import Bounds, NodeLinks
from thirdvote.cli import plan
from thirdvote.cli.arbitrator_report import ArbitratorReport
from thirdvote.cli.clusters import show_cluster
from thirdvote.common.system.deployment import rewrite_settings_for_host
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.core.portable.outlook import RISKS, Promise
from thirdvote.dashboard.web import metrics
from thirdvote.dashboard.web.badge import draw_cluster
from thirdvote.dashboard.web.pages.cluster import forecast_failures
from thirdvote.doctor import check_clusters, check_conf
from thirdvote.doctor.node_status import build_status
from thirdvote.enrolment import advice
from thirdvote.explain.failover_estimates import describe_next_failure
from thirdvote.explain.plan.plan_json import plan_to_json
from thirdvote.explain.readiness import assess_readiness
from thirdvote.explain.risks import assess_outlook, collect_facts
from thirdvote.node_setup.failover.timeout_report import print_failover_time
from thirdvote.node_setup.nodes.running_cluster import PROXMOX_CONF_PATH

SURVIVAL_RE = re.compile(r"survives the loss|regains? quorum|MET Quorum|may fail: [1-9]")
TIME_RE = re.compile(r"takes? up to|uorum within")

HEALTHY = build_cluster(ha_guests="possible", times=BOOT_GUARD_TIMEOUTS)


def with_times(**changes):
    return replace(HEALTHY, times=replace(HEALTHY.times, **changes))


CLUSTERS = {
    "overlap": replace(HEALTHY, handover="fast", bounds=replace(HEALTHY.bounds, overlap_s=4.7)),
    "expected_votes": with_times(expected_votes=4),
    "wait_for_all": with_times(wait_for_all=True),
    "no dead-peer detection": replace(
        HEALTHY, handover="stock", bounds=Bounds(handover_s=None, overlap_s=0.0, advice="")
    ),
    "token": with_times(token_ms=20_000),
    "outdated token": with_times(token_ms=20_000, outdated=True),
    "token setting": replace(HEALTHY, token_setting_ms=16_000),
    "token setting without a report": replace(HEALTHY, token_setting_ms=16_000, times=None),
    "consensus": with_times(consensus_ms=24_000),
    "long forecast": replace(HEALTHY, bounds=replace(HEALTHY.bounds, after_failure_s=70.0)),
    "proxy": replace(HEALTHY, nodes=build_proxied_cluster().nodes),
    "slow path": replace(HEALTHY, nodes=(build_node(1, round_trip_s=0.9), build_node(2))),
}


def render_screens(cluster, capsys):
    """Return the text of each screen, by its name."""
    view = build_view(cluster)
    live_state = SimpleNamespace(clusters={"office": view}, fresh_status=STATUS)
    status = SimpleNamespace(ledger=SimpleNamespace(state="ok"), tune_command=None)
    arbitrator = make_arbitrator_facts(clusters=(cluster,))
    checks = assess_readiness(view, status, []).checks
    with patch.object(advice, "_fetch_cluster", return_value=cluster):
        reported_s = advice.get_report_feedback(None, "office")["after_failure_s"]
    existing = plan.from_arbitrator(cluster)
    limit_s = next(row[-1](view) for row in metrics.CLUSTER_METRICS if "handover_limit" in row[0])
    screens = {
        "metric": f"takes up to {limit_s}" if limit_s < inf else "",
        "plan --json": str(plan_to_json(existing.setup, existing.state, existing.names)),
        "badge": str(draw_cluster(live_state, "office", 0.0)),
        "banner": describe_next_failure(view),
        "readiness": " ".join(f"{check.mark.name} {check.value}" for check in checks),
        "failures": str(forecast_failures(cluster)),
        "api and metrics": f"may fail: {view.condition.may_fail}",
        "doctor": " ".join(finding.what for finding in check_clusters.check(arbitrator)),
    }
    report = ArbitratorReport(
        STATUS | {"clusters": 1, "connections": 2}, {"clusters": [to_json(cluster)]}
    )
    for name, show in {
        "status": lambda: report.show(is_verbose=False),
        "clusters": lambda: show_cluster(view, with_details=True),
        "list of clusters": lambda: show_cluster(view, with_details=False),
        "plan": lambda: plan._show_existing(existing),
        "setup and tune": lambda: print_failover_time(reported_s, print),
    }.items():
        show()
        screens[name] = " ".join(capsys.readouterr().out.split())
    return screens


@pytest.mark.parametrize("row", RISKS)
def test_every_row_has_a_cluster(row):
    assert any(row(collect_facts(cluster)) for cluster in CLUSTERS.values())


def test_default_cluster_gets_the_promises(capsys):
    screens = render_screens(HEALTHY, capsys)

    assert not assess_outlook(HEALTHY).risks
    for name in ("badge", "banner", "readiness", "failures", "api and metrics", "plan"):
        assert SURVIVAL_RE.search(screens[name]), name
    for name in ("banner", "readiness", "failures", "status", "clusters", "setup and tune"):
        assert TIME_RE.search(screens[name]), name


@pytest.mark.parametrize("cluster", CLUSTERS.values(), ids=CLUSTERS)
def test_every_screen_follows_the_outlook(cluster, capsys):
    (risk,) = assess_outlook(cluster).risks
    screens = render_screens(cluster, capsys)

    for name in ("status", "clusters", "doctor"):
        assert risk.sentence in screens[name], name
    if risk.voids is Promise.SURVIVAL:
        assert [name for name, text in screens.items() if SURVIVAL_RE.search(text)] == []
        assert rewrite_settings_for_host(risk.remedy) in screens["plan"]
    if risk.voids is Promise.TIME or cluster.bounds.after_failure_s is None:
        assert [name for name, text in screens.items() if TIME_RE.search(text)] == []


def test_slow_path_removes_the_time_from_the_proxys_risk(capsys):
    nodes = tuple(replace(node, round_trip_s=0.9) for node in CLUSTERS["proxy"].nodes)
    screens = render_screens(replace(HEALTHY, nodes=nodes), capsys)

    assert "through a proxy" in screens["doctor"]
    assert [name for name, text in screens.items() if TIME_RE.search(text)] == []


@pytest.mark.parametrize("wait_for_all", [False, True])
def test_plan_has_no_margin_that_a_risk_voids(wait_for_all, capsys):
    times = replace(BOOT_GUARD_TIMEOUTS, wait_for_all=wait_for_all)
    screens = render_screens(build_four_node_cluster(times=times), capsys)

    assert ("can lose any" in screens["plan"]) != wait_for_all


@pytest.mark.parametrize(
    ("section", "line"),
    [
        ("quorum", "wait_for_all: 1"),
        ("quorum", "expected_votes: 4"),
        ("totem", "token: 20000"),
        ("totem", "consensus: 24000"),
    ],
)
def test_node_names_the_option_instead_of_promising(section, line):
    text = CONF.replace(f"{section} {{\n", f"{section} {{\n  {line}\n")
    node = make_node_facts(conf_text=text, conf_path=PROXMOX_CONF_PATH)
    option = line.partition(":")[0]

    votes = dict(build_status(node).details)["votes"]
    assert option in votes
    assert not SURVIVAL_RE.search(votes)
    assert any(option in finding.what for finding in check_conf.check(node))


def test_unusable_file_does_not_hide_wait_for_all():
    quorum = replace(make_node_facts().quorum, has_wait_for_all=True)
    node = make_node_facts(conf_text=CONF.replace("nodelist", "other"), quorum=quorum)

    assert "`wait_for_all` can prevent" in dict(build_status(node).details)["votes"]


@pytest.mark.parametrize("changes", [{"token_ms": 20_000}, {"expected_votes": 4}])
@pytest.mark.parametrize("links", [(), (NodeLinks(node=1, links=(0,)),)])
def test_remedy_names_tune_unless_reports_arrive(changes, links):
    cluster = replace(with_times(has_timer=True, **changes), links=links)
    assert ("`tune`" in assess_outlook(cluster).obstacle.remedy) == (not links)


def test_slow_vote_does_not_void_a_single_loss_of_many():
    cluster = build_four_node_cluster(times=BOOT_GUARD_TIMEOUTS, ha_guests="possible")
    cluster = replace(cluster, bounds=replace(cluster.bounds, after_failure_s=55.0))

    assert [risk.is_note for risk in assess_outlook(cluster).risks] == [True]
    assert build_view(cluster).condition.may_fail == 2


def test_blocked_quorum_names_wait_for_all_and_the_way_out():
    survivor = build_node(1, members=[1], quorate=False)
    condition = build_view(build_cluster(survivor, times=CLUSTERS["wait_for_all"].times)).condition

    assert "`wait_for_all`" in condition.sentence
    assert "cancel_wait_for_all" in condition.steps[-1].command
    assert condition.steps[-1].last_resort
