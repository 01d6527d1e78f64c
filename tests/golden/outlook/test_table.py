"""Tests that the outlooks match their golden file."""

from tests.golden.outlook.table import PATH, render_table


def test_outlooks_are_unchanged():
    hint = "if this is intended, run `python -m tests.golden.outlook --rewrite`"
    assert render_table() == PATH.read_text(encoding="utf-8"), hint
