"""Discard etcd's old revisions, and notice if they pile up.

etcd keeps every value ever written until a client *compacts* its history, and by default none does.
Each arbitrator writes its roster entry every 5 s, so etcd would reach its limit of 2 GiB within
months, and votes could no longer be recorded.

A *revision* is etcd's count of writes, and says nothing about time. To find one that is an hour
old, `CompactionTracker` notes the current revision once an hour, and compacts up to the one that it
noted before.

etcd may allow only its root user to compact. The tracker then remembers the revision that it was
denied. If etcd still has that revision 26 hours later, nothing else compacts it either.
"""

from __future__ import annotations

from math import inf
from typing import NamedTuple

from thirdvote.extras.group.etcd import EtcdClient

# Other programs that use the same etcd may read revisions up to this age. Kubernetes keeps 5
# minutes.
REVISION_RETENTION_S = 3_600.0

# An etcd that compacts its own history usually does so after an hour, and at most after a day.
AUTO_COMPACTION_WINDOW_S = 26 * 3_600.0


class _DeniedCompaction(NamedTuple):
    revision: int
    denied_at: float


class CompactionTracker:
    """Samples etcd's revision once per retention period, and compacts up to the previous sample."""

    def __init__(self) -> None:
        self._revision = 0
        self._sampled_at = -inf
        # The first attempt that etcd denied, since it was last known to be compacted.
        self._first_denial: _DeniedCompaction | None = None
        # Whether we may not compact the history, and nothing else has done so either for at least
        # `AUTO_COMPACTION_WINDOW_S`.
        self.etcd_grows = False

    def advance(self, revision: int, now: float) -> int:
        """Take a sample if one is due, and return the previous sample, now old enough to compact.

        Return 0 if there is nothing new to compact.
        """
        if now < self._sampled_at + REVISION_RETENTION_S:
            return 0
        expired_revision = self._revision
        self._revision = revision
        self._sampled_at = now
        return expired_revision

    def compact(self, client: EtcdClient, revision: int, now: float, timeout_s: float) -> None:
        """Compact etcd's history. If we may not, check later whether etcd does so itself."""
        if client.compact(revision, timeout_s):
            self._first_denial = None
            self.etcd_grows = False
            return
        if self._first_denial is None:
            self._first_denial = _DeniedCompaction(revision, now)
        if now >= self._first_denial.denied_at + AUTO_COMPACTION_WINDOW_S:
            self.etcd_grows = client.has_revision(self._first_denial.revision, timeout_s)
            if not self.etcd_grows:
                self._first_denial = None
