"""Tests for the outbox, which holds messages until they are delivered.

Of the three `TARGETS`, the first gets every message, the second only urgent ones, and the third
only those about the cluster "branch". A fake `send` returns a `Failure`, or None for success.
"""

from __future__ import annotations

import sqlite3
import subprocess
import sys
import threading
from contextlib import closing
from dataclasses import replace
from datetime import UTC, date, datetime
from time import monotonic
from types import SimpleNamespace

import pytest

from tests.support.deliveries import record_attempt, record_failure
from tests.support.fakes.notification_servers import FakeSmtpServer
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.servers.dashboard import STATUS
from thirdvote.api.shapes import ProblemKind
from thirdvote.dashboard.notify import delivery
from thirdvote.dashboard.notify.alerting.alerts import (
    DELIVERY_KEY,
    Alert,
    NotificationKind,
    find_arbitrator_alerts,
)
from thirdvote.dashboard.notify.alerting.messages import (
    MessageItem,
    build_arbitrator_item,
    build_test_message,
)
from thirdvote.dashboard.notify.alerting.rules import AlertState
from thirdvote.dashboard.notify.delivery import deliver
from thirdvote.dashboard.notify.queue import delivery_rule
from thirdvote.dashboard.notify.queue.delivery_rule import (
    MAX_MESSAGES_BEFORE_EMERGENCY,
    MAX_RETRY_S,
    MIN_RETRY_S,
)
from thirdvote.dashboard.notify.queue.failures import Cause, Failure
from thirdvote.dashboard.notify.queue.outbox import DeliveryResult, Outbox
from thirdvote.dashboard.notify.targets.parsing import parse_targets
from thirdvote.dashboard.notify.transport import apprise_client
from thirdvote.dashboard.owner_time import load_time_formatter
from thirdvote.errors import UserError
from thirdvote.explain.findings import FindingKind
from thirdvote.explain.health.arbitrator_health import ArbitratorProblem

UNFILTERED, URGENT, BRANCH = parse_targets(
    "json://h/secret-one\nonly=urgent json://h/secret-two\nclusters=branch json://h/three", "x"
)
TARGETS = (UNFILTERED, URGENT, BRANCH)
REFUSED = Failure(Cause.UNKNOWN, "refused")
LOST = Alert(ProblemKind.LOST, "office", 2)


def make_item(cluster="office"):
    return MessageItem(
        cluster=cluster,
        is_urgent=False,
        is_well=False,
        title=f"{cluster}: node 2 is offline",
        lines=("since then",),
        topic=f"state {cluster}",
    )


EMERGENCY = replace(make_item(), is_urgent=True, title="office: no quorum")
RECOVERY = replace(EMERGENCY, is_well=True, title="office is healthy again")


def enqueue(outbox, *items, at, targets=TARGETS):
    """Queue one message, written at the time `at`."""
    outbox.save({}, at, items, targets)


def deliver_all(outbox, send, targets=TARGETS):
    """Deliver the due messages with a fake `send`, and return the results."""
    return list(deliver(outbox, targets, "", send))


@pytest.fixture
def outbox(tmp_path):
    return Outbox(tmp_path)


def test_alert_states_are_persisted(outbox, tmp_path):
    ledger_alert = Alert(NotificationKind.LEDGER)
    state = AlertState(since=5.0, occurrences=(1.0, 5.0), ended_at=9.0, notified_at=True)
    outbox.save(
        {LOST: state, ledger_alert: AlertState(since=1.0, occurrences=(1.0,))}, 10.0, (), ()
    )
    outbox.save({ledger_alert: None}, 10.0, (), ())  # None deletes the alert.

    assert Outbox(tmp_path).load() == {LOST: state}


def test_reading_keeps_the_lock_of_a_write_in_progress(outbox):
    enqueue(outbox, make_item(), at=10.0)
    script = (
        "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('BEGIN IMMEDIATE')"
    )

    # In the dashboard, one thread can store an alert while another reads the state of a target.
    with closing(sqlite3.connect(outbox.path)) as writer:
        writer.execute("BEGIN IMMEDIATE")
        assert outbox.get_state(UNFILTERED).waiting == 1
        command = [sys.executable, "-c", script, outbox.path]
        other_process = subprocess.run(command, capture_output=True, text=True, check=False)

    assert "database is locked" in other_process.stderr


def test_message_is_queued_only_for_matching_targets(outbox):
    assert outbox.next_attempt_at() is None

    enqueue(outbox, make_item(), at=10.0)
    assert outbox.next_attempt_at() == 0.0

    (message,) = outbox.get_due_messages(UNFILTERED, now=10.0)
    assert message.time == 10.0
    assert message.items == (make_item(),)
    assert (
        outbox.get_due_messages(URGENT, now=10.0) == outbox.get_due_messages(BRANCH, now=10.0) == ()
    )

    outbox.record_attempt(UNFILTERED, message, None, 11.0)
    assert outbox.next_attempt_at() is None
    assert outbox.get_state(UNFILTERED).waiting == 0
    assert outbox.get_state(UNFILTERED).sent_at == "1970-01-01T00:00:11+00:00"


def test_retry_delay_grows_after_failures(outbox):
    now = 100.0
    enqueue(outbox, make_item(), at=10.0)

    delays = []
    for _ in range(9):
        record_failure(outbox, UNFILTERED, "refused", now)
        delays.append(outbox.next_attempt_at() - now)

    assert delays[:3] == [MIN_RETRY_S, 2 * MIN_RETRY_S, 4 * MIN_RETRY_S]
    assert delays[-1] == MAX_RETRY_S
    assert outbox.get_due_messages(UNFILTERED, now) == ()
    assert len(outbox.get_due_messages(UNFILTERED, now + MAX_RETRY_S)) == 1
    state = outbox.get_state(UNFILTERED)
    assert state.failures == 9
    assert state.problem == "refused"


def test_clock_set_back_does_not_delay_retry(outbox):
    enqueue(outbox, make_item(), at=10.0)
    record_failure(outbox, UNFILTERED, "refused", datetime.now(UTC).timestamp() + 86_400.0)
    assert outbox.next_attempt_at() == 0.0


def test_new_message_triggers_immediate_retry(outbox):
    enqueue(outbox, make_item(), at=10.0)
    record_failure(outbox, UNFILTERED, "refused", now=100.0)
    assert outbox.get_due_messages(UNFILTERED, now=101.0) == ()

    enqueue(outbox, make_item("branch"), at=101.0)
    assert [message.time for message in outbox.get_due_messages(UNFILTERED, now=101.0)] == [
        10.0,
        101.0,
    ]


def test_queue_is_bounded_and_dropped_with_its_target(outbox, monkeypatch):
    monkeypatch.setattr(delivery_rule, "MAX_QUEUED_MESSAGES", 5)
    for number in range(5 + 3):
        enqueue(outbox, make_item(), at=float(number))
    assert outbox.get_due_messages(UNFILTERED, now=1e6)[0].time == 3.0

    outbox.keep_only([URGENT])
    assert outbox.next_attempt_at() is None


def test_full_queue_keeps_emergencies(outbox, monkeypatch):
    monkeypatch.setattr(delivery_rule, "MAX_QUEUED_MESSAGES", 3)
    for number, item in enumerate([EMERGENCY, RECOVERY, make_item(), make_item(), make_item()]):
        enqueue(outbox, item, at=float(number))
    assert [message.time for message in outbox.get_due_messages(UNFILTERED, 9.0)] == [0.0, 3.0, 4.0]


@pytest.mark.parametrize("missed", [frozenset(), frozenset({"a-recipient"})])
def test_failing_target_is_not_told_that_it_fails(outbox, missed):
    enqueue(outbox, make_item(), at=1.0)
    deliver_all(outbox, lambda url, message: REFUSED._replace(missed_recipients=missed))
    (working,) = parse_targets("json://h/working", "x")
    problem = ArbitratorProblem(FindingKind.SETTING_WRONG, "it fails", key=DELIVERY_KEY)
    ((alert, text),) = find_arbitrator_alerts(STATUS, [problem], date.min).items()
    report = build_arbitrator_item(alert, AlertState(1.0, (1.0,)), text, str)

    enqueue(outbox, report, EMERGENCY, at=2.0, targets=[UNFILTERED, working])

    def queued_items(target):
        return [item for message in outbox.get_due_messages(target, 2.0) for item in message.items]

    assert queued_items(UNFILTERED) == ([EMERGENCY] if missed else [make_item(), EMERGENCY])
    assert queued_items(working) == [EMERGENCY, report]

    recovery = replace(report, is_well=True)
    enqueue(outbox, recovery, at=2.0, targets=[UNFILTERED, working])
    assert recovery not in queued_items(UNFILTERED)
    assert recovery in queued_items(working)


def test_withdrawn_item_is_sent_to_nobody(outbox):
    enqueue(outbox, EMERGENCY, make_item("branch"), at=1.0)
    assert not outbox.withdraw("office", 2.0, TARGETS)
    assert outbox.withdraw("office", 1.0, TARGETS)

    (message,) = outbox.get_due_messages(UNFILTERED, now=1.0)
    assert message.items == (make_item("branch"),)
    assert outbox.get_state(URGENT).waiting == 0

    assert outbox.withdraw("branch", 1.0, TARGETS)
    assert outbox.next_attempt_at() is None


def test_item_that_one_target_has_is_not_withdrawn(outbox):
    enqueue(outbox, EMERGENCY, at=1.0)
    list(deliver(outbox, TARGETS, "", lambda url, message: None, only_key=URGENT.key))
    assert not outbox.withdraw("office", 1.0, TARGETS)
    assert outbox.get_state(UNFILTERED).waiting == 1


def test_item_is_not_withdrawn_while_it_is_sent(outbox):
    enqueue(outbox, make_item(), at=1.0)
    results = []
    deliver_all(outbox, lambda *_: results.append(outbox.withdraw("office", 1.0, TARGETS)))
    assert results == [False]


def test_warning_about_guests_is_not_withdrawn(outbox):
    enqueue(outbox, replace(EMERGENCY, has_warning=True), at=1.0)
    assert not outbox.withdraw("office", 1.0, TARGETS)


def deliver_items(outbox, *items):
    """Queue a message for each item, and return the titles in the order of their delivery."""
    sent = []
    for item in items:
        enqueue(outbox, item, at=1.0, targets=[UNFILTERED])
    deliver_all(outbox, lambda url, message: sent.append(message.title.partition("Delayed: ")[2]))
    return sent


def test_emergency_keeps_its_place_in_a_short_queue(outbox):
    items = [make_item(), RECOVERY, EMERGENCY]
    assert deliver_items(outbox, *items) == [item.title for item in items]


def test_emergency_skips_a_long_queue_and_stale_news(outbox):
    others = [make_item("branch")] * MAX_MESSAGES_BEFORE_EMERGENCY
    titles = deliver_items(outbox, *others, RECOVERY, EMERGENCY)

    assert titles == [item.title for item in (EMERGENCY, *others)]
    assert outbox.get_state(UNFILTERED).dropped


def test_emergency_drops_only_the_news_on_its_topic(outbox):
    link = replace(RECOVERY, title="office: link 1 is back", topic="link 1 office")
    others = [make_item("branch")] * MAX_MESSAGES_BEFORE_EMERGENCY

    titles = deliver_items(outbox, link, *others, EMERGENCY)

    assert titles == [item.title for item in (EMERGENCY, link, *others)]
    assert not outbox.get_state(UNFILTERED).dropped


def test_emergency_leaves_the_other_items_of_a_message(outbox):
    others = [make_item(cluster) for cluster in "abcd"]
    for items in ([*others, RECOVERY], others, others, others, [EMERGENCY]):
        enqueue(outbox, *items, at=1.0, targets=[UNFILTERED])

    record_attempt(outbox, UNFILTERED, now=2.0)

    assert [list(message.items) for message in outbox.get_queue(UNFILTERED)] == [others] * 4
    assert outbox.get_state(UNFILTERED).waiting == 4


def test_outdated_item_stays_out_of_a_recipients_own_queue(outbox):
    others = [make_item(cluster) for cluster in "abcd"]
    for items in ([*others, RECOVERY], others, others, others, [EMERGENCY]):
        enqueue(outbox, *items, at=1.0, targets=[UNFILTERED])
    record_attempt(outbox, UNFILTERED, now=2.0)

    record_attempt(outbox, UNFILTERED, 2.0, REFUSED._replace(missed_recipients=frozenset("x")))

    (message,) = outbox.get_queue(replace(UNFILTERED, recipient_id="x"))
    assert list(message.items) == others


def test_withdrawal_finishes_the_message_that_has_overtaken(outbox):
    enqueue(outbox, make_item(), at=1.0, targets=[UNFILTERED])
    enqueue(outbox, make_item("branch"), at=2.0, targets=[UNFILTERED])
    for failure in (*[REFUSED] * delivery_rule.MAX_FAILURES, None):
        record_attempt(outbox, UNFILTERED, 3.0, failure)

    assert outbox.withdraw("office", 1.0, [UNFILTERED])
    assert outbox.next_attempt_at() is None


def test_full_queue_keeps_the_last_word_on_a_topic(outbox, monkeypatch):
    monkeypatch.setattr(delivery_rule, "MAX_QUEUED_MESSAGES", 2)
    for number, item in enumerate([RECOVERY, make_item("branch"), make_item("branch")]):
        enqueue(outbox, item, at=float(number))
    assert [message.time for message in outbox.get_queue(UNFILTERED)] == [0.0, 2.0]


def test_emergency_is_not_reduced_to_a_line_of_a_list(outbox):
    enqueue(outbox, *map(make_item, "abcd"), EMERGENCY, at=1.0)
    first, second = outbox.get_due_messages(UNFILTERED, now=1.0)
    assert first.items == (EMERGENCY,)
    assert len(second.items) == 4


def test_failed_test_is_stored_and_postpones_nothing(outbox):
    enqueue(outbox, make_item(), at=1.0)
    list(delivery.send_test_to_all(outbox, [UNFILTERED], "", lambda url, message: REFUSED))

    assert outbox.get_state(UNFILTERED).problem == "refused"
    assert outbox.next_attempt_at() == 0.0


@pytest.mark.parametrize(
    ("clusters", "passes"), [([], True), (["office", "branch"], True), (["Branch"], False)]
)
def test_test_fails_if_the_filter_matches_no_cluster(outbox, clusters, passes):
    (result,) = delivery.send_test_to_all(outbox, [BRANCH], "", lambda url, message: None, clusters)
    assert (result.error is None) is passes


def test_file_contains_no_secret_and_is_private(outbox):
    enqueue(outbox, make_item(), at=10.0)
    assert b"secret" not in outbox.path.read_bytes()
    assert outbox.path.stat().st_mode & 0o777 == 0o600


def test_corrupt_file_is_replaced(outbox, tmp_path):
    with pytest.raises(UserError, match="cannot be used"):
        Outbox(tmp_path / "nowhere").load()
    outbox.path.write_bytes(b"no database " * 100)
    with pytest.raises(UserError, match="was damaged"):
        outbox.load()

    assert outbox.load() == {}
    assert (tmp_path / "notify.db.broken").exists()


def test_each_target_gets_its_items_oldest_first(outbox):
    sent: list[tuple[str, str]] = []

    def send(url, text):
        sent.append((url.rpartition("/")[2], text.title))

    enqueue(outbox, make_item("office"), at=1.0)
    enqueue(outbox, make_item("office"), make_item("branch"), at=2.0)
    assert {result.error for result in deliver(outbox, TARGETS, "", send)} == {None}
    assert [title for name, title in sent if name == "secret-one"] == [
        "[thirdvote] Delayed: office: node 2 is offline",
        "[thirdvote] Delayed: office: node 2 is offline",
        "[thirdvote] Delayed: branch: node 2 is offline",
    ]
    assert [title for name, title in sent if name == "three"] == [
        "[thirdvote] Delayed: branch: node 2 is offline"
    ]
    assert list(deliver(outbox, TARGETS, "", send)) == []


def test_late_message_is_marked_as_delayed(outbox):
    """Its content may be out of date."""
    sent = []
    enqueue(outbox, make_item(), at=1.0, targets=[UNFILTERED])
    enqueue(outbox, make_item(), at=datetime.now(UTC).timestamp(), targets=[UNFILTERED])

    deliver_all(outbox, lambda url, message: sent.append(message), targets=[UNFILTERED])

    late, timely = sent
    assert late.title == "[thirdvote] Delayed: office: node 2 is offline"
    written_at = load_time_formatter(outbox.path.parent, datetime.now(UTC).timestamp())(1.0)
    assert late.body == f"This message is from {written_at} and may be stale.\n\n{timely.body}"
    assert timely.title == "[thirdvote] office: node 2 is offline"
    assert timely.body.startswith("since then\n")


def test_commands_are_adapted_to_container(outbox, monkeypatch):
    monkeypatch.setenv("container", "oci")
    item = replace(make_item(), lines=("type on the arbitrator: `thirdvote release office`",))
    enqueue(outbox, item, at=1.0, targets=[UNFILTERED])
    sent = []

    deliver_all(outbox, lambda url, message: sent.append(message), targets=[UNFILTERED])

    (message,) = sent
    *_, last_line, footer = message.body.splitlines()
    assert footer == "Details: run `docker exec -it thirdvote thirdvote status` on the arbitrator"
    assert (
        last_line == "type on the arbitrator: `docker exec -it thirdvote thirdvote release office`"
    )


def test_slow_target_does_not_delay_others(outbox, monkeypatch):
    skipped_s = 0.0
    fake_time = SimpleNamespace(time=delivery.time.time, monotonic=lambda: monotonic() + skipped_s)
    monkeypatch.setattr(delivery, "time", fake_time)
    unblock = threading.Event()

    def send(url, message):
        if url.endswith("secret-one"):
            unblock.wait(WAIT_TIMEOUT_S)

    enqueue(outbox, make_item("branch"), at=1.0)
    results = []
    for result in deliver(outbox, TARGETS, "", send):
        results.append(result)
        # Once the fast target has its message, let the slow one run out of time.
        skipped_s = delivery.BATCH_TIMEOUT_S
    unblock.set()

    first_result, *later_results = results
    assert first_result == DeliveryResult("Webhook (x, line 3)")
    assert DeliveryResult("Webhook (x, line 1)", "no answer within 60 s") in later_results
    assert outbox.get_state(UNFILTERED).waiting == 1


def test_hanging_target_does_not_delay_a_new_message(outbox, monkeypatch):
    monkeypatch.setattr(delivery, "POLL_INTERVAL_S", 0.01)
    arrived = threading.Event()

    def send(url, message):
        if url == URGENT.url:
            arrived.set()
            return None
        enqueue(outbox, EMERGENCY, at=2.0, targets=[URGENT])
        return None if arrived.wait(WAIT_TIMEOUT_S) else REFUSED

    enqueue(outbox, make_item(), at=1.0)
    assert [result.error for result in deliver_all(outbox, send)] == [None, None]


def test_no_send_starts_that_could_exceed_batch_timeout(outbox, monkeypatch):
    # A batch has time for only one message per target.
    monkeypatch.setattr(delivery, "SERVICE_TIMEOUT_S", delivery.BATCH_TIMEOUT_S / 2 + 1)
    enqueue(outbox, make_item(), at=1.0)
    enqueue(outbox, make_item(), at=2.0)

    first_batch = deliver_all(outbox, send=lambda url, message: None)
    assert first_batch == [DeliveryResult("Webhook (x, line 1)")]
    assert outbox.get_state(UNFILTERED).waiting == 1
    assert outbox.next_attempt_at() == 0.0

    second_batch = deliver_all(outbox, send=lambda url, message: None)
    assert second_batch == [DeliveryResult("Webhook (x, line 1)")]


def test_other_messages_wait_after_a_failure(outbox):
    enqueue(outbox, make_item(), at=1.0)
    enqueue(outbox, make_item(), at=2.0)

    results = deliver_all(outbox, send=lambda url, message: REFUSED)

    assert results == [DeliveryResult("Webhook (x, line 1)", "refused")]
    assert outbox.get_state(UNFILTERED).waiting == 2


@pytest.mark.parametrize(
    ("query", "sender"),
    [
        ("", "thirdvote <me@home.example>"),
        ("&from=Our%20cluster", "Our cluster <me@home.example>"),
        ("&from=nas@home.example", "thirdvote <nas@home.example>"),
    ],
)
def test_email_login_is_default_sender(query, sender):
    with FakeSmtpServer() as smtp:
        url = f"mailto://me%40home.example@127.0.0.1:{smtp.port}?to=admin@home.example{query}"
        error = apprise_client.send(url, build_test_message(""))
        assert error is None

        (mail,) = smtp.wait(1)

    assert mail["from"] == sender
    assert mail["mail"].get_content_type() == "text/plain"


def test_messages_have_no_apprise_icon():
    (service,), _ = apprise_client._create_client("ntfy://127.0.0.1:1/topic?mode=private")
    assert service.image_url(apprise_client.apprise.NotifyType.INFO) is None
