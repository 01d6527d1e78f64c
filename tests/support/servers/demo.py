"""Runs `thirdvote demo --dashboard`."""

import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S

# Starts an installed demo and prints its first page. The argument is the program.
PRINT_DEMO_PAGE_SCRIPT = """
import subprocess, sys
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener
command = [sys.argv[1], "demo", "--dashboard"]
with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as demo:
    try:
        link = next(line.strip() for line in demo.stdout if "http://" in line)
        print(build_opener(HTTPCookieProcessor, ProxyHandler({})).open(link).read())
    finally:
        demo.terminate()
        demo.wait()
sys.exit(demo.returncode)
"""

FIRST_SUGGESTION = "Try this first"


@contextmanager
def real_demo(*options):
    """Yield the demo's link. Check afterwards that it has left no files and logged no errors."""
    with TemporaryDirectory() as directory:
        process = subprocess.Popen(
            [sys.executable, "-m", "thirdvote", "demo", "--dashboard", *options],
            env=os.environ | {"TMPDIR": directory, "THIRDVOTE_DATA": f"{directory}/real"},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        assert process.stdout is not None
        try:
            yield next(line.strip() for line in process.stdout if "http://" in line)
        finally:
            process.terminate()
            _, errors = process.communicate(timeout=WAIT_TIMEOUT_S)
        assert (process.returncode, errors) == (0, "")
        assert not list(Path(directory).iterdir())
