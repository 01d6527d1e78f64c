"""An arbitrator's ID within its group, and the detection of a clone that has the same ID."""

from __future__ import annotations

import os
from math import inf
from pathlib import Path

from thirdvote.extras.group.membership import create_id, load_or_create_id
from thirdvote.extras.group.roster_entry import HEARTBEAT_INTERVAL_S, MAX_MISSED_HEARTBEATS

# When the process restarts itself, this variable carries "ID SECONDS": the arbitrator's ID, and how
# long that has been unique. This lets reloaded settings apply sooner. The variable's name must not
# have the prefix of a setting.
UNIQUE_ID_ENV_VAR = "_ARBITRATOR_ALONE"


class Identity:
    """This arbitrator's ID, and the `CloneDetector` for that ID.

    `renew` replaces both attributes in the event loop, while other threads may be reading them.
    """

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self.id = load_or_create_id(data_dir)
        self.clone_detector = CloneDetector(_pop_inherited_unique_s(self.id))

    def renew(self) -> None:
        """Take a new ID after detecting a clone.

        Both arbitrators do this, because neither knows which of them is the copy.
        """
        self.id = create_id(self._data_dir)
        self.clone_detector = CloneDetector()

    def save_for_restart(self) -> None:
        """Record in the environment how long the ID has been unique."""
        os.environ[UNIQUE_ID_ENV_VAR] = f"{self.id} {self.clone_detector.unique_s}"


def _pop_inherited_unique_s(arbitrator_id: str) -> float:
    """Return how long the ID had been unique before the process restarted itself, or 0."""
    previous_id, _, unique_s = os.environ.pop(UNIQUE_ID_ENV_VAR, "").partition(" ")
    return float(unique_s) if previous_id == arbitrator_id else 0.0


class CloneDetector:
    """Detects another arbitrator with the same ID.

    A copy of the data directory, as in a cloned virtual machine, has the same ID. Both arbitrators
    then write the same entry. Each notices this as a *conflict*: the other process has written the
    entry since its own last write.

    The ID counts as unique after two heartbeat intervals without a conflict. A second conflict
    before then counts as a clone. Otherwise, the answer is not known yet.
    """

    def __init__(self, unique_s: float = 0.0) -> None:
        # How long no other process has written the entry. It can carry over from before a restart.
        self.unique_s = unique_s
        self._last_write_at = inf
        self._conflict_count = 0

    def record_write(self, has_other_writer: bool, now: float) -> None:
        """Record a write. `has_other_writer` is whether another process wrote since the last."""
        if has_other_writer:
            self.unique_s = 0.0
        else:
            # Count at most one interval, because a clone cannot write during an etcd outage either.
            self.unique_s += max(0.0, min(HEARTBEAT_INTERVAL_S, now - self._last_write_at))
        if self.is_unique:
            self._conflict_count = 0
        elif has_other_writer:
            self._conflict_count += 1
        self._last_write_at = now

    @property
    def is_unique(self) -> bool:
        """Whether enough time has passed that a clone would have written the entry."""
        return self.unique_s >= MAX_MISSED_HEARTBEATS * HEARTBEAT_INTERVAL_S

    @property
    def has_clone(self) -> bool:
        """Whether there is a clone. One conflict may be a late request from before a restart."""
        return self._conflict_count > 1
