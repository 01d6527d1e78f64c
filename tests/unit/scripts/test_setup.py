"""Tests for scripts/setup, which creates the virtual environment for `make`."""

import os
import subprocess
import sys

import pytest

from tests.style.tree import ROOT
from tests.support.interpreters import find_interpreters


def set_up(venv, *variables):
    """Run `make setup-run`, check that thirdvote works, and return the version of Python."""
    # Compiling all libraries would take longer than installing them.
    environment = os.environ | {"PIP_COMPILE": "false"}
    command = ["make", "setup-run", f"VENV={venv}", *variables]
    subprocess.run(command, cwd=ROOT, env=environment, check=True)
    subprocess.run([venv / "bin/thirdvote", "--version"], check=True)
    return subprocess.check_output([venv / "bin/python", "--version"], text=True)


@pytest.mark.slow
@pytest.mark.may_skip
def test_interrupted_setup_is_redone_and_python_is_replaced(tmp_path):
    """Ctrl-C can leave a virtual environment that has Python but no pip."""
    venv = tmp_path / "venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
    first_python = set_up(venv)

    version = "3.12" if first_python.startswith("Python 3.13.") else "3.13"
    if version not in find_interpreters():
        pytest.skip(f"replacing the interpreter needs Python {version}")
    second_python = set_up(venv, f"PYTHON={find_interpreters()[version]}")

    assert second_python.startswith(f"Python {version}.")


@pytest.mark.slow
def test_environment_is_rebuilt_after_python_is_upgraded(tmp_path):
    """The newer Python looks for the packages in a directory with another version in its name."""
    venv = tmp_path / "venv"
    set_up(venv)
    (packages,) = (venv / "lib").iterdir()
    packages.rename(venv / "lib/python3.0")

    assert set_up(venv).startswith("Python 3.")
