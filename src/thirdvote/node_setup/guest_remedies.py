"""Say how to get a guest's disks replicated, in an order that Proxmox VE accepts.

Proxmox VE refuses to create or run a replication job while any volume of the guest is neither on
ZFS, nor shared, nor excluded with `replicate=0`. That includes bind mounts, unused disks and the
disks in snapshots (`get_replicatable_volumes` in pve-container and qemu-server). It moves a
container's volumes and a TPM's state only while the guest is off, and keeps the source of a disk
that has snapshots. A guest's `protection` forbids removing a disk, and changing a mount point.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Set

from thirdvote.node_setup.guest_config import Guest, Section, is_true, list_disks

UNPROTECT_STEP = "turn its protection off"


class ReplicationAdvice:
    """Advises on one guest. `local_storages` are those that are neither shared nor ZFS."""

    def __init__(
        self, guest: Guest, jobs: list[Section], local_storages: Set[str], *, has_failed: bool
    ) -> None:
        self._guest = guest
        self._jobs = [job for job in jobs if not job.get("remove_job")]
        self._local_storages = local_storages
        self._has_failed = has_failed
        self._is_enabled = not all(job.is_on("disable") for job in self._jobs)

    @property
    def is_falling_behind(self) -> bool:
        return self._has_failed or not self._is_enabled

    def advise(self, *, moves_disks: bool = False, include: str = "") -> str:
        """Return all steps.

        Args:
            moves_disks: Whether to move every local disk, even those that replication would skip.
            include: The key of a disk on ZFS that is excluded from replication.
        """
        steps = self._list_preparations(moves_disks, include)
        if not self._jobs:
            steps.append("add a replication job")
        elif not self._is_enabled:
            # After a failover, the job protects disks that may be newer than the guest's.
            steps.append("enable its replication, once you have saved any disks that you need")
        elif steps:
            steps.append("run its replication job")
        elif self._has_failed:
            return "Its replication fails, and the job's log says why"
        else:
            return "Run its replication job, and see whether that fails"
        return _join_steps(steps)

    def _list_preparations(self, moves_disks: bool, include: str) -> list[str]:
        guest = self._guest
        blockers = self._find_blockers(guest.settings)
        paths = [key for key, volume in blockers.items() if volume.startswith("/")]
        unused = [key for key in blockers if key.startswith("unused")]
        local = [key for key, volume, _ in list_disks(guest.settings) if self._is_local(volume)]
        to_move = [key for key in local if moves_disks or key in blockers]
        snapshots = [name for name, saved in guest.snapshots.items() if self._find_blockers(saved)]
        changes_mounts = not guest.is_vm and bool(paths or include)
        needs_stop = bool(to_move) and (not guest.is_vm or "tpmstate0" in to_move)
        # A change of a running container's mount point stays pending until it restarts.
        is_pending = bool(self._find_blockers(guest.active_settings).keys() - blockers.keys())

        steps = {
            UNPROTECT_STEP: guest.is_protected and (unused or changes_mounts),
            f"delete its snapshots {', '.join(snapshots)} for good": snapshots,
            "shut it down": needs_stop,
            f"set replicate=0 on {', '.join(paths)}": paths,
            f"include {include} in replication": include,
            "restart it": (changes_mounts or is_pending) and not needs_stop,
            f"move {', '.join(to_move)} to ZFS and delete the source": to_move,
            f"move {', '.join(unused)} to ZFS or delete that data": unused,
        }
        return [step for step, is_needed in steps.items() if is_needed]

    def _find_blockers(self, settings: Mapping[str, str]) -> dict[str, str]:
        """Return the volumes that make Proxmox VE refuse a job, by their keys."""
        blockers = {}
        for key, volume, options in list_disks(settings, r"unused\d+|vmstate"):
            # Proxmox VE skips another guest's volume.
            is_own = self._is_local(volume) and find_owner(volume) == self._guest.vmid
            is_included = is_true(options.get("replicate", "1"))
            if is_included and (volume.startswith("/") or is_own):
                blockers[key] = volume
        return blockers

    def _is_local(self, volume: str) -> bool:
        storage, _, name = volume.partition(":")
        return storage in self._local_storages and not name.startswith("iso/")


def find_owner(volume: str) -> int | None:
    """Return the guest that owns a volume such as "tank:vm-100-disk-0" or "local:100/a.raw"."""
    owner = re.search(r"\b(?:vm|subvol)-(\d{1,9})-[^/]*$|\b(\d{1,9})/[^/]*\.\w+$", volume)
    return int(owner[1] or owner[2]) if owner else None


def _join_steps(steps: list[str]) -> str:
    """Return a sentence such as "Shut it down, move rootfs, and add a job"."""
    *first, last = steps
    sentence = f"{', '.join(first)}, and {last}" if first else last
    return sentence[0].upper() + sentence[1:]
