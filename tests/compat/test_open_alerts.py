"""Tests that a dead link, an obstacle and their alerts survive updates and restores."""

import json
import shutil
import sqlite3
from contextlib import closing

import pytest

from tests.compat.archives import export_source, unpack
from tests.compat.make_data import (
    GUEST_ALERT,
    GUEST_RESULT,
    LINK_ALERT,
    NOTIFY_URL,
    PASSPHRASE,
    SAVED_URL,
    report_faults,
    request,
    thirdvote,
)
from tests.compat.releases import COMPAT_DIR, LAST_RELEASE, RELEASES_SINCE_0_12, release_cases
from tests.support.fakes.node_pair import connect_fake_pairs
from tests.support.samples.clusters import build_checked_cluster, build_reporting_cluster
from tests.support.servers import notification_service
from tests.support.servers.arbitrator_process import arbitrator_process
from tests.support.servers.notification_service import Inbox
from tests.support.waiting import poll_until
from thirdvote.core.settings import Settings
from thirdvote.dashboard.notify.alerting.rules import OBSTACLE_DELAY_S
from thirdvote.dashboard.notify.delivery import deliver
from thirdvote.dashboard.notify.queue.outbox import Outbox
from thirdvote.dashboard.notify.targets.parsing import load_targets

pytestmark = pytest.mark.slow

CLUSTER = GUEST_ALERT.cluster
REPAIRED_RESULT = "vm:100=ok ct:101=ok"
# Both nodes report link 1.
DOWN = [(1, 1), (2, 1)]

UNREPORTED = build_reporting_cluster(name=CLUSTER, reporters=())
UNCHANGED = build_checked_cluster(GUEST_RESULT, name=CLUSTER, down=DOWN)
GUEST_REPAIRED = build_checked_cluster(REPAIRED_RESULT, name=CLUSTER, down=DOWN)
LINK_REPAIRED = build_checked_cluster(GUEST_RESULT, name=CLUSTER)

# An alert that was lost would be notified again within this time.
LONGEST_DELAY_S = OBSTACLE_DELAY_S + 300


@pytest.fixture(params=release_cases(RELEASES_SINCE_0_12))
def release(request):
    return request.param


@pytest.fixture
def recorded(release, tmp_path):
    """The release's data directory."""
    unpack((COMPAT_DIR / release / "data.tar.gz").read_bytes(), tmp_path / "recorded")
    return tmp_path / "recorded" / "data"


@pytest.fixture(params=["update", "restore"])
def data(request, release, recorded, tmp_path):
    """A copy of the release's data directory, or a directory with its restored backup."""
    data = tmp_path / "data"
    if request.param == "update":
        return shutil.copytree(recorded, data)
    (tmp_path / "passphrase").write_text(PASSPHRASE)
    options = ("--passphrase-file", tmp_path / "passphrase", "--data", data)
    thirdvote("restore", COMPAT_DIR / release / "sealed.bin", *options)
    return data


def deliver_queue(data):
    """Send all queued messages, and return them by the target's URL."""
    outbox = Outbox(data)
    with closing(sqlite3.connect(outbox.path)) as database, database:
        # The retry must be due, whatever this machine's clock says.
        database.execute("UPDATE targets SET next_try = 0")
    targets = load_targets(Settings(str(data), notify=NOTIFY_URL))
    received = {target.url: [] for target in targets}
    list(deliver(outbox, targets, "", lambda url, message: received[url].append(message)))
    assert outbox.next_attempt_at() is None
    return received


def is_emergency(item):
    return item["is_urgent"] and not (item["is_better"] or item["is_well"])


def is_outdated(item, later_items):
    """Return whether the delivery drops an item, because an emergency on its topic follows."""
    topics = {later["topic"] for later in later_items if is_emergency(later)}
    return not is_emergency(item) and item["topic"] in topics


def test_each_target_gets_the_queued_messages(recorded):
    """This holds only for an update. A restore empties the queue."""
    with closing(sqlite3.connect(Outbox(recorded).path)) as database:
        rows = database.execute("SELECT items FROM messages ORDER BY id").fetchall()
    queued = [item for (items,) in rows for item in json.loads(items)]
    expected = [item for index, item in enumerate(queued) if not is_outdated(item, queued[index:])]
    assert {GUEST_ALERT.topic, LINK_ALERT.topic} <= {item["topic"] for item in expected}

    received = deliver_queue(recorded)

    assert received.keys() == {NOTIFY_URL, SAVED_URL}
    for messages in received.values():
        assert len(messages) == len(expected)
        for item in expected:
            (message,) = (message for message in messages if message.title.endswith(item["title"]))
            assert [line for line in item["lines"] if line not in message.body] == []


@pytest.fixture
def inbox(data, tmp_path, monkeypatch):
    """An inbox with the recorded alerts, an empty queue, and the clock of the recording."""
    monkeypatch.setattr(notification_service, "STEP_S", 60)
    deliver_queue(data)
    inbox = Inbox(tmp_path / "inbox")
    inbox.directory.mkdir()
    # The inbox supports only one target, so the saved one stays behind.
    outbox = Outbox(data)
    shutil.copy(outbox.path, inbox.directory)
    inbox.now = max(state.notified_at for state in outbox.load().values())
    return inbox


async def collect_titles(inbox, cluster):
    """Keep the cluster in this state for longer than any delay, and return the news about it."""
    await inbox.run_with(cluster, seconds=LONGEST_DELAY_S)
    items = (item for message in inbox.queued_messages for item in message.items)
    return [item.title for item in items if item.cluster == CLUSTER]


@pytest.mark.parametrize(
    ("repaired", "recovery"),
    [
        (GUEST_REPAIRED, "annex: the check no longer finds an obstacle for VM 100"),
        (LINK_REPAIRED, "annex: link 1 is back"),
    ],
    ids=["guest", "link"],
)
async def test_open_alert_is_not_repeated_and_gets_its_recovery(inbox, repaired, recovery):
    await inbox.start(notify=NOTIFY_URL)

    assert await collect_titles(inbox, UNREPORTED) == []
    assert await collect_titles(inbox, UNCHANGED) == []
    assert await collect_titles(inbox, repaired) == [recovery]


def list_fault_events(arbitrator):
    events = (event["event"] for event in request(arbitrator, "history", CLUSTER)["events"])
    return [event for event in events if event.startswith(("link-", "guest-"))]


def run_arbitrator(data):
    # The recorded events would otherwise expire 90 days after their release.
    return arbitrator_process(data.parent, "--tls", "on", "--history-days", "3650")


async def assert_faults_intact(data):
    """Check that the link is dead before any report, and that reporting both faults is no news."""
    with run_arbitrator(data) as arbitrator:
        async with connect_fake_pairs(arbitrator, CLUSTER):
            dead_links = arbitrator.clusters()[CLUSTER]["dead_links"]
            report_faults(arbitrator)
    assert [(dead["link"], dead["nodes"]) for dead in dead_links] == [(1, [1, 2])]
    assert not arbitrator.has_logged("link-")
    assert not arbitrator.has_logged("guest-")


async def test_recorded_faults_last_until_they_are_repaired(data):
    await assert_faults_intact(data)

    with run_arbitrator(data) as arbitrator:
        async with connect_fake_pairs(arbitrator, CLUSTER):
            report_faults(arbitrator, guests=REPAIRED_RESULT)
        poll_until(lambda: "guest-cleared" in list_fault_events(arbitrator), "the guest is cleared")
        events = list_fault_events(arbitrator)
    assert sorted(events) == ["guest-cleared", "guest-obstacle", "link-down"]


async def test_recorded_faults_survive_a_rollback(recorded, tmp_path, monkeypatch):
    with run_arbitrator(recorded) as arbitrator:
        # This change makes the arbitrator rewrite the file that has the faults.
        request(arbitrator, "name-nodes", CLUSTER, names=[{"node": 1, "name": "pve1"}])

    monkeypatch.setenv("PYTHONPATH", str(export_source(LAST_RELEASE, tmp_path / "last")))
    await assert_faults_intact(recorded)
