"""Report which guests would stay down if one of two Proxmox VE nodes failed.

HA moves a guest's configuration without looking at its disks, and accepts guests that cannot start
anywhere else. This check only reads, and never says that a guest will start.

`guest_facts` asks the nodes, and `guest_config` parses their files. `guest_ha` finds out whether HA
would try to start a guest, and `guest_needs` whether the other node has what that takes.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from thirdvote.core.portable.quoting import escape_unprintable
from thirdvote.core.portable.wrapping import wrap
from thirdvote.node_setup.console import get_terminal_width
from thirdvote.node_setup.guest_config import (
    Guest,
    Section,
    parse_guests,
    parse_options,
    parse_sections,
)
from thirdvote.node_setup.guest_facts import NodeProbe, parse_probe
from thirdvote.node_setup.guest_ha import HaManager
from thirdvote.node_setup.guest_needs import NOT_CHECKED, STAYS_DOWN, GuestNeeds, Target, format_age

WIDTH = 80
FINDING_PREFIX = "  ! "
NO_HA_GUESTS_TEXT = "This cluster has no HA guests, so no guest restarts on another node."
LIMITS_TEXT = "This check cannot see everything. Only a test shows that a guest starts."

# From U+1100 on, a character may take two columns.
_WIDE_CHARACTER_RE = re.compile(r"[^\x00-\u10ff]")

# The lines under each heading.
Report = Mapping[str, list[str]]
# Takes the paths to look for on each node, and returns the nodes' answers.
Prober = Callable[[Mapping[str, set[str]]], Mapping[str, NodeProbe]]


class GuestCheck:
    """The parsed files of a cluster, from which `run` makes the report."""

    def __init__(self, files: Mapping[str, str]) -> None:
        self.ha = HaManager(files)
        self._guests = parse_guests(files)
        # Proxmox VE has this storage even if storage.cfg does not list it.
        self._storages = {"local": Section("dir", "local", {"path": ["/var/lib/vz"]})}
        self._storages.update((entry.name, entry) for entry in parse_sections(files, "storage.cfg"))
        self._mappings = {
            f"{kind}/{mapping.name}": mapping
            for kind in ("usb", "pci", "directory")
            for mapping in parse_sections(files, f"mapping/{kind}.cfg")
        }
        self._jobs: dict[str, list[Section]] = {}
        for job in parse_sections(files, "replication.cfg"):
            self._jobs.setdefault(job.name.partition("-")[0], []).append(job)

    def run(
        self, nodes: tuple[str, str], resources: dict[str, Any], probe: Prober, now: float
    ) -> Report:
        no_answer = parse_probe("")
        blank = Target(
            "", no_answer, no_answer, set(), set(), resources, self._storages, self._mappings, now
        )
        pairs = (nodes, (nodes[1], nodes[0]))

        # A first pass without answers shows which paths the guests need.
        paths: dict[str, set[str]] = {node: set() for node in nodes}
        for node, other in pairs:
            for guest in self._find_guests(node, in_ha=True):
                paths[other].update(self._compare(guest, replace(blank, name=other)).paths)
        probes = probe(paths)

        report = {}
        for node, other in pairs:
            target = replace(
                blank,
                name=other,
                probe=probes[other],
                source=probes[node],
                lost_addresses=self._find_addresses(node, probes[node], probes[other]),
                used_pci_mappings=self._find_pci_mappings(other),
            )
            report[f"If {node} fails:"] = list(self._describe(node, target))
        located = {guest.service for guest in self._guests if guest.node in nodes}
        report["In HA, but on neither node:"] = [
            f"{FINDING_PREFIX}{service} {NOT_CHECKED} its configuration is missing or empty"
            for service in sorted(self.ha.resources.keys() - located)
        ]
        return report

    def _find_guests(self, node: str, *, in_ha: bool) -> list[Guest]:
        return [
            guest
            for guest in self._guests
            if guest.node == node and (guest.service in self.ha.resources) == in_ha
        ]

    def _find_addresses(self, node: str, own: NodeProbe, peer: NodeProbe) -> set[str]:
        """Return a node's name and addresses, and those of its guests that the peer talks to."""
        # The key of a MAC address varies, so take all values of the guests' network devices.
        devices = self._list_devices(node, "net")
        values = {value.lower() for device in devices for value in device.values()}
        addresses = {node, *own.facts.get("address", ())}
        for entry in peer.facts.get("neighbour", ()):
            # The columns of /proc/net/arp start with the IP address, two numbers and the MAC.
            columns = entry.split()
            if values.intersection(columns[3:4]):
                addresses.add(columns[0])
        return addresses

    def _find_pci_mappings(self, node: str) -> set[str]:
        return {device.get("mapping", "") for device in self._list_devices(node, "hostpci")}

    def _list_devices(self, node: str, kind: str) -> list[dict[str, str]]:
        """Return the options of each device of a kind, such as "net", in the node's guests."""
        return [
            parse_options(value)
            for guest in self._guests
            for key, value in guest.settings.items()
            if guest.node == node and key.startswith(kind)
        ]

    def _compare(self, guest: Guest, target: Target) -> GuestNeeds:
        return GuestNeeds(guest, self._jobs.get(str(guest.vmid), []), target)

    def _describe(self, node: str, target: Target) -> Iterator[str]:
        """Yield what happens to the node's guests."""
        obstacle = self.ha.find_general_obstacle(target)
        if obstacle:
            yield f"{FINDING_PREFIX}all HA guests {obstacle}"
        clear = []
        stopped = []
        for guest in self._find_guests(node, in_ha=True):
            if self.ha.get_requested_state(guest.service) in ("stopped", "disabled"):
                stopped.append(guest.label)
                continue
            needs = self._compare(guest, target)
            findings = [*self.ha.check(guest.service, target.name), *needs.findings]
            # If the guest stays down anyway, the other findings do not matter.
            obstacles = [finding for finding in findings if finding.verdict == STAYS_DOWN]
            for finding in dict.fromkeys(obstacles or findings):
                yield f"{FINDING_PREFIX}{guest.label} {finding.verdict} {finding.text}"
            if not findings and not obstacle:
                age = "" if needs.data_age_s is None else format_age(needs.data_age_s)
                clear.append(f"{guest.label} (data {age} old)" if age else guest.label)

        unmanaged = []
        for guest in self._find_guests(node, in_ha=False):
            status = target.resources.get(f"{'qemu' if guest.is_vm else 'lxc'}/{guest.vmid}", {})
            if status.get("status") != "stopped":
                unmanaged.append(guest.label)
        for heading, labels in (
            ("no obstacle found", clear),
            ("stopped in HA, so not checked", stopped),
            ("not under HA, so they stay down", unmanaged),
        ):
            if labels:
                yield f"  {heading}: {', '.join(labels)}"


def keep_findings(report: Report) -> Report:
    """Return only the lines that need the owner's attention, without empty sections."""
    sections = {
        heading: [line for line in lines if line.startswith(FINDING_PREFIX)]
        for heading, lines in report.items()
    }
    return {heading: lines for heading, lines in sections.items() if lines}


def format_report(report: Report) -> str:
    """Return the text for a terminal. The names and paths in it are not trusted."""
    lines = [line for heading, body in report.items() if body for line in (heading, *body)]
    return "\n".join(map(format_line, [*lines, LIMITS_TEXT]))


def format_line(line: str) -> str:
    """Escape and wrap a line. On a narrow terminal, the console need not wrap it again."""
    line = _WIDE_CHARACTER_RE.sub(lambda match: ascii(match[0])[1:-1], escape_unprintable(line))
    width = min(get_terminal_width(sys.stdout) or WIDTH, WIDTH)
    return "\n".join(wrap(line, width, indent=" " * 6))
