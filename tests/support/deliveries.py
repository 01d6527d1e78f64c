"""Fill an outbox, and record attempts in it without sending anything."""

import resource
from contextlib import contextmanager

from thirdvote.dashboard.notify.alerting.messages import MessageItem
from thirdvote.dashboard.notify.queue.delivery_rule import Message
from thirdvote.dashboard.notify.queue.failures import Cause, Failure


def record_attempt(outbox, target, now, failure=None):
    """Record an attempt for the target's next message, even if its queue is empty."""
    message = next(iter(outbox.get_queue(target)), Message(id=0, time=now, items=()))
    outbox.record_attempt(target, message, failure, now)


def record_failure(outbox, target, text, now):
    record_attempt(outbox, target, now, Failure(Cause.NO_CONNECTION, text))


def build_item(letter):
    """Return an item whose cluster and topic are a letter. A capital letter is an emergency."""
    name = letter.lower()
    return MessageItem(
        cluster=name, is_urgent=letter.isupper(), is_well=False, title=letter, topic=name
    )


@contextmanager
def fill_disk():
    """Make every write of this process to a file fail."""
    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, hard_limit))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft_limit, hard_limit))
