"""Read what the dashboard, the terminal, Home Assistant and the notifications tell a user."""

from __future__ import annotations

import asyncio
import json
import re
import time
from dataclasses import dataclass, replace
from datetime import datetime

from tests.sim.reports.processes import CLUSTER_NAME
from tests.support.message_form import render_text
from thirdvote.cli import history as history_command
from thirdvote.common.snapshot import Snapshot
from thirdvote.dashboard.web.pages.history_view import IncidentRow
from thirdvote.dashboard.web.pages.node_rows import build_node_rows
from thirdvote.dashboard.web.pages.timeline import Span
from thirdvote.explain.health.problems import build_view, is_awaited, needs_attention
from thirdvote.explain.screens import banner
from thirdvote.explain.screens.readiness import assess_readiness
from thirdvote.extras.mqtt.messages import build_cluster_state
from thirdvote.extras.mqtt.publisher import IncidentCache

TIME_PATTERN = r"\d\d:\d\d(?: [A-Z+-][A-Z\d]+)?(?: on \d+ \w+)?"
EVENT_RE = re.compile(
    rf"(.*?),? at ({TIME_PATTERN})( or later| or earlier)?(?:, while (.*)|, and (.*))?"
)
PERIOD_RE = re.compile(rf"The problem lasted from ({TIME_PATTERN}) to ({TIME_PATTERN})(?:, (.*))?")
UNDATED_PAST_RE = re.compile("regained quorum|restarted (itself|themselves)")
# A recovery mentions a failure or an outage that had no message of its own, without its time.
MISSED_RE = re.compile(
    r"(?P<event>(?P<subject>\w+(?: and \w+)?) ((may have )?had no quorum|(was|were) offline)[^,;]*)"
    r"(, and (?P<back>(is|are) back))?"
)
PAST_TITLE_RE = re.compile(
    rf"(?:{CLUSTER_NAME}: )?(?P<warning>.*; |)"
    r"(?P<event>(?P<subject>(?!.*probably down).*?) (had no quorum|(was|were) offline)[^,;]*)"
    r"(, and (?P<back>\w+ back))?"
)

# A message's words for a line of History, which makes the same claim.
SYNONYMS = {
    "The arbitrator lost contact with (.*)": r"\1 could not reach the arbitrator",
    "The arbitrator found (.*) offline": r"\1 went offline for an unknown reason",
    "came back": "is back",
    "regained contact": "can reach each other again",
}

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
    # The title and the body, as they are sent.
    text: str
    # Every sentence is in one of these. One about the past has its earliest and latest time.
    present: list[str]
    past: list[tuple[float, float, str]]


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
    present, past = _sort_sentences(item.lines)
    if title := PAST_TITLE_RE.fullmatch(item.title):
        # The first sentence says when it began.
        past.append((*_find_period(past[0]), title["event"]))
        present.append(title["warning"])
        if title["back"]:
            present.append(f"{title['subject']} {title['back']}")
    else:
        present.append(item.title)
    return Message(
        at=int(time.monotonic()),
        is_about_cluster=bool(item.cluster),
        is_urgent=item.is_urgent,
        is_emergency=item.is_emergency,
        is_good_news=item.is_well,
        is_about_past=bool(title),
        title=item.title,
        text=render_text(item),
        present=present,
        past=past,
    )


def _sort_sentences(lines):
    """Return the clauses about the present, which include all unknown ones, and about the past."""
    present = []
    past = []
    for sentence in re.split(r"\.(?: |$)", " ".join(lines).replace("What to do: ", "")):
        if match := EVENT_RE.fullmatch(sentence):
            event, at, doubt, circumstance, rest = match.groups("")
            for pattern, replacement in SYNONYMS.items():
                event = re.sub(pattern, replacement, event)
            event += f", at this time{doubt}" if doubt else ""
            past += [(*_parse_minute(at), text) for text in (event, circumstance) if text]
            present.append(rest)
        elif match := PERIOD_RE.fullmatch(sentence):
            past.append((*_parse_minute(match[1]), "the problem began"))
            past.append((*_parse_minute(match[2]), "the problem ended"))
            present.append(match[3] or "")
        elif match := MISSED_RE.fullmatch(sentence):
            past.append((0, time.monotonic(), match["event"]))
            present.append(f"{match['subject']} {match['back']}" if match["back"] else "")
        elif past and UNDATED_PAST_RE.search(sentence):
            past.append((past[-1][0], time.monotonic(), sentence))
        else:
            present.append(sentence)
    return present, past


def _find_period(recollection):
    since, until, text = recollection
    return since, time.monotonic() if "or later" in text else until


def _parse_minute(text):
    """Return the story times at which a minute such as "03:10 UTC on 14 Mar" begins and ends."""
    now = datetime.fromtimestamp(time.time())
    day = text.partition(" on ")[2] or f"{now:%d %b}"
    at = datetime.strptime(f"{now.year} {day} {text[:5]}", "%Y %d %b %H:%M").timestamp()
    convert = asyncio.get_running_loop().to_story_time
    return convert(at), convert(at + 60)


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
        status_command="".join(
            other.condition.sentence
            for other in map(build_view, Snapshot(snapshot).clusters)
            if needs_attention(other) or is_awaited(other)
        ),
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
