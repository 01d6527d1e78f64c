"""Label formatted figures with the version of thirdvote that they were measured with."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping

from bench.performance_tables import MISSING

# A Markdown table starts with its header and a separator.
HEADER_LINE_COUNT = 2


def format_note(versions: Iterable[str]) -> str:
    """Format the sentence that follows a figure."""
    return f"Measured with thirdvote {' and '.join(sorted(set(versions)))}."


def label_cell(text: str, version: str) -> str:
    """Append a version to the text of a table cell."""
    return f"{text} (v{version})"


def label_table(table: str, tables_by_version: Mapping[str, str]) -> str:
    """Name the most common version below a Markdown table, and any other version in its cells.

    Args:
        table: The table with all figures.
        tables_by_version: The same table with only the figures of each version.
    """
    version_by_cell = {
        (label, column): version
        for version, part in tables_by_version.items()
        for label, *cells in _parse_rows(part)
        for column, text in enumerate(cells)
        if text != MISSING
    }
    counts = Counter(version_by_cell.values())
    ((main_version, _),) = counts.most_common(1)
    lines = table.splitlines()[:HEADER_LINE_COUNT]
    for label, *cells in _parse_rows(table):
        for column, text in enumerate(cells):
            version = version_by_cell.get((label, column), main_version)
            if version != main_version:
                cells[column] = label_cell(text, version)
        lines.append(f"| {' | '.join([label, *cells])} |")
    note = format_note([main_version])
    if len(counts) > 1:
        note = f"{note.removesuffix('.')}, unless a cell names another version."
    return "\n".join([*lines, "", note])


def _parse_rows(table: str) -> list[list[str]]:
    lines = table.splitlines()[HEADER_LINE_COUNT:]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]
