"""Lock the nodes, so that only one run changes a cluster's device at a time.

A lock is a dangling symbolic link whose target identifies the owning process. The kernel creates
the link and its target atomically. Knowing the owner lets the next run break a dead run's lock.

A run that finds a lock looks for the owner on every node and on its own machine. It then acts on
the owner's state:

    alive       Fail, because another run is in progress.
    ending      The owner was killed, but one of its commands is still running. Wait for that
                command, and then break the lock.
    dead        Break the lock.
    elsewhere   The owner cannot be checked. Fail, unless the lock has reached `STALE_LOCK_AGE_S`.
"""

from __future__ import annotations

import os
import re
import socket
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from thirdvote.core.portable.quoting import format_command
from thirdvote.errors import UserError
from thirdvote.node_setup.execution.host import (
    Host,
    LinePrinter,
    LocalHost,
    filter_hosts,
    map_hosts,
    try_script,
)
from thirdvote.node_setup.execution.steps import InterruptFlag, SetupStep, undo_only_step
from thirdvote.node_setup.nodes import journal
from thirdvote.node_setup.nodes.journal import JournalEntry
from thirdvote.node_setup.nodes.running_cluster import RunningCluster

# A reboot removes the lock.
LOCK_PATH = "/run/lock/thirdvote-device"

# This marks the child processes of a run, which keep running for a while if the run is killed.
RUN_ID_ENV_VAR = "THIRDVOTE_RUN"

# How long to wait for the last command of a killed run, such as a package installation.
ORPHAN_WAIT_TIMEOUT_S = 600.0

# A lock whose owner cannot be checked is broken at this age. No run takes this long.
STALE_LOCK_AGE_S = 3_600

# Locking is retried, because two runs may find a dead run's lock at the same time.
MAX_ATTEMPTS = 3

# Creates the lock "$1" for the owner "$2". This fails if the lock exists.
_LOCK_SCRIPT = 'mkdir -p "${1%/*}"; ln -sT "$2" "$1"'

# Prints the lock's age in seconds and its owner, or nothing if there is no lock. The owner is
# trusted only if root created the link, because every user can write to /run/lock.
_INSPECT_SCRIPT = """
lock=$1
if [ ! -e "$lock" ] && [ ! -L "$lock" ]; then
    exit 0
fi
if [ "$(stat -c %u "$lock")" = "$(id -u)" ]; then
    owner=$(readlink "$lock")
fi
# One command, so that nothing is printed if the lock has just vanished.
echo "$(($(date +%s) - $(stat -c %Y "$lock"))) $owner"
"""

# Removes the lock "$1" if "$2" owns it.
_UNLOCK_SCRIPT = 'if [ "$(readlink "$1")" = "$2" ]; then rm -f "$1"; fi'

# Prints the state of a `LockOwner`, which is one of the four below.
_OWNER_STATE_SCRIPT = rf"""
boot_id=$1 namespace=$2 pid=$3 start_time=$4

# Zombies (state Z) are ignored. They have exited, but stay visible if no process reaps them, as
# in many containers. The start time is the 20th field after the command name.
read_start_time() {{
    sed -n 's/.*) \([^Z]\)/\1/p' "/proc/$1/stat" 2> /dev/null | cut -d ' ' -f 20
}}

here="$(cat /proc/sys/kernel/random/boot_id) $(readlink /proc/self/ns/pid)"
if [ "$here" != "$boot_id $namespace" ]; then
    echo elsewhere
elif [ "$(read_start_time "$pid")" = "$start_time" ]; then
    echo alive
elif grep -qsz "^{RUN_ID_ENV_VAR}=$pid[.]$start_time$" /proc/[0-9]*/environ; then
    echo ending
else
    echo dead
fi
"""

_ALIVE = "alive"
# The owner is dead, but one of its commands is still running.
_ENDING = "ending"
_DEAD = "dead"
# The owner was started on another machine, in another container, or before a reboot.
_ELSEWHERE = "elsewhere"

# Parses `LockOwner.text`.
_OWNER_RE = re.compile(r"([0-9a-f-]+) (pid:\[\d+\]) (\d+) (\d+) (.+)")


@dataclass(frozen=True, slots=True)
class LockOwner:
    """Identifies a process across machines, containers and reboots."""

    # The kernel's boot ID, and the PID namespace.
    boot_id: str
    namespace: str
    pid: str
    # The start time in clock ticks since boot, because PIDs are reused.
    start_time: str
    host_name: str

    @property
    def text(self) -> str:
        return f"{self.boot_id} {self.namespace} {self.pid} {self.start_time} {self.host_name}"


class ClusterLock:
    """Locks a cluster's reachable nodes, and keeps the journal on them, for one run."""

    def __init__(
        self, cluster: RunningCluster, print_line: LinePrinter, interruption: InterruptFlag
    ) -> None:
        self._cluster = cluster
        self._hosts = cluster.hosts
        self._node_labels = [node_host.node.label for node_host in cluster.reachable_nodes]
        runs_on_node = isinstance(cluster.hosts[0], LocalHost)
        self._owner = _identify_this_process(
            self._node_labels[0] if runs_on_node else socket.gethostname()
        )
        self._print_line = print_line
        self._interruption = interruption

    def ensure_unlocked(self) -> None:
        """Remove the locks of dead runs. Raise `UserError` if another run holds a lock."""
        map_hosts(self._hosts, self._break_stale_lock)

    def wrap_steps(self, steps: Sequence[SetupStep], entry: JournalEntry) -> list[SetupStep]:
        """Wrap `steps`: first lock the nodes and write `entry`, and finally remove both."""
        # All runs lock in the same order, so that one of two simultaneous runs gets all locks.
        lock_order = sorted(
            self._cluster.reachable_nodes, key=lambda node_host: node_host.node.node_id
        )
        previous = self._cluster.journal_entry
        is_resuming = previous is not None and not previous.is_started

        def begin_journal(host: Host) -> None:
            journal.begin_run(host, entry, self._cluster.conf_path, is_resuming)

        return [
            *(self._lock_step(node_host.host) for node_host in lock_order),
            undo_only_step(self._clear_journal_after_undo),
            *(SetupStep("", partial(begin_journal, host)) for host in self._hosts),
            *steps,
            *(SetupStep("", partial(self._finish, host), is_final=True) for host in self._hosts),
        ]

    def _clear_journal_after_undo(self) -> None:
        """Delete the journal entries, but only if every node has been restored.

        Otherwise all nodes keep theirs, so that the next run finds one wherever it starts. That
        happens if a node is unreachable, or if this run failed before it reached the changes of a
        killed run.
        """
        conf_path = self._cluster.conf_path
        try:
            unrestored = filter_hosts(
                self._hosts, lambda host: not journal.is_undone(host, conf_path)
            )
        except UserError as error:
            raise UserError(
                str(error),
                "when all nodes are online again, run the same command once more. "
                "It completes the repair",
            ) from None
        if unrestored:
            names = ", ".join(host.name for host in unrestored)
            raise UserError(
                f"an unfinished change is left on {names}",
                "solve the problem above, then try again. "
                "The next run repairs this, even if it removes the device",
            )
        map_hosts(self._hosts, journal.end_run)

    def _finish(self, host: Host) -> None:
        # The change itself has succeeded, so a failed cleanup is not an error.
        with suppress(UserError):
            journal.end_run(host)
        self._unlock(host)

    def _lock_step(self, host: Host) -> SetupStep:
        is_locked = False

        def lock() -> None:
            nonlocal is_locked
            os.environ[RUN_ID_ENV_VAR] = f"{self._owner.pid}.{self._owner.start_time}"
            for _ in range(MAX_ATTEMPTS):
                result = try_script(host, _LOCK_SCRIPT, LOCK_PATH, self._owner.text)
                if result.status == 0:
                    is_locked = True
                    return
                self._break_stale_lock(host)
            raise UserError(
                f"{host.name} cannot be locked: {result.last_line}",
                f"on {host.name}: {format_command('rm', '-r', LOCK_PATH)}. "
                f"Is there space in {LOCK_PATH.rpartition('/')[0]}?",
            )

        def unlock() -> None:
            if is_locked:
                self._unlock(host)

        return SetupStep("", lock, undo=unlock)

    def _unlock(self, host: Host) -> None:
        os.environ.pop(RUN_ID_ENV_VAR, None)
        # If the node is unreachable, the next run breaks the lock.
        with suppress(UserError):
            try_script(host, _UNLOCK_SCRIPT, LOCK_PATH, self._owner.text)

    def _break_stale_lock(self, host: Host) -> None:
        """Remove another run's lock. Raise `UserError` if that run is, or may be, still alive."""
        output = try_script(host, _INSPECT_SCRIPT, LOCK_PATH).text.strip()
        age_text, _, owner_text = output.partition(" ")
        if not age_text:
            return  # There is no lock.

        match = _OWNER_RE.fullmatch(owner_text)
        owner = LockOwner(*match.groups()) if match else None
        state = self._probe_owner(owner) if owner else _ELSEWHERE
        if owner and state == _ENDING:
            self._wait_for_orphans(host, owner)
        may_run_elsewhere = state == _ELSEWHERE and int(age_text) < STALE_LOCK_AGE_S
        if state == _ALIVE or may_run_elsewhere:
            raise _lock_held_error(host, owner, int(age_text))
        try_script(host, _UNLOCK_SCRIPT, LOCK_PATH, owner_text)

    def _wait_for_orphans(self, host: Host, owner: LockOwner) -> None:
        self._print_line(
            f"{host.name}: an earlier run was killed. Waiting until its last command has finished"
        )
        have_exited = self._interruption.wait(
            lambda: self._probe_owner(owner) != _ENDING, ORPHAN_WAIT_TIMEOUT_S
        )
        if not have_exited:
            raise UserError(
                f"a command of an earlier run does not finish on {owner.host_name}",
                "restart that node",
            )

    def _probe_owner(self, owner: LockOwner) -> str:
        """Look for the owner's process on all nodes and on this machine, and return its state."""
        for host in (*self._hosts, LocalHost("this host")):
            result = try_script(
                host,
                _OWNER_STATE_SCRIPT,
                owner.boot_id,
                owner.namespace,
                owner.pid,
                owner.start_time,
            )
            state = result.text.strip()
            if state != _ELSEWHERE:
                return state
        # If the owner ran on one of the nodes, that node has rebooted since.
        return _DEAD if owner.host_name in self._node_labels else _ELSEWHERE


def _lock_held_error(host: Host, owner: LockOwner | None, age_s: int) -> UserError:
    since = time.strftime("%H:%M:%S", time.localtime(time.time() - age_s))
    subject = f"a run on {owner.host_name}, process {owner.pid}," if owner else "somebody else"
    return UserError(
        f"{subject} has been changing the device of {host.name} since {since}",
        "wait until it is done. If you are sure that nobody is working on it, "
        f"run on {host.name}: {format_command('rm', '-r', LOCK_PATH)}",
    )


def _identify_this_process(host_name: str) -> LockOwner:
    stat = Path("/proc/self/stat").read_text(encoding="utf-8", errors="replace")
    # `starttime` in proc(5) is the 20th field after the command name, which may contain spaces.
    start_time = stat.rpartition(")")[2].split()[19]
    boot_id = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    namespace = os.readlink("/proc/self/ns/pid")  # noqa: PTH115 - Path.readlink needs Python 3.9
    return LockOwner(boot_id, namespace, str(os.getpid()), start_time, host_name)
