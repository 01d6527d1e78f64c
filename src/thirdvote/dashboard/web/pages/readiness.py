"""The checks for `explain/screens/readiness.py` that need the dashboard's data. They do no I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from thirdvote.api.shapes import ClusterView, Notified, Status
from thirdvote.common.system.formatting import format_iso
from thirdvote.core.model.durations import duration
from thirdvote.dashboard.context import HeartbeatResult
from thirdvote.dashboard.web.pages.history_view import ClusterHistory
from thirdvote.explain.screens.readiness import Check, Link, Mark, is_safe_to_disturb

TEST_LINK = Link("How to test", "/help/high-availability#test-failover")
HEARTBEAT_TEXT = "lets another service alert you if the arbitrator is down"


def check_notifications(targets: Sequence[Notified]) -> Check:
    """Check that every target works. Errors are left out, because they can name a recipient."""
    check = partial(Check, "Notifications")
    link = partial(Link, url="/settings#notifications", needs_login=True)
    if not targets:
        return check(Mark.WARNING, note="nobody is notified of a failure", link=link("Set up"))
    if any(target.problem or target.dropped for target in targets):
        return check(Mark.WARNING, note="a message was not delivered", link=link("Check"))
    if sent_at := max(target.sent_at or "" for target in targets):
        return check(Mark.MET, "Delivered", at=sent_at)
    return check(Mark.TO_DO, note="no delivery on record", link=link("Test"))


def check_heartbeat(results: Sequence[HeartbeatResult | None]) -> Check:
    """Check the last result of each heartbeat URL, which is None before the first request."""
    check = partial(Check, "Heartbeat")
    link = partial(Link, url="/settings#heartbeat", needs_login=True)
    if not results:
        return check(Mark.TO_DO, note=HEARTBEAT_TEXT, link=link("Set up"))
    known = [result for result in results if result is not None]
    if any(result.error for result in known):
        return check(Mark.WARNING, note="the request to your monitor failed", link=link("Check"))
    if len(known) < len(results):
        return check(Mark.UNKNOWN, "Not sent yet", note=HEARTBEAT_TEXT)
    sent_at = min(result.requested_at for result in known)
    return check(Mark.MET, "Sent", at=format_iso(sent_at), at_format="ago")


def check_last_failover(
    view: ClusterView, status: Status | None, history: ClusterHistory
) -> Iterator[Check]:
    """Report the last failover, or suggest a test. Neither affects the verdict."""
    check = partial(Check, "Last failover")
    if not history.is_readable:
        yield check(Mark.NOTE, "Unknown")
    elif failover := history.last_failover:
        length = failover.bound + duration(failover.seconds)
        yield check(Mark.MET, f"Took {length},", at=format_iso(failover.at))
    elif history.timeline.is_cut:
        yield check(Mark.NOTE, "Unknown", note="none among the newest events")
    elif is_safe_to_disturb(view.condition, status) and view.condition.may_fail == 1:
        yield check(Mark.NOTE, note="none on record. Consider a test", link=TEST_LINK)
