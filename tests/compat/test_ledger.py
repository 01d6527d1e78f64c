"""Tests that an update, or its rollback, does not make the ledger look like a copy.

The recorded data directories cannot show this, because unpacking them makes a copy.
"""

import os
import subprocess
import sys
from dataclasses import replace

import pytest

from tests.compat.archives import export_source
from tests.compat.releases import RELEASES, release_cases
from tests.support import ledger_probe
from tests.support.samples.ledgers import (
    WEB,
    create_ledger_file,
    make_record,
    move_to_another_disk,
    run_and_crash,
)
from thirdvote.arbitrator import ledger_file
from thirdvote.arbitrator.ledger_file import LedgerFile
from thirdvote.common.system.inode_version import InodeVersion, read_inode_version

pytestmark = pytest.mark.slow

# The last two releases that do not know the inode's version. They rewrite `about` differently.
RELEASE_0_6 = "68f69ac2"
RELEASE_0_7 = "12f4095c"

# The last release that does not know the key `unsynced`.
RELEASE_0_9 = "cfd5c613"


@pytest.fixture
def path(tmp_path):
    (tmp_path / "data").mkdir()
    return tmp_path / "data" / "ledger.db"


@pytest.fixture(scope="module", params=[RELEASE_0_6, RELEASE_0_7])
def rollback_source(request, tmp_path_factory):
    return export_source(request.param, tmp_path_factory.mktemp("release"))


def open_with_release(source, path, ending="close"):
    command = [sys.executable, "-P", ledger_probe.__file__, path, ending]
    environment = os.environ | {"PYTHONPATH": str(source)}
    return subprocess.check_output(command, env=environment, text=True).strip()


def open_with_this_version(path):
    ledger = LedgerFile(path)
    verdict = ledger_probe.describe(ledger.open())
    ledger.close()
    return verdict


@pytest.mark.parametrize("release", release_cases(RELEASES))
def test_ledger_of_a_release_is_trusted(release, tmp_path):
    source = export_source(release.partition("-")[2], tmp_path / "release")
    for ending in ("close", "kill"):
        path = tmp_path / f"{ending}.db"
        open_with_release(source, path, ending)

        # The first start stores the inode's version, and the second one compares it.
        assert [open_with_this_version(path) for _ in range(2)] == ["trusted", "trusted"]


@pytest.mark.parametrize("ending", ["close", "kill"])
def test_ledger_is_trusted_across_a_rollback(rollback_source, path, ending):
    create_ledger_file(path)
    if read_inode_version(path) is None:
        pytest.skip("the temporary directory has no inode versions")
    if ending == "kill":
        run_and_crash(path, "pass")

    assert open_with_release(rollback_source, path, ending) == "trusted"
    assert open_with_this_version(path) == "trusted"


def test_record_with_an_unsynced_node_survives_a_rollback(path, tmp_path):
    record = replace(make_record(1, 2), unsynced=frozenset({2}))
    create_ledger_file(path)
    ledger = LedgerFile(path)
    ledger.open()
    ledger.write({WEB: record})
    ledger.close()

    program = (
        "import pathlib, sys; from thirdvote.arbitrator.ledger_file import LedgerFile; "
        "ledger = LedgerFile(pathlib.Path(sys.argv[1])); result = ledger.open(); "
        "assert not result.is_stale; ledger.write(result.records); ledger.close()"
    )
    environment = os.environ | {"PYTHONPATH": str(export_source(RELEASE_0_9, tmp_path / "old"))}
    subprocess.run([sys.executable, "-P", "-c", program, path], env=environment, check=True)

    result = ledger.open()
    ledger.close()
    assert ledger_probe.describe(result) == "trusted"
    assert result.records == {WEB: replace(record, unsynced=frozenset())}


def test_move_during_a_rollback_is_not_reported_again(rollback_source, path):
    create_ledger_file(path)
    move_to_another_disk(path.parent)

    assert open_with_release(rollback_source, path) == "stale"
    assert open_with_this_version(path) == "trusted"


def test_release_erases_the_inode_version(rollback_source, path, monkeypatch):
    """The release cannot tell that the file was restored with its old inode number."""
    monkeypatch.setattr(ledger_file, "read_inode_version", lambda path: InodeVersion("ext4", 1))
    create_ledger_file(path)
    monkeypatch.setattr(ledger_file, "read_inode_version", lambda path: InodeVersion("ext4", 2))

    assert open_with_release(rollback_source, path) == "trusted"
    assert open_with_this_version(path) == "trusted"
