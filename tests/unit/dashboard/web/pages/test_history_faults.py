"""History reads dead links, exceeded limits and removed nodes from the events."""

from datetime import UTC, datetime

import pytest

from tests.support.samples.clusters import build_reporting_cluster
from thirdvote.api.shapes import DeadLink, OffLimit
from thirdvote.core.model.event_details import DisconnectKind, EventDetails, deserialize, serialize
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.dashboard.notify.alerting import recap
from thirdvote.dashboard.notify.alerting.alerts import Alert, LinkKind, find_alert_periods
from thirdvote.dashboard.state.store_file import StoredHistory
from thirdvote.dashboard.web.pages.history_view import ClusterHistory
from thirdvote.dashboard.web.pages.timeline import build_timeline
from thirdvote.dashboard.web.pages.window import parse_window
from thirdvote.explain.health.problems import build_view
from thirdvote.types import LogLevel

START_AT = 1_800_000_000
NOW = START_AT + 36_000
BOTH = (1, 2)


def event(at, kind, node=None, **fields):
    details = deserialize(serialize(EventDetails(**fields)))
    return LogEvent(LogLevel.INFO, kind, "", "office", node, details=details, at=START_AT + at)


def ring(at, node, members, configured=BOTH):
    return [
        event(at, EventKind.CHANGED, node, members=members, configured=configured),
        event(at, EventKind.QUORUM, node, quorate=True),
    ]


def connect(at, node):
    return [event(at, EventKind.JOINED, node), *ring(at, node, BOTH)]


def leave(kind):
    return [event(100, EventKind.LEFT, 2, disconnect_kind=kind), *ring(105, 1, (1,))]


def read(events, dead_now=(), **overrides):
    stored = StoredHistory([*connect(0, 1), *connect(0, 2), *events])
    now = datetime.fromtimestamp(NOW, UTC)
    view = build_view(build_reporting_cluster(**overrides), now.isoformat())
    timeline = build_timeline(stored, NOW, dead_now=dead_now)
    return ClusterHistory(view, timeline, parse_window({}, now), NOW)


DOWN = event(60, EventKind.LINK_DOWN, link=0, members=BOTH)
BACK = event(660, EventKind.LINK_BACK, link=0, members=BOTH, down_s=600)
STILL_DEAD = [DeadLink(link=0, nodes=BOTH, reported_at=DOWN.at)]
RESTART = [event(360, EventKind.STOPPED), event(360, EventKind.STARTED)]
RESTART += [*connect(361, 1), *connect(361, 2)]
RETURN = [*ring(7_300, 1, BOTH), *connect(7_300, 2)]
REMOVAL = ring(700, 1, (1,), configured=(1,))


@pytest.mark.parametrize(
    ("events", "dead_now", "length", "is_ongoing"),
    [
        ([DOWN, *RESTART, BACK], (), "10 min", False),
        ([BACK], (), "10 min", False),
        ([DOWN, BACK], STILL_DEAD, "10 min", False),
        ([DOWN, *RESTART], STILL_DEAD, "9 h 59 min", True),
        ([DOWN], None, "9 h 59 min", True),
        ([], STILL_DEAD, "9 h 59 min", True),
        ([DOWN, *RESTART], (), "at least 5 min", False),
    ],
    ids=["back", "expired", "old state", "lasting", "offline", "history was off", "rollback"],
)
def test_dead_link_is_one_incident(events, dead_now, length, is_ongoing):
    (row,) = read(events, dead_now).build_rows(9)
    assert row.title == "Link 0 between pve1 and pve2 went down"
    assert (row.length, row.is_ongoing) == (length, is_ongoing)


def test_dead_link_does_not_absorb_other_incidents():
    history = read([DOWN, *leave(DisconnectKind.SILENT), *RETURN], STILL_DEAD)
    assert [row.is_ongoing for row in history.build_rows(9)] == [False, True]


def test_new_leader_dates_a_dead_link():
    periods = find_alert_periods("office", read([DOWN, BACK]).incidents)
    assert periods == {Alert(LinkKind.DOWN, "office", 0): (DOWN.at, BACK.at)}


def test_shutdown_is_judged_by_the_limit_of_its_time():
    shutdown = leave(DisconnectKind.STOPPED)
    history = read([*shutdown, *RETURN], off_limits=(OffLimit(node=2, for_s=60),))
    assert history.shutdowns_title == "1 clean shutdown of pve2"

    history = read([*shutdown, event(3_700, EventKind.OFF_TOO_LONG, 2, limit_s=3_600), *RETURN])
    assert history.shutdowns_title == "1 clean shutdown of pve2, 1 longer than the limit"
    assert "its limit of 1 h" in history.describe_shutdown(history.shutdowns[0])


def test_removed_node_has_not_returned():
    history = read([*leave(DisconnectKind.STOPPED), *REMOVAL])
    text = history.describe_shutdown(history.shutdowns[0])
    assert text == "pve2 was shut down. It was removed from the cluster after 10 min."

    history = read([*leave(DisconnectKind.SILENT), *REMOVAL])
    assert history.build_rows(1)[0].outcome == "pve2 was removed from the cluster"
    timeline = history.incidents[0].timeline
    assert not recap.has_reunion(timeline)
    title = recap.format_past_title("office", history.view, timeline[0])
    assert title == "office: pve2 was offline, and was removed from the cluster"
