"""Tests that this version can continue an arbitrator group created by an earlier release."""

from contextlib import suppress

import pytest

from tests.compat.archives import unpack
from tests.compat.make_group_data import GROUP
from tests.compat.releases import COMPAT_DIR, RELEASES, release_cases
from tests.support.fakes.raw_nodes import BOTH_NODES, connect_fake_nodes, get_vote, wait_for_vote
from tests.support.servers.arbitrator_process import arbitrator_process, ring
from tests.support.servers.etcd import needs_etcd, run_etcd
from tests.support.servers.group_members import is_leader, wait_for_group
from thirdvote.control_client import ControlClient
from thirdvote.types import Vote

pytestmark = [pytest.mark.slow, needs_etcd]


# No group was recorded for the first release.
OLDEST, *INTERMEDIATE, LATEST = RELEASES[1:]

# Each case waits about 40 s for its vote on the real clock.
CASES = [
    *release_cases(RELEASES[1:], "same"),
    *release_cases((OLDEST, LATEST), "new"),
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


@pytest.mark.parametrize(("release", "member"), CASES)
def test_group_from_earlier_release_keeps_its_state(recording, etcd, tmp_path, member):
    """Node 1 held the vote in the recording, and keeps it."""
    data = tmp_path / "a" / "data"
    if member == "new":
        # A new member has only the group's key, and gets everything else from etcd.
        data.mkdir(parents=True)
        (recording / "data" / "group.key").rename(data / "group.key")
    else:
        data.parent.mkdir()
        (recording / "data").rename(data)
    options = ("--tls", "on", "--late-answers", "off", "--ledger", etcd.url(GROUP))

    with arbitrator_process(tmp_path / "a", *options) as arbitrator:
        wait_for_group(lambda: is_leader(arbitrator))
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
