"""Tests for the findings about another user's files in the data directory."""

import os
import pwd

import pytest

from tests.support.rights import needs_other_users
from tests.support.samples.doctor_facts import FakeRootHost
from thirdvote.core.settings import Settings
from thirdvote.doctor.check_arbitrator import check
from thirdvote.doctor.collect_arbitrator import collect
from thirdvote.explain.findings import FindingKind

pytestmark = needs_other_users

ARBITRATOR_USER = pwd.getpwnam("nobody")


def is_reported(directory, name, mode, group=0):
    """Put a file of root's into a new data directory, and return whether its owner is reported."""
    data = directory / "data"
    path = data / name
    for parent in (data, path.parent):
        parent.mkdir(mode=0o700, exist_ok=True)
        os.chown(parent, ARBITRATOR_USER.pw_uid, ARBITRATOR_USER.pw_gid)
    path.touch()
    path.chmod(mode)
    os.chown(path, 0, group)

    host = FakeRootHost(directory / "host", ss="exit 0", ip="exit 0")
    facts = collect(host, Settings(data=str(data), control=str(data / "control.sock")))
    return FindingKind.DATA_OF_ANOTHER_USER in {finding.kind for finding in check(facts)}


@pytest.mark.parametrize("name", ["thirdvote.toml", "settings.conf", "notify", "mqtt-password"])
def test_readable_input_may_have_another_owner(tmp_path, name):
    assert not is_reported(tmp_path, name, 0o644)


def test_input_may_be_readable_through_its_group(tmp_path):
    assert not is_reported(tmp_path, "notify", 0o640, ARBITRATOR_USER.pw_gid)


@pytest.mark.parametrize("mode", [0o600, 0o640], ids=oct)
@pytest.mark.parametrize("name", ["thirdvote.toml", "settings.conf", "notify"])
def test_unreadable_input_is_reported(tmp_path, name, mode):
    assert is_reported(tmp_path, name, mode)


@pytest.mark.parametrize("mode", [0o644, 0o666], ids=oct)
@pytest.mark.parametrize("name", ["ledger.db", "notify.json", "pki/inventory.db", "tls.key"])
def test_state_or_key_of_another_user_is_reported(tmp_path, name, mode):
    """An open mode does not help, because `--fix` closes it."""
    assert is_reported(tmp_path, name, mode)
