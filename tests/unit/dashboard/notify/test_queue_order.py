"""Tests for the order, the pauses and the drops of a `Queue`, without an outbox.

A message is written as one letter for each item, which is the item's cluster and topic. A capital
letter is an emergency. Messages are numbered from 1, and each is a second newer than the last.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.support.deliveries import build_item
from thirdvote.dashboard.notify.queue.delivery_rule import (
    OVERTAKEN_TEXT,
    Arrival,
    Drop,
    Message,
    Outage,
    Queue,
)
from thirdvote.dashboard.notify.queue.failures import Cause, Failure

RESULTS = {
    ".": None,
    "e": Failure(Cause.UNKNOWN, "error"),
    "d": Failure(Cause.NO_CONNECTION, "down"),
    "h": Failure(Cause.NO_RESPONSE, "hang"),
    "t": Failure(Cause.TEXT_REFUSED, "text"),
    "r": Failure(Cause.REQUEST_REFUSED, "request"),
    "m": Failure(Cause.MAY_HAVE_ARRIVED, "maybe"),
    "p": Failure(Cause.RECIPIENT_REFUSED, "partly", missed_recipients=frozenset({"jo"})),
    "l": Failure(Cause.UNKNOWN, "limit", retry_after_s=500.0),
    "L": Failure(Cause.UNKNOWN, "limit", retry_after_s=86_400.0),
}


def build_queue(messages):
    numbered = enumerate(messages.split(), start=1)
    return Queue([Message(id_, id_, tuple(map(build_item, word))) for id_, word in numbered])


def play(queue, results):
    """Answer each offer with the next of `RESULTS`, and return the offers and the pauses.

    In "1* 60s 2>", the headline of message 1 is offered, and a minute later message 2, whose
    attempt is not reported, because another one follows.
    """
    log = []
    now = 1_000.0
    for result in results.replace(" ", ""):
        message = queue.list_offers()[0]
        log.append(f"{message.id}{'*' * message.is_shortened}")
        log[-1] += ">" * queue.on_attempt(message.id, RESULTS[result], now)
        if queue.outage.retry_at > now:
            log.append(f"{queue.outage.retry_at - now:.0f}s")
            now = queue.outage.retry_at
    return " ".join(log)


def list_ids(messages):
    return [message.id for message in messages]


def drop(reason, topics=""):
    return Drop(reason, frozenset(topics))


def unconfirmed(topics):
    return Drop("maybe", unconfirmed_topics=frozenset(topics))


OUTDATED = drop(OVERTAKEN_TEXT)

# The messages, the results, the expected log, and the drops. Each queue is empty in the end.
STORIES = {
    "pause doubles up to 15 minutes": (
        "a b", "dddddd..", "1 60s 1 120s 1 240s 1 480s 1 900s 1 900s 1 2", []
    ),
    "success resets the pause": ("a b", "dd.d.", "1 60s 1 120s 1 2 60s 2", []),
    "service demands at most an hour": ("a", "lLd.", "1 500s 1 3600s 1 240s 1", []),
    "demand also delays a substitute": ("a b", "eel..", "1 60s 1 120s 1> 500s 2 1", []),
    "refused headline restores the text": ("a", "ttt.", "1> 1* 60s 1> 1*", []),
    "possible arrival is not repeated": ("a b", "m.", "1 2", [unconfirmed("a")]),
    "possible arrival is replaced": ("ab a", "m.", "1 2", [unconfirmed("b")]),
    "unconfirmed proof misses nothing": (
        "a b",
        "eee. e eeeeeeee m e",
        "1 60s 1 120s 1> 2 1 60s 1 120s 1 240s 1 480s 1 900s 1 900s 1 900s 1 900s 1> 2 1",
        [unconfirmed(""), drop("error", "a")],
    ),
    "missed recipient is no drop": ("a b", "p.", "1 2", []),
    "held message yields": ("a b", "r.", "1 60s 2", [drop("request", "a")]),
    "held message is replaced": ("ab a", "r.", "1 60s 2", [drop("request", "b")]),
    "hold after a later arrival drops": (
        "a b", "eee.r", "1 60s 1 120s 1> 2 1 60s", [drop("request", "a")]
    ),
    "other topic is not repeated": ("a b", "eee..", "1 60s 1 120s 1> 2 1", []),
    "newest word comes last": ("a a b", "eee.e...", "1 60s 1 120s 1> 2 1> 3 1 2", []),
    "each later message gets one try": (
        "a b c", "eee e e ...", "1 60s 1 120s 1> 2> 3 900s 1 2 3", []
    ),
    "substitute has failed least": (
        "a b c", "eee e d e ...", "1 60s 1 120s 1> 2> 3 900s 1> 3 1 2", []
    ),
    "outage tries no substitute": ("a b", "eee d d ..", "1 60s 1 120s 1> 2 480s 1 900s 1 2", []),
    "overtaken message has eight tries": (
        "a b",
        "eee. e eeeeeeee . e",
        "1 60s 1 120s 1> 2 1 60s 1 120s 1 240s 1 480s 1 900s 1 900s 1 900s 1 900s 1> 2 1",
        [drop("error", "a")],
    ),
    "hang is followed by the newest word": (
        "a a",
        "eee. e eeeeeeee . h .",
        "1 60s 1 120s 1> 2 1 60s 1 120s 1 240s 1 480s 1 900s 1 900s 1 900s 1 900s 1> 2 1 2",
        [drop("hang")],
    ),
    "outage drops no hopeless message": (
        "a b",
        "eee. e eeeeeeee . d .",
        "1 60s 1 120s 1> 2 1 60s 1 120s 1 240s 1 480s 1 900s 1 900s 1 900s 1 900s 1> 2 1 60s 1",
        [],
    ),
    "emergency waits for three": ("a b c D e", ".....", "1 2 3 4 5", []),
    "emergencies skip four": ("a B c d e F g", ".......", "2 6 1 3 4 5 7", []),
    "emergency drops outdated news": ("a a ab c A", "...", "5 3 4", [OUTDATED] * 3),
    "emergency drops no emergency": ("A A", "eee...", "1 60s 1 120s 1> 2 1 2", []),
    "arrived news is no drop": ("b a A", "eee.e..", "1 60s 1 120s 1> 2 1> 3 1", []),
}  # fmt: skip


@pytest.mark.parametrize(("messages", "results", "log", "drops"), STORIES.values(), ids=STORIES)
def test_messages_are_offered_by_the_rule(messages, results, log, drops):
    queue = build_queue(messages)
    assert play(queue, results) == log
    assert queue.drops == drops
    assert not queue.messages


@pytest.mark.parametrize(("cluster", "ending"), [("a", [2]), ("b", [])])
@pytest.mark.parametrize("index", [0, 1])
def test_item_without_a_topic_covers_its_cluster(index, cluster, ending):
    queue = build_queue("a a")
    queue.messages[index].items = (replace(build_item(cluster), topic=""),)
    play(queue, "eee..")
    assert list_ids(queue.messages) == ending


def test_item_without_a_topic_is_never_outdated_or_missed():
    queue = build_queue("a A")
    for message in queue.messages:
        message.items = (replace(message.items[0], topic=""),)
    play(queue, "r.")
    assert queue.drops == [drop("request")]


@pytest.mark.parametrize(("unsent", "expected_id"), [("", 3), ("d", 4)])
def test_hopeless_message_is_followed_by_the_newest(unsent, expected_id):
    queue = build_queue(f"a b c {unsent}")
    queue.messages[0].is_overtaken = True
    queue.messages[0].failures = 8
    for message in queue.messages[1:3]:
        message.arrival = Arrival.EARLY
    play(queue, "de")
    assert queue.list_offers()[0].id == expected_id


def test_repeat_has_as_many_tries_as_a_new_message():
    queue = build_queue("a a b")
    last = queue.messages.pop()
    play(queue, "eee..")
    queue.messages.append(last)
    assert play(queue, "eee") == "2 60s 2 120s 2>"


def test_arrival_leaves_the_later_messages_unsent():
    queue = build_queue("a a")
    play(queue, ".")
    assert not queue.messages[0].may_have_arrived


def test_later_hold_is_not_dropped_by_an_earlier_arrival():
    queue = build_queue("a b")
    play(queue, "eee r .")
    assert list_ids(queue.messages) == [2]
    assert not queue.list_offers()


@pytest.mark.parametrize(("results", "retry_at"), [("d", 0.0), ("l", 1_500.0)])
def test_new_message_ends_only_our_own_pause(results, retry_at):
    queue = build_queue("a b")
    play(queue, results)
    queue.on_queued()
    assert queue.outage.retry_at == retry_at


@pytest.mark.parametrize(
    ("first", "dropped_id", "topics"),
    [("a b c", 3, ""), ("a b a c", 1, ""), ("A A c", 3, ""), ("ab a c", 3, ""), ("A b d", 2, "b")],
    ids=["last words", "replaced", "emergencies", "partly replaced", "nothing replaced"],
)
def test_full_queue_drops_the_least_needed_message(first, dropped_id, topics):
    queue = build_queue(first + " C" * (200 - len(first.split())))
    queue.on_queued()
    assert not queue.drops

    queue.messages.append(Message(201, 201.0, (build_item("C"),)))
    queue.on_queued()
    assert set(range(1, 202)) - set(list_ids(queue.messages)) == {dropped_id}
    assert queue.drops == [drop("more than 200 messages were waiting", topics)]


def test_result_for_a_dropped_message_counts_for_the_target():
    queue = build_queue("a")
    assert not queue.on_attempt(9, RESULTS["e"], 100.0)
    assert queue.outage == Outage(1, "error", retry_at=160.0, failed_at=100.0)

    assert not queue.on_attempt(9, None, 200.0)
    assert queue == replace(build_queue("a"), sent_at=200.0)


def test_pause_of_a_hanging_target_grows_after_90_minutes():
    queue = build_queue("a")
    pauses = play(queue, "h" * 15).split()[1::2]
    assert pauses[4:] == [*["900s"] * 6, "1800s", *["3600s"] * 4]
    assert play(queue, "d").endswith(" 900s")


@pytest.mark.parametrize(("step_s", "duration_s"), [(-9e4, 0.0), (70.0, 70.0), (9e4, 180.0)])
def test_clock_step_hardly_prolongs_a_hang(step_s, duration_s):
    outage = Outage()
    for now in (1e6, 1e6 + step_s):
        outage.add_failure(RESULTS["h"], now)
    assert outage.duration_s == duration_s


def test_slow_target_is_offered_only_the_newest_messages():
    queue = build_queue("a b c d")
    queue.messages[2].time = queue.messages[3].time
    queue.outage = Outage(failures=20, duration_s=9_000.0, is_hanging=True)
    assert play(queue, "h" * 8).split() == ["3", "3600s", "4", "3600s"] * 4
    assert len(queue.list_offers()) == 1
    assert play(queue, "....") == "3 1 2 4"


@pytest.mark.parametrize(
    ("messages", "letter", "queued_at", "is_repeated", "remaining"),
    [
        ("a b", "a", 1.5, True, [1, 2]),
        ("a b", "a", 1.0, False, [1, 2]),
        ("a b", "c", 9.0, False, [1, 2]),
        ("a a", "a", 1.5, False, [1, 2]),
        ("a b a", "A", 2.5, False, [2, 3]),
        ("ab", "A", 9.0, False, [1]),
        ("a A", "A", 9.0, True, [2]),
    ],
)
def test_bypassing_item_is_repeated_after_older_news(
    messages, letter, queued_at, is_repeated, remaining
):
    queue = build_queue(messages)
    item = build_item(letter)
    assert queue.on_bypassed({item: queued_at}) == [item] * is_repeated
    assert list_ids(queue.messages) == remaining


def test_bypassing_emergency_finishes_an_early_message():
    queue = build_queue("a b")
    play(queue, "eee.")
    queue.on_bypassed({build_item("A"): 9.0})
    assert not queue.messages
