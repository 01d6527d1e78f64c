"""Tests that the product and its fast tests work in a tree without `extras` and `sim`."""

import os
import shutil
import site
import subprocess
import sysconfig
import venv
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.support.servers.arbitrator_process import ArbitratorProcess, ring
from thirdvote.types import Vote

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]

DELETED_DIRECTORIES = (
    "src/thirdvote/extras",
    "src/thirdvote/sim",
    "tests/golden/transcripts/extras",
    "tests/unit/extras",
    "tests/unit/sim",
    "tests/sim",
)

# These tests cover the whole product by design.
IGNORED_PATHS = (
    "tests/compat",  # everything that earlier releases offered
    "tests/e2e",  # only slow tests, including this file
    "tests/golden/incidents",  # played on the simulator
    "tests/style",  # the manual and the packaging
    "tests/unit/cli/test_guest_screens.py",  # compares all screens, including MQTT
    "tests/unit/cli/test_outlook.py",  # the same, with clusters from the simulator
    "tests/unit/scripts",  # the man page and other files for packages
)

# Well below the real number, but too high for a run that has lost most of the tests.
MIN_PASSED_TESTS = 5_000

# The inner run uses one process, and shares the processors with the rest of the suite.
SUITE_TIMEOUT_S = 1_800


class StrippedTree:
    """A copy of the checkout without the optional packages, and a Python that imports it."""

    def __init__(self, directory):
        self.root = directory / "tree"
        self._venv = directory / "venv"
        self.python = self._venv / "bin" / "python"
        self._copy_checkout()
        for name in DELETED_DIRECTORIES:
            shutil.rmtree(self.root / name)
        self._create_venv()

    def _copy_checkout(self):
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        listing = subprocess.check_output(command, cwd=ROOT, text=True)
        for name in listing.split("\0"):
            # Git also lists files whose deletion is not staged yet.
            if (ROOT / name).is_file():
                (self.root / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(ROOT / name, self.root / name)

    def _create_venv(self):
        """Create an environment with the installed libraries, but not the editable install.

        PYTHONPATH would not be enough, because some tests replace it for their child processes.
        """
        venv.create(self._venv, symlinks=True)
        site_packages = Path(sysconfig.get_path("purelib", "venv", {"base": self._venv}))
        # Python does not read the .pth files in these directories, so the checkout stays hidden.
        directories = [self.root / "src", *site.getsitepackages()]
        lines = "".join(f"{directory}\n" for directory in directories)
        (site_packages / "stripped.pth").write_text(lines, encoding="utf-8")

    def run_python(self, *arguments):
        """Run the copy's Python, assert that it succeeds, and return its output."""
        result = subprocess.run(
            [self.python, *arguments],
            cwd=self.root,
            env=without_outer_settings(os.environ),
            capture_output=True,
            text=True,
            check=False,
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout


def without_outer_settings(environment):
    """Return the environment without the import path and the options of this test run."""
    prefixes = ("PYTHONPATH", "PYTEST_")
    return {name: value for name, value in environment.items() if not name.startswith(prefixes)}


@pytest.fixture(scope="module")
def tree(tmp_path_factory):
    return StrippedTree(tmp_path_factory.mktemp("stripped"))


def test_python_imports_only_the_copy(tree):
    # -I ignores the environment and the working directory, which a child process may not inherit.
    package = tree.run_python("-I", "-c", "import thirdvote; print(*thirdvote.__path__)")
    assert package.strip() == str(tree.root / "src" / "thirdvote")

    import_path = tree.run_python("-c", r"import sys; print(*sys.path, sep='\n')")
    assert str(ROOT / "src") not in import_path.splitlines()


def test_arbitrator_grants_a_vote(tree, tmp_path):
    arbitrator = ArbitratorProcess(tmp_path)
    arbitrator.command[0] = tree.python
    arbitrator.environment = without_outer_settings(arbitrator.environment)
    try:
        arbitrator.start()
        with arbitrator.node() as node:
            node.join(b"office", 1, arbitrator.client_context("office"))
            node.send_node_lists(ring(1, 4), configured=(1,), members=(1,))
            message = node.receive()
            while getattr(message, "vote", None) is not Vote.ACK:
                assert message is not None, arbitrator.log()
                message = node.receive()
    finally:
        exit_status = arbitrator.stop()
    assert exit_status == 0, arbitrator.log()


def test_remaining_fast_tests_can_be_imported(tree):
    ignored = [f"--ignore={path}" for path in IGNORED_PATHS]
    tree.run_python("-m", "pytest", "-m", "not slow", "-qq", "--collect-only", *ignored)


@pytest.mark.versions
@pytest.mark.timeout(SUITE_TIMEOUT_S)
def test_remaining_fast_tests_pass(tree, tmp_path):
    report = tmp_path / "report.xml"
    options = ["-m", "not slow", "-q", "--tb=short", f"--junitxml={report}"]
    options += [f"--ignore={path}" for path in IGNORED_PATHS]
    tree.run_python("-m", "pytest", *options)

    test_cases = ElementTree.parse(report).iter("testcase")
    passed = [case for case in test_cases if case.find("skipped") is None]
    assert len(passed) >= MIN_PASSED_TESTS
