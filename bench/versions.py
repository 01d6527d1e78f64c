"""Name the versions of thirdvote that formatted figures were measured with."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from bench.performance_tables import MISSING

# A Markdown table starts with its header and a separator.
HEADER_LINE_COUNT = 2


class Cell(NamedTuple):
    """The position of a figure. Both numbers start at 0, and labels and headers do not count."""

    row: int
    column: int


def format_note(versions: Iterable[str]) -> str:
    """Format the sentence that follows a figure."""
    return f"Measured with thirdvote {_join(_sort_versions(versions))}."


def label_cell(text: str, version: str) -> str:
    """Append a version to a cell. Use this only in a column that shows thirdvote alone."""
    return f"{text} (v{version})"


def append_note(table: str, tables_by_version: Mapping[str, str]) -> str:
    """Name the most common version below a Markdown table, and where any other version applies.

    The cells name no version, because next to a figure of corosync-qnetd, it would read as that
    program's version.

    Args:
        table: The table with all figures.
        tables_by_version: The same table with only the figures of each version.
    """
    _, *headers = _parse_row(table.splitlines()[0])
    labels = [label for label, *_ in _parse_rows(table)]
    version_by_cell = {
        Cell(labels.index(label), column): version
        for version, part in tables_by_version.items()
        for label, *texts in _parse_rows(part)
        for column, text in enumerate(texts)
        if text != MISSING
    }
    counts = Counter(version_by_cell.values())
    ((main_version, _),) = counts.most_common(1)
    exceptions = [
        f"{_describe_cells(version, version_by_cell, headers, len(labels))} ({version})"
        for version in _sort_versions(counts.keys() - {main_version})
    ]
    note = format_note([main_version])
    if exceptions:
        note = f"{note.removesuffix('.')}, except for {_join(exceptions)}."
    return f"{table}\n\n{note}"


def _describe_cells(
    version: str, version_by_cell: Mapping[Cell, str], headers: Sequence[str], row_count: int
) -> str:
    """Describe the cells of one version as whole rows or columns, or else as a part of them."""
    cells = {cell for cell, other in version_by_cell.items() if other == version}
    other_cells = version_by_cell.keys() - cells
    rows = sorted({cell.row for cell in cells})
    columns = sorted({cell.column for cell in cells})
    rows_text = _describe_rows(rows, row_count)
    columns_text = _describe_columns([headers[column] for column in columns])
    if not any(cell.row in rows for cell in other_cells):
        return rows_text
    if not any(cell.column in columns for cell in other_cells):
        return columns_text
    return f"part of {rows_text if len(rows) <= len(columns) else columns_text}"


def _describe_rows(rows: list[int], row_count: int) -> str:
    noun = "row" if len(rows) == 1 else f"{len(rows)} rows"
    if rows == list(range(len(rows))):
        return f"the first {noun}"
    if rows == list(range(row_count - len(rows), row_count)):
        return f"the last {noun}"
    numbers = _join([str(row + 1) for row in rows])
    return f"row {numbers}" if len(rows) == 1 else f"rows {numbers}"


def _describe_columns(headers: Sequence[str]) -> str:
    names = _join([f"*{header}*" for header in headers])
    return f"the column {names}" if len(headers) == 1 else f"the columns {names}"


def _sort_versions(versions: Iterable[str]) -> list[str]:
    """Sort by number, because 0.10.0 would come before 0.9.0 as a string."""
    return sorted(set(versions), key=lambda version: list(map(int, re.findall(r"\d+", version))))


def _join(items: Sequence[str]) -> str:
    *others, last = items
    return f"{', '.join(others)} and {last}" if others else last


def _parse_rows(table: str) -> list[list[str]]:
    return [_parse_row(line) for line in table.splitlines()[HEADER_LINE_COUNT:]]


def _parse_row(line: str) -> list[str]:
    return [cell.strip() for cell in line.strip("|").split("|")]
