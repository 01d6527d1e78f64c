"""Check the log of a real Python process that crashes."""

import json
import subprocess
import sys


def assert_crash_is_logged(tmp_path, program, expected):
    """Run `program`, and check that it logs tracebacks for the `expected` exception names."""
    command = [sys.executable, "-c", program]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    records = [json.loads(line) for line in result.stderr.splitlines() if line.startswith("{")]
    assert [record["text"].partition(":")[0] for record in records] == expected
    assert all(record["traceback"].startswith("Traceback") for record in records)
