"""Tests for scripts/setup, which creates the virtual environment for `make`."""

import os
import subprocess
import sys

import pytest

from tests.style.tree import ROOT
from tests.support.interpreters import find_interpreters


@pytest.mark.slow
def test_interrupted_setup_is_redone(tmp_path):
    """Ctrl-C can leave a virtual environment that has Python but no pip."""
    venv = tmp_path / "venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
    subprocess.run(
        [ROOT / "scripts" / "setup", "run"], env={**os.environ, "VENV": str(venv)}, check=True
    )
    subprocess.run([venv / "bin" / "thirdvote", "--version"], check=True)


@pytest.mark.slow
def test_python_variable_replaces_another_interpreter(tmp_path):
    versions = ("3.12", "3.13")
    if not set(versions) <= find_interpreters().keys():
        pytest.skip("needs Python 3.12 and 3.13")
    venv = tmp_path / "venv"
    for version in versions:
        command = ["make", "setup-run", f"VENV={venv}", f"PYTHON={find_interpreters()[version]}"]
        subprocess.run(command, cwd=ROOT, check=True)
        output = subprocess.check_output([venv / "bin/python", "--version"], text=True)
        assert output.startswith(f"Python {version}.")
        subprocess.run([venv / "bin/thirdvote", "--version"], check=True)
