"""Tests for the report of `make mutants`."""

import json

import pytest

from scripts import mutants

MUTATED_SOURCE = """
def x_is_due__mutmut_orig(now):
    return now >= 80
def x_is_due__mutmut_1(now):
    return now > 80
"""
CHANGE = "is_due: return now > 80"


@pytest.mark.parametrize(
    ("status", "equivalents", "killed_and_survived", "report"),
    [
        (1, [], (1, 0), ""),
        (0, [], (0, 1), f"rule: {CHANGE}"),
        (0, [CHANGE], (0, 0), ""),
        (1, [CHANGE], (1, 0), f"rule: killed, although marked as equivalent: {CHANGE}"),
        (35, [], (0, 1), f"rule: no result (exit status 35): {CHANGE}"),
        (None, [], (0, 0), ""),
    ],
    ids=["killed", "survived", "equivalent", "wrong mark", "pytest did not start", "not selected"],
)
def test_only_a_failed_test_kills_a_mutant(
    status, equivalents, killed_and_survived, report, tmp_path, monkeypatch, capsys
):
    results = {"exit_code_by_key": {"rule.x_is_due__mutmut_1": status}}
    (tmp_path / "rule.py").write_text(MUTATED_SOURCE)
    (tmp_path / "rule.py.meta").write_text(json.dumps(results))
    (tmp_path / "rule.toml").write_text(f"[[equivalent]]\nmutants = {equivalents}")
    monkeypatch.setattr(mutants, "EQUIVALENTS_DIRECTORY", tmp_path)

    assert mutants.report_module(tmp_path / "rule.py") == killed_and_survived
    assert capsys.readouterr().out.strip() == report
