"""Test for an update with `git pull` that conflicts with the user's change to compose.yaml."""

import subprocess

import pytest

from tests.support.doc_commands import read_doc_commands

pytestmark = pytest.mark.slow

OLD = "environment:\n  TZ: ''\n  # add settings here\n"
CUSTOMIZED = OLD + "  THIRDVOTE_NOTIFY_DELAY: 1min\n"
NEW = "environment:\n  TZ: ''\n  THIRDVOTE_LISTEN:\n"


def git(directory, *words):
    identity = ("-c", "user.name=a", "-c", "user.email=a@example.org")
    return subprocess.run(
        ["git", "-C", directory, *identity, *words], check=True, capture_output=True, text=True
    ).stdout


def test_manual_resolves_a_conflict_in_the_compose_file(tmp_path):
    origin = tmp_path / "origin"
    checkout = tmp_path / "checkout"
    git(tmp_path, "init", "-q", "-b", "main", "origin")
    (origin / "compose.yaml").write_text(OLD)
    git(origin, "add", "compose.yaml")
    git(origin, "commit", "-qm", "old")
    git(tmp_path, "clone", "-q", "origin", "checkout")

    # The user and upstream change the same lines.
    (checkout / "compose.yaml").write_text(CUSTOMIZED)
    (origin / "compose.yaml").write_text(NEW)
    git(origin, "commit", "-qam", "new")
    git(checkout, "pull", "-q", "--autostash")
    assert "<<<<<<<" in (checkout / "compose.yaml").read_text()

    (command,) = read_doc_commands("conflict")
    _git, *arguments = command.split()
    git(checkout, *arguments)

    assert (checkout / "compose.yaml").read_text() == NEW
    assert "THIRDVOTE_NOTIFY_DELAY: 1min" in git(checkout, "stash", "show", "-p")
    # The next update succeeds.
    git(checkout, "pull", "-q", "--autostash")
