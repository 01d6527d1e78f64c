"""Tests for the versions that are stored and shown with the figures."""

import pytest

from bench.machine import describe_invocation, extract_version
from bench.versions import label_table
from thirdvote import __version__

pytestmark = pytest.mark.slow

HEADER = "| | a | b |\n|---|---:|---:|\n"


def test_invocation_names_the_version():
    assert extract_version(describe_invocation("bench.apart")) == __version__


def test_only_cells_of_another_version_are_labelled():
    parts = {"1": HEADER + "| x | 1 | – |\n| y | 3 | – |", "2": HEADER + "| x | – | 2 |"}

    text = label_table(HEADER + "| x | 1 | 2 |\n| y | 3 | – |", parts)

    assert text.splitlines()[2:] == [
        "| x | 1 | 2 (v2) |",
        "| y | 3 | – |",
        "",
        "Measured with thirdvote 1, unless a cell names another version.",
    ]
