"""Tests for the versions that are stored and shown with the figures."""

import pytest

from bench import measurements
from bench.machine import describe_invocation, extract_version
from thirdvote import __version__

pytestmark = pytest.mark.slow

PATH_NAMES = [name for name in vars(measurements) if name.endswith("_PATH")]


def test_invocation_names_the_version():
    assert extract_version(describe_invocation("bench.apart")) == __version__


@pytest.mark.parametrize("path_name", PATH_NAMES)
def test_page_tells_if_a_result_has_another_machine(path_name, tmp_path, monkeypatch):
    stored = getattr(measurements, path_name).read_text(encoding="utf-8")
    path = tmp_path / "figures.json"
    path.write_text(stored.replace(" cores of ", " beads of ", 1), encoding="utf-8")
    monkeypatch.setattr(measurements, path_name, path)

    page = measurements.PARTS["conditions"]() + measurements.PARTS["runs"]()

    assert page.count(" beads of ") == 1


def test_repeated_run_does_not_relabel_the_others(monkeypatch):
    runs = ["`a`, thirdvote 2, today", "`b`, thirdvote 1, today", "`c`, thirdvote 1, today"]
    monkeypatch.setattr(measurements, "_list_runs", lambda: runs)

    assert measurements.PARTS["conditions"]().endswith(" thirdvote 1, today.")
    assert measurements.PARTS["runs"]() == "- `a`, thirdvote 2, today\n- `b`\n- `c`"
