"""Creates a git repository that contains this checkout, including its uncommitted changes."""

import re
import subprocess

from tests.compat.releases import LAST_RELEASE
from tests.e2e.lab.debian import ROOT
from tests.e2e.lab.namespaces import run

FIRST_RELEASE_COMMIT = "c27490e2"

CHANGELOG_ENTRY = "## {}\n\n- It is newer.\n\n"


def copy_checkout(folder):
    """Create the repository in `folder`.

    If this checkout's history includes the oldest and the latest release, the copy has them as the
    tags `first` and `last`.
    """
    run(["git", "init", "--quiet", "--initial-branch=main", str(folder)])
    _commit_release(folder, FIRST_RELEASE_COMMIT, "first")
    _commit_release(folder, LAST_RELEASE, "last")
    run(["git", f"--git-dir={folder}/.git", f"--work-tree={ROOT}", "add", "--all"])
    _commit(folder, "as it is here")
    _git(folder, "reset", "--quiet", "--hard")


def _commit_release(folder, commit, tag):
    """Commit and tag a release's files, if this checkout has them, and leave `folder` empty."""
    release = subprocess.run(
        ["git", "-C", str(ROOT), "archive", commit], capture_output=True, check=False
    )
    if release.returncode == 0:
        subprocess.run(["tar", "-x", "-C", str(folder)], input=release.stdout, check=True)
        commit_all(folder, f"the {tag} release")
        _git(folder, "tag", tag)
        _git(folder, "rm", "-r", "--quiet", ".")


def commit_version(folder, version):
    """Commit a new version number and changelog entry, so that the copy can be released."""
    init_file = folder / "src/thirdvote/__init__.py"
    source = init_file.read_text(encoding="utf-8")
    source = re.sub('__version__ = ".*"', f'__version__ = "{version}"', source)
    init_file.write_text(source, encoding="utf-8")

    changelog = folder / "CHANGELOG.md"
    preamble, marker, releases = changelog.read_text(encoding="utf-8").partition("## ")
    entry = CHANGELOG_ENTRY.format(version)
    changelog.write_text(preamble + entry + marker + releases, encoding="utf-8")

    commit_all(folder, version)


def commit_all(repository, subject):
    _git(repository, "add", "--all")
    _commit(repository, subject)


def _commit(repository, subject):
    identity = ("-c", "user.name=a developer", "-c", "user.email=developer@example.com")
    _git(repository, *identity, "commit", "--quiet", "--allow-empty", "--message", subject)


def _git(repository, *arguments):
    run(["git", "-C", str(repository), *arguments])
