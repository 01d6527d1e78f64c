"""Tests for `apt purge` if the data directory is a mount point, as in some LXC containers."""

import subprocess

import pytest

from tests.style.tree import ROOT
from tests.support.rights import needs_mount

pytestmark = [
    pytest.mark.slow,
    needs_mount,
]

# Creates fake data on private mounts, runs the postrm script "$1", and lists the remaining files.
PURGE_SCRIPT = """
set -e
mount -t tmpfs tmpfs /var/lib
mkdir -p /var/lib/thirdvote
mount -t tmpfs tmpfs /var/lib/thirdvote
mkdir -p /var/lib/thirdvote/pki /var/lib/thirdvote/backups
mount -t tmpfs tmpfs /var/lib/thirdvote/backups
touch /var/lib/thirdvote/ledger.db /var/lib/thirdvote/pki/ca.crt /var/lib/thirdvote/backups/mine
mount -t tmpfs tmpfs /etc
mkdir /etc/thirdvote
touch /etc/thirdvote/notify /etc/thirdvote/mqtt-password
sh "$1" purge
find /var/lib/thirdvote /etc/thirdvote -type f
"""


def test_purge_deletes_data_and_secrets_but_not_other_mounts():
    postrm = ROOT / "packaging/debian/thirdvote.postrm"
    with_private_mounts = ("unshare", "--mount", "--propagation", "private")
    command = (*with_private_mounts, "sh", "-c", PURGE_SCRIPT, "sh", postrm)

    result = subprocess.run(command, capture_output=True, text=True, check=False)

    assert result.returncode == 0, result.stderr
    *_, warning, remaining_file = result.stdout.splitlines()
    assert warning == "Some files in /var/lib/thirdvote could not be removed. Delete them yourself."
    assert remaining_file == "/var/lib/thirdvote/backups/mine"
