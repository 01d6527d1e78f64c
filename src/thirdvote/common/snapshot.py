"""Fetch the arbitrator's *snapshot* of its clusters, and decode it. No other module reads its JSON.

Each part is decoded on first use, because a thousand clusters take too long for a command that
needs only their names.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Any

from thirdvote.api.codec import from_json
from thirdvote.control_client import ControlClient
from thirdvote.core.model.cluster import Absent, Cluster, Refused


class Snapshot:
    """The response to a `snapshot` request. `raw` is only for `--json`, which repeats it."""

    def __init__(self, raw: Mapping[str, Any]) -> None:
        self.raw = raw
        self.connected_names: list[str] = [entry["name"] for entry in raw["clusters"]]
        offline_names = [entry["name"] for entry in raw.get("absent", ())]
        # A cluster that connects during the request can be in both lists.
        self.names: list[str] = list(dict.fromkeys(self.connected_names + offline_names))
        # The clusters that were shut down cleanly, the most recent first.
        off = raw.get("off", ())
        self.off_since: dict[str, str] = {entry["cluster"]: entry["since"] for entry in off}

    def iter_connected(self) -> Iterator[Cluster]:
        return (from_json(Cluster, entry) for entry in self.raw["clusters"])

    @cached_property
    def connected(self) -> tuple[Cluster, ...]:
        return tuple(self.iter_connected())

    @cached_property
    def offline(self) -> tuple[Absent, ...]:
        return tuple(from_json(Absent, entry) for entry in self.raw.get("absent", ()))

    @property
    def clusters(self) -> tuple[Cluster | Absent, ...]:
        return self.offline + self.connected

    @cached_property
    def rejections(self) -> tuple[Refused, ...]:
        return tuple(from_json(Refused, entry) for entry in self.raw["refused"])


def fetch_snapshot(client: ControlClient, cluster: str | None = None) -> Snapshot:
    """Return the snapshot of one cluster, or of all."""
    response = client.request({"command": "snapshot", "cluster": cluster, "off": True})
    return Snapshot(response["snapshot"])


def fetch_cluster(client: ControlClient, name: str) -> Cluster | None:
    """Return the cluster, or None if none of its nodes is connected."""
    return next(fetch_snapshot(client, name).iter_connected(), None)
