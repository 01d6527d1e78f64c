"""Run the leader election for one member of a group.

`election.py` makes the decisions. This module executes them against etcd, and exposes the result to
the standby and leader processes.

The election runs in the event loop that serves the nodes, and only the etcd requests run in
threads. If that loop hangs, the term is therefore no longer confirmed, and another arbitrator takes
over.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from pathlib import Path
from typing import Any, NamedTuple, TypeVar, assert_never

from thirdvote.common.system.formatting import format_iso
from thirdvote.common.system.tasks import run_in_thread, spawn_task, wait_with_timeout
from thirdvote.common.system.tracebacks import report_exception
from thirdvote.common.system.wall_clock import since_boot
from thirdvote.core.settings import GROUP_STATE_FILE, LEDGER_FILE, Settings
from thirdvote.core.settings.etcd_url import parse_etcd_url
from thirdvote.core.voting.failover_bounds import recovery_period_s
from thirdvote.errors import UserError
from thirdvote.extras.group import (
    election,
    etcd_operations,
    leader_requests,
    shared_settings,
    unsigned,
)
from thirdvote.extras.group.election import (
    Campaign,
    Input,
    Leader,
    LeaderElection,
    LeadershipState,
    RenewLease,
    Resign,
    lease_ttl_s,
)
from thirdvote.extras.group.etcd import EtcdClient, EtcdError, random_lease_id
from thirdvote.extras.group.etcd_operations import (
    UNSIGNED_SUFFIX,
    Candidate,
    ElectionResult,
    ElectionSnapshot,
)
from thirdvote.extras.group.file_sync import FileSynchronizer
from thirdvote.extras.group.identity import Identity
from thirdvote.extras.group.leaving import rejoin_group
from thirdvote.extras.group.ledger_etcd import EtcdLedger, set_aside
from thirdvote.extras.group.membership import REVISION_FILE, GroupKey, HighestRevision
from thirdvote.extras.group.roster import Roster
from thirdvote.extras.group.roster_publisher import RosterPublisher
from thirdvote.extras.group.shared_history import SharedHistory

T = TypeVar("T")

# How long an arbitrator that is unfit to lead leaves a vacancy to the others.
CANDIDACY_BACKOFF_S = 10.0

# The timeout for an etcd operation, as a fraction of `hold_s`. Two attempts fail before a leader
# has to stop.
REQUEST_TIMEOUT_RATIO = 0.3

DUPLICATE_ID_TEXT = (
    "another arbitrator runs with a copy of this data directory. "
    "Each now has a new id. Until its settings are changed, the group uses "
    "only those that make a vote wait longer"
)


@dataclass(frozen=True, slots=True)
class LeaderChange:
    """How this arbitrator became the leader, for logs and the status."""

    # The name of the previous leader. None if it is unknown, or was this arbitrator.
    predecessor: str | None = None
    reason: str = ""
    # False if the previous leader may have failed. The change is then logged as a warning.
    is_clean_handover: bool = True


class _ObservedTerm(NamedTuple):
    """Another arbitrator's term, and when, by `since_boot`, we began to time it."""

    term: int
    since: float


class EtcdOutage:
    """Tracks the last period in which etcd did not respond, to explain a change of leader."""

    def __init__(self) -> None:
        # inf unless an outage is in progress.
        self._started_at = inf
        self._ended_at = -inf
        self._duration_s = 0.0

    def record_failure(self, now: float) -> None:
        self._started_at = min(self._started_at, now)

    def record_success(self, now: float) -> None:
        if self._started_at < inf:
            self._duration_s = now - self._started_at
            self._ended_at = now
            self._started_at = inf

    def recent_duration_s(self, now: float, hold_s: float) -> float:
        """Return the length of the outage if it can have just stopped a leader, otherwise 0."""
        # etcd keeps the leader key for a few more seconds after the outage.
        is_recent = now < self._ended_at + 2 * hold_s
        return self._duration_s if self._duration_s >= hold_s and is_recent else 0.0


class GroupMember:
    """This arbitrator's part in its group: the election, the roster and the shared files.

    Its owner sets the callback `on_change`, which runs in the event loop when the role, the leader
    or the error has changed.
    """

    def __init__(self, settings: Settings) -> None:
        """Raise `UserError` if a file that the `ledger` setting names cannot be read."""
        self._settings = settings
        self._data_dir = Path(settings.data)
        self._url = parse_etcd_url(settings.ledger)
        self._client = EtcdClient(self._url)
        self._ledger_client = EtcdClient(self._url)
        self._highest_revision = HighestRevision(self._data_dir / REVISION_FILE)
        self._group_key = GroupKey(self._data_dir)
        name = socket.gethostname()
        self.identity = Identity(self._data_dir)
        self.roster = Roster(self._data_dir, self._url, self.identity, lambda: self.term)
        self.publisher = RosterPublisher(
            settings, self._url, name, self.identity, self.roster, lambda: self.term, self._obstacle
        )
        self._candidate = Candidate(
            group=self._client.group,
            lease=random_lease_id(),
            lease_s=lease_ttl_s(self._url.hold_s),
            name=name,
            since="",
            id=self.identity.id,
            hold_s=self._url.hold_s,
        )
        self.files = FileSynchronizer(settings.data, settings.ledger)
        # This arbitrator's own settings, which may differ from the group's. A reload replaces them.
        self.local_settings = settings
        self.on_change: Callable[[], None] = lambda: None

        # Whether this arbitrator leads, or waits until the previous leader has certainly stopped.
        self.is_elected = False
        # 0 until it leads.
        self.term = 0
        self.since = ""
        # The time, by `since_boot`, until which it may send to nodes if it leads.
        self.may_send_until = -inf
        self.leader_change = LeaderChange()
        # Why it stopped leading or taking part. Empty until then.
        self.stop_reason = ""
        # Why it cannot take part in the group at all.
        self.fatal_error: UserError | None = None
        # The process is going to exit rather than restart.
        self.will_exit = False
        # The term in which it closed the group to vote alone, or 0.
        self._closed_term = 0
        # Its ID at that time, or empty if that was not recorded.
        self._closer_id = ""
        # Whether its term may begin with a ledger and a history that nobody has signed.
        self._may_read_unsigned = False

        # The owner of the leader key, if that is another arbitrator.
        self.leader: Leader | None = None
        self._last_leader: Leader | None = None
        # Whether etcd has responded to any request of the election.
        self._has_response = False
        # Why the last request failed, if it did.
        self.etcd_error: UserError | None = None
        self._outage = EtcdOutage()
        # The key `hold` as last read. While this arbitrator leads, that is its last confirmation.
        self._last_hold: etcd_operations.KeyValue | None = None
        self._leader_requests: tuple[etcd_operations.KeyValue, ...] = ()
        # None unless etcd may lack votes while another arbitrator leads.
        self._observed_term: _ObservedTerm | None = None
        # When the vacancy began that this arbitrator is leaving to others, or inf.
        self._leaderless_since = inf

        self._events: asyncio.Queue[Input] = asyncio.Queue()
        self._tasks: set[asyncio.Task[None]] = set()
        self._election_task: asyncio.Task[None] | None = None
        self._ending = asyncio.Event()

    def start(self) -> None:
        """Start taking part in the election. Call this in the event loop."""
        self.publisher.start()
        self._election_task = spawn_task(self._tasks, self._run())

    @property
    def is_ending(self) -> bool:
        """Whether the process is about to exit or restart."""
        return self._ending.is_set()

    def may_send(self) -> bool:
        """Return whether a leader may still send to nodes.

        This only checks the confirmation. It is already true while an elected arbitrator waits for
        its predecessor, so voting must not start before `term` is set.
        """
        return since_boot() < self.may_send_until

    @property
    def leaderless_s(self) -> float:
        """The minimum time without a leader before this term, or 0 after a clean handover."""
        if self.leader_change.is_clean_handover:
            return 0.0
        return (1 - election.RENEW_INTERVAL_RATIO) * self._url.hold_s

    def notified_until(self) -> float:
        """Return the Unix time until which the previous leader sent notifications, or 0."""
        predecessor = self.leader_change.predecessor
        if predecessor is None or not self.roster.notifies(predecessor):
            return 0.0
        return time.time() - self.leaderless_s

    async def prepare_signing(self) -> None:
        """Settle how this term verifies etcd. Call this before `create_ledger`.

        Raises:
            UserError: If a new group's key cannot be created.
        """
        # Without the key, the first leader would trust any ledger, and leave its own unsigned.
        await self.files.create_missing_key()
        self._may_read_unsigned = await run_in_thread(
            partial(unsigned.use_permission, self._data_dir)
        )

    def create_ledger(self) -> EtcdLedger:
        """Create the ledger for this term. Nodes wait until it has been read."""
        self._ledger_client.adopt_state(self._client)
        return EtcdLedger(
            self._ledger_client,
            self._client.group,
            self.term,
            self._highest_revision,
            self._url.hold_s,
            self._data_dir,
            may_read_unsigned=self._may_read_unsigned,
        )

    def create_history(self) -> SharedHistory:
        """Create the group's shared event history for this term."""
        return SharedHistory(
            self._url, self.term, self._data_dir, may_read_unsigned=self._may_read_unsigned
        )

    def request_shutdown(self, will_restart: bool = False) -> None:
        """Announce that the process will exit or, with `will_restart`, restart.

        A leader resigns once `on_connections_closed` has been called.
        """
        self.will_exit = not will_restart
        self._ending.set()
        self._events.put_nowait(election.ShutdownRequested())

    def on_connections_closed(self) -> None:
        """Report that the last byte was sent to a node, and all connections are closed.

        Calling this too early would let a successor vote while this arbitrator still does.
        """
        self._events.put_nowait(election.ConnectionsClosed())

    async def close(self) -> None:
        """Wait, for a limited time, until this arbitrator has resigned. Then stop heartbeats."""
        if self._election_task is not None:
            await asyncio.wait(
                [self._election_task], timeout=2 * REQUEST_TIMEOUT_RATIO * self._url.hold_s
            )
        # An arbitrator that never got in counts as stopped, or the others would report it as
        # missing for a week.
        never_joined = (
            self.fatal_error is not None and not (self._data_dir / GROUP_STATE_FILE).exists()
        )
        await run_in_thread(partial(self.publisher.stop, self.will_exit or never_joined))

    def open_group(self, closed_by: str) -> None:
        """Reopen a group that was closed by the arbitrator named `closed_by`, now lost.

        This blocks on etcd, and raises `UserError` on failure.
        """
        leader = self.leader
        if leader is None or not leader.has_left or leader.name != closed_by:
            raise UserError(
                f"{closed_by} has not closed the group", "`thirdvote status` says who leads"
            )
        with closing(EtcdClient(self._url)) as client:
            client.run(etcd_operations.open_group(client.group, leader.term))

    def status(self) -> dict[str, Any]:
        """Return the `group` section of the arbitrator's status."""
        leader = self.leader if self._has_response else self.roster.leader
        if self.term:
            leader = Leader(self.term, self._candidate.name, self.since)
        files_error = self.files.error if self.term else None
        error = (
            self.etcd_error
            or self.publisher.heartbeat_error
            or self.roster.snapshot_error
            or files_error
        )
        is_starting = leader is None and not self._has_response and error is None

        # A standby that cannot reach etcd only knows who used to lead.
        is_current = bool(self.term) or self.etcd_error is None
        has_leader = leader is not None and leader.leads and is_current
        is_closed = leader is not None and leader.has_left
        previous_name = self.leader_change.predecessor
        if leader and leader.leads and not is_current:
            previous_name = leader.name
        elected_name = None
        if leader and leader.is_waiting:
            elected_name = leader.name
        elif self.is_elected and not self.term:
            elected_name = self._candidate.name
        outdated_settings = shared_settings.overridden_names(
            self.local_settings, shared_settings.read(self.local_settings.data)
        )

        status = {
            "name": self._url.group,
            "leads": bool(self.term),
            "leader": leader.name if leader and has_leader else None,
            "since": leader.since if leader and (has_leader or is_closed) else None,
            "term": leader.term if leader else None,
            "closed_by": leader.name if leader and is_closed else None,
            "elected": elected_name,
            "problem": str(error) if error else None,
            "hint": error.hint if error else None,
            "command": error.command if error else "",
            "before": previous_name,
            "reason": self.leader_change.reason or None,
            "in_order": self.leader_change.is_clean_handover,
            "outdated_settings": list(outdated_settings),
            "members": self.roster.list_members(has_leader=has_leader),
            "etcd": list(self.publisher.etcd_members.statuses),
            "etcd_grows": self.publisher.compaction.etcd_grows,
        }
        if is_starting:
            # An empty list is displayed as "not asked yet".
            status["etcd"] = []
        return status

    async def _run(self) -> None:
        try:
            if await self._prepare():
                spawn_task(self._tasks, self.files.run())
                await self._run_election()
        except Exception as error:
            self._abort(error)
        self._client.close()
        self.on_change()

    def _abort(self, error: Exception) -> None:
        """Stop voting at once after an internal error, as the term is no longer confirmed."""
        self.may_send_until = -inf
        self.stop_reason = report_exception(error)

    async def _prepare(self) -> bool:
        """Fetch the shared files. Return False if that is impossible or the process is ending.

        This comes before the election, because a leader without them would have to resign at once.
        """
        while not self.is_ending:
            try:
                rejoin = partial(rejoin_group, self._data_dir, self._client, self._settings.ledger)
                self._closed_term, self._closer_id = await run_in_thread(rejoin)
                await run_in_thread(partial(unsigned.permit_if_keyless, self._settings))
                # Do not check tags yet. The latest group key is one of the shared files, and
                # without it every arbitrator would look unauthenticated.
                read_snapshot = etcd_operations.read_snapshot(self._client.group, signer=None)
                snapshot = await run_in_thread(partial(self._client.run, read_snapshot))
                self.roster.leader = snapshot.leader
                await self.files.sync()
                return True
            except EtcdError as error:
                self._set_error(error)
            except UserError as error:
                self.fatal_error = error
                self.stop_reason = str(error)
                await run_in_thread(self._reopen_closed_group)
                return False
            finally:
                self.publisher.eligibility_known.set()
            await wait_with_timeout(self._ending.wait(), election.RETRY_DELAY_S)
        return False

    def _obstacle(self) -> str:
        """Return why this arbitrator is currently unfit to lead, or an empty string."""
        files_error = None if self.term else self.files.error
        if self.fatal_error:
            return str(self.fatal_error)
        return files_error.with_hint if files_error else ""

    def _reopen_closed_group(self) -> None:
        """Let the others elect a leader if this arbitrator closed the group and cannot rejoin."""
        if self._closed_term:
            closer_id = self._closer_id or self.identity.id
            reopen = etcd_operations.open_group(self._client.group, self._closed_term, closer_id)
            with suppress(EtcdError):
                self._client.run(reopen)

    async def _run_election(self) -> None:
        machine = LeaderElection(since_boot(), self._url.hold_s)
        while machine.state is not LeadershipState.OVER:
            event = await self._next_event(machine.deadline())
            effects = machine.step(event, since_boot())
            self.may_send_until = machine.may_send_until
            is_elected = machine.state in (LeadershipState.ELECTED, LeadershipState.LEADING)
            if is_elected != self.is_elected:
                self.is_elected = is_elected
                self.on_change()
            if machine.leader != self.leader:
                self._last_leader = self._previous_leader()
                self.leader = machine.leader
                self.on_change()
                self.publisher.request_heartbeat()
            for effect in effects:
                self._apply_effect(effect)

    async def _next_event(self, deadline: float | None) -> Input:
        try:
            async with asyncio.timeout(
                None if deadline is None else max(0.0, deadline - since_boot())
            ):
                return await self._events.get()
        except TimeoutError:
            return election.TimerExpired()

    def _previous_leader(self) -> Leader | None:
        """Return the last other leader seen, ignoring arbitrators that were only elected."""
        return self._last_leader if self.leader is None or self.leader.is_waiting else self.leader

    def _apply_effect(self, effect: election.Effect) -> None:
        match effect:
            case Campaign() | RenewLease() | Resign():
                spawn_task(self._tasks, self._send_request(effect))
            case election.StartLeading(term):
                self.term = term
                # Not the time of the election, which may have been several seconds ago.
                self.since = format_iso(time.time())
                spawn_task(
                    self._tasks, leader_requests.run(self._settings, term, self._pending_requests)
                )
                self.on_change()
                self.publisher.request_heartbeat()
            case election.StopLeading(reason):
                self.stop_reason = reason
                self.on_change()
            case election.Finished():
                pass
            case _:
                assert_never(effect)

    def _update_trust_in_etcd(self, leader: Leader) -> None:
        """Trust etcd's ledger again once another arbitrator has led for the recovery period.

        etcd may lack votes if it was restored, if it was lost and refilled, or if this arbitrator
        has voted alone. After the recovery period, those votes no longer count.
        """
        local_ledger = self._data_dir / LEDGER_FILE
        is_current = self._client.revision >= self._highest_revision.revision
        # Unlike `Path.exists`, this returns False if the disk fails.
        is_complete = is_current and not os.path.exists(local_ledger)  # noqa: PTH110
        if is_complete or not leader.leads:
            self._observed_term = None
        elif self._observed_term is None or self._observed_term.term != leader.term:
            self._observed_term = _ObservedTerm(leader.term, since_boot())
        elif since_boot() >= self._observed_term.since + recovery_period_s(self._settings):
            self._highest_revision.reset(self._client.revision)
            with suppress(OSError):
                set_aside(local_ledger)

    async def _send_request(self, request: Campaign | RenewLease | Resign) -> None:
        """Execute a request in a thread, and queue the response for the election."""
        # Only a standby changes its ID, because a leader's ID is recorded in the leader key.
        if isinstance(request, Campaign) and self.identity.clone_detector.has_clone:
            self.identity.renew()
            self.publisher.request_heartbeat()
            self.files.on_message(DUPLICATE_ID_TEXT, True)
        failure: UserError | None = None
        try:
            response = await run_in_thread(partial(self._execute_request, request))
            self._has_response = True
        except UserError as error:
            # A slow disk is a better explanation than the timeout that it causes.
            failure = self.publisher.etcd_members.slow_disk_error or error
            response = election.RequestFailed(request.number, str(failure))
        except Exception as error:
            self._abort(error)
            self.on_change()
            return
        self._set_error(failure)
        self._events.put_nowait(response)

    def _set_error(self, error: UserError | None) -> None:
        if error is not None:
            self._outage.record_failure(since_boot())
        if str(error) != str(self.etcd_error):
            self.etcd_error = error
            self.on_change()

    def _pending_requests(self) -> tuple[etcd_operations.KeyValue, ...] | None:
        """Return the standbys' requests to this leader, or None once it stops leading."""
        return None if self.stop_reason or self.is_ending else self._leader_requests

    def _execute_request(self, request: Campaign | RenewLease | Resign) -> Input:
        """Execute a request, or raise `EtcdError`. This and the methods below run in a thread."""
        response: Input
        # The group key may have been created or replaced since the last request.
        self._candidate = replace(self._candidate, signer=self._group_key.get_signer())
        match request:
            case Campaign():
                response = self._campaign(request.number)
            case RenewLease():
                response = self._confirm(request)
            case Resign(number, term, is_clean_handover):
                self._run_operation(
                    etcd_operations.resign(self._candidate, term, is_clean_handover)
                )
                response = election.Resigned(number)
            case _:
                assert_never(request)
        self._highest_revision.record(self._client.revision)
        return response

    def _campaign(self, number: int) -> Input:
        # A standby only reads, but a slow disk delays reads too. Use the heartbeat's measurement.
        self._client.record_write(self.publisher.etcd_members.write_s)
        self._candidate = replace(
            self._candidate,
            since=format_iso(time.time()),
            highest_revision=self._highest_revision.revision,
            id=self.identity.id,
        )
        if self._defer_candidacy():
            return election.RequestFailed(
                number, "it lets others lead first, as it may be unable to"
            )
        campaign = etcd_operations.campaign(self._candidate, self._closed_term, self._closer_id)
        result = self._run_operation(campaign)
        self._outage.record_success(since_boot())
        if not isinstance(result, ElectionResult):
            assert result.leader is not None
            self._update_trust_in_etcd(result.leader)
            return etcd_operations.to_election_input(number, result)

        outage_s = self._outage.recent_duration_s(since_boot(), self._url.hold_s)
        slow_reason = str(self.publisher.etcd_members.slow_disk_error or "")
        self.since = self._candidate.since
        self.leader_change = explain_leader_change(
            result, self._previous_leader(), self._candidate, outage_s, slow_reason
        )
        return etcd_operations.to_election_input(number, result)

    def _confirm(self, request: RenewLease) -> Input:
        self._candidate = replace(self._candidate, since=self.since)
        confirm = etcd_operations.confirm(
            self._candidate, request.term, request.leads, self._last_hold
        )
        if self._run_operation(confirm) is None:
            return election.Deposed(request.number)
        return election.LeaseRenewed(request.number)

    def _run_operation(self, operation: etcd_operations.RequestGenerator[T]) -> T:
        """Run an operation. If it returns a snapshot, pass that on to the roster and the files."""
        sent_at = time.monotonic()
        result = self._client.run(operation, REQUEST_TIMEOUT_RATIO * self._url.hold_s)
        if isinstance(result, ElectionSnapshot):
            self._last_hold = result.hold
            self._leader_requests = result.requests
            self.files.manifest_revision = result.manifest_revision
            self.roster.on_snapshot(result, sent_at)
        return result

    def _defer_candidacy(self) -> bool:
        """Time the current vacancy, and return whether to leave it to the others for now.

        If this arbitrator won and then could not lead, the others would have to wait all over
        again.
        """
        should_defer = False
        if self._obstacle():
            read_snapshot = etcd_operations.read_snapshot(
                self._client.group, self._candidate.signer
            )
            should_defer = self._run_operation(read_snapshot).leader is None
        if not should_defer:
            self._leaderless_since = inf
            return False
        self._leaderless_since = min(self._leaderless_since, since_boot())
        return since_boot() < self._leaderless_since + CANDIDACY_BACKOFF_S


def explain_leader_change(
    result: ElectionResult,
    last_seen: Leader | None,
    candidate: Candidate,
    outage_s: float = 0.0,
    slow_reason: str = "",
) -> LeaderChange:
    """Explain why `candidate` has become the leader.

    Args:
        last_seen: The last leader that it saw as a standby.
        outage_s: The length of an etcd outage that may have stopped that leader, or 0.
        slow_reason: Why etcd responds slowly, if it does.
    """
    previous = result.predecessor or last_seen
    if previous is None:
        return LeaderChange()
    name = previous.name
    if previous.has_left:
        other_name = None if name == candidate.name else name
        return LeaderChange(other_name, f"{name} has voted alone until then")
    if previous.id == candidate.id:
        if result.is_clean_handover:
            return LeaderChange(None, "it was restarted", is_clean_handover=True)
        return LeaderChange(
            None, "it was killed or cut off, and leads again", is_clean_handover=False
        )
    if result.is_clean_handover:
        return LeaderChange(
            name, f"{name} was stopped, or no node reached it", is_clean_handover=True
        )
    if name.endswith(UNSIGNED_SUFFIX):
        # An unsigned clean handover is not trusted, so it looks the same as a failure.
        return LeaderChange(name, f"{name} was stopped, or has failed", is_clean_handover=False)
    if slow_reason:
        cause = f": {slow_reason}"
    elif outage_s:
        cause = f", which did not answer for {outage_s:.0f} s"
    else:
        cause = ", because it was killed, has hung, or has lost its network connection"
    return LeaderChange(
        name, f"{name} has not renewed its key in etcd{cause}", is_clean_handover=False
    )
