"""Measures for how long the arbitrators of a group disagree about who the leader is."""

import threading
import time

from tests.e2e.lab.group import query_arbitrator
from thirdvote.explain.phrases.leader import describe_leader

POLL_INTERVAL_S = 0.3
NO_LEADER_TEXT = "the arbitrators have no leader"


def get_claimed_leader(status):
    """Return the leader's name according to an arbitrator's status, or `NO_LEADER_TEXT`.

    Return None if the arbitrator did not respond, or does not know.
    """
    if status is None or "group" not in status:
        return None
    group = status["group"]
    description = describe_leader(group, str)
    if group["leader"]:
        return group["leader"]
    return description if description == NO_LEADER_TEXT else None


class LeaderMonitor:
    """A context manager that polls the hosts in a background thread."""

    def __init__(self, hosts):
        self._hosts = hosts
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._disagreeing_since = None
        # The duration in seconds, and each host's claim at its end.
        self.longest_disagreement = (0.0, ())

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._thread.join()

    def _run(self):
        while not self._stop.wait(POLL_INTERVAL_S):
            claims = [
                get_claimed_leader(query_arbitrator(host, "status"))
                for host in self._hosts
                if host.on
            ]
            now = time.monotonic()
            if len({claim for claim in claims if claim is not None}) < 2:
                self._disagreeing_since = None
                continue
            self._disagreeing_since = self._disagreeing_since or now
            disagreement = (now - self._disagreeing_since, tuple(map(str, claims)))
            self.longest_disagreement = max(self.longest_disagreement, disagreement)
