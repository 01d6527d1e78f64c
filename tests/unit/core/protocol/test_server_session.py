"""Tests for `ServerSession`: every message in every stage, plus TLS, deadlines and leases.

A session is ANONYMOUS until PREINIT, NAMED until INIT, and then DEFERRED or JOINED. The first
argument of a message is its sequence number. Tags such as S1 refer to docs/differences.md.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.support.fakes.world import format_plain_reason
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.portable.reported_timeouts import MAX_TOKEN_MS
from thirdvote.core.protocol.codec import HEADER, Frame, FrameReader, decode, encode
from thirdvote.core.protocol.errors import ReplyCode
from thirdvote.core.protocol.messages import (
    STOCK_OPTIONS,
    AskForVote,
    EchoRequest,
    HeuristicsChange,
    Init,
    InitReply,
    Message,
    MessageType,
    NodeList,
    OptionType,
    Preinit,
    PreinitReply,
    ServerError,
    SetOption,
    StartTls,
    VoteInfoReply,
)
from thirdvote.core.protocol.server_session import (
    HANDLERS,
    Close,
    ConfigReported,
    JoinRequested,
    Reply,
    RequestReceived,
    ServerSession,
    Stage,
    StartHandshake,
    TlsState,
)
from thirdvote.core.settings import Limits, Settings
from thirdvote.types import (
    Algorithm,
    ClusterName,
    Heuristics,
    Lease,
    NodeId,
    NodeInfo,
    NodeListType,
    RingId,
    TieBreaker,
    TieBreakerMode,
    TlsSupport,
)

LIMITS = Limits()
TLS_OFF = Settings(tls=TlsSupport.UNSUPPORTED)
TLS_OPTIONAL = Settings(tls=TlsSupport.SUPPORTED)
TLS_REQUIRED = Settings(tls=TlsSupport.REQUIRED)
NO_CLIENT_CERTIFICATE = Settings(tls=TlsSupport.REQUIRED, client_certificate=False)

INIT = Init(
    sequence_number=2,
    supported_messages=(),
    supported_options=(),
    node_id=NodeId(1),
    algorithm=Algorithm.FFSPLIT,
    heartbeat_ms=8000,
    tie_breaker=TieBreaker(TieBreakerMode.LOWEST),
    ring_id=RingId(NodeId(1), 4),
)
PREINIT = Preinit(1, ClusterName(b"c"))

CLIENT_MESSAGES: dict[MessageType, Message] = {
    message.type: message
    for message in (
        PREINIT,
        StartTls(3),
        INIT,
        SetOption(3, heartbeat_ms=4000),
        EchoRequest(b"\0\0\0\4\0\0\0\3", 3),
        NodeList(3, NodeListType.QUORUM, quorate=True),
        AskForVote(3),
        VoteInfoReply(3),
        HeuristicsChange(3, Heuristics.PASS),
    )
}


def receive(session, data, now=0.0):
    """Feed bytes to the session, accept any node that asks to join, and return the outputs."""
    outputs = []
    for output in session.receive(data, now):
        outputs.append(output)
        if isinstance(output, JoinRequested):
            outputs.append(session.accept(output.init))
    return outputs


def decode_replies(outputs):
    reader = FrameReader(1 << 20)
    for output in outputs:
        if isinstance(output, Reply):
            reader.feed(output.data)
    messages = []
    while (frame := reader.next_frame()) is not None:
        assert isinstance(frame, Frame)
        messages.append(decode(frame.type, frame.body))
    return messages


def make_session(stage, settings=TLS_OFF, **callbacks):
    """Return a session that has been brought to `stage` at time 0."""
    session = ServerSession(settings, 0.0, **callbacks)
    if stage is not Stage.ANONYMOUS:
        receive(session, encode(PREINIT))
    if stage is Stage.DEFERRED:
        session.defer()
    if stage is Stage.JOINED:
        receive(session, encode(INIT))
    assert session.stage is stage
    return session


def exchange(session, message):
    """Send a message to the session, and return its only reply."""
    (reply,) = decode_replies(receive(session, encode(message)))
    return reply


class TestTable:
    def test_every_stage_handles_every_client_message(
        self,
    ):
        assert set(HANDLERS) == {Stage.ANONYMOUS, Stage.NAMED, Stage.DEFERRED, Stage.JOINED}
        for stage, handlers in HANDLERS.items():
            assert set(handlers) == set(CLIENT_MESSAGES), stage

    @pytest.mark.parametrize("stage", list(HANDLERS))
    @pytest.mark.parametrize(
        "kind",
        [kind for kind in MessageType if kind not in CLIENT_MESSAGES],
        ids=lambda kind: kind.name,
    )
    def test_server_messages_are_always_unexpected(self, stage, kind):
        body = b"\0\0\0\4\0\0\0\7"  # Only the sequence number 7.
        data = HEADER.pack(kind, len(body)) + body
        (message,) = decode_replies(receive(make_session(stage), data))

        assert message == ServerError(7, ReplyCode.UNEXPECTED_MESSAGE)

    @pytest.mark.parametrize(
        ("stage", "kind", "code"),
        [
            (Stage.ANONYMOUS, MessageType.STARTTLS, ReplyCode.PREINIT_REQUIRED),
            (Stage.ANONYMOUS, MessageType.INIT, ReplyCode.PREINIT_REQUIRED),
            (Stage.JOINED, MessageType.STARTTLS, ReplyCode.UNEXPECTED_MESSAGE),
            (Stage.JOINED, MessageType.INIT, ReplyCode.DUPLICATE_NODE_ID),
            *(
                (stage, kind, ReplyCode.INIT_REQUIRED)
                for stage in (Stage.ANONYMOUS, Stage.NAMED)
                for kind in MessageType
                if kind in CLIENT_MESSAGES and kind > MessageType.INIT
            ),
        ],
    )
    def test_out_of_order_message_is_rejected_without_closing(self, stage, kind, code):
        session = make_session(stage)
        reply = exchange(session, CLIENT_MESSAGES[kind])

        assert reply.error_code == code
        assert session.stage is stage

    @pytest.mark.parametrize(
        "kind",
        [
            MessageType.NODE_LIST,
            MessageType.ASK_FOR_VOTE,
            MessageType.VOTE_INFO_REPLY,
            MessageType.HEURISTICS_CHANGE,
        ],
    )
    def test_requests_of_joined_node_are_forwarded(self, kind):
        outputs = receive(make_session(Stage.JOINED), encode(CLIENT_MESSAGES[kind]))
        assert outputs == [RequestReceived(CLIENT_MESSAGES[kind])]

    @pytest.mark.parametrize(
        "message",
        [
            NodeList(3),
            NodeList(None, NodeListType.QUORUM, quorate=True),
            NodeList(3, NodeListType.MEMBERSHIP),
            NodeList(3, NodeListType.QUORUM),
            HeuristicsChange(3),
            Preinit(3),
        ],
        ids=repr,
    )
    def test_missing_option_is_rejected(self, message):
        reply = exchange(make_session(Stage.JOINED), message)
        assert reply.error_code == ReplyCode.OPTION_MISSING


class TestOneCertificateOneCluster:
    """The stock server checks the certificate once and allows the name to change later (S1)."""

    def start_tls(self, *names, settings=TLS_REQUIRED):
        """Return a session whose client has presented a certificate with these names."""
        session = make_session(Stage.NAMED, settings)
        (output,) = receive(session, encode(StartTls(2)))
        assert isinstance(output, StartHandshake)
        session.on_handshake_completed(names)
        return session

    @pytest.mark.differs("S30")
    def test_matching_certificate_is_accepted(self):
        session = self.start_tls(b"c")
        reply = exchange(session, INIT)
        assert reply.error_code == ReplyCode.NO_ERROR

    def test_non_utf8_name_matches_its_escaped_form(self):
        session = self.start_tls(rb"B\xfcro")
        receive(session, encode(Preinit(4, ClusterName(b"B\xfcro"))))
        reply = exchange(session, INIT)

        assert reply.error_code == ReplyCode.NO_ERROR

    @pytest.mark.parametrize(
        "names",
        [(), (b"C",), (b"c.",), (b"*",), (b"c\0",), (b"other", b"another"), (b"c", b"other")],
        ids=repr,
    )
    def test_mismatched_certificate_closes_connection(self, names):
        session = self.start_tls(*names)
        (output,) = receive(session, encode(INIT))

        assert isinstance(output, Close)
        assert session.stage is Stage.CLOSED

    @pytest.mark.differs("S1")
    def test_second_preinit_cannot_switch_cluster(self):
        session = self.start_tls(b"c")
        reply = exchange(session, SetOption(3, heartbeat_ms=8000))
        assert reply.error_code == ReplyCode.INIT_REQUIRED

        receive(session, encode(Preinit(4, ClusterName(b"victim"))))
        (output,) = receive(session, encode(INIT))
        assert isinstance(output, Close)

    def test_joined_node_cannot_change_cluster_name(self):
        session = make_session(Stage.JOINED)
        reply = exchange(session, Preinit(9, ClusterName(b"other")))
        assert reply.error_code == ReplyCode.UNEXPECTED_MESSAGE
        assert session.cluster_name == b"c"

        (reply,) = decode_replies(receive(session, encode(Preinit(10, ClusterName(b"c")))))
        assert isinstance(reply, PreinitReply)

    @pytest.mark.parametrize(
        ("names", "message"),
        [
            ((b"former",), "is for 'former'"),
            ((b"c", b"former"), "is for more than one cluster"),
            ((), "is for no cluster"),
        ],
        ids=["renamed", "two names", "no name"],
    )
    def test_close_reason_describes_wrong_certificate(self, names, message):
        (output,) = receive(self.start_tls(*names), encode(INIT))
        assert isinstance(output, Close)
        assert message in format_plain_reason(output.reason)

    @pytest.mark.parametrize(
        ("names", "ending"),
        [
            ([b"n%d" % number for number in range(1_200)], "'n0', 'n1', 'n2' and 1197 more"),
            ([b"x" * 40_000], f"'{'x' * 64}'…"),
        ],
        ids=["many names", "long name"],
    )
    def test_close_reason_shortens_names_of_huge_certificate(self, names, ending):
        (output,) = receive(self.start_tls(*names), encode(INIT))
        assert format_plain_reason(output.reason).endswith(ending)

    def test_certificate_is_ignored_if_not_required(self):
        session = self.start_tls(settings=NO_CLIENT_CERTIFICATE)
        reply = exchange(session, INIT)
        assert reply.error_code == ReplyCode.NO_ERROR


class TestTls:
    @pytest.mark.parametrize(
        "kind",
        [
            kind
            for kind in CLIENT_MESSAGES
            if kind not in (MessageType.PREINIT, MessageType.STARTTLS)
        ],
        ids=lambda kind: kind.name,
    )
    @pytest.mark.differs("S2")
    def test_required_tls_rejects_plain_messages(self, kind):
        session = make_session(Stage.NAMED, TLS_REQUIRED)
        reply = exchange(session, CLIENT_MESSAGES[kind])

        assert reply.error_code == ReplyCode.TLS_REQUIRED
        assert session.stage is Stage.NAMED

    def test_optional_tls_accepts_plain_nodes(self):
        assert make_session(Stage.JOINED, TLS_OPTIONAL).tls_state is TlsState.PLAIN

    @pytest.mark.differs("S29")
    def test_disabled_tls_rejects_starttls_and_closes(self):
        session = make_session(Stage.NAMED, TLS_OFF)
        outputs = receive(session, encode(StartTls(2)))

        assert decode_replies(outputs) == [ServerError(2, ReplyCode.UNEXPECTED_MESSAGE)]
        assert isinstance(outputs[-1], Close)

    def test_bytes_after_starttls_are_not_parsed_as_messages(self):
        session = make_session(Stage.NAMED, TLS_OPTIONAL)
        trailing = encode(INIT)

        assert receive(session, encode(StartTls(2)) + trailing) == [StartHandshake(trailing)]
        assert receive(session, trailing) == []

    @pytest.mark.differs("S28")
    def test_nested_starttls_is_rejected(self):
        session = make_session(Stage.NAMED, NO_CLIENT_CERTIFICATE)
        receive(session, encode(StartTls(2)))
        session.on_handshake_completed(())
        messages = decode_replies(receive(session, encode(StartTls(3))))

        assert messages == [ServerError(3, ReplyCode.UNEXPECTED_MESSAGE)]

    def test_unrequested_handshake_is_ignored(self):
        session = make_session(Stage.NAMED, TLS_REQUIRED)
        session.on_handshake_completed((b"c",))
        assert session.tls_state is TlsState.PLAIN


class TestDeadlines:
    def test_deadline_before_init_is_fixed(self):
        session = ServerSession(TLS_OFF, 100.0)
        receive(session, encode(PREINIT), now=105.0)
        assert session.deadline() == 100.0 + LIMITS.before_init_s

    @pytest.mark.differs("L14")
    def test_too_many_messages_before_init_close_connection(self):
        session = ServerSession(TLS_OFF, 0.0)
        outputs = receive(session, encode(PREINIT) * (LIMITS.messages_before_init + 5))

        assert len(decode_replies(outputs)) == LIMITS.messages_before_init
        assert outputs[-1] == Close(Reason(ReasonCode.TOO_MANY_MESSAGES, figures=(20,)))

    def test_joined_node_has_no_message_limit(self):
        session = make_session(Stage.JOINED)
        assert len(receive(session, encode(CLIENT_MESSAGES[MessageType.ECHO_REQUEST]) * 100)) == 100

    def test_every_message_extends_deadline_after_init(self):
        session = make_session(Stage.JOINED)
        receive(session, encode(CLIENT_MESSAGES[MessageType.ECHO_REQUEST]), now=50.0)
        assert session.deadline() == 62.0  # 1.5 heartbeats later.

        receive(session, encode(SetOption(3, heartbeat_ms=1000)), now=60.0)
        assert session.deadline() == 61.5

    def test_out_of_range_heartbeat_is_rejected(self):
        session = make_session(Stage.JOINED)
        reply = exchange(session, SetOption(3, heartbeat_ms=999))

        assert reply.error_code == ReplyCode.INVALID_HEARTBEAT
        assert session.heartbeat_ms == 8000

    @pytest.mark.differs("S5")
    def test_rejected_second_init_changes_nothing(self):
        """The stock server overwrites algorithm, node ID, ring, heartbeat and tie-breaker (S5)."""
        session = make_session(Stage.JOINED)
        other = Init(
            sequence_number=5,
            node_id=NodeId(9),
            algorithm=Algorithm.LMS,
            heartbeat_ms=1000,
            tie_breaker=TieBreaker(TieBreakerMode.HIGHEST),
            ring_id=RingId(NodeId(9), 8),
        )
        reply = exchange(session, other)

        assert reply.error_code == ReplyCode.DUPLICATE_NODE_ID
        assert session.heartbeat_ms == 8000


class TestDeferred:
    """The reply to INIT waits until the node's previous connection has been probed."""

    def defer_init(self):
        session = make_session(Stage.NAMED)
        for output in session.receive(encode(INIT), now=1.0):
            if isinstance(output, JoinRequested):
                session.defer()
        assert session.stage is Stage.DEFERRED
        return session

    def test_init_is_not_answered_immediately(self):
        session = make_session(Stage.NAMED)
        outputs = []

        for output in session.receive(encode(INIT), now=1.0):
            outputs.append(output)
            session.defer()

        assert [type(output) for output in outputs] == [JoinRequested]

    @pytest.mark.parametrize("kind", sorted(CLIENT_MESSAGES))
    def test_messages_are_rejected_while_deferred(self, kind):
        session = self.defer_init()
        reply = exchange(session, CLIENT_MESSAGES[kind])

        assert reply.error_code == ReplyCode.UNEXPECTED_MESSAGE
        assert session.stage is Stage.DEFERRED

    def test_accepted_node_is_joined(self):
        session = self.defer_init()
        (reply,) = decode_replies([session.accept(INIT)])

        assert isinstance(reply, InitReply)
        assert reply.error_code == ReplyCode.NO_ERROR
        assert session.stage is Stage.JOINED

    def test_rejected_node_may_retry(self):
        session = self.defer_init()
        (reply,) = decode_replies([session.reject(INIT, ReplyCode.DUPLICATE_NODE_ID)])

        assert isinstance(reply, InitReply)
        assert reply.error_code == ReplyCode.DUPLICATE_NODE_ID
        assert session.stage is Stage.NAMED

    def test_init_deadline_still_applies(self):
        assert self.defer_init().deadline() == LIMITS.before_init_s


LEASE = Lease(lease_ms=1_000, timeout_ms=500, sync_timeout_ms=1_000)


@pytest.mark.parametrize(
    ("lease", "is_accepted"),
    [
        (None, False),
        (LEASE, True),
        (Lease(lease_ms=LIMITS.lease_ms_min, timeout_ms=1, sync_timeout_ms=1), True),
        (Lease(lease_ms=LIMITS.lease_ms_min - 1, timeout_ms=1, sync_timeout_ms=1), False),
        (Lease(lease_ms=1_000, timeout_ms=500, sync_timeout_ms=LIMITS.heartbeat_ms_max + 1), False),
    ],
)
def test_lease_is_accepted_only_within_limits(lease, is_accepted):
    session = make_session(Stage.NAMED)
    receive(session, encode(replace(INIT, lease=lease)))
    assert session.lease == (lease if is_accepted else None)


@pytest.mark.parametrize(
    ("lease", "token_ms", "expected"),
    [
        pytest.param(LEASE, None, LEASE, id="older daemon"),
        pytest.param(LEASE, 0, LEASE, id="invalid"),
        pytest.param(LEASE, 2_300, replace(LEASE, token_ms=2_300), id="valid"),
        pytest.param(LEASE, 2**32 - 1, replace(LEASE, token_ms=MAX_TOKEN_MS), id="too long"),
        pytest.param(None, 2_300, None, id="no lease"),
    ],
)
def test_token_timeout_from_config_updates_lease(lease, token_ms, expected):
    session = make_session(Stage.NAMED)
    receive(session, encode(replace(INIT, lease=lease)))
    config = NodeList(
        9, NodeListType.INITIAL_CONFIG, nodes=(NodeInfo(NodeId(1)),), token_ms=token_ms
    )

    receive(session, encode(config))

    assert session.lease == expected


def test_callback_can_decline_lease():
    calls: list[tuple[ClusterName, Lease]] = []

    def decline_lease(cluster, lease):
        calls.append((cluster, lease))
        return False

    session = make_session(Stage.NAMED, accepts_lease=decline_lease)
    receive(session, encode(replace(INIT, lease=LEASE)))
    assert session.lease is None
    assert calls == [(session.cluster_name, LEASE)]


@pytest.mark.parametrize("supports_names", [False, True])
def test_name_option_is_offered_only_to_supporting_nodes(supports_names):
    options = (*STOCK_OPTIONS, OptionType.NODE_NAME) if supports_names else STOCK_OPTIONS
    session = make_session(Stage.NAMED)
    receive(session, encode(replace(INIT, supported_options=options)))
    (reply,) = decode_replies([session.accept(replace(INIT, supported_options=options))])

    assert reply.supported_options == options


@pytest.mark.parametrize("addresses", [None, (), ("a:5403", "b:5403")])
def test_only_group_member_offers_arbitrator_addresses(addresses):
    options = (*STOCK_OPTIONS, OptionType.ARBITRATOR)
    for node_options in (options, STOCK_OPTIONS):
        session = make_session(Stage.NAMED, arbitrators=lambda: addresses)
        init = replace(INIT, supported_options=node_options)
        receive(session, encode(init))
        (reply,) = decode_replies([session.accept(init)])
        assert reply.supported_options == (STOCK_OPTIONS if addresses is None else node_options)
        assert session.supports_discovery is (addresses is not None and node_options is options)


def test_names_are_reported_separately_from_config():
    session = make_session(Stage.JOINED)
    config = NodeList(
        9, NodeListType.CHANGED_CONFIG, config_version=4, nodes=(NodeInfo(NodeId(1)),)
    )
    names = ((NodeId(1), "pve1"),)
    outputs = receive(session, encode(replace(config, names=names)))

    assert outputs == [
        ConfigReported(names, 4),
        RequestReceived(config),
    ]
    assert receive(session, encode(config)) == [ConfigReported((), 4), RequestReceived(config)]
