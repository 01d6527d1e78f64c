"""Incidents built from hand-written and random events. tests/unit/sim has the simulated ones."""

from dataclasses import replace
from random import Random

import pytest

from tests.support.hypothesis_examples import scale_examples
from tests.support.incident_checks import (
    BUILT_AT_S,
    NODE_NAMES,
    build_incidents,
    build_incidents_after_each,
)
from tests.support.samples.clusters import build_log_event
from thirdvote.common.history.legacy_details import recover_details
from thirdvote.core.model.event_details import DisconnectKind, EventDetails, deserialize
from thirdvote.core.model.events import EventKind
from thirdvote.core.model.reasons import Reason, ReasonCode, make_reason
from thirdvote.explain.history.incidents import IncidentKind, TimelineEntry
from thirdvote.explain.history.texts import format_entry

BOTH = (1, 2)


def joined(at, node):
    return build_log_event(at, EventKind.JOINED, node)


def left(at, node, kind=DisconnectKind.SILENT, silent_s=0.0):
    details = EventDetails(disconnect_kind=kind, silent_s=silent_s)
    return build_log_event(at, EventKind.LEFT, node, details)


def ring(at, node, members, configured=BOTH, ring_id="1.5"):
    reason = Reason(ReasonCode.RING, members, detail=ring_id)
    details = EventDetails(members=members, configured=configured, reason=reason)
    return build_log_event(at, EventKind.CHANGED, node, details)


def quorum(at, node, quorate):
    return build_log_event(at, EventKind.QUORUM, node, EventDetails(quorate=quorate))


def format_timeline(incident):
    return [format_entry(entry, NODE_NAMES) for entry in incident.timeline]


@pytest.mark.parametrize(
    ("seconds", "line"),
    [
        (1.0, "pve1 kept quorum"),
        (9.0, "pve1 regained quorum after 9 s"),
        (600.0, "pve1 regained quorum after 10 min"),
    ],
)
def test_failover_wording_depends_on_outage_length(seconds, line):
    assert format_entry(TimelineEntry(0.0, IncidentKind.QUORATE, (1,), seconds), NODE_NAMES) == line


@pytest.mark.parametrize(
    ("times", "ordinal"), [(2, "2nd"), (3, "3rd"), (11, "11th"), (21, "21st"), (112, "112th")]
)
def test_repetition_count_includes_first_occurrence(times, ordinal):
    entry = TimelineEntry(0.0, IncidentKind.RECURRED, (), occurrences=times)
    assert (
        format_entry(entry, NODE_NAMES) == f"the same thing happened again, for the {ordinal} time"
    )


def random_events(rng):
    """Yield random, partly contradictory events in which the cluster often fully reconnects."""
    at = 0.0
    all_nodes = (1, 2, 3)[: rng.randint(2, 3)]
    yield build_log_event(at, EventKind.STARTED)
    for _ in range(rng.randint(1, 12)):
        for node in rng.sample(all_nodes, rng.randint(1, len(all_nodes))):
            at += rng.choice((0.0, 0.01, 1.0, 8.0, 40.0, 300.0))
            match rng.randrange(10):
                case 0:
                    kind = rng.choice((EventKind.STARTED, EventKind.STOPPED, EventKind.REMOVED))
                    yield build_log_event(at, kind)
                case 1 | 2 | 3:
                    silent_s = rng.choice((0.0, 15.0, 50.0))
                    yield left(at, node, rng.choice([*DisconnectKind]), silent_s)
                case 4:
                    yield quorum(at, node, quorate=rng.random() < 0.5)
                case 5 | 6:
                    members = tuple(
                        other for other in all_nodes if other == node or rng.random() < 0.5
                    )
                    yield ring(at, node, members, configured=all_nodes)
                case _:
                    for other in all_nodes:
                        yield ring(at, other, members=all_nodes, configured=all_nodes)
                        yield quorum(at, other, quorate=True)


def test_contradictory_events_give_an_ordered_timeline():
    for seed in range(scale_examples(300)):
        build_incidents_after_each([*random_events(Random(seed))])


@pytest.mark.parametrize(("offline_s", "entry_count"), [(1.0, 0), (8.0, 3)])
def test_brief_reconnection_is_not_an_incident(offline_s, entry_count):
    """Nodes reconnect like this after a clean restart of the arbitrator."""
    events = [
        *(ring(0.0, node, members=BOTH) for node in BOTH),
        *(left(10.0, node) for node in BOTH),
        *(ring(10.0 + offline_s, node, members=BOTH) for node in BOTH),
    ]

    incidents = build_incidents(events, 600.0)

    assert sum(len(incident.timeline) for incident in incidents) == entry_count


def test_silence_that_begins_before_the_other_node_connects_is_reported():
    events = [
        joined(0.0, 1),
        ring(0.0, 1, BOTH),
        joined(0.5, 2),
        ring(0.5, 2, BOTH),
        left(20.0, 1, silent_s=19.9),
        joined(40.0, 1),
        ring(40.0, 1, BOTH),
    ]

    [incident] = build_incidents(events, 600.0)

    assert format_timeline(incident) == [
        "pve1 lost its connection to the arbitrator",
        "pve1 is back",
    ]


def test_incident_ends_if_quorum_is_reported_before_ring():
    """A node that runs heuristics reports its quorum before its new ring."""
    events = [
        *(ring(0.0, node, members=BOTH) for node in BOTH),
        *(quorum(0.0, node, quorate=True) for node in BOTH),
        *(left(10.0, node) for node in BOTH),
    ]
    for node in BOTH:
        events += [joined(60.0, node), quorum(60.0, node, quorate=True), ring(60.0, node, BOTH)]

    (incident,) = build_incidents(events, 600.0)

    assert incident.ended == 60.0


@pytest.mark.parametrize("removed_at", [10.5, 13.0])
def test_deliberate_removal_is_not_an_incident(removed_at):
    """The last connection may close after the cluster has announced its removal."""
    events = [
        *(ring(0.0, node, members=BOTH) for node in BOTH),
        left(11.0, node=1, kind=DisconnectKind.STOPPED),
        left(13.0, node=2, kind=DisconnectKind.KILLED),
        build_log_event(removed_at, EventKind.REMOVED),
    ]
    events.sort(key=lambda event: event.at)

    assert build_incidents(events, 600.0) == ()


def test_revocation_of_a_cluster_is_not_an_incident():
    reason = make_reason(ReasonCode.GONE, Reason(ReasonCode.CERTIFICATE_REVOKED))
    events = [ring(0.0, node, members=BOTH) for node in BOTH]
    for node in BOTH:
        event = left(100.0, node)
        events.append(replace(event, details=replace(event.details, reason=reason)))

    assert build_incidents(events, 600.0) == ()


@pytest.mark.parametrize("removed_at", [125.0, 133.0, 145.0])
def test_removal_keeps_a_recent_failover(removed_at):
    failover = [
        *(ring(0.0, node, members=BOTH) for node in BOTH),
        ring(100.0, 1, members=(1,), ring_id="1.9"),
        left(105.0, node=2, silent_s=8.0),
        quorum(106.0, 1, True),
        joined(115.0, 2),
        *(ring(115.0, node, members=BOTH, ring_id="1.12") for node in BOTH),
    ]
    removal = [
        *(left(removed_at - 3, node, DisconnectKind.STOPPED) for node in BOTH),
        build_log_event(removed_at, EventKind.REMOVED),
    ]

    (expected,) = build_incidents(failover, 600.0)
    (incident,) = build_incidents(failover + removal, 600.0)

    assert format_timeline(incident) == format_timeline(expected)


@pytest.mark.parametrize("removed_at", [115.0, 130.0])
def test_removal_keeps_a_recent_failure(removed_at):
    failure = [
        *(ring(0.0, node, members=BOTH) for node in BOTH),
        left(105.0, node=2, silent_s=5.0),
        ring(107.0, 1, members=(1,), ring_id="1.9"),
        quorum(109.0, 1, True),
    ]
    removal = [
        left(removed_at - 1, 1, DisconnectKind.STOPPED),
        build_log_event(removed_at, EventKind.REMOVED),
    ]

    (expected,) = build_incidents(failure, removed_at)
    (incident,) = build_incidents(failure + removal, 600.0)

    assert format_timeline(incident)[:2] == format_timeline(expected)[:2]


def test_version_0_1_events_are_parsed_from_text():
    texts = [
        (0, "changed", 1, "reports nodes 1, 2 in ring 1.5"),
        (0, "changed", 2, "reports nodes 1, 2 in ring 1.5"),
        (10, "changed", 1, "reports node 1 in ring 1.9"),
        (20, "left", 2, "is gone: silent for 14.8 s, an echo comes every 8 s"),
        (90, "joined", 2, "is connected with ffsplit, heartbeat 8000 ms, TLS"),
        (91, "changed", 2, "reports nodes 1, 2 in ring 1.d"),
        (91, "changed", 1, "reports nodes 1, 2 in ring 1.d"),
    ]
    events = [
        build_log_event(at, event, node, deserialize(recover_details(event, text)))
        for at, event, node, text in texts
    ]

    (incident,) = build_incidents(events, 1_000)

    assert format_timeline(incident) == [
        "pve2 lost power or its network connection",
        "pve2 is back",
    ]
    assert incident.began == pytest.approx(20 - 14.8)
    assert incident.ended == 91


HEALTHY_UNDER_FIRST_LEADER = [
    build_log_event(0.0, EventKind.STARTED),
    joined(5.0, node=1),
    ring(5.0, node=1, members=BOTH),
    joined(5.0, node=2),
    ring(5.0, node=2, members=BOTH),
    *(quorum(5.0, node, quorate=True) for node in BOTH),
]
# Another arbitrator takes over, 8 s after the first leader went silent.
NEW_LEADER = build_log_event(
    112.0, EventKind.STARTED, fact=EventDetails(arbitrator="two", silent_s=8.0)
)


@pytest.mark.parametrize(
    ("reconnect_s", "expected"),
    [(4.0, "regained quorum after up to 12 s"), (35.0, "regained quorum after up to 43 s")],
)
def test_outage_starting_with_leader_loss_is_reported(reconnect_s, expected):
    """The old leader's last events show a healthy cluster.

    The new leader learns more only when the surviving node reconnects.
    """
    reconnected_at = NEW_LEADER.at + reconnect_s
    events = [
        *HEALTHY_UNDER_FIRST_LEADER,
        NEW_LEADER,
        joined(reconnected_at, node=1),
        ring(reconnected_at, node=1, members=(1,)),
        quorum(reconnected_at, node=1, quorate=False),
        quorum(reconnected_at, node=1, quorate=True),
    ]

    (incident,) = build_incidents(events, BUILT_AT_S)

    assert format_timeline(incident) == [
        "the arbitrator failed",
        "the cluster lost quorum, at this time or later",
        "pve2 went offline for an unknown reason"
        + (", at this time or earlier" if reconnect_s > 30 else ""),
        f"pve1 {expected}",
    ]


@pytest.mark.parametrize(
    ("quorum_reports", "lines"),
    [
        (
            (False, True),
            ["the arbitrator failed", "the cluster lost quorum", "pve1 regained quorum after 11 s"],
        ),
        (
            (None, True),
            ["the arbitrator failed", "the cluster lost quorum", "pve1 regained quorum after 11 s"],
        ),
        ((True,), []),
    ],
    ids=["quorum lost", "quorum lost, as stored by version 0.4", "quorum kept"],
)
def test_outage_without_leader_is_reported(quorum_reports, lines):
    """The cluster is split, so one node needs the vote.

    With `thirdvote node`, it keeps quorum while there is no leader.
    """
    events = [
        *HEALTHY_UNDER_FIRST_LEADER,
        *(ring(20.0, node, members=(node,)) for node in BOTH),
        quorum(20.0, node=1, quorate=True),
        quorum(20.0, node=2, quorate=False),
        NEW_LEADER,
        *(joined(115.0, node) for node in BOTH),
        *(ring(115.0, node, members=(node,)) for node in BOTH),
        quorum(115.0, node=2, quorate=False),
        *(quorum(115.0, node=1, quorate=quorate) for quorate in quorum_reports),
    ]

    (incident,) = build_incidents(events, BUILT_AT_S)

    assert format_timeline(incident) == ["pve1 and pve2 lost contact", "pve1 kept quorum", *lines]


def restart_events(quorate_after_s, was_killed=False):
    """Return the events of a 30 s arbitrator outage, after which node 1 connects alone."""
    clean_stop = [] if was_killed else [build_log_event(100.0, EventKind.STOPPED)]
    return [
        *clean_stop,
        build_log_event(130.0, EventKind.STARTED),
        joined(131.0, node=1),
        ring(131.0, node=1, members=(1,)),
        quorum(131.0, node=1, quorate=False),
        quorum(131.0 + quorate_after_s, node=1, quorate=True),
    ]


HEALTHY_EVENTS = [
    build_log_event(0.0, EventKind.STARTED),
    *(joined(1.0, node) for node in BOTH),
    *(ring(1.0, node, members=BOTH) for node in BOTH),
    *(quorum(1.0, node, quorate=True) for node in BOTH),
]


def test_outage_during_arbitrator_downtime_is_reported():
    """Node 2 had been shut down, so node 1 needed the vote."""
    events = [
        *HEALTHY_EVENTS,
        left(50.0, node=2, kind=DisconnectKind.STOPPED),
        ring(50.2, node=1, members=(1,)),
        quorum(50.4, node=1, quorate=True),
        *restart_events(quorate_after_s=0.3),
    ]

    (incident,) = build_incidents(events, BUILT_AT_S)

    lines = format_timeline(incident)
    assert lines[0] == "pve2 was shut down"
    assert lines[-2:] == ["the cluster lost quorum", "pve1 regained quorum after 31 s"]


def test_node_restarted_without_daemon_is_not_shut_down():
    """Node 2 leaves the ring, returns and leaves again. Each change adds one line."""
    events = [*HEALTHY_EVENTS, left(50.0, node=2, kind=DisconnectKind.STOPPED)]
    for at, members in ((50.2, (1,)), (100.0, BOTH), (200.0, (1,))):
        events += [
            ring(at, node=1, members=members, ring_id=f"1.{at:.0f}"),
            quorum(at, node=1, quorate=True),
        ]
    expected = [
        "pve2 was shut down",
        "corosync-qdevice was not connected on pve2",
        "pve2 went offline for an unknown reason",
    ]

    for count, now in enumerate((90.0, 190.0, 290.0), start=1):
        (incident,) = build_incidents([event for event in events if event.at < now], now)
        entries = [entry for entry in incident.timeline if entry.kind is not IncidentKind.QUORATE]
        assert [format_entry(entry, NODE_NAMES) for entry in entries] == expected[:count]


@pytest.mark.parametrize(
    ("was_killed", "cause", "limit"),
    [(False, "was stopped", "51 s"), (True, "failed, at this time or later", "2 min")],
)
def test_node_lost_during_downtime_has_unknown_cause(was_killed, cause, limit):
    """If the arbitrator was killed, the start of its downtime is unknown."""
    events = [*HEALTHY_EVENTS, *restart_events(quorate_after_s=20.0, was_killed=was_killed)]
    (incident,) = build_incidents(events, BUILT_AT_S)
    assert format_timeline(incident) == [
        f"the arbitrator {cause}",
        "the cluster lost quorum, at this time or later",
        "pve2 went offline for an unknown reason, at this time or earlier",
        f"pve1 regained quorum after up to {limit}",
    ]


# Node 2 fails. At 200 s, it reaches the arbitrator again, but not node 1.
RETURN_ALONE_EVENTS = (
    *HEALTHY_EVENTS,
    left(50.0, node=2),
    ring(50.2, node=1, members=(1,), ring_id="1.9"),
    quorum(50.4, node=1, quorate=True),
    joined(200.0, node=2),
    ring(200.0, node=2, members=(2,), ring_id="2.9"),
    quorum(200.0, node=2, quorate=False),
)


@pytest.mark.parametrize(
    ("alone_s", "line"), [(9.0, "pve2 is back"), (11.0, "pve2 reached the arbitrator again")]
)
def test_node_is_back_only_if_it_rejoins_within_ten_seconds(alone_s, line):
    events = [
        *RETURN_ALONE_EVENTS,
        *(ring(200.0 + alone_s, node, members=BOTH, ring_id="1.d") for node in BOTH),
    ]

    (incident,) = build_incidents(events, 600.0)

    assert format_timeline(incident)[-1] == line


def test_incident_continues_if_node_fails_before_it_rejoins():
    events = [*RETURN_ALONE_EVENTS, left(220.0, node=2)]

    incidents = build_incidents(events, 600.0)

    assert [(incident.began, incident.ended) for incident in incidents] == [(50.0, None)]
