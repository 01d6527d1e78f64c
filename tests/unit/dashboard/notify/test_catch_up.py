"""Tests that a target learns once of each lasting problem that it has missed."""

import io
import sqlite3
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from tests.support.deliveries import build_item, record_attempt, record_failure
from tests.support.samples.clusters import build_cluster, build_degraded_cluster
from tests.support.samples.notifications import HEALTHY_ITEM
from tests.support.servers.dashboard import NOW, create_dashboard
from thirdvote.backup import archive
from thirdvote.backup.restore import restore
from thirdvote.dashboard.notify.alerting.alerts import DELIVERY_ALERT
from thirdvote.dashboard.notify.queue.failures import Cause, Failure
from thirdvote.dashboard.notify.queue.outbox import Outbox
from thirdvote.dashboard.notify.service import NotificationService
from thirdvote.dashboard.notify.targets.parsing import parse_targets
from thirdvote.dashboard.state.live_state import Change

OLD, NEW = parse_targets("json://127.0.0.1:1/old json://127.0.0.1:1/new", "notify")
ALERT_TITLE = "office: node 2 is offline; node 1 keeps running"
UNCONFIRMED = Failure(Cause.MAY_HAVE_ARRIVED, "a redirect")


class Office:
    def __init__(self, directory):
        self.directory = directory
        self.now = 1_000_000.0

    async def run(self, *targets, build=build_degraded_cluster):
        """Run a new service with these targets for ten minutes."""
        urls = " ".join(target.url for target in targets)
        context = create_dashboard(self.directory, build(), notify=urls).context
        service = NotificationService(context, lambda: self.now)
        await service.restore()
        # The first check comes before any cluster is known.
        context.live_state.clusters.clear()
        await service.catch_up()
        context.live_state.set_clusters([build()], NOW)
        service.on_change(Change(("office",), status=True))
        for _ in range(2):
            self.now += 300
            await service.queue_due_messages()
            await service.catch_up()

    def receive(self, target, failure=None):
        outbox = Outbox(self.directory)
        messages = outbox.get_queue(target)
        for message in messages:
            outbox.record_attempt(target, message, failure, self.now)
        return [item.title for message in messages for item in message.items]


@pytest.fixture
async def office(tmp_path):
    """Return an office whose alert waits for the old target."""
    (tmp_path / "data").mkdir()
    office = Office(tmp_path / "data")
    await office.run(OLD)
    return office


async def test_new_target_learns_of_a_lasting_problem_once(office):
    for _ in range(2):
        await office.run(OLD, NEW)
    assert office.receive(OLD) == office.receive(NEW) == [ALERT_TITLE]


async def test_new_target_gets_no_alert_that_has_ended(office):
    await office.run(NEW, build=build_cluster)
    assert office.receive(NEW) == ["office is healthy again"]


async def test_dropped_alert_is_repeated_when_the_target_works(office):
    outbox = Outbox(office.directory)
    # The alert is held, and dropped when a later message arrives. Then the target fails.
    record_attempt(outbox, OLD, office.now, Failure(Cause.REQUEST_REFUSED, "400"))
    outbox.save({}, office.now, [HEALTHY_ITEM], [OLD])
    record_attempt(outbox, OLD, office.now)
    record_failure(outbox, OLD, "timed out", office.now)
    await office.run(OLD)
    assert outbox.get_queue(OLD) == []

    outbox.record_test(OLD, None, office.now)
    await office.run(OLD)
    assert office.receive(OLD) == [ALERT_TITLE]


@pytest.mark.parametrize("target", [OLD, NEW], ids=["old", "new"])
@pytest.mark.parametrize("proof", ["test", "message"])
@pytest.mark.parametrize("response", [None, UNCONFIRMED], ids=["confirmed", "unconfirmed"])
async def test_unconfirmed_alert_is_repeated_once(office, target, proof, response):
    outbox = Outbox(office.directory)
    await office.run(target)
    assert office.receive(target, UNCONFIRMED) == [ALERT_TITLE]
    outbox.record_test(target, UNCONFIRMED.text, office.now)
    await office.run(target)
    assert office.receive(target) == []

    for expected_titles in ([ALERT_TITLE], []):
        if proof == "test":
            outbox.record_test(target, None, office.now)
        else:
            outbox.save({}, office.now, [build_item("a")], [target])
            office.receive(target)
        await office.run(target)
        assert office.receive(target, response) == expected_titles


async def test_unconfirmed_alert_that_has_ended_is_not_repeated(office):
    office.receive(OLD, UNCONFIRMED)
    await office.run(OLD, build=build_cluster)
    assert office.receive(OLD, UNCONFIRMED) == ["office is healthy again"]
    Outbox(office.directory).record_test(OLD, None, office.now)
    await office.run(OLD, build=build_cluster)
    assert office.receive(OLD) == []


def test_unconfirmed_failure_report_is_followed_by_its_end(tmp_path):
    outbox = Outbox(tmp_path)
    report = replace(build_item("a"), topic=DELIVERY_ALERT.topic)
    outbox.save({}, 1.0, [report], [OLD])
    record_attempt(outbox, OLD, 2.0, UNCONFIRMED)
    outbox.record_test(OLD, None, 3.0)
    outbox.save({}, 4.0, [replace(report, is_well=True)], [OLD])
    assert outbox.get_state(OLD).waiting == 1


async def test_target_of_an_earlier_version_is_not_new(office):
    office.receive(OLD)
    with closing(sqlite3.connect(Outbox(office.directory).path)) as database:
        database.execute("DROP TABLE known")
    await office.run(OLD)
    assert office.receive(OLD) == []


@pytest.mark.parametrize(
    ("directory", "was_sent", "titles"),
    [("data", False, []), ("new", True, []), ("started", True, []), ("new", False, [ALERT_TITLE])],
)
async def test_restore_repeats_no_alert_known_to_be_sent(
    office, tmp_path, directory, was_sent, titles
):
    (office.directory / "history.db").touch()
    if was_sent:
        office.receive(OLD)
    backup = io.BytesIO()
    archive.write(backup, archive.collect_members(office.directory), None, datetime.now(UTC))
    office.receive(OLD)

    office.directory = tmp_path / directory
    office.directory.mkdir(exist_ok=True)
    if directory == "started":
        Outbox(office.directory).load()
    backup.seek(0)
    restore(backup, office.directory, str, force=True, now=datetime.now(UTC))
    await office.run(OLD)

    assert office.receive(OLD) == titles
