"""Tests for the advice given while Proxmox VE nodes have diverged configurations.

`released` lists the nodes that were declared off, and `marked` means that `thirdvote-take-over`
has marked the surviving copy as the current one. `tests/golden/incidents` has complete scenarios.
"""

from dataclasses import replace

import pytest

from tests.support.samples.clusters import (
    BOOT_GUARD_TIMEOUTS,
    LAST_QUORATE_HOLDER,
    build_cluster,
    build_degraded_cluster,
    build_node,
    build_split_cluster,
    build_stale_waiting_cluster,
)
from thirdvote.api.shapes import Absent, Hazard, Health
from thirdvote.core.model.reasons import ReasonCode
from thirdvote.explain.advice.pmxcfs_divergence import (
    LIST_GUESTS_COMMAND,
    advise_after_release,
    recommend_take_over,
)
from thirdvote.explain.health.cluster_health import (
    assess_cluster,
    assess_offline_cluster,
)
from thirdvote.explain.health.problems import build_view
from thirdvote.explain.screens.banner import describe_situation, second_line
from thirdvote.explain.screens.readiness import check_node_setup

# Node 2 waits for node 1, which is offline and has the latest HA state.
WAITING = build_stale_waiting_cluster()
OFFLINE = Absent(
    name="office", nodes=(1, 2), last=(1,), needed_vote=True, expected_votes=3, ha_guests="possible"
)


def is_takeover_on(step, host):
    return step.command == "thirdvote-take-over" and step.host == host


@pytest.mark.parametrize(
    ("cluster", "verb"),
    [(build_degraded_cluster(), "start"), (build_split_cluster(), "reconnect")],
    ids=["off", "cut off"],
)
def test_unmarked_takeover_warning_comes_first(cluster, verb):
    """Proxmox VE would keep the copy with more changes, and an HA guest would run twice."""
    assert assess_cluster(cluster).hazard is None

    unmarked = assess_cluster(replace(cluster, released=(2,), times=BOOT_GUARD_TIMEOUTS))

    assert unmarked.hazard is Hazard.STALE_NODE
    assert unmarked.sentence.startswith(f"do not {verb} node 2 yet: ")
    keep_away, mark = unmarked.steps
    assert keep_away.title == "do not start node 2 yet, and do not repair its network"
    assert is_takeover_on(mark, "node 1")


@pytest.mark.parametrize("times", [BOOT_GUARD_TIMEOUTS, None], ids=["guarded", "unguarded"])
def test_forced_node_is_never_told_to_stop(times):
    """Its quorum is all that keeps the vote from the other node."""
    forced = replace(WAITING.nodes[0], quorate=True, last_ack_or_nack="nack")

    condition = assess_cluster(replace(WAITING, nodes=(forced,), times=times))

    assert "shut down" not in condition.sentence
    assert [step.title for step in condition.steps] == [
        "leave node 2 running",
        "start node 1, or repair its network",
        "unplug the power cable of node 1",
        "release node 1",
    ]


def test_forced_node_is_not_said_to_start_no_guest():
    forced = replace(WAITING.nodes[0], quorate=True, last_ack_or_nack="nack")

    assert "guest can start" in second_line(build_view(WAITING))
    assert "guest can start" not in second_line(build_view(replace(WAITING, nodes=(forced,))))


def build_marked_early_cluster(*, quorate):
    return replace(
        WAITING,
        nodes=(replace(WAITING.nodes[0], quorate=quorate),),
        holders=(replace(LAST_QUORATE_HOLDER, why=ReasonCode.HA_GUESTS),),
        marked_early=True,
    )


def test_finished_forced_takeover_lets_the_other_node_start():
    cluster = build_marked_early_cluster(quorate=True)

    condition = assess_cluster(cluster)

    assert (condition.hazard, condition.warning, condition.stale_nodes) == (None, "", ())
    leave_running, start = condition.steps
    assert leave_running.title == "leave node 2 running"
    assert start.title == "start node 1, or repair its network"
    assert "migrate no VM" in start.text
    assert leave_running.manual.path == "forced-node#one-node-alone"
    assert start.manual.path == "forced-node#return-to-two-nodes"
    assert recommend_take_over(cluster) == advise_after_release(cluster, [1]) == ""


def test_forced_node_that_lost_quorum_keeps_the_other_off():
    """Nothing would keep the vote from the other node."""
    condition = assess_cluster(build_marked_early_cluster(quorate=False))

    assert condition.hazard is Hazard.STALE_NODE
    assert [step.title for step in condition.steps] == ["leave node 1 off"]


def test_takeover_command_is_shown_before_quorum():
    """Users run `thirdvote clusters` right after `thirdvote release`."""
    cluster = build_cluster(
        build_node(2, members=[2], has_vote=False, quorate=False),
        released=(1,),
        ha_guests="possible",
    )
    assert is_takeover_on(assess_cluster(cluster).steps[-1], "node 2")


def test_mark_ends_the_warning():
    marked = assess_cluster(replace(build_degraded_cluster(), released=(2,), marked=True))
    assert marked.hazard is None
    assert marked.sentence == assess_cluster(build_degraded_cluster()).sentence
    assert marked.steps[-1].title == "start node 2"


@pytest.mark.parametrize(
    "cluster",
    [
        build_cluster(released=(2,)),
        build_cluster(released=(2,), rejoined=(2,), may_run_twice=True),
        replace(build_degraded_cluster(), released=(2,), rejoined=(2,), may_run_twice=True),
    ],
    ids=["not yet recorded", "rejoined", "fenced since"],
)
def test_unmarked_rejoin_is_critical(cluster):
    rejoined = assess_cluster(cluster)
    assert rejoined.health == Health.BAD
    assert rejoined.hazard == Hazard.GUEST_RUNS_TWICE
    assert rejoined.health is not Health.GOOD
    assert rejoined.sentence.startswith("a guest may be running on two nodes: ")

    assert rejoined.steps[0].command == LIST_GUESTS_COMMAND


def test_marked_rejoin_is_healthy_with_replication_hint():
    rejoined = assess_cluster(build_cluster(released=(2,), rejoined=(2,)))
    assert rejoined.health == Health.GOOD
    assert rejoined.hazard is None
    assert "restore replication and HA states" in rejoined.to_do
    assert "five minutes" in rejoined.to_do


@pytest.mark.parametrize("stopped", [False, True])
@pytest.mark.parametrize(
    "fields", [{}, {"released": (2,), "marked": True}], ids=["no takeover", "marked"]
)
def test_offline_cluster_shows_safe_start_order(stopped, fields):
    offline = assess_offline_cluster(replace(OFFLINE, stopped=stopped, **fields))
    assert offline.hazard is None
    assert offline.steps[0].title.endswith("start only node 1, which had quorum last")
    assert "start node 2 when node 1 has quorum" in [step.title for step in offline.steps[1:]]


@pytest.mark.parametrize(
    "fields", [{}, {"stopped": True}, {"awaited": True}, {"lost_address": "192.0.2.20"}]
)
def test_unmarked_takeover_warning_persists_offline(fields):
    offline = assess_offline_cluster(replace(OFFLINE, released=(2,), **fields))
    assert offline.hazard is Hazard.STALE_NODE
    assert offline.sentence.startswith("do not start node 2 yet: ")
    assert is_takeover_on(offline.steps[1], "node 1")
    assert offline.steps[1].title.endswith("before you start node 2")


def test_other_offline_clusters_keep_their_advice():
    without_ha = replace(OFFLINE, ha_guests="none")

    after_failure = assess_offline_cluster(without_ha)
    after_shutdown = assess_offline_cluster(replace(without_ha, stopped=True))

    assert after_failure.to_do.startswith("start node 1. Only if node 1 cannot start, start node 2")
    assert "First start node 1, which was shut down last. " in after_shutdown.to_do


@pytest.mark.parametrize(
    ("fields", "first_step"),
    [
        ({}, "start node 1, or repair its network"),
        (
            {"unconnected": build_cluster(stopped=(1,)).unconnected},
            "start node 1, which was shut down last",
        ),
        (
            {"released": (2,), "marked": True},
            "start node 1, or repair its network",
        ),
    ],
)
def test_guarded_cluster_starts_the_lost_node_first(fields, first_step):
    waiting = assess_cluster(replace(WAITING, times=BOOT_GUARD_TIMEOUTS, **fields))

    assert waiting.sentence.startswith("node 1 ")
    assert waiting.sentence.endswith("and the cluster has no quorum until node 1 is back")
    check_guard, start, unplug, take_over = waiting.steps
    assert (check_guard.host, check_guard.command) == ("node 2", "systemctl is-active pve-ha-lrm")
    assert start.title == first_step
    assert unplug.title == "unplug the power cable of node 1"
    assert is_takeover_on(take_over, "node 2")
    assert take_over.last_resort.case == "only if node 1 cannot start"


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"times": replace(BOOT_GUARD_TIMEOUTS, boot_guard=False)},
        {"times": replace(BOOT_GUARD_TIMEOUTS, outdated=True)},
        {"times": BOOT_GUARD_TIMEOUTS, "released": (2,)},
    ],
    ids=["no report", "no guard", "outdated report", "abandoned copy"],
)
def test_waiting_node_is_shut_down_first_if_unprotected(fields):
    waiting = assess_cluster(replace(WAITING, **fields))
    assert waiting.warning == "shut down node 2 before you start node 1"
    assert waiting.sentence.startswith("shut down node 2 before you start node 1: ")
    assert waiting.to_do.startswith("shut down node 2 now. Do this even if node 1 is only restart")

    # An abandoned copy could replace the current one, even after node 1 has quorum.
    is_abandoned = "released" in fields
    restarts_node_2 = "Start node 2 again when node 1 has quorum. "
    keeps_node_2_off = "Leave node 2 off until you have run `thirdvote-take-over` on node 1. "
    assert (restarts_node_2 in waiting.to_do) is not is_abandoned
    assert (keeps_node_2_off in waiting.to_do) is is_abandoned
    assert (waiting.hazard is Hazard.STALE_NODE) is is_abandoned
    assert waiting.steps[2].title == "unplug the power cable of node 1, then start node 2 again"


def test_without_a_record_no_node_is_called_stale():
    waiting_holder = replace(LAST_QUORATE_HOLDER, node=2, connected=True)
    waiting = assess_cluster(replace(WAITING, holders=(LAST_QUORATE_HOLDER, waiting_holder)))
    assert waiting.steps[0].title == "find out which node had quorum last"
    assert waiting.steps[1].title == "if node 1 did, shut down node 2"
    assert "shut down" not in waiting.sentence


def test_wait_without_a_record_is_blamed_on_the_ledger():
    waiting_holder = replace(LAST_QUORATE_HOLDER, node=2, connected=True)
    view = build_view(replace(WAITING, holders=(LAST_QUORATE_HOLDER, waiting_holder)))
    assert "is back or you take over. The arbitrator's ledger was lost" in view.condition.sentence
    assert "ledger" in describe_situation(view)
    assert "ledger" not in describe_situation(build_view(WAITING))


@pytest.mark.parametrize("released", [(1,), (2,)])
def test_outdated_takeover_names_no_node(released):
    waiting_holder = replace(LAST_QUORATE_HOLDER, node=2, connected=True)
    waiting = replace(WAITING, holders=(LAST_QUORATE_HOLDER, waiting_holder), released=released)
    offline = replace(OFFLINE, last=(), needed_vote=False, released=released)

    for condition in (assess_cluster(waiting), assess_offline_cluster(offline)):
        assert condition.hazard is Hazard.STALE_NODE
        assert condition.warning == "do not start or reconnect a second node yet"
        assert condition.to_do.startswith("find out which node had quorum last")
    assert assess_cluster(replace(waiting, may_run_twice=True)).to_do.startswith("find out which")


def test_confirmation_overrides_an_outdated_takeover():
    confirmed = replace(LAST_QUORATE_HOLDER, why="ha-guests")
    waiting_holder = replace(LAST_QUORATE_HOLDER, node=2, connected=True)
    condition = assess_cluster(replace(WAITING, holders=(confirmed, waiting_holder), released=(2,)))
    assert condition.stale_nodes == (1,)
    assert condition.to_do.startswith("leave node 1 off. ")


def test_start_order_needs_only_the_ledger():
    offline = assess_offline_cluster(replace(OFFLINE, nodes=(1,)))
    assert "start only node 1" in offline.to_do


def test_second_takeover_is_not_hidden_by_the_first_warning():
    both = assess_cluster(replace(build_degraded_cluster(), released=(2,), may_run_twice=True))
    assert both.sentence.startswith(
        "a guest may be running on two nodes; do not start node 2 yet: "
    )
    assert both.to_do.startswith("do not start node 2 yet")
    assert is_takeover_on(both.steps[1], "node 1")


def test_offline_cluster_keeps_the_guest_warning():
    offline = assess_offline_cluster(Absent(name="office", nodes=(1, 2), may_run_twice=True))
    assert offline.hazard is Hazard.GUEST_RUNS_TWICE
    assert offline.sentence.startswith("a guest may be running on two nodes: ")


def test_several_waiting_nodes_get_release_hint():
    waiting = [
        build_node(node, members=[3, 4], has_vote=False, quorate=False, configured=(1, 2, 3, 4))
        for node in (3, 4)
    ]
    cluster = build_cluster(
        *waiting, holders=(LAST_QUORATE_HOLDER,), ha_guests="possible", times=BOOT_GUARD_TIMEOUTS
    )
    hint = assess_cluster(cluster).to_do

    assert "Run `thirdvote release office` on the arbitrator" in hint
    assert recommend_take_over(cluster) == ""
    assert "run `thirdvote-take-over` on node 3. " in advise_after_release(cluster, released=[1])


def test_ordinary_release_needs_no_takeover():
    cluster = replace(WAITING, holders=(replace(LAST_QUORATE_HOLDER, why="silent"),))
    assert recommend_take_over(cluster) == ""
    assert advise_after_release(cluster, released=[1]) == ""


def test_takeover_command_is_for_a_node_with_the_vote():
    all_nodes = (1, 2, 3, 4)
    cut_off = build_node(2, members=[2], has_vote=False, configured=all_nodes)
    voting = [build_node(node, members=[3, 4], configured=all_nodes) for node in (4, 3)]
    cluster = build_cluster(cut_off, *voting, released=(1,), times=BOOT_GUARD_TIMEOUTS)
    assert is_takeover_on(assess_cluster(cluster).steps[-1], "node 3")


def test_marked_takeover_does_not_hide_a_failing_ledger():
    cluster = build_cluster(
        build_node(1, members=[1], has_vote=False, why="ledger-fails"), released=(2,), marked=True
    )
    assert "repair the arbitrator's ledger" in assess_cluster(cluster).to_do


@pytest.mark.parametrize(
    ("fields", "is_recommended"),
    [
        ({"ha_guests": "possible"}, True),
        ({"ha_guests": "possible", "times": BOOT_GUARD_TIMEOUTS}, False),
        ({"ha_guests": "none", "times": replace(BOOT_GUARD_TIMEOUTS, boot_guard=False)}, True),
        ({"times": replace(BOOT_GUARD_TIMEOUTS, files_outdated=True)}, True),
        ({"ha_guests": "none"}, False),
    ],
)
def test_missing_guard_is_a_recommendation_not_an_alert(fields, is_recommended):
    cluster = build_cluster(**fields)
    assert check_node_setup(cluster).needs_tuning is is_recommended
    assert assess_cluster(cluster).health is Health.GOOD


def test_released_node_stays_off_until_the_vote_has_moved():
    fencing_holder = replace(
        LAST_QUORATE_HOLDER, why="ha-guests", until="2026-01-31T12:01:30Z", until_s=60.0
    )
    result = assess_cluster(
        replace(
            WAITING, holders=(fencing_holder,), waiting_until=fencing_holder.until, waiting_s=60.0
        )
    )

    assert result.hazard is Hazard.STALE_NODE
    assert result.sentence.startswith("do not start node 1 yet: ")
    assert result.to_do.startswith("leave node 1 off. The cluster recovers by itself. ")
    assert is_takeover_on(result.steps[1], "node 2")
    assert "is already running" in result.steps[1].caution


@pytest.mark.parametrize(
    ("ha_guests", "expected"), [("possible", "cannot take over"), ("none", "have quorum")]
)
def test_split_hint_depends_on_ha_guests(ha_guests, expected):
    hint = assess_cluster(replace(build_split_cluster(), ha_guests=ha_guests)).to_do
    assert expected in hint
    assert ("unreplicated changes" in hint) is (ha_guests == "possible")


def test_split_hint_warns_before_it_says_to_repair():
    """A shortened hint keeps only the first steps."""
    hint = assess_cluster(replace(build_split_cluster(), ha_guests="possible")).to_do
    before_repair, _ = hint.lower().split("repair the network")
    assert "do not restart" in before_repair


@pytest.mark.parametrize("has_command", [True, False])
def test_old_guard_comes_with_the_takeover_command(has_command):
    times = replace(BOOT_GUARD_TIMEOUTS, boot_guard=False, take_over=has_command)
    cluster = replace(WAITING, times=times)

    condition = assess_cluster(cluster)
    actions = [step.action for step in condition.steps if step.action]
    assert actions == (["take-over"] if has_command else ["take-over", "release"])
    assert ("command is missing" in condition.to_do) is not has_command
    assert ("outdated" in check_node_setup(cluster).note) is has_command
