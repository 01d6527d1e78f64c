"""The facts of a made-up Proxmox VE cluster, in the formats that real nodes have printed.

Its guest 100 runs on pve1, and nothing keeps it from starting on pve2.
"""

import json
import time
from types import SimpleNamespace

from thirdvote.node_setup.execution.host import CommandResult
from thirdvote.node_setup.guests import guest_facts
from thirdvote.node_setup.guests.guest_check import GuestCheck

NODES = ("pve1", "pve2")
NOW = 1_798_556_982

VM_PATH = "nodes/pve1/qemu-server/100.conf"
CT_PATH = "nodes/pve1/lxc/100.conf"
VM_CONF = """\
#A comment
boot: order=scsi0;ide2;net0
cores: 2
cpu: x86-64-v2-AES
ide2: none,media=cdrom
memory: 2048
name: web
net0: virtio=BC:24:11:00:00:01,bridge=vmbr0,firewall=1
scsi0: ceph:vm-100-disk-0,size=32G
scsihw: virtio-scsi-single
"""
CT_CONF = """\
arch: amd64
hostname: web
memory: 512
net0: name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:00:02,ip=dhcp,type=veth
ostype: debian
rootfs: ceph:vm-100-disk-0,size=8G
"""

# The heading of each storage, and its settings.
STORAGES = {
    "dir: local": ["path /var/lib/vz", "content iso,snippets,images"],
    "zfspool: tank": ["pool rpool/data", "sparse"],
    "lvmthin: thin": ["thinpool data", "vgname pve"],
    "btrfs: butter": ["path /butter"],
    "lvm: vg": ["vgname vg"],
    "lvm: san": ["vgname san", "shared 1"],
    "rbd: ceph": ["pool ceph", "monhost 10.0.0.7"],
    "rbd: own-ceph": ["pool ceph"],
    "nfs: by-address": ["server 10.0.0.1"],
    "cifs: by-name": ["server pve1.lan"],
    "iscsi: by-portal": ["portal 10.0.0.1:3260"],
    "iscsi: lun": ["portal 10.0.0.5"],
    "nvmeof: nvme": ["portals 10.0.0.5,10.0.0.6:4420"],
    "zfs: zfs-san": ["portal 10.0.0.5"],
    "nfs: nas": ["path /mnt/pve/nas", "content-dirs iso=cds"],
    "cifs: smb": ["server 10.0.0.5"],
    "cephfs: cephfs": ["path /mnt/pve/cephfs", "monhost 10.0.0.7"],
    "dir: ssd": ["path /mnt/ssd", "nodes pve1"],
    "zfspool: fast": ["pool fast", "nodes pve1"],
    "nfs: private": ["server 10.0.0.1", "nodes pve1"],
    "dir: old": ["path /mnt/old", "disable"],
    "nfs: asleep": ["path /mnt/pve/asleep"],
    "rbd: listed-ceph": ["monhost 10.0.0.2:6789;10.0.0.1:6789"],
    "cephfs: own-cephfs": ["path /mnt/pve/own-cephfs"],
    "glusterfs: gluster": ["server 10.0.0.2", "server2 PVE1"],
    "nfs: loopback": ["server localhost"],
    "iscsi: by-ipv6": ["portal [FD00::1]:3260"],
    "lvm: on-lun": ["vgname san", "base by-portal:0.0.0.scsi-1", "shared 1"],
    "nvmeof: by-portals": ["portals 10.0.0.5,[fd00::1]:4420"],
    "lvm: on-nvme": ["vgname san", "base by-portals:nvme-eui.1", "shared 1"],
    "dir: inside": ["path /mnt/pve/by-address/vms", "shared 1"],
    "nfs: truenas": ["server truenas.lan"],
    "drbd: linstor": ["resourcegroup pve"],
}
SHARED_STORAGES = (
    "san",
    "ceph",
    "lun",
    "nvme",
    "zfs-san",
    "nas",
    "smb",
    "cephfs",
    "asleep",
    "linstor",
    "truenas",
)

HEALTHY_PROBE = (
    "cpu model name\t: Intel(R) N100",
    *(f"flag {flag}" for flag in ("aes", "pni", "popcnt", "sse4_1", "sse4_2", "ssse3")),
    "machine x86_64",
    "active pve-ha-crm",
    "active pve-ha-lrm",
    "zfs rpool/data",
    "zfs .",
    "lvm san/vm-100-disk-1",
    "lvm .",
    "pci 0000:00:02.0 0x8086 0x46d1 0x8086 0x7270",
)


def section(heading, *settings):
    return "".join([f"{heading}\n", *(f"\t{setting}\n" for setting in settings), "\n"])


def replica(disk, age_s, now=NOW):
    """Return the probe's line for a disk that was replicated `age_s` ago."""
    return f"zfs rpool/data/{disk}@__replicate_100-0_{now - age_s}__"


def manager_status(service="vm:100", state="started", pve2="online", **more):
    services = {service: {"node": "pve1", "state": state, "running": 1}}
    nodes = {"pve1": "online", "pve2": pve2}
    return json.dumps({"node_status": nodes, "service_status": services, **more})


def make_resources():
    """Return what `pvesh get /cluster/resources` prints."""
    resources = []
    for node in NODES:
        resources.append({"id": f"node/{node}", "maxcpu": 4, "maxmem": 2**34, "mem": 2**32})
        for heading in STORAGES:
            name = heading.split()[1]
            status = "unknown" if name in ("asleep", "fast") else "available"
            shared = int(name in SHARED_STORAGES)
            resources.append({"id": f"storage/{node}/{name}", "status": status, "shared": shared})
    return resources


def make_files(*, vm=None, ct=None):
    """Return the files in /etc/pve, with more lines for guest 100 as a VM or as a container."""
    kind = "vm" if ct is None else "ct"
    guest = {VM_PATH: VM_CONF + (vm or "")} if ct is None else {CT_PATH: CT_CONF + ct}
    return {
        **guest,
        "storage.cfg": "".join(section(name, *settings) for name, settings in STORAGES.items()),
        "ha/resources.cfg": section(f"{kind}: 100", "state started"),
        "ha/manager_status": manager_status(f"{kind}:100"),
    }


def make_crowd(count):
    """Return the files of a cluster with many replicated VMs, which long HA rules bind together."""
    files = make_files()
    vmids = range(100, 100 + count)
    services = [f"vm:{vmid}" for vmid in vmids]
    for vmid in vmids:
        disks = f"scsi1: tank:vm-{vmid}-disk-0\nscsi2: nas:{vmid}/vm-{vmid}-disk-0.raw\n"
        files[f"nodes/pve1/qemu-server/{vmid}.conf"] = VM_CONF + disks
    files["ha/resources.cfg"] = "".join(section(f"vm: {vmid}") for vmid in vmids)
    files["replication.cfg"] = "".join(section(f"local: {vmid}-0", "target pve2") for vmid in vmids)
    third = count // 3
    rules = [
        ("node-affinity: all", services, "nodes pve1:2,pve2"),
        ("resource-affinity: together", services[:third], "affinity positive"),
        ("resource-affinity: apart", services[third : 2 * third], "affinity negative"),
    ]
    for index in range(2 * third, count - 1):
        pair = services[index : index + 2]
        rules.append((f"resource-affinity: chain{index}", pair, "affinity positive"))
        rules.append((f"node-affinity: pin{index}", pair[:1], "strict 1", "nodes pve1"))
    files["ha/rules.cfg"] = "".join(
        section(heading, f"resources {','.join(listed)}", *settings)
        for heading, listed, *settings in rules
    )
    return files


def run_check(files, **facts):
    """Return the report for recorded facts. `_run` lists their names."""
    return _run(GuestCheck(files), **facts)


def find_states(files, **facts):
    """Return the word for each HA resource."""
    check = GuestCheck(files)
    _run(check, **facts)
    return check.states


def _run(check, *, pve1=(), pve2=(), without=(), resources=None):
    """Run a check with recorded facts, and return its report.

    Args:
        check: The parsed files.
        pve1: More lines of that node's probe.
        pve2: More lines of that node's probe. A path is executable unless a line ends with it.
        without: Lines that its probe leaves out. A path there is never answered.
        resources: The output of `pvesh`, before it is encoded.
    """
    output = json.dumps(make_resources() if resources is None else resources).encode()
    host = SimpleNamespace(name="pve1", run=lambda *_, **__: CommandResult(0, output, ""))

    def probe(requests):
        answered = {line.partition(" ")[2] for line in pve2} | set(without)
        lines = [line for line in HEALTHY_PROBE if line not in without]
        lines += [f"executable {path}" for path in requests["pve2"].paths - answered]
        own_lines = [*HEALTHY_PROBE, "address 10.0.0.1", "address fd00::1", *pve1]
        return {
            "pve1": _fake_probe(own_lines, requests["pve1"]),
            "pve2": _fake_probe([*lines, *pve2], requests["pve2"]),
        }

    status = guest_facts.read_resources(host, time.monotonic())
    return check.run(NODES, status, probe, NOW)


def _fake_probe(lines, request):
    """Return only the facts that the real probe would print for this request."""

    def is_requested(line):
        kind, _, text = line.partition(" ")
        if kind == "zfs" and text.startswith((".", "!")):
            return bool(request.pools)
        if kind == "zfs":
            return any(f"{text}/".startswith(f"{pool}/") for pool in request.pools)
        if kind == "lvm":  # `lvs` lists all volume groups, if it runs.
            return bool(request.volume_groups)
        is_path = kind in ("linked", "empty", "executable", "present", "missing", "unreadable")
        return not is_path or text in request.paths

    return guest_facts.parse_probe("\n".join(filter(is_requested, "\n".join(lines).split("\n"))))
