"""Tests for the availability bar, which is computed from the events of the last weeks."""

from tests.support.samples.clusters import build_log_event
from thirdvote.api.shapes import Health
from thirdvote.core.model.event_details import DisconnectKind, EventDetails
from thirdvote.dashboard.pages.availability import DAY_S, WINDOW_DAYS, availability

NOW = 1_800_000_000.0
BOTH_NODES = EventDetails(members=(1, 2), configured=(1, 2))
ONE_NODE = EventDetails(members=(1,), configured=(1, 2))
QUORUM = EventDetails(quorate=True)


def node_loss_events(days_ago, minutes, ending=DisconnectKind.SILENT):
    """Yield the events of losing node 2 for `minutes`."""
    at = NOW - days_ago * DAY_S
    yield from (build_log_event(at, "changed", node, BOTH_NODES) for node in (1, 2))
    yield build_log_event(at + 1, "quorum", 1, QUORUM)
    yield build_log_event(at + 60, "left", 2, EventDetails(disconnect_kind=ending))
    yield build_log_event(at + 61, "changed", 1, ONE_NODE)
    yield build_log_event(at + 70, "quorum", 1, QUORUM)
    yield from (build_log_event(at + 60 * minutes, "changed", node, BOTH_NODES) for node in (1, 2))
    yield build_log_event(at + 60 * minutes + 1, "quorum", 1, QUORUM)


def test_day_shows_its_worst_incident():
    short_loss = node_loss_events(days_ago=20.5, minutes=5)
    two_day_loss = node_loss_events(days_ago=3.5, minutes=2 * 24 * 60)

    bar = availability([*short_loss, *two_day_loss], NOW)

    assert bar is not None
    assert bar.days == (
        *[None] * (WINDOW_DAYS - 21),  # Before the first event.
        Health.ODD,
        *[Health.GOOD] * 16,
        *[Health.ODD] * 3,
        Health.GOOD,
    )
    assert bar.text == "2 incidents in 21 days, at most 10 s without quorum"


def test_planned_restart_is_not_an_incident():
    bar = availability(
        [*node_loss_events(days_ago=9.5, minutes=5, ending=DisconnectKind.STOPPED)], NOW
    )
    assert bar is not None
    assert bar.text == "no incident in 10 days"


def test_new_cluster_has_no_bar():
    assert availability([], NOW) is None
    assert availability([*node_loss_events(days_ago=1.5, minutes=5)], NOW) is None


FOUR_NODES = (1, 2, 3, 4)


def membership_events(at, members):
    """Yield the events of a new membership in a four-node cluster. One node alone is inquorate."""
    for node in members:
        yield build_log_event(
            at, "changed", node, EventDetails(members=members, configured=FOUR_NODES)
        )
    for node in members:
        yield build_log_event(at + 1, "quorum", node, EventDetails(quorate=len(members) > 1))


def test_planned_shutdown_without_quorum_is_incident():
    """Three of four nodes are shut down, and the last one is inquorate for hours."""
    shutdown = EventDetails(disconnect_kind=DisconnectKind.STOPPED)
    at = NOW - 9.5 * DAY_S
    events = list(membership_events(at, FOUR_NODES))
    for stopped_node, remaining in ((4, (1, 2, 3)), (3, (1, 2)), (2, (1,))):
        at += 60
        events.append(build_log_event(at, "left", stopped_node, shutdown))
        events += membership_events(at + 1, remaining)
    events += membership_events(at + 5 * 3_600, FOUR_NODES)

    bar = availability(events, NOW)

    assert bar is not None
    assert bar.text.startswith("1 incident in 10 days, at most 5 h")
    assert Health.BAD in bar.days
