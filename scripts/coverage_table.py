"""Print the coverage of each package as a Markdown table.

Usage: python -m scripts.coverage_table REPORT, where REPORT was written by `coverage json`.
"""

from __future__ import annotations

import json
import sys
from collections import Counter, defaultdict
from pathlib import Path

SOURCE = Path("src/thirdvote")
COUNTS = ("num_statements", "covered_lines", "num_branches", "covered_branches")
HEADER = ("package", "statements", "covered", "branches", "covered")


def sum_by_package(files: dict[str, dict]) -> dict[str, Counter[str]]:
    """Add up the counts of the files in each directory, without its subdirectories."""
    packages: dict[str, Counter[str]] = defaultdict(Counter)
    for path, details in files.items():
        package = Path(path).relative_to(SOURCE).parent.as_posix()
        name = "(top level)" if package == "." else package
        packages[name].update({count: details["summary"][count] for count in COUNTS})
    return packages


def format_percentage(covered: int, total: int) -> str:
    return f"{covered / total:.1%}" if total else "-"


def format_row(name: str, *cells: object) -> str:
    return " | ".join([f"| {name:<20}", *(f"{cell:>10}" for cell in cells)]) + " |"


def format_counts(name: str, counts: dict[str, int]) -> str:
    statements = counts["num_statements"]
    branches = counts["num_branches"]
    statement_coverage = format_percentage(counts["covered_lines"], statements)
    branch_coverage = format_percentage(counts["covered_branches"], branches)
    return format_row(name, statements, statement_coverage, branches, branch_coverage)


def format_table(report: dict) -> str:
    lines = [format_row(*HEADER), format_row("---", "---:", "---:", "---:", "---:")]
    for name, counts in sorted(sum_by_package(report["files"]).items()):
        if counts["num_statements"]:
            lines.append(format_counts(name, counts))
    lines.append(format_counts("total", report["totals"]))
    return "\n".join(lines)


def main() -> None:
    report = json.loads(Path(sys.argv[1]).read_text(encoding="utf-8"))
    sys.stdout.write(f"{format_table(report)}\n")


if __name__ == "__main__":
    main()
