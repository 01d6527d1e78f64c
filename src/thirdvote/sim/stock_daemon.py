"""A model of `corosync-qdevice`, built on thirdvote's real `ClientSession`.

It covers how the daemon votes, polls Corosync, and behaves without an arbitrator. Two quirks of the
real daemon matter:

- Before it reconnects, the whole process sleeps.
- While the heuristics for a new ring run, it does not poll, but it still receives and stores votes.

The daemon passes its vote to Corosync by *polling*, at once and then periodically. What it does
depends on its current `vote`:

    ACK              It polls with the vote.
    NACK             It polls without the vote.
    WAIT_FOR_REPLY   It has reported a ring or its initial state, and does not poll until the
                     arbitrator has decided.
    ASK_LATER        It does not poll either. This is the vote at startup.

When the ring changes, the daemon pauses polling while it runs the heuristics. If it is connected,
it then reports the ring, and switches to WAIT_FOR_REPLY. Corosync keeps the old quorum until the
next poll or its sync timeout. A disconnected daemon changes an ACK to NACK at once.
"""

from __future__ import annotations

from functools import partial
from typing import assert_never

from thirdvote.core.protocol import client_session
from thirdvote.core.protocol.client_rules import DisconnectAction, DisconnectCause, SessionState
from thirdvote.sim.daemon import Daemon
from thirdvote.sim.engine import Callback, Timer
from thirdvote.sim.network import Connection, Payload
from thirdvote.types import Algorithm, Heuristics, NodeInfo, RingId, Vote

# The longest sleep before a reconnect, as a fraction of the poll interval.
MAX_RECONNECT_DELAY_RATIO = 0.9

INITIAL_SEQUENCE_NUMBER = 1


class StockDaemon(Daemon):
    """A simulated `corosync-qdevice`."""

    session: client_session.ClientSession | None = None

    def _init_state(self) -> None:
        self.vote = Vote.ASK_LATER
        # Set while the daemon polls periodically, which it does if `vote` is ACK or NACK.
        self._poll_timer: Timer | None = None
        # Suppresses the polls while the heuristics for a new ring run.
        self._polling_paused = False

        # Corosync's state, as last delivered to this daemon.
        self._ring_id = self.corosync.ring.ring_id
        self._members: tuple[NodeInfo, ...] = ()
        self._quorate = False
        self._quorum_list: tuple[NodeInfo, ...] = ()

        # Simulated heuristics take time, but never fail.
        self._heuristics_result = (
            Heuristics.PASS if self.setup.heuristics_s else Heuristics.UNDEFINED
        )
        # The runs are numbered, so that the result of a superseded run can be ignored.
        self._latest_heuristics_run = 0
        # The callbacks that wait for the current run of the heuristics.
        self._heuristics_callbacks: list[Callback] = []

        # Within one process, message numbers continue from one connection to the next.
        self._sequence_number = INITIAL_SEQUENCE_NUMBER
        self._awaiting_echo_reply = False

    def _on_start(self) -> None:
        self.vote = Vote.ASK_LATER
        self._polling_paused = False
        self._sequence_number = INITIAL_SEQUENCE_NUMBER
        ring = self.corosync.ring
        self._ring_id = ring.ring_id
        self._members = ring.node_infos
        self._quorate = self.corosync.report.quorate
        self._quorum_list = self.corosync.quorum_list()
        self._connect()

    def _on_exit(self) -> None:
        self._heuristics_callbacks.clear()
        self.session = None
        if self._poll_timer is not None:
            self._poll_timer.cancel()
            self._poll_timer = None

    def _shut_down(self) -> None:
        """Give up the vote if the algorithm does so, unregister, and close the connection."""
        self._log("ends in order")
        self.exited_at = self.engine.now
        if self._should_give_up_vote():
            self._set_vote(Vote.NACK)
        self.corosync.unregister()
        if self._connection is not None:
            self._connection.close_client(Payload.GOODBYE)
        self._tear_down()

    def on_ring_changed(self) -> None:
        ring = self.corosync.ring
        self._run_soon(partial(self._handle_ring_change, ring.ring_id, ring.node_infos))

    def _handle_ring_change(self, ring_id: RingId, members: tuple[NodeInfo, ...]) -> None:
        self._ring_id = ring_id
        self._members = members
        if not self.connected and self.vote is Vote.ACK:
            self._set_vote(Vote.NACK)
        self._polling_paused = True
        self._run_heuristics(self._report_membership)

    def _report_membership(self) -> None:
        self._polling_paused = False
        if self.session is not None:
            was_connected = self.connected
            self._handle_outputs(
                self.session.on_membership_changed(
                    self._ring_id, self._members, self._heuristics_result
                )
            )
            if was_connected:
                self._set_vote(Vote.WAIT_FOR_REPLY)
                return
        if self.vote is Vote.ACK:
            self._set_vote(Vote.NACK)

    def _handle_quorum_change(self, quorate: bool, quorum_list: tuple[NodeInfo, ...]) -> None:
        self._quorate = quorate
        self._quorum_list = quorum_list
        if self.session is not None:
            self._handle_outputs(self.session.on_quorum_changed(self._quorum_list, self._quorate))
        if not self.connected and self.vote is Vote.ACK:
            self._set_vote(Vote.NACK)

    def _run_heuristics(self, callback: Callback) -> None:
        """Restart the heuristics. All waiting callbacks run when the newest run finishes."""
        if not self.setup.heuristics_s:
            callback()
            return
        if callback not in self._heuristics_callbacks:
            self._heuristics_callbacks.append(callback)
        self._latest_heuristics_run += 1
        self._after_heuristics(partial(self._on_heuristics_done, self._latest_heuristics_run))

    def _on_heuristics_done(self, run: int) -> None:
        if run == self._latest_heuristics_run:
            waiting = self._heuristics_callbacks
            self._heuristics_callbacks = []
            for callback in waiting:
                callback()

    def _should_give_up_vote(self) -> bool:
        """Return whether the daemon switches to NACK when it has no arbitrator."""
        match self.setup.algorithm:
            case Algorithm.FFSPLIT:
                return True
            case Algorithm.LMS:
                return not (self._quorate and self.setup.wait_for_all)
            case _:
                return False

    def _set_vote(self, vote: Vote) -> None:
        """Adopt a vote. The daemon polls Corosync only while its vote is ACK or NACK."""
        if vote is Vote.NO_CHANGE:
            return
        if vote is not self.vote:
            self._log(f"takes {vote.name}")
        self.vote = vote
        if vote in (Vote.ACK, Vote.NACK):
            if self._poll_timer is None:
                self._schedule_poll()
            self._poll()
        elif self._poll_timer is not None:
            self._poll_timer.cancel()
            self._poll_timer = None

    def _schedule_poll(self) -> None:
        self._poll_timer = self.clock.after(
            self.setup.poll_s, partial(self._run_or_queue, self._on_poll_timer, is_timer=True)
        )

    def _on_poll_timer(self) -> None:
        if self._poll_timer is not None:
            self._schedule_poll()
            self._poll()

    def _poll(self) -> None:
        if self._polling_paused:
            return
        accepted = self.corosync.poll(self._ring_id, cast=self.vote is Vote.ACK)
        if not accepted and self.corosync.running:
            self._log(f"polls for ring {self._ring_id}, which is over")

    def _connect(self) -> None:
        corosync_state = client_session.CorosyncState(
            ring_id=self._ring_id,
            config=self._configured_nodes,
            members=self._members,
            quorum=self._quorum_list,
            quorate=self._quorate,
            config_version=1,
            heuristics=self._heuristics_result,
        )
        self.session = client_session.ClientSession(
            self._identity, corosync_state, self.clock.now(), self._sequence_number
        )
        self._awaiting_echo_reply = False
        self._set_session_alarm()
        self._connect_attempt = self.network.dial(
            self.node,
            lambda connection: self._run_or_queue(partial(self._on_connect_result, connection)),
        )

    def _on_connect_result(self, connection: Connection | None) -> None:
        """Start the session. After a refusal, the daemon idles until its connect timeout."""
        if connection is None or self.session is None:
            return
        connection.client = self
        self._connection = connection
        self._handle_outputs(self.session.start())

    def _handle_message(self, connection: Connection, kind: Payload, data: bytes) -> None:
        session = self.session
        if connection is not self._connection or session is None:
            return
        match kind:
            case Payload.DATA:
                self._handle_outputs(session.receive(data, self.clock.now()))
            case Payload.SERVER_HELLO:
                connection.secured = True
                connection.up.send(Payload.CLIENT_FINISHED)
                self._handle_outputs(session.on_handshake_completed())
            case Payload.END | Payload.GOODBYE:
                self._handle_outputs(
                    session.on_connection_lost(
                        DisconnectCause.END_OF_STREAM, "the arbitrator's end is gone"
                    )
                )
            case _:
                raise AssertionError(kind)

    def _handle_outputs(self, outputs: list[client_session.Output]) -> None:
        for output in outputs:
            match output:
                case client_session.Send(data):
                    if self._connection is not None:
                        self._connection.up.send(Payload.DATA, data)
                case client_session.VoteReceived(vote, ring_id, counts):
                    if counts:
                        self._set_vote(vote)
                    else:
                        self._log(f"does not count {vote.name} for ring {ring_id}")
                case client_session.EchoAnswered():
                    self._awaiting_echo_reply = False
                case client_session.Connected():
                    self._run_heuristics(self._send_initial_state)
                case client_session.StartHandshake() | client_session.ArbitratorsReceived():
                    # The simulated arbitrator starts the handshake, and a stock daemon does not
                    # request the list of arbitrators.
                    pass
                case client_session.Close(_, action, reason):
                    self._on_disconnected(action, reason)
                case _:
                    assert_never(output)
        self._set_session_alarm()

    def _send_initial_state(self) -> None:
        if self.session is not None and self.session.state is SessionState.JOINED:
            self._log("is connected")
            self.is_dead = False
            self.has_joined = True
            outputs = self.session.send_initial_state()
            self._set_vote(Vote.WAIT_FOR_REPLY)
            self._handle_outputs(outputs)

    def _on_disconnected(self, action: DisconnectAction, reason: str) -> None:
        self._log(f"has lost its arbitrator: {reason}")
        assert self.session is not None
        self._sequence_number = self.session.last_sequence_number
        had_connection = self._connection is not None
        if self._connection is not None:
            self._connection.close_client(Payload.GOODBYE)
        self._connection = None
        self.session = None
        if self._connect_attempt is not None:
            self._connect_attempt.cancel()
        self._polling_paused = False
        if self._should_give_up_vote():
            self._set_vote(Vote.NACK)
        if action is DisconnectAction.EXIT:
            self._exit_with_error()
        elif had_connection:
            # The whole process sleeps, and reconnects when it wakes up.
            self._queued_input.append(self._connect)
            self._sleep(self.random.random() * MAX_RECONNECT_DELAY_RATIO * self.setup.poll_s)
        else:
            self._connect()

    def _set_session_alarm(self) -> None:
        self._alarm.set(self.session.deadline() if self.session is not None else None)

    def _on_alarm(self) -> None:
        session = self.session
        deadline = session.deadline() if session is not None else None
        if session is None or deadline is None:
            return
        now = self.clock.now()
        if now < deadline:
            self._set_session_alarm()
        elif session.state in (SessionState.JOINED, SessionState.RUNNING):
            self._on_echo_timer(session, now)
        else:
            self._handle_outputs(session.on_timer(now))

    def _on_echo_timer(self, session: client_session.ClientSession, now: float) -> None:
        # With lms and wait_for_all, a quorate node only logs a missing echo reply.
        ignores_silence = self.setup.algorithm is Algorithm.LMS and not self._should_give_up_vote()
        if self._awaiting_echo_reply and ignores_silence:
            self._alarm.set(now + self.setup.heartbeat_s)
            return
        outputs = session.on_timer(now)
        self._awaiting_echo_reply = bool(outputs) and isinstance(outputs[0], client_session.Send)
        self._handle_outputs(outputs)
