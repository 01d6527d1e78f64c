"""Work out what a guest needs on the other node, and judge whether that node has it.

A setting must be known to be harmless, or have a check here. Any other one makes the guest
*not checked*, because a later Proxmox VE may add settings that depend on the node.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from thirdvote.node_setup.guest_config import Guest, Section, is_true, parse_options
from thirdvote.node_setup.guest_facts import NodeProbe

STAYS_DOWN = "stays down:"
NOT_CHECKED = "not checked:"

# An older replica is reported, even if its job is due that rarely.
OLD_REPLICA_S = 26 * 3600

# Settings that do not depend on the node. HA removes the lock of a backup when it moves a guest.
_HARMLESS_RE = re.compile(
    r"(acpi|agent|allow-ksm|autostart|balloon|bios|boot|bootdisk|ci(password|type|upgrade|user)"
    r"|cmode|console|cores|cpu|cpulimit|cpuunits|debug|description|entrypoint|env|features|freeze"
    r"|hostname|hotplug|ipconfig\d+|keyboard|kvm|localtime|machine|memory|meta|migrate_\w+|name"
    r"|nameserver|numa|onboot|ostype|parent|protection|reboot|scsihw|searchdomain|shares|smbios1"
    r"|smp|sockets|spice_enhancements|sshkeys|startdate|startup|swap|tablet|tags|tdf|timezone|tty"
    r"|unprivileged|unused\d+|vcpus|vmgenid|vmstatestorage|watchdog|audio0): .*"
    r"|arch: (amd64|i386|x86_64)|lock: backup|template: 0|serial\d: socket|vga: (?!.*virtio-gl).*"
    r"|usb\d+: (host=)?spice\b.*"
    r"|lxc\.(cap\.|cgroup2?\.devices\.|environment|mount\.auto|prlimit\.).*"
    r"|lxc\.apparmor\.profile\W+(unconfined|generated)"
)
_DISK_KEY_RE = re.compile(r"rootfs|(mp|ide|sata|scsi|virtio|efidisk|tpmstate)\d+")

# The flags in /proc/cpuinfo that each common CPU type needs.
_V2_FLAGS = ("pni", "popcnt", "sse4_1", "sse4_2", "ssse3")
_CPU_FLAGS: dict[str, tuple[str, ...]] = {
    **dict.fromkeys(("host", "max", "kvm64", "qemu64"), ()),
    "x86-64-v2": _V2_FLAGS,
    "x86-64-v2-AES": (*_V2_FLAGS, "aes"),
}

_FILE_STORAGES = ("dir", "nfs", "cifs", "cephfs", "glusterfs")
_REMOTE_STORAGES = ("rbd", "iscsi", "iscsidirect", "zfs")
_LOCAL_STORAGES = ("lvm", "lvmthin", "btrfs")


@dataclass(frozen=True, slots=True)
class Finding:
    """The rest of a sentence that starts with a guest's name."""

    # `STAYS_DOWN`, `NOT_CHECKED`, or a verb for something that the guest would lose.
    verdict: str
    text: str


@dataclass(frozen=True, slots=True)
class Target:
    """The node that would have to run the other node's guests."""

    name: str
    probe: NodeProbe
    # The probe of the node that fails, and the addresses that fail with it.
    source: NodeProbe
    lost_addresses: set[str]
    # The mappings of the PCI devices that its own guests have. "" stands for an unmapped device.
    used_pci_mappings: set[str]
    # The result of `read_resources`, which covers both nodes.
    resources: dict[str, Any]
    storages: dict[str, Section]
    # By kind and name, such as "usb/zigbee".
    mappings: dict[str, Section]
    now: float


class GuestNeeds:
    """Compares one guest with its target, and records which paths and replicas it has looked at."""

    def __init__(self, guest: Guest, jobs: list[Section], target: Target) -> None:
        self._guest = guest
        self._jobs = [job for job in jobs if not job.get("remove_job")]
        self._is_replicating = not all(job.is_on("disable") for job in self._jobs)
        self._has_failed_job = str(guest.vmid) in target.source.failed_replications
        self._target = target
        self._node = target.name
        self._probe = target.probe
        self.paths: list[str] = []
        # The age of its oldest replica, or None if it has none.
        self.data_age_s: float | None = None
        try:
            self.findings = list(self._check_all())
        except (KeyError, ValueError, TypeError, OverflowError):
            self.findings = [Finding(NOT_CHECKED, "its configuration has an unexpected value")]

    def _check_all(self) -> Iterator[Finding]:
        settings = self._guest.settings
        for key, value in settings.items():
            if not _HARMLESS_RE.fullmatch(f"{key}: {value}"):
                yield from self._check_setting(key, value)
        for line in self._guest.raw_lines:
            if not _HARMLESS_RE.fullmatch(line):
                yield from self._check_raw_line(line)
        if not any(map(_DISK_KEY_RE.fullmatch, settings)):
            yield Finding(NOT_CHECKED, "it has no disk")
        if self._guest.is_vm:
            yield from self._check_hardware()
        age_s = self.data_age_s
        is_falling_behind = self._has_failed_job or not self._is_replicating
        if age_s is not None and (age_s > OLD_REPLICA_S or is_falling_behind):
            yield Finding("loses", f"{format_age(age_s)} of data. {self._advise_on_jobs()}")

    def _check_setting(self, key: str, value: str) -> Iterator[Finding]:
        kind = key.rstrip("0123456789")
        options = parse_options(value)
        if _DISK_KEY_RE.fullmatch(key):
            yield from self._check_disk(key, options)
        elif kind == "net":
            if "bridge" in options:
                path = f"/sys/class/net/{options['bridge']}"
                remedy = "Create it, and apply the network configuration"
                yield from self._need(path, f"the bridge {options['bridge']}", remedy)
            if int(options.get("mtu", 0)) > 1500:
                yield Finding(NOT_CHECKED, f"the bridge on {self._node} must allow {key}'s MTU")
        elif key == "hookscript":
            yield from self._check_volume(key, value, {})
        elif key == "cicustom":
            # Proxmox VE reads these files only to fill a cloud-init disk.
            if any(map(_is_cloud_init, self._guest.settings.values())):
                for volume in options.values():
                    yield from self._check_volume(key, volume, {})
        elif options.keys() & {"mdev", "romfile"}:
            yield Finding(NOT_CHECKED, f"{self._node} needs the mdev type or ROM file of {key}")
        elif kind == "virtiofs" or (kind in ("usb", "hostpci") and "mapping" in options):
            name = options.get("mapping") or options.get("dirid") or options[""]
            yield from self._check_mapping(kind, name)
        elif kind == "usb":
            yield Finding("runs without", f"its device {key}, unless {self._node} has one too")
        elif kind == "hostpci":
            path = f"/sys/bus/pci/devices/{_complete(options.get('host') or options[''])}"
            yield from self._need(path, f"its device {key}", "Remove it, or use a resource mapping")
            yield Finding(NOT_CHECKED, f"{key} may differ on {self._node}. Use a resource mapping")
        elif kind in ("dev", "serial", "parallel", "rng"):
            path = options.get("path") or options.get("source") or options[""]
            yield from self._need(path, path, f"Add the device, or remove {key}")
        else:
            yield Finding(NOT_CHECKED, f"this check does not know its setting {key}")

    def _check_raw_line(self, line: str) -> Iterator[Finding]:
        mount = re.fullmatch(r"lxc\.mount\.entry\s*[:=]\s*(/[^\s\\]*)\s.*", line)
        if mount is None:
            yield Finding(NOT_CHECKED, f"this check does not know its line {line.split()[0]}")
            return
        for finding in self._need(mount[1], mount[1], "Mount it there, or remove its lxc line"):
            if finding.verdict == STAYS_DOWN and re.search(r"[\s,]optional\b", line):
                yield Finding("runs without", f"{mount[1]}, which {self._node} lacks")
            else:
                yield finding
        is_data = not re.match(r"/(dev|proc|sys)\b", mount[1])
        if is_data and not self._probe.has("missing", mount[1]):
            hint = "If both nodes share it, use a mount point with shared=1"
            yield Finding("gets", f"{self._node}'s own {mount[1]}. {hint}")

    def _check_hardware(self) -> Iterator[Finding]:
        settings = self._guest.settings
        node = self._target.resources[f"node/{self._node}"]
        sockets = int(settings.get("sockets") or settings.get("smp") or 1)
        if sockets * int(settings.get("cores", 1)) > int(node["maxcpu"]):
            yield Finding(STAYS_DOWN, f"{self._node} has {node['maxcpu']} CPUs. Use fewer cores")
        memory_mib = int(parse_options(settings.get("memory", "512"), "current")["current"])
        if memory_mib * 2**20 > int(node["maxmem"]) - int(node["mem"]):
            yield Finding(NOT_CHECKED, f"it has more memory than is free on {self._node}")
        if settings.get("kvm") == "0":
            return  # QEMU emulates the CPU.
        yield from self._need("/dev/kvm", "KVM", "Enable virtualisation in its firmware")
        cpu = parse_options(settings.get("cpu", ""), "cputype")
        flags = _CPU_FLAGS.get(cpu.get("cputype") or "kvm64")
        has_same_cpu = self._probe.facts.get("cpu") == self._target.source.facts.get("cpu")
        missing = ", ".join(flag for flag in flags or () if not self._probe.has("flag", flag))
        if missing:
            yield Finding(STAYS_DOWN, f"{self._node}'s CPU lacks {missing}. Use an older CPU type")
        elif (flags is None or "flags" in cpu) and not has_same_cpu:
            yield Finding(NOT_CHECKED, f"{self._node} has another CPU, which must support its type")

    def _check_mapping(self, kind: str, name: str) -> Iterator[Finding]:
        directory = {"hostpci": "pci", "virtiofs": "directory"}.get(kind, kind)
        mapping = self._target.mappings.get(f"{directory}/{name}", Section("", name, {}))
        entries = [parse_options(entry) for entry in mapping.values.get("map", [])]
        entries = [entry for entry in entries if entry["node"] == self._node]
        if not entries:
            yield Finding(STAYS_DOWN, f"the mapping {name} has no entry for {self._node}. Add one")
        if kind == "hostpci" and self._target.used_pci_mappings & {name, ""}:
            yield Finding(NOT_CHECKED, f"a guest on {self._node} may already use {name}")
        label = f"the device of the mapping {name}"
        remedy = "Correct the mapping"
        for entry in entries:
            if kind == "virtiofs":
                yield from self._need(entry["path"], entry["path"], "Mount or copy it there")
            elif not self._probe.has(directory, _identify_device(kind, entry)):
                yield Finding(STAYS_DOWN, f"{self._node} lacks {label}. {remedy}")
            # This is no `elif`: the first pass has no answers, but must still record the path.
            if kind == "hostpci":
                group = f"/sys/kernel/iommu_groups/{entry.get('iommugroup')}"
                yield from self._need(f"{group}/devices/{_complete(entry['path'])}", label, remedy)

    def _check_disk(self, key: str, options: dict[str, str]) -> Iterator[Finding]:
        volume = options.get("file") or options.get("volume") or options[""]
        if volume.startswith("/"):
            is_device = volume.startswith("/dev/")
            remedy = "Move its data to shared storage" if is_device else "Mount it there too"
            yield from self._need(volume, volume, f"{remedy}, or remove {key}")
            if self._probe.has("linked", volume):
                text = f"{volume} has a symbolic link on {self._node}. Replace that with a mount"
                yield Finding(STAYS_DOWN, text)
            elif not is_true(options.get("shared")):
                text = f"{self._node}'s own {volume}. If both nodes share it, set shared=1 on {key}"
                yield Finding("gets", text)
        elif volume != "none":
            yield from self._check_volume(key, volume, options)

    def _check_volume(self, key: str, volume: str, options: dict[str, str]) -> Iterator[Finding]:
        name, _, path = volume.partition(":")
        storage = self._target.storages.get(name)
        status = self._target.resources.get(f"storage/{self._node}/{name}", {})
        is_shared = is_true(status.get("shared"))
        is_listed = storage and (not storage.get("nodes") or storage.lists_node(self._node))
        # A bare size stands for a pending disk, which the start creates.
        if storage is None or re.fullmatch(r"[\d.]*", path):
            yield Finding(NOT_CHECKED, f"this check does not know where {key} is stored")
        elif storage.is_on("disable") or not is_listed:
            remedy = f"Move {key} to shared storage, or to ZFS with replication"
            yield Finding(STAYS_DOWN, f"{self._node} lacks the storage {name}. {remedy}")
        elif status.get("status") != "available":
            yield Finding(NOT_CHECKED, f"the storage {name} is not active on {self._node}")
        elif self._is_served_by_failing_node(storage):
            # The server might fail over too, or Ceph might have a monitor on a third machine.
            remedy = f"Move {key} to storage outside the cluster, or to ZFS with replication"
            yield Finding("may stay down:", f"its own node helps to serve {name}. {remedy}")
        elif _is_cloud_init(volume):
            return  # Proxmox VE creates it again.
        elif storage.kind == "zfspool":
            yield from self._check_replica(key, storage, path, options)
        elif storage.kind in _FILE_STORAGES or path.startswith(("iso/", "snippets/")):
            yield from self._check_file(key, storage, path, is_shared=is_shared)
        elif storage.kind in _LOCAL_STORAGES and not is_shared:
            yield Finding(STAYS_DOWN, f"{key} is on {name}. Move it to ZFS and replicate it")
        elif storage.kind == "lvm":
            yield from self._check_logical_volume(key, storage, path)
        elif storage.kind not in _REMOTE_STORAGES or not is_shared:
            yield Finding(NOT_CHECKED, f"this check does not know storages of type {storage.kind}")

    def _is_served_by_failing_node(self, storage: Section) -> bool:
        if storage.kind in ("rbd", "cephfs"):
            return not storage.get("monhost")  # Only an external Ceph cluster has this setting.
        server = storage.get("server") or storage.get("portal")
        # The server can be a full host name, or an address with a port.
        spellings = {server, server.partition(".")[0], server.partition(":")[0]}
        return bool(server) and not spellings.isdisjoint(self._target.lost_addresses)

    def _check_file(
        self, key: str, storage: Section, path: str, *, is_shared: bool
    ) -> Iterator[Finding]:
        root = storage.get("path", f"/mnt/pve/{storage.name}")
        directories = {"iso": "template/iso", "snippets": "snippets", "images": "images"}
        directories.update(parse_options(storage.get("content-dirs")))
        content, _, file_name = path.partition("/")
        if content in ("iso", "snippets"):
            file = f"{root}/{directories[content]}/{file_name}"
            if content == "iso":
                yield from self._need(file, "its ISO image", "Eject it")
                return
            yield from self._need(file, file, "Copy it there")
            if key == "hookscript" and self._probe.has("present", file):
                yield Finding(STAYS_DOWN, f"{file} is not executable on {self._node}. Use chmod +x")
            return

        # A linked clone names its base first: "100/base-100-disk-0.qcow2/101/vm-101-disk-0.qcow2".
        remedy = f"Mount {storage.name} there" if is_shared else "Move it to ZFS and replicate it"
        for image in re.findall(r"\d+/[^/]+", path) or [path]:
            file = f"{root}/{directories['images']}/{image}"
            yield from self._need(file, f"{key} on {storage.name}", remedy)
        if not is_shared:
            hint = f"If both nodes share {storage.name}, mark it as shared"
            yield Finding("gets", f"{self._node}'s own {key}. {hint}")

    def _check_logical_volume(self, key: str, storage: Section, name: str) -> Iterator[Finding]:
        # Proxmox VE lets the owner mark any volume group as shared, even one on a local disk.
        if not self._probe.has("lvm", "."):
            yield Finding(NOT_CHECKED, f"`lvs` fails or hangs on {self._node}")
        elif not self._probe.has("lvm", f"{storage.get('vgname')}/{name}"):
            remedy = "Move it to storage that both nodes share, or to ZFS with replication"
            yield Finding(STAYS_DOWN, f"{self._node} lacks {key} on {storage.name}. {remedy}")

    def _check_replica(
        self, key: str, storage: Section, path: str, options: dict[str, str]
    ) -> Iterator[Finding]:
        # A linked clone names its base first: "base-100-disk-0/vm-101-disk-0".
        base, _, disk = path.rpartition("/")
        replicated_at = self._probe.replicated_at.get(f"{storage.get('pool')}/{disk}")
        is_excluded = not is_true(options.get("replicate", "1"))
        if is_excluded:
            remedy = "Include it in replication"
        elif base and replicated_at is None:
            remedy = "Replicate its template first, and then this linked clone"
        else:
            remedy = self._advise_on_jobs()

        if not self._probe.has("zfs", "."):
            yield Finding(NOT_CHECKED, f"`zfs list` fails or hangs on {self._node}")
        elif replicated_at is None:
            yield Finding(STAYS_DOWN, f"{key} is not on {self._node}. {remedy}")
        elif is_excluded or not replicated_at:
            yield Finding("gets", f"an old copy of {key} on {self._node}. {remedy}")
        else:
            self.data_age_s = max(self.data_age_s or 0, self._target.now - replicated_at)

    def _advise_on_jobs(self) -> str:
        if not self._jobs:
            return "Add a replication job"
        if not self._is_replicating:
            # After a failover, the job protects disks that may be newer than the guest's.
            return "Enable its replication, once you have saved any disks that you need"
        if self._has_failed_job:
            return "Its replication fails, and the job's log says why"
        return "Run its replication job, and see whether that fails"

    def _need(self, path: str, name: str, remedy: str) -> Iterator[Finding]:
        self.paths.append(path)
        if self._probe.has("missing", path):
            yield Finding(STAYS_DOWN, f"{self._node} lacks {name}. {remedy}")
        elif self._probe.has("empty", path):
            yield Finding("gets", f"an empty {name} on {self._node}. Mount its contents there")
        elif not any(self._probe.has(kind, path) for kind in ("present", "executable", "linked")):
            yield Finding(NOT_CHECKED, f"{self._node} hangs when it looks for {name}")


def _is_cloud_init(value: str) -> bool:
    return re.search(r"[:/](vm-\d+-)?cloudinit(\.(raw|qcow2|vmdk))?(,|$)", value) is not None


def _identify_device(kind: str, entry: dict[str, str]) -> str:
    """Return the text with which the probe lists the device of a mapping's entry."""
    if kind == "usb":
        return f"{entry['id']} {entry.get('path', '')}".strip()
    ids = re.findall(r"(?:0x)?(\w+)", f"{entry['id']} {entry.get('subsystem-id', '')}")
    return " 0x".join([_complete(entry["path"]), *ids])


def _complete(addresses: str) -> str:
    """Return the first PCI address of a list such as "01:00;02:00", as "0000:01:00.0"."""
    address = addresses.split(";")[0].lower()
    domain = "0000:" if address.count(":") == 1 else ""
    function = "" if "." in address else ".0"
    return f"{domain}{address}{function}"


def format_age(seconds: float) -> str:
    """Format a replica's age. Minutes are rounded up, so that the loss is not understated."""
    minutes = int(seconds // 60) + 1
    if minutes < 120:
        return f"{minutes} min"
    return f"{minutes // 60} h" if minutes < 2 * 1440 else f"{minutes // 1440} days"
