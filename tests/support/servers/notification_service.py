"""The real notification service in the test's event loop, with access to its outbox."""

import asyncio
import time
from contextlib import asynccontextmanager

from tests.support.servers.dashboard import NOW, create_dashboard
from thirdvote.dashboard.notify import service
from thirdvote.dashboard.notify.alerting.messages import TITLE_PREFIX, render
from thirdvote.dashboard.notify.queue.outbox import Outbox
from thirdvote.dashboard.notify.targets.parsing import load_targets, parse_targets

# For tests that need notifications to be enabled, but never deliver one.
UNREACHABLE_URL = "json://127.0.0.1:1"

# How far the fake clock advances between two evaluations.
STEP_S = 5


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


class Inbox:
    """The real notification service with a fake clock."""

    def __init__(self, directory):
        self.directory = directory
        self.now = 1_000_000.0
        # The unrendered messages of the last `run_with`.
        self.queued_messages = []

    async def start(self, **settings):
        """Start the service, or restart it with the state that it has saved."""
        dashboard = create_dashboard(self.directory, **{"notify": "json://127.0.0.1"} | settings)
        self.context = dashboard.context
        self.context.live_state.clusters.clear()
        self.service = service.NotificationService(self.context, lambda: self.now)
        await self.service.restore()
        self.context.live_state.subscribe(self.service.on_change)

    async def run_with(self, *clusters, seconds, absent=()):
        """Keep the clusters in this state for `seconds`, and return the new messages, rendered."""
        self.context.live_state.set_clusters(clusters, NOW, absent)
        await self.service.queue_due_messages()
        for _ in range(int(seconds // STEP_S)):
            self.now += STEP_S
            await self.service.queue_due_messages()

        outbox = Outbox(self.context.data)
        (target,) = load_targets(self.context.settings)
        self.queued_messages = outbox.get_due_messages(target, self.now)
        for message in self.queued_messages:
            outbox.record_attempt(target, message, None, self.now)
        return [render(message.items, "") for message in self.queued_messages]
