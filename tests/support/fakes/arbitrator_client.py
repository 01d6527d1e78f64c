"""A fake of the dashboard's client for the arbitrator's control socket."""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.support.servers.dashboard import STATUS
from thirdvote.api.shapes import Absent, Cluster
from thirdvote.common.system.formatting import format_iso_ms
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.dashboard.state.arbitrator_client import ArbitratorClient, ControlRequestError
from thirdvote.dashboard.state.store_file import parse_timestamp
from thirdvote.errors import UserError


@dataclass
class FakeArbitratorClient(ArbitratorClient):
    """An `ArbitratorClient` that responds from memory, as docs/api.md specifies."""

    _path: Path = Path("nowhere")
    connected: dict[str, Cluster] = field(default_factory=dict)
    absent: list[Absent] = field(default_factory=list)
    uptime_s: float = 1_000.0
    # The events in the arbitrator's history, or None if the history is turned off.
    kept: list[dict[str, Any]] | None = field(default_factory=list)
    # Why the history cannot be written. While this is set, new events are not stored.
    problem: str | None = None
    # How many of the next history requests are rejected.
    refusals: int = 0
    # The ID of the first event that is stored in an empty history.
    first_id: int = 100
    # The cluster of each snapshot request, or None if it requested all clusters.
    snapshot_requests: list[str | None] = field(default_factory=list)
    # An ordered set of the clusters that have been connected. They are offline once they leave.
    _seen_clusters: dict[str, None] = field(default_factory=dict)
    # Events for the subscriber. None ends the subscription.
    _subscription: asyncio.Queue[dict[str, Any] | None] = field(default_factory=asyncio.Queue)

    def emit_event(
        self, text, is_heard=True, at=None, cluster="web", event="joined", node=1, **fact
    ):
        """Store an event in the history and, if `is_heard`, send it to the subscriber."""
        if event == "removed":
            self._seen_clusters.pop(cluster, None)
        entry = {"level": "info", "event": event, "text": text, "cluster": cluster, "node": node}
        if fact:
            entry["fact"] = fact
        if self.kept is not None and self.problem is None:
            event_id = self.kept[-1]["id"] + 1 if self.kept else self.first_id
            timestamp = format_iso_ms(time.time() if at is None else at)
            self.kept.append({"id": event_id, "time": timestamp, **entry})
        if is_heard:
            self._subscription.put_nowait(entry)

    def close_subscription(self):
        """Make `subscribe` fail after the queued events, as if the connection were lost."""
        self._subscription.put_nowait(None)

    async def request(self, request):
        match request["command"]:
            case "status":
                history = {"kept": self.kept is not None, "problem": self.problem}
                return {
                    "status": {**to_json(STATUS), "uptime_s": self.uptime_s, "history": history}
                }
            case "snapshot":
                return {"snapshot": self._take_snapshot(request.get("cluster"))}
            case "forget-names":
                self.emit_event("it was removed", cluster=request["cluster"], event="removed")
                return {}
            case _:
                return {"events": self._query_history(request)}

    def _take_snapshot(self, cluster_filter):
        self.snapshot_requests.append(cluster_filter)
        self._seen_clusters |= dict.fromkeys(self.connected)
        listed = {*self.connected, *(cluster.name for cluster in self.absent)}
        departed = [Absent(name=name) for name in self._seen_clusters if name not in listed]

        def select(clusters):
            return [cluster for cluster in clusters if cluster_filter in (None, cluster.name)]

        return {
            "clusters": to_json(select(self.connected.values())),
            "absent": to_json(select([*self.absent, *departed])),
        }

    def _query_history(self, request):
        if self.refusals:
            self.refusals -= 1
            raise ControlRequestError("too many programs read the history")
        if self.kept is None:
            raise ControlRequestError("no history is kept")
        if "after" not in request:
            return self.kept[-request["limit"] :]
        since = parse_timestamp(request.get("since"), 0.0)
        events = [
            event
            for event in self.kept
            if event["id"] > request["after"] and parse_timestamp(event["time"], 0.0) >= since
        ]
        return events[: request["limit"]]

    async def subscribe(self, request, on_subscribed=lambda: None):
        on_subscribed()
        while (event := await self._subscription.get()) is not None:
            yield event
        raise UserError("it was closed")
