"""States, limits and error handling for the node's end of a connection.

These are the rules that corosync-qdevice follows, and `client_session` implements them.

    PREINIT_SENT -> [HANDSHAKE ->] INIT_SENT -> JOINED -> RUNNING -> CLOSED

`client_session.HANDLERS` lists the messages that each state accepts. Any other message ends the
connection, and `RECONNECT_CAUSES` decides whether the daemon then reconnects or exits.

* Sequence numbers continue across connections, so pass one session's `last_sequence_number` to the
  next. Each request increments the number, except PREINIT, which repeats it. Echoes (heartbeats)
  have their own counter, which starts at 1 on each connection.
* In JOINED, the daemon runs its heuristics and then calls `send_initial_state`. Changes before that
  call are stored, and reach the arbitrator as part of INIT or of the initial state.
* A vote counts only for the ring (Corosync membership) that was sent last, in INIT or in a
  membership list. After a membership change, the node has no vote until one arrives for the new
  ring.
* An echo is sent once per heartbeat. Without a lease, the connection ends if the previous echo is
  still unanswered, so the node notices a silent arbitrator within two heartbeats.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto

from thirdvote.core.protocol.errors import ReplyCode
from thirdvote.core.protocol.messages import InitReply, MessageType, OptionType
from thirdvote.core.settings import MAX_REPLY_SIZE, MIN_REQUEST_SIZE
from thirdvote.types import Algorithm, TlsSupport

# The maximum message size in bytes, including the header, until INIT_REPLY announces the
# arbitrator's limits. The stock client uses the same value.
INITIAL_MESSAGE_SIZE = 32_768

# How often the node asks a group of arbitrators for their addresses. The interval roughly doubles
# from the minimum to the maximum, because a new leader does not know the other members at first.
MIN_DISCOVERY_INTERVAL_S = 5.0
MAX_DISCOVERY_INTERVAL_S = 60.0

# While the node may know several arbitrators, it gives up on one that is silent for this long,
# even if its lease would allow a longer wait.
ARBITRATOR_SILENCE_TIMEOUT_S = 3.0


class SessionState(Enum):
    """How far the node has got with joining the arbitrator."""

    PREINIT_SENT = auto()
    HANDSHAKE = auto()
    INIT_SENT = auto()
    # The arbitrator has accepted INIT, but the node has not sent its node lists yet.
    JOINED = auto()
    RUNNING = auto()
    CLOSED = auto()


class TlsChoice(Enum):
    """The result of comparing the TLS settings of both ends."""

    PLAIN = auto()
    TLS = auto()
    INCOMPATIBLE = auto()


def negotiate_tls(client: TlsSupport, server: TlsSupport) -> TlsChoice:
    """Decide whether to use TLS. `client` is the node's `quorum.device.net.tls` setting."""
    if client is TlsSupport.UNSUPPORTED:
        return TlsChoice.INCOMPATIBLE if server is TlsSupport.REQUIRED else TlsChoice.PLAIN
    if server is TlsSupport.UNSUPPORTED:
        return TlsChoice.INCOMPATIBLE if client is TlsSupport.REQUIRED else TlsChoice.PLAIN
    return TlsChoice.TLS


# A message that lacks one of its required fields ends the connection.
REQUIRED_FIELDS: Mapping[MessageType, tuple[str, ...]] = {
    MessageType.PREINIT_REPLY: ("sequence_number", "tls_supported", "client_certificate_required"),
    MessageType.INIT_REPLY: ("sequence_number", "error_code"),
    MessageType.SERVER_ERROR: ("error_code",),
    MessageType.ECHO_REPLY: ("sequence_number",),
    MessageType.NODE_LIST_REPLY: ("sequence_number", "list_type", "ring_id", "vote"),
    MessageType.ASK_FOR_VOTE_REPLY: ("sequence_number", "vote", "ring_id"),
    MessageType.VOTE_INFO: ("sequence_number", "vote", "ring_id"),
    MessageType.HEURISTICS_CHANGE_REPLY: ("sequence_number", "vote", "ring_id", "heuristics"),
}
# These are required only if the INIT_REPLY accepts the node.
REQUIRED_INIT_REPLY_FIELDS = (
    "maximum_request_size",
    "maximum_reply_size",
    "supported_messages",
    "supported_options",
    "supported_algorithms",
)


class DisconnectCause(Enum):
    """Why a connection ended. The caller detects END_OF_STREAM and TLS_FAILED."""

    END_OF_STREAM = auto()
    TLS_FAILED = auto()
    CONNECT_TIMEOUT = auto()
    ECHO_UNANSWERED = auto()
    MESSAGE_TOO_LONG = auto()
    UNDECODABLE = auto()
    UNEXPECTED_MESSAGE = auto()
    INCOMPLETE_MESSAGE = auto()
    # A reply has an unexpected sequence number.
    UNEXPECTED_SEQUENCE_NUMBER = auto()
    SERVER_ERROR = auto()
    TLS_INCOMPATIBLE = auto()
    # INIT was rejected with one of the TRANSIENT_ERROR_CODES.
    REFUSED_TEMPORARILY = auto()
    REFUSED = auto()
    # The arbitrator accepted the node, but `find_incompatibility` rejected the arbitrator.
    SERVER_INCOMPATIBLE = auto()
    REQUEST_TOO_LONG = auto()


class DisconnectAction(Enum):
    """What the daemon does after a connection has ended."""

    RECONNECT = auto()
    EXIT = auto()


# After any other cause the daemon exits, unless it uses the lms algorithm, which always reconnects.
RECONNECT_CAUSES = frozenset(
    {
        DisconnectCause.END_OF_STREAM,
        DisconnectCause.TLS_FAILED,
        DisconnectCause.CONNECT_TIMEOUT,
        DisconnectCause.ECHO_UNANSWERED,
        DisconnectCause.MESSAGE_TOO_LONG,
        DisconnectCause.UNDECODABLE,
        DisconnectCause.REFUSED_TEMPORARILY,
    }
)

# These errors are conflicts with another connection, so they can clear when that one ends.
TRANSIENT_ERROR_CODES = frozenset(
    {ReplyCode.TIE_BREAKER_DIFFERS, ReplyCode.ALGORITHM_DIFFERS, ReplyCode.DUPLICATE_NODE_ID}
)


def find_incompatibility(reply: InitReply, algorithm: Algorithm, uses_heuristics: bool) -> str:
    """Return why the node cannot use an arbitrator that accepted it, or "" if it can.

    `reply` must have all `REQUIRED_INIT_REPLY_FIELDS`.
    """
    assert reply.maximum_request_size is not None
    assert reply.maximum_reply_size is not None
    assert reply.supported_options is not None
    assert reply.supported_algorithms is not None
    if reply.maximum_request_size < MIN_REQUEST_SIZE:
        return (
            f"the arbitrator takes messages of {reply.maximum_request_size} bytes, "
            f"{MIN_REQUEST_SIZE} are needed"
        )
    if reply.maximum_reply_size > MAX_REPLY_SIZE:
        return (
            f"the arbitrator may send messages of {reply.maximum_reply_size} bytes, "
            f"{MAX_REPLY_SIZE} are the limit here"
        )
    if algorithm not in reply.supported_algorithms:
        return f"the arbitrator does not know the algorithm {algorithm.name.lower()}"
    if uses_heuristics and OptionType.HEURISTICS not in reply.supported_options:
        return "the arbitrator does not know heuristics"
    return ""


def format_error_code(code: int | None) -> str:
    """Return the code with its name, if it has one: "3 (tls required)"."""
    names = {int(member): member.name.lower().replace("_", " ") for member in ReplyCode}
    return f"{code} ({names[code]})" if code in names else str(code)
