"""Start the sending process (`delivery.py`), and return its results."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace

from thirdvote.common.children import child_process
from thirdvote.core.settings import Settings
from thirdvote.core.settings.options import NOTIFICATIONS
from thirdvote.dashboard.notify.queue.outbox import BATCH_TIMEOUT_S, DeliveryResult, Outbox
from thirdvote.dashboard.notify.targets.parsing import (
    NO_TARGETS_HINT,
    NO_TARGETS_TEXT,
    Target,
    collect_targets,
    load_targets,
)
from thirdvote.errors import UserError

# The time limit for the sending process. It may first have to wait for one that a killed dashboard
# left behind, and a small computer needs half a minute to import apprise.
WORKER_TIMEOUT_S = 4 * BATCH_TIMEOUT_S + 60.0

# The name under which a test reports an invalid setting or line, which has no target.
INVALID_TARGET_NAME = "invalid setting"


async def send_test_messages(
    settings: Settings, clusters: Sequence[str] = ()
) -> tuple[DeliveryResult, ...]:
    """Send a test message to every target now, and return the results, sorted by target.

    Each invalid setting or line adds a failed result. `clusters` has the names of the known
    clusters, against which the targets' filters are checked.

    Raises:
        UserError: If there is no valid target, or the sending process fails.
    """
    errors = [
        UserError(f"{setting.effect}: {setting.text}", setting.hint)
        for setting in settings.wrong
        if setting.effect == NOTIFICATIONS.effect
    ]
    targets = await asyncio.to_thread(collect_targets, settings, errors)
    if not targets:
        raise errors[0] if errors else UserError(NO_TARGETS_TEXT, NO_TARGETS_HINT)
    results = await run_delivery(settings, "deliver_test", targets, clusters)
    invalid = [DeliveryResult(INVALID_TARGET_NAME, error.with_hint) for error in errors]
    return (*sorted(results, key=lambda result: result.target), *invalid)


async def send_due_messages(
    settings: Settings, outbox: Outbox, target: Target | None = None
) -> tuple[DeliveryResult, ...]:
    """Send the due messages in `outbox` from a new process: all of them, or those of `target`."""
    only_key = None if target is None else target.key
    targets = await asyncio.to_thread(load_targets, settings)
    return await run_delivery(settings, "deliver_due", targets, outbox.path.parent, only_key)


async def run_delivery(
    settings: Settings, function: str, *arguments: object
) -> tuple[DeliveryResult, ...]:
    """Run a function of `delivery.py` in a new process.

    Raises:
        UserError: If the function raises it, or the process fails.
    """
    # The function is passed by name, because importing it would load apprise into this process.
    entry_point = f"thirdvote.dashboard.notify.delivery:{function}"
    # That process handles responses from third-party services, so keep other secrets from it.
    safe_settings = replace(settings, enroll_password="", heartbeat_url="")
    results: tuple[DeliveryResult, ...] = await child_process.call_in_subprocess_async(
        entry_point, safe_settings, *arguments, timeout_s=WORKER_TIMEOUT_S
    )
    return results
