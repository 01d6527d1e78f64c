"""Request a monitoring service's URL once a minute, for as long as the arbitrator is ready.

An arbitrator cannot report that its own host is down. A service such as Healthchecks or Uptime Kuma
can, because it notices when the requests stop.

Each request is made by a short-lived process (`heartbeat_request.py`). That keeps an HTTP client
out of the dashboard's memory, and lets us kill a request that hangs.
"""

from __future__ import annotations

import asyncio
import time

from thirdvote.common.children import child_process
from thirdvote.core.settings import SAVED_HEARTBEAT_FILE, Settings
from thirdvote.core.settings.options import parse_heartbeat_url
from thirdvote.dashboard.access.saved_urls import read_saved
from thirdvote.dashboard.context import DashboardContext, HeartbeatResult
from thirdvote.errors import UserError
from thirdvote.explain.findings import FindingKind

INTERVAL_S = 60.0

# How often to check whether the arbitrator has become ready, or a URL has been saved.
POLL_INTERVAL_S = 5.0

# The time limit for the requesting process. It is below `INTERVAL_S`, so requests never overlap.
PROCESS_TIMEOUT_S = 45.0

# A brief internet outage is not worth a warning, and the monitoring service reports it anyway.
FAILURES_BEFORE_WARNING = 3

FAILURE_EFFECT_TEXT = "the heartbeat cannot be sent"
FAILURE_HINT = "check the monitoring service, and the heartbeat URL under Settings in the dashboard"


async def run(context: DashboardContext) -> None:
    """Request the URL from the settings and the one from the Settings page, until cancelled."""
    while True:
        urls = {context.settings.heartbeat_url}
        errors = []
        try:
            urls.add(load_saved_url(context.settings))
        except UserError as error:
            errors.append(str(error))
        urls.discard("")

        for unused_url in context.heartbeat_results.keys() - urls:
            del context.heartbeat_results[unused_url]
        errors += [
            result.error
            for result in context.heartbeat_results.values()
            if result.consecutive_failures >= FAILURES_BEFORE_WARNING
        ]
        context.report.set_invalid_setting(
            FindingKind.SETTING_WRONG, FAILURE_EFFECT_TEXT, "; ".join(errors), FAILURE_HINT
        )

        if urls and context.live_state.not_ready_reason is None:
            requests = [send(context, url) for url in urls if not _was_just_tested(context, url)]
            # Sleep during the requests, so that a slow server does not stretch the interval.
            await asyncio.gather(asyncio.sleep(INTERVAL_S), *requests)
        else:
            await asyncio.sleep(POLL_INTERVAL_S)


def _was_just_tested(context: DashboardContext, url: str) -> bool:
    """Return whether the Settings page has requested `url` since about the last poll."""
    result = context.heartbeat_results.get(url)
    return result is not None and 0 <= time.time() - result.requested_at < 2 * POLL_INTERVAL_S


async def send(context: DashboardContext, url: str) -> str:
    """Request `url` and record the result. Return an error message, or "" on success."""
    try:
        error: str = await child_process.call_in_subprocess_async(
            "thirdvote.dashboard.heartbeat_request:request", url, timeout_s=PROCESS_TIMEOUT_S
        )
    except UserError as process_error:
        error = str(process_error)
    previous = context.heartbeat_results.get(url)
    earlier_failures = 0 if previous is None else previous.consecutive_failures
    failures = earlier_failures + 1 if error else 0
    context.heartbeat_results[url] = HeartbeatResult(time.time(), error, failures)
    return error


def load_saved_url(settings: Settings) -> str:
    """Return the heartbeat URL from the Settings page, or "" if there is none.

    Unlike a target, the URL is not remembered: if its disk fails, the silence alerts the owner.

    Raises:
        UserError: If its file is unreadable or invalid.
    """
    text = read_saved(settings, SAVED_HEARTBEAT_FILE).strip()
    try:
        return parse_heartbeat_url(text) if text else ""
    except ValueError as error:
        raise UserError(f"{SAVED_HEARTBEAT_FILE} does not contain {error}", FAILURE_HINT) from None
