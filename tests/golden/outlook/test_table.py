"""Tests that the outlooks match their golden file."""

from dataclasses import replace

from tests.golden.outlook.table import CHANGES, HEALTHY, PATH, render_table
from thirdvote.core.portable.outlook import Promise, assess


def test_outlooks_are_unchanged():
    hint = "if this is intended, run `python -m tests.golden.outlook --rewrite`"
    assert render_table() == PATH.read_text(encoding="utf-8"), hint


def test_each_risk_to_survival_has_its_own_id():
    risks = {
        (risk.id, risk.summary)
        for changes in CHANGES.values()
        for risk in assess(replace(HEALTHY, **changes)).risks
        if risk.voids is Promise.SURVIVAL
    }
    ids, summaries = map(set, zip(*risks, strict=True))
    assert len(ids) == len(summaries) == len(risks)
