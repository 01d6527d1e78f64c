"""Waits until a group of arbitrators has settled.

An arbitrator reports that it is ready before the election, and learns about the other members some
seconds after it. A test that injects a fault earlier tests a different situation each time.
"""

from contextlib import suppress

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.waiting import poll_until
from thirdvote.errors import UserError

# Each poll costs processor time in every arbitrator.
POLL_INTERVAL_S = 0.2


def wait_until_settled(*arbitrators):
    """Wait until all arbitrators know the same leader and each other, and return the leader.

    `arbitrators` are all running members of the group. Each has a method `status`.
    """
    return poll_until(
        lambda: _find_settled_leader(arbitrators),
        f"{len(arbitrators)} arbitrators know their leader and each other",
        2 * WAIT_TIMEOUT_S,
        POLL_INTERVAL_S,
    )


def _find_settled_leader(arbitrators):
    expected_states = ["leads"] + ["stands_by"] * (len(arbitrators) - 1)
    leaders = []
    terms = set()
    for arbitrator in arbitrators:
        group = _read_group(arbitrator)
        if group is None or not group["leader"]:
            return None
        states = [member["state"] for member in group["members"]]
        if sorted(state for state in states if state in ("leads", "stands_by")) != expected_states:
            return None
        terms.add(group["term"])
        if group["leads"]:
            leaders.append(arbitrator)
    return leaders[0] if len(leaders) == len(terms) == 1 else None


def _read_group(arbitrator):
    # The control socket is briefly unavailable while the process changes roles.
    with suppress(UserError, OSError):
        return arbitrator.status()["group"]
    return None
