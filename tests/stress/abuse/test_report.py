"""Tests for the stored results, and their summary in bench/README.md."""

import json
import re
from dataclasses import replace

import pytest

from bench import measurements
from tests.stress.abuse import report
from tests.stress.abuse.__main__ import TABLES
from tests.stress.abuse.harness import EchoStats, ProcessStats, TrialResult

pytestmark = pytest.mark.slow

IDLE = ProcessStats(
    resident_kib=30_000, cpu_s=0.0, descriptors=9, log_lines=0, log_bytes=0, longest_log_line=""
)
QUICK = EchoStats(median=0.001, p99=0.002, longest=0.003)
HARMLESS = TrialResult(
    name="a breeze",
    summary="once",
    seconds=1.0,
    errors=(),
    echoes=QUICK,
    before=IDLE,
    after=IDLE,
    peak_kib=30_000,
    cpu_used_s=0.1,
    load=1.0,
)


def read_rows(table):
    runs = json.loads(report.ABUSE_PATH.read_text(encoding="utf-8"))[table]
    return [run["row"] for run in runs.values()]


def test_rerun_replaces_only_its_own_result(tmp_path, monkeypatch):
    path = tmp_path / "abuse.json"
    path.write_text('{"network": {}}')
    for module in (report, measurements):
        monkeypatch.setattr(module, "ABUSE_PATH", path)
    other = replace(HARMLESS, name="a storm", echoes=replace(QUICK, longest=2.0), load=5.0)
    rerun = replace(HARMLESS, errors=("node 1 lost the arbitrator",))

    for result in (HARMLESS, other, rerun):
        report.save("network", result)

    assert read_rows("network") == [rerun.row(), other.row()]
    assert measurements.PARTS["abuse-summary"]().splitlines()[:4] == [
        "- 1 of 2 runs passed.",
        "- Failed: a breeze (node 1 lost the arbitrator).",
        "- The longest echo took 2.0 s: a storm.",
        "- The machine's load average was between 1 and 5.",
    ]


@pytest.mark.parametrize("table", TABLES)
def test_each_fault_is_published_with_at_least_30_s(table):
    text = "\n".join(read_rows(table))
    seconds = dict(re.findall(r"^\| (.+?) \|.*, (\d+) s \|", text, re.MULTILINE))
    assert seconds.keys() == TABLES[table].keys()
    assert min(map(int, seconds.values())) >= 30
