"""The events of a two-node cluster over days and weeks, as the arbitrator records them."""

from dataclasses import replace

from thirdvote.common.system.formatting import format_iso_ms
from thirdvote.core.model.event_details import DisconnectKind, EventDetails
from thirdvote.core.model.events import LogEvent
from thirdvote.dashboard.state.store_file import DAY_S, ReadCursor
from thirdvote.types import LogLevel

HOUR_S = 3_600.0
BOTH = (1, 2)


class EventScript:
    """Collects `events`. Call its methods in order of time. Each returns the script."""

    def __init__(self, connected_at):
        self.events = []
        self.running = set()
        self.add(connected_at, "started").start(connected_at, *BOTH)

    def add(self, at, kind, node=None, **details):
        event = LogEvent(LogLevel.INFO, kind, kind, details=EventDetails(**details), at=at)
        if node is not None:
            event = replace(event, cluster="office", node=node, address=f"192.0.2.{node}:40001")
        self.events.append(event)
        return self

    def add_guest_event(self, at, text, kind="guest-obstacle"):
        self.events.append(LogEvent(LogLevel.INFO, kind, text, "office", at=at))
        return self

    def _form_ring(self, at, members, quorate=True):
        for node in members:
            self.add(at, "changed", node, members=tuple(members), configured=BOTH)
        for node in members:
            self.add(at + 1, "quorum", node, quorate=quorate)
        return self

    def start(self, at, *nodes, quorate=True):
        self.running.update(nodes)
        for node in nodes:
            self.add(at, "joined", node)
        return self._form_ring(at, self.running, quorate)

    def shut_down(self, at, node):
        self.running.remove(node)
        self.add(at, "left", node, disconnect_kind=DisconnectKind.STOPPED)
        return self._form_ring(at + 0.5, self.running)

    def cut_power(self, at, node):
        self.running.remove(node)
        self.add(at + 5, "left", node, disconnect_kind=DisconnectKind.SILENT, silent_s=5.0)
        return self._form_ring(at + 7.3, self.running)

    def split(self, at, length_s):
        self.add(at, "changed", 2, members=(2,), configured=BOTH)
        self._form_ring(at, [1]).add(at + 1, "quorum", 2, quorate=False)
        return self._form_ring(at + length_s, BOTH)

    def restart_arbitrator(self, at):
        return self.add(at, "stopped").add(at + 1, "started").start(at + 2, *self.running)


def build_week(now, days=7):
    """Return a shutdown of node 2 in each night, a split 5 days ago, and a power cut 4 days ago."""
    script = EventScript(now - (days + 0.5) * DAY_S)
    for age in reversed(range(days)):
        evening = now - age * DAY_S
        script.shut_down(evening - 20 * HOUR_S, 2).start(evening - 11 * HOUR_S, 2)
        if age == 5:
            script.split(evening - 8 * HOUR_S, 240)
        if age == 4:
            script.cut_power(evening - 4 * HOUR_S, 2).start(evening - 4 * HOUR_S + 2_400, 2)
    return script.events


async def store_events(store, events, gaps=()):
    """Add log events to a real `Store`."""
    records = [event.as_json() | {"time": format_iso_ms(event.at)} for event in events]
    await store.add(records, gaps, ReadCursor(None, events[-1].at))
