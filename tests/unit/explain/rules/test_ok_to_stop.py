"""Tests for the rules of `ok-to-stop`. tests/sim checks that a yes keeps its promise."""

from dataclasses import replace

import pytest

from tests.support.samples.clusters import build_cluster, build_node
from thirdvote.api.shapes import Absent, Bounds, ClusterTimes, NodeName
from thirdvote.core.model.cluster import Dependency, KnownNode
from thirdvote.core.model.ok_to_stop import ARBITRATOR, OkToStop, Verdict
from thirdvote.explain.rules.migration_rule import find_ha_wait_s
from thirdvote.explain.rules.ok_to_stop import YES, add_answers, assess, combine_for_arbitrator

NAMES = tuple(NodeName(node=node, name=f"pve{node}", source="cluster") for node in (1, 2, 3, 4))
THREE = (1, 2, 3)
FOUR = (1, 2, 3, 4)
NEW = {"connected_for_s": 2.0, "for_s": 2.0}
RECONNECTED = NEW | {"reconnected": True}
HA = {"ha_guests": "possible"}


def node(node_id, members=(1, 2), for_s=900.0, **fields):
    """Return a healthy node that has been in its ring for `for_s`."""
    healthy = {"quorate": True, "responsive": True, "membership_for_s": for_s, "ring_for_s": for_s}
    return build_node(node_id, members, **(healthy | fields))


def alone(node_id, **fields):
    return node(node_id, (node_id,), ring=f"{node_id}.b", **fields)


def denied(node_id, **fields):
    return alone(node_id, quorate=False, has_vote=False, **fields)


def ring(members, configured, connected=None):
    return [node(node_id, members, configured=configured) for node_id in connected or members]


def cluster(*nodes, **fields):
    return build_cluster(*(nodes or (node(1), node(2))), names=NAMES, **fields)


def times(**fields):
    defaults = {"token_ms": 3000, "timeout_ms": 2500, "sync_timeout_ms": 30_000}
    return ClusterTimes(**(defaults | {"wait_for_all": False} | fields))


def handover(handover_s):
    return Bounds(handover_s=handover_s, overlap_s=0.0, advice="")


def reached(**fields):
    return (KnownNode(node=2, reached=True, **fields),)


def offline(**fields):
    return Absent(name="office", nodes=(1, 2), last=(1,), names=NAMES, **fields)


# The answers for node 1, node 2 and the arbitrator: "yes", "no:" or "wait:" and the code.
# fmt: off
RULES = {
    "healthy": (cluster(), "yes yes yes"),

    "1: node off or never seen": (cluster(alone(1)), "no:needed yes no:needed"),
    "1: split": (cluster(alone(1), denied(2)), "no:needed yes no:needed"),
    "1: about to join": (
        cluster(alone(1), denied(2, for_s=1.0)), "no:needed wait:unsettled no:needed"),
    "1: released node": (cluster(alone(1), denied(2), released=(2,)), "no:needed yes no:needed"),
    "1: dead node still connected": (
        cluster(node(2, responsive=False), alone(1)), "no:needed yes no:needed"),
    "1: three of four": (cluster(*ring(THREE, FOUR)), "yes yes yes"),
    "1: two of four": (cluster(*ring((1, 2), FOUR)), "no:needed no:needed no:needed"),
    "1: lms, two of three": (
        cluster(*ring((1, 2), THREE), algorithm="lms"), "yes yes no:needed"),
    "1: lms, uneven votes": (
        cluster(algorithm="lms", times=times(votes=((0, 1), (1, 3), (2, 1)))), "no:needed yes yes"),
    "1: 2nodelms": (cluster(alone(1), algorithm="2nodelms"), "no:needed yes no:needed"),
    "1: too many expected votes": (
        cluster(times=times(expected_votes=4)), "no:needed no:needed no:needed"),
    "1: extra vote after a takeover": (
        cluster(times=times(votes=((0, 1), (1, 2), (2, 1)))), "no:extra-votes no:extra-votes yes"),
    "1: arbitrator on a node": (
        cluster(dependencies=(Dependency("arbitrator", 1),)), "no:hosts-arbitrator yes yes"),
    "1: arbitrator in a guest": (
        cluster(dependencies=(Dependency("arbitrator"),)),
        "no:hosts-arbitrator no:hosts-arbitrator yes"),
    "1: two quorate partitions": (
        cluster(alone(1), alone(2, has_vote=False)), "no:split no:split no:split"),
    "1: the vote could move to a rival": (
        cluster(*ring((1, 2), THREE), denied(3, configured=THREE), algorithm="lms"),
        "no:split no:split no:needed"),
    "1: forced node": (
        cluster(alone(1, has_vote=False), marked_early=True), "no:needed no:no-vote no:needed"),

    "no quorum: stale node alone": (cluster(denied(2)), "no:no-quorum " * 3),
    "no quorum: wait_for_all in a split": (cluster(denied(1), denied(2)), "no:no-quorum " * 3),
    "no quorum: new ring": (
        cluster(node(1, quorate=None, for_s=1.0), node(2, quorate=None, for_s=1.0)),
        "wait:no-quorum " * 3),
    "no quorum: failover": (
        cluster(denied(1), waiting_s=5.0), "no:needed wait:no-quorum no:needed"),
    "no quorum: dead node still connected": (
        cluster(denied(1), denied(2, responsive=False)), "no:needed wait:no-quorum no:needed"),
    "no quorum: no ring yet": (
        cluster(node(1, (), quorate=None, **NEW)), "wait:no-quorum " * 3),

    "2: a node has the turn": (cluster(stopping=1), "yes wait:turn wait:turn"),
    "2: the arbitrator has the turn": (cluster(stopping=0), "wait:turn wait:turn yes"),
    "2: a node is shutting down": (cluster(shutting_down=(1,)), "yes wait:turn wait:turn"),
    "2: both are shutting down": (cluster(shutting_down=(1, 2)), "wait:turn " * 3),
    "2: a shutdown beside a turn": (cluster(stopping=2, shutting_down=(1,)), "wait:turn " * 3),
    "2: a shutdown in the arbitrator's turn": (
        cluster(stopping=0, shutting_down=(1,)), "wait:turn " * 3),
    "2: a notice may be lost": (
        cluster(node(1), node(2, **RECONNECTED), times=times(has_timer=True)),
        "wait:just-met wait:just-met wait:reconnecting"),
    "2: a daemon's first session": (
        cluster(node(1), node(2, **NEW), times=times(has_timer=True)),
        "wait:just-met wait:just-met yes"),
    "2: no notice can come": (
        cluster(node(1), node(2, **RECONNECTED), times=times(has_timer=True, files_outdated=True)),
        "wait:just-met wait:just-met yes"),

    "3: no connection": (cluster(node(1)), "no:not-connected no:not-connected yes"),
    "3: daemon stopped": (cluster(node(1), stopped=(2,)), "no:not-connected yes no:stopping"),
    "3: daemon stopped, new connection": (
        cluster(node(1, **NEW), stopped=(2,)), "no:not-connected wait:just-met no:stopping"),
    "3: arbitrator just started": (
        cluster(node(1, connected_for_s=2.0)), "wait:reconnecting wait:reconnecting yes"),
    "3: daemon about to start": (
        cluster(node(1), unconnected=reached(returned=True, reached_s=1.0)),
        "wait:reconnecting wait:reconnecting yes"),
    "3: daemon does not start": (
        cluster(node(1), unconnected=reached(returned=True, reached_s=61.0)),
        "no:not-connected no:not-connected yes"),
    "3: overdue": (cluster(node(1), node(2, responsive=False)), "wait:unsettled " * 3),
    "3: lacks its vote": (
        cluster(node(1), node(2, has_vote=False, for_s=20.0)), "wait:unsettled wait:unsettled yes"),
    "3: never gets its vote": (
        cluster(node(1), node(2, has_vote=False)), "no:no-vote no:no-vote yes"),
    "3: a member has left the ring": (
        cluster(node(1), denied(2, for_s=1.0)), "wait:unsettled " * 3),

    "4: catching up": (cluster(catching_up=(2,)), "wait:catching-up yes yes"),
    "4: just met": (cluster(node(1), node(2, for_s=14.0)), "wait:just-met wait:just-met yes"),
    "4: same members, new ring": (
        cluster(node(1, ring_for_s=1.0), node(2)), "wait:just-met wait:just-met yes"),

    "5: ledger fails": (cluster(is_ledger_failing=True), "no:ledger no:ledger yes"),
    "5: ledger is written": (cluster(is_ledger_writing=True), "wait:ledger wait:ledger yes"),

    "6: no TLS": (cluster(node(1), node(2, tls=False)), "no:no-tls no:no-tls yes"),
    "6: slow handover": (cluster(bounds=handover(30.0)), "no:late no:late yes"),
    "6: endless handover": (cluster(bounds=handover(None)), "no:late no:late yes"),
    "6: short sync_timeout": (cluster(times=times(sync_timeout_ms=9000)), "no:late no:late yes"),
    "6: short sync-timeout setting": (cluster(assumed_sync_timeout_ms=9000), "no:late no:late yes"),
    "6: wait_for_all": (cluster(times=times(wait_for_all=True)), "yes yes yes"),
    "6: wait_for_all and a lease": (
        cluster(node(1), node(2, lease_ms=1000), times=times(wait_for_all=True)),
        "no:late yes yes"),
    "6: no handover needed": (cluster(*ring(FOUR, FOUR), bounds=handover(30.0)), "yes yes yes"),

    "7: HA": (cluster(node(1), node(2, for_s=299.0), **HA), "wait:ha wait:ha yes"),
    "7: HA has had its time": (cluster(node(1), node(2, for_s=300.0), **HA), "yes yes yes"),
    "7: known to have no HA": (
        cluster(node(1, is_ha_stopped=True), node(2, for_s=20.0), is_without_ha=True, **HA),
        "yes yes yes"),
    "7: ha-guests is off": (
        cluster(node(1), node(2, for_s=20.0), times=times(proxmox=True)), "wait:ha wait:ha yes"),
    "7: stock handover, no report": (
        cluster(node(1), node(2, for_s=20.0), handover="stock"), "wait:ha wait:ha yes"),
    "7: HA is stopped": (
        cluster(node(1), node(2, is_ha_stopped=True), **HA), "no:ha-stopped no:ha-stopped yes"),
    "7: a booting node has not started HA": (
        cluster(node(1, for_s=20.0), node(2, for_s=20.0, is_ha_stopped=True), **HA),
        "wait:ha wait:ha yes"),
    "7: HA is stopped, and restarts elsewhere": (
        cluster(node(1, ha_for_s=5.0), node(2, is_ha_stopped=True), **HA),
        "no:ha-stopped no:ha-stopped yes"),

    "8: may be down": (cluster(node(1), unsure=(2,)), "no:not-connected " * 2 + "wait:unsettled"),
    "8: only a silent node vouches": (
        cluster(node(1, FOUR, configured=FOUR, responsive=False)),
        "no:not-connected no:not-connected wait:unsettled"),
    "8: stopped before our start": (
        cluster(node(1), unconnected=reached(ending="stopped", reached_s=30.0)),
        "no:not-connected no:not-connected no:stopping"),
    "8: daemon stopped long ago": (
        cluster(node(1), stopped=(2,), unconnected=reached(ending="stopped", reached_s=601.0)),
        "no:not-connected yes yes"),
    "8: a spare node is cut off": (
        cluster(*ring(FOUR, FOUR, THREE), unsure=(4,)), "no:not-connected no:not-connected yes"),

    "9: awaited": (offline(awaited=True), "wait:reconnecting " * 3),
    "2: a turn outlasts the connections": (
        offline(stopping=1), "no:not-connected " * 2 + "wait:turn"),
    "2: a notice outlasts the connections": (
        offline(shutting_down=(1,)), "no:not-connected " * 2 + "wait:turn"),
    "9: needed the vote": (offline(needed_vote=True), "no:not-connected " * 2 + "no:needs-vote"),
    "9: shut down": (offline(needed_vote=True, stopped=True), "no:not-connected " * 2 + "yes"),
    "9: revoked": (offline(needed_vote=True, revoked=True), "no:not-connected " * 2 + "yes"),
    "9: needed no vote": (offline(), "no:not-connected " * 2 + "yes"),
}
# fmt: on


def abbreviate(answer):
    prefix = {Verdict.YES: "yes", Verdict.NOT_YET: "wait:", Verdict.NO: "no:"}[answer.verdict]
    return prefix + answer.why


@pytest.mark.parametrize("rule", RULES)
def test_rule(rule):
    snapshot, expected = RULES[rule]
    answers = [abbreviate(assess(snapshot, machine)) for machine in (1, 2, ARBITRATOR)]
    assert answers == expected.split()


@pytest.mark.parametrize(
    "snapshot",
    [cluster(alone(1)), cluster(denied(1)), cluster(denied(1, **NEW)), offline(needed_vote=True)],
)
def test_arbitrators_reason_names_the_missing_node(snapshot):
    assert "without pve2" in assess(snapshot, ARBITRATOR).because


def test_node_outside_the_ring_ignores_the_members_daemons():
    assert assess(cluster(*ring(THREE, FOUR, (1, 2))), 4) == YES


def test_every_cluster_must_agree():
    waits = assess(offline(awaited=True), ARBITRATOR)
    refuses = assess(cluster(alone(1)), ARBITRATOR)
    assert combine_for_arbitrator([]) == combine_for_arbitrator([("a", YES)]) == YES
    assert combine_for_arbitrator([("a", waits), ("b", refuses), ("c", YES)]) == replace(
        refuses, because="in b, it is needed for quorum without pve2"
    )


def test_longest_wait_gives_the_time():
    young = cluster(node(1), node(2, for_s=10.0), catching_up=(2,), catching_up_s=7.0, **HA)
    answered = add_answers(young, "in {:g} s".format)
    assert answered.nodes[0].ok_to_stop.not_before == answered.migrate_not_before == "in 290 s"
    assert answered.arbitrator_ok_to_stop == YES
    assert add_answers(cluster(**HA), str).migrate_not_before is None


def connected(node_id, for_s, **fields):
    """Return a node that was already in its ring when it connected."""
    return node(node_id, for_s=for_s, connected_for_s=for_s + 0.1, **fields)


# fmt: off
HA_WAITS = {
    "restart of the arbitrator": (connected(1, 20), connected(2, 10), 290),
    "one node has reported": (connected(1, 20), connected(2, 10, ha_for_s=900), 280),
    "both have reported": (connected(1, 20, ha_for_s=900), connected(2, 10, ha_for_s=900), 0),
    "restart of a daemon": (node(1, ha_for_s=900), connected(2, 10, ha_for_s=900), 0),
    "HA started late": (node(1, for_s=100, ha_for_s=100), connected(2, 99, ha_for_s=40), 260),
    "a clock was set": (node(1, for_s=100, ha_for_s=900), node(2, for_s=100, ha_for_s=900), 200),
    "the alert's time holds": (
        node(1, for_s=100, ha_for_s=100), connected(2, 95, ha_for_s=100), 205),
    "new ring, no report for it": (node(1, ring_for_s=30), node(2, ring_for_s=30), 270),
    "quorum not reported": (node(1, for_s=1, quorate=None), node(2, for_s=1, quorate=None), 299),
    "a late daemon's time holds": (
        node(1, for_s=100, ha_for_s=100), connected(2, 30, ha_for_s=100), 270),
    "HA has not started yet": (node(1, for_s=40), node(2, for_s=40, is_ha_stopped=True), 260),
    "HA stays stopped": (node(1), node(2, is_ha_stopped=True), 0),
    "split": (alone(1, for_s=10), denied(2, for_s=10), 0),
}
# fmt: on


@pytest.mark.parametrize("case", HA_WAITS)
def test_wait_for_ha(case):
    *nodes, wait_s = HA_WAITS[case]
    assert find_ha_wait_s(cluster(*nodes, **HA)) == wait_s


def test_ticking_wait_is_no_change_for_the_event_stream():
    answer = OkToStop(Verdict.NOT_YET, "ha", wait_s=20.0, not_before="2027-01-09T15:43:10Z")
    assert hash(answer) == hash(replace(answer, wait_s=17.0))
    assert hash(answer) != hash(replace(answer, not_before="2027-01-09T15:48:10Z"))
