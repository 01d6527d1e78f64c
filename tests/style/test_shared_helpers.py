"""Tests that no code imports a test file."""

import re

from tests.style.tree import ROOT, python_files

# Parsing all files would take seconds. The first alternative matches a list in parentheses.
IMPORT_FROM_TESTS = re.compile(r"^ *(?:from|import) tests\b(?:.* import \([^)]*|.*)", re.MULTILINE)


def test_no_file_imports_a_test_file():
    imports = [
        f"{path.relative_to(ROOT)}: {statement}"
        for path in python_files()
        for statement in IMPORT_FROM_TESTS.findall(path.read_text(encoding="utf-8"))
        if re.search(r"\btest_", statement)
    ]
    assert imports == [], "move the shared code to tests/support or tests/e2e/lab"
