"""Tests that no screen makes a promise that a row of the outlook voids."""

import json
import random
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
from thirdvote.api.shapes import Bounds, Dependency, NodeLinks
from thirdvote.cli import plan
from thirdvote.cli.arbitrator_report import ArbitratorReport
from thirdvote.cli.clusters import show_cluster
from thirdvote.common.snapshot import Snapshot
from thirdvote.common.system.deployment import rewrite_settings_for_host
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.core.portable.outlook import RISKS, Promise
from thirdvote.core.voting.interface import TimeoutsReported
from thirdvote.dashboard.web import api, metrics
from thirdvote.dashboard.web.badge import draw_cluster
from thirdvote.dashboard.web.pages.cluster import forecast_failures
from thirdvote.doctor import check_clusters, check_conf
from thirdvote.doctor.node_status import build_status
from thirdvote.enrolment import advice
from thirdvote.explain.plan.plan_json import plan_to_json
from thirdvote.explain.plan.risks import assess_outlook, collect_facts, is_behind_proxy
from thirdvote.explain.screens.failover_estimates import describe_next_failure
from thirdvote.explain.screens.readiness import assess_readiness
from thirdvote.extras.mqtt.messages import build_cluster_state
from thirdvote.node_setup.conf.cluster import parse_cluster
from thirdvote.node_setup.enrol.authenticated_requests import parse_outlook
from thirdvote.node_setup.nodes.running_cluster import PROXMOX_CONF_PATH
from thirdvote.node_setup.tasks.failover_warnings import print_outlook
from thirdvote.sim.arbitrator import CLUSTER, get_reported_timeouts
from thirdvote.sim.schedule import Schedule, Setup
from thirdvote.sim.world import World
from thirdvote.types import Algorithm, Handover

SURVIVAL_RE = re.compile(r"survives the loss|regains? quorum|MET Quorum|may fail: [1-9]")
TIME_RE = re.compile(r"takes? up to|uorum within")

HEALTHY = build_cluster(ha_guests="possible", times=BOOT_GUARD_TIMEOUTS)


# Enough for every row to apply to several of the generated clusters.
GENERATED_COUNT = 64
CONNECTED_S = 5.0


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
    "missing time": replace(HEALTHY, bounds=replace(HEALTHY.bounds, after_failure_s=None)),
    "proxy": replace(HEALTHY, nodes=build_proxied_cluster().nodes),
    "slow path": replace(HEALTHY, nodes=(build_node(1, round_trip_s=0.9), build_node(2))),
}


def generate_cluster(seed):
    """Return a real snapshot of a random cluster whose nodes are all up."""
    rng = random.Random(seed)

    def rarely(usual, *others):
        return rng.choice(others) if rng.random() < 0.25 else usual

    nodes = rarely(2, 3, 4)
    setup = Setup(
        nodes=nodes,
        algorithm=Algorithm.LMS if nodes == 3 else rarely(Algorithm.FFSPLIT, Algorithm.LMS),
        handover=rarely(Handover.SAFE, Handover.FAST, Handover.STOCK),
        timeout_ms=rng.choice([2_500, 10_000]),
        token_ms=rarely(3_000, 10_000, 20_000),
        has_token_setting=rarely(False, True),
        wait_for_all=rarely(False, True),
        tls=rarely(True, False),
        through_proxy=rarely(False, True),
        has_reported_timeouts=True,
        ha_guests=rarely(True, False),
    )
    guest = Dependency(rng.choice(["arbitrator", "router"]))
    name_server = Dependency("name-server", 1)
    dependencies = rarely((), (guest,), (replace(guest, node=2),), (name_server,))
    report = replace(get_reported_timeouts(setup), dependencies=dependencies)
    # The arbitrator's settings then contradict the report.
    report = rarely(report, replace(report, token_ms=3_000), replace(report, wait_for_all=False))

    world = World(Schedule(seed=seed, setup=setup, faults=(), until=CONNECTED_S))
    world.engine.run(CONNECTED_S)
    voting = world.arbitrator.state_machine
    voting.step(TimeoutsReported(CLUSTER, rarely(report, None, report)), world.engine.now)
    is_ledger_failing = rarely(False, False, True)
    cluster = voting.snapshot(CLUSTER, world.engine.now, is_ledger_failing=is_ledger_failing)
    return replace(cluster, name="office")


def render_screens(cluster, capsys):
    """Return the text of each screen, by its name."""
    view = build_view(cluster)
    ledger_state = "failing" if cluster.is_ledger_failing else "ok"
    live_state = SimpleNamespace(clusters={"office": view}, fresh_status=STATUS)
    status = SimpleNamespace(ledger=SimpleNamespace(state=ledger_state), tune_command=None)
    arbitrator = make_arbitrator_facts(clusters=(cluster,))
    checks = assess_readiness(view, status, []).checks
    with patch.object(advice, "_fetch_cluster", return_value=cluster):
        reported = parse_outlook(advice.get_report_feedback(None, "office"))
    existing = plan.from_arbitrator(cluster)
    limit_s = next(row[-1](view) for row in metrics.CLUSTER_METRICS if "handover_limit" in row[0])
    sensors = json.loads(build_cluster_state(view))
    screens = {
        "mqtt": f"may fail: {sensors['may-fail']}"
        + (" takes up to" if sensors["handover"] else ""),
        "api plan": str(api._compute_plan(view)),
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
        STATUS | {"clusters": 1, "connections": 2}, Snapshot({"clusters": [to_json(cluster)]})
    )
    for name, show in {
        "status": lambda: report.show(is_verbose=False),
        "clusters": lambda: show_cluster(view, with_details=True),
        "list of clusters": lambda: show_cluster(view, with_details=False),
        "plan": lambda: plan._show_existing(existing),
        "setup and tune": lambda: print_outlook(
            SimpleNamespace(print_line=print, risks=[]), reported
        ),
    }.items():
        show()
        screens[name] = " ".join(capsys.readouterr().out.split())
    return screens


def find_screens(screens, pattern):
    return {name for name, text in screens.items() if re.search(pattern, text)}


def test_every_row_has_a_cluster():
    clusters = [*CLUSTERS.values(), *map(generate_cluster, range(GENERATED_COUNT))]
    facts = list(map(collect_facts, clusters))
    assert [row.__name__ for row in RISKS if not any(map(row, facts))] == []


@pytest.mark.parametrize("seed", range(GENERATED_COUNT))
@pytest.mark.sample("?", "1?", "2?")
def test_screens_agree_with_each_other(seed, capsys):
    """This test does not consult the outlook, so it also notices a missing row."""
    cluster = generate_cluster(seed)
    screens = render_screens(cluster, capsys)
    with_time = find_screens(screens, TIME_RE)
    with_survival = find_screens(screens, SURVIVAL_RE)
    hosts = [entry.node for entry in cluster.dependencies or () if entry.part != "name-server"]
    is_warned = "warning:" in screens["setup and tune"]

    assert screens["api plan"] == screens["plan --json"]
    assert is_warned == ("may fail to take over" in screens["plan"]) or hosts
    if hosts or cluster.is_ledger_failing:
        assert cluster.bounds.after_failure_s is None
    if cluster.bounds.after_failure_s is None:
        assert not with_time
        assert not TIME_RE.search(cluster.bounds.advice)
        assert is_warned or hosts
        assert "MET Quorum" not in screens["readiness"]
    else:
        assert with_time >= {"metric", "mqtt", "setup and tune", "clusters"}

    if is_warned:
        assert not with_survival
    elif not hosts:
        assert with_survival >= {"api and metrics", "mqtt", "plan", "api plan", "failures"}
    elif len(cluster.nodes) == 2:
        assert with_survival <= {"plan", "plan --json", "api plan"}
        assert ("survives the loss of node 1," in screens["plan"]) == (hosts == [2])

    if cluster.is_ledger_failing:
        assert find_screens(screens, "ledger") >= {"clusters", "plan", "setup and tune"}
        assert "WARNING Failover is at risk" in screens["readiness"]
    elif hosts:
        assert find_screens(screens, "vote depends on") >= {"clusters", "list of clusters"}
        assert "WARNING The vote may be lost too" in screens["readiness"]
    for cause in ("arbitrator's `token`", "`wait_for_all` can", "no time limit"):
        if find_screens(screens, cause):
            assert cause in screens["setup and tune"]
    if is_behind_proxy(cluster) and "through a proxy" not in screens["doctor"]:
        assert "no time limit" in screens["doctor"]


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


def test_node_promises_nothing_if_it_has_the_arbitrator(capsys):
    cluster = parse_cluster(CONF)
    text = CONF.replace(f"host: {cluster.device.host}", f"host: {cluster.nodes[0].addresses[0]}")
    node = make_node_facts(conf_text=text)
    with patch.object(plan.collect_node, "collect_quick", return_value=node):
        plan._show_existing(plan.from_host(None))

    host, other = (entry.label for entry in cluster.nodes)
    assert dict(build_status(node).details)["votes"].endswith(f"the vote depends on {host}")
    assert f"survives the loss of {other}, but not of {host}" in capsys.readouterr().out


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
