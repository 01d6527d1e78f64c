"""Limits the CPU time of a process with a control group (cgroup).

While Corosync waits for a quorum device, it passes its token as fast as it can. In a ring of one
node, that wastes a third of a CPU or more, so parallel clusters would slow each other down. A tenth
of a CPU is plenty once a cluster has started, except to reload the configuration.

This needs permission to use the `cpu` controller of cgroup v1 or v2. Without it, there is no limit.
"""

from __future__ import annotations

import itertools
import os
import time
from pathlib import Path

# A process that has used up its quota waits at most 9 ms for the next period.
PERIOD_US = 10_000
QUOTA_US = 1_000

CGROUP_PREFIX = "thirdvote-test"

# The kernel takes a moment to remove an exited process from its cgroup.
REMOVE_TIMEOUT_S = 2.0

# The files to write for cgroup v1 and v2, by the root of the hierarchy.
_SETTINGS_BY_ROOT: dict[Path, dict[str, int | str]] = {
    Path("/sys/fs/cgroup/cpu"): {"cpu.cfs_period_us": PERIOD_US, "cpu.cfs_quota_us": QUOTA_US},
    Path("/sys/fs/cgroup"): {"cpu.max": f"{QUOTA_US} {PERIOD_US}"},
}

# The file and the value that lift the limit, by the root of the hierarchy.
_NO_LIMIT_BY_ROOT = {
    Path("/sys/fs/cgroup/cpu"): ("cpu.cfs_quota_us", "-1"),
    Path("/sys/fs/cgroup"): ("cpu.max", "max"),
}

_cgroup_ids = itertools.count()


class CpuLimit:
    """A cgroup that limits one process. Call `remove` when the process has exited."""

    def __init__(self, pid):
        self._cgroup = _create_cgroup()
        if self._cgroup is not None:
            (self._cgroup / "cgroup.procs").write_text(str(pid), encoding="ascii")

    def lift(self):
        """Let the process use a whole CPU again."""
        if self._cgroup is not None:
            setting, value = _NO_LIMIT_BY_ROOT[self._cgroup.parent]
            (self._cgroup / setting).write_text(value, encoding="ascii")

    def remove(self):
        cgroup = self._cgroup
        if cgroup is None:
            return
        self._cgroup = None
        deadline = time.monotonic() + REMOVE_TIMEOUT_S
        while not _try_remove(cgroup) and time.monotonic() < deadline:
            time.sleep(0.02)


def _create_cgroup():
    """Return the directory of a new limited cgroup, or None if none can be created."""
    name = f"{CGROUP_PREFIX}-{os.getpid()}-{next(_cgroup_ids)}"
    remove_stale_cgroups()
    for root, settings in _SETTINGS_BY_ROOT.items():
        if not (root / "cgroup.procs").exists():
            continue
        cgroup = root / name
        try:
            cgroup.mkdir()
            for setting, value in settings.items():
                (cgroup / setting).write_text(str(value), encoding="ascii")
        except OSError:
            _try_remove(cgroup)
        else:
            return cgroup
    return None


def remove_stale_cgroups():
    """Remove the cgroups that killed test processes have left behind."""
    for root in _SETTINGS_BY_ROOT:
        for cgroup in root.glob(f"{CGROUP_PREFIX}-*"):
            owner_pid = cgroup.name.split("-")[2]
            if not Path("/proc", owner_pid).exists():
                _try_remove(cgroup)


def _try_remove(cgroup):
    """Try to remove a cgroup, and return whether that succeeded."""
    try:
        cgroup.rmdir()
    except OSError:
        return False
    return True
