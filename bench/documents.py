"""Write the measured figures into the documentation. `make docs` runs this module.

Each table is enclosed in `<!-- make docs: NAME -->` and `<!-- end -->`. Only the names in
`measurements.PARTS` are filled here; scripts/docs fills the others. A marker cannot stand inside a
table, so the rows in `measurements.ROWS` are found by their first cell.
"""

from __future__ import annotations

import re
from pathlib import Path

from bench.measurements import PARTS, ROWS

ROOT = Path(__file__).parents[1]
PAGES = ("README.md", "docs/**/*.md", "bench/*.md")
TABLE = re.compile(rf"(<!-- make docs: ({'|'.join(PARTS)}) -->\n).*?(<!-- end -->)", re.DOTALL)
ROW = re.compile(rf"^(\| \[({'|'.join(ROWS)})\][^|]*\|).*", re.MULTILINE)

# The first letter of a table cell or a list item, unless it starts the name of a program.
FIRST_LETTER = re.compile(r"(?:(?<=\| )|(?<=^- ))(?!thirdvote|corosync-)[a-z]", re.MULTILINE)


def _format_part(name: str) -> str:
    """Return a part with capitalised labels. They are stored in lower case, for use in the log."""
    return FIRST_LETTER.sub(lambda match: match[0].upper(), PARTS[name]())


def find_outdated() -> dict[Path, str]:
    """Return the new text of each page whose tables differ from the stored figures."""
    outdated = {}
    for page in sorted(path for pattern in PAGES for path in ROOT.glob(pattern)):
        text = page.read_text(encoding="utf-8")
        new_text = TABLE.sub(
            lambda match: f"{match[1]}\n{_format_part(match[2])}\n\n{match[3]}", text
        )
        new_text = ROW.sub(lambda match: f"{match[1]} {' | '.join(ROWS[match[2]]())} |", new_text)
        if new_text != text:
            outdated[page] = new_text
    return outdated


def main() -> None:
    for page, text in find_outdated().items():
        page.write_text(text, encoding="utf-8")
        print(f"rewritten: {page.relative_to(ROOT)}")


if __name__ == "__main__":
    main()
