"""Play incident stories, which show what users see during and after a fault.

A story is a text file. Lines that start with # are comments. Indented lines are the expected
output: each notification when it is sent, and the dashboard, `thirdvote status` and
`thirdvote history` after "somebody looks". All other lines are input (see `ACTIONS`):

    office: pve1 pve2                 declare a cluster and its nodes, at the top of the file
    three arbitrators                 use a group that shares one vote
    the nodes have the boot guard     the node setup has reported the boot guard
    the guests are (not) replicated   a takeover reports this
    03:18 pve2 loses its power        an action at this time of day
    03:30 somebody looks

The clusters, the network and the arbitrator's host are simulated. The voting state machine, the
alert rules, the dashboard and the commands are real.
"""

from __future__ import annotations

import asyncio
import re
import sqlite3
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, nullcontext
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from tests.golden.transcripts.transcript import Block, Session
from tests.support.fakes.cluster_records import make_records
from tests.support.fakes.control_socket import STATUS
from tests.support.html_text import extract_text_lines
from tests.support.message_form import DASHBOARD_URL, find_form_errors
from tests.support.samples.groups import HEALTHY_GROUP, with_third_arbitrator
from tests.support.servers.dashboard import create_test_client
from thirdvote.api.shapes import Absent, Cluster
from thirdvote.arbitrator.clusters.known_clusters import KnownClusters
from thirdvote.arbitrator.clusters.node_names import to_log_event
from thirdvote.arbitrator.clusters.offline_clusters import OfflineClusters
from thirdvote.arbitrator.clusters.recorded_faults import update_overdue_nodes
from thirdvote.arbitrator.clusters.rejected_peers import (
    TRACKED_EVENTS,
    RejectionTracker,
    summarize_unauthenticated,
)
from thirdvote.arbitrator.control.codec import ClockReading
from thirdvote.arbitrator.ledger.file import LedgerError, LedgerFile
from thirdvote.arbitrator.ledger.link import ledger_status_event
from thirdvote.certificates import expiry, inventory, server_certificates
from thirdvote.certificates.expiry_warning import CertificateWarning
from thirdvote.common.children.child_process import EventReporter
from thirdvote.common.children.dashboard_settings import DashboardSettings
from thirdvote.core.model import event_details
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.model.node_names import SOURCE_CLUSTER
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import Init, Preinit
from thirdvote.core.voting.interface import Connected, EmitEvent, Marked, Persisted, Received
from thirdvote.core.voting.state_machine import VotingStateMachine
from thirdvote.dashboard.context import DashboardContext
from thirdvote.dashboard.notify.alerting.messages import RenderedMessage, render
from thirdvote.dashboard.notify.queue.outbox import Outbox
from thirdvote.dashboard.notify.service import NotificationService
from thirdvote.dashboard.notify.targets.parsing import load_targets
from thirdvote.dashboard.state.event_counters import EventCounters
from thirdvote.dashboard.state.live_state import LiveState
from thirdvote.dashboard.state.store import Store
from thirdvote.dashboard.state.store_file import ReadCursor
from thirdvote.dashboard.web.app import make_app
from thirdvote.extras.group.election import Leader
from thirdvote.extras.group.etcd_operations import Candidate, ElectionResult, Group
from thirdvote.extras.group.member import explain_leader_change
from thirdvote.extras.group.process import leader_changed
from thirdvote.sim.arbitrator import get_reported_timeouts
from thirdvote.sim.daemon import CLUSTER as SIMULATED_CLUSTER
from thirdvote.sim.faults import apply, resolve_leader
from thirdvote.sim.schedule import (
    ARBITRATOR,
    LEADER,
    ConfirmOff,
    DiskFails,
    Fault,
    Heal,
    KillArbitrator,
    PowerCut,
    PowerOn,
    Schedule,
    Setup,
    Shutdown,
    Split,
    StopDaemon,
)
from thirdvote.sim.world import World
from thirdvote.types import (
    Algorithm,
    ClusterName,
    LogLevel,
    NodeId,
    RingId,
    TieBreaker,
    TieBreakerMode,
)

STORY_DIR = Path(__file__).parent

# When each story starts. All nodes are connected by then.
START_TIME = datetime(2026, 3, 14, 3, 0, tzinfo=UTC)

# How long the simulation runs before `START_TIME`.
WARM_UP_S = 120.0

# The simulation advances in steps of this length. The dashboard sees an event when its step ends.
STEP_S = 2.0

# How often the dashboard polls the arbitrator if there are no events.
POLL_INTERVAL_S = 10.0

# The time from quorum to the end of `thirdvote-take-over` on a slow node.
MARK_DELAY_S = 20.0

# Stories leave out folds, the steps of incidents, and the labels of the chart.
UNREAD_MARKUP_RE = re.compile(
    r'<details class="fold".*?</details>'
    r'|<ol class="timeline">.*?</ol>'
    r'|<div class="lanes".*?</ul>',
    re.DOTALL,
)

RESTART_S = 5.0
UNAUTHENTICATED_ADDRESS = "198.51.100.66:41000"
ARBITRATOR_NAMES = {
    ARBITRATOR: "arbiter-a",
    ARBITRATOR - 1: "arbiter-b",
    ARBITRATOR - 2: "arbiter-c",
}


class StoryError(Exception):
    """A story contains an unknown line or node."""


@dataclass
class Site:
    """A simulated cluster. Each one has its own simulator and voting state machine."""

    name: str
    nodes: list[str]
    # How far the arbitrator's clock is ahead of the simulator's.
    clock_offset_s: float = 0.0
    world: World = field(init=False)

    @property
    def state_machine(self) -> VotingStateMachine:
        state_machine = self.world.arbitrator.state_machine
        assert state_machine is not None
        return state_machine

    @property
    def clock_reading(self) -> ClockReading:
        """The current time on the arbitrator's clock and on the wall clock."""
        now = self.world.engine.now
        return ClockReading(
            now + self.clock_offset_s, START_TIME + timedelta(seconds=now - WARM_UP_S)
        )


class IncidentPlayer:
    """Runs the simulated clusters of one story, with an arbitrator and its dashboard."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        # Seconds since the simulation started.
        self._now = 0.0
        self._sites: list[Site] = []
        # The cluster whose simulator is running, and to which new events belong.
        self._current_site: Site | None = None
        self._events: list[dict[str, Any]] = []
        # Events that the dashboard has not polled yet.
        self._unpolled_events: list[dict[str, Any]] = []
        self._records = make_records()
        self._names = self._records.names
        self._disk_error: LedgerError | None = None
        self._warnings: list[CertificateWarning] = []
        self._polled_at = 0.0
        self._rejections = RejectionTracker(self._records.known, self._records.is_removed)
        self._arbitrator_count = 1
        # What a takeover reports. Older versions of its command do not say.
        self._has_replication: bool | None = None
        self._leader: int | None = None
        self._group_status: dict[str, Any] = {}
        self._notifications: NotificationService | None = None
        self._exit_stack = ExitStack()
        self._runner = self._exit_stack.enter_context(asyncio.Runner())
        self._store = Store(directory, 90.0, 100_000, print)

    def __enter__(self) -> IncidentPlayer:
        real_init = VotingStateMachine.__init__
        real_step = VotingStateMachine.step

        def observed_step(state_machine, event, now):
            if isinstance(event, Persisted):
                event = self._on_persisted(event)
            return self._on_effects(real_step(state_machine, event, now), now)

        def observed_init(state_machine, *arguments):
            real_init(state_machine, *arguments)
            self._on_arbitrator_start()

        for patcher in (
            patch.object(VotingStateMachine, "step", observed_step),
            patch.object(VotingStateMachine, "__init__", observed_init),
            # The commands call `request` instead of using a control socket.
            patch("thirdvote.cli.status.control_client", lambda _: nullcontext(self)),
            patch("thirdvote.cli.history.control_client", lambda _: nullcontext(self)),
            patch(
                "thirdvote.dashboard.state.store.time",
                SimpleNamespace(time=self.wall_time_s, monotonic=time.monotonic),
            ),
            patch("thirdvote.cli.history.datetime", self._make_fake_datetime()),
            patch(
                "thirdvote.dashboard.web.pages.history.time", SimpleNamespace(time=self.wall_time_s)
            ),
        ):
            self._exit_stack.enter_context(patcher)
        self._session = self._exit_stack.enter_context(Session(self._directory))
        return self

    def __exit__(self, *exc_info):
        self._runner.run(self._store.close())
        self._exit_stack.close()

    def _make_fake_datetime(self):
        """Return a subclass of `datetime` whose `now` follows the simulation."""
        player = self

        class Clock(datetime):
            @classmethod
            def now(cls, tz=None):
                return datetime.fromtimestamp(player.wall_time_s(), tz)

        return Clock

    def wall_time_s(self) -> float:
        """Return the simulated time as a Unix timestamp."""
        return START_TIME.timestamp() - WARM_UP_S + self._now

    def run_until(self, at: datetime) -> None:
        end = (at - START_TIME).total_seconds() + WARM_UP_S
        while self._now < end:
            now = min(end, self._now + STEP_S)
            for site in self._sites:
                self._current_site = site
                site.world.engine.run(now)
                assert site.world.failure is None, site.world.failure
            self._now = now
            is_running = all(site.world.arbitrator.running for site in self._sites)
            if is_running:
                self._record_overdue_nodes()
            is_poll_due = (
                self._unpolled_events
                or self._notifications is None
                or self._now >= self._polled_at + POLL_INTERVAL_S
                or self._now == end
            )
            if is_running and is_poll_due:
                self._polled_at = self._now
                self._runner.run(self._poll_arbitrator())

    def _record_overdue_nodes(self) -> None:
        records = self._records
        for name in records.list_with_off_limits():
            faults, events = update_overdue_nodes(
                records.get(name).faults,
                name,
                records.check_off_limits(name),
                records.known.get(name),
            )
            records.set_faults(name, faults)
            for event in events:
                self._log_event(event, self.wall_time_s())

    def _on_arbitrator_start(self) -> None:
        """Reset the state of the arbitrator's processes, except what they store on disk."""
        # All sites represent the same arbitrator, so only the first one counts.
        if self._current_site is not self._sites[0]:
            return
        known = self._records.known
        known_clusters = {name: known.get(name) for name in known.list_recent()}
        for record in known_clusters.values():
            record.on_arbitrator_restart()
        self._records.known = KnownClusters(self.wall_time_s)
        self._records.known.restore(known_clusters, 0.0)
        self._rejections = RejectionTracker(self._records.known, self._records.is_removed)
        fake_server = SimpleNamespace(records=self._records, now=self.wall_time_s)
        self._offline_clusters = OfflineClusters(fake_server, None)
        self._started_at = self._now
        self._notifications = None
        details = (
            event_details.EventDetails(arbitrator="any", silent_s=4.0)
            if self._arbitrator_count > 1
            else event_details.NO_DETAILS
        )
        self._log_event(
            LogEvent(
                LogLevel.INFO, EventKind.STARTED, "thirdvote listens on [::]:5403", details=details
            ),
            self.wall_time_s(),
        )

    def _on_effects(self, effects, local_now):
        """Log the events among the state machine's effects, and return the effects unchanged."""
        site = self._current_site
        assert site is not None
        if not hasattr(site, "world"):
            # The cluster's timeouts are reported while its `World` is still being constructed.
            return effects
        site.clock_offset_s = local_now - site.world.engine.now

        def to_timestamp(at):
            return datetime.fromisoformat(site.clock_reading.format_iso(at)).timestamp()

        for effect in effects:
            if isinstance(effect, EmitEvent):
                event = to_log_event(effect, to_timestamp)
                if effect.cluster is not None:
                    # The simulator uses the same name for every cluster.
                    event = replace(event, cluster=site.name)
                if event.event in TRACKED_EVENTS:
                    self._records.on_event(event, local_now)
                    self._rejections.on_event(event, local_now, is_certified=False)
                self._log_event(event, site.clock_reading.wall_time.timestamp())
        return effects

    def _on_persisted(self, result: Persisted) -> Persisted:
        """Give a failed write the error message of a real full disk, and log state changes."""
        if bool(result.problem) == (self._disk_error is not None):
            return (
                result
                if self._disk_error is None
                else replace(result, problem=str(self._disk_error))
            )

        # The disk has just failed or recovered.
        error = sqlite3.OperationalError("database or disk is full")
        error.sqlite_errorcode = sqlite3.SQLITE_FULL
        self._disk_error = (
            LedgerFile(Path(STATUS["ledger"]["path"]))._from_sqlite_error(error)
            if result.problem
            else None
        )
        self._log_event(ledger_status_event(self._disk_error), self.wall_time_s())
        return self._on_persisted(result)

    def _log_event(self, event: LogEvent, at: float) -> None:
        if event.level >= LogLevel.INFO:
            fields = {
                name: value
                for name, value in self._names.annotate_event(event).as_json().items()
                if value is not None
            }
            record = {
                "id": len(self._events) + 1,
                "time": datetime.fromtimestamp(at, UTC).isoformat(),
                **fields,
            }
            self._events.append(record)
            self._unpolled_events.append(record)

    async def _poll_arbitrator(self) -> None:
        """Update the dashboard in the real order: events, then clusters, then the status."""
        if self._notifications is None:
            self._context = self._start_dashboard()
            self._notifications = NotificationService(self._context, self.wall_time_s)
            await self._notifications.restore()
            self._context.live_state.subscribe(self._notifications.on_change)
        live_state = self._context.live_state
        now = self.wall_time_s()
        new_events = self._unpolled_events
        self._unpolled_events = []
        if new_events:
            await self._store.add(new_events, (), ReadCursor(new_events[-1]["id"], now))
        clusters = self._list_clusters()
        # Without a recent status, the answers to `ok-to-stop` would expire at once.
        live_state.set_status(self._build_status())
        live_state.set_clusters(
            clusters,
            datetime.fromtimestamp(now, UTC).isoformat(timespec="milliseconds"),
            self._list_offline_clusters(),
        )
        await self._store.record_snapshot(clusters, now)
        live_state.set_status(self._build_status())
        await self._notifications.queue_due_messages()

    def drain_notifications(self) -> Iterator[tuple[float, RenderedMessage]]:
        """Yield the time and content of each notification since the previous call."""
        outbox = Outbox(self._directory)
        for target in load_targets(self._context.settings):
            for message in outbox.get_due_messages(target, self.wall_time_s()):
                rendered = render(message.items, DASHBOARD_URL)
                if len({item.cluster for item in message.items} - {""}) <= 1:
                    assert not find_form_errors(f"{rendered.title}\n{rendered.body}"), rendered
                yield message.time, rendered
                outbox.record_attempt(target, message, None, self.wall_time_s())

    def _start_dashboard(self) -> DashboardContext:
        """Return the context of a newly started dashboard, after noting any change of leader."""
        previous_host = self._leader
        self._leader = self._sites[0].world.arbitrator.host
        took_over = previous_host not in (None, self._leader)
        if took_over:
            self._on_leader_change(previous_host)
        settings = DashboardSettings(
            str(self._directory),
            notify="json://h",
            dashboard_access="open",
            took_over_at=self.wall_time_s() if took_over else 0.0,
        )
        live_state = LiveState(now=self.wall_time_s)
        return DashboardContext(
            settings,
            live_state,
            self._store,
            EventReporter("dashboard", bool, lambda: 0.0),
            EventCounters(live_state),
        )

    def _on_leader_change(self, previous_host: int) -> None:
        """Set the group status and log the event, as a leader does after taking over."""
        old_name = ARBITRATOR_NAMES[previous_host]
        new_name = ARBITRATOR_NAMES[self._leader]
        since = datetime.fromtimestamp(self.wall_time_s(), UTC).isoformat(timespec="seconds")
        change = explain_leader_change(
            ElectionResult(2, False, Leader(1, old_name, since, old_name)),
            None,
            Candidate(Group("g"), 1, 1, new_name, since),
        )
        states = {previous_host: "gone", self._leader: "leads"}
        members = tuple(
            replace(
                member,
                id=name,
                name=name,
                state=states.get(host, "stands_by"),
                is_this=name == new_name,
                since=since,
            )
            for member, (host, name) in zip(
                with_third_arbitrator().members, ARBITRATOR_NAMES.items(), strict=True
            )
        )
        group = replace(
            HEALTHY_GROUP,
            leader=new_name,
            before=change.predecessor,
            reason=change.reason,
            in_order=change.is_clean_handover,
            since=since,
            members=members,
        )
        self._group_status = {"group": to_json(group)}
        self._log_event(leader_changed(new_name, 2, change), self.wall_time_s())

    def _list_clusters(self) -> list[Cluster]:
        """Return the connected clusters, as the control socket would."""
        clusters = []
        for site in self._sites:
            clock_reading = site.clock_reading
            snapshot = site.state_machine.snapshot(
                SIMULATED_CLUSTER,
                clock_reading.now,
                clock_reading.format_iso,
                clock_reading.make_reason_formatter(self._names.get(site.name).by_node),
                is_ledger_failing=self._disk_error is not None,
            )
            if snapshot is not None:
                snapshot = replace(snapshot, name=site.name)
                clusters.append(
                    self._records.annotate(snapshot, SIMULATED_CLUSTER, clock_reading.now)
                )
        return clusters

    def _build_status(self) -> dict[str, Any]:
        counts = [site.state_machine.get_counts() for site in self._sites]
        clock_reading = self._sites[0].clock_reading
        unauthenticated = self._rejections.list_unauthenticated(clock_reading.now)
        # The ledger has one record for each cluster, whether it is connected or offline.
        records = sum(
            bool(
                site.state_machine.get_counts()[1]
                or list(site.state_machine.iter_offline_clusters())
            )
            for site in self._sites
        )
        ledger = STATUS["ledger"] | {"records": records}
        if self._disk_error:
            ledger |= {
                "state": "failing",
                "problem": str(self._disk_error),
                "hint": self._disk_error.hint,
            }
        summary = None
        if unauthenticated:
            latest = self._names.annotate_rejected_peer(
                unauthenticated[-1], clock_reading.format_iso
            )
            summary = to_json(
                summarize_unauthenticated(unauthenticated, clock_reading.format_iso, latest)
            )
        return {
            **STATUS,
            **self._group_status,
            "connections": sum(connections for connections, _ in counts),
            "clusters": sum(clusters for _, clusters in counts),
            "ledger": ledger,
            "certificates": {
                "revoked": 0,
                "warnings": [
                    {"text": warning.text, **asdict(warning)} for warning in self._warnings
                ],
            },
            "refused": self._list_rejected_peers(),
            "strangers": summary,
        }

    def _list_rejected_peers(self) -> list[Any]:
        clock_reading = self._sites[0].clock_reading
        return [
            to_json(self._names.annotate_rejected_peer(peer, clock_reading.format_iso))
            for peer in self._rejections.list_peers(clock_reading.now)
        ]

    def request(self, message: dict[str, Any]) -> dict[str, Any]:
        """Handle a command's request in place of `ControlClient.request`."""
        match message["command"]:
            case "status":
                return {"status": self._build_status()}
            case "history":
                return {"events": self._events}
        offline = self._list_offline_clusters()
        stopped = [
            {"cluster": cluster.name, "since": cluster.since}
            for cluster in offline
            if cluster.stopped
        ]
        lost = [cluster.name for cluster in offline if not cluster.stopped]
        snapshot = {
            "clusters": to_json(self._list_clusters()),
            "refused": self._list_rejected_peers(),
            "absent": to_json(offline),
            "away": lost,
            "off": stopped,
        }
        return {"snapshot": snapshot}

    def _list_offline_clusters(self) -> list[Absent]:
        """Return the offline clusters, as `OfflineClusters` would."""
        connected = {cluster.name for cluster in self._list_clusters()}
        offline = []
        for site in self._sites:
            has_vote = bool(list(site.state_machine.iter_offline_clusters()))
            snapshot = replace(
                site.state_machine.snapshot_offline(SIMULATED_CLUSTER, site.world.engine.now),
                name=site.name,
            )
            if site.name not in connected and self._records.known.get(site.name).nodes:
                snapshot = self._offline_clusters._add_details(snapshot, None, has_vote=has_vote)
                offline.append(self._records.annotate(snapshot, SIMULATED_CLUSTER, 0.0))
        return offline

    def add_cluster(self, name: str, nodes: str) -> None:
        """Add a cluster, whose nodes connect when the simulation runs."""
        site = self._current_site = Site(name, nodes.split())
        self._sites.append(site)
        self._names.update(name, SOURCE_CLUSTER, dict(enumerate(site.nodes, 1)))
        setup = Setup(
            nodes=len(site.nodes),
            token_ms=3_000,
            arbitrators=self._arbitrator_count,
            ha_guests=True,
            # The failover times in the recorded stories depend on this value.
            drift=2e-4,
        )
        site.world = World(Schedule(len(self._sites), setup, (), 0.0))

    def allow_off(self, node: str, minutes: str | None = None) -> None:
        site = next(site for site in self._sites if node in site.nodes)
        for_s = 60 * int(minutes) if minutes else None
        node_id = site.nodes.index(node) + 1
        self._records.set_may_be_off(site.name.encode(), node_id, "root", allowed=True, for_s=for_s)

    def use_three_arbitrators(self) -> None:
        self._arbitrator_count = 3

    def install_boot_guard(self) -> None:
        def with_guard(setup):
            timeouts = get_reported_timeouts(replace(setup, has_reported_timeouts=True))
            assert timeouts is not None
            return replace(timeouts, proxmox=True, boot_guard_version=2)

        self._exit_stack.enter_context(
            patch("thirdvote.sim.arbitrator.get_reported_timeouts", with_guard)
        )

    def set_replication(self, *, has_jobs: bool) -> None:
        self._has_replication = has_jobs

    def take_over(self, node: str, *, needs_vote: bool) -> None:
        """Act like `thirdvote-take-over`: confirm that nodes are off, await quorum, and mark."""
        site = next(site for site in self._sites if node in site.nodes)
        node_id = NodeId(site.nodes.index(node) + 1)
        if needs_vote:
            self.release_lost_nodes()
        while not any(
            member.node == node_id and member.quorate
            for member in self._list_clusters()[self._sites.index(site)].nodes
        ):
            self.run_until(site.clock_reading.wall_time + timedelta(seconds=STEP_S))
        self.run_until(site.clock_reading.wall_time + timedelta(seconds=MARK_DELAY_S))
        self._current_site = site
        site.world.arbitrator._feed(Marked(SIMULATED_CLUSTER, node_id, self._has_replication))
        self._log_action(event_details.OperatorAction.TAKE_OVER, site.name, node_id)

    def release_lost_nodes(self) -> None:
        for cluster in self._list_clusters():
            for holder in cluster.holders:
                if not holder.connected:
                    self._log_action(
                        event_details.OperatorAction.RELEASE, cluster.name, holder.node
                    )
        self._inject_everywhere(ConfirmOff(0.0))

    def _log_action(self, action: event_details.OperatorAction, cluster: str, node: int) -> None:
        """Log an administrator's action, as the control socket does."""
        text = f"(the log entry of the {action})"
        details = event_details.EventDetails(action=action)
        event = LogEvent(LogLevel.WARNING, EventKind.OPERATOR, text, cluster, node, details=details)
        self._log_event(event, self.wall_time_s())

    def _inject(self, site: Site, fault: Fault) -> None:
        self._current_site = site
        fault = resolve_leader(fault, site.world.arbitrator.host)
        site.world.applied.append(fault)
        site.world.reset_wait_timer()
        apply(site.world, fault)

    def _inject_on_nodes(self, make_fault: Callable[[float, int], Fault], nodes: str) -> None:
        for name in split_names(nodes):
            site = next((site for site in self._sites if name in site.nodes), None)
            if site is None:
                raise StoryError(f"no cluster has a node {name}")
            self._inject(site, make_fault(0.0, site.nodes.index(name) + 1))

    def _inject_everywhere(self, fault: Fault) -> None:
        for site in self._sites:
            self._inject(site, fault)

    def isolate_node(self, node: str) -> None:
        """Disconnect a node from the other nodes and from the arbitrator."""

        def isolate(at, node_id):
            other_nodes = set(range(1, 9)) - {node_id}
            return Split(at, ((node_id,), (ARBITRATOR, *other_nodes)))

        self._inject_on_nodes(isolate, node)

    def split(self, nodes: str) -> None:
        site = next(site for site in self._sites if site.nodes == split_names(nodes))
        partitions = tuple((node_id,) for node_id, _ in enumerate(site.nodes, 1))
        self._inject(site, Split(0.0, partitions))

    def restart(self) -> None:
        self._log_event(
            LogEvent(LogLevel.INFO, EventKind.STOPPED, "all connections are closed"),
            self.wall_time_s(),
        )
        self._inject_everywhere(KillArbitrator(0.0, RESTART_S))

    def add_expiring_certificate(self, cluster: str, days: str) -> None:
        """Record an old certificate for the cluster that expires in `days` days."""
        data_dir = self._directory / "certificates"
        server_certificates.ensure(data_dir, START_TIME)
        expires_at = START_TIME + timedelta(days=int(days), hours=1)
        certificate = inventory.IssuedCertificate(
            "1",
            "QNet CA",
            cluster,
            cluster,
            "01",
            "https",
            "",
            None,
            START_TIME - timedelta(days=3_600),
            expires_at,
        )
        inventory.add(data_dir / "pki", [certificate], START_TIME)
        self._warnings = expiry.collect_warnings(data_dir, START_TIME)

    def connect_unauthenticated(self) -> None:
        """Let an unauthenticated peer start the protocol without TLS."""
        site = self._current_site = self._sites[0]
        preinit = Preinit(1, ClusterName(b"office"))
        init = Init(
            2,
            (),
            (),
            NodeId(2),
            Algorithm.FFSPLIT,
            8_000,
            TieBreaker(TieBreakerMode.LOWEST),
            RingId(NodeId(2), 1),
            None,
        )
        # A connection ID that the simulator does not use.
        connection = 1_000_000 + len(self._events)
        for event in (
            Connected(connection, UNAUTHENTICATED_ADDRESS),
            Received(connection, encode(preinit)),
            Received(connection, encode(init)),
        ):
            site.state_machine.step(event, site.clock_reading.now)

    def repair_disk(self) -> None:
        for site in self._sites:
            site.world.disk.fails = False

    @property
    def now(self) -> datetime:
        return datetime.fromtimestamp(self.wall_time_s(), UTC)

    def open_dashboard(self):
        """Return an HTTP client for the dashboard."""
        return create_test_client(make_app(self._context))

    def run_command(self, arguments: str) -> list[str]:
        """Run `thirdvote`, and return its output as a transcript has it."""
        return self._session.play(Block(f"$ thirdvote {arguments}"))

    def render_views(self) -> Iterator[str]:
        """Yield the text of the dashboard, `thirdvote status` and `thirdvote history`."""
        page = self.open_dashboard().get("/").text
        yield from format_output("page", extract_text_lines(UNREAD_MARKUP_RE.sub("", page)))
        for command in ("status", "history"):
            lines = self.run_command(command)
            first_paragraph = lines[: lines.index("")] if "" in lines else lines
            yield from format_output(command, first_paragraph)


def split_names(text: str) -> list[str]:
    """Split a list such as "pve1, pve2 and pve3"."""
    return re.split(r", | and ", text)


def format_output(label: str, lines: Sequence[str]) -> Iterator[str]:
    """Indent lines of output, with a label in the margin of the first one."""
    for index, line in enumerate(lines):
        margin = label if index == 0 else ""
        yield f"    {margin:8}  {line}".rstrip()


# The pattern of each timed line, and the function that receives the player and the regex groups.
ACTIONS: tuple[tuple[str, Callable[..., Any]], ...] = (
    (
        r"the leading arbitrator loses its power",
        lambda player: player._inject_everywhere(PowerCut(0.0, LEADER)),
    ),
    (r"(\S+) loses its network", IncidentPlayer.isolate_node),
    (r"(.+) lose each other", IncidentPlayer.split),
    (r"the network is repaired", lambda player: player._inject_everywhere(Heal(0.0))),
    (
        r"(.+) loses? (?:its|their) power",
        lambda player, nodes: player._inject_on_nodes(PowerCut, nodes),
    ),
    (r"(.+) (?:is|are) switched on", lambda player, nodes: player._inject_on_nodes(PowerOn, nodes)),
    (r"(.+) (?:is|are) shut down", lambda player, nodes: player._inject_on_nodes(Shutdown, nodes)),
    (
        r"a person confirms that the lost nodes are off",
        IncidentPlayer.release_lost_nodes,
    ),
    (
        r"thirdvote-take-over is run on (\S+)",
        lambda player, node: player.take_over(node, needs_vote=True),
    ),
    (
        r"thirdvote-take-over marks the configuration of (\S+)",
        lambda player, node: player.take_over(node, needs_vote=False),
    ),
    (r"(\S+) may be off(?: for (\d+) minutes)?", IncidentPlayer.allow_off),
    (
        r"the daemon of (\S+) is stopped",
        lambda player, node: player._inject_on_nodes(StopDaemon, node),
    ),
    (r"the arbitrator is restarted", IncidentPlayer.restart),
    (
        r"the arbitrator's disk is full",
        lambda player: player._inject_everywhere(DiskFails(0.0, 1e9)),
    ),
    (r"the arbitrator's disk has room again", lambda player: player.repair_disk()),
    (r"the certificate of (\S+) has (\d+) days left", IncidentPlayer.add_expiring_certificate),
    (r"a stranger tries to connect", IncidentPlayer.connect_unauthenticated),
    (r"somebody looks", lambda player: player.render_views()),
)


def find_stories() -> list[Path]:
    """Return the paths of all incident stories."""
    return sorted(STORY_DIR.glob("*.txt"))


def play_story(text: str, directory: Path) -> str:
    """Play a story, and return its text with the actual output in place of the expected."""
    lines = []
    with IncidentPlayer(directory) as player:
        for line in text.splitlines():
            if line.startswith(" "):
                continue
            lines += [*_advance_to(player, line), line]
            if line and not line.startswith("#"):
                lines += _play_line(player, line)
    return "\n".join(lines) + "\n"


def _advance_to(player: IncidentPlayer, line: str) -> Iterator[str]:
    """Run until 30 s past the time in `line`, if it has one, and yield the new notifications."""
    match = re.match(r"(\d\d):(\d\d) ", line)
    if not match:
        return
    player.run_until(START_TIME.replace(hour=int(match[1]), minute=int(match[2]), second=30))
    for timestamp, message in player.drain_notifications():
        # Many messages are due on the full minute, and may be sent slightly earlier or later.
        # The offset keeps the displayed minute stable.
        sent_at = datetime.fromtimestamp(timestamp - 5, UTC)
        body = [line for line in message.body.splitlines() if line]
        yield from format_output(f"{sent_at:%H:%M}", [f"message: {message.title}", *body])


def _play_line(player: IncidentPlayer, line: str) -> Iterable[str]:
    """Apply one input line, and return its output."""
    if line == "three arbitrators":
        player.use_three_arbitrators()
        return ()
    if line == "the nodes have the boot guard":
        player.install_boot_guard()
        return ()
    if line in ("the guests are replicated", "the guests are not replicated"):
        player.set_replication(has_jobs=" not " not in line)
        return ()
    if line == "messages are shown in full":
        # They always are, but older stories still ask for it.
        return ()
    if match := re.fullmatch(r"(\S+): (.+)", line):
        player.add_cluster(*match.groups())
        return ()
    for pattern, action in ACTIONS:
        if match := re.fullmatch(rf"\d\d:\d\d {pattern}", line):
            return action(player, *match.groups()) or ()
    raise StoryError(f"{line!r} is none of the lines that a story knows")
