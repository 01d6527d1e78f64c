"""A simulated `thirdvote node`: its real state machine inside a model of its process.

`thirdvote node` is the daemon that connects a node to the arbitrator, and passes the vote to
Corosync by *polling*. Its state machine does no I/O. Each callback here translates something from
the simulated network, Corosync or clock into an input for `_step`. `_apply_effect` then carries out
what the state machine asks for, and the alarm is set to its next deadline.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import assert_never

from thirdvote.common.qdevice import settings as configuration
from thirdvote.core.protocol.client_rules import DisconnectCause
from thirdvote.core.protocol.client_session import ClientSession, CorosyncState, NodeIdentity
from thirdvote.extras.node_daemon import core_interface as interface
from thirdvote.extras.node_daemon.core import QdeviceStateMachine
from thirdvote.sim.daemon import Daemon
from thirdvote.sim.network import Connection, Payload
from thirdvote.sim.schedule import Setup
from thirdvote.types import Heuristics, Lease, NodeInfo, RingId


class NodeDaemon(Daemon):
    """Feeds events to `QdeviceStateMachine`, and applies its effects to the simulated world."""

    def _init_state(self) -> None:
        self._device_settings = _build_settings(self._identity, self.setup)
        self._core: QdeviceStateMachine | None = None
        self._connection_id = 0
        # The ring of this process's last accepted poll, or None if there has been none.
        self._polled_ring: RingId | None = None
        # The arbitrators' addresses. They are saved on disk, so they survive a restart.
        self._saved_addresses: tuple[str, ...] = ()
        # Connections that the daemon no longer uses, but leaves open for a while.
        self._abandoned_connections: list[Connection] = []

    @property
    def session(self) -> ClientSession | None:
        return self._core.session if self._core is not None else None

    def _on_start(self) -> None:
        corosync = self.corosync
        ring = corosync.ring
        token_ms = round(self.setup.token_s * 1000)
        corosync_state = CorosyncState(
            ring_id=ring.ring_id,
            config=self._configured_nodes,
            members=ring.node_infos,
            quorum=corosync.quorum_list(),
            quorate=corosync.report.quorate,
            config_version=1,
            token_ms=token_ms,
        )
        self._polled_ring = None
        self._core = QdeviceStateMachine(
            self._device_settings, corosync_state, self.random.random, self._saved_addresses
        )
        self._apply_effects(self._core.start(self.clock.now()))

    def lose_power(self) -> None:
        self._abandoned_connections.clear()
        super().lose_power()

    def _on_exit(self) -> None:
        self._core = None
        while self._abandoned_connections:
            self._abandoned_connections.pop().abort_client()

    def _shut_down(self) -> None:
        self._log("ends in order")
        self.exited_at = self.engine.now
        self._step(interface.Stop())
        self._tear_down()

    def _step(self, event: interface.Input) -> None:
        if self._core is not None:
            self._apply_effects(self._core.step(event, self.clock.now()))

    def _apply_effects(self, effects: list[interface.Effect]) -> None:
        for effect in effects:
            self._apply_effect(effect)
        self._alarm.set(self._core.deadline() if self._core is not None else None)

    def _apply_effect(self, effect: interface.Effect) -> None:
        match effect:
            case interface.Poll(ring_id, cast):
                self._poll(ring_id, cast)
            case interface.SetTimeouts(timeout_ms, sync_timeout_ms):
                self.corosync.set_timeouts(timeout_ms / 1000, sync_timeout_ms / 1000)
            case interface.RunHeuristics(run):
                self._after_heuristics(
                    partial(self._step, interface.HeuristicsDone(run, Heuristics.PASS))
                )
            case interface.Connect(connection_id, address):
                self._dial(connection_id, self.setup.hosts_by_address.get(address))
            case interface.Send(data):
                if self._connection is not None:
                    self._connection.up.send(Payload.DATA, data)
            case interface.StartHandshake():
                pass  # The simulated arbitrator starts the handshake.
            case interface.Disconnect(after_s):
                self._disconnect(after_s)
            case interface.SaveAddresses(addresses):
                self._saved_addresses = addresses
            case interface.Unregister():
                self.corosync.unregister()
            case interface.EmitEvent(_, _, text):
                self._log(text)
            case _:
                assert_never(effect)

    def _poll(self, ring_id: RingId, cast: bool) -> None:
        """Poll Corosync, but withhold a new vote while the ring is stalled or synchronising.

        The real daemon casts such a vote only after a message has reached the whole ring. See
        `extras.node_daemon.corosync_device`.
        """
        corosync = self.corosync
        ring = corosync.ring
        # After a ring change, the ring cannot finish synchronising without this poll, so its vote
        # is never withheld.
        awaits_first_poll = self._polled_ring not in (None, ring_id)
        is_new_vote = cast and not corosync.casting and not awaits_first_poll
        must_withhold = is_new_vote and (ring.stalled or bool(ring.waiting))
        if corosync.poll(ring_id, cast=cast and not must_withhold):
            self._polled_ring = ring_id
        elif corosync.running:
            self._log(f"polls for ring {ring_id}, which is over")

    def on_ring_changed(self) -> None:
        ring = self.corosync.ring
        self._run_soon(partial(self._step, interface.RingChanged(ring.ring_id, ring.node_infos)))

    def _handle_quorum_change(self, quorate: bool, quorum_list: tuple[NodeInfo, ...]) -> None:
        self._step(interface.QuorumChanged(quorate, quorum_list))

    def _dial(self, connection_id: int, arbitrator: int | None) -> None:
        self._connection_id = connection_id
        if self._connect_attempt is not None:
            self._connect_attempt.cancel()
        self._connect_attempt = self.network.dial(
            self.node,
            lambda connection: self._run_or_queue(
                partial(self._on_connect_result, connection_id, connection)
            ),
            arbitrator,
        )

    def _on_connect_result(self, connection_id: int, connection: Connection | None) -> None:
        if connection_id != self._connection_id:
            # A newer attempt has replaced this one.
            if connection is not None:
                connection.close_client(Payload.END)
            return
        if connection is None:
            self._step(interface.ConnectResult(connection_id, "connection refused"))
            return
        connection.client = self
        self._connection = connection
        self._step(interface.ConnectResult(connection_id))

    def _disconnect(self, after_s: float) -> None:
        """Close the connection now, or if `after_s` is not 0, reset it after that time."""
        if self._connect_attempt is not None:
            self._connect_attempt.cancel()
        connection = self._connection
        self._connection = None
        if connection is not None and after_s:
            self._abandoned_connections.append(connection)
            self.clock.after(after_s, partial(self._reset_abandoned, connection))
        elif connection is not None:
            connection.close_client(Payload.GOODBYE)

    def _reset_abandoned(self, connection: Connection) -> None:
        if connection in self._abandoned_connections:
            self._abandoned_connections.remove(connection)
            connection.abort_client()

    def _handle_message(self, connection: Connection, kind: Payload, data: bytes) -> None:
        if connection is not self._connection:
            return
        connection_id = self._connection_id
        match kind:
            case Payload.DATA:
                self._step(interface.Received(connection_id, data))
            case Payload.SERVER_HELLO:
                connection.secured = True
                connection.up.send(Payload.CLIENT_FINISHED)
                self._step(interface.HandshakeCompleted(connection_id))
            case Payload.END | Payload.GOODBYE:
                self._connection = None
                connection.close_client(Payload.END)
                self._step(
                    interface.ConnectionLost(
                        connection_id, DisconnectCause.END_OF_STREAM, "the arbitrator's end is gone"
                    )
                )
            case _:
                raise AssertionError(kind)
        if self.connected:
            self.is_dead = False
            self.has_joined = True

    def _on_alarm(self) -> None:
        self._step(interface.TimerExpired())


def build_setup_lease(setup: Setup) -> Lease:
    """Return the lease that `thirdvote node` requests in this cluster."""
    return configuration.build_lease(
        setup.lease_ms, setup.timeout_ms, setup.sync_timeout_ms, setup.heuristics_s > 0
    )


def _build_settings(identity: NodeIdentity, setup: Setup) -> configuration.DeviceSettings:
    commands = (("simulated", "/bin/true"),) if setup.heuristics_s else ()
    mode = configuration.HeuristicsMode.SYNC if commands else configuration.HeuristicsMode.OFF
    return configuration.DeviceSettings(
        replace(identity, lease=build_setup_lease(setup), discovers_arbitrators=True),
        host="arbitrator",
        timeout_ms=setup.timeout_ms,
        sync_timeout_ms=setup.sync_timeout_ms,
        votes=setup.device_votes,
        wait_for_all=setup.wait_for_all,
        heuristics=configuration.HeuristicsSettings(mode, commands=commands),
    )
