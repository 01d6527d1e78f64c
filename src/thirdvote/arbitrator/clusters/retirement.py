"""Remember the clusters that an administrator has revoked or removed, until a node joins again.

This never affects a vote. `metadata_file.py` saves it, because the history may be turned off.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any

# Twice the default limit of clusters. Beyond it, the cluster that was retired first is forgotten.
MAX_RETIRED_CLUSTERS = 20_000

# More than the nodes of any cluster. Beyond it, the address that was dismissed first is forgotten.
MAX_DISMISSED_HOSTS = 128


class RetirementKind(StrEnum):
    """How a cluster lost its place. The values are stored: do not change them."""

    # A revocation has disconnected its last node. The cluster stays listed.
    REVOKED = "revoked"
    # The cluster is not listed, although it may have valid certificates.
    REMOVED = "removed"


@dataclass(frozen=True, slots=True)
class Retirement:
    """The state of one retired cluster."""

    kind: RetirementKind
    # The addresses from which its revoked certificate causes no warning. Any other may be a thief.
    dismissed_hosts: tuple[str, ...] = ()

    def with_dismissed(self, hosts: Iterable[str]) -> Retirement:
        distinct = tuple(dict.fromkeys([*self.dismissed_hosts, *hosts]))
        return replace(self, dismissed_hosts=distinct[-MAX_DISMISSED_HOSTS:])

    def as_json(self) -> dict[str, Any]:
        return {"kind": self.kind, "dismissed": self.dismissed_hosts}


def parse_retirement(fields: Mapping[str, Any] | None) -> Retirement | None:
    """Parse the result of `Retirement.as_json`. A kind from a later version is ignored."""
    if fields is None or fields["kind"] not in list(RetirementKind):
        return None
    return Retirement(RetirementKind(fields["kind"]), tuple(map(str, fields["dismissed"])))


class RetiredClusters:
    """The retired clusters.

    Attributes:
        by_name: Their states by escaped name, oldest first.
        on_changed: Called when there is something new to save. `MetadataPersister` sets it.
    """

    def __init__(self) -> None:
        self.by_name: dict[str, Retirement] = {}
        self.on_changed: Callable[[], object] = lambda: None

    def get_kind(self, cluster: str | None) -> RetirementKind | None:
        retirement = self.by_name.get(cluster or "")
        return None if retirement is None else retirement.kind

    def list_revoked(self) -> list[str]:
        return [name for name in self.by_name if self.get_kind(name) is RetirementKind.REVOKED]

    def is_dismissed(self, cluster: str | None, host: str) -> bool:
        retirement = self.by_name.get(cluster or "")
        return retirement is not None and host in retirement.dismissed_hosts

    def on_revoked(self, cluster: str, node_hosts: Iterable[str]) -> None:
        """List a cluster as revoked. That warning covers the rejections of its own nodes."""
        # A cluster that leaves is removed first, and loses any remaining connection afterwards.
        if cluster not in self.by_name:
            self._store(cluster, Retirement(RetirementKind.REVOKED).with_dismissed(node_hosts))

    def on_removed(self, cluster: str) -> None:
        if self.get_kind(cluster) is not RetirementKind.REMOVED:
            # The nodes of a revoked cluster keep trying, and must stay dismissed.
            retirement = self.by_name.get(cluster, Retirement(RetirementKind.REMOVED))
            self._store(cluster, replace(retirement, kind=RetirementKind.REMOVED))

    def on_joined(self, cluster: str) -> None:
        if self.by_name.pop(cluster, None) is not None:
            self.on_changed()

    def dismiss(self, cluster: str, hosts: Iterable[str]) -> None:
        """Stop warning about these addresses of a cluster that is revoked or not listed."""
        retirement = self.by_name.get(cluster, Retirement(RetirementKind.REMOVED))
        self._store(cluster, retirement.with_dismissed(hosts))

    def _store(self, cluster: str, retirement: Retirement) -> None:
        self.by_name[cluster] = retirement
        if len(self.by_name) > MAX_RETIRED_CLUSTERS:
            del self.by_name[next(iter(self.by_name))]
        self.on_changed()
