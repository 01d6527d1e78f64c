"""Read the memory usage and CPU time of processes from /proc."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

SECONDS_PER_NS = 1e-9
KIB = 1_024
MIB = 1 << 20

# The first line of a mapping in smaps. The groups are the file offset, the device and the inode.
_MAPPING_HEADER = re.compile(r"[0-9a-f]+-[0-9a-f]+ \S+ (\S+) (\S+) (\d+)")

# The fields of schedstat.
_RUN_TIME_FIELD = 0
_WAIT_TIME_FIELD = 1


def resident_bytes(pid: int) -> float:
    """Return the resident set size (RSS)."""
    return _read_size(pid, "status", "VmRSS")


def peak_resident_bytes(pid: int) -> float:
    """Return the highest RSS since the process started."""
    return _read_size(pid, "status", "VmHWM")


def proportional_bytes(pid: int) -> float:
    """Return the proportional set size (PSS): a page that n processes share counts as 1/n."""
    return _read_size(pid, "smaps_rollup", "Pss")


def combined_bytes(pids: Iterable[int]) -> float:
    """Return the memory of several processes, counting the file pages that they share once.

    A sum of `proportional_bytes` would depend on unrelated programs that map the same libraries,
    such as any other Python process.
    """
    total_anonymous_kib = 0
    kib_by_mapping: dict[tuple[str, ...], int] = {}
    for pid in pids:
        mapping = ("", "", "0")
        resident_kib = 0
        smaps = Path(f"/proc/{pid}/smaps").read_text(encoding="utf-8", errors="replace")
        for line in smaps.splitlines():
            name, _, value = line.partition(":")
            if header := _MAPPING_HEADER.match(line):
                mapping = (header[1], header[2], header[3])
            elif name == "Rss":
                resident_kib = int(value.split()[0])
            elif name == "Anonymous":
                anonymous_kib = int(value.split()[0])
                total_anonymous_kib += anonymous_kib
                file_kib = resident_kib - anonymous_kib
                kib_by_mapping[mapping] = max(kib_by_mapping.get(mapping, 0), file_kib)
    return (total_anonymous_kib + sum(kib_by_mapping.values())) * KIB


def process_tree(pid: int) -> list[int]:
    """Return the IDs of a process and of all its descendants."""
    pids = [pid]
    for path in Path(f"/proc/{pid}/task").glob("*/children"):
        for child in path.read_text(encoding="ascii").split():
            pids += process_tree(int(child))
    return pids


def command_line(pid: int) -> str:
    """Return the arguments of a process, separated by spaces."""
    return Path(f"/proc/{pid}/cmdline").read_text(encoding="utf-8").replace("\0", " ").strip()


def cpu_time_s(pid: int) -> float:
    """Return the CPU time of all live threads, more precisely than the 10 ms of /proc/PID/stat."""
    return _sum_schedstat(pid, _RUN_TIME_FIELD)


def cpu_wait_s(pid: int) -> float:
    """Return how long all live threads have waited for a CPU."""
    return _sum_schedstat(pid, _WAIT_TIME_FIELD)


def _sum_schedstat(pid: int, field_index: int) -> float:
    paths = Path(f"/proc/{pid}/task").glob("*/schedstat")
    total_ns = sum(int(path.read_text(encoding="ascii").split()[field_index]) for path in paths)
    return total_ns * SECONDS_PER_NS


def _read_size(pid: int, filename: str, name: str) -> float:
    for line in Path(f"/proc/{pid}/{filename}").read_text(encoding="ascii").splitlines():
        if line.startswith(f"{name}:"):
            return int(line.split()[1]) * KIB
    raise LookupError(f"no {name} in /proc/{pid}/{filename}")
