"""Tests for nodes that may be off. In all of them, node 2 has the switch."""

from dataclasses import replace

import pytest

from tests.support.incident_checks import build_incidents
from tests.support.samples.clusters import build_cluster, build_node, build_split_cluster
from thirdvote.api.shapes import Absent, Health, KnownNode, OffLimit, ProblemKind
from thirdvote.arbitrator.clusters.known_clusters import KnownClusters
from thirdvote.core.model.event_details import DisconnectKind, EventDetails
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.dashboard.notify.alerting.alerts import find_alert_periods
from thirdvote.explain.health.cluster_health import (
    assess_cluster,
    assess_offline_cluster,
)
from thirdvote.explain.health.problems import build_view
from thirdvote.explain.phrases.may_be_off import describe_excess
from thirdvote.explain.rules.cluster_state import LastKnownCluster, replay_events
from thirdvote.explain.screens.banner import describe_situation
from thirdvote.types import LogLevel, NodeId

BOTH = (1, 2)
ALONE = (1,)
NIGHT_S = 30_000


def event(at, kind, node_id, **details):
    return LogEvent(
        LogLevel.INFO, kind, "", "office", node_id, details=EventDetails(**details), at=at
    )


def joined(at, node_id):
    return replace(event(at, EventKind.JOINED, node_id), address=f"192.0.2.{node_id}:40001")


def ring(at, members, node_id=1):
    configured = (NodeId(1), NodeId(2))
    return event(at, EventKind.CHANGED, node_id, members=members, configured=configured)


def left(at, kind=DisconnectKind.STOPPED, node_id=2, **details):
    return event(at, EventKind.LEFT, node_id, disconnect_kind=kind, **details)


def restart(at):
    return [LogEvent(LogLevel.INFO, EventKind.STARTED, "", at=at), joined(at, 1), ring(at, ALONE)]


START = [joined(0, 1), joined(0, 2), ring(0, BOTH), ring(0, BOTH, node_id=2)]


def assess(events, now):
    """Assess the cluster after these events, with node 1 in the ring that it reported last."""
    record = replay_events([*START, *events], clock_offset_s=0.0)["office"]
    # A replay ends with a restart, so node 1 has to connect again.
    members = events[-1].details.members or BOTH
    for live_event in (joined(now, 1), ring(now, members)):
        record.on_event(live_event, 1, now, "192.0.2.1")
    unconnected = record.list_disconnected(now)
    node = build_node(1, members=members)
    return assess_cluster(build_cluster(node, unconnected=unconnected, may_be_off=(2,)))


SHUTDOWN = [left(10), ring(20, ALONE)]
SPLIT = [ring(5, (2,), node_id=2), ring(5, ALONE)]

PLANNED = {
    "shutting down": ([left(10)], 500),
    "off": (SHUTDOWN, NIGHT_S),
    "arbitrator restarted": ([*SHUTDOWN, *restart(5_000)], NIGHT_S),
    "stopped as an echo was due": (
        [left(10, DisconnectKind.GAVE_UP, probably_stopped=True), ring(20, ALONE)],
        NIGHT_S,
    ),
    "shut down after a split has healed": (
        [*SPLIT, ring(7, BOTH), ring(7, BOTH, node_id=2), *SHUTDOWN],
        NIGHT_S,
    ),
    "starting": ([*SHUTDOWN, ring(NIGHT_S, BOTH)], NIGHT_S + 30),
    "both were shut down together": ([left(10), left(11, node_id=1), *restart(9_000)], NIGHT_S),
}

UNPLANNED = {
    "power cut": ([left(10, DisconnectKind.SILENT), ring(20, ALONE)], 30),
    "gave up": ([left(10, DisconnectKind.GAVE_UP), ring(20, ALONE)], 30),
    "daemon stopped": ([left(10)], 700),
    "daemon stopped, and a power cut later": ([left(10), ring(700, ALONE)], 800),
    "started without its daemon": ([*SHUTDOWN, ring(NIGHT_S, BOTH)], NIGHT_S + 70),
    "failed while starting": ([*SHUTDOWN, ring(900, BOTH), ring(910, ALONE)], 920),
    "stopped in a split": ([*SPLIT, left(10), *restart(100)], 200),
    "started and stopped again in a split": (
        [*SPLIT, left(10), joined(50, 2), ring(50, (2,), node_id=2), left(60), *restart(100)],
        200,
    ),
    "shut down unseen": (restart(100), 200),
    "daemon stopped, and lost during a restart": ([left(10), *restart(900)], 1_000),
    "killed, as without TLS": ([left(10, DisconnectKind.KILLED), ring(20, ALONE)], 30),
}


@pytest.mark.parametrize("name", PLANNED)
def test_planned_absence_is_healthy(name):
    condition = assess(*PLANNED[name])
    assert condition.health is Health.GOOD
    assert not condition.to_do


@pytest.mark.parametrize("name", UNPLANNED)
def test_other_absence_is_a_problem(name):
    condition = assess(*UNPLANNED[name])
    assert condition.health is Health.ODD
    assert "when you need it" not in condition.to_do


def test_stale_node_is_a_warning_although_it_may_be_off():
    stopped = KnownNode(node=2, ending="stopped", stopped_cleanly=True)
    node = build_node(1, members=ALONE)
    planned = build_cluster(node, unconnected=(stopped,), may_be_off=(2,), ha_guests="possible")

    assert assess_cluster(planned).health is Health.GOOD
    assert assess_cluster(replace(planned, released=(2,))).health is Health.ODD


def test_split_is_a_problem():
    condition = assess_cluster(build_split_cluster(may_be_off=BOTH))
    assert condition.health is Health.ODD
    assert [problem.kind for problem in condition.problems] == [ProblemKind.SPLIT]


@pytest.mark.parametrize(("quorate", "health"), [(None, Health.GOOD), (False, Health.BAD)])
def test_handover_is_healthy_unless_quorum_is_lost(quorate, health):
    record = replay_events([ring(0, BOTH), *SHUTDOWN], clock_offset_s=0.0)["office"]
    cluster = build_cluster(
        build_node(1, members=ALONE, has_vote=False, quorate=quorate),
        unconnected=record.list_disconnected(20),
        waiting_until="2026-01-31T12:00:02Z",
        may_be_off=(2,),
    )
    assert assess_cluster(cluster).health is health


def assess_offline(events, may_be_off):
    """Assess the cluster after these events, and a clean shutdown of node 1."""
    record = replay_events([*START, *events, left(100, node_id=1)], clock_offset_s=0.0)["office"]
    cluster = Absent(
        name="office",
        stopped=True,
        nodes=BOTH,
        unconnected=record.list_disconnected(0.0),
        may_be_off=may_be_off,
    )
    return assess_offline_cluster(cluster)


@pytest.mark.parametrize("events", [SHUTDOWN, [left(99)]], ids=["in turn", "together"])
@pytest.mark.parametrize(("may_be_off", "is_problem"), [((), True), ((2,), True), (BOTH, False)])
def test_all_nodes_are_shut_down(events, may_be_off, is_problem):
    assert (assess_offline(events, may_be_off).health is not Health.GOOD) is is_problem


def test_last_shutdown_does_not_hide_a_power_cut():
    power_cut = [left(10, DisconnectKind.SILENT), ring(20, ALONE)]
    assert assess_offline(power_cut, may_be_off=BOTH).health is not Health.GOOD


def test_last_shutdown_does_not_hide_a_split():
    assert assess_offline([*SPLIT, left(10)], may_be_off=BOTH).health is not Health.GOOD


def test_node_stopped_in_a_split_needs_a_repair():
    steps = assess(*UNPLANNED["stopped in a split"]).steps
    assert steps[0].title.startswith("repair the network")


@pytest.mark.parametrize(("previous_vote", "health"), [("ack", Health.ODD), (None, Health.BAD)])
def test_undecided_split_has_not_cost_quorum_yet(previous_vote, health):
    fields = {"has_vote": False, "last_vote": "wait-for-reply", "last_ack_or_nack": previous_vote}
    nodes = [build_node(node, members=(node,), ring=f"{node}.d", **fields) for node in BOTH]
    view = build_view(build_cluster(*nodes))
    assert view.condition.health is health
    assert ("no quorum" in describe_situation(view)) is (health is Health.BAD)


def check_limit(events, now, clock_offset_s=0.0):
    """Return node 2's limit of 1,000 s, as an arbitrator sees it that has restarted."""
    known_clusters = KnownClusters(lambda: now)
    for live_event in (joined(now, 1), ring(now, events[-1].details.members)):
        known_clusters.on_event(live_event, now + clock_offset_s)
    known_clusters.restore(replay_events([*START, *events], clock_offset_s), now + clock_offset_s)
    (limit,) = known_clusters.check_off_limits("office", {2: 1_000})
    return limit


@pytest.mark.parametrize("clock_offset_s", [0.0, 1e6])
@pytest.mark.parametrize(("now", "is_exceeded"), [(1_005, False), (1_015, True)])
def test_limit_counts_from_the_shutdown(now, is_exceeded, clock_offset_s):
    assert check_limit([*SHUTDOWN, *restart(900)], now, clock_offset_s).exceeded is is_exceeded


def test_starting_node_is_not_overdue():
    assert not check_limit([*SHUTDOWN, ring(1_005, BOTH)], 1_015).exceeded


def test_overdue_node_is_named_while_all_are_off():
    cluster = Absent(
        name="office",
        stopped=True,
        nodes=BOTH,
        unconnected=shut_down(*BOTH),
        may_be_off=BOTH,
        off_limits=(OffLimit(node=2, for_s=50_400, exceeded=True),),
    )
    condition = assess_offline_cluster(cluster)
    assert condition.health is Health.ODD
    assert condition.sentence.startswith("node 2 has been off for more than 14 h")


def shut_down(*node_ids):
    return tuple(KnownNode(node=node, ending="stopped", stopped_cleanly=True) for node in node_ids)


def test_restart_without_history_is_a_problem():
    node = build_node(1, members=ALONE)
    cluster = build_cluster(node, stopped=(2,), unconnected=(KnownNode(node=2),), may_be_off=(2,))
    assert assess_cluster(cluster).health is not Health.GOOD


@pytest.mark.parametrize(("connected_for_s", "is_split"), [(9.0, False), (11.0, True)])
def test_node_that_boots_alone_has_ten_seconds(connected_for_s, is_split):
    booting = build_node(
        2, members=(2,), ring="2.b", has_vote=False, connected_for_s=connected_for_s
    )
    cluster = build_cluster(build_node(1, members=ALONE), booting, may_be_off=(2,))
    assert assess_cluster(cluster).health is Health.ODD
    condition = assess_cluster(replace(cluster, back_from_shutdown=(2,)))
    assert (condition.health is not Health.GOOD) is is_split
    assert condition.health is (Health.ODD if is_split else Health.GOOD)


@pytest.mark.parametrize(
    ("ending", "ring_id", "expected"),
    [
        (DisconnectKind.STOPPED, "2.14", (2,)),
        (DisconnectKind.STOPPED, "2.f", ()),
        (DisconnectKind.SILENT, "2.14", ()),
        (None, "2.14", ()),
    ],
    ids=["shutdown", "daemon restart", "fence", "unseen"],
)
def test_only_a_clean_shutdown_excuses_a_boot(ending, ring_id, expected):
    record = LastKnownCluster()
    record.on_ring(2, frozenset({2}), frozenset(BOTH), 0, "2.f")
    if ending:
        record.on_event(left(10, ending), 2, 10, None)
    record.on_event(joined(70, 2), 2, 70, None)
    record.on_ring(2, frozenset({2}), frozenset(BOTH), 70, ring_id)
    assert record.list_back_from_shutdown() == expected


@pytest.mark.parametrize(
    ("algorithm", "running", "health"),
    [("ffsplit", BOTH, Health.GOOD), ("ffsplit", ALONE, Health.BAD), ("lms", ALONE, Health.GOOD)],
)
def test_four_nodes_are_healthy_while_quorate(algorithm, running, health):
    is_quorate = health is Health.GOOD
    nodes = [
        build_node(node, running, has_vote=is_quorate, quorate=is_quorate, configured=(1, 2, 3, 4))
        for node in running
    ]
    off = shut_down(*range(len(running) + 1, 5))
    cluster = build_cluster(*nodes, algorithm=algorithm, unconnected=off, may_be_off=(2, 3, 4))
    assert assess_cluster(cluster).health is health


@pytest.mark.parametrize(
    ("algorithm", "size", "may_be_off", "is_warned"),
    [
        ("ffsplit", 2, BOTH, False),
        ("ffsplit", 4, (3, 4, 5), False),
        ("ffsplit", 4, (2, 3, 4), True),
        ("ffsplit", 4, (1, 2, 3, 4), True),
        ("lms", 4, (2, 3, 4), False),
    ],
)
def test_too_many_switches_cause_a_warning(algorithm, size, may_be_off, is_warned):
    nodes = tuple(range(1, size + 1))
    cluster = build_cluster(build_node(1, nodes, configured=nodes), algorithm=algorithm)
    warning = describe_excess(cluster, may_be_off)
    assert warning.startswith("the cluster needs 2 of its 4 nodes") if is_warned else not warning


def test_switch_is_not_offered_next_to_a_failure():
    nodes = [build_node(node, BOTH, configured=(1, 2, 3, 4)) for node in BOTH]
    unconnected = (*shut_down(3), KnownNode(node=4, ending="silent"))
    assert "may-be-off" not in assess_cluster(build_cluster(*nodes, unconnected=unconnected)).to_do


def test_switch_of_a_deleted_node_has_no_effect():
    assert assess_cluster(build_cluster(may_be_off=(3,))) == assess_cluster(build_cluster())
    assert assess_offline(SHUTDOWN, may_be_off=(3,)) == assess_offline(SHUTDOWN, may_be_off=())


@pytest.mark.parametrize(
    ("fields", "health"),
    [
        ({"last_vote": "wait-for-reply"}, Health.GOOD),
        ({"last_vote": "wait-for-reply", "waiting": "for node 2"}, Health.BAD),
        ({"last_vote": "nack"}, Health.BAD),
    ],
)
def test_only_a_vote_that_is_on_its_way_counts(fields, health):
    node = build_node(1, members=ALONE, has_vote=False, last_vote=fields["last_vote"])
    waiting = fields.get("waiting", "")
    cluster = build_cluster(node, waiting=waiting, unconnected=shut_down(2), may_be_off=(2,))
    condition = assess_cluster(cluster)
    assert condition.health is health
    assert condition.partitions[0].quorate is (health is Health.GOOD)


def boot(at, daemon_at):
    return [ring(at, BOTH), joined(daemon_at, 2), ring(daemon_at, BOTH, node_id=2)]


ROUTINE = PLANNED | {
    "slow shutdown": ([left(10), ring(400, ALONE), *boot(900, 901)], NIGHT_S),
    "slow start": ([*SHUTDOWN, *boot(900, 950)], NIGHT_S),
}
del ROUTINE["both were shut down together"]
del ROUTINE["shut down after a split has healed"]
NOTABLE = UNPLANNED | {
    "very slow start": ([*SHUTDOWN, *boot(900, 990)], NIGHT_S),
    "daemon restarted": ([left(10), *boot(100, 100)], NIGHT_S),
}
del NOTABLE["started and stopped again in a split"]


def with_quorum_reports(events):
    """Let each node report quorum in each of its rings, and the arbitrator stop cleanly."""
    for original in (*START, *events):
        if original.event == EventKind.STARTED:
            yield replace(original, event=EventKind.STOPPED)
        yield original
        if original.event == EventKind.CHANGED:
            yield event(original.at, EventKind.QUORUM, original.node, quorate=True)


@pytest.mark.parametrize("name", ROUTINE)
def test_planned_night_is_no_incident(name):
    events, now = ROUTINE[name]
    (incident,) = build_incidents(with_quorum_reports(events), now)
    assert incident.is_routine(may_be_off=(2,))
    assert not incident.is_routine(may_be_off=(1,))
    # Otherwise, a new leader would announce the end of an alert that was never sent.
    assert not find_alert_periods("office", [incident], may_be_off=(2,))


@pytest.mark.parametrize("name", NOTABLE)
def test_other_absence_is_an_incident(name):
    events, now = NOTABLE[name]
    (incident,) = build_incidents(with_quorum_reports(events), now)
    assert not incident.is_routine(may_be_off=(2,))


OVERRUN = event(1_010, EventKind.OFF_TOO_LONG, 2, limit_s=1_000)


@pytest.mark.parametrize(("overruns", "periods"), [([OVERRUN], [(1_010, None)]), ([], [])])
def test_new_leader_dates_an_overdue_node(overruns, periods):
    incidents = build_incidents(with_quorum_reports([*SHUTDOWN, *overruns]), NIGHT_S)
    assert incidents[0].is_routine(may_be_off=(2,)) == (not overruns)
    assert list(find_alert_periods("office", incidents, (2,)).values()) == periods


@pytest.mark.parametrize("is_back", [False, True])
def test_replacing_a_node_is_no_outage(is_back):
    def report(at, members, configured, ring_id):
        reason = Reason(ReasonCode.RING, members, detail=ring_id)
        return event(
            at, EventKind.CHANGED, 1, members=members, configured=configured, reason=reason
        )

    failure = [left(10, DisconnectKind.SILENT), report(20, ALONE, BOTH, "1.d")]
    removal = [report(80, ALONE, ALONE, "1.d"), left(93, node_id=1)]
    reconnection = [joined(250, 1), report(250, BOTH, BOTH, "1.11"), *boot(251, 251)[1:]]
    events = [*failure, *removal, *(reconnection if is_back else ())]
    incidents = build_incidents(with_quorum_reports(events), 400)
    assert not any(incident.outages for incident in incidents)
