"""Tests on real file systems that the original ledger is trusted, and a restored one is not.

Each test runs a shell script in a private mount namespace. `disk` is a file system on a loop
device, and the ledger is in `disk/data`, or in `view` if that is mounted on top of it.
"""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support import ledger_probe
from tests.support.rights import needs_mount
from thirdvote.common.system.inode_version import STABLE_FS_TYPES

pytestmark = [
    pytest.mark.slow,
    needs_mount,
]

# The exit status of a script that cannot mount a file system on this machine.
UNSUPPORTED_STATUS = 77

# XFS needs at least 300 MB. The image is sparse.
SETUP_SCRIPT = f"""
ledger() {{ "$PYTHON" -P "$PROBE" "$1/ledger.db" "${{2:-close}}"; }}
mkdir disk view
truncate -s 320M image
"mkfs.$FS_TYPE" -q image >&2
mount -o loop image disk || exit {UNSUPPORTED_STATUS}
mkdir disk/data disk/lower disk/work
remount() {{ umount disk; mount -o loop image disk; }}
"""

VIEW_COMMANDS = {
    "overlay": (
        "mount -t overlay -o lowerdir=disk/lower,upperdir=disk/data,workdir=disk/work overlay view"
    ),
    "bindfs": "bindfs disk/data view",
    "bindfs-ioctl": "bindfs --enable-ioctl disk/data view",
}

# ext4 takes the lowest free inode number, so the loop uses up any that are lower than the old one.
RESTORE_SCRIPT = """
inode=$(stat -c %i disk/data/ledger.db)
rm disk/data/*
for attempt in $(seq 50); do
    tar -xf backup.tar disk/data/ledger.db
    [ "$(stat -c %i disk/data/ledger.db)" != "$inode" ] || break
    mv disk/data/ledger.db "disk/data/filler$attempt"
done
[ "$(stat -c %i disk/data/ledger.db)" = "$inode" ]
tar -xf backup.tar --exclude disk/data/ledger.db
"""


@pytest.fixture
def run_on_disk(tmp_path):
    """Return a function that runs a script on a new file system, and returns the verdicts."""

    def run(fs_type, script):
        if shutil.which(f"mkfs.{fs_type}") is None:
            pytest.skip(f"needs mkfs.{fs_type}")
        # The PID namespace stops a FUSE daemon that a failed script leaves behind.
        unshare = ["unshare", "--mount", "--pid", "--mount-proc", "--kill-child"]
        variables = {"PYTHON": sys.executable, "PROBE": ledger_probe.__file__, "FS_TYPE": fs_type}
        if subprocess.run([*unshare, "true"]).returncode:
            pytest.skip("cannot create namespaces")
        result = subprocess.run(
            [*unshare, "sh", "-ec", SETUP_SCRIPT + script],
            cwd=tmp_path,
            env=os.environ | variables,
            capture_output=True,
            text=True,
        )
        (tmp_path / "image").unlink(missing_ok=True)
        if result.returncode == UNSUPPORTED_STATUS:
            pytest.skip(f"cannot mount: {result.stderr}")
        assert result.returncode == 0, result.stderr
        return result.stdout.split()

    return run


@pytest.mark.parametrize("fs_type", sorted(STABLE_FS_TYPES))
def test_ledger_is_trusted_after_a_remount(run_on_disk, fs_type):
    # Without a version, the test would not show that it is stable.
    script = """
        ledger disk/data
        grep -aq "$FS_TYPE:$(lsattr -v disk/data/ledger.db | cut -d ' ' -f 1)" disk/data/ledger.db
        remount
        ledger disk/data kill
        remount
        ledger disk/data
    """
    assert run_on_disk(fs_type, script) == ["incomplete", "trusted", "trusted"]


@pytest.mark.parametrize("fs_type", sorted(STABLE_FS_TYPES))
def test_new_ledger_is_trusted_after_a_power_cut(run_on_disk, fs_type):
    """A copy of a mounted image has only what was synced, so its journal must be replayed."""
    script = """
        ledger disk/data kill
        cp --sparse=always image cut
        umount disk
        mv cut image
        mount -o loop image disk
        ledger disk/data
    """
    assert run_on_disk(fs_type, script) == ["incomplete", "trusted"]


@pytest.mark.parametrize("view", VIEW_COMMANDS)
def test_ledger_is_trusted_through_another_file_system(run_on_disk, view):
    """The ledger is opened directly, through the view before and after a remount, and directly."""
    script = f"""
        ledger disk/data
        for ending in close kill close; do
            {VIEW_COMMANDS[view]} || exit {UNSUPPORTED_STATUS}
            ledger view $ending
            umount view
            # A FUSE daemon may keep the disk busy for a moment.
            timeout 10 sh -c 'until umount disk; do sleep 0.05; done'
            mount -o loop image disk
        done
        ledger disk/data
    """
    assert run_on_disk("ext4", script) == ["incomplete", *["trusted"] * 4]


@pytest.mark.parametrize("ending", ["close", "kill"])
def test_restored_ledger_with_its_old_inode_is_stale(run_on_disk, ending):
    script = f"""
        ledger disk/data {ending}
        tar -cf backup.tar disk/data
        ledger disk/data
        {RESTORE_SCRIPT}
        ledger disk/data
        remount
        ledger disk/data
    """
    assert run_on_disk("ext4", script) == ["incomplete", "trusted", "stale", "trusted"]
