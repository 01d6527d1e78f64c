"""Tests that this version can continue an arbitrator group created by an earlier release."""

import re
import shutil
from contextlib import contextmanager, suppress

import pytest

from tests.compat.archives import unpack
from tests.compat.make_group_data import GROUP
from tests.compat.releases import COMPAT_DIR, RELEASES, release_cases
from tests.support.fakes.raw_nodes import BOTH_NODES, connect_fake_nodes, get_vote, wait_for_vote
from tests.support.servers.arbitrator_process import arbitrator_process, ring
from tests.support.servers.etcd import needs_etcd, run_etcd
from tests.support.servers.group_members import wait_for_group, wait_until_leader
from thirdvote.control_client import ControlClient
from thirdvote.core.settings import SHARED_SETTINGS_FILE
from thirdvote.types import Vote

pytestmark = [pytest.mark.slow, needs_etcd]


# No group was recorded for the first release. The oldest one is unsigned.
OLDEST, *INTERMEDIATE, LATEST = RELEASES[1:]

# This release changed its data directory, but not what a group stores.
REPEAT_GROUP = "0.10.12-218aced4"

# Each case waits about 40 s for its vote on the real clock.
CASES = [
    *release_cases([release for release in RELEASES[1:] if release != REPEAT_GROUP], "same"),
    pytest.param(REPEAT_GROUP, "same", marks=pytest.mark.versions),
    (LATEST, "new"),
    *(pytest.param(release, "new", marks=pytest.mark.versions) for release in INTERMEDIATE),
]


@pytest.fixture
def recording(release, tmp_path):
    """The directory with a release's etcd snapshot and data directory."""
    unpack((COMPAT_DIR / release / "group.tar.gz").read_bytes(), tmp_path / "recorded")
    return tmp_path / "recorded"


@pytest.fixture
def etcd(recording, tmp_path):
    with run_etcd(tmp_path) as etcd:
        etcd.restore(recording / "etcd.snapshot")
        yield etcd


def receive_vote(node):
    """Return the next vote that a fake node receives, skipping other messages."""
    while (vote := get_vote(node.receive())) is None:
        pass
    return vote


def fetch_event_names(arbitrator):
    """Return the names of the events in the history, or an empty set if the request fails."""
    with suppress(Exception), ControlClient(arbitrator.control_path) as client:
        return {event["event"] for event in client.request({"command": "history"})["events"]}
    return set()


def set_up_member(recording, directory, member):
    """A "new" member has only the group's key, and gets everything else from etcd."""
    directory.mkdir()
    if member == "new":
        (directory / "data").mkdir()
        shutil.copy(recording / "data" / "group.key", directory / "data")
    else:
        shutil.copytree(recording / "data", directory / "data")
        # The member asks its previous etcd for a leader, and another test may have that port now.
        path = directory / "data" / "group.json"
        path.write_text(re.sub(r":\d+/", ":1/", path.read_text()))


@contextmanager
def run_leader(directory, etcd):
    options = ("--tls", "on", "--late-answers", "off", "--ledger", etcd.url(GROUP))
    with arbitrator_process(directory, *options) as arbitrator:
        yield wait_until_leader(arbitrator)


def count_records(directory, etcd):
    with run_leader(directory, etcd) as arbitrator:
        return arbitrator.status()["ledger"]["records"]


def remove_signature(etcd):
    etcd.ctl("put", f"/thirdvote/{GROUP}/changes", "1")


@pytest.mark.parametrize("release", [OLDEST])
def test_new_member_rejects_the_unsigned_ledger(recording, etcd, tmp_path):
    set_up_member(recording, tmp_path / "a", "new")
    assert count_records(tmp_path / "a", etcd) == 0


@pytest.mark.parametrize("release", [OLDEST])
@pytest.mark.parametrize("successor", ["a", "b"])
def test_group_reads_an_unsigned_ledger_only_once(recording, etcd, tmp_path, successor):
    """Both members come from the release, but only the first leader may go by that."""
    set_up_member(recording, tmp_path / "a", "same")
    set_up_member(recording, tmp_path / "b", "same")
    with run_leader(tmp_path / "a", etcd) as arbitrator:
        assert arbitrator.status()["ledger"]["records"] == 1
        wait_for_group(
            lambda: SHARED_SETTINGS_FILE in (arbitrator.data / "group.files").read_text()
        )

    remove_signature(etcd)
    assert count_records(tmp_path / successor, etcd) == 0


@pytest.mark.parametrize("release", [INTERMEDIATE[0], LATEST])
def test_member_of_a_signing_release_requires_signatures(recording, etcd, tmp_path):
    set_up_member(recording, tmp_path / "a", "same")
    remove_signature(etcd)
    assert count_records(tmp_path / "a", etcd) == 0


@pytest.mark.parametrize(("release", "member"), CASES)
def test_group_from_earlier_release_keeps_its_state(recording, etcd, tmp_path, member):
    """Node 1 held the vote in the recording, and keeps it."""
    set_up_member(recording, tmp_path / "a", member)

    with run_leader(tmp_path / "a", etcd) as arbitrator:
        ledger = arbitrator.status()["ledger"]
        assert ledger["records"] == 1
        assert ledger["past_complete"] is True
        wait_for_group(lambda: {"joined", "vote-sent"} <= fetch_event_names(arbitrator))
        assert "branch" in (arbitrator.data / "enroll-tokens.json").read_text()

        with connect_fake_nodes(arbitrator, b"office", 2) as (node_2,):
            node_2.send_node_lists(ring(2, 50), configured=BOTH_NODES, members=(2,))
            assert receive_vote(node_2) is not Vote.ACK
            with connect_fake_nodes(arbitrator, b"office", 1) as (node_1,):
                node_1.send_node_lists(ring(1, 49), configured=BOTH_NODES, members=(1,))
                wait_for_vote(node_1, Vote.ACK)
