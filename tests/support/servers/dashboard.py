"""The real dashboard in the test's process, with sample clusters and a fake history."""

from __future__ import annotations

import asyncio
import json
import re
import socket
from collections.abc import Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Any

from argon2 import PasswordHasher
from starlette.testclient import TestClient

from tests.support.incident_checks import build_incidents
from tests.support.ports import free_port
from tests.support.samples.clusters import (
    build_cluster,
    build_degraded_cluster,
    build_split_cluster,
)
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.api.shapes import Event, EventPage, Gap, Ledger, Level, NodeName, RoundTrip, Status
from thirdvote.common.children.child_process import EventReporter
from thirdvote.common.children.dashboard_settings import DashboardSettings
from thirdvote.core.model.events import LogEvent
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.dashboard.context import DashboardContext
from thirdvote.dashboard.state.event_counters import EventCounters
from thirdvote.dashboard.state.live_state import LiveState
from thirdvote.dashboard.state.store_file import ReadCursor, StoredHistory
from thirdvote.dashboard.web import listener


def stored_clusters(file):
    """Return the node names of each cluster in a `StoreFile`."""
    names = [name for (name,) in file._database.execute("SELECT name FROM clusters ORDER BY name")]
    return {name: file._read_names([name]).get(name, ()) for name in names}


# The password that `set_password` sets.
DASHBOARD_PASSWORD = "correct horse battery"

NOW = "2026-01-31T12:00:00.000+00:00"

STATUS = Status(
    version="0.0.0",
    started_at="2026-01-30T08:00:00+00:00",
    uptime_s=100_800.0,
    listen="[::]:5403",
    tls="required",
    client_certificate=True,
    handover="safe",
    connections=5,
    connections_max=16_000,
    clusters=3,
    ledger=Ledger(state="ok", problem=None, hint=None, records=3, commits=12, last_commit_ms=0.6),
)


@dataclass
class FakeHistoryStore:
    """An in-memory fake of `Store`.

    Attributes:
        known: The API events that `events` searches.
        gaps: The gaps that each page of events reports.
        trips: What `round_trips` returns.
        node_names: What `set_node_names` has stored, by cluster.
        happened: The log events from which incidents are built.
        before: What `read_cursor` returns.
    """

    known: Sequence[Event] = ()
    gaps: tuple[Gap, ...] = ()
    trips: tuple[RoundTrip, ...] = ()
    node_names: dict[str, tuple[NodeName, ...]] = field(default_factory=dict)
    happened: Sequence[LogEvent] = ()
    before: ReadCursor | None = None

    async def read_cursor(self):
        return self.before

    async def events(self, query):
        levels = list(Level)
        matches = [
            event
            for event in sorted(self.known, key=lambda event: -event.id)
            if (query.before is None or event.id < query.before)
            and query.cluster in (None, event.cluster)
            and query.node in (None, event.node)
            and levels.index(event.level) >= levels.index(query.level)
            and (not query.kinds or event.event in query.kinds)
            and query.text.lower() in event.text.lower()
            and (query.since or "") <= event.time <= (query.until or "9")
        ]
        page = matches[: query.limit]
        return EventPage(
            events=tuple(page),
            gaps=self.gaps,
            older=page[-1].id if len(matches) > len(page) else None,
        )

    async def incidents(self, cluster, since):
        now = max((event.at for event in self.happened), default=0.0) + 60
        return build_incidents(self.happened, now)

    async def read_history(self, cluster):
        return StoredHistory(self.happened)

    async def read_recent_history(self, cluster):
        return await self.read_history(cluster)

    def get_revision(self, cluster):
        return len(self.happened)

    async def round_trips(self, cluster, since, until, points):
        return self.trips

    async def clusters(self):
        return {}

    async def set_node_names(self, cluster, names):
        self.node_names[cluster] = names


@dataclass
class DashboardHarness:
    """A dashboard's context, and the events that it has reported."""

    context: DashboardContext
    events: list[dict[str, Any]] = field(default_factory=list)


@cache
def _build_default_views():
    """Assess the default clusters only once, because that takes longer than most tests."""
    live_state = LiveState(now=lambda: 0.0)
    split = build_split_cluster(name="branch")
    live_state.set_clusters((build_cluster(), split, build_degraded_cluster(name="attic")), NOW)
    return live_state.clusters


def create_dashboard(directory, *clusters, history=None, **settings):
    """Return a dashboard that shows `clusters`, without starting a server.

    The default is a healthy cluster, a split one, and one with an offline node. No login is
    required unless `dashboard_access` says otherwise.
    """
    live_state = LiveState(now=lambda: 0.0)
    live_state.set_status(to_json(STATUS))
    if not clusters:
        live_state.clusters = dict(_build_default_views())
        clusters = [view.cluster for view in live_state.clusters.values()]
    live_state.set_clusters(clusters, NOW)
    events: list[dict[str, Any]] = []
    report = EventReporter("dashboard", lambda line: events.append(json.loads(line)), lambda: 0.0)
    dashboard_settings = DashboardSettings(
        data=str(directory),
        control=str(directory / "control.sock"),
        dashboard="127.0.0.1:0",
        **({"dashboard_access": "open"} | settings),
    )
    history = history or FakeHistoryStore()
    counters = EventCounters(live_state)
    context = DashboardContext(dashboard_settings, live_state, history, report, counters)
    return DashboardHarness(context, events)


@asynccontextmanager
async def serve_dashboard(dashboard):
    """Run the real web server for a dashboard, and yield its port."""
    port = free_port()
    context = replace(
        dashboard.context,
        settings=replace(dashboard.context.settings, dashboard=f"127.0.0.1:{port}"),
    )
    task = asyncio.create_task(listener.serve(context))
    try:
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            # The server does not signal that it is ready.
            while not _is_listening(port):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        yield port
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


def _is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def create_test_client(app, address="198.51.100.7", base="http://testserver"):
    """Return a test client that connects from `address` and does not follow redirects."""

    async def app_with_client_address(scope, receive, send):
        await app({**scope, "client": (address, 40_000)}, receive, send)

    client = TestClient(app_with_client_address, base_url=base)
    client.follow_redirects = False
    return client


def set_password(dashboard):
    """Set a dashboard's password to `DASHBOARD_PASSWORD`."""
    write_password_file(dashboard.context.data)


def write_password_file(data):
    """Store `DASHBOARD_PASSWORD` in a data directory, with a weak hash that is fast to check."""
    directory = data / "dashboard"
    directory.mkdir(mode=0o700, exist_ok=True)
    # A running arbitrator would send an alert about a file that other users can read.
    (directory / "password").touch(0o600)
    (directory / "password").write_text(
        PasswordHasher(time_cost=1, memory_cost=8, parallelism=1).hash(DASHBOARD_PASSWORD)
    )


def log_in(client, dashboard):
    """Set the password, log in through the form, and return the CSRF token for other forms."""
    set_password(dashboard)
    response = client.post("/login", data={"password": DASHBOARD_PASSWORD}, follow_redirects=False)
    assert response.status_code == 303, response.text
    match = re.search('name="csrf" value="([^"]+)"', client.get("/logout").text)
    assert match is not None
    return match[1]


def follow_cookie_check(client, response):
    """Follow the redirect of a response that sets a cookie, and return where the check leads."""
    url = response.url.join(response.headers["location"])
    return client.get(url, follow_redirects=False).headers["location"]
