"""Tests for `ClientSession`, the node's side of a connection.

The session does no I/O: each method returns outputs such as `Send` and `Close`. The first argument
of a message is its sequence number. The heartbeat is 8 s.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise

import pytest

from tests.golden.vectors.reader import message_vectors
from thirdvote.core.protocol.client_rules import (
    MAX_DISCOVERY_INTERVAL_S,
    MIN_DISCOVERY_INTERVAL_S,
    DisconnectAction,
    DisconnectCause,
    SessionState,
)
from thirdvote.core.protocol.client_session import (
    HANDLERS,
    ArbitratorsReceived,
    ClientSession,
    Close,
    Connected,
    CorosyncState,
    EchoAnswered,
    NodeIdentity,
    Send,
    StartHandshake,
    VoteReceived,
)
from thirdvote.core.protocol.codec import HEADER, Frame, FrameReader, decode, encode
from thirdvote.core.protocol.errors import ReplyCode
from thirdvote.core.protocol.messages import (
    STOCK_OPTIONS,
    AskForVote,
    AskForVoteReply,
    EchoReply,
    EchoRequest,
    HeuristicsChange,
    HeuristicsChangeReply,
    Init,
    InitReply,
    Message,
    MessageType,
    NodeList,
    NodeListReply,
    OptionType,
    Preinit,
    PreinitReply,
    ServerError,
    SetOption,
    SetOptionReply,
    StartTls,
    VoteInfo,
    VoteInfoReply,
)
from thirdvote.types import (
    Algorithm,
    ClusterName,
    Heuristics,
    NodeId,
    NodeInfo,
    NodeListType,
    NodeState,
    RingId,
    TieBreaker,
    TieBreakerMode,
    TlsSupport,
    Vote,
)

RING = RingId(NodeId(1), 9)
OTHER_RING = RingId(NodeId(1), 13)
NODES = (NodeInfo(NodeId(1)), NodeInfo(NodeId(2)))
QUORUM = (NodeInfo(NodeId(2), state=NodeState.MEMBER), NodeInfo(NodeId(1), state=NodeState.MEMBER))
IDENTITY = NodeIdentity(
    ClusterName(b"TestCluster"), NodeId(1), Algorithm.FFSPLIT, TieBreaker(TieBreakerMode.LOWEST)
)
COROSYNC_STATE = CorosyncState(
    RING, config=NODES, members=NODES, quorum=QUORUM, quorate=True, config_version=1
)
# An option with the sequence number 1.
ECHO_BODY_1 = b"\0\0\0\4\0\0\0\1"

INIT_REPLY = InitReply(
    error_code=0,
    supported_messages=tuple(range(18)),
    supported_options=tuple(range(24)),
    sequence_number=2,
    maximum_request_size=32_768,
    maximum_reply_size=32_768,
    supported_algorithms=(0, 1, 2, 3),
)


def receive(session, *messages, now=0.0):
    return session.receive(b"".join(encode(message) for message in messages), now)


def pack_frame(message_type, body):
    return HEADER.pack(message_type, len(body)) + body


def decode_message(data):
    reader = FrameReader(len(data))
    reader.feed(data)
    frame = reader.next_frame()
    assert isinstance(frame, Frame)
    assert reader.drain() == b""
    return decode(frame.type, frame.body)


def sent_messages(outputs):
    """Decode the sent messages, and assert that there are no other outputs."""
    assert all(isinstance(output, Send) for output in outputs), outputs
    return [decode_message(output.data) for output in outputs if isinstance(output, Send)]


def expect_close(outputs):
    """Return the only output, which must be a `Close`."""
    assert len(outputs) == 1
    assert isinstance(outputs[0], Close)
    return outputs[0]


def preinit_reply(tls=TlsSupport.UNSUPPORTED):
    return PreinitReply(1, tls_supported=tls, client_certificate_required=True)


def make_session(state, identity=IDENTITY, corosync_state=COROSYNC_STATE):
    """Return a session in `state` at time 0, with one echo pending if the state has echoes."""
    session = ClientSession(identity, corosync_state, connecting_since=0.0)
    session.start()
    if state is SessionState.CLOSED:
        session.on_connection_lost(DisconnectCause.END_OF_STREAM, "test")
    elif state is SessionState.HANDSHAKE:
        receive(session, preinit_reply(TlsSupport.SUPPORTED))
    elif state is not SessionState.PREINIT_SENT:
        receive(session, preinit_reply())
        if state is not SessionState.INIT_SENT:
            receive(session, INIT_REPLY)
            session.send_echo(0.0)
        if state is SessionState.RUNNING:
            session.send_initial_state()
    assert session.state is state
    return session


WELL_FORMED: dict[MessageType, Message] = {
    message.type: message
    for message in (
        Preinit(1, ClusterName(b"c")),
        preinit_reply(),
        StartTls(1),
        Init(1),
        INIT_REPLY,
        ServerError(1, ReplyCode.UNDECODABLE),
        SetOption(1),
        SetOptionReply(1),
        EchoRequest(ECHO_BODY_1),
        EchoReply(ECHO_BODY_1),
        NodeList(1, NodeListType.QUORUM, quorate=True),
        NodeListReply(1, NodeListType.MEMBERSHIP, RING, Vote.ACK),
        AskForVote(1),
        AskForVoteReply(1, Vote.ACK, RING),
        VoteInfo(1, Vote.ACK, RING),
        VoteInfoReply(1),
        HeuristicsChange(1, Heuristics.PASS),
        HeuristicsChangeReply(1, Vote.ACK, RING, Heuristics.PASS),
    )
}
NON_READING_STATES = (SessionState.HANDSHAKE, SessionState.CLOSED)


@pytest.mark.parametrize(
    "state", [state for state in SessionState if state not in NON_READING_STATES]
)
@pytest.mark.parametrize("message_type", list(MessageType))
def test_every_state_with_every_message(state, message_type):
    outputs = receive(make_session(state), WELL_FORMED[message_type])
    causes = [output.cause for output in outputs if isinstance(output, Close)]
    if message_type not in HANDLERS[state]:
        assert causes == [DisconnectCause.UNEXPECTED_MESSAGE]
    elif message_type is MessageType.SERVER_ERROR:
        assert causes == [DisconnectCause.SERVER_ERROR]
    else:
        assert causes == []


@pytest.mark.parametrize("state", NON_READING_STATES)
@pytest.mark.parametrize("message_type", list(MessageType))
def test_input_is_ignored_in_handshake_and_after_close(state, message_type):
    session = make_session(state)
    assert receive(session, WELL_FORMED[message_type]) == []
    assert session.state is state


@pytest.mark.parametrize("state", list(SessionState))
def test_closed_session_sends_nothing(state):
    session = make_session(state)
    session.on_connection_lost(DisconnectCause.END_OF_STREAM, "gone")
    assert session.state is SessionState.CLOSED
    assert session.deadline() is None

    for outputs in (
        session.start(),
        session.on_handshake_completed(),
        session.send_initial_state(),
        session.on_timer(1e9),
        session.send_echo(0.0),
        session.on_connection_lost(DisconnectCause.TLS_FAILED, "again"),
        session.on_membership_changed(OTHER_RING, NODES, Heuristics.PASS),
        session.on_config_changed(NODES, 2),
        session.on_quorum_changed(QUORUM, quorate=True),
        session.on_heuristics_changed(Heuristics.FAIL),
    ):
        assert outputs == []


STARTUP_VECTORS = [vector for vector in message_vectors() if "-boot-" in vector.name]


def captured(message, index=0):
    """Return the message of this type at `index` in the captured startup of the stock programs."""
    return [vector.data for vector in STARTUP_VECTORS if vector.message == message][index]


def test_plain_startup_matches_stock_client_bytes():
    session = ClientSession(IDENTITY, COROSYNC_STATE, connecting_since=0.0)
    assert session.start() == [Send(captured("PREINIT"))]
    assert session.receive(captured("PREINIT_REPLY"), now=0.0) == [Send(captured("INIT"))]
    assert session.receive(captured("INIT_REPLY"), now=0.0) == [
        Connected(tls=False, client_certificate_required=True)
    ]

    lists = [Send(captured("NODE_LIST", index)) for index in range(3)]
    assert session.send_initial_state() == [Send(captured("SET_OPTION")), *lists]
    assert session.receive(captured("SET_OPTION_REPLY"), now=0.0) == []

    _vote, *replies = session.receive(captured("VOTE_INFO"), now=0.0)
    assert replies == [Send(captured("VOTE_INFO_REPLY"))]

    for index in range(4):
        assert session.on_timer(8.0 + 8.0 * index) == [Send(captured("ECHO_REQUEST", index))]
        assert isinstance(session.receive(captured("ECHO_REPLY", index), now=0.0)[0], EchoAnswered)
    assert session.vote is Vote.ACK


def test_starttls_advances_sequence_and_keeps_early_bytes():
    session = ClientSession(IDENTITY, COROSYNC_STATE, connecting_since=0.0)
    session.start()
    outputs = session.receive(encode(preinit_reply(TlsSupport.REQUIRED)) + b"\x16\x03", 0.0)
    (starttls,) = [
        vector.data
        for vector in message_vectors()
        if vector.message == "STARTTLS" and "-tls-" in vector.name
    ]
    assert outputs == [Send(starttls), StartHandshake(b"\x16\x03")]

    (init,) = sent_messages(session.on_handshake_completed())
    assert isinstance(init, Init)
    assert init.sequence_number == 3

    connected = receive(session, replace(INIT_REPLY, sequence_number=3))[0]
    assert isinstance(connected, Connected)
    assert connected.tls


@pytest.mark.parametrize(
    ("client_tls", "server_tls"),
    [(TlsSupport.UNSUPPORTED, TlsSupport.REQUIRED), (TlsSupport.REQUIRED, TlsSupport.UNSUPPORTED)],
)
def test_incompatible_tls_settings_exit_daemon(client_tls, server_tls):
    session = make_session(SessionState.PREINIT_SENT, replace(IDENTITY, tls=client_tls))

    close = expect_close(receive(session, preinit_reply(server_tls)))

    assert close.cause is DisconnectCause.TLS_INCOMPATIBLE
    assert close.action is DisconnectAction.EXIT


def test_unexpected_handshake_completion_is_ignored():
    assert make_session(SessionState.RUNNING).on_handshake_completed() == []


def test_sequence_numbers_continue_after_reconnect():
    """PREINIT repeats the last number of the previous connection."""
    first = make_session(SessionState.RUNNING)
    assert first.last_sequence_number == 6

    second = ClientSession(
        IDENTITY,
        COROSYNC_STATE,
        connecting_since=0.0,
        last_sequence_number=first.last_sequence_number,
    )
    assert sent_messages(second.start()) == [Preinit(6, IDENTITY.cluster_name)]

    (init,) = sent_messages(
        receive(
            second,
            PreinitReply(
                6, tls_supported=TlsSupport.UNSUPPORTED, client_certificate_required=False
            ),
        )
    )
    assert isinstance(init, Init)
    assert init.sequence_number == 7


def test_set_option_is_skipped_without_option_23():
    """Option 23 is the keep-active-partition flag, so only the three node lists remain."""
    session = make_session(SessionState.INIT_SENT)
    outputs = receive(session, replace(INIT_REPLY, supported_options=tuple(range(23))))
    assert isinstance(outputs[0], Connected)

    messages = sent_messages(session.send_initial_state())
    assert [message.sequence_number for message in messages] == [3, 4, 5]


@pytest.mark.parametrize("supports_names", [False, True])
def test_names_are_sent_only_if_supported(supports_names):
    names = ((NodeId(1), "pve1"), (NodeId(2), "pve2"))
    session = ClientSession(IDENTITY, replace(COROSYNC_STATE, names=names), connecting_since=0.0)
    session.start()
    (init,) = sent_messages(receive(session, preinit_reply()))
    assert init.supported_options == (*STOCK_OPTIONS, OptionType.NODE_NAME)

    server_options = init.supported_options if supports_names else STOCK_OPTIONS
    receive(session, replace(INIT_REPLY, supported_options=server_options))
    sent_names = [
        message.names
        for message in sent_messages(session.send_initial_state())
        if isinstance(message, NodeList)
    ]
    assert sent_names == [names if supports_names else (), (), ()]

    (changed,) = sent_messages(session.on_config_changed(NODES, 2, names=names[:1]))
    assert changed.names == (names[:1] if supports_names else ())


def test_arbitrator_discovery_backs_off_to_one_minute():
    session = ClientSession(
        replace(IDENTITY, discovers_arbitrators=True), COROSYNC_STATE, connecting_since=0.0
    )
    session.start()
    (init,) = sent_messages(receive(session, preinit_reply()))
    assert init.supported_options == (*STOCK_OPTIONS, OptionType.ARBITRATOR)

    receive(session, replace(INIT_REPLY, supported_options=init.supported_options))
    session.send_initial_state()
    assert receive(session, SetOptionReply(3)) == []

    outputs = receive(session, SetOptionReply(3, arbitrators=("a:5403", "b:5403")))
    assert outputs == [ArbitratorsReceived(("a:5403", "b:5403"))]

    request_times = []
    while (now := session.deadline()) < 200:
        for message in sent_messages(session.on_timer(now)):
            if isinstance(message, EchoRequest):
                receive(session, EchoReply(message.body))
            else:
                assert isinstance(message, SetOption)
                request_times.append(now)
    intervals = [later - earlier for earlier, later in pairwise(request_times)]
    assert request_times[0] < 2 * MIN_DISCOVERY_INTERVAL_S
    assert intervals == sorted(intervals)
    assert intervals[-1] >= MAX_DISCOVERY_INTERVAL_S


def test_initial_state_is_sent_once():
    session = make_session(SessionState.RUNNING)
    assert session.send_initial_state() == []


def test_initial_state_includes_earlier_changes():
    session = make_session(SessionState.PREINIT_SENT)
    assert session.on_membership_changed(OTHER_RING, NODES[:1], Heuristics.PASS) == []

    (init,) = sent_messages(receive(session, preinit_reply()))
    assert isinstance(init, Init)
    assert init.ring_id == OTHER_RING

    receive(session, INIT_REPLY)
    assert session.on_config_changed(NODES[:1], 7) == []
    assert session.on_quorum_changed(QUORUM[:1], quorate=False) == []
    assert session.on_heuristics_changed(Heuristics.FAIL) == []
    _set_option, *node_lists = sent_messages(session.send_initial_state())
    assert node_lists == [
        NodeList(4, NodeListType.INITIAL_CONFIG, config_version=7, nodes=NODES[:1]),
        NodeList(
            5,
            NodeListType.MEMBERSHIP,
            ring_id=OTHER_RING,
            nodes=NODES[:1],
            heuristics=Heuristics.FAIL,
        ),
        NodeList(6, NodeListType.QUORUM, quorate=False, nodes=QUORUM[:1]),
    ]


def assert_init_reply_closes(overrides, cause, action):
    session = make_session(SessionState.INIT_SENT, replace(IDENTITY, uses_heuristics=True))

    close = expect_close(receive(session, replace(INIT_REPLY, **overrides)))

    assert close.cause is cause
    assert close.action is action


@pytest.mark.parametrize(
    "overrides",
    [
        {"sequence_number": 9, "error_code": None},
        {"sequence_number": None},
        {"maximum_request_size": None},
        {"maximum_reply_size": None},
        {"supported_messages": None},
        {"supported_options": None},
        {"supported_algorithms": None},
    ],
    ids=str,
)
def test_incomplete_init_reply_exits_daemon(overrides):
    assert_init_reply_closes(overrides, DisconnectCause.INCOMPLETE_MESSAGE, DisconnectAction.EXIT)


def test_init_sequence_number_is_checked_before_error_code():
    overrides = {"sequence_number": 9, "error_code": ReplyCode.INVALID_HEARTBEAT}
    assert_init_reply_closes(
        overrides, DisconnectCause.UNEXPECTED_SEQUENCE_NUMBER, DisconnectAction.EXIT
    )


@pytest.mark.parametrize(
    "overrides",
    [
        {"error_code": ReplyCode.TIE_BREAKER_DIFFERS, "maximum_reply_size": None},
        {"error_code": ReplyCode.ALGORITHM_DIFFERS},
        {"error_code": ReplyCode.DUPLICATE_NODE_ID},
    ],
    ids=lambda overrides: overrides["error_code"].name,
)
def test_temporary_rejection_causes_reconnect(overrides):
    assert_init_reply_closes(
        overrides, DisconnectCause.REFUSED_TEMPORARILY, DisconnectAction.RECONNECT
    )


@pytest.mark.parametrize("code", [ReplyCode.UNSUPPORTED_ALGORITHM, 99], ids=["known", "unknown"])
def test_permanent_rejection_exits_daemon(code):
    assert_init_reply_closes({"error_code": code}, DisconnectCause.REFUSED, DisconnectAction.EXIT)


@pytest.mark.parametrize(
    "overrides",
    [
        pytest.param({"maximum_request_size": 32_767}, id="request limit too low"),
        pytest.param({"maximum_reply_size": 16_777_217}, id="reply limit too high"),
        pytest.param({"supported_algorithms": (0, 2, 3)}, id="no ffsplit"),
        pytest.param({"supported_options": tuple(range(22))}, id="no heuristics"),
    ],
)
def test_incompatible_server_exits_daemon(overrides):
    assert_init_reply_closes(overrides, DisconnectCause.SERVER_INCOMPATIBLE, DisconnectAction.EXIT)


def test_heuristics_support_is_optional_if_unused():
    session = make_session(SessionState.INIT_SENT)

    outputs = receive(session, replace(INIT_REPLY, supported_options=(0,)))

    assert isinstance(outputs[0], Connected)


@pytest.mark.parametrize(
    "reply",
    [
        PreinitReply(None, tls_supported=TlsSupport.SUPPORTED, client_certificate_required=True),
        PreinitReply(1, tls_supported=None, client_certificate_required=True),
        PreinitReply(1, tls_supported=TlsSupport.SUPPORTED, client_certificate_required=None),
    ],
)
def test_incomplete_preinit_reply_exits_daemon(reply):
    session = make_session(SessionState.PREINIT_SENT)

    close = expect_close(receive(session, reply))

    assert close.cause is DisconnectCause.INCOMPLETE_MESSAGE


def test_wrong_preinit_sequence_number_exits_daemon():
    session = make_session(SessionState.PREINIT_SENT)

    close = expect_close(
        receive(
            session,
            PreinitReply(2, tls_supported=TlsSupport.SUPPORTED, client_certificate_required=True),
        )
    )

    assert close.cause is DisconnectCause.UNEXPECTED_SEQUENCE_NUMBER


@pytest.mark.parametrize(
    "state", [SessionState.PREINIT_SENT, SessionState.HANDSHAKE, SessionState.INIT_SENT]
)
def test_connect_times_out_after_one_heartbeat(state):
    session = make_session(state)
    assert session.deadline() == 8.0
    assert session.on_timer(7.999) == []

    close = expect_close(session.on_timer(8.0))
    assert close.cause is DisconnectCause.CONNECT_TIMEOUT
    assert close.action is DisconnectAction.RECONNECT


def test_connect_timeout_is_configurable():
    session = make_session(SessionState.INIT_SENT, replace(IDENTITY, connect_timeout_ms=1_500))
    assert session.deadline() == 1.5


@pytest.mark.parametrize(
    "make_message",
    [
        lambda vote, ring: NodeListReply(9, NodeListType.MEMBERSHIP, ring, vote),
        lambda vote, ring: AskForVoteReply(9, vote, ring),
        lambda vote, ring: HeuristicsChangeReply(9, vote, ring, Heuristics.PASS),
        lambda vote, ring: VoteInfo(9, vote, ring),
    ],
    ids=["NodeListReply", "AskForVoteReply", "HeuristicsChangeReply", "VoteInfo"],
)
@pytest.mark.parametrize("vote", list(Vote))
@pytest.mark.parametrize("ring", [RING, OTHER_RING])
def test_vote_counts_only_for_last_reported_ring(make_message, vote, ring):
    session = make_session(SessionState.RUNNING)
    message = make_message(vote, ring)
    outputs = receive(session, message)
    replies = [Send(encode(VoteInfoReply(9)))] if isinstance(message, VoteInfo) else []
    assert outputs == [VoteReceived(vote, ring, counts=ring == RING), *replies]

    is_applied = ring == RING and vote is not Vote.NO_CHANGE
    assert session.vote is (vote if is_applied else Vote.WAIT_FOR_REPLY)


def test_new_membership_suspends_vote_until_reply():
    session = make_session(SessionState.RUNNING)
    receive(session, VoteInfo(1, Vote.ACK, RING))
    assert session.vote is Vote.ACK

    outputs = session.on_membership_changed(OTHER_RING, NODES[:1], Heuristics.FAIL)
    report = NodeList(
        7, NodeListType.MEMBERSHIP, ring_id=OTHER_RING, nodes=NODES[:1], heuristics=Heuristics.FAIL
    )
    assert sent_messages(outputs) == [report]
    assert session.vote is Vote.WAIT_FOR_REPLY

    receive(session, VoteInfo(2, Vote.ACK, RING))
    assert session.vote is Vote.WAIT_FOR_REPLY

    receive(session, VoteInfo(3, Vote.NACK, OTHER_RING))
    assert session.vote is Vote.NACK


@pytest.mark.parametrize("field", ["sequence_number", "vote", "ring_id"])
def test_incomplete_vote_info_exits_daemon(field):
    message = replace(VoteInfo(1, Vote.ACK, RING), **{field: None})
    session = make_session(SessionState.RUNNING)

    close = expect_close(receive(session, message))

    assert close.cause is DisconnectCause.INCOMPLETE_MESSAGE


def test_changes_use_consecutive_sequence_numbers():
    session = make_session(SessionState.RUNNING)

    (config,) = sent_messages(session.on_config_changed(NODES[:1], None))
    (quorum,) = sent_messages(session.on_quorum_changed(QUORUM, quorate=False))
    (heuristics,) = sent_messages(session.on_heuristics_changed(Heuristics.FAIL))

    assert config == NodeList(7, NodeListType.CHANGED_CONFIG, nodes=NODES[:1])
    assert quorum == NodeList(8, NodeListType.QUORUM, quorate=False, nodes=QUORUM)
    assert heuristics == HeuristicsChange(9, Heuristics.FAIL)


def test_undefined_heuristics_are_not_reported():
    session = make_session(SessionState.RUNNING)
    assert session.on_heuristics_changed(Heuristics.UNDEFINED) == []

    (message,) = sent_messages(session.on_membership_changed(RING, NODES, Heuristics.UNDEFINED))
    assert isinstance(message, NodeList)
    assert message.heuristics is None


def test_oversized_node_list_is_not_sent():
    session = make_session(SessionState.RUNNING)
    many_nodes = tuple(NodeInfo(NodeId(node_id)) for node_id in range(1, 3_000))

    close = expect_close(session.on_config_changed(many_nodes, 2))

    assert close.cause is DisconnectCause.REQUEST_TOO_LONG


def test_echo_is_sent_every_heartbeat_after_init_reply():
    session = make_session(SessionState.INIT_SENT)
    receive(session, INIT_REPLY, now=100.0)
    assert session.deadline() == 108.0
    assert session.on_timer(107.0) == []
    assert sent_messages(session.on_timer(108.0)) == [EchoRequest(ECHO_BODY_1, 1)]
    assert session.deadline() == 116.0
    assert receive(session, EchoReply(ECHO_BODY_1), now=108.1) == [EchoAnswered(108.0)]

    (echo,) = sent_messages(session.on_timer(116.0))
    assert echo.sequence_number == 2


def test_unanswered_echo_causes_reconnect():
    session = make_session(SessionState.RUNNING)
    assert session.on_timer(7.9) == []

    close = expect_close(session.on_timer(8.0))
    assert close.cause is DisconnectCause.ECHO_UNANSWERED
    assert close.action is DisconnectAction.RECONNECT


def test_no_extra_echo_while_one_is_pending():
    assert make_session(SessionState.RUNNING).send_echo(1.0) == []


@pytest.mark.parametrize("state", [SessionState.JOINED, SessionState.RUNNING])
@pytest.mark.parametrize("body", [b"\0\0\0\4\0\0\0\2", b"\0\0\0\4\0\0\0\0"], ids=["2", "0"])
def test_wrong_echo_sequence_number_exits_daemon(state, body):
    session = make_session(state)

    close = expect_close(receive(session, EchoReply(body)))

    assert close.cause is DisconnectCause.UNEXPECTED_SEQUENCE_NUMBER


def test_echo_reply_without_sequence_number_exits_daemon():
    body = encode(SetOptionReply(heartbeat_ms=1_000))[HEADER.size :]
    session = make_session(SessionState.RUNNING)

    close = expect_close(receive(session, EchoReply(body)))

    assert close.cause is DisconnectCause.INCOMPLETE_MESSAGE


def test_unknown_message_exits_daemon():
    session = make_session(SessionState.RUNNING)
    unknown_type = 18

    close = expect_close(session.receive(pack_frame(unknown_type, b""), now=0.0))

    assert close.cause is DisconnectCause.UNEXPECTED_MESSAGE


def test_oversized_message_causes_reconnect():
    session = make_session(SessionState.RUNNING)
    close = expect_close(session.receive(pack_frame(MessageType.VOTE_INFO, bytes(32_768)), 0.0))

    assert close.cause is DisconnectCause.MESSAGE_TOO_LONG
    assert close.action is DisconnectAction.RECONNECT


def test_announced_maximum_reply_size_is_honored():
    session = make_session(SessionState.INIT_SENT)
    receive(session, replace(INIT_REPLY, maximum_reply_size=65_536))
    unknown_option = b"\x40\0\x80\0" + bytes(32_768)
    padded = encode(VoteInfo(1, Vote.ACK, RING))[HEADER.size :] + unknown_option
    outputs = session.receive(pack_frame(MessageType.VOTE_INFO, padded), now=0.0)

    assert VoteReceived(Vote.ACK, RING, counts=True) in outputs


def test_undecodable_message_causes_reconnect():
    session = make_session(SessionState.RUNNING)
    close = expect_close(session.receive(pack_frame(MessageType.VOTE_INFO, b""), now=0.0))

    assert close.cause is DisconnectCause.UNDECODABLE
    assert close.action is DisconnectAction.RECONNECT


def test_messages_after_fatal_error_are_ignored():
    session = make_session(SessionState.RUNNING)

    close = expect_close(
        receive(session, ServerError(1, ReplyCode.UNDECODABLE), VoteInfo(1, Vote.ACK, RING))
    )

    assert close.cause is DisconnectCause.SERVER_ERROR


def test_lms_reconnects_after_server_error():
    lms = replace(IDENTITY, algorithm=Algorithm.LMS)
    session = make_session(SessionState.RUNNING, lms)

    close = expect_close(receive(session, ServerError(1, ReplyCode.UNDECODABLE)))

    assert close.action is DisconnectAction.RECONNECT


@pytest.mark.parametrize("cut", range(1, 30))
def test_message_may_arrive_in_chunks(cut):
    data = encode(VoteInfo(1, Vote.ACK, RING))
    session = make_session(SessionState.RUNNING)
    outputs = session.receive(data[:cut], now=0.0) + session.receive(data[cut:], now=0.0)

    assert outputs == [VoteReceived(Vote.ACK, RING, counts=True), Send(encode(VoteInfoReply(1)))]
