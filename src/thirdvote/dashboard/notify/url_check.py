"""Report unusable notification URLs when they are configured, before a message is lost."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from thirdvote.common.system.tasks import wait_with_timeout
from thirdvote.dashboard.context import DashboardContext
from thirdvote.dashboard.notify.delivery_starter import run_delivery
from thirdvote.dashboard.notify.queue.outbox import Outbox
from thirdvote.dashboard.notify.targets.parsing import Target, collect_targets
from thirdvote.dashboard.state.live_state import Change
from thirdvote.errors import UserError
from thirdvote.explain.findings import FindingKind

FAILURE_IMPACT_TEXT = "not everybody gets notifications"

# How often the URLs are read. The process that loads apprise is started only if they have changed.
POLL_INTERVAL_S = 60.0


async def run(context: DashboardContext) -> None:
    """Keep any problems with the URLs in the arbitrator's status, until cancelled."""
    targets_changed = asyncio.Event()

    def on_change(change: Change) -> None:
        if change.targets:
            targets_changed.set()

    unsubscribe = context.live_state.subscribe(on_change)
    try:
        await _check_forever(context, targets_changed)
    finally:
        unsubscribe()


async def _check_forever(context: DashboardContext, targets_changed: asyncio.Event) -> None:
    checked_targets: tuple[Target, ...] | None = None
    url_errors: list[str] = []
    while True:
        targets_changed.clear()
        # An invalid line must not hide the other targets, or their problems.
        errors: list[UserError] = []
        targets = await asyncio.to_thread(collect_targets, context.settings, errors)
        if targets != checked_targets:
            url_errors = []
            checked_targets = None
            try:
                url_errors = await _check_urls(context, targets)
                checked_targets = targets
            except UserError as error:
                errors.append(error)
        text = "; ".join([*map(str, errors[:1]), *url_errors])
        hint = errors[0].hint if errors else "`thirdvote notify test` shows the details"
        context.report.set_invalid_setting(
            FindingKind.SETTING_WRONG, FAILURE_IMPACT_TEXT, text, hint or ""
        )
        await wait_with_timeout(targets_changed.wait(), POLL_INTERVAL_S)


async def _check_urls(context: DashboardContext, targets: tuple[Target, ...]) -> list[str]:
    """Return a line for each target whose URL is unusable."""
    # A failure here is harmless: only `thirdvote notify status` reads the names.
    with suppress(UserError):
        await asyncio.to_thread(Outbox(context.data).save_target_names, targets)
    if not targets:
        return []
    results = await run_delivery(context.settings, "check_urls", targets)
    return [f"{result.target}: {result.error}" for result in results if result.error]
