"""Connect the state machine (`core.py`) to Corosync, the arbitrator and the heuristics.

A `Daemon` lasts for one run of Corosync. When Corosync exits, `service.py` creates a new one.

    daemon = Daemon(advanced, lease_ms, create_tls_context, emit_event)
    await daemon.start()          # The device is now registered with Corosync.
    await daemon.ended.wait()
    await daemon.close()

The state machine makes the decisions, and does no I/O. Every event becomes an input for `_feed`,
and `_apply_effect` passes each resulting effect to the object that executes it:

    Object                        Inputs                     Effects
    `Votequorum`, `Cmap`          ring, quorum, settings
    `DevicePoller`                                           poll, set timeouts, unregister
    `ArbitratorConnection`        connected, data, lost      connect, send, start TLS, disconnect
    `HeuristicsRunner`            result                     run the health checks

A *ring* is one Corosync membership, and a *poll* passes the vote to Corosync.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from random import SystemRandom
from typing import TypeVar, assert_never

from thirdvote.common.qdevice.advanced import AdvancedSettings
from thirdvote.common.qdevice.settings import DeviceSettings
from thirdvote.common.system.log import WarnOnce
from thirdvote.common.system.systemd import notify
from thirdvote.common.system.tasks import wait_with_timeout
from thirdvote.core.portable.parsing import split_host_port
from thirdvote.core.portable.quorum_device import TOKEN_TIMEOUT_KEY
from thirdvote.core.protocol.client_session import CorosyncState
from thirdvote.errors import UserError
from thirdvote.extras.node_daemon import core_interface as interface
from thirdvote.extras.node_daemon.address_cache import AddressCache
from thirdvote.extras.node_daemon.configuration import (
    NoDeviceError,
    check_node_votes,
    read_configuration,
    require_tls,
)
from thirdvote.extras.node_daemon.connection import ArbitratorConnection
from thirdvote.extras.node_daemon.core import QdeviceStateMachine
from thirdvote.extras.node_daemon.core_interface import (
    ConfigChanged,
    Effect,
    EmitEvent,
    LogEventName,
)
from thirdvote.extras.node_daemon.corosync_device import (
    RETRY_DELAY_S,
    SYNC_TIMEOUT_KEY,
    TIMEOUT_KEY,
    DevicePoller,
    DeviceTimeouts,
    RetryQueue,
    RetryTask,
)
from thirdvote.extras.node_daemon.corosync_services import Cmap, Cpg, Votequorum
from thirdvote.extras.node_daemon.heuristics import HeuristicsRunner
from thirdvote.extras.node_daemon.libcorosync import CorosyncConnection, CorosyncError, CsError
from thirdvote.types import LogLevel, NodeId, NodeInfo, NodeState, RingId, TlsSupport

RELOAD_IN_PROGRESS_KEY = "config.totemconfig_reload_in_progress"

# Keys that `corosync-cmapctl` can change without a reload, and keys that are derived from them.
TRACKED_PREFIXES = ("nodelist.", "quorum.device.", "logging.", TOKEN_TIMEOUT_KEY)

# If a membership change is in progress at startup, Corosync reports the ring only afterwards.
FIRST_RING_TIMEOUT_S = 30.0

# A starting node waits for its peers for the longer of these, in seconds and in token timeouts.
# Two nodes that start together find each other within 1.2 token timeouts.
PEER_WAIT_S = 3.0
PEER_WAIT_TOKENS = 1.5

_T = TypeVar("_T")
_ConnectionT = TypeVar("_ConnectionT", bound=CorosyncConnection)

# Loads the certificates, or returns None if TLS is off. Raises UserError if they are missing.
TlsContextFactory = Callable[[DeviceSettings], ssl.SSLContext | None]


class Daemon:
    """Feeds events to the state machine, and applies its effects.

    Attributes:
        ended: Set when the daemon has stopped or has lost its connection to Corosync.
        failure_reason: Why the connection to Corosync was lost. Empty after a clean stop.
        is_device_removed: Whether the daemon stopped because the device was removed from
            corosync.conf.
        configured_tls: The `tls` option in corosync.conf, before `require_tls` tightens it.
        core: The state machine. None until `start` has finished, and after `close`.
        device: The quorum device in Corosync. None until `start` has connected to Corosync.
    """

    def __init__(
        self,
        advanced: AdvancedSettings,
        lease_ms: int | None,
        create_tls_context: TlsContextFactory,
        emit_event: Callable[[EmitEvent], None],
    ) -> None:
        self.ended = asyncio.Event()
        self.failure_reason = ""
        self.is_device_removed = False
        self.configured_tls = TlsSupport.SUPPORTED
        self.core: QdeviceStateMachine | None = None
        self.device: DevicePoller | None = None
        self.expected_votes = 0

        self._advanced = advanced
        self._lease_ms = lease_ms
        self._create_tls_context = create_tls_context
        self._emit_event = emit_event
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._config_warnings = WarnOnce(partial(self._log, LogLevel.ERROR, LogEventName.SETTINGS))
        self._address_cache = AddressCache(
            partial(self._log, LogLevel.WARNING, LogEventName.ARBITRATOR)
        )
        self._heuristics = HeuristicsRunner(
            lambda run, result: self._feed(interface.HeuristicsDone(run, result)),
            partial(self._log, LogLevel.WARNING, LogEventName.HEURISTICS),
            advanced,
        )

        # `start` assigns these, because they need Corosync or the configuration that it provides.
        self._cmap: Cmap
        self._timeouts: DeviceTimeouts
        self._votequorum: Votequorum
        self._create_connection: Callable[..., ArbitratorConnection]
        self._connection: ArbitratorConnection

        self._corosync_connections: list[CorosyncConnection] = []
        self._watched_fds: list[int] = []
        self._retries = RetryQueue(self._on_corosync_lost)
        self._corosync_error: CorosyncError | None = None

        # What Corosync reports during startup, before there is a state machine to feed.
        self._last_ring: interface.RingChanged | None = None
        self._last_quorum = interface.QuorumChanged(quorate=False, nodes=())
        self._ring_reported = asyncio.Event()
        self._peer_joined = asyncio.Event()
        self._config_changed_during_startup = False

    async def start(self) -> None:
        """Connect to Corosync, register the device, and start the state machine.

        Corosync's callbacks already run during these steps. Until the state machine exists, they
        only store the latest ring and quorum, which become its initial state. A change of the
        configuration is noted, and applied at the end.

        Raises:
            NoDeviceError: If no quorum device is configured.
            UserError: If an administrator has to correct something.
            CorosyncError: If Corosync is not running, or exits meanwhile.
        """
        await self._connect_cmap()
        config = await self._retry_while_busy(self._read_config)
        settings = config.settings
        self.configured_tls = settings.identity.tls
        self._create_connection = partial(
            ArbitratorConnection,
            self._create_tls_context(settings),
            self._advanced.net_nss_qnetd_cn,
            self._feed,
        )
        # An unconnected placeholder, which the first `Connect` effect replaces.
        self._connection = self._create_connection()

        await self._connect_votequorum()
        self._watch(self._cmap)
        self.device = self._create_device(settings.identity.node_id)
        await self._wait_for_first_ring()
        await self._register(self.device, config.token_ms or 0, has_peers=len(config.nodes) > 1)
        await self._retry_while_busy(
            partial(check_node_votes, self._votequorum, settings, config.nodes)
        )
        info = await self._retry_while_busy(self._votequorum.info)
        self.expected_votes = info.expected_votes

        self._heuristics.set_commands(dict(settings.heuristics.commands))
        self._start_state_machine(config)
        if self._config_changed_during_startup:
            self._request_reload()

    def stop(self) -> None:
        """Stop cleanly. `ended` is set at once."""
        self._feed(interface.Stop())
        self.ended.set()

    async def close(self) -> None:
        """Release all resources. This may be called even if `start` has failed."""
        self._retries.close()
        if self._timer is not None:
            self._timer.cancel()
        for fd in self._watched_fds:
            self._loop.remove_reader(fd)
        if self.core is not None:
            self._connection.abort()
            self.core = None
        is_corosync_usable = self._corosync_error is None
        if self.device is not None and self.device.is_registered and is_corosync_usable:
            self._unregister(self.device)
        await self._heuristics.close()
        for connection in self._corosync_connections:
            connection.close()

    async def _connect_cmap(self) -> None:
        self._cmap = self._close_on_exit(Cmap())
        self._timeouts = DeviceTimeouts(self._cmap)
        track = partial(self._cmap.track, on_change=self._on_key_changed)
        for prefix in TRACKED_PREFIXES:
            await self._retry_while_busy(partial(track, prefix, is_prefix=True))
        await self._retry_while_busy(partial(track, RELOAD_IN_PROGRESS_KEY, is_prefix=False))

    async def _connect_votequorum(self) -> None:
        self._votequorum = self._close_on_exit(
            Votequorum(
                self._on_ring_changed, self._on_quorum_changed, self._on_expected_votes_changed
            )
        )
        await self._retry_while_busy(self._votequorum.track)
        self._watch(self._votequorum)

    def _create_device(self, node_id: NodeId) -> DevicePoller:
        # The two objects refer to each other. The callback cannot run before this method returns.
        cpg = self._close_on_exit(Cpg(lambda message: device.on_cpg_message(message)))
        self._watch(cpg)
        device = DevicePoller(
            self._advanced,
            node_id,
            self._votequorum,
            cpg,
            self._timeouts,
            self._retries,
            is_leased=lambda: self.core is not None and self.core.is_leased,
        )
        return device

    async def _wait_for_first_ring(self) -> None:
        if not await wait_with_timeout(self._ring_reported.wait(), FIRST_RING_TIMEOUT_S):
            raise CorosyncError(CsError.TIMEOUT, "votequorum_dispatch")
        if self._corosync_error is not None:
            raise self._corosync_error

    async def _register(self, device: DevicePoller, token_ms: int, *, has_peers: bool) -> None:
        """Register the device once a peer has joined, or the wait for one has timed out.

        Registering sends a message to the ring. Corosync 3.1.7 on another node fails an assertion
        if such a message arrives after a ring change, but before it has first heard from this
        node. If the device is already registered, no message is sent, so there is no need to wait.
        """
        if has_peers and not await self._retry_while_busy(device.is_registered_in_corosync):
            # systemd starts the guests of Proxmox VE after this daemon. Do not hold them up.
            notify("READY=1")
            timeout_s = max(PEER_WAIT_S, PEER_WAIT_TOKENS * token_ms / 1000)
            await wait_with_timeout(self._peer_joined.wait(), timeout_s)
        await self._retry_while_busy(device.register)
        await self._retry_while_busy(device.set_master_wins)

    def _start_state_machine(self, config: ConfigChanged) -> None:
        assert self._last_ring is not None
        state = CorosyncState(
            ring_id=self._last_ring.ring_id,
            config=config.nodes,
            members=self._last_ring.members,
            quorum=self._last_quorum.nodes,
            quorate=self._last_quorum.quorate,
            config_version=config.version,
            token_ms=config.token_ms,
            names=config.names,
        )
        addresses = self._address_cache.read(config.settings.host)
        self.core = QdeviceStateMachine(
            require_tls(config.settings), state, SystemRandom().random, addresses
        )
        self._apply_effects(self.core.start(self._loop.time()))

    def _close_on_exit(self, connection: _ConnectionT) -> _ConnectionT:
        self._corosync_connections.append(connection)
        return connection

    def _watch(self, connection: CorosyncConnection) -> None:
        """Dispatch the connection's events from the event loop."""

        def dispatch() -> None:
            try:
                connection.dispatch()
            except CorosyncError as error:
                self._on_corosync_lost(error)

        self._watched_fds.append(connection.fd)
        self._loop.add_reader(connection.fd, dispatch)

    async def _retry_while_busy(self, call: Callable[[], _T]) -> _T:
        """Repeat a call after transient errors, for up to `max_cs_try_again` seconds."""
        deadline = self._loop.time() + self._advanced.max_cs_try_again
        while True:
            try:
                return call()
            except CorosyncError as error:
                if not error.is_transient or self._loop.time() >= deadline:
                    raise
            await asyncio.sleep(RETRY_DELAY_S)

    def _on_ring_changed(self, ring_id: RingId, members: tuple[NodeId, ...]) -> None:
        self._last_ring = interface.RingChanged(ring_id, tuple(map(NodeInfo, members)))
        self._ring_reported.set()
        self._feed(self._last_ring)

    def _on_quorum_changed(self, quorate: bool, nodes: tuple[NodeInfo, ...]) -> None:
        self._last_quorum = interface.QuorumChanged(quorate, nodes)
        # Do not count `_last_ring`, which may be newer than the ring that this report is about.
        member_count = sum(node.state is NodeState.MEMBER for node in nodes)
        if member_count > 1:
            self._peer_joined.set()
        self._feed(self._last_quorum)

    def _on_expected_votes_changed(self, votes: int) -> None:
        self.expected_votes = votes
        if self.core is not None:
            self._warn_about_node_votes(self.core)

    def _on_corosync_lost(self, error: CorosyncError) -> None:
        if self.ended.is_set():
            return
        self._corosync_error = error
        self.failure_reason = f"the connection to Corosync is lost: {error}"
        self.ended.set()
        # Wake `_wait_for_first_ring`, which then raises the error.
        self._ring_reported.set()

    def _unregister(self, device: DevicePoller) -> None:
        try:
            device.unregister()
        except CorosyncError as error:
            self._log(
                LogLevel.WARNING,
                LogEventName.VOTE,
                "Corosync was not informed that this daemon is stopping, "
                f"so it counts the last vote until quorum.device.timeout: {error}",
            )

    def _read_config(self) -> ConfigChanged:
        return read_configuration(self._timeouts, self._advanced, self._lease_ms)

    def _on_key_changed(self, key: str) -> None:
        # The daemon sets the timeouts itself.
        if key not in (TIMEOUT_KEY, SYNC_TIMEOUT_KEY):
            self._request_reload()

    def _request_reload(self) -> None:
        """Reload the configuration now or, if Corosync is busy, as soon as possible."""
        try:
            self._retries.run(RetryTask.CONFIG, self._reload_config)
        except CorosyncError as error:
            self._on_corosync_lost(error)

    def _reload_config(self) -> None:
        if self.core is None or self.device is None:
            self._config_changed_during_startup = True
            return
        if self._cmap.get(RELOAD_IN_PROGRESS_KEY):
            # The key is tracked, so the end of Corosync's reload triggers another call.
            return
        try:
            config = self._read_config()
        except NoDeviceError:
            self.is_device_removed = True
            self.stop()
            return
        except UserError as error:
            self._config_warnings.warn(
                "the changed configuration cannot be used, "
                f"so the old configuration stays in use: {error.with_hint}"
            )
            self.device.reapply_timeouts()
            return
        self._config_warnings.clear()
        self._heuristics.set_commands(dict(config.settings.heuristics.commands))
        self._feed(replace(config, settings=require_tls(config.settings)))
        self._warn_about_node_votes(self.core)

    def _warn_about_node_votes(self, core: QdeviceStateMachine) -> None:
        try:
            check_node_votes(self._votequorum, core.settings, core.corosync_state.config)
        except UserError as error:
            self._log(LogLevel.ERROR, LogEventName.SETTINGS, error.with_hint)
        except CorosyncError as error:
            if not error.is_transient:
                self._on_corosync_lost(error)

    def _feed(self, event: interface.Input) -> None:
        """Pass an input to the state machine, if it is running, and apply the effects."""
        if self.core is not None:
            self._apply_effects(self.core.step(event, self._loop.time()))

    def _apply_effects(self, effects: list[Effect]) -> None:
        try:
            for effect in effects:
                self._apply_effect(effect)
        except CorosyncError as error:
            self._on_corosync_lost(error)
        self._update_timer()

    def _apply_effect(self, effect: Effect) -> None:
        assert self.core is not None
        assert self.device is not None
        match effect:
            case interface.Poll(ring_id, cast_vote):
                self.device.poll(ring_id, cast_vote)
            case interface.SetTimeouts(timeout_ms, sync_timeout_ms):
                self.device.set_timeouts(timeout_ms, sync_timeout_ms)
            case interface.RunHeuristics(run, timeout_ms):
                self._heuristics.run(run, timeout_ms / 1000)
            case interface.Connect(number, address):
                settings = self.core.settings
                host, port = split_host_port(address) or (settings.host, settings.port)
                self._connection.abort()
                self._connection = self._create_connection(number=number)
                self._connection.connect(host, port, settings.ip_version)
            case interface.Send(data):
                self._connection.write(data)
            case interface.StartHandshake(early_data):
                self._connection.begin_tls(early_data)
            case interface.Disconnect(after_s) if after_s:
                self._connection.abort_later(after_s)
            case interface.Disconnect():
                self._connection.close()
            case interface.SaveAddresses(addresses):
                self._address_cache.write(self.core.settings.host, addresses)
            case interface.Unregister():
                self._unregister(self.device)
            case EmitEvent():
                self._emit_event(effect)
            case _:
                assert_never(effect)

    def _update_timer(self) -> None:
        deadline = None if self.core is None else self.core.deadline()
        if deadline is None:
            return
        if self._timer is not None:
            # The deadline usually moves later. A timer that fires early just sets the next one.
            if self._timer.when() <= deadline:
                return
            self._timer.cancel()
        self._timer = self._loop.call_at(deadline, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._feed(interface.TimerExpired())

    def _log(self, level: LogLevel, topic: LogEventName, text: str) -> None:
        self._emit_event(EmitEvent(level, topic, text))
