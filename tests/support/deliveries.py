"""Record attempts in an outbox without sending anything."""

from thirdvote.dashboard.notify.queue.delivery_rule import Message
from thirdvote.dashboard.notify.queue.failures import Cause, Failure


def record_attempt(outbox, target, now, failure=None):
    """Record an attempt for the target's next message, even if its queue is empty."""
    message = next(iter(outbox.get_queue(target)), Message(id=0, time=now, items=()))
    outbox.record_attempt(target, message, failure, now)


def record_failure(outbox, target, text, now):
    record_attempt(outbox, target, now, Failure(Cause.NO_CONNECTION, text))
