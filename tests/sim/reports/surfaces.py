"""Read what the dashboard, the terminal, Home Assistant and the notifications tell a user."""

from __future__ import annotations

import asyncio
import json
import re
import time
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import takewhile

from tests.sim.reports.processes import CLUSTER_NAME
from thirdvote.cli import history as history_command
from thirdvote.cli.status import find_unhealthy_clusters
from thirdvote.dashboard.pages import banner
from thirdvote.dashboard.pages.history_view import IncidentRow
from thirdvote.dashboard.pages.node_rows import build_node_rows
from thirdvote.dashboard.pages.timeline import Span
from thirdvote.explain.readiness import assess_readiness
from thirdvote.extras.mqtt.messages import build_cluster_state
from thirdvote.extras.mqtt.publisher import IncidentCache

TIMELINE_LINE_RE = re.compile(r"(\d{4}-\d\d-\d\d \d\d:\d\d:\d\d) \S+: (.*)")
PAST_TITLE_RE = re.compile(r" (had no quorum|(was|were) offline) for ")

# Pairs of a time in the story and a sentence.
Lines = list[tuple[float, str]]


@dataclass(frozen=True)
class Message:
    """One item of a notification."""

    at: int
    is_about_cluster: bool
    # Whether it reaches a target that wants only urgent alerts and their ends.
    is_urgent: bool
    is_emergency: bool
    is_good_news: bool
    # Whether it reports a failure or an outage that had already ended.
    is_about_past: bool
    title: str
    # The lines ahead of the advice and the timeline.
    summary: list[str]
    timeline: Lines


@dataclass(frozen=True)
class Look:
    """All surfaces at one moment."""

    at: int
    state: banner.State
    headline: str
    second_line: str
    sentence: str
    node_rows: dict[int, str]
    node_states: list[banner.State]
    readiness: list[str]
    steps: list[str]
    # The cluster's problem in `thirdvote status`, or "".
    status_command: str
    mqtt: dict
    mqtt_incident: Lines
    rows: list[IncidentRow]
    shutdowns: Lines
    lanes: dict[int | None, list[Span]]
    longest_without_quorum: str
    history_command: Lines


def read_message(item):
    matches = filter(None, map(TIMELINE_LINE_RE.fullmatch, item.lines))
    summary = takewhile(lambda line: not line.startswith(("What to do", "Timeline")), item.lines)
    return Message(
        at=int(time.monotonic()),
        is_about_cluster=bool(item.cluster),
        is_urgent=item.is_urgent,
        is_emergency=item.is_emergency,
        is_good_news=item.is_well,
        is_about_past=bool(PAST_TITLE_RE.search(item.title)),
        title=item.title,
        summary=list(summary),
        timeline=_to_story_time(
            (datetime.fromisoformat(match[1]).timestamp(), match[2]) for match in matches
        ),
    )


async def take_look(arbitrator, dashboard):
    view = dashboard.state.all_clusters[CLUSTER_NAME]
    history = await dashboard.history_loader.load(view)
    readiness = assess_readiness(view, dashboard.state.status, ())
    checks = () if readiness is None else readiness.checks
    snapshot = (await arbitrator.request({"command": "snapshot"}))["snapshot"]
    events = (await arbitrator.request({"command": "history"}))["events"]
    incident = await IncidentCache(dashboard.store).fetch(view)
    mqtt = json.loads(build_cluster_state(view, incident))
    node_rows = build_node_rows(view, history.timeline.last_seen)
    convert = asyncio.get_running_loop().to_story_time
    return Look(
        at=round(time.monotonic()),
        state=banner.rate_cluster(view),
        headline=banner.headline(view),
        second_line=banner.second_line(view),
        sentence=view.condition.sentence,
        node_rows={row.id: row.activity for row in node_rows},
        node_states=[row.state for row in node_rows],
        readiness=[f"{check.label}: {check.value}" for check in checks],
        steps=[step.title for step in view.condition.steps],
        status_command="".join(state.sentence for _, state in find_unhealthy_clusters(snapshot)),
        mqtt=mqtt,
        mqtt_incident=_to_story_time(_date_clauses(mqtt["incident"], incident)),
        rows=[
            replace(row, began_at=convert(row.began_at), steps=_to_story_time(row.steps))
            for row in reversed(history.build_rows(limit=100))
        ],
        shutdowns=_to_story_time(
            (shutdown.at, history.describe_shutdown(shutdown)) for shutdown in history.shutdowns
        ),
        lanes={
            node: [Span(state, convert(since), convert(until)) for state, since, until in spans]
            for node, spans in history.lanes.items()
        },
        longest_without_quorum=history.longest_without_quorum,
        history_command=_to_story_time(
            (line.timestamp, line.text) for line in history_command._summarize(events, 0.0)
        ),
    )


def _date_clauses(summary, incident):
    """Yield the complete clauses of Home Assistant's last incident, which shows no times."""
    if not summary:
        return
    times = [entry.at for entry in incident.timeline]
    head, ellipsis, tail = summary.partition("…")
    if ellipsis:
        yield from zip(times, head.split("; ")[:-1], strict=False)
        yield from zip(reversed(times), reversed(tail.split("; ")[1:]), strict=False)
    else:
        yield from zip(times, summary.split("; "), strict=True)


def _to_story_time(lines):
    convert = asyncio.get_running_loop().to_story_time
    return [(round(convert(at), 1), text) for at, text in lines]
