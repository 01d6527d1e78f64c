"""Read the periods in which a Corosync link was dead, as incidents of their own.

A link can be dead for months while the cluster works. As part of the record, it would merge all
other incidents of that time into one.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from math import inf

from thirdvote.core.model.cluster import DeadLink
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.explain.history.incidents import Incident, IncidentKind, TimelineEntry

# An event and the arbitrator's state date the same report within this time.
SAME_OUTAGE_S = 1.0

_ENDINGS: dict[str, IncidentKind] = {
    EventKind.LINK_BACK: IncidentKind.LINK_BACK,
    EventKind.LINK_REMOVED: IncidentKind.LINK_REMOVED,
}


def list_link_outages(
    events: Iterable[LogEvent],
    now: float,
    dead_now: Collection[DeadLink] | None = None,
    complete_from_id: int | None = None,
) -> list[Incident]:
    """Return an incident for each time that a link was dead, oldest first.

    Args:
        events: The stored events of one cluster and of the arbitrator itself, in order.
        dead_now: The links that are dead now, if that is known. They make up for missing events,
            as after a rollback, or if the history was off or has expired.
        complete_from_id: The event before which most others were left out, if any were.
    """
    reader = _Reader()
    for event in events:
        if event.id >= (complete_from_id or 0):
            reader.on_event(event)
    if dead_now is not None:
        reader.reconcile(dead_now)
    ongoing = [
        Incident(entry.at, None, (entry._replace(seconds=max(0.0, now - entry.at)),))
        for entry in reader.begun.values()
    ]
    return sorted([*reader.ended, *ongoing], key=lambda outage: outage.began)


class _Reader:
    """Pairs the events that begin and end the outages."""

    def __init__(self) -> None:
        self.ended: list[Incident] = []
        # By link: its open outage, and the first start since then, after which events may be lost.
        self.begun: dict[int, TimelineEntry] = {}
        self._restarted_at: dict[int, float] = {}

    def on_event(self, event: LogEvent) -> None:
        link = event.details.link
        nodes = event.details.members
        if event.event == EventKind.STARTED:
            self._restarted_at = dict.fromkeys(self.begun, event.at) | self._restarted_at
        elif event.event == EventKind.REMOVED:
            for open_link in list(self.begun):
                self._break_off(open_link, event.at)
        elif link is not None and event.event == EventKind.LINK_DOWN:
            if link in self.begun:
                self._break_off(link)
            self.begun[link] = _begin(event.at, link, nodes)
        elif link is not None and event.event in _ENDINGS:
            self.begun.setdefault(link, _begin(event.at - event.details.down_s, link, nodes))
            self._end(link, TimelineEntry(event.at, _ENDINGS[event.event], nodes, link=link))

    def reconcile(self, dead_now: Collection[DeadLink]) -> None:
        """End the open outages that are over, and add those that have no event."""
        reported_at = {dead.link: dead.reported_at for dead in dead_now}
        for link, entry in list(self.begun.items()):
            if reported_at.get(link, inf) > entry.at + SAME_OUTAGE_S:
                self._break_off(link)
        for dead in dead_now:
            # The event about a repair can arrive before the new state.
            earlier = (outage for outage in self.ended if outage.timeline[0].link == dead.link)
            if all(outage.began + SAME_OUTAGE_S < dead.reported_at for outage in earlier):
                self.begun.setdefault(dead.link, _begin(dead.reported_at, dead.link, dead.nodes))

    def _break_off(self, link: int, at: float | None = None) -> None:
        """End an outage whose end has no event, by default when it was last known to last."""
        entry = self.begun[link]
        self.begun[link] = entry._replace(is_cut_short=True)
        at = at or self._restarted_at.get(link, entry.at)
        self._end(link, TimelineEntry(at, IncidentKind.UNRECORDED))

    def _end(self, link: int, ending: TimelineEntry) -> None:
        entry = self.begun.pop(link)
        self._restarted_at.pop(link, None)
        # The clock may have been set back.
        until = max(entry.at, ending.at)
        entry = entry._replace(seconds=until - entry.at, until=until)
        self.ended.append(Incident(entry.at, until, (entry, ending)))


def _begin(at: float, link: int, nodes: Iterable[int]) -> TimelineEntry:
    # Nodes report a change only after several samples.
    kind = IncidentKind.LINK_DOWN
    return TimelineEntry(at, kind, tuple(nodes), until=inf, was_found=True, link=link)
