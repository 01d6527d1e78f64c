"""Tests for the health, the summary sentence and the hint (`to_do`) shown for a cluster.

By default, `build_cluster` returns the cluster "office", whose nodes 1 and 2 are connected and
have the vote. `Absent` is a cluster with no connected node, and `KnownNode` a disconnected node.
"""

from dataclasses import replace

import pytest

from tests.support.samples.clusters import (
    BOOT_GUARD_TIMEOUTS,
    DENY_REASON,
    REJECTED_NODE,
    UNAUTHENTICATED_PEERS,
    build_cluster,
    build_degraded_cluster,
    build_node,
    build_node_names,
    build_split_cluster,
)
from thirdvote.api.shapes import (
    Absent,
    ClusterTimes,
    Health,
    Holder,
    KnownNode,
    ProblemKind,
    Refused,
)
from thirdvote.common.snapshot import Snapshot
from thirdvote.core.model.reasons import ReasonCode
from thirdvote.core.portable.quorum_device import Dependency
from thirdvote.explain import ProblemText
from thirdvote.explain.advice.cluster_advice import (
    REPAIR_LEDGER_STEP,
    RETRY_STEP,
)
from thirdvote.explain.health.cluster_health import (
    OTHER_ARBITRATOR_SUSPICION_S,
    TEST_ALGORITHM_TEXT,
    assess_cluster,
    assess_offline_cluster,
    build_simulation,
    describe_fatal_failures,
)
from thirdvote.explain.health.problems import build_view, needs_attention
from thirdvote.explain.phrases.rejections import describe_rejection, describe_unauthenticated_peers
from thirdvote.explain.rules.cluster_state import MAX_SHUTDOWN_S

NAMES = build_node_names("pve1", "pve2")
WAIT_REASON = "until 12:03:07 for node 2, which may still report quorum: silent since 12:02:51"


def problem_kinds(result):
    return [problem.kind for problem in result.problems]


def assess_without_node_2(node_2):
    """Assess a cluster whose node 1 still reports the disconnected node 2 as a member."""
    return assess_cluster(build_cluster(build_node(1), unconnected=(node_2,)))


@pytest.mark.parametrize(
    ("cluster", "health", "sentence", "may_fail"),
    [
        (build_cluster(), Health.GOOD, "both nodes are online and have the arbitrator's vote", 1),
        (
            build_split_cluster(),
            Health.ODD,
            "the nodes cannot reach each other; node 1 keeps running",
            1,
        ),
        (
            build_cluster(
                build_node(1, members=[1]),
                build_node(2, members=[2], ring="2.e", has_vote=False, connected_for_s=2.0),
            ),
            Health.ODD,
            "node 2 has just connected, and has not joined the others yet; node 1 keeps running",
            1,
        ),
        (
            build_cluster(
                build_node(1, members=[1]),
                build_node(2, [2], "2.e", has_vote=False, connected_for_s=2.0, reconnected=True),
            ),
            Health.ODD,
            "the nodes cannot reach each other; node 1 keeps running",
            1,
        ),
        (
            build_cluster(
                build_node(1, members=[1], connected_for_s=2.0),
                build_node(2, members=[2], ring="2.e", has_vote=False),
            ),
            Health.ODD,
            "node 1 has just connected, and has not joined the others yet; node 1 keeps running",
            1,
        ),
        (build_degraded_cluster(), Health.ODD, "node 2 is offline; node 1 keeps running", 0),
        (
            build_cluster(build_node(1)),
            Health.ODD,
            "both nodes are online, but node 2 is not connected to the arbitrator",
            0,
        ),
        (
            build_cluster(build_node(1, members=[1], has_vote=False), waiting=WAIT_REASON),
            Health.BAD,
            f"node 2 is offline, and the cluster has no quorum. The vote waits {WAIT_REASON}",
            None,
        ),
        (
            build_cluster(build_node(1, members=[]), build_node(2, members=[])),
            Health.ODD,
            "the nodes have connected, but have not reported their membership yet",
            None,
        ),
    ],
    ids=[
        "healthy",
        "split",
        "node 2 joining",
        "node 2 reconnecting",
        "node 1 joining",
        "offline",
        "disconnected",
        "vote waits",
        "no membership",
    ],
)
def test_condition_summarizes_cluster_health(cluster, health, sentence, may_fail):
    result = assess_cluster(cluster)
    assert result.health == health
    assert result.sentence == sentence
    assert result.may_fail == may_fail


@pytest.mark.parametrize(
    ("dependency", "description", "may_fail", "critical_node"),
    [
        (
            Dependency("arbitrator", 1),
            (
                "the arbitrator runs on pve1. If that node fails, the arbitrator's vote is lost "
                "with it"
            ),
            0,
            "pve1",
        ),
        (
            Dependency("arbitrator"),
            "the arbitrator is a guest of this cluster. If its",
            0,
            "another node",
        ),
        (
            Dependency("name-server"),
            "the DNS server that knows the arbitrator's address is a guest of this cluster. While",
            1,
            None,
        ),
    ],
    ids=["arbitrator on a node", "arbitrator as a guest", "DNS server as a guest"],
)
def test_dependency_on_cluster_is_reported(dependency, description, may_fail, critical_node):
    cluster = build_cluster(names=NAMES, dependencies=(dependency,))
    result = assess_cluster(cluster)

    assert result.sentence.startswith(
        f"both nodes are online and have the arbitrator's vote, but {description}"
    )
    assert result.health == Health.ODD
    assert result.may_fail == may_fail
    assert result.problems == ()
    assert result.steps[0].text == dependency.remedy
    if critical_node:
        fatal_failures = describe_fatal_failures(cluster)
        assert fatal_failures == f"if {critical_node} fails, the cluster loses quorum"

    with_rejection = assess_cluster(replace(cluster, refused=(REJECTED_NODE,)))
    assert description in with_rejection.sentence


@pytest.mark.parametrize("count", [4, 8])
def test_dependency_reduces_tolerated_failures_by_one(count):
    """When the arbitrator fails together with a node, two votes are lost."""
    node_ids = range(1, count + 1)
    nodes = [build_node(node_id, members=node_ids, configured=node_ids) for node_id in node_ids]
    independent = build_cluster(*nodes)
    dependent = build_cluster(*nodes, dependencies=(Dependency("arbitrator", 2),))

    assert assess_cluster(independent).may_fail == count // 2
    assert assess_cluster(dependent).may_fail == count // 2 - 1


@pytest.mark.parametrize(
    ("names", "sentence"),
    [
        (NAMES, "pve2 is offline; pve1 keeps running"),
        (build_node_names(None, "pve2"), "pve2 is offline; node 1 keeps running"),
    ],
)
def test_summary_uses_node_names(names, sentence):
    result = assess_cluster(build_degraded_cluster(names=names))
    assert result.sentence == sentence


def test_summary_names_disconnected_node():
    result = assess_cluster(build_cluster(build_node(1), names=NAMES))
    assert result.sentence.endswith("but pve2 is not connected to the arbitrator")


def test_summary_names_node_without_vote():
    result = assess_cluster(
        build_cluster(build_node(1), build_node(2, has_vote=False), names=NAMES)
    )
    assert result.sentence.endswith(f"but pve2 has no vote from the arbitrator: {DENY_REASON}")


def test_partition_with_quorum_comes_first():
    configured = (1, 2, 3, 4)
    cut_off = build_node(1, members=[1], ring="1.e", has_vote=False, configured=configured)
    majority = [
        build_node(node_id, members=[2, 3, 4], ring="2.e", configured=configured)
        for node_id in (2, 3, 4)
    ]

    first, second = assess_cluster(build_cluster(cut_off, *majority)).partitions

    assert first.nodes == (2, 3, 4)
    assert first.votes == 4
    assert first.quorate
    assert second.nodes == (1,)
    assert second.votes == 1
    assert not second.quorate


def test_three_way_split_is_critical():
    nodes = [
        build_node(
            number,
            members=[number],
            ring=f"{number}.e",
            has_vote=number == 1,
            configured=(1, 2, 3, 4),
        )
        for number in (1, 2, 3)
    ]
    result = assess_cluster(build_cluster(*nodes))

    assert result.health == Health.BAD
    assert result.lost == (4,)
    assert result.may_fail is None


def test_algorithm_test_is_a_warning():
    assert assess_cluster(build_cluster(algorithm="test")).headline == TEST_ALGORITHM_TEXT


LOST_HOLDER = Holder(node=1, connected=False, because="", until=None, until_s=None)


@pytest.mark.parametrize(
    ("votes", "holders", "hint"),
    [
        (
            (1, 0),
            (),
            (
                "start pve1, or repair the network there. The remaining nodes have too few "
                "votes, even with the arbitrator's vote"
            ),
        ),
        ((1, 1), (), "start pve1, or repair the network there"),
        (
            (1, 1),
            (LOST_HOLDER,),
            "start pve1, or repair the network there. Only if pve1 cannot start: disconnect",
        ),
    ],
    ids=["survivor has no vote", "no holder", "lost holder"],
)
def test_release_is_suggested_only_for_blocking_node(votes, holders, hint):
    times = ClusterTimes(
        token_ms=3000,
        timeout_ms=2500,
        sync_timeout_ms=30000,
        wait_for_all=False,
        votes=((0, 1), *enumerate(votes, start=1)),  # ID 0 is the quorum device
    )
    survivor = build_node(2, members=[2], has_vote=False)
    result = assess_cluster(
        build_cluster(
            survivor,
            algorithm="lms",
            times=times,
            names=NAMES,
            holders=holders,
        )
    )
    assert problem_kinds(result) == [ProblemKind.QUORUM, ProblemKind.LOST]

    if holders:
        assert result.to_do.startswith(hint)
    else:
        assert result.to_do == f"{hint}. In the manual, see 'No quorum'"


def test_disconnected_cluster_is_critical():
    result = assess_offline_cluster(Absent(name="office", nodes=(1, 2)))
    assert result.health == Health.BAD
    assert result.lost == (1, 2)
    assert problem_kinds(result) == [ProblemKind.CLUSTER]
    assert "see 'No node is connected'" in result.to_do


def test_losing_last_node_reports_lost_quorum():
    result = assess_offline_cluster(
        Absent(name="office", nodes=(1, 2), last=(1,), needed_vote=True, expected_votes=3)
    )

    assert result.health == Health.BAD
    assert result.lost == (2,)
    assert [partition.quorate for partition in result.partitions] == [False]
    assert result.sentence == "probably down: node 1 disconnected while node 2 was offline"
    assert result.expected_votes == 3
    assert result.quorum == 2
    assert problem_kinds(result) == [ProblemKind.QUORUM]


@pytest.mark.parametrize(
    ("fields", "expected"),
    [({"stopped": True, "may_be_off": (1, 2)}, [ProblemKind.CLUSTER]), ({"awaited": True}, [])],
)
def test_cluster_that_was_stopped_or_is_awaited_needs_no_help(fields, expected):
    view = build_view(Absent(name="office", nodes=(1, 2), **fields))
    result = view.condition
    assert result.health == (Health.GOOD if "stopped" in fields else Health.ODD)
    assert problem_kinds(result) == expected
    assert not needs_attention(view)


def test_stop_of_unknown_nodes_is_not_planned():
    assert needs_attention(build_view(Absent(name="office", stopped=True)))


@pytest.mark.parametrize(
    ("own_addresses", "address_text", "advice"),
    [
        (
            ("192.0.2.21",),
            "The host now has 192.0.2.21",
            "give the arbitrator's host the address 192.0.2.20 again",
        ),
        (
            (),
            "It has no address in any network",
            "check the network cable of the arbitrator's host",
        ),
    ],
    ids=["moved", "cut off"],
)
def test_lost_arbitrator_address_takes_precedence(own_addresses, address_text, advice):
    """The nodes cannot connect, regardless of any other information."""
    absent = Absent(
        name="office",
        needed_vote=True,
        last=(1,),
        stopped=True,
        lost_address="192.0.2.20",
        own_addresses=own_addresses,
    )
    result = assess_offline_cluster(absent)

    assert result.sentence == (
        f"the nodes were connected to 192.0.2.20, which this host no longer has. {address_text}"
    )
    assert result.health == Health.BAD
    assert problem_kinds(result) == [ProblemKind.CLUSTER]
    assert result.to_do.startswith(advice)


@pytest.mark.parametrize("ending", ["silent", "gave-up"])
def test_hint_for_cut_off_node_starts_with_network(ending):
    cut_off = KnownNode(node=2, ending=ending, reached=True, reached_s=40.0)
    hint = assess_without_node_2(cut_off).to_do
    assert hint.startswith("check the network between node 2 and the arbitrator. ")


def test_network_is_named_when_all_nodes_go_silent():
    silent = (KnownNode(node=1, ending="silent"), KnownNode(node=2, ending="silent"))
    hint = assess_offline_cluster(Absent(name="office", unconnected=silent)).to_do
    assert hint.startswith("if the nodes are down, start them. Check the network")
    assert "VPN or Internet connection" in hint


def test_cluster_that_runs_without_its_daemons_is_critical():
    """Corosync was restarted on node 1, but the daemon was not."""
    running_node = KnownNode(node=1, ending="stopped", reached=True, returned=True)
    result = assess_offline_cluster(
        Absent(
            name="office",
            stopped=True,
            unconnected=(running_node, KnownNode(node=2, ending="stopped")),
        )
    )

    assert result.sentence.startswith(
        "no node is connected, but node 1 was running when the last connection ended"
    )
    assert result.health == Health.BAD
    assert problem_kinds(result) == [ProblemKind.CLUSTER]
    assert result.steps[0].command == "corosync-qdevice-tool -s"
    assert result.steps[1].command == "systemctl restart corosync-qdevice"
    assert result.steps[1].host == "node 1"


def test_hint_checks_daemon_that_died_before_outage():
    ended = KnownNode(node=1, ending="killed", reached=True, reached_s=9.0)
    hint = assess_offline_cluster(
        Absent(name="office", unconnected=(ended, KnownNode(node=2, ending="silent")))
    ).to_do
    assert hint.startswith("if the nodes are down, start them. Check the quorum device on node 1")


def test_hint_checks_crashed_last_node_first():
    absent = Absent(
        name="office",
        needed_vote=True,
        last=(1,),
        unconnected=(KnownNode(node=1, ending="killed"),),
    )
    hint = assess_offline_cluster(absent).to_do
    assert hint.startswith(
        "check the power and network of node 1. If node 1 is running, check Corosync. "
        "Run `systemctl status corosync` on node 1. Start node 1. "
    )


def test_long_disconnection_suggests_second_arbitrator():
    disconnected = KnownNode(
        node=2, ending="silent", reached=True, reached_s=OTHER_ARBITRATOR_SUSPICION_S
    )
    result = assess_without_node_2(disconnected)
    assert result.sentence.endswith("both sides can get quorum after a split")
    assert "see 'The vote is missing'" in result.to_do

    brief = assess_without_node_2(replace(disconnected, reached_s=20.0))
    assert brief.sentence == "both nodes are online, but node 2 is not connected to the arbitrator"


def test_split_is_not_said_to_recover_by_itself():
    nodes = [build_node(node, members=[node], ring=f"{node}.e", has_vote=False) for node in (1, 2)]
    (step,) = assess_cluster(build_cluster(*nodes, waiting_until=30.0)).steps
    assert step.title == "check the network between the nodes"


@pytest.mark.parametrize(
    ("ending", "returned", "ha_guests", "is_warned"),
    [
        ("silent", False, "possible", True),
        ("hangs", False, "possible", True),
        (None, False, "possible", True),
        ("gave-up", False, "possible", True),
        ("stopped", True, "possible", True),
        ("killed", True, "possible", True),
        ("stopped", False, "possible", True),
        ("killed", False, "possible", True),
        ("silent", False, "none", False),
    ],
)
def test_unconnected_node_may_have_a_dead_lan(ending, returned, ha_guests, is_warned):
    node_2 = KnownNode(node=2, ending=ending, returned=returned, reached=True, reached_s=700.0)
    cluster = build_cluster(build_node(1), unconnected=(node_2,), ha_guests=ha_guests)
    steps = assess_cluster(cluster).steps
    assert ("guests unreachable" in steps[0].caution) is is_warned
    headings = [step.manual.heading for step in steps if step.manual]
    assert ("A node has no LAN" in headings) is is_warned
    assert "The vote is missing" in headings


@pytest.mark.parametrize(("ha_guests", "is_warned"), [("possible", True), ("none", False)])
def test_lan_may_be_dead_soon_after_a_shutdown(ha_guests, is_warned):
    """Both nodes have rebooted, so nobody saw node 2 leave."""
    node_2 = KnownNode(node=2, ending="stopped", stopped_cleanly=True, reached=True, reached_s=200)
    cluster = build_cluster(build_node(1), unconnected=(node_2,), ha_guests=ha_guests)
    (step,) = assess_cluster(cluster).steps
    assert ("dead LAN" in step.caution) is is_warned


def test_node_shutting_down_is_recognized():
    """The daemon stops first, then the guests, and Corosync last.

    The other node therefore still reaches it for a minute.
    """
    disconnected = KnownNode(node=2, ending="stopped", reached=True, reached_s=40.0)
    result = assess_without_node_2(disconnected)
    assert result.sentence == "node 2 is shutting down, or its daemon was stopped"
    assert result.to_do == (
        "unless node 2 is shutting down, start its daemon. Run `systemctl start "
        "corosync-qdevice` on node 2. In the manual, see 'The vote is missing'"
    )

    overdue = assess_without_node_2(replace(disconnected, reached_s=MAX_SHUTDOWN_S))
    assert overdue.sentence.startswith("both nodes are online, but node 2 is not connected")


def test_nodes_get_grace_period_to_reconnect():
    """Nodes reconnect after an arbitrator update, for example."""
    disconnected = KnownNode(node=2, reached=True, reached_s=2.0)
    early = assess_without_node_2(disconnected)
    assert early.steps == (RETRY_STEP,)
    later = assess_without_node_2(replace(disconnected, reached_s=20.0))
    assert later.to_do.startswith("check the quorum device on node 2")


def test_offline_cluster_shows_hint_of_rejection():
    result = assess_offline_cluster(Absent(name="office", stopped=True, refused=REJECTED_NODE))
    assert result.sentence == (
        f"no node has the arbitrator's vote. 192.0.2.3 is refused: {REJECTED_NODE.text}"
    )
    assert result.health == Health.ODD
    assert problem_kinds(result) == [ProblemKind.VOTE]
    assert result.steps[0].text == REJECTED_NODE.remedy

    dependent = Absent(name="office", last=(1,), needed_vote=True, refused=REJECTED_NODE)
    assert assess_offline_cluster(dependent).health is Health.BAD, "it needed the vote for quorum"


def test_older_snapshot_with_only_names_is_supported():
    (view,) = map(build_view, Snapshot({"clusters": [], "absent": [{"name": "office"}]}).clusters)
    assert view.name == "office"
    assert problem_kinds(view.condition) == [ProblemKind.CLUSTER]


def test_quorum_reported_by_nodes_takes_precedence():
    result = assess_cluster(build_cluster(build_node(1, members=[1], quorate=False)))
    assert result.sentence == "node 2 is offline, and the cluster has no quorum"


def test_node_may_report_quorum_without_the_vote():
    """The nodes cannot have one vote each then, so further failures cannot be forecast."""
    cluster = build_cluster(
        build_node(1, members=[1], has_vote=False, quorate=True),
        waiting=WAIT_REASON,
        waiting_until="2026-01-31T12:03:07+00:00",
    )

    result = assess_cluster(cluster)

    assert result.sentence == "node 2 is offline; node 1 keeps running"
    assert result.steps == ()
    assert result.may_fail is None
    assert build_simulation(cluster) is None


@pytest.mark.parametrize(
    "node_2_fields",
    [
        {"quorate": False},
        {"quorate": None},
        {"quorate": True, "has_vote": False, "why": ReasonCode.LEDGER_FAILS},
    ],
)
def test_no_forecast_while_node_lacks_vote_or_quorum(node_2_fields):
    cluster = build_cluster(build_node(1, quorate=True), build_node(2, **node_2_fields))
    assert assess_cluster(cluster).may_fail is None
    assert build_simulation(cluster) is None


def test_possibly_down_node_has_no_steps_yet():
    result = assess_cluster(build_cluster(build_node(1), unsure=(2,), names=NAMES))

    assert result.health == Health.ODD
    assert result.sentence == "pve2 may be down; pve1 keeps running"
    assert result.lost == (2,)
    assert result.steps == ()


def test_hint_for_unexplained_loss_starts_with_power():
    result = assess_cluster(
        build_degraded_cluster(unconnected=(KnownNode(node=2, address="192.0.2.2"),))
    )

    assert result.sentence == "node 2 is offline; node 1 keeps running"
    assert result.to_do.startswith("check the power and network of node 2")
    assert "`systemctl status corosync`" in result.to_do


@pytest.mark.parametrize(
    "setup",
    [
        {"ha_guests": "possible"},
        {"ha_guests": "possible", "is_without_ha": True},
        {"ha_guests": "none", "times": BOOT_GUARD_TIMEOUTS},
    ],
    ids=["HA", "no HA", "ha-guests off"],
)
@pytest.mark.parametrize(
    "cluster",
    [build_degraded_cluster(), build_degraded_cluster(stopped=(2,)), build_split_cluster()],
    ids=["failed", "shut down", "split"],
)
def test_first_step_on_the_node_warns_of_erased_data(cluster, setup):
    result = assess_cluster(replace(cluster, **setup))

    first, *later = (step for step in result.steps if step.action != "may-be-off")
    assert "node 2's return erases their unreplicated changes" in first.caution
    assert first.manual
    assert not any("unreplicated" in step.caution for step in later)
    assert "disable" not in result.to_do


@pytest.mark.parametrize("is_without_ha", [False, True])
@pytest.mark.parametrize(
    "cluster",
    [build_degraded_cluster(), build_degraded_cluster(stopped=(2,)), build_split_cluster()],
    ids=["failed", "shut down", "split"],
)
def test_ha_manager_is_advised_only_with_ha(cluster, is_without_ha):
    result = assess_cluster(replace(cluster, ha_guests="possible", is_without_ha=is_without_ha))
    assert ("ha-manager" in result.to_do) is not is_without_ha


@pytest.mark.parametrize(
    ("is_without_ha", "heading"),
    [(False, "Before you start a failed node"), (True, "Bring a node back")],
)
@pytest.mark.parametrize(
    "cluster", [build_degraded_cluster(), build_split_cluster()], ids=["failed", "split"]
)
def test_return_links_to_its_version_of_the_procedure(cluster, is_without_ha, heading):
    result = assess_cluster(replace(cluster, ha_guests="possible", is_without_ha=is_without_ha))
    assert result.steps[-1].manual.heading == heading


def test_cleanly_stopped_node_gets_shutdown_hint():
    result = assess_cluster(build_degraded_cluster(stopped=(2,), names=NAMES))
    assert result.sentence == "pve2 was shut down; pve1 keeps running"
    assert result.steps[0].command == "thirdvote may-be-off office pve2"
    assert result.steps[1].title == "start pve2 when you need it"


def test_refused_nodes_are_a_warning():
    result = assess_cluster(build_cluster(refused=(REJECTED_NODE,)))
    assert result.health is Health.ODD
    assert result.sentence.endswith(
        ". 192.0.2.3 is refused as node 1, because 192.0.2.1 is already connected as that node"
    )


def test_rejection_names_the_connected_node():
    result = assess_cluster(build_cluster(refused=(REJECTED_NODE,), names=build_node_names("pve1")))
    assert result.sentence.endswith(
        "192.0.2.3 is refused as node 1, because pve1 at 192.0.2.1 is already connected as "
        "that node"
    )


def test_several_rejections_are_counted():
    result = assess_cluster(build_cluster(refused=(REJECTED_NODE, REJECTED_NODE)))
    assert result.sentence.endswith(". 2 more nodes are refused, the first at 192.0.2.3")


def test_rejection_text_has_reason_and_hint():
    assert describe_rejection(REJECTED_NODE) == ProblemText(
        f"192.0.2.3 of office is refused: {REJECTED_NODE.text}", "rename one of the two clusters"
    )


def test_unauthenticated_peers_are_counted_without_hint():
    result = describe_unauthenticated_peers(UNAUTHENTICATED_PEERS)
    assert result.sentence.startswith(
        "40 connections without a valid certificate. The last one came from 198.51.100.7: "
    )
    assert result.hint == ""


def test_rejected_node_is_not_also_reported_missing():
    """Its daemon is running, so the hint for a missing node would not help."""
    refused = Refused(
        address="192.0.2.2",
        text="its certificate 1 is revoked",
        remedy="connect it again",
        cluster="office",
        node=2,
    )
    result = assess_cluster(build_cluster(build_node(1), refused=(refused,)))

    assert result.problems == ()
    assert result.steps[0].text == "connect it again"
    assert result.health == Health.ODD


def test_hint_for_new_node_refers_to_the_manual():
    """A restart does not help a node that replaces a lost one."""
    hint = assess_cluster(build_cluster(build_node(1), names=NAMES)).to_do
    assert "see 'The vote is missing'" in hint


def test_ledger_failure_has_its_own_hint():
    nodes = build_node(1), build_node(2, has_vote=False, why=ReasonCode.LEDGER_FAILS)
    assert assess_cluster(build_cluster(*nodes)).steps == (REPAIR_LEDGER_STEP,)
    alone = build_node(1, members=[1], has_vote=False, why=ReasonCode.LEDGER_FAILS)
    assert assess_cluster(build_cluster(alone)).steps == (REPAIR_LEDGER_STEP,)


def test_node_that_has_just_connected_is_not_lost():
    """The node has not reported its membership yet."""
    assert assess_cluster(build_cluster(build_node(1, members=()))).lost == (2,)
    assert assess_cluster(build_cluster(build_node(1), build_node(2, members=()))).lost == ()


def test_only_node_is_described_in_the_singular():
    condition = assess_cluster(build_cluster(build_node(1, members=[1], configured=[1])))
    assert condition.sentence.startswith("its only node is online and has the arbitrator's vote")
