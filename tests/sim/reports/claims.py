"""What each of thirdvote's sentences claims, as a condition on the truth.

The tables match words, not data structures, because the words are what people act on. A condition
gets the `Truth` of one second, and the `NodeTruth` of each node that the sentence names. A sentence
with alternatives ("was shut down, or its daemon was stopped") needs only one of them to hold.
"""

from __future__ import annotations

import re
from functools import cache

from tests.sim.reports.stories import Kind
from thirdvote.dashboard.pages.timeline import LaneState

NODES_PATTERN = r"(?P<nodes>pve\d(?: and pve\d)?)"


def is_shut_down(truth, node):
    return node.down_by is Kind.SHUTDOWN


def is_offline(truth, node):
    """Return whether nobody can reach the node, or whether it is about to be off."""
    return node.down_by is not None or not (node.is_connected or truth.have_contact)


def is_lost(truth, node):
    return is_offline(truth, node) and not (is_shut_down(truth, node) and node.has_network)


def is_running(truth, node):
    return node.is_running


def is_quorate(truth, node):
    return node.is_quorate


def is_waiting(truth, node):
    return node.is_running and not node.is_quorate


def is_disconnected(truth, node):
    return not node.is_connected


def has_no_daemon(truth, node):
    return not node.has_daemon


def has_no_quorum(truth, node):
    return not truth.has_quorum


def has_contact(truth, node):
    return truth.have_contact


def is_split(truth, node):
    return not truth.have_contact


def is_healthy(truth, node):
    return truth.have_contact and node.is_connected and node.is_quorate


def is_anything(truth, node):
    return True


# Clauses about the present. "N" stands for one or two nodes. Without it, a clause is about all.
PRESENT = {
    "both nodes are online": has_contact,
    "and have the arbitrator's vote": is_healthy,
    "If a node fails: Quorum within": is_healthy,
    "N was shut down": is_shut_down,
    "N is offline": is_offline,
    "N may be down": is_anything,
    "N keeps running": is_quorate,
    "N is waiting": is_waiting,
    "N is not connected": is_disconnected,
    "N is shutting down, or its daemon": has_no_daemon,
    "N is shutting down or starting": lambda _, node: node.down_by is not None,
    "the nodes cannot reach each other": is_split,
    "(^|has |have )no quorum": has_no_quorum,
    "no node (is|has) connected": is_disconnected,
    "is healthy again": lambda truth, _: truth.has_quorum,
    # The rows of the nodes.
    "N: Online": is_quorate,
    "N: Off$": is_shut_down,
    "N: Offline": is_offline,
    "N: Not connected": is_disconnected,
    "N: (Waiting|No quorum)": is_waiting,
    # Steps that depend on no condition.
    "^start N again when you need it": is_offline,
    "^shut down N now": is_waiting,
}

# Lines of a history, which claim something about their time. Every line must match one.
PAST = {
    "N (was|were) (shut down(?!, or)|off for)": is_shut_down,
    "N (was|were) (shut down, or (its|their) daemon|off, or had no daemon)": has_no_daemon,
    "corosync-qdevice was stopped on N": has_no_daemon,
    "N could not reach the arbitrator": is_disconnected,
    "the arbitrator (was stopped|failed)": lambda truth, _: not truth.is_arbitrator_running,
    "the cluster may have lost quorum": is_disconnected,
    "N lost power or": is_lost,
    "N lost (its|their) network connection, or": is_offline,
    "N crashed": lambda _, node: node.down_by is Kind.POWER_CUT,
    "N went offline for an unknown reason": is_offline,
    "corosync-qdevice was not running on N": has_no_daemon,
    "corosync-qdevice did not answer on N": is_disconnected,
    "N lost (its|their) connection to the arbitrator": is_disconnected,
    "no node could reach the arbitrator": is_disconnected,
    "N lost contact": is_split,
    "N can reach": has_contact,
    "the cluster (lost|waited for) quorum": has_no_quorum,
    "N (kept|regained) quorum": is_quorate,
    "N (is|are) back": is_running,
    "the same thing happened again": is_anything,
}

LANES = {
    LaneState.ONLINE: is_quorate,
    LaneState.SHUT_DOWN: is_shut_down,
    LaneState.UNKNOWN: is_anything,
    LaneState.NO_QUORUM: is_waiting,
    LaneState.FAILED: lambda truth, node: not is_healthy(truth, node),
    LaneState.DOWN: has_no_quorum,
}


@cache
def _search(pattern, text):
    return re.search(re.sub(r"\bN\b", lambda _: NODES_PATTERN, pattern), text, re.IGNORECASE)


def find_claims(table, text):
    """Yield the pattern, the condition and the node ID of each claim that a text makes."""
    for pattern, condition in table.items():
        if match := _search(pattern, text):
            for digit in re.findall(r"\d", match.groupdict().get("nodes", "1 2")):
                yield pattern, condition, int(digit)


def parse_duration(text):
    """Return the seconds in a text such as "no quorum for 1 h 5 min"."""
    seconds_by_unit = {"h": 3_600, "min": 60, "s": 1}
    parts = re.findall(r"\b(\d+) (h|min|s)\b", text)
    return sum(int(count) * seconds_by_unit[unit] for count, unit in parts)
