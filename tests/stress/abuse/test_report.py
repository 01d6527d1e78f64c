"""Tests for the summary and the tables that go into bench/README.md."""

import json
from dataclasses import replace

import pytest

from tests.stress.abuse import report
from tests.stress.abuse.harness import EchoStats, ProcessStats, TrialResult
from tests.stress.abuse.report import summary

pytestmark = pytest.mark.slow

IDLE = ProcessStats(
    resident_kib=30_000, cpu_s=0.0, descriptors=9, log_lines=0, log_bytes=0, longest_log_line=""
)
QUICK = EchoStats(median=0.001, p99=0.002, longest=0.003)
SLOW = EchoStats(median=0.001, p99=0.06, longest=0.08)
HARMLESS = TrialResult(
    name="a breeze",
    summary="once",
    seconds=1.0,
    errors=(),
    # The echo times before, during and after the trial.
    echoes=(QUICK, QUICK, QUICK),
    before=IDLE,
    after=IDLE,
    peak_kib=30_000,
    cpu_used_s=0.1,
)


@pytest.mark.parametrize(
    ("results", "skipped", "expected_parts"),
    [
        (
            [HARMLESS],
            [],
            [
                "lost in none of 1 rows.",
                "50 ms in none of 1 rows.",
                "took 1.0 ms there, and one of a hundred 2.0 ms.",
            ],
        ),
        (
            [HARMLESS, replace(HARMLESS, name="a storm", echoes=(QUICK, SLOW, QUICK))],
            [],
            ["longer than 50 ms in 1 of 2 rows: a storm."],
        ),
        (
            [replace(HARMLESS, echoes=(QUICK, SLOW, QUICK), stolen_s=0.1)],
            [],
            ["a breeze (the machine got no processor from its host"],
        ),
        (
            [replace(HARMLESS, errors=("node 1 lost the arbitrator",))],
            [],
            ["lost in 1 of 1 rows: a breeze."],
        ),
        ([HARMLESS], ["a flood"], ["Not done this time: a flood."]),
        ([], ["a flood"], ["Nothing was done."]),
    ],
    ids=["harmless", "slow echoes", "stolen CPU time", "lost vote", "one skipped", "all skipped"],
)
def test_summary_reflects_results(results, skipped, expected_parts):
    text = summary(results, skipped)
    for part in expected_parts:
        assert part in text


def test_write_saves_summary_and_tables(tmp_path, monkeypatch):
    monkeypatch.setattr(report, "ABUSE_PATH", tmp_path / "abuse.json")
    monkeypatch.setattr(report.documents, "main", lambda: None)

    report.write({"network": [HARMLESS], "machine": []}, "A sentence.")

    saved = json.loads(report.ABUSE_PATH.read_text())
    header = report.TABLE_HEADER.splitlines()
    assert len(header) == 2
    assert saved["summary"] == ["A sentence."]
    assert saved["network"] == [*header, HARMLESS.row()]
    assert saved["machine"] == header
