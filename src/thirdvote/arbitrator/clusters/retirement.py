"""Describe a cluster that an administrator has revoked or removed, until a node joins again.

This never affects a vote. `metadata_file.py` saves it, because the history may be turned off.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any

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
