"""Tests for the status text that `corosync-qdevice-tool` shows."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from thirdvote.common.qdevice.settings import DeviceSettings, HeuristicsMode, HeuristicsSettings
from thirdvote.core.protocol.client_rules import SessionState
from thirdvote.core.protocol.client_session import CorosyncState, NodeIdentity
from thirdvote.extras.node_daemon.core import HeuristicsTrigger, QdeviceStateMachine
from thirdvote.extras.node_daemon.status_text import format_status
from thirdvote.types import (
    Algorithm,
    ClusterName,
    Heuristics,
    NodeId,
    NodeInfo,
    NodeState,
    RingId,
    TieBreaker,
    TieBreakerMode,
    TlsSupport,
    Vote,
)

IDENTITY = NodeIdentity(
    ClusterName(b"office"),
    NodeId(1),
    Algorithm.FFSPLIT,
    TieBreaker(TieBreakerMode.LOWEST),
    connect_timeout_ms=8_000,
)
COROSYNC_STATE = CorosyncState(
    RingId(NodeId(1), sequence=9),
    config=(NodeInfo(NodeId(1), data_center_id=7), NodeInfo(NodeId(2))),
    members=(NodeInfo(NodeId(1)), NodeInfo(NodeId(2))),
    quorum=(NodeInfo(NodeId(2), state=NodeState.DEAD), NodeInfo(NodeId(1), state=NodeState.MEMBER)),
    quorate=True,
    config_version=3,
)
LAST_POLL = ("2026-11-24T04:13:14", True)  # the time, and whether the vote was cast

SHORT_TEXT = """\
Qdevice information
-------------------
Model:\t\t\tNet
Node ID:\t\t1
Configuration version:\t3
Configured node list:
    0\tNode ID = 1, Data center ID = 7
    1\tNode ID = 2
Membership node list:\t1, 2

Qdevice-net information
----------------------
Cluster name:\t\toffice
QNetd host:\t\t192.0.2.20:5403
Algorithm:\t\tFifty-Fifty split
Tie-breaker:\t\tNode with lowest node ID
State:\t\t\tConnected
"""


def make_daemon(
    settings=None, corosync_state=COROSYNC_STATE, vote=Vote.ACK, supports_keep_active_partition=True
):
    """Return a daemon state machine that is connected and has the vote."""
    daemon = QdeviceStateMachine(
        settings or DeviceSettings(IDENTITY, "192.0.2.20"), corosync_state, jitter=lambda: 0.5
    )
    daemon.session = SimpleNamespace(
        state=SessionState.RUNNING, supports_keep_active_partition=supports_keep_active_partition
    )
    daemon.tls_active = daemon.certificate_sent = True
    # `render` shows these times as the seconds of a fixed minute.
    daemon.connected_since = 10
    daemon.last_echo_reply_at = 52
    daemon.vote_caster.update(vote, 0.0)
    return daemon


def render(daemon, tls=TlsSupport.SUPPORTED, last_poll=LAST_POLL, verbose=True):
    return format_status(
        daemon,
        tls,
        expected_votes=3,
        last_poll=last_poll,
        format_time=lambda time: f"2026-11-24T04:13:{time}",
        verbose=verbose,
    )


def test_short_text_matches_stock_daemon():
    assert render(make_daemon(), verbose=False) == SHORT_TEXT


def make_settings(**changes):
    return DeviceSettings(replace(IDENTITY, **changes), "192.0.2.20")


@pytest.mark.parametrize(
    ("daemon", "line"),
    [
        (make_daemon(vote=Vote.ASK_LATER), "Poll timer running:\tNo"),
        (make_daemon(vote=Vote.NACK), "Poll timer running:\tYes"),
        (
            make_daemon(supports_keep_active_partition=False),
            "KAP Tie-breaker:\tUnsupported by QNetd",
        ),
        (make_daemon(make_settings(keep_active_partition=False)), "KAP Tie-breaker:\tDisabled"),
        (
            make_daemon(make_settings(algorithm=Algorithm.LMS)),
            "KAP Tie-breaker:\tAlgorithm hard-coded",
        ),
        (
            make_daemon(make_settings(algorithm=Algorithm.TEST)),
            "KAP Tie-breaker:\tUnsupported by algorithm",
        ),
        (make_daemon(make_settings(connect_timeout_ms=None)), "Connect timeout:\t8000ms"),
        (make_daemon(replace(make_settings(), ip_version=6)), "Force IP version:\t6"),
        (make_daemon(corosync_state=replace(COROSYNC_STATE, quorate=False)), "Quorate:\t\tNo"),
    ],
)
def test_lines_reflect_daemon_state(daemon, line):
    assert line in render(daemon).splitlines()


def test_tls_and_polls_are_shown():

    lines = render(make_daemon(), TlsSupport.UNSUPPORTED, last_poll=None).splitlines()

    assert {"TLS:\t\t\tUnsupported", "Last poll call:\t\tNever"} <= set(lines)


def test_lost_connection_shows_no_details():
    daemon = make_daemon()
    daemon.session = None

    lines = render(daemon).splitlines()

    assert lines[-1] == "State:\t\t\tConnect failed"


def test_heuristics_result_is_shown_per_trigger():
    settings = replace(make_settings(), heuristics=HeuristicsSettings(HeuristicsMode.SYNC))
    daemon = make_daemon(settings, replace(COROSYNC_STATE, heuristics=Heuristics.PASS))
    daemon.heuristics_results = {
        HeuristicsTrigger.MEMBERSHIP: Heuristics.PASS,
        HeuristicsTrigger.CONNECT: Heuristics.FAIL,
    }

    lines = render(daemon).splitlines()

    assert "Heuristics:\t\tEnabled only on sync" in lines
    assert "Heuristics result:\tPass (regular: Undefined, membership: Pass, connect: Fail)" in lines
    assert "Heuristics result:\tPass\n" in render(daemon, verbose=False)
