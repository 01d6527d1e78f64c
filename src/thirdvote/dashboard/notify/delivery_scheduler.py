"""Start the sending processes for messages that are due, and report how the delivery went.

Read-only visitors see the status and the events. So the reports name a target, but never quote its
error: a server's reply can contain recipients, hosts and topics.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from thirdvote.api.shapes import Notified
from thirdvote.common.storage.hangs import HangError
from thirdvote.common.system.log import WarnOnce
from thirdvote.dashboard.context import DashboardContext
from thirdvote.dashboard.notify.alerting.alerts import DELIVERY_KEY
from thirdvote.dashboard.notify.alerting.messages import MessageItem
from thirdvote.dashboard.notify.delivery_starter import send_due_messages
from thirdvote.dashboard.notify.queue.failures import Cause, Failure
from thirdvote.dashboard.notify.queue.outbox import DeliveryResult, Outbox
from thirdvote.dashboard.notify.targets.parsing import Target, load_targets
from thirdvote.errors import UserError
from thirdvote.explain.findings import FindingKind

DELIVERY_FAILED_TEXT = "notifications cannot be delivered"
# Unlike the stored results, a test also shows the cause while the disk is full.
DELIVERY_FAILED_HINT = "to see why, open Settings in the dashboard, or run `thirdvote notify test`"

DROPPED_TEXT = "notifications were dropped"
DROPPED_HINT = (
    "to see why, open Settings in the dashboard, or run `thirdvote notify status`. The history "
    "shows what you have missed, and a successful test message clears this warning"
)


class DeliveryScheduler:
    """The dashboard's side of sending. The other side is the process in `delivery.py`.

    `clock` returns the Unix time.
    """

    def __init__(
        self, context: DashboardContext, clock: Callable[[], float], warnings: WarnOnce
    ) -> None:
        self._context = context
        self._clock = clock
        self._warnings = warnings
        # The items that have bypassed an outbox since it last worked, with their times.
        self._bypassing: dict[Path, dict[MessageItem, float]] = {}

    def on_bypassed(self, outbox: Outbox, items: Sequence[MessageItem], now: float) -> None:
        """Keep an outbox from ending on older news about the items that went to the other."""
        newer = {item: now for item in items if item.topic}
        self._bypassing[outbox.path] = self._bypassing.get(outbox.path, {}) | newer

    async def _record_bypass(self, outbox: Outbox) -> None:
        if newer := self._bypassing.get(outbox.path):
            targets = await asyncio.to_thread(load_targets, self._context.settings)
            await outbox.disk.run(outbox.record_bypass, newer, targets)
            # More items may have come in the meantime.
            if self._bypassing[outbox.path] is newer:
                del self._bypassing[outbox.path]

    async def dispatch(self, outboxes: Sequence[Outbox]) -> bool:
        """Send the due messages, update the arbitrator's status, and return whether a retry waits.

        A `UserError` is logged.
        """
        is_waiting = False
        for outbox in outboxes:
            try:
                # A sending process that hangs is left to finish, under the outbox's lock.
                is_waiting |= await outbox.disk.wait(self._send_from(outbox))
            except HangError:
                continue  # The hang is reported elsewhere, and the fallback must not wait for it.
            except UserError as error:
                self._warnings.warn(f"messages cannot be sent: {error.with_hint}")
        # An error here was already logged when the messages were sent.
        with suppress(UserError):
            await self._report_failures(outboxes)
        return is_waiting

    async def _send_from(self, outbox: Outbox) -> bool:
        """Start sending processes until no message is due, and return whether any is due later."""
        settings = self._context.settings
        await self._record_bypass(outbox)
        while (due_at := await outbox.disk.run(outbox.next_attempt_at)) is not None:
            if due_at > self._clock():
                return True
            try:
                self._log_results(await send_due_messages(settings, outbox))
            except UserError as error:
                self._warnings.warn(f"messages cannot be sent: {error.with_hint}")
                # One message may have crashed the process. Separate processes show which one.
                targets = await asyncio.to_thread(load_targets, settings)
                for target in await asyncio.to_thread(outbox.list_queues, targets):
                    await self._send_separately(outbox, target)
                break
        return False

    async def _send_separately(self, outbox: Outbox, target: Target) -> None:
        """Send one target's due messages, and count a crash of the process as a failed attempt."""
        while await asyncio.to_thread(outbox.get_due_messages, target, self._clock()):
            try:
                self._log_results(await send_due_messages(self._context.settings, outbox, target))
            except UserError:
                # The process stores each result before its next attempt, so it was sending the
                # first message that is left.
                if due := await asyncio.to_thread(outbox.get_due_messages, target, self._clock()):
                    crash = Failure(Cause.UNKNOWN, "the sending process failed (see the log)")
                    result = await asyncio.to_thread(
                        outbox.record_attempt, target, due[0], crash, self._clock()
                    )
                    if result is not None:
                        self._log_results([result])

    async def _report_failures(self, outboxes: Sequence[Outbox]) -> None:
        """Show failed deliveries and dropped messages in the arbitrator's status."""
        targets = await asyncio.to_thread(load_targets, self._context.settings)
        deliveries = [
            await outbox.disk.run(outbox.get_state, target)
            for outbox in outboxes
            for target in targets
        ]
        report = self._context.report
        # A target whose last message was given up does not work again.
        failing = [
            delivery
            for delivery in deliveries
            if delivery.problem and (delivery.waiting or (delivery.failures and delivery.dropped))
        ]
        report.set_invalid_setting(
            FindingKind.SETTING_WRONG,
            DELIVERY_FAILED_TEXT,
            _name_all(failing),
            DELIVERY_FAILED_HINT,
            DELIVERY_KEY,
        )
        with_drops = [delivery for delivery in deliveries if delivery.dropped]
        report.set_invalid_setting(
            FindingKind.NOTIFICATIONS_DROPPED, DROPPED_TEXT, _name_all(with_drops), DROPPED_HINT
        )

    def _log_results(self, results: Sequence[DeliveryResult]) -> None:
        for result in results:
            if result.was_shortened:
                self._context.report.warning(
                    f"{result.target} rejected a message, and got a shorter one"
                )
            elif result.error is None:
                self._context.report.info(f"{result.target} was notified")


def _name_all(deliveries: Sequence[Notified]) -> str:
    """Return a clause that names each target once, or "" if there is none."""
    names = dict.fromkeys(delivery.name for delivery in deliveries)
    return f"this affects {' and '.join(names)}" if names else ""
