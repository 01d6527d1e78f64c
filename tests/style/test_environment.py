"""Tests that the developer's THIRDVOTE_* environment variables do not affect the test suite."""

import os
import subprocess
import sys

from tests.style.tree import ROOT

PRINT_VARIABLES_SCRIPT = (
    "import os, tests.conftest; tests.conftest.pytest_sessionstart(); "
    "print(sorted(name for name in os.environ if name.startswith('THIRDVOTE_')))"
)


def test_conftest_clears_settings_from_environment():
    variables = {
        "THIRDVOTE_DATA": str(ROOT / "data"),
        "THIRDVOTE_LISTEN": "5404",
        "THIRDVOTE_TEST_ALGORITHM": "on",
    }
    result = subprocess.run(
        [sys.executable, "-c", PRINT_VARIABLES_SCRIPT],
        cwd=ROOT,
        env={**os.environ, **variables},
        capture_output=True,
        text=True,
        check=True,
    )
    assert result.stdout == "[]\n"
