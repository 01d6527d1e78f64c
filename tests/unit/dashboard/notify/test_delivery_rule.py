"""Tests that a rejected message does not block later ones, and that an outage loses nothing.

The `reject` hook of a fake server returns the error with which to reject a message, or None.
"""

from __future__ import annotations

import asyncio
import re
import sqlite3
import threading
import time
from contextlib import closing
from dataclasses import replace
from datetime import date, datetime
from itertools import chain, cycle
from random import Random
from zoneinfo import ZoneInfo

import pytest
from starlette.testclient import TestClient

from tests.support.fakes.notification_servers import FakeSmtpServer, FakeWebhookServer
from tests.support.loop_clock import wait_until
from tests.support.samples.clusters import build_cluster
from tests.support.samples.notifications import (
    HEALTHY_ITEM,
    LONG_PROBLEM_ITEM,
    MAX_ACCEPTED_LENGTH,
)
from tests.support.samples.problems import STATUS_BY_FINDING
from tests.support.servers.dashboard import STATUS, create_dashboard, log_in
from tests.support.servers.notification_service import (
    enqueue,
    received_titles,
    run_notification_service,
)
from thirdvote.dashboard.notify import delivery
from thirdvote.dashboard.notify.alerting.alerts import find_arbitrator_alerts
from thirdvote.dashboard.notify.alerting.messages import TITLE_PREFIX, MessageItem, render
from thirdvote.dashboard.notify.alerting.short_form import (
    MAX_TITLE_LENGTH,
    SHORTENED_TEXT,
    render_headline,
)
from thirdvote.dashboard.notify.queue import delivery_rule
from thirdvote.dashboard.notify.queue.delivery_rule import (
    MAX_FAILURES,
    MAX_FAILURES_WHEN_OVERTAKEN,
    Message,
    Queue,
)
from thirdvote.dashboard.notify.queue.failures import Cause, Failure
from thirdvote.dashboard.notify.queue.outbox import DROP_REPORT_S, Outbox
from thirdvote.dashboard.notify.targets.parsing import parse_targets
from thirdvote.dashboard.notify.transport import apprise_client
from thirdvote.dashboard.owner_time import record_login_zone
from thirdvote.dashboard.web.app import make_app
from thirdvote.explain.findings import FindingKind
from thirdvote.explain.health.arbitrator_health import find_problems

DASHBOARD_URL = "https://nas.example.org"
FULL_BODY = render([LONG_PROBLEM_ITEM], "").body
HEALTHY_BODY = render([HEALTHY_ITEM], "").body
HEADLINE = "buro: no quorum"
ROUTINE = MessageItem(cluster="shop", is_urgent=False, is_well=False, title="shop: n2 is offline")


@pytest.fixture
def outbox(tmp_path, apprise_log, lasting_outboxes):
    return Outbox(tmp_path)


def deliver(outbox, targets, send=apprise_client.send):
    """Deliver messages until none is left that can be sent at once."""
    while outbox.next_attempt_at() == 0.0:
        list(delivery.deliver(outbox, targets, "", send))


def retry(outbox, targets, send=apprise_client.send, times=1):
    """End all pauses, and deliver again."""
    for _ in range(times):
        with closing(sqlite3.connect(outbox.path)) as database, database:
            database.execute("UPDATE targets SET next_try = 0")
        deliver(outbox, targets, send)


def drop_report(outbox, targets):
    """Return the report about the first target's dropped messages, or None."""
    return outbox.get_state(targets[0]).dropped


def bodies(webhook):
    return [message["message"] for message in webhook.messages]


@pytest.mark.parametrize("status", [400, 403, 413, 422])
def test_long_message_is_shortened_for_one_target(outbox, status):
    with FakeWebhookServer() as strict, FakeWebhookServer() as lenient:
        strict.reject = lambda title, body: status if len(body) > MAX_ACCEPTED_LENGTH else None
        targets = enqueue(
            outbox, f"{strict.url()} {lenient.url()}", LONG_PROBLEM_ITEM, HEALTHY_ITEM
        )
        deliver(outbox, targets)

    assert received_titles(strict) == [HEADLINE, HEALTHY_ITEM.title]
    assert received_titles(lenient) == [LONG_PROBLEM_ITEM.title, HEALTHY_ITEM.title]
    assert strict.messages[0]["message"] == f"{HEADLINE}\n{SHORTENED_TEXT}"
    assert lenient.messages[0]["message"] == FULL_BODY
    assert drop_report(outbox, targets) is None


@pytest.mark.parametrize(
    ("title", "is_accepted"),
    [
        ("büro: no quorum", str.isascii),
        ("office: " + "no quorum, " * 30, lambda title: len(title) <= 100),
    ],
    ids=["characters", "length"],
)
def test_rejected_title_keeps_the_news(outbox, title, is_accepted):
    with FakeWebhookServer() as webhook:
        webhook.reject = lambda title, body: None if is_accepted(title) else 400
        targets = enqueue(
            outbox, webhook.url(), replace(LONG_PROBLEM_ITEM, title=title), HEALTHY_ITEM
        )
        deliver(outbox, targets)
    first, _ = webhook.messages

    assert "no quorum" in first["title"]
    assert "no quorum" in first["message"]


@pytest.mark.parametrize(
    "reply",
    ["554 5.7.1 looks like spam", "550 5.1.0 spam", "550 a link is unreachable", "530 no relay"],
)
def test_spam_filter_gets_only_the_headline(outbox, reply):
    with FakeSmtpServer() as smtp:
        smtp.reject = lambda title, body: reply if "pve2" in body else None
        targets = enqueue(outbox, smtp.url(), LONG_PROBLEM_ITEM, HEALTHY_ITEM)
        deliver(outbox, targets)

    subjects = [mail["subject"] for mail in smtp.messages]
    assert subjects == ["[thirdvote] buro: no quorum", "[thirdvote] office is healthy again"]


def test_message_that_cannot_be_encoded_is_sent_as_ascii(outbox):
    sent = []
    targets = enqueue(outbox, "json://127.0.0.1:1", replace(LONG_PROBLEM_ITEM, title="b\udcfcro"))
    deliver(outbox, targets, lambda url, message: sent.append(message.title.encode()))
    assert sent == [b"[thirdvote] b?ro"]


@pytest.mark.parametrize("status", [400, 429, 500, 503])
def test_target_that_is_down_gets_everything_in_order(outbox, status):
    items = [replace(LONG_PROBLEM_ITEM, title=f"problem {number}") for number in range(4)]
    with FakeWebhookServer() as webhook:
        webhook.reject = lambda title, body: status
        for item in items:
            targets = enqueue(outbox, webhook.url(), item)
            retry(outbox, targets, times=2)
        webhook.reject = lambda title, body: None
        targets = enqueue(outbox, webhook.url(), HEALTHY_ITEM)
        deliver(outbox, targets)

    assert received_titles(webhook) == [item.title for item in (*items, HEALTHY_ITEM)]
    assert not any(SHORTENED_TEXT in message["message"] for message in webhook.messages)


@pytest.mark.parametrize("status", [401, 404, 429, 500, 503])
def test_error_is_followed_by_a_pause_and_the_same_text(outbox, status):
    statuses = iter([status] * (MAX_FAILURES - 1))
    with FakeWebhookServer() as webhook:
        webhook.reject = lambda title, body: next(statuses, None)
        targets = enqueue(outbox, webhook.url(), LONG_PROBLEM_ITEM, HEALTHY_ITEM)
        deliver(outbox, targets)
        assert not webhook.messages
        retry(outbox, targets, times=MAX_FAILURES)

    assert bodies(webhook) == [FULL_BODY, HEALTHY_BODY]
    assert drop_report(outbox, targets) is None


def test_accepted_headline_finishes_the_message(outbox):
    statuses = iter([413])
    with FakeWebhookServer() as webhook:
        webhook.reject = lambda title, body: next(statuses, None)
        retry(outbox, enqueue(outbox, webhook.url(), LONG_PROBLEM_ITEM), times=2)
    assert received_titles(webhook) == [HEADLINE]


@pytest.mark.parametrize(("asked_s", "pause_s"), [(1_800, 1_800), (86_400, 3_600)])
def test_new_message_does_not_end_a_demanded_pause(outbox, asked_s, pause_s):
    targets = enqueue(outbox, "json://127.0.0.1:1", LONG_PROBLEM_ITEM)
    deliver(outbox, targets, lambda url, message: Failure(Cause.UNAVAILABLE, "429", asked_s))
    enqueue(outbox, "json://127.0.0.1:1", ROUTINE)
    assert outbox.next_attempt_at() - time.time() == pytest.approx(pause_s, abs=30)


@pytest.mark.parametrize("is_tested", [False, True])
def test_request_that_must_not_be_repeated_is_held(outbox, is_tested):
    sent = []
    targets = enqueue(outbox, "json://127.0.0.1:1", LONG_PROBLEM_ITEM)
    deliver(outbox, targets, lambda url, message: Failure(Cause.REQUEST_REFUSED, "400"))
    assert outbox.next_attempt_at() is None
    assert outbox.get_state(targets[0]).waiting == 1

    if is_tested:
        outbox.record_test(targets[0], None, time.time())
    enqueue(outbox, "json://127.0.0.1:1", ROUTINE)
    deliver(outbox, targets, lambda url, message: sent.append(message.body))

    assert (FULL_BODY in sent) is is_tested
    assert bool(drop_report(outbox, targets)) is not is_tested
    assert outbox.get_state(targets[0]).waiting == 0


def test_relay_with_a_failed_service_gets_each_message_once(outbox):
    sent = []
    targets = enqueue(outbox, "json://127.0.0.1:1", LONG_PROBLEM_ITEM, ROUTINE)
    failure = Failure(Cause.RELAY_FAILED, "error=424")
    deliver(outbox, targets, lambda url, message: sent.append(message.title) or failure)

    assert sent == [TITLE_PREFIX + item.title for item in (LONG_PROBLEM_ITEM, ROUTINE)]
    assert "424" in drop_report(outbox, targets)


def test_refused_recipient_does_not_hide_a_spam_filter(outbox):
    with FakeSmtpServer() as smtp:
        smtp.unknown_recipients = {"a@example.org", "z@example.org"}
        smtp.reject = lambda title, body: "554 spam" if "pve2" in body else None
        url = smtp.url().replace("to=", "to=a@example.org,z@example.org,")
        deliver(outbox, enqueue(outbox, url, LONG_PROBLEM_ITEM, ROUTINE))

    assert smtp.messages[-1]["subject"] == TITLE_PREFIX + ROUTINE.title


@pytest.mark.parametrize("status", [400, 401, 404, 500, 503])
@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.sample("1-400", "1-503", "2-401")
def test_message_that_fails_after_a_later_one_is_dropped(outbox, status, count):
    recovery = replace(HEALTHY_ITEM, cluster=LONG_PROBLEM_ITEM.cluster)
    with FakeWebhookServer() as webhook:
        webhook.reject = lambda title, body: status if "quorum" in title else None
        targets = enqueue(outbox, webhook.url(), *[LONG_PROBLEM_ITEM] * count)
        retry(outbox, targets, times=2 * MAX_FAILURES)
        assert drop_report(outbox, targets) is None

        deliver(outbox, enqueue(outbox, webhook.url(), recovery))
        assert received_titles(webhook) == [recovery.title]
        assert drop_report(outbox, targets) is None

        retry(outbox, targets, times=count * (MAX_FAILURES_WHEN_OVERTAKEN + 1))

    assert set(received_titles(webhook)) == {recovery.title}
    assert outbox.next_attempt_at() is None
    assert re.match(f"{count} messages? dropped.*{status}", drop_report(outbox, targets))


@pytest.mark.parametrize("cause", [Cause.NO_RESPONSE, Cause.WEB_PAGE, Cause.UNKNOWN])
def test_alert_outlasts_an_outage_on_both_sides_of_its_recovery(outbox, cause):
    """The target works only for the one moment in which it is offered the recovery."""
    sent = []
    recovery = replace(HEALTHY_ITEM, cluster=ROUTINE.cluster)
    targets = enqueue(outbox, "json://127.0.0.1:1", ROUTINE, recovery)

    def accept_recovery_once(url, message):
        if sent or recovery.title not in message.title:
            return Failure(cause, "an outage")
        return sent.append(message.title)

    retry(outbox, targets, accept_recovery_once, times=3 * MAX_FAILURES_WHEN_OVERTAKEN)
    retry(outbox, targets, lambda url, message: sent.append(message.title))

    assert sent == [TITLE_PREFIX + item.title for item in (recovery, ROUTINE, recovery)]
    assert drop_report(outbox, targets) is None


def test_target_that_fails_at_random_rarely_loses_a_message():
    rng = Random(0)
    drop_count = 0
    for _ in range(1_000):
        queue = Queue([Message(number, 0.0, (ROUTINE,)) for number in (1, 2)])
        while offers := queue.list_offers():
            queue.on_attempt(offers[0].id, rng.choice((None, Failure(Cause.UNKNOWN))), now=0.0)
        drop_count += len(queue.drops)
    assert drop_count <= 1


def offer_until_empty(queue, respond):
    """Return the IDs of all messages that are offered. `respond` gets each message."""
    offered = []
    while offers := queue.list_offers():
        offered.append(offers[0].id)
        queue.on_attempt(offers[0].id, respond(offers[0]), queue.outage.retry_at)
    return offered


def test_backlog_does_not_use_up_the_attempts_of_an_alert():
    """A proxy with one dead backend fails every second request."""
    queue = Queue([Message(number, 0.0, (ROUTINE,)) for number in range(20)])
    error = Failure(Cause.UNKNOWN)
    results = chain([error] * MAX_FAILURES, cycle([None, error]))

    offer_until_empty(queue, lambda message: next(results))

    assert not queue.drops


@pytest.mark.parametrize(
    ("cause", "ending"), [(Cause.UNKNOWN, [3, 1]), (Cause.NO_RESPONSE, [3, 1, 2, 3])]
)
def test_only_the_newest_message_proves_that_a_target_works(cause, ending):
    """A message that hangs may have been taken, so the later ones follow it once more."""
    queue = Queue([Message(number, 0.0, (ROUTINE,)) for number in (1, 2, 3)])

    offered = offer_until_empty(queue, lambda message: Failure(cause) if message.id == 1 else None)

    assert offered[-len(ending) :] == ending
    assert offered[: -len(ending)].count(2) == 1


def test_first_hang_after_a_long_outage_is_no_sign_of_slowness():
    queue = Queue([Message(1, 0.0, (ROUTINE,))])
    for cause in (*[Cause.NO_CONNECTION] * 20, Cause.NO_RESPONSE):
        now = queue.outage.retry_at
        queue.on_attempt(1, Failure(cause), now)
    assert queue.outage.retry_at == now + delivery_rule.MAX_RETRY_S


def test_slow_target_gets_all_messages_that_were_written_together():
    queue = Queue([Message(1, 0.0, (ROUTINE,))])
    hang = Failure(Cause.NO_RESPONSE)
    while not queue.outage.is_probably_slow:
        queue.on_attempt(1, hang, queue.outage.retry_at)
    queue.messages += [Message(2, 1.0, (LONG_PROBLEM_ITEM,)), Message(3, 1.0, (ROUTINE,))]

    for expected_id in (2, 3, 2):
        assert [message.id for message in queue.list_offers()] == [expected_id]
        queue.on_attempt(expected_id, hang, queue.outage.retry_at)


def test_slow_target_gets_every_message_but_few_repeats():
    queue = Queue([Message(number, float(number), (ROUTINE,)) for number in range(5)])
    offered = []
    now = 0.0
    while now < 86_400.0:
        offered.append(queue.list_offers()[0].id)
        queue.on_attempt(offered[-1], Failure(Cause.NO_RESPONSE), now)
        now = max(now + 25.0, queue.outage.retry_at)

    assert offered[:7] == [0, 0, 0, 1, 2, 3, 4]
    assert offered[-20:] == [4] * 20
    assert len(offered) < 50
    assert not queue.drops


@pytest.mark.parametrize("service", ["ntfy", "mail"])
def test_repeats_have_the_same_id(outbox, service):
    def send_and_hang(url, message):
        assert apprise_client.send(url, message) is None
        return Failure(Cause.NO_RESPONSE, "timed out")

    with FakeWebhookServer() if service == "ntfy" else FakeSmtpServer() as server:
        ntfy_url = f"ntfy://127.0.0.1:{server.port}/alerts?mode=private"
        targets = enqueue(outbox, ntfy_url if service == "ntfy" else server.url(), ROUTINE, ROUTINE)
        retry(outbox, targets, send_and_hang, times=MAX_FAILURES)

    if service == "ntfy":
        *repeats, other = (headers["X-Sequence-ID"] for headers in server.request_headers)
    else:
        *repeats, other = (mail["mail"]["Message-ID"] for mail in server.messages)
    assert repeats == [repeats[0]] * MAX_FAILURES
    assert other != repeats[0]


@pytest.mark.parametrize(
    "recipients",
    [
        "to=late@example.org,admin@example.org",
        "to=admin@example.org,late@example.org",
        "to=admin@example.org&cc=late@example.org",
        "to=late@example.org&bcc=admin@example.org",
    ],
)
def test_each_mail_recipient_gets_own_retries(outbox, recipients):
    def get_titles(address):
        mails = [mail for mail in smtp.messages if address in mail["recipients"]]
        return [mail["subject"].removeprefix(TITLE_PREFIX) for mail in mails]

    with FakeSmtpServer() as smtp:
        smtp.unknown_recipients = {"late@example.org"}
        url = smtp.url().replace("to=admin@example.org", recipients)
        targets = enqueue(outbox, url, ROUTINE, HEALTHY_ITEM)
        retry(outbox, targets, times=2)
        assert get_titles("admin@example.org") == [ROUTINE.title, HEALTHY_ITEM.title]
        state = outbox.get_state(targets[0])
        assert state.waiting == 2
        assert "no such user" in state.problem

        smtp.unknown_recipients = set()
        deliver(outbox, enqueue(outbox, url, LONG_PROBLEM_ITEM))

    titles = [item.title for item in (ROUTINE, HEALTHY_ITEM, LONG_PROBLEM_ITEM)]
    assert get_titles("admin@example.org") == get_titles("late@example.org") == titles
    state = outbox.get_state(targets[0])
    assert (state.waiting, state.problem, state.dropped) == (0, None, None)


@pytest.mark.parametrize("field", ["to", "cc", "bcc"])
def test_each_mail_recipient_has_a_stable_id_of_its_own(outbox, field):
    def send_and_hang(url, message):
        apprise_client.send(url, message)
        return Failure(Cause.NO_RESPONSE, "timed out")

    others = "first@example.org,second@example.org"
    recipients = "to=admin@example.org" + ("," if field == "to" else f"&{field}=") + others
    with FakeSmtpServer() as smtp:
        targets = enqueue(outbox, smtp.url().replace("to=admin@example.org", recipients), ROUTINE)
        deliver(outbox, targets, send_and_hang)
        # An ID must not depend on who else gets the mail.
        smtp.unknown_recipients = {"admin@example.org"}
        retry(outbox, targets)

    copies = [
        (address, mail["mail"]["Message-ID"])
        for mail in smtp.messages
        for address in mail["recipients"]
    ]
    assert len(copies) == 5
    assert len(set(copies)) == len({message_id for _, message_id in copies}) == 3
    assert not any(address.partition("@")[0] in message_id for address, message_id in copies)


def test_test_mails_share_no_id(outbox):
    with FakeSmtpServer() as smtp:
        targets = parse_targets(f"{smtp.url()}&cc=other@example.org", "notify")
        for _ in range(2):
            list(delivery.send_test_to_all(outbox, targets, "", apprise_client.send))
    assert len({mail["mail"]["Message-ID"] for mail in smtp.messages}) == 4


def test_wrong_mail_login_gets_one_attempt(outbox):
    offers = []
    targets = enqueue(outbox, "json://127.0.0.1:1", LONG_PROBLEM_ITEM, ROUTINE)
    error = Failure(Cause.LOGIN_REFUSED, "535 5.7.8 no")
    deliver(outbox, targets, lambda url, message: offers.append(url) or error)
    assert len(offers) == 1


@pytest.mark.parametrize("status", [401, 429])
def test_wrong_login_or_rate_limit_gets_one_attempt(outbox, status):
    offers = []

    def reject(title, body):
        offers.append(title)
        return status

    with FakeWebhookServer() as webhook:
        webhook.reject = reject
        targets = enqueue(outbox, webhook.url(), LONG_PROBLEM_ITEM)
        deliver(outbox, targets)
    assert offers == [TITLE_PREFIX + LONG_PROBLEM_ITEM.title]


def test_message_that_hangs_does_not_block(outbox, monkeypatch):
    finished = threading.Event()
    sent = []

    def send(url, message):
        if len(message.body) > MAX_ACCEPTED_LENGTH:
            finished.wait()
        else:
            sent.append(message.title)

    targets = enqueue(outbox, "json://127.0.0.1:1", LONG_PROBLEM_ITEM, HEALTHY_ITEM)
    # Only an attempt that hangs gets the short timeout, which any other could exceed.
    monkeypatch.setattr(delivery_rule, "MIN_RETRY_S", 0.0)
    while due := outbox.get_due_messages(targets[0], time.time()):
        will_hang = due[0].items == (LONG_PROBLEM_ITEM,)
        timeout_s = 0.05 if will_hang else delivery.SERVICE_TIMEOUT_S
        monkeypatch.setattr(delivery, "BATCH_TIMEOUT_S", timeout_s)
        list(delivery.deliver(outbox, targets, "", send))
    finished.set()
    assert set(sent) == {TITLE_PREFIX + HEALTHY_ITEM.title}


CRASHING_SENDER = """
import os, requests
original = requests.Session.send
def send(self, request, **options):
    if "fragile" in request.url and len(request.body) > 1024:
        os._exit(1)
    return original(self, request, **options)
requests.Session.send = send
"""


@pytest.mark.slow
async def test_message_that_crashes_the_process_does_not_block(outbox, tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(CRASHING_SENDER)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    monkeypatch.setattr(delivery_rule, "MIN_RETRY_S", 0.0)
    with FakeWebhookServer() as fragile, FakeWebhookServer() as other:
        urls = f"{fragile.url('fragile')} {other.url()}"
        enqueue(outbox, urls, LONG_PROBLEM_ITEM, HEALTHY_ITEM)
        async with run_notification_service(
            create_dashboard(tmp_path, build_cluster(), notify=urls)
        ):
            await asyncio.to_thread(fragile.wait, 1)
            await wait_until(lambda: outbox.next_attempt_at() is None)

    assert set(received_titles(fragile)) == {HEALTHY_ITEM.title}
    # A crash can interrupt the delivery to the other target, which then gets a message twice.
    assert bodies(other)[-2:] == [FULL_BODY, HEALTHY_BODY]


async def test_dropped_message_is_reported_until_test_is_sent(outbox, tmp_path, in_process_sender):
    with FakeWebhookServer() as webhook:
        webhook.reject = lambda title, body: 422 if "quorum" in title else None
        targets = enqueue(outbox, webhook.url(), LONG_PROBLEM_ITEM, HEALTHY_ITEM)
        retry(outbox, targets, times=MAX_FAILURES + MAX_FAILURES_WHEN_OVERTAKEN)
        dashboard = create_dashboard(tmp_path, build_cluster(), notify=webhook.url())
        async with run_notification_service(dashboard):
            await wait_until(lambda: any("effect" in line for line in dashboard.events))
        assert set(received_titles(webhook)) == {HEALTHY_ITEM.title}

        (report,) = (line for line in dashboard.events if "effect" in line)
        assert report["effect"] == "notifications were dropped"
        assert targets[0].name in report["text"]
        assert "422" not in str(dashboard.events)
        browser = TestClient(make_app(dashboard.context))
        log_in(browser, dashboard)
        assert re.search("1 message dropped.*422", browser.get("/settings").text)

        list(delivery.send_test_to_all(outbox, targets, "", apprise_client.send))

    assert drop_report(outbox, targets) is None


@pytest.mark.parametrize(("age_s", "is_reported"), [(0, True), (DROP_REPORT_S + 1, False)])
def test_queue_overflow_report_expires(outbox, monkeypatch, age_s, is_reported):
    monkeypatch.setattr(delivery_rule, "MAX_QUEUED_MESSAGES", 1)
    targets = parse_targets("json://127.0.0.1:1", "notify")
    for _ in range(3):
        outbox.save({}, time.time() - age_s, (LONG_PROBLEM_ITEM,), targets)

    assert ("2 messages dropped" in str(drop_report(outbox, targets))) is is_reported


def test_drop_is_dated_in_the_zone_of_the_login(outbox, tmp_path, monkeypatch):
    monkeypatch.setenv("TZ", "")
    record_login_zone(tmp_path, "Asia/Kathmandu")
    monkeypatch.setattr(delivery_rule, "MAX_QUEUED_MESSAGES", 1)
    targets = parse_targets("json://127.0.0.1:1", "notify")
    now = time.time()
    for _ in range(2):
        outbox.save({}, now, (LONG_PROBLEM_ITEM,), targets)

    expected = datetime.fromtimestamp(now, ZoneInfo("Asia/Kathmandu"))
    assert f"last at {expected:%H:%M}" in drop_report(outbox, targets)


def test_dropped_message_causes_no_notification():
    problems = find_problems(STATUS_BY_FINDING[FindingKind.NOTIFICATIONS_DROPPED])
    assert find_arbitrator_alerts(STATUS, problems, date(2026, 2, 20)) == {}


@pytest.mark.parametrize("count", [1, 3, 30])
def test_headline_fits_an_sms(count):
    headline = render_headline([replace(LONG_PROBLEM_ITEM, title="long " * 100)] * count)

    assert headline.title.startswith("[thirdvote] long")
    assert len(headline.title) <= MAX_TITLE_LENGTH
    assert len(headline.body) <= 150


def test_headline_has_the_whole_warning_about_guests():
    title = f"office: do not start {' or '.join(['a-long-node-name'] * 9)} yet"
    assert title in render_headline([replace(ROUTINE, title=title, has_warning=True)]).body


def test_spam_filter_that_rejects_links_gets_the_news(outbox):
    with FakeSmtpServer() as smtp:
        smtp.reject = lambda title, body: "554 5.7.1 looks like spam" if "://" in body else None
        targets = enqueue(outbox, smtp.url(), HEALTHY_ITEM)
        list(delivery.deliver(outbox, targets, DASHBOARD_URL, apprise_client.send))

    assert [mail["subject"] for mail in smtp.messages] == ["[thirdvote] office is healthy again"]
