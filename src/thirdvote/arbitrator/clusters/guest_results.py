"""Follow the results of a cluster's guest check, which the first of its two nodes reports.

They are kept only in memory, because that node repeats the last one after a restart.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass, replace

from thirdvote.core.model.cluster import Guest, GuestCheck
from thirdvote.core.portable import guest_states
from thirdvote.core.voting.node_reports import NodeReport

# With IDs of any length, the words of this many guests fit into `MAX_RESULT_LENGTH`.
MAX_GUESTS = 500

# Stands for a report without the field `guests`. None is JSON's null, which is a wrong type.
NO_FIELD = object()

_ENTRY_RE = re.compile(r"(?P<kind>vm|ct):(?P<vmid>[1-9][0-9]{0,8})=(?P<state>[a-z]{1,16})")


@dataclass(frozen=True, slots=True)
class GuestResults:
    """`check` and `guests` are the fields `guest_check` and `guests` of `Cluster`."""

    check: GuestCheck | None = None
    guests: tuple[Guest, ...] | None = None
    # The nodes whose last report had HA's watchdog.
    watchdog_nodes: frozenset[int] = frozenset()

    @property
    def found_no_ha(self) -> bool:
        return self.check is GuestCheck.DONE and not self.guests


def update_results(
    results: GuestResults, report: NodeReport, field: object, configured: Collection[int]
) -> GuestResults:
    """Apply a report, whose field `guests` may hold any JSON value."""
    watchdog_nodes = results.watchdog_nodes.intersection(configured) - {report.node}
    if report.uses_watchdog:
        watchdog_nodes |= {report.node}
    results = replace(results, watchdog_nodes=watchdog_nodes)
    if report.node != min(configured, default=None):
        return results
    if field is NO_FIELD or len(configured) != 2:
        return replace(results, check=GuestCheck.UNAVAILABLE, guests=None)
    if field == guest_states.OFF:
        return replace(results, check=GuestCheck.OFF, guests=None)
    if field == "":
        return replace(results, check=GuestCheck.PENDING)
    guests = () if field == guest_states.NO_HA else _parse_guests(field)
    if guests is None:
        return replace(results, check=GuestCheck.FAILED)
    return replace(results, check=GuestCheck.DONE, guests=guests)


def _parse_guests(field: object) -> tuple[Guest, ...] | None:
    """Return the listed guests by ID, or None for anything that is not a valid list."""
    if not isinstance(field, str) or field.count(" ") >= MAX_GUESTS:
        return None
    guests = {}
    for entry in map(_ENTRY_RE.fullmatch, field.split(" ")):
        if entry is None or int(entry["vmid"]) in guests:
            return None
        # The nodes' files may be from a later version.
        is_known = entry["state"] in guest_states.PRECEDENCE
        state = entry["state"] if is_known else guest_states.UNKNOWN
        vmid = int(entry["vmid"])
        guests[vmid] = Guest(vmid=vmid, kind=entry["kind"], state=state)
    return tuple(guests[vmid] for vmid in sorted(guests))


def infer_ha(previous: GuestResults, current: GuestResults, stored: bool | None) -> bool | None:
    """Return what a report proves about HA resources, or None if `stored` still applies."""
    if current.check is GuestCheck.DONE and current.guests:
        return True
    # A result that is repeated, as after a restart, may be older than the first HA resource.
    is_first_result = previous.check in (None, GuestCheck.UNAVAILABLE)
    may_be_repeated = previous.found_no_ha or (is_first_result and stored)
    if current.found_no_ha and not may_be_repeated and not current.watchdog_nodes:
        return False
    return None
