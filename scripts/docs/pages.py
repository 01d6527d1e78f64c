"""Update the parts of the documentation that are generated from the program (`make docs`).

Each generated part is enclosed in a pair of markers. All other text is written by hand.

    <!-- make docs: settings -->
    <!-- end -->

Only the names in `reference.PARTS` are filled here; bench/documents.py fills the others.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

from scripts.docs.reference import PARTS

ROOT = Path(__file__).parents[2]
PAGES = ("README.md", "docs/**/*.md", "bench/*.md")
PART = re.compile(rf"(<!-- make docs: ({'|'.join(PARTS)}) -->\n).*?(<!-- end -->)", re.DOTALL)


def _regenerate_parts(text: str) -> str:
    return PART.sub(lambda match: f"{match[1]}\n{PARTS[match[2]]()}\n\n{match[3]}", text)


def find_outdated() -> dict[Path, str]:
    """Return the new text of each page whose generated parts are out of date."""
    new_texts = {}
    for pattern in PAGES:
        for page in sorted(ROOT.glob(pattern)):
            text = page.read_text(encoding="utf-8")
            new_text = _regenerate_parts(text)
            if new_text != text:
                new_texts[page] = new_text
    return new_texts


def main() -> None:
    for page, text in find_outdated().items():
        page.write_text(text, encoding="utf-8")
        sys.stdout.write(f"rewritten: {page.relative_to(ROOT)}\n")


if __name__ == "__main__":
    main()
