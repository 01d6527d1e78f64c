"""Say how to get a guest's disks replicated, in an order that Proxmox VE accepts.

Proxmox VE refuses to create or run a replication job while any volume of the guest is neither on
ZFS, nor shared, nor excluded with `replicate=0`. That includes bind mounts, unused disks and the
disks in snapshots (`get_replicatable_volumes` in pve-container and qemu-server). It moves a
container's volumes and a TPM's state only while the guest is off, and refuses to delete the source
of a disk that has snapshots. `protection` forbids removing a disk, and changing a mount point.
Once a guest has a job, a local disk outside ZFS can be attached or changed only with `replicate=0`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Set

from thirdvote.node_setup.guests.guest_config import (
    OTHER_VOLUME_KEYS,
    Guest,
    Section,
    is_replicated,
    list_disks,
)

UNPROTECT_STEP = "turn its protection off"
# Two running VMs would corrupt a disk that they share, and Proxmox VE does not prevent that.
TOGETHER_STEP = (
    "put both guests under HA on one node, with no HA rule, group or migration. "
    "A stopped guest needs the HA state `stopped`, or HA starts it"
)


class ReplicationAdvice:
    """Advises on one guest. `zfs` and `shared` are the names of the storages of those kinds."""

    def __init__(
        self,
        guest: Guest,
        jobs: list[Section],
        zfs: Set[str],
        shared: Set[str],
        volume_users: Mapping[str, Set[int]],
        has_failed: bool,
    ) -> None:
        self._guest = guest
        self._jobs = [job for job in jobs if not job.get("remove_job")]
        self._zfs = zfs
        self._shared = shared
        self._volume_users = volume_users
        self._has_failed = has_failed
        self._is_enabled = not all(job.is_on("disable") for job in self._jobs)

    @property
    def is_falling_behind(self) -> bool:
        return self._has_failed or not self._is_enabled

    def advise(self, *first_steps: str) -> str:
        """Return a sentence with all steps, or with the reason why none would be safe."""
        obstacle = self.describe_joint_volume()
        if obstacle:
            return obstacle
        steps = [*first_steps, *self._list_preparations()]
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

    def describe_joint_volume(self) -> str:
        """Name a volume that would have to move although other guests use it, or return "".

        A move applies to one guest. The others would lose the volume, or no longer share its data.
        """
        guest = self._guest
        disks = {key: volume for key, volume, _ in list_disks(guest.settings)}
        for key, volume in {**disks, **self._find_blockers(guest.settings)}.items():
            others = sorted(self._volume_users.get(volume, set()) - {guest.vmid})
            if others and self._is_local(volume):
                users = ", ".join(f"guest {vmid}" for vmid in others)
                return f"Its {key} is not on ZFS, and is unsafe to move while also used by {users}"
        return ""

    def _list_preparations(self) -> list[str]:
        guest = self._guest
        blockers = self._find_blockers(guest.settings)
        paths = [key for key, volume in blockers.items() if volume.startswith("/")]
        unused = [key for key in blockers if key.startswith("unused")]
        disks = [disk for disk in list_disks(guest.settings) if self._needs_replica(disk[1])]
        excluded = [key for key, _, options in disks if not is_replicated(options)]
        local = {key: volume for key, volume, _ in disks if self._is_local(volume)}
        # Deleting the source of another guest's volume would take it from that guest.
        foreign = [key for key, volume in local.items() if self._is_foreign(volume)]
        own = [key for key in local if key not in foreign]
        snapshots = [
            name
            for name, saved in guest.snapshots.items()
            if self._find_blockers(saved) or any(self._has_volume(saved, local[key]) for key in own)
        ]
        lock = guest.settings.get("lock", "backup")  # A backup removes its own lock.
        changes_mounts = not guest.is_vm and bool(paths or excluded)
        needs_stop = bool(local) and (not guest.is_vm or "tpmstate0" in local)
        # A change of a running container's mount point stays pending until it restarts.
        is_pending = bool(self._find_blockers(guest.active_settings).keys() - blockers.keys())
        if self._jobs:
            keep_unused = f"either attach {', '.join(unused)} with replicate=0 and check again,"
        else:
            keep_unused = f"attach and move {', '.join(unused)} to ZFS"

        steps = {
            f"unlock it unless its {lock} task is still running": lock != "backup",
            UNPROTECT_STEP: guest.is_protected and (unused or changes_mounts),
            f"permanently delete its snapshots ({', '.join(snapshots)})": snapshots,
            "shut it down": needs_stop,
            f"set replicate=0 on {', '.join(paths)}": paths,
            f"move {', '.join(own)} to ZFS and delete the source": own,
            f"move {', '.join(foreign)} to ZFS but keep the source for its owner": foreign,
            f"include {', '.join(excluded)} in replication": excluded,
            "restart it": (changes_mounts or is_pending) and not needs_stop,
            f"{keep_unused} or delete that data": unused,
        }
        return [step for step, is_needed in steps.items() if is_needed]

    def _find_blockers(self, settings: Mapping[str, str]) -> dict[str, str]:
        """Return the volumes that make Proxmox VE refuse a job, by their keys."""
        blockers = {}
        for key, volume, options in list_disks(settings, OTHER_VOLUME_KEYS):
            # Proxmox VE skips another guest's volume.
            is_own_local = self._is_local(volume) and not self._is_foreign(volume)
            if is_replicated(options) and (volume.startswith("/") or is_own_local):
                blockers[key] = volume
        return blockers

    def _has_volume(self, settings: Mapping[str, str], volume: str) -> bool:
        return any(other == volume for _, other, _ in list_disks(settings))

    def _needs_replica(self, volume: str) -> bool:
        """Return whether this is a disk image on a storage that is not shared."""
        image = re.match(r"([\w.-]+):(?!iso/)", volume)
        return image is not None and image[1] not in self._shared

    def _is_local(self, volume: str) -> bool:
        return self._needs_replica(volume) and volume.partition(":")[0] not in self._zfs

    def _is_foreign(self, volume: str) -> bool:
        return find_owner(volume) not in (None, self._guest.vmid)


def find_owner(volume: str) -> int | None:
    """Return the guest that owns a volume such as "tank:vm-100-disk-0" or "local:100/a.raw"."""
    owner = re.search(r"\b(?:vm|subvol)-(\d{1,9})-[^/]*$|\b(\d{1,9})/[^/]*\.\w+$", volume)
    return int(owner[1] or owner[2]) if owner else None


def _join_steps(steps: list[str]) -> str:
    """Return a sentence such as "Shut it down, move rootfs, and add a job"."""
    *first, last = steps
    sentence = f"{', '.join(first)}, and {last}" if first else last
    return sentence[0].upper() + sentence[1:]
