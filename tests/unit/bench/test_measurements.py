"""Tests for the versions and the targets that are shown with the figures."""

import pytest

from bench import measurements
from bench.machine import describe_invocation, extract_version
from bench.performance_tables import format_target_row
from thirdvote import __version__

pytestmark = pytest.mark.slow

PATH_NAMES = [name for name in vars(measurements) if name.endswith("_PATH")]
# No page shows the results of `bench.steps`.
PATH_NAMES.remove("STEPS_PATH")


def test_invocation_names_the_version():
    assert extract_version(describe_invocation("bench.apart")) == __version__


@pytest.mark.parametrize("path_name", PATH_NAMES)
def test_page_tells_if_a_result_has_another_machine(path_name, tmp_path, monkeypatch):
    stored = getattr(measurements, path_name).read_text(encoding="utf-8")
    path = tmp_path / "figures.json"
    path.write_text(stored.replace(" cores of ", " beads of ", 1), encoding="utf-8")
    monkeypatch.setattr(measurements, path_name, path)

    page = measurements.PARTS["runs"]()

    assert page.count(" beads of ") == 1


def test_repeated_run_does_not_relabel_the_others(monkeypatch):
    runs = ["`a`, thirdvote 2, today", "`b`, thirdvote 1, today", "`c`, thirdvote 1, today"]
    monkeypatch.setattr(measurements, "_list_runs", lambda: runs)

    assert measurements.PARTS["runs"]().split("\n\n") == [
        "With thirdvote 2, today:",
        "- `a`",
        "With thirdvote 1, today:",
        "- `b`\n- `c`",
    ]


def format_targets(monkeypatch, **values):
    rows = [format_target_row(label, value, limit=2) for label, value in values.items()]
    monkeypatch.setattr(measurements, "_list_all_target_rows", lambda: rows)
    return measurements.PARTS["missed-targets"]()


def test_page_lists_missed_and_unmeasured_targets(monkeypatch):
    lines = format_targets(monkeypatch, quick=2.0, slow=2.001, broken=None).splitlines()

    assert lines[0] == "Of 3 targets, **these are not met**:"
    assert lines[4:] == ["| slow | 2.00 | 2 |", "| broken | – | 2 |"]


def test_page_has_no_table_if_all_targets_are_met(monkeypatch):
    assert format_targets(monkeypatch, quick=1.0, quicker=0.5) == "All 2 targets are met."
