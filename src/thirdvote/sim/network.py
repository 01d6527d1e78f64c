"""A model of the links between hosts, and of TCP connections over them.

A *link* is one direction between two hosts. Data is ordered within a connection, but not between
connections.

As on Linux, data that meets a broken link is retransmitted after 0.2 s, 0.4 s, 0.8 s and so on, so
it arrives some time after the link is repaired. It is lost only if one of the hosts loses power.
Data for a closed connection triggers a reset, which is not retransmitted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import Enum, auto
from math import cos, inf, tau
from random import Random
from typing import NamedTuple, Protocol

from thirdvote.sim.engine import Engine
from thirdvote.sim.schedule import ARBITRATOR

# Linux's minimum retransmission timeout. It doubles with each attempt, up to the maximum.
RETRANSMIT_S = 0.2
MAX_RETRANSMIT_S = 120.0

# When Linux sends an unanswered SYN, relative to the first one.
SYN_RETRY_TIMES_S = (0.0, 1.0, 3.0, 7.0)

# The shortest and longest time in which a wandering delay falls and rises again.
WANDER_PERIODS_S = (3.0, 40.0)

# The fingerprint of the certificate that all nodes share at the start.
INITIAL_FINGERPRINT = b"the cluster's"


class Payload(Enum):
    """The kinds of message on a connection.

    SERVER_HELLO and CLIENT_FINISHED model the TLS handshake as one round trip after STARTTLS.
    """

    DATA = auto()
    SERVER_HELLO = auto()
    CLIENT_FINISHED = auto()
    # A TLS close_notify, followed by the end of the stream.
    GOODBYE = auto()
    # The end of the stream, without a close_notify.
    END = auto()


class Endpoint(Protocol):
    """One end of a connection: a process, and the kernel of its host."""

    def on_message(self, connection: Connection, kind: Payload, data: bytes) -> None: ...
    def on_reset(self, connection: Connection) -> None: ...


class Listener(Protocol):
    """An arbitrator's listening socket."""

    def is_listening(self) -> bool: ...
    def accept(self, connection: Connection) -> Endpoint: ...


class _Delay(NamedTuple):
    """The extra latency of one link."""

    max_s: float
    wander: float
    period_s: float

    def seconds_at(self, now: float) -> float:
        dip = (1 - cos(tau * now / self.period_s)) / 2
        return self.max_s * (1 - self.wander * dip)


class Network:
    """The state of all hosts and links, and the open connections.

    `latency_s` is the maximum one-way latency. All hosts are initially off.
    """

    def __init__(self, engine: Engine, random: Random, latency_s: float) -> None:
        self.engine = engine
        self.powered: set[int] = set()
        # Called when a link or a host goes up or down.
        self.on_change: Callable[[], None] = lambda: None
        # The arbitrators, by host.
        self.listeners: dict[int, Listener] = {}
        self._random = random
        self._latency_s = latency_s
        self._split_links: frozenset[tuple[int, int]] = frozenset()
        self._lossy_links: set[tuple[int, int]] = set()
        self._delays: dict[tuple[int, int], _Delay] = {}
        # Fingerprints of hosts that no longer use the shared certificate.
        self.certificates: dict[int, bytes] = {}
        self._connection_count = 0
        self._open_connections: dict[int, Connection] = {}

    def is_link_up(self, source: int, target: int) -> bool:
        """Return whether packets from `source` reach `target`."""
        link = (source, target)
        powered = self.powered
        return (
            source in powered
            and target in powered
            and link not in self._split_links
            and link not in self._lossy_links
        )

    def can_communicate(self, host: int, other: int) -> bool:
        return self.is_link_up(host, other) and self.is_link_up(other, host)

    def latency(self, source: int, target: int) -> float:
        """Draw a random one-way latency, and add any injected delay."""
        base = self._latency_s * (0.2 + 0.8 * self._random.random())
        delay = self._delays.get((source, target))
        return base if delay is None else base + delay.seconds_at(self.engine.now)

    def max_round_trip_s(self, host: int, other: int) -> float:
        """Return the longest round trip that the current delays allow."""
        delays = (self._delays.get(link) for link in ((host, other), (other, host)))
        return 2 * self._latency_s + sum(delay.max_s for delay in delays if delay is not None)

    def split(self, sides: Iterable[Iterable[int]]) -> None:
        """Break all links between hosts on different sides. This replaces any earlier split."""
        side_by_host = {host: index for index, side in enumerate(sides) for host in side}
        self._split_links = frozenset(
            (source, target)
            for source in side_by_host
            for target in side_by_host
            if side_by_host[source] != side_by_host[target]
        )
        self.on_change()

    def drop_packets(self, source: int, target: int) -> None:
        """Drop all packets from `source` to `target` until `heal` is called."""
        self._lossy_links.add((source, target))
        self.on_change()

    def delay(self, source: int, target: int, seconds: float, wander: float = 0.0) -> None:
        """Delay packets from `source` to `target` until `heal` is called. See `SlowLink`."""
        period_s = self._random.uniform(*WANDER_PERIODS_S) if wander else inf
        self._delays[source, target] = _Delay(seconds, wander, period_s)

    def heal(self) -> None:
        self._lossy_links.clear()
        self._delays.clear()
        self.split(())

    def switch_on(self, host: int) -> None:
        self.powered.add(host)
        self.on_change()

    def switch_off(self, host: int) -> None:
        """Power off a host. Its peers are not notified that their connections are gone."""
        self.powered.discard(host)
        for connection in list(self._open_connections.values()):
            connection.lose_host(host)
        self.on_change()

    def dial(
        self,
        host: int,
        on_result: Callable[[Connection | None], None],
        arbitrator: int | None = None,
    ) -> ConnectAttempt:
        """Start connecting to the given arbitrator, or to any if it is None.

        `on_result` receives the connection, or None if every address refused it. It is not called
        if an address is unreachable.

        A group of arbitrators has one DNS name with several addresses. Each attempt tries them in a
        new random order.
        """
        arbitrators = list(self.listeners) if arbitrator is None else [arbitrator]
        if len(arbitrators) > 1:
            self._random.shuffle(arbitrators)
        return ConnectAttempt(self, host, arbitrators, on_result)

    def open(self, host: int, arbitrator: int = ARBITRATOR) -> Connection:
        """Establish a connection at once. The caller must set its `client`."""
        self._connection_count += 1
        connection = Connection(self, self._connection_count, host, arbitrator)
        self._open_connections[connection.number] = connection
        connection.server = self.listeners[arbitrator].accept(connection)
        return connection

    def forget(self, connection: Connection) -> None:
        self._open_connections.pop(connection.number, None)


class ConnectAttempt:
    """A pending `connect` call.

    It moves on to the next address when one refuses the connection, but not when one is silent. It
    has no timeout, so the caller must `cancel` it.
    """

    def __init__(
        self,
        network: Network,
        host: int,
        arbitrators: list[int],
        on_result: Callable[[Connection | None], None],
    ) -> None:
        self._network = network
        self._host = host
        self._arbitrators = arbitrators
        self._on_result = on_result
        # Whether the attempt was cancelled, or has delivered its result.
        self._is_finished = False
        # The index in `arbitrators` of the address that is being tried.
        self._address_index = 0
        self._try_address()

    def cancel(self) -> None:
        self._is_finished = True

    def _try_address(self) -> None:
        address_index = self._address_index
        for seconds in SYN_RETRY_TIMES_S:
            if seconds:
                self._network.engine.after(seconds, lambda: self._send_syn(address_index))
        self._send_syn(address_index)

    def _send_syn(self, address_index: int) -> None:
        if not self._is_current(address_index):
            return
        network = self._network
        host = self._host
        arbitrator = self._arbitrators[address_index]
        if network.can_communicate(host, arbitrator):
            round_trip = network.latency(host, arbitrator) + network.latency(arbitrator, host)
            network.engine.after(round_trip, lambda: self._on_syn_reply(address_index))

    def _is_current(self, address_index: int) -> bool:
        """Return whether the attempt is still waiting for the reply from this address."""
        return not self._is_finished and address_index == self._address_index

    def _on_syn_reply(self, address_index: int) -> None:
        network = self._network
        arbitrator = self._arbitrators[address_index]
        is_reachable = network.can_communicate(self._host, arbitrator)
        if not self._is_current(address_index) or not is_reachable:
            return
        if network.listeners[arbitrator].is_listening():
            self._is_finished = True
            self._on_result(network.open(self._host, arbitrator))
        elif address_index + 1 < len(self._arbitrators):
            self._address_index += 1
            self._try_address()
        else:
            self._is_finished = True
            self._on_result(None)


class _Segment(NamedTuple):
    """A message, with the number of messages that its sender had received."""

    kind: Payload
    data: bytes
    acknowledges: int


class Stream:
    """One direction of a connection.

    Attributes:
        last_arrival: When the latest message is due at the target, if the link is up.
        sent: The number of messages sent.
        received: The number of messages delivered. The last one arrived at `received_at`.
        acknowledged: The number of messages that data in the other direction has acknowledged.
        acknowledged_at: When the TCP ACK for the last delivered message reaches the
            sender, or infinity if the return link was down.
        blocked: The messages that are waiting for a retransmission.
    """

    def __init__(self, connection: Connection, source: int, target: int) -> None:
        self.connection = connection
        self.source = source
        self.target = target
        self.last_arrival = 0.0
        self.sent = 0
        self.received = 0
        self.received_at = -inf
        self.acknowledged = 0
        self.acknowledged_at = 0.0
        self.blocked: list[_Segment] = []
        self.retry_s = RETRANSMIT_S

    def send(self, kind: Payload, data: bytes = b"") -> None:
        network = self.connection.network
        self.sent += 1
        arrival = network.engine.now + network.latency(self.source, self.target)
        # A message must not overtake an earlier one that drew a longer latency.
        self.last_arrival = max(arrival, self.last_arrival)
        reverse = self._reverse
        if reverse.received_at == network.engine.now and reverse.acknowledged_at < inf:
            # An immediate reply carries the ACK, so the two share their fate.
            reverse.acknowledged_at = self.last_arrival
        segment = _Segment(kind, data, acknowledges=reverse.received)
        network.engine.at(self.last_arrival, lambda: self._on_arrival(segment))

    @property
    def _reverse(self) -> Stream:
        connection = self.connection
        return connection.down if self is connection.up else connection.up

    def _on_arrival(self, segment: _Segment) -> None:
        if self.connection.dead:
            return
        if self.blocked:
            self.blocked.append(segment)
        elif self.connection.network.is_link_up(self.source, self.target):
            self._deliver(segment)
        else:
            if self._reverse.acknowledged_at == self.connection.network.engine.now:
                self._reverse.acknowledged_at = inf
            self.blocked.append(segment)
            self.retry_s = RETRANSMIT_S
            self.connection.network.engine.after(self.retry_s, self._retry)

    def _retry(self) -> None:
        network = self.connection.network
        if self.connection.dead:
            return
        if not network.is_link_up(self.source, self.target):
            self.retry_s = min(2 * self.retry_s, MAX_RETRANSMIT_S)
            network.engine.after(self.retry_s, self._retry)
            return
        waiting = self.blocked
        self.blocked = []
        for segment in waiting:
            self._deliver(segment)

    def _deliver(self, segment: _Segment) -> None:
        self.received += 1
        self._reverse.acknowledged = segment.acknowledges
        connection = self.connection
        network = connection.network
        self.received_at = network.engine.now
        if network.is_link_up(self.target, self.source):
            self.acknowledged_at = network.engine.now + network.latency(self.target, self.source)
        else:
            self.acknowledged_at = inf
        connection.deliver(self.target, segment.kind, segment.data)


class Connection:
    """A TCP connection from a node to an arbitrator.

    The two ends close independently, and a peer learns of it in one of three ways:

        `close_client`, `close_server`   A last message arrives after all earlier data.
        `abort_client`                   A reset arrives, unless the link is down.
        `lose_host`                      Nothing is sent. The peer gets a reset only if its data
                                         arrives after the host is powered on again.

    Attributes:
        client: The node's end, or None if it is closed. Its kernel may still be sending.
        server: The arbitrator's end, likewise.
        up: The stream from the node to the arbitrator. `down` is the reverse.
        dead: Whether both ends are gone, so that data in flight is dropped.
        end_arrived: Whether the arbitrator's host knows that the node's end is closed.
        secured: Whether the node has completed the TLS handshake.
    """

    def __init__(
        self, network: Network, number: int, host: int, arbitrator: int = ARBITRATOR
    ) -> None:
        self.network = network
        self.number = number
        self.host = host
        self.arbitrator = arbitrator
        self.certificate = network.certificates.get(host, INITIAL_FINGERPRINT)
        self.client: Endpoint | None = None
        self.server: Endpoint | None = None
        self.up = Stream(self, host, arbitrator)
        self.down = Stream(self, arbitrator, host)
        self.dead = False
        self.end_arrived = False
        self.secured = False

    def deliver(self, target: int, kind: Payload, data: bytes) -> None:
        endpoint = self.server if target == self.arbitrator else self.client
        if endpoint is not None:
            endpoint.on_message(self, kind, data)
        else:
            self._send_reset(target)

    @property
    def is_usable(self) -> bool:
        """Whether the arbitrator's end is open and neither direction is blocked."""
        return self.server is not None and not self.up.blocked and not self.down.blocked

    def all_acknowledged(self) -> bool:
        """Return whether the arbitrator's kernel has a TCP ACK for everything it has sent."""
        down = self.down
        if down.received != down.sent:
            return False
        if down.acknowledged == down.sent or down.acknowledged_at <= self.network.engine.now:
            return True
        # As a simplification, a lost ACK is repeated as soon as the return link is up again.
        return down.acknowledged_at == inf and self.network.is_link_up(self.host, self.arbitrator)

    def close_client(self, kind: Payload) -> None:
        """Close the node's end with GOODBYE or END. Without TLS, END is sent in either case."""
        if self.client is not None:
            self.client = None
            self.up.send(kind if self.secured else Payload.END)

    def abort_client(self) -> None:
        """Reset the connection, as the kernel does for a killed process with unread data."""
        if self.client is not None:
            self.client = None
            self._send_reset(self.host)

    def close_server(self) -> None:
        if self.server is not None:
            self.server = None
            self.down.send(Payload.END)

    def lose_host(self, host: int) -> None:
        """Drop a host's end after a power cut, along with the data it had to retransmit."""
        if host not in (self.host, self.arbitrator):
            return
        stream = self.down if host == self.arbitrator else self.up
        stream.blocked.clear()
        self._drop_end(host)

    def _send_reset(self, source: int) -> None:
        """Send one RST from `source`. It does not overtake data that was sent earlier."""
        target = self.arbitrator if source == self.host else self.host
        sent_before = self.up if source == self.host else self.down
        if self.network.is_link_up(source, target):
            arrival = self.network.engine.now + self.network.latency(source, target)
            self.network.engine.at(
                max(arrival, sent_before.last_arrival), lambda: self._on_reset(target)
            )

    def _on_reset(self, target: int) -> None:
        endpoint = self.server if target == self.arbitrator else self.client
        if endpoint is not None:
            self._drop_end(target)
            endpoint.on_reset(self)

    def _drop_end(self, host: int) -> None:
        if host == self.arbitrator:
            self.server = None
        else:
            self.client = None
        if self.client is None and self.server is None:
            self.dead = True
            self.network.forget(self)
