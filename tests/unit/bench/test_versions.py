"""Tests for the versions that are stored and shown with the figures."""

import pytest

from bench.machine import describe_invocation, extract_version
from bench.versions import append_note, format_note
from thirdvote import __version__

pytestmark = pytest.mark.slow

HEADER = "| | a | b |\n|---|---:|---:|\n"


def format_figures(rows, version=None):
    """Format a table in which each digit of `rows` is a figure with that digit as its version."""
    lines = []
    for number, row in enumerate(rows.split()):
        cells = ["7" if digit != "-" and version in (None, digit) else "–" for digit in row]
        lines.append(f"| label {number} | {' | '.join(cells)} |")
    return HEADER + "\n".join(lines)


def test_invocation_names_the_version():
    assert extract_version(describe_invocation("bench.apart")) == __version__


@pytest.mark.parametrize(
    ("rows", "exceptions"),
    [
        ("11 11", ""),
        ("22 11 11", ", except for the first row (2)"),
        ("11 11 11 22 -2", ", except for the last 2 rows (2)"),
        ("11 22 11 22 11", ", except for rows 2 and 4 (2)"),
        ("2- 21 21 -1 -1", ", except for the column *a* (2)"),
        ("21 11 11", ", except for part of the first row (2)"),
        ("12 12 11", ", except for part of the column *b* (2)"),
        ("33 22 11 11", ", except for row 2 (2) and the first row (3)"),
    ],
)
def test_only_the_note_below_a_table_names_versions(rows, exceptions):
    table = format_figures(rows)
    parts = {version: format_figures(rows, version) for version in "123"}

    assert append_note(table, parts) == f"{table}\n\nMeasured with thirdvote 1{exceptions}."


def test_note_sorts_versions_by_number():
    note = format_note(["0.10.0", "0.9.0", "0.8.0", "0.9.0"])

    assert note == "Measured with thirdvote 0.8.0, 0.9.0 and 0.10.0."
