"""The inputs and effects of the daemon's state machine (`core.py`), as plain values.

The daemon, its tests and the simulator all drive the same state machine: they feed it inputs, and
apply the effects that it returns, in order.

Times are in seconds on a monotonic clock, unless a name ends in `_ms`. The state machine numbers
its connections, and ignores inputs from any but the latest.

A *ring* is one Corosync membership, a *poll* passes the vote to Corosync, and the *heuristics* are
the administrator's health checks. For example, without a lease, a node that is connected to the
arbitrator and has heuristics goes through a ring change like this:

    Input                  Main effect
    RingChanged            RunHeuristics
    HeuristicsDone         Send, with the new ring and the result
    Received, with ACK     Poll, with `cast_vote` true
    TimerExpired           Poll again, before Corosync drops the vote
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from thirdvote.common.qdevice.settings import DeviceSettings
from thirdvote.core.protocol.client_rules import DisconnectCause
from thirdvote.core.protocol.messages import NodeName
from thirdvote.types import Heuristics, LogLevel, NodeInfo, RingId


@dataclass(frozen=True, slots=True)
class ConnectionMessage:
    """Base class of the inputs and effects that carry the number of a connection."""

    connection: int


@dataclass(frozen=True, slots=True)
class RingChanged:
    """A membership change has begun (Corosync's nodelist callback). Polls must name this ring."""

    ring_id: RingId
    members: tuple[NodeInfo, ...]


@dataclass(frozen=True, slots=True)
class QuorumChanged:
    """Corosync's quorum callback. `nodes` are sent to the arbitrator in this order."""

    quorate: bool
    nodes: tuple[NodeInfo, ...]


@dataclass(frozen=True, slots=True)
class ConfigChanged:
    """corosync.conf was reloaded, which also reset the device's timeouts in Corosync.

    Changed connection settings apply from the next connection on.
    """

    settings: DeviceSettings
    nodes: tuple[NodeInfo, ...]
    version: int | None
    # The token timeout that Corosync currently uses.
    token_ms: int | None = None
    names: tuple[NodeName, ...] = ()


@dataclass(frozen=True, slots=True)
class HeuristicsDone:
    """A heuristics run has finished. `result` is UNDEFINED if there were no commands to run."""

    run: int
    result: Heuristics


@dataclass(frozen=True, slots=True)
class ConnectResult(ConnectionMessage):
    """A TCP connection attempt has finished. `error` is empty if it succeeded."""

    error: str = ""


@dataclass(frozen=True, slots=True)
class Received(ConnectionMessage):
    """Data has arrived from the arbitrator. It is already decrypted."""

    data: bytes


@dataclass(frozen=True, slots=True)
class HandshakeCompleted(ConnectionMessage):
    """The TLS handshake has finished, and the arbitrator's certificate is valid."""


@dataclass(frozen=True, slots=True)
class ConnectionLost(ConnectionMessage):
    """The connection ended without a `Disconnect` effect. `reason` is for the log."""

    cause: DisconnectCause
    reason: str


@dataclass(frozen=True, slots=True)
class TimerExpired:
    """The time that `QdeviceStateMachine.deadline` returned has been reached."""


@dataclass(frozen=True, slots=True)
class Stop:
    """The daemon was asked to shut down cleanly."""


Input = (
    RingChanged
    | QuorumChanged
    | ConfigChanged
    | HeuristicsDone
    | ConnectResult
    | Received
    | HandshakeCompleted
    | ConnectionLost
    | TimerExpired
    | Stop
)


@dataclass(frozen=True, slots=True)
class Poll:
    """Report to Corosync whether the device votes for this node in the given ring."""

    ring_id: RingId
    cast_vote: bool


@dataclass(frozen=True, slots=True)
class SetTimeouts:
    """Set the device's timeouts in Corosync. The state machine adapts its poll interval."""

    # How long Corosync counts a vote after the last poll.
    timeout_ms: int
    # How long Corosync waits for the first poll in a new ring.
    sync_timeout_ms: int


@dataclass(frozen=True, slots=True)
class RunHeuristics:
    """Start a heuristics run, replacing any other. Reply with `HeuristicsDone` for this `run`."""

    run: int
    timeout_ms: int


@dataclass(frozen=True, slots=True)
class Connect(ConnectionMessage):
    """Open a connection, replacing any attempt in progress. Reply with `ConnectResult`."""

    # HOST:PORT, or empty for the address in corosync.conf.
    address: str = ""


@dataclass(frozen=True, slots=True)
class Send:
    """Send data to the arbitrator, encrypted if TLS has been established."""

    data: bytes


@dataclass(frozen=True, slots=True)
class StartHandshake:
    """Switch both directions to TLS. Reply with `HandshakeCompleted` or `ConnectionLost`."""

    # TLS data that has already arrived.
    early_data: bytes


@dataclass(frozen=True, slots=True)
class Disconnect:
    """Close the connection cleanly, or cancel the attempt to open it.

    If `after_s` is set, leave the connection open for that long instead, and ignore any data.
    Then abort it, as if this process had been killed.
    """

    after_s: float = 0.0


@dataclass(frozen=True, slots=True)
class SaveAddresses:
    """Store the addresses of all arbitrators for the next startup."""

    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Unregister:
    """Remove the device from Corosync."""


class LogEventName(StrEnum):
    """The names of log events. Other programs rely on these values."""

    VOTE = "vote"
    ARBITRATOR = "arbitrator"
    HEURISTICS = "heuristics"
    SETTINGS = "settings"


@dataclass(frozen=True, slots=True)
class EmitEvent:
    """Write an event to the log."""

    level: LogLevel
    topic: LogEventName
    text: str


Effect = (
    Poll
    | SetTimeouts
    | RunHeuristics
    | Connect
    | Send
    | StartHandshake
    | Disconnect
    | SaveAddresses
    | Unregister
    | EmitEvent
)
