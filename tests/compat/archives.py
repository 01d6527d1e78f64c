"""Unpack recorded data and the sources of earlier releases."""

import shutil
import subprocess

import pytest

from tests.style.tree import ROOT


def unpack(archive: bytes, directory):
    """Unpack a .tar.gz file. `tarfile` has no extraction filters in the Python of Debian 12."""
    directory.mkdir(exist_ok=True)
    subprocess.run(["tar", "--no-same-owner", "-xz", "-C", directory], input=archive, check=True)


def export_source(commit, directory):
    """Unpack the source of a release, and return the directory to put on PYTHONPATH."""
    if shutil.which("git") is None:
        pytest.skip("needs git")
    result = subprocess.run(
        ["git", "archive", "--format=tgz", commit, "src"], cwd=ROOT, capture_output=True
    )
    if result.returncode:
        pytest.skip(f"this checkout lacks the commit {commit}")
    unpack(result.stdout, directory)
    return directory / "src"
