"""The real notification service in the test's event loop, with access to its outbox."""

import asyncio
import time
from contextlib import asynccontextmanager

from thirdvote.dashboard.notify import service
from thirdvote.dashboard.notify.messages import TITLE_PREFIX
from thirdvote.dashboard.notify.outbox import Outbox
from thirdvote.dashboard.notify.targets import parse_targets

# For tests that need notifications to be enabled, but never deliver one.
UNREACHABLE_URL = "json://127.0.0.1:1"


@asynccontextmanager
async def run_notification_service(dashboard):
    """Run a dashboard's notification service for the duration of the block."""
    task = asyncio.create_task(service.run(dashboard.context))
    try:
        yield
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


def stored_alerts(directory):
    """Return the alerts that the outbox in `directory` has saved."""
    return Outbox(directory).load()


def enqueue(outbox, urls, *items):
    """Queue each item as a message of its own, and return the parsed targets."""
    targets = parse_targets(urls, "notify")
    for item in items:
        outbox.save({}, time.time(), (item,), targets)
    return targets


def received_titles(webhook):
    """Return the titles that a fake webhook has received, without their common prefix."""
    return [message["title"].removeprefix(TITLE_PREFIX) for message in webhook.messages]
