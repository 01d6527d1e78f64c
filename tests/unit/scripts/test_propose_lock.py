"""scripts/propose-lock, with a local repository as the remote and a fake `gh`."""

import os
import shutil
import subprocess

import pytest

from tests.style.tree import ROOT

pytestmark = pytest.mark.slow

# Records its commands, and answers `pr list` with the number of open pull requests.
FAKE_GH_SCRIPT = '#!/bin/sh\necho "$1 $2" >>../gh.log\n[ "$2" != list ] || echo "$OPEN_COUNT"\n'


def git(directory, *arguments):
    command = ["git", "-c", "user.name=n", "-c", "user.email=e", *arguments]
    return subprocess.check_output(command, cwd=directory, text=True)


@pytest.fixture
def checkout(tmp_path):
    git(tmp_path, "init", "--quiet", "--bare", "remote")
    git(tmp_path, "clone", "--quiet", "remote", "checkout")
    directory = tmp_path / "checkout"
    (directory / "scripts").mkdir()
    shutil.copy(ROOT / "scripts/propose-lock", directory / "scripts")
    (directory / "requirements").mkdir()
    (directory / "requirements/run.txt").write_text("click==1\n")
    git(directory, "add", ".")
    git(directory, "commit", "--quiet", "--message", "Start")
    (tmp_path / "gh").write_text(FAKE_GH_SCRIPT)
    (tmp_path / "gh").chmod(0o755)
    (tmp_path / "gh.log").touch()
    return directory


def propose(checkout, open_count):
    """Run the script, and return the commands that it passed to `gh`."""
    variables = {"PATH": f"{checkout.parent}:{os.environ['PATH']}", "OPEN_COUNT": str(open_count)}
    subprocess.run([checkout / "scripts/propose-lock"], env=os.environ | variables, check=True)
    return (checkout.parent / "gh.log").read_text().splitlines()


def test_unchanged_lock_files_are_not_proposed(checkout):
    assert propose(checkout, open_count=0) == []
    assert git(checkout, "ls-remote", "origin") == ""


@pytest.mark.parametrize(
    ("open_count", "commands"),
    [(0, ["pr list", "pr create", "workflow run"]), (1, ["pr list", "workflow run"])],
)
def test_changes_are_pushed_to_one_pull_request(checkout, open_count, commands):
    (checkout / "requirements/run.txt").write_text("click==2\n")

    assert propose(checkout, open_count) == commands

    pushed = git(checkout.parent / "remote", "show", "update-lock-files:requirements/run.txt")
    assert pushed == "click==2\n"
