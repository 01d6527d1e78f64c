"""Load the state of the notification targets, which several pages show."""

from __future__ import annotations

import asyncio

from thirdvote.api.shapes import Notified
from thirdvote.dashboard.context import (
    DashboardContext,
    await_or_default,
)
from thirdvote.dashboard.notify.queue.outbox import load_delivery_states


async def load_notification_targets(context: DashboardContext) -> tuple[Notified, ...]:
    """Return the state of each notification target, or () if the settings are unreadable."""
    return await await_or_default(asyncio.to_thread(load_delivery_states, context.settings), ())
