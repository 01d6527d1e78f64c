"""Tests for `QdeviceStateMachine`, the pure core of the node daemon."""

from dataclasses import replace

import pytest

from tests.support.fakes.daemon_harness import (
    BOTH_NODES,
    FIRST_RING,
    LEASE,
    LOCAL_NODE,
    NEW_RING,
    QUORUM,
    DaemonHarness,
    filter_by_type,
    make_device_settings,
)
from thirdvote.common.qdevice.settings import HeuristicsMode, HeuristicsSettings
from thirdvote.core.protocol.client_rules import DisconnectCause
from thirdvote.core.protocol.messages import (
    AskForVote,
    AskForVoteReply,
    HeuristicsChange,
    Init,
    NodeList,
    NodeListReply,
    VoteInfoReply,
)
from thirdvote.extras.node_daemon.core import (
    INITIAL_BACKOFF_S,
    REJECTED_BACKOFF_S,
    SYNC_DEADLINE_RATIO,
    HeuristicsTrigger,
)
from thirdvote.extras.node_daemon.core_interface import (
    ConfigChanged,
    Connect,
    ConnectionLost,
    ConnectResult,
    Disconnect,
    EmitEvent,
    HeuristicsDone,
    Poll,
    QuorumChanged,
    Received,
    RingChanged,
    RunHeuristics,
    SetTimeouts,
    Stop,
    Unregister,
)
from thirdvote.types import (
    Algorithm,
    Heuristics,
    LogLevel,
    NodeId,
    NodeInfo,
    NodeListType,
    TlsSupport,
    Vote,
)

# Corosync's timeouts for the device, without and with a lease.
DEFAULT_TIMEOUTS = SetTimeouts(timeout_ms=10_000, sync_timeout_ms=30_000)
LEASE_TIMEOUTS = SetTimeouts(LEASE.timeout_ms, LEASE.sync_timeout_ms)
# Slightly more than the interval between echoes, which is a third of the lease.
ECHO_INTERVAL_S = 0.34
HEURISTICS = HeuristicsSettings(
    HeuristicsMode.ON, interval_ms=5_000, commands=(("ping", "/bin/true"),)
)


SETTINGS_WITH_HEURISTICS = make_device_settings(heuristics=HEURISTICS, uses_heuristics=True)


def test_node_reports_state_after_connecting():
    harness = DaemonHarness()
    assert harness.get_effects(Connect) == [Connect(connection=1)]

    harness.connect()
    kinds = [type(message).__name__ for message in harness.sent()]
    assert kinds == ["SetOption", "NodeList", "NodeList", "NodeList"]
    assert harness.get_effects(SetTimeouts) == [DEFAULT_TIMEOUTS]
    assert harness.polls() == []
    assert harness.has_logged(LogLevel.INFO, "connected to the arbitrator")


@pytest.mark.parametrize(("vote", "cast"), [(Vote.ACK, True), (Vote.NACK, False)])
def test_vote_is_polled_immediately_and_repeated(vote, cast):
    harness = DaemonHarness()
    harness.connect()
    harness.vote(vote)
    assert harness.polls() == [(FIRST_RING, cast)]
    assert harness.sent_types() == [VoteInfoReply]

    harness.wait(4.9)  # polls repeat every 5 s, half of the device's timeout
    assert harness.polls() == []

    harness.wait(0.2)
    assert harness.polls() == [(FIRST_RING, cast)]


@pytest.mark.parametrize("vote", [Vote.NO_CHANGE, Vote.WAIT_FOR_REPLY, Vote.ASK_LATER])
def test_undecided_votes_cause_no_poll(vote):
    harness = DaemonHarness()
    harness.connect()
    harness.vote(vote)
    assert harness.polls() == []
    assert harness.sent_types() == [VoteInfoReply]


def test_vote_change_is_logged_once():
    harness = DaemonHarness()
    harness.connect()
    harness.vote(Vote.ACK)
    assert harness.has_logged(LogLevel.INFO, "casts the arbitrator's vote for nodes 1, 2")

    harness.vote(Vote.ASK_LATER)
    harness.vote(Vote.ACK)
    assert harness.polls()
    assert not harness.get_effects(EmitEvent)

    harness.step(RingChanged(NEW_RING, LOCAL_NODE))
    harness.vote(Vote.ACK, NEW_RING)
    assert harness.has_logged(LogLevel.INFO, "casts the arbitrator's vote for node 1")

    harness.vote(Vote.NACK, NEW_RING)
    assert harness.has_logged(LogLevel.INFO, "casts no vote")


def test_vote_for_other_ring_is_ignored():
    harness = DaemonHarness()
    harness.connect()
    harness.vote(Vote.ACK, NEW_RING)
    assert harness.polls() == []
    assert harness.sent_types() == [VoteInfoReply]


def test_new_ring_is_reported_and_needs_new_vote():
    harness = DaemonHarness()
    harness.connect()
    harness.vote(Vote.ACK)

    harness.step(RingChanged(NEW_RING, LOCAL_NODE))
    (report,) = harness.sent()
    assert isinstance(report, NodeList)
    assert report.list_type == NodeListType.MEMBERSHIP
    assert report.ring_id == NEW_RING
    assert report.nodes == LOCAL_NODE
    assert harness.polls() == []

    harness.wait(7.0)  # longer than the poll interval
    assert harness.polls() == [], "Corosync waits for a vote in the new ring"

    reply = NodeListReply(
        report.sequence_number, list_type=NodeListType.MEMBERSHIP, ring_id=NEW_RING, vote=Vote.ACK
    )
    harness.receive(reply)
    assert harness.polls() == [(NEW_RING, True)]


def test_quorum_change_is_reported():
    harness = DaemonHarness()
    harness.connect()

    harness.step(QuorumChanged(quorate=True, nodes=QUORUM))

    (report,) = filter_by_type(NodeList, harness.sent())
    assert report.list_type == NodeListType.QUORUM


def test_configuration_change_is_reported():
    harness = DaemonHarness()
    harness.connect()
    harness.step(QuorumChanged(quorate=True, nodes=QUORUM))
    three_nodes = (*BOTH_NODES, NodeInfo(NodeId(3)))

    harness.step(ConfigChanged(make_device_settings(), three_nodes, version=2))

    (report,) = harness.sent()
    assert isinstance(report, NodeList)
    assert report.list_type == NodeListType.CHANGED_CONFIG
    assert report.nodes == three_nodes
    assert report.config_version == 2


def test_reload_sets_timeouts_again():
    harness = DaemonHarness().acquire_vote()
    harness.step(ConfigChanged(make_device_settings(), BOTH_NODES, version=1))
    assert harness.sent() == []
    assert harness.get_effects(SetTimeouts) == [LEASE_TIMEOUTS]
    assert harness.polls() == [(FIRST_RING, True)]


def test_node_rename_keeps_vote_while_disconnected():
    settings = make_device_settings(algorithm=Algorithm.TWO_NODE_LMS)
    harness = DaemonHarness(settings).acquire_vote(leased=False)
    harness.lose_connection("test")

    harness.step(ConfigChanged(settings, BOTH_NODES, version=1, names=((NodeId(1), "pve1"),)))
    assert harness.daemon.corosync_state.names
    assert harness.daemon.vote_caster.casts_vote

    # In contrast, a new configuration version ends the vote.
    harness.step(ConfigChanged(settings, BOTH_NODES, version=2))
    assert not harness.daemon.vote_caster.casts_vote


def test_new_connection_settings_need_restart():
    harness = DaemonHarness().acquire_vote()
    harness.step(
        ConfigChanged(replace(make_device_settings(), host="192.0.2.21"), BOTH_NODES, version=2)
    )
    assert harness.has_logged(LogLevel.WARNING, "restart this daemon")
    assert harness.get_effects(Disconnect) == []
    assert harness.daemon.vote_caster.casts_vote


@pytest.mark.parametrize(
    ("device_settings", "casts"),
    [
        (make_device_settings(lease=None), False),
        (make_device_settings(algorithm=Algorithm.LMS, lease=None), False),
        (make_device_settings(algorithm=Algorithm.LMS, lease=None, wait_for_all=True), True),
        (make_device_settings(algorithm=Algorithm.TWO_NODE_LMS, lease=None), True),
    ],
    ids=["ffsplit", "lms", "lms with wait_for_all", "2nodelms"],
)
def test_some_algorithms_keep_vote_while_disconnected(device_settings, casts):
    harness = DaemonHarness(device_settings)
    harness.connect()
    harness.vote(Vote.ACK)
    harness.lose_connection()
    assert harness.daemon.vote_caster.casts_vote is casts

    harness.step(RingChanged(NEW_RING, LOCAL_NODE))
    assert not harness.daemon.vote_caster.casts_vote, "a new ring must end the vote"


@pytest.mark.differs("C11")
def test_unanswered_echo_closes_connection():
    harness = DaemonHarness()
    harness.connect()
    harness.vote(Vote.ACK)
    harness.wait(16.1)  # two heartbeat intervals of 8 s
    assert (FIRST_RING, False) in harness.polls()
    assert harness.get_effects(Disconnect) == [Disconnect()]
    assert harness.has_logged(LogLevel.WARNING, "no connection to the arbitrator")


@pytest.mark.differs("C5", "C10")
def test_refused_connection_is_retried_with_backoff():
    harness = DaemonHarness(jitter=1.0)
    pauses = []
    for number in range(1, 8):
        harness.step(ConnectResult(number, "connection refused"))
        pauses.append(round(harness.wait_for(Connect), 3))
    assert pauses[0] == INITIAL_BACKOFF_S
    assert pauses == sorted(pauses)
    assert pauses[-1] == 5.0  # the maximum


def test_tls_failure_backoff_ignores_short_timeout():
    """An unenrolled node would otherwise start several TLS handshakes per second."""
    harness = DaemonHarness(make_device_settings(timeout_ms=1_000), jitter=1.0)
    for number in range(1, 8):
        harness.step(ConnectResult(number))
        harness.step(ConnectionLost(number, DisconnectCause.TLS_FAILED, "unknown certificate"))
        pause = harness.wait_for(Connect)
    assert pause == pytest.approx(REJECTED_BACKOFF_S, abs=0.01)


@pytest.mark.differs("C4")
def test_backoff_has_jitter():
    quick = DaemonHarness(jitter=0.0)
    slow = DaemonHarness(jitter=1.0)
    for harness in (quick, slow):
        harness.step(ConnectResult(connection=1, error="connection refused"))
    assert quick.get_effects(Connect)
    assert not slow.get_effects(Connect)


def test_repeated_error_is_logged_once():
    harness = DaemonHarness(jitter=0.0)
    harness.step(ConnectResult(connection=1, error="connection refused"))
    assert harness.has_logged(LogLevel.WARNING, "connection refused")

    harness.step(ConnectResult(connection=2, error="connection refused"))
    assert harness.has_logged(LogLevel.DEBUG, "connection refused")
    assert not harness.has_logged(LogLevel.WARNING, "connection refused")


@pytest.mark.differs("C6")
def test_rejected_handshake_causes_longer_backoff():
    harness = DaemonHarness(make_device_settings(tls=TlsSupport.REQUIRED), jitter=0.0)

    harness.exchange_preinit()
    assert harness.has_logged(
        LogLevel.WARNING, "TLS is unsupported at the arbitrator, and required here"
    )

    harness.wait(REJECTED_BACKOFF_S / 2 - 0.1)  # the least jitter halves the backoff
    assert not harness.get_effects(Connect)

    harness.wait(0.2)
    assert harness.get_effects(Connect) == [Connect(connection=2)]


def test_events_from_old_connection_are_ignored():
    harness = DaemonHarness(jitter=0.0)
    harness.connect()
    harness.lose_connection()
    harness.wait_for(Connect)
    assert harness.step(Received(1, b"rubbish")) == []
    assert harness.step(ConnectResult(connection=1)) == []


def test_timed_out_connection_attempt_is_replaced():
    harness = DaemonHarness(jitter=0.0)
    harness.wait(8.1)  # the connect timeout is 8 s
    assert harness.get_effects(Disconnect) == [Disconnect()]
    assert harness.get_effects(Connect) == [Connect(connection=2)]


@pytest.mark.differs("C7")
def test_heuristics_run_before_node_reports():
    harness = DaemonHarness(SETTINGS_WITH_HEURISTICS)
    assert harness.get_effects(RunHeuristics) == [RunHeuristics(run=1, timeout_ms=15_000)]

    harness.step(HeuristicsDone(run=1, result=Heuristics.PASS))
    assert harness.get_effects(Connect) == [Connect(connection=1)]

    harness.connect()
    assert harness.get_effects(RunHeuristics) == [RunHeuristics(run=2, timeout_ms=15_000)]
    assert harness.sent() == [], "the reports must wait for the heuristics"

    harness.step(HeuristicsDone(run=2, result=Heuristics.FAIL))
    reports = {report.list_type: report for report in filter_by_type(NodeList, harness.sent())}
    assert reports[NodeListType.MEMBERSHIP].heuristics is Heuristics.FAIL


def test_new_heuristics_run_serves_all_pending_triggers():
    harness = DaemonHarness(SETTINGS_WITH_HEURISTICS)
    harness.step(RingChanged(NEW_RING, LOCAL_NODE))
    assert harness.get_effects(RunHeuristics) == [RunHeuristics(run=2, timeout_ms=15_000)]
    assert harness.step(HeuristicsDone(run=1, result=Heuristics.PASS)) == []

    harness.step(HeuristicsDone(run=2, result=Heuristics.PASS))
    assert harness.get_effects(Connect) == [Connect(connection=1)], (
        "the second run must also serve the start"
    )
    assert harness.daemon.heuristics_results == {
        HeuristicsTrigger.START: Heuristics.PASS,
        HeuristicsTrigger.MEMBERSHIP: Heuristics.PASS,
    }


def test_periodic_heuristics_report_changed_result():
    harness = DaemonHarness(SETTINGS_WITH_HEURISTICS)
    harness.step(HeuristicsDone(run=1, result=Heuristics.PASS))
    harness.connect()
    harness.step(HeuristicsDone(run=2, result=Heuristics.PASS))

    harness.wait(HEURISTICS.interval_ms / 1_000 + 0.1)
    assert harness.get_effects(RunHeuristics) == [RunHeuristics(run=3, timeout_ms=5_000)]

    harness.step(HeuristicsDone(run=3, result=Heuristics.FAIL))
    assert harness.sent_types() == [HeuristicsChange]
    assert harness.has_logged(LogLevel.ERROR, "the heuristics fail now")


def test_heuristics_added_by_reload_run_periodically():
    harness = DaemonHarness()
    harness.connect()

    harness.step(ConfigChanged(make_device_settings(heuristics=HEURISTICS), BOTH_NODES, version=1))
    harness.wait(HEURISTICS.interval_ms / 1_000 + 0.1)

    (run,) = harness.get_effects(RunHeuristics)
    assert run.timeout_ms == 5_000


def test_init_requests_lease():
    harness = DaemonHarness()

    harness.exchange_preinit()

    (init,) = harness.sent()
    assert isinstance(init, Init)
    assert init.lease == LEASE


def test_lease_shortens_poll_interval():
    harness = DaemonHarness().acquire_vote()
    assert harness.daemon.lease == LEASE
    assert harness.polls() == [(FIRST_RING, True)]

    harness.wait(0.26)  # just over half of `LEASE.timeout_ms`

    assert harness.polls() == [(FIRST_RING, True)]


def test_changed_token_timeout_is_reported_once():
    harness = DaemonHarness().acquire_vote()

    for token_ms in (1_650, 1_000):
        harness.step(
            ConfigChanged(make_device_settings(), BOTH_NODES, version=1, token_ms=token_ms)
        )
        (report,) = harness.sent()
        assert isinstance(report, NodeList)
        assert report.list_type == NodeListType.CHANGED_CONFIG
        assert report.token_ms == token_ms

    harness.step(ConfigChanged(make_device_settings(), BOTH_NODES, version=1, token_ms=1_000))
    assert harness.sent() == []


def test_token_timeout_is_not_sent_to_stock_arbitrator():
    harness = DaemonHarness().acquire_vote(leased=False)

    harness.step(ConfigChanged(make_device_settings(), BOTH_NODES, version=2, token_ms=1_650))

    (report,) = harness.sent()
    assert isinstance(report, NodeList)
    assert report.token_ms is None


def test_lease_starts_when_answered_echo_was_sent():
    harness = DaemonHarness().acquire_vote()
    until = harness.daemon.vote_caster.lease_until
    assert harness.now < until <= harness.now + 1.0

    harness.wait(until - harness.now - 0.001)
    assert all(harness.polled_votes())

    harness.wait(0.002)
    assert set(harness.polls()) == {(FIRST_RING, False)}
    assert harness.has_logged(LogLevel.WARNING, "the lease has run out")


def test_vote_is_requested_again_after_lease_expires():
    harness = DaemonHarness().acquire_vote()
    harness.wait(1.01)  # just past the lease
    assert not harness.daemon.vote_caster.casts_vote

    harness.wait(ECHO_INTERVAL_S)
    (request,) = filter_by_type(AskForVote, harness.answer_echoes())
    harness.vote(Vote.ACK)
    assert harness.polls() == [], "a vote that predates the request must not count"

    harness.receive(AskForVoteReply(request.sequence_number, ring_id=FIRST_RING, vote=Vote.ACK))
    assert harness.polls() == [(FIRST_RING, True)]


def test_three_lease_periods_of_silence_close_connection():
    harness = DaemonHarness().acquire_vote()
    harness.wait(4.0)
    assert harness.get_effects(Disconnect) == [Disconnect()]


def test_new_ring_gets_no_vote_if_reply_is_late():
    harness = DaemonHarness().acquire_vote()
    harness.step(RingChanged(NEW_RING, LOCAL_NODE))
    for _ in range(2):
        harness.wait(ECHO_INTERVAL_S)
        assert harness.polls() == []
        harness.answer_echoes()
    harness.wait(0.35)
    assert harness.polls() == [(NEW_RING, False)]
    assert harness.has_logged(LogLevel.WARNING, "has not answered about the new ring in time")
    assert SYNC_DEADLINE_RATIO * LEASE.sync_timeout_ms < LEASE.sync_timeout_ms


def test_new_ring_is_denied_at_once_after_lease_expires():
    harness = DaemonHarness().acquire_vote()
    harness.wait(1.2)  # longer than the lease
    harness.step(RingChanged(NEW_RING, LOCAL_NODE))
    assert harness.polls() == [(NEW_RING, False)]


def test_disconnected_node_polls_without_heuristics_wait():
    """Heuristics cannot win the vote then, and a waiting Corosync reports the old quorum."""
    harness = DaemonHarness(SETTINGS_WITH_HEURISTICS)
    harness.step(HeuristicsDone(run=1, result=Heuristics.PASS))
    harness.step(RingChanged(NEW_RING, LOCAL_NODE))
    assert harness.polls() == [(NEW_RING, False)]
    assert harness.get_effects(RunHeuristics) == [RunHeuristics(run=2, timeout_ms=15_000)]


def start_heuristics_in_new_ring():
    """Return a daemon that runs heuristics in a new ring and has the old ring's vote."""
    harness = DaemonHarness(SETTINGS_WITH_HEURISTICS)
    harness.step(HeuristicsDone(run=1, result=Heuristics.PASS))
    harness.connect(leased=True)
    harness.answer_echoes()
    harness.step(HeuristicsDone(run=2, result=Heuristics.PASS))
    harness.vote(Vote.ACK)
    harness.step(RingChanged(NEW_RING, LOCAL_NODE))
    return harness


def test_corosync_waits_for_heuristics_only_during_lease():
    harness = start_heuristics_in_new_ring()
    assert harness.polls() == []

    harness.wait(LEASE.lease_ms / 1_000)
    assert (NEW_RING, False) in harness.polls()

    # Without a lease, the next ring is polled at once, and reported after the heuristics.
    harness.wait(0.5)
    third_ring = replace(NEW_RING, sequence=13)
    harness.step(RingChanged(third_ring, LOCAL_NODE))
    assert harness.polls() == [(third_ring, False)]

    harness.step(HeuristicsDone(run=4, result=Heuristics.PASS))
    assert NodeList in harness.sent_types()


def test_vote_for_old_ring_is_ignored_during_heuristics():
    """The arbitrator learns of the new ring only after the heuristics have finished."""
    harness = start_heuristics_in_new_ring()
    harness.wait(1.4)
    (request,) = filter_by_type(AskForVote, harness.answer_echoes())
    harness.receive(AskForVoteReply(request.sequence_number, ring_id=FIRST_RING, vote=Vote.ACK))
    assert harness.polls() == []

    harness.wait(0.5)
    assert not any(harness.polled_votes())


def test_vote_outlives_connection_until_lease_ends():
    harness = DaemonHarness(jitter=0.0).acquire_vote()
    harness.lose_connection("the arbitrator closed the connection")
    assert harness.polls() == []
    assert harness.daemon.vote_caster.casts_vote

    harness.wait_for(Connect)
    harness.connect(leased=True)
    assert harness.daemon.vote_caster.casts_vote

    harness.wait(1.0)
    assert (FIRST_RING, False) in harness.polls(), "the vote must end with the lease"


def test_vote_does_not_outlive_its_ring():
    harness = DaemonHarness().acquire_vote()
    harness.lose_connection("the arbitrator closed the connection")
    harness.step(RingChanged(NEW_RING, LOCAL_NODE))
    assert harness.polls()[-1] == (NEW_RING, False)
    assert not any(harness.polled_votes())


def test_arbitrator_may_stop_using_leases():
    harness = DaemonHarness(jitter=0.0).acquire_vote()
    harness.lose_connection()
    harness.wait_for(Connect)
    harness.connect(leased=False)
    assert harness.get_effects(SetTimeouts) == [DEFAULT_TIMEOUTS]

    harness.vote(Vote.ACK)
    harness.wait(7.0)
    assert (FIRST_RING, False) not in harness.polls()


@pytest.mark.parametrize("leased", [False, True])
def test_stop_withdraws_vote_first(leased):
    harness = DaemonHarness().acquire_vote(leased)

    effects = harness.step(Stop())

    actions = [type(effect) for effect in effects if not isinstance(effect, EmitEvent)]
    assert actions == [Poll, Unregister, Disconnect]
    assert harness.polls() == [(FIRST_RING, False)]
    assert harness.step(QuorumChanged(quorate=True, nodes=QUORUM)) == []


def test_two_node_lms_keeps_vote_on_stop():
    harness = DaemonHarness(make_device_settings(algorithm=Algorithm.TWO_NODE_LMS, lease=None))
    harness.connect()
    harness.vote(Vote.ACK)
    harness.step(Stop())
    assert harness.polls() == []
