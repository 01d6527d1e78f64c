"""Tests for the plans and tables of `bench.handover`, using fake results."""

from __future__ import annotations

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from bench import handover
from bench.handover import build_plans
from bench.handover_table import (
    DEFAULT_NODES,
    DETECTION,
    FAULTS,
    OVERLAP_COLUMN,
    POWER_CUT_COLUMN,
    RATIO_COLUMN,
    RATIOS_TITLE,
    SERVERS,
    THIRDVOTE_NODES,
    TOKEN_TIMEOUTS_MS,
    UNGUARANTEED_FAULTS,
    VARIANTS_BY_NODES,
    NoQuorumError,
    Report,
    Setup,
    all_faults_title,
    format_markdown,
    power_cuts_title,
)
from tests.e2e.lab.arbitrator import ThirdvoteArbitrator
from tests.e2e.lab.fleet import Plan, Result
from tests.e2e.lab.scene import Outcome
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings
from tests.e2e.lab.watch import State
from thirdvote.core.portable.quorum_device import DEFAULT_TOKEN_MS

pytestmark = pytest.mark.slow

NODE_1_POWER_CUT = "node 1 without power"
NODE_2_POWER_CUT = "node 2 without power"
CABLE_PULLED = "node 1 isolated (cable)"

# Stock daemons with corosync-qnetd, and with thirdvote's safe and fast handover.
STOCK, SAFE, FAST = (Setup(DEFAULT_TOKEN_MS, DEFAULT_NODES, server) for server in SERVERS)
THIRDVOTE_ON_BOTH = Setup(DEFAULT_TOKEN_MS, THIRDVOTE_NODES, "on both")

PUBLISHED_RATIOS = {str(SAFE): {"corosync-qnetd": "1.25"}, str(FAST): {DETECTION: "1.25"}}


def fake_result(setup, fault_name, handover_s, *, overlap_s=0.0, detected_s=6.0, failed=False):
    """Return the (setup, result) pair of one run."""
    fault = next(fault for fault in FAULTS if fault.name == fault_name)
    plan = Plan(f"{setup}, 1", Settings(), nodes=2, kind=ThirdvoteArbitrator, faults=(fault,))
    if failed:
        error = AssertionError("not within 90 s")
        return setup, Result(plan, fault, outcome=None, error=error, logs="")
    outcome = Outcome(
        start=0.0,
        winners=frozenset({1}),
        detected_s=detected_s,
        handover_s=handover_s,
        overlap_s=overlap_s,
        lost=(),
        gave_up_s={2: 2.5},
        ring_s={},
        evidence="",
    )
    return setup, Result(plan, fault, outcome, error=None, logs="")


def find_faults(*results):
    return list(Report(list(results)).find_faults(PUBLISHED_RATIOS))


def test_power_cut_table_is_built_for_each_token_timeout():
    quick_stock = STOCK._replace(token_ms=QUICK_TOKEN_MS)
    quick_safe = SAFE._replace(token_ms=QUICK_TOKEN_MS)
    results = [
        fake_result(STOCK, NODE_1_POWER_CUT, handover_s=7.0),
        fake_result(STOCK, NODE_2_POWER_CUT, handover_s=9.0),
        fake_result(STOCK, CABLE_PULLED, handover_s=9.0, overlap_s=3.0),
        fake_result(SAFE, NODE_2_POWER_CUT, handover_s=10.0),
        fake_result(quick_stock, NODE_2_POWER_CUT, handover_s=8.0, detected_s=2.0),
        fake_result(quick_safe, NODE_2_POWER_CUT, handover_s=8.0, detected_s=2.0),
    ]

    tables = Report(results).build_tables()

    default_table = tables[power_cuts_title(DEFAULT_TOKEN_MS)]
    assert default_table["corosync-qnetd"] == {
        POWER_CUT_COLUMN: "8.0 (7.0 to 9.0)",
        RATIO_COLUMN: "1.00 x",
        OVERLAP_COLUMN: "3.0",
    }
    assert default_table["thirdvote"] == {POWER_CUT_COLUMN: "10.0", RATIO_COLUMN: "1.25 x"}
    assert default_table[DETECTION] == {POWER_CUT_COLUMN: "6.0"}
    quick_table = tables[power_cuts_title(QUICK_TOKEN_MS)]
    assert quick_table["thirdvote"] == {POWER_CUT_COLUMN: "8.0", RATIO_COLUMN: "1.00 x"}


def test_each_fault_has_a_row():
    results = [
        fake_result(STOCK, CABLE_PULLED, handover_s=5.0, overlap_s=3.9),
        fake_result(STOCK, CABLE_PULLED, handover_s=10.0, overlap_s=0.02),
        fake_result(SAFE, CABLE_PULLED, handover_s=8.0, overlap_s=0.03),
    ]

    table = Report(results).build_tables()[all_faults_title(DEFAULT_TOKEN_MS)]

    # A cell has the average handover time, followed by the overlap unless that is negligible.
    assert format_markdown(table).splitlines() == [
        "|  | corosync-qnetd | thirdvote | Corosync's own detection |",
        "| --- | --- | --- | --- |",
        f"| {CABLE_PULLED} | 7.5 / 2.0 | 8.0 | 6.0 |",
    ]


def test_failed_run_is_reported_and_is_a_fault():
    result = fake_result(SAFE, NODE_2_POWER_CUT, handover_s=0.0, failed=True)

    table = Report([result]).build_tables()[power_cuts_title(DEFAULT_TOKEN_MS)]

    assert table["thirdvote"][POWER_CUT_COLUMN] == "–, 1 failed"
    assert find_faults(result) == [f"{SAFE}, {NODE_2_POWER_CUT}: failed 1 times"]


@pytest.mark.parametrize(
    ("quorate_ids", "label"),
    [({2}, "won by the other side"), (set(), "without quorum"), ({1, 2}, "failed")],
)
def test_failed_run_says_who_had_quorum(quorate_ids, label, monkeypatch):
    def fake_wait(*arguments):
        raise AssertionError("not within 90 s")

    _, result = fake_result(FAST, "split", handover_s=0.0, failed=True)
    fault = handover.with_diagnosis(replace(result.fault, inject=lambda scene: 0.0))
    states = {
        node: State(quorate=node in quorate_ids, members=frozenset({node})) for node in (1, 2)
    }
    watch = SimpleNamespace(now=states, wait=fake_wait)
    cluster = SimpleNamespace(watch=watch, nodes=[1, 2], settings=Settings())

    with pytest.raises(AssertionError) as raised:
        fault.inject(SimpleNamespace(cluster=cluster))
    report = Report([(FAST, replace(result, error=raised.value))])

    row = report.build_tables()[all_faults_title(DEFAULT_TOKEN_MS)]["split"]
    assert list(row.values()) == [f"–, 1 {label}"]
    failed = replace(result, error=raised.value)
    assert find_faults((SAFE, failed)) == [f"{SAFE}, split: {label} 1 times"]
    assert bool(find_faults((FAST, failed))) == (label != "won by the other side")
    assert bool(find_faults((STOCK, failed))) == (label == "failed")


@pytest.mark.parametrize("setup", [SAFE, THIRDVOTE_ON_BOTH], ids=str)
def test_overlap_is_a_fault(setup):
    result = fake_result(setup, "split", handover_s=6.5, overlap_s=0.15)
    assert find_faults(result) == [f"{setup}, split: two sides had quorum for 0.15 s"]


def test_fast_handover_may_overlap():
    result = fake_result(FAST, "split", handover_s=6.5, overlap_s=0.15)
    assert find_faults(result) == []


@pytest.mark.parametrize("fault_name", sorted(UNGUARANTEED_FAULTS))
@pytest.mark.parametrize("setup", [SAFE, THIRDVOTE_ON_BOTH], ids=str)
def test_fault_without_guarantee_may_overlap(setup, fault_name):
    result = fake_result(setup, fault_name, handover_s=6.5, overlap_s=28.0)
    assert find_faults(result) == []


@pytest.mark.parametrize(
    ("result", "status"),
    [
        (fake_result(SAFE, NODE_2_POWER_CUT, handover_s=14.9), 0),
        (fake_result(SAFE, NODE_2_POWER_CUT, handover_s=15.1), 1),
        (fake_result(FAST, NODE_2_POWER_CUT, handover_s=8.9), 0),
        (fake_result(FAST, NODE_2_POWER_CUT, handover_s=9.1), 1),
        (fake_result(SAFE, "split", handover_s=6.5, overlap_s=0.15), 1),
        (fake_result(SAFE, "split", handover_s=0.0, failed=True), 1),
    ],
    ids=["miss", "regression", "fast miss", "fast regression", "overlap", "broken"],
)
def test_exit_status_reports_only_faults(result, status, tmp_path, monkeypatch):
    """A regression starts at 1.5 times the stock server's 10 s, or the detection's 6 s."""
    path = tmp_path / "handover.json"
    path.write_text(json.dumps({"tables": {RATIOS_TITLE: PUBLISHED_RATIOS}}))
    stock = fake_result(STOCK, NODE_2_POWER_CUT, handover_s=10.0)
    monkeypatch.setattr(handover, "HANDOVER_PATH", path)
    monkeypatch.setattr(handover, "get_nodes_skip_reason", lambda: None)
    monkeypatch.setattr(handover, "measure", lambda token_ms, arguments: [stock, result])
    monkeypatch.setattr("sys.argv", ["handover", "--token", "3000"])

    assert handover.main() == status


def test_baseline_without_quorum_after_a_power_cut_is_a_fault():
    _, result = fake_result(STOCK, NODE_2_POWER_CUT, handover_s=0.0, failed=True)
    assert find_faults((STOCK, replace(result, error=NoQuorumError())))


def test_run_without_results_is_a_fault():
    assert find_faults() == ["nothing was measured"]


@pytest.mark.parametrize(("handover_s", "stored"), [(14.0, "1.40"), (14.01, "1.41")])
def test_stored_ratio_exceeds_the_limit_only_if_missed(handover_s, stored):
    """The limit is 1.4 times the stock server's 10 s."""
    stock = fake_result(STOCK, NODE_2_POWER_CUT, handover_s=10.0)
    safe = fake_result(SAFE, NODE_2_POWER_CUT, handover_s=handover_s)

    ratios = Report([stock, safe]).build_tables()[RATIOS_TITLE]

    assert ratios[str(SAFE)] == {"corosync-qnetd": stored}


def test_ratio_averages_the_power_cuts_of_both_nodes():
    """A regression starts at 1.5 times the stock server's 10 s."""
    results = [
        fake_result(STOCK, NODE_2_POWER_CUT, handover_s=10.0),
        fake_result(SAFE, NODE_1_POWER_CUT, handover_s=16.0),
        fake_result(SAFE, NODE_2_POWER_CUT, handover_s=12.0),
    ]
    slow = fake_result(SAFE, NODE_1_POWER_CUT, handover_s=18.0)

    assert find_faults(*results) == []
    assert len(find_faults(*results, slow)) == 1


@pytest.mark.parametrize(("runs", "expected_phases"), [(1, [0.5]), (5, [0.1, 0.3, 0.5, 0.7, 0.9])])
def test_runs_of_a_fault_are_spread_over_a_heartbeat(runs, expected_phases):
    plans = build_plans(DEFAULT_TOKEN_MS, runs, SERVERS, fault_filters=(), parallel_clusters=2)

    phases_by_fault: dict[tuple[Setup, str], list[float]] = {}
    for setup, plan in plans:
        for fault in plan.faults:
            phases_by_fault.setdefault((setup, fault.name), []).append(fault.moment)
    setup_count = sum(map(len, VARIANTS_BY_NODES.values()))
    assert len(phases_by_fault) == setup_count * len(FAULTS)
    for phases in phases_by_fault.values():
        assert sorted(phases) == pytest.approx(expected_phases)


@pytest.mark.parametrize("token_ms", TOKEN_TIMEOUTS_MS)
def test_fault_filter_selects_only_power_cuts(token_ms):
    plans = list(
        build_plans(token_ms, runs=2, servers=SERVERS, fault_filters=["power"], parallel_clusters=5)
    )

    fault_names = {fault.name for _, plan in plans for fault in plan.faults}
    assert fault_names == {NODE_1_POWER_CUT, NODE_2_POWER_CUT}
    assert {plan.settings.token_ms for _, plan in plans} == {token_ms}


def save_over_earlier_runs(tmp_path, monkeypatch, row):
    """Save one row for the default token timeout, and return the stored row and all runs."""
    path = tmp_path / "handover.json"
    title = all_faults_title(DEFAULT_TOKEN_MS)
    earlier = {
        "runs": {"3000": ["earlier"], "1000": ["other token"]},
        "tables": {title: {"split": {"one": "1", "two": "2", DETECTION: "6"}}},
        "versions": {title: {"split": dict.fromkeys(["one", "two", DETECTION], "1")}},
    }
    path.write_text(json.dumps(earlier))
    monkeypatch.setattr(handover, "HANDOVER_PATH", path)
    monkeypatch.setattr(handover, "describe_invocation", lambda module: "`new`, thirdvote 2, today")
    monkeypatch.setattr(handover.documents, "main", lambda: None)

    handover.save_tables({title: {"split": row}})

    stored = json.loads(path.read_text())
    assert stored["versions"][title]["split"] == {
        column: "2" if column in row else "1" for column in stored["tables"][title]["split"]
    }
    return stored["tables"][title]["split"], stored["runs"]


def test_saving_keeps_results_that_were_not_remeasured(tmp_path, monkeypatch):
    row, runs = save_over_earlier_runs(tmp_path, monkeypatch, {"two": "3", "three": "4"})

    assert row == {"one": "1", "two": "3", "three": "4", DETECTION: "6"}
    assert runs == {"3000": ["earlier", "`new`, thirdvote 2, today"], "1000": ["other token"]}


def test_complete_run_replaces_earlier_runs_of_its_token(tmp_path, monkeypatch):
    row, runs = save_over_earlier_runs(tmp_path, monkeypatch, {"one": "3", "two": "4"})

    assert row == {"one": "3", "two": "4"}
    assert runs == {"3000": ["`new`, thirdvote 2, today"], "1000": ["other token"]}
