"""Tests for the verdicts of the guest check, with recorded facts."""

import json
import random
import unicodedata

import pytest

from tests.support.samples.guests import (
    CT_CONF,
    NOW,
    VM_CONF,
    VM_PATH,
    make_crowd,
    make_files,
    make_resources,
    manager_status,
    replica,
    run_check,
    section,
)
from thirdvote.core.portable.wrapping import wrap
from thirdvote.errors import UserError
from thirdvote.node_setup.guests.guest_check import format_report, keep_findings
from thirdvote.node_setup.guests.guest_config import Section

CLEAR = "no obstacle found: 100 web"
UNEXPECTED = "not checked: its configuration has an unexpected value"
NO_CPUS = "not checked: pve2 does not report its CPUs. Run `systemctl status pvestatd` there"
UNKNOWN_SETTING = "not checked: this check does not know one of its HA settings"
UNKNOWN_RULE = "not checked: this check does not know the HA rule r"
FORBIDDEN = "stays down: the HA rule r keeps it off pve2. Change or disable the rule"
UNKNOWN_HA = "! all HA guests may stay down: HA's state on pve2 is unknown. Run `ha-manager status`"
LOCAL = "stays down: a disk is not on pve2."
TO_ZFS = "to ZFS and delete the source, and add a replication job"
EMPTY = "gets an empty {} on pve2. Mount its contents there"
SELF_SERVED = (
    "may lose its storage: pve1 helps to serve {}. "
    "Keep that data on a server outside the cluster, or on ZFS with replication"
)
SHORTAGE = (
    "may run out of memory: the guests that fail over need {} MiB, but pve2 has 12288 MiB free. "
    "Give guests less memory, or take some out of HA"
)
RUN_JOB = "Run its replication job, and see whether that fails"
INCLUDE = "Include scsi1 in replication, and run its replication job"
KEEP_TOGETHER = (
    "put both guests under HA on one node, with no HA rule, group or migration. "
    "A stopped guest needs the HA state `stopped`, or HA starts it"
)
OVERWRITTEN = (
    "may lose new data on a disk that guest 7's replication would overwrite. "
    f"Use separate disks, or {KEEP_TOGETHER}"
)
FAILS_BACK = (
    "fails back: HA migrates it as soon as pve1 returns, when a network failure could leave it "
    "running on both nodes. Run `ha-manager {}`"
)
SET_FAILBACK = FAILS_BACK.format("set vm:100 --failback 0")
ENABLE_JOB = "Enable its replication, once you have saved any disks that you need"

DISK = "scsi1: tank:vm-100-disk-1,size=8G"
HAS_RUN = 'jobs {"100":{"local/pve2":{"fail_count":0}}}'
FRESH = replica("vm-100-disk-1", 600)
HOOK = "/var/lib/vz/snippets/hook.sh"
ISO = "ide2: local:iso/a.iso,media=cdrom"
NO_ISO = "missing /var/lib/vz/template/iso/a.iso"
MOUNT = "lxc.mount.entry: /dev/dri dev/dri none bind"
GPU_SLOT = "iommugroup=7,node=pve2,path=0000:00:02"
MAPPINGS = {
    "mapping/usb.cfg": section("stick", "map id=10c4:ea60,node=pve1", "map id=10c4:ea60,node=pve2")
    + section("port", "map id=10c4:ea60,node=pve2,path=1-4")
    + section("lonely", "map id=10c4:ea60,node=pve1"),
    "mapping/pci.cfg": section("gpu", f"map id=8086:46d1,{GPU_SLOT},subsystem-id=8086:7270")
    + section("other", f"map id=8086:1521,{GPU_SLOT},subsystem-id=8086:7270")
    + section("variant", f"map id=8086:46d1,{GPU_SLOT},subsystem-id=1043:8694"),
    "mapping/directory.cfg": section("media", "map node=pve2,path=/srv/media")
    + section("share", "map node=pve2,path=/mnt/pve/by-name/films"),
}


def describe(files, **facts):
    """Return the lines about the failure of pve1, without guest 100's name in its findings."""
    lines = run_check(files, **facts)["If pve1 fails:"]
    return "\n".join(line.strip().removeprefix("! 100 web ") for line in lines)


def lacks(name, remedy):
    return f"stays down: pve2 lacks {name}. {remedy}"


# fmt: off
# Each row has a guest's additional lines, a line of pve2's probe, and the verdict.
VM_CASES = [
    ("", "", CLEAR),
    *((f"scsi1: {name}:vm-100-disk-1", "", CLEAR) for name in ("san", "lun", "zfs-san")),
    ("scsi1: nvme:nvme-eui.1", "", CLEAR),
    ("scsi1: by-portals:nvme-eui.1", "", SELF_SERVED.format("by-portals")),
    ("scsi1: on-nvme:vm-100-disk-1", "", SELF_SERVED.format("by-portals")),
    ("scsi1: san:vm-100-disk-2", "", lacks(
        "a disk on san", "If it is not really shared, turn that option off, and check again")),
    *((f"scsi1: {name}:100/a.raw", "", CLEAR) for name in ("nas", "smb", "cephfs")),
    *((f"scsi1: {name}:vm-100-disk-1", "", f"{LOCAL} Move scsi1 {TO_ZFS}")
      for name in ("thin", "butter", "vg")),
    *((f"efidisk0: {name}:100/a.raw", "",
       f"{LOCAL} Move efidisk0 {TO_ZFS}")
      for name in ("ssd", "old")),
    ("scsi1: fast:vm-100-disk-1", "", lacks(
        "the storage fast", "Create its pool there, and enable the storage for pve2")),
    ("scsi1: private:100/a.raw", "", lacks("the storage private", "Enable it for pve2")),
    ("arch: x86_64", "", CLEAR),
    ("scsi1: smb:100/a.raw", "missing /mnt/pve/smb/images/100/a.raw",
     lacks("scsi1 on smb", "Mount smb there")),
    ("scsi1: local:100/a.raw", "missing /var/lib/vz/images/100/a.raw",
     f"{LOCAL} Move scsi1 {TO_ZFS}"),
    ("scsi1: local:100/a.raw", "",
     "gets pve2's own scsi1. If both nodes share local, mark it as shared"),
    ("scsi1: nas:9/base.qcow2/100/a.qcow2", "", CLEAR),
    ("scsi1: nas:9/base.qcow2/100/a.qcow2", "missing /mnt/pve/nas/images/9/base.qcow2",
     lacks("scsi1 on nas", "Mount nas there")),
    ("scsi1: asleep:100/a.raw", "",
     "not checked: the storage asleep is not active on pve2. Run `pvesm status` there"),
    ("ide0: ssd:100/vm-100-cloudinit.raw,media=cdrom", "", lacks(
     "the storage ssd", "Recreate its cloud-init drive on another storage that both nodes have")),
    ("scsi1: linstor:pm-1", "", "not checked: this check does not know storages of type drbd"),
    ("scsi1: gone:a", "", "not checked: this check does not know where scsi1 is stored"),
    ("scsi1: /dev/sdb", "missing /dev/sdb",
     lacks("/dev/sdb", "Move its data to shared storage, or detach its data by removing scsi1")),
    *((f"scsi1: {name}:100/a.raw", "", SELF_SERVED.format(name))
      for name in ("by-address", "by-name", "by-portal", "by-ipv6", "gluster", "loopback")),
    *((f"scsi1: {name}:100/a.raw", "", SELF_SERVED.format(source))
      for name, source in (("own-ceph", "Ceph"), ("listed-ceph", "Ceph"), ("own-cephfs", "Ceph"),
                           ("on-lun", "by-portal"), ("inside", "by-address"))),
    ("scsi1: own-ceph:a\nide2: own-cephfs:iso/a.iso,media=cdrom", "", SELF_SERVED.format("Ceph")),
    ("ide2: by-name:iso/a.iso,media=cdrom", "",
     "may stay down: pve1 helps to serve by-name. Eject its ISO image"),
    ("ide2: ssd:iso/a.iso,media=cdrom", "", lacks("the storage ssd", "Eject its ISO image")),
    ("hookscript: ssd:snippets/a.sh", "", lacks(
        "the storage ssd", "Use a copy of its snippet in the storage local, on both nodes")),
    ("virtiofs0: share", "", SELF_SERVED.format("by-name")),
    ("scsi1: smb:100/a.raw", "neighbour 10.0.0.5  0x1  0x2  bc:24:11:00:00:01  *  vmbr0",
     SELF_SERVED.format("smb")),
    ("scsi1: smb:100/a.raw", "neighbour 10.0.0.5  0x1  0x2  bc:24:11:00:00:09  *  vmbr0", CLEAR),
    ("unused0: thin:vm-100-disk-1", "", CLEAR),
    (ISO, "", CLEAR),
    (ISO, NO_ISO, lacks("its ISO image", "Eject it")),
    ("ide2: nas:iso/a.iso", "missing /mnt/pve/nas/cds/a.iso", lacks("its ISO image", "Eject it")),
    ("ide2: local:iso/cloudinit.iso", "missing /var/lib/vz/template/iso/cloudinit.iso",
     lacks("its ISO image", "Eject it")),
    ("ide0: thin:vm-100-cloudinit\ncicustom: user=local:snippets/cloudinit.yaml",
     "missing /var/lib/vz/snippets/cloudinit.yaml",
     lacks("/var/lib/vz/snippets/cloudinit.yaml", "Copy it there")),
    ("ide0: local:100/vm-100-cloudinit.qcow2,media=cdrom", "", CLEAR),
    ("ide0: thin:vm-100-cloudinit,media=cdrom", "", CLEAR),
    ("cicustom: user=local:snippets/hook.sh", f"missing {HOOK}", CLEAR),
    ("ide0: thin:vm-100-cloudinit\ncicustom: user=local:snippets/hook.sh", f"missing {HOOK}",
     lacks(HOOK, "Copy it there")),
    ("hookscript: local:snippets/hook.sh", "", CLEAR),
    ("hookscript: local:snippets/hook.sh", f"missing {HOOK}", lacks(HOOK, "Copy it there")),
    ("hookscript: local:snippets/hook.sh", f"present {HOOK}",
     f"stays down: {HOOK} is not executable on pve2. Use chmod +x"),
    (f"[PENDING]\n{ISO}", NO_ISO, lacks("its ISO image", "Eject it")),
    (f"{ISO}\n[PENDING]\ndelete: tablet,ide2", NO_ISO, CLEAR),
    ("[PENDING]\nscsi1: ceph:32", "",
     "not checked: this check does not know where scsi1 is stored"),
    (f"parent: old\n\n[old]\n{ISO}\nsnaptime: 1", NO_ISO, CLEAR),
    (f"[old]\nsnaptime: 1\n[PENDING]\n{ISO}", NO_ISO, lacks("its ISO image", "Eject it")),
    ("[special:cloudinit]\nname: other", "", CLEAR),
    ("", "missing /sys/class/net/vmbr0",
     lacks("the bridge vmbr0", "Create it, and apply the network configuration")),
    ("net1: bridge=vmbr0,mtu=9000", "", "not checked: the bridge on pve2 must allow net1's MTU"),
    ("", "missing /dev/kvm", lacks("KVM", "Enable virtualisation in its firmware")),
    ("kvm: 0", "missing /dev/kvm", CLEAR),
    ("sockets: 2", "", CLEAR),
    ("sockets: 3", "", "stays down: pve2 has 4 CPUs. Use fewer cores"),
    ("memory: current=12288", "", CLEAR),
    ("memory: 12289", "", SHORTAGE.format(12289)),
    ("memory: 12289", f"cache {2**20}", CLEAR),
    ("memory: 12288", f"cache -{2**30}", CLEAR),
    ("memory: 16384\nballoon: 4096", "", CLEAR),
    ("memory: 32768\nballoon: 4096", "", SHORTAGE.format(32768)),
    ("memory: 16384\nballoon: 4096\nostype: win11", "", SHORTAGE.format(16384)),
    ("memory: 16384\nballoon: 4096\nostype: w2k8", "", SHORTAGE.format(16384)),
    ("memory: 16384\nballoon: 0", "", SHORTAGE.format(16384)),
    ("memory: 16384\nballoon: 4096\nhostpci0: mapping=gpu", "", SHORTAGE.format(16384)),
    ("cpu: EPYC", "", CLEAR),
    ("cpu: host", "cpu other", CLEAR),
    ("cpu: EPYC", "cpu other", "not checked: pve2 has another CPU, which must support its type"),
    ("usb0: host=10c4:ea60", "", "runs without its device usb0, unless pve2 has one too"),
    ("usb0: spice\nserial0: socket\nlock: backup", "", CLEAR),
    ("usb0: mapping=stick", "usb 10c4:ea60", CLEAR),
    ("usb0: mapping=port", "usb 10c4:ea60 1-4", CLEAR),
    ("usb0: mapping=port", "usb 10c4:ea60 1-3",
     lacks("the device of the mapping port", "Correct the mapping")),
    ("usb0: mapping=lonely", "", "stays down: the mapping lonely has no entry for pve2. Add one"),
    ("hostpci0: mapping=gpu", "", CLEAR),
    ("hostpci0: mapping=gpu", "missing /sys/kernel/iommu_groups/7/devices/0000:00:02.0",
     lacks("the device of the mapping gpu", "Correct the mapping")),
    *((f"hostpci0: mapping={name}", "",
       lacks(f"the device of the mapping {name}", "Correct the mapping"))
      for name in ("other", "variant")),
    ("hostpci0: 01:00", "", "not checked: hostpci0 may differ on pve2. Use a resource mapping"),
    ("hostpci0: 01:00;02:00,pcie=1", "missing /sys/bus/pci/devices/0000:01:00.0",
     lacks("its device hostpci0",
           "Use a resource mapping, or remove it, which detaches any disks on it")),
    *((f"hostpci0: mapping=gpu,{option}=a", "",
       "not checked: pve2 needs the mdev type or ROM file of hostpci0")
      for option in ("mdev", "romfile")),
    ("virtiofs0: media", "", CLEAR),
    ("virtiofs0: dirid=media", "missing /srv/media",
     lacks("/srv/media", "Mount or copy it there")),
    ("virtiofs0: media", "empty /srv/media", EMPTY.format("/srv/media")),
    ("args: -x", "", "not checked: this check does not know its setting args"),
    ("vga: virtio-gl", "", "not checked: this check does not know its setting vga"),
    ("cores: many", "", UNEXPECTED),
    ("lock: migrate", "", "not checked: it is locked (migrate)"),
    ("template: 1", "", "stopped in HA, so not checked: 100 web (template)"),
    (ISO, NO_ISO.replace("missing", "unreadable"), "not checked: pve2 cannot read its ISO image"),
    (f"args: -x\n{ISO}", NO_ISO, lacks("its ISO image", "Eject it")),
]
CT_CASES = [
    ("", "", CLEAR),
    ("mp0: /srv,mp=/srv,shared=1", "", CLEAR),
    ("mp0: /srv,mp=/srv,shared=1", "empty /srv", EMPTY.format("/srv")),
    (MOUNT, "empty /dev/dri", EMPTY.format("/dev/dri")),
    ("lxc.mount.entry: /srv srv none bind", "",
     "gets pve2's own /srv. If both nodes share it, use a mount point with shared=1"),
    ("mp0: /srv,mp=/srv,shared=1", "linked /srv",
     "stays down: /srv has a symbolic link on pve2. Replace that with a mount"),
    ("mp0: /srv,mp=/srv,replicate=0", "",
     "gets pve2's own /srv. If both nodes share it, set shared=1 on mp0"),
    ("dev0: /dev/dri,gid=44", "missing /dev/dri",
     lacks("/dev/dri", "Add the device, or remove dev0")),
    ("[pve:pending]\nmp0: thin:vm-100-disk-1", "",
     f"{LOCAL} Shut it down, move mp0 {TO_ZFS}"),
    ("mp0: /mnt/pve/by-name/films,mp=/srv", "", SELF_SERVED.format("by-name")),
    ("mp0: /mnt/pve/by-name-2,mp=/srv,shared=1", "", CLEAR),
    ("lxc.mount.entry: /mnt/pve/by-name srv none bind", "", SELF_SERVED.format("by-name")),
    ("protection: 1\nmp0: /srv,mp=/srv", "", "gets pve2's own /srv. "
     "If both nodes share it, turn its protection off and set shared=1 and replicate=0 on mp0"),
    ("mp0: thin:vm-100-disk-1\n[pve:pending]\ndelete: mp0", "", CLEAR),
    ("[pve:pending]\ndelete: rootfs", "", "not checked: it has no disk"),
    (f"lxc.cgroup2.devices.allow: c 226:0 rwm\n{MOUNT}", "", CLEAR),
    (f"{MOUNT}\nlxc.mount.entry: /srv srv none bind", "missing /dev/dri",
     lacks("/dev/dri", "Mount it there, or detach it by removing its lxc line")),
    (f"{MOUNT},optional", "missing /dev/dri", "runs without /dev/dri, which pve2 lacks"),
    ("lxc.init.cwd: /\nlxc.signal.halt: SIGTERM", "", CLEAR),
    ("lxc.idmap: u 0 1000 1", "", "not checked: this check does not know its line lxc.idmap:"),
]
# Each row has a disk, the settings of the guest's job, pve2's datasets, and the verdict.
REPLICA_CASES = [
    (DISK, [], [FRESH, replica("vm-100-disk-1", 9000)], f"{CLEAR} (data 11 min old)"),
    (f"{DISK}\nscsi2: tank:b", [], [FRESH, replica("b", 7200)], f"{CLEAR} (data 2 h old)"),
    (f"{DISK}\nscsi2: tank:b", [], [replica("vm-100-disk-1", 7200), replica("b", 600)],
     f"{CLEAR} (data 2 h old)"),
    (DISK, [], [replica("vm-100-disk-1", 27 * 3600)], f"loses 27 h of data. {RUN_JOB}"),
    (DISK, ["schedule weekly"], [replica("vm-100-disk-1", 3 * 86400)], "loses 3 days of data. "
     "If that is too much, give its replication job a more frequent schedule"),
    (DISK, ["disable"], [FRESH], f"loses 11 min of data. {ENABLE_JOB}"),
    (DISK, None, [replica("vm-100-disk-1", 3 * 86400)],
     "loses 3 days of data. Add a replication job"),
    (DISK, ["remove_job full"], [FRESH], "loses 11 min of data. Add a replication job"),
    (DISK, None, [], "stays down: a disk is not on pve2. Add a replication job"),
    (DISK, [], [replica("old-vm-100-disk-1", 0)], f"stays down: a disk is not on pve2. {RUN_JOB}"),
    (DISK, [], ["zfs rpool/data/vm-100-disk-1@daily_1798556982"],
     f"gets an old copy of a disk on pve2. {RUN_JOB}"),
    (f"{DISK},replicate=0", [], [], f"stays down: a disk is not on pve2. {INCLUDE}"),
    ("scsi1: tank:vm-7-disk-0", None, [],
     f"{LOCAL} Replicate guest 7, which owns that disk. Also {KEEP_TOGETHER}"),
    (f"{DISK},replicate=0", [], [FRESH],
     f"gets an old copy of a disk on pve2. {INCLUDE}"),
    ("scsi1: tank:base-9-disk-0/vm-100-disk-1", [], [FRESH], f"{CLEAR} (data 11 min old)"),
    ("scsi1: tank:base-9-disk-0/vm-100-disk-1", [], [],
     "stays down: a disk is not on pve2. Replicate its template, and run its replication job"),
]
PINNED = ("node-affinity: r", "strict 1", "nodes pve1")
APART = ("resource-affinity: r", "affinity negative")
TOGETHER = ("resource-affinity: t", "affinity positive")
# Each row has the rules and the verdict. HA runs vm:101 and vm:102, but has stopped vm:103.
RULE_CASES = [
    ([(*PINNED, "resources vm:100")], FORBIDDEN),
    ([(*PINNED, "resources vm:101")], CLEAR),
    ([(*PINNED, "resources vm:100", "disable")], CLEAR),
    ([(*PINNED, "resources vm:100", "strict no")], SET_FAILBACK),
    ([(*PINNED, "resources vm:100", "disable no")], FORBIDDEN),
    ([(*PINNED, "resources vm:100", "nodes pve1:2,pve2:1")], SET_FAILBACK),
    ([(*PINNED, "resources vm:100", "affinity negative")], CLEAR),
    ([(*PINNED, "resources vm:100", "affinity negative", "nodes pve2")], FORBIDDEN),
    ([(*APART, "resources vm:100,vm:101")], FORBIDDEN),
    ([(*APART, "resources vm:100,vm:103")], CLEAR),
    ([(*APART, "resources vm:100,vm:101,vm:103")],
     "not checked: HA ignores the rule r, which needs more nodes"),
    ([(*TOGETHER, "resources vm:100,vm:101")], CLEAR),
    ([(*TOGETHER, "resources vm:100,vm:101"), (*APART, "resources vm:101,vm:102")], FORBIDDEN),
    ([(*TOGETHER, "resources vm:100,vm:101"), (*TOGETHER, "resources vm:101,vm:102"),
      (*PINNED, "resources vm:102")], FORBIDDEN),
    ([("colour: r", "resources vm:100")], UNKNOWN_RULE),
    ([(*APART, "resources vm:100", "weight 3")], UNKNOWN_RULE),
    ([(*APART, "resources vm:100,vm:101", "affinity sideways")], UNKNOWN_RULE),
    ([PINNED], UNKNOWN_RULE),
]
STUCK = "See 'If an HA guest stays down' in the manual"
# Each row has the guest's HA settings, the manager's status, and the verdict.
HA_CASES = [
    (["state enabled", "max_restart 2", "group both"], {}, CLEAR),
    (["group prefers"], {}, CLEAR),
    (["group only"], {}, "stays down: the HA group only lacks pve2. Add it"),
    (["group odd"], {}, UNKNOWN_SETTING),
    (["state paused"], {}, UNKNOWN_SETTING),
    (["weight 3"], {}, UNKNOWN_SETTING),
    (["state stopped"], {}, "stopped in HA, so not checked: 100 web"),
    (["state disabled"], {}, "stopped in HA, so not checked: 100 web"),
    (["state ignored"], {}, "stays down: HA ignores it. Unless you still need that, "
     "or it must stay stopped, run `ha-manager set vm:100 --state started`"),
    ([], {"state": "error"}, f"stays down: its HA state is error. {STUCK}"),
    ([], {"state": "freeze"}, f"stays down: its HA state is freeze. {STUCK}"),
    ([], {"state": "recovery"}, "not checked: its HA state is recovery"),
    ([], {"state": "migrate"}, "not checked: its HA state is migrate"),
    ([], {"pve2": "fence"}, UNKNOWN_HA),
    ([], {"pve2": "maintenance"}, "! all HA guests stay down: pve2 is in maintenance mode. "
     "When it has been back, with HA running, for five minutes, "
     "run `ha-manager crm-command node-maintenance disable pve2`"),
    ([], {"state": "freeze", "disarm": {"mode": "freeze"}},
     "! all HA guests stay down: HA is disarmed. Run `ha-manager crm-command arm-ha`"),
]
# Each row has what pve2's probe leaves out, what it adds, and the verdict.
PROBE_CASES = [
    ("zfs .", "", "not checked: `zfs list` fails on pve2: timed out"),
    ("lvm .", "", "not checked: `lvs` fails on pve2: timed out"),
    ("flag aes", "", "stays down: pve2's CPU lacks aes. Use an older CPU type"),
    ("/dev/kvm", "", "not checked: pve2 hangs when it looks for KVM"),
    ("active pve-ha-lrm", "", UNKNOWN_HA),
    *((f"active {unit}", f"{state} {unit}",
       f"! all HA guests stay down: HA is off on pve2. Run `systemctl enable --now {unit}` there")
      for unit, state in (("pve-ha-crm", "failed"), ("pve-ha-lrm", "inactive"))),
]
# fmt: on


@pytest.mark.parametrize(("lines", "fact", "verdict"), VM_CASES)
def test_vm_is_judged_by_its_settings(lines, fact, verdict):
    assert describe(make_files(vm=lines) | MAPPINGS, pve2=[fact]) == verdict


@pytest.mark.parametrize(
    ("device", "is_in_use"), [("mapping=gpu", True), ("00:02", True), ("mapping=nic", False)]
)
def test_pci_device_may_be_in_use_on_the_other_node(device, is_in_use):
    files = make_files(vm="hostpci0: mapping=gpu") | MAPPINGS
    files["nodes/pve2/qemu-server/200.conf"] = f"hostpci0: {device}"

    in_use = "not checked: a guest on pve2 may already use gpu"
    assert describe(files) == (in_use if is_in_use else CLEAR)


@pytest.mark.parametrize(("lines", "fact", "verdict"), CT_CASES)
def test_container_is_judged_by_its_settings(lines, fact, verdict):
    assert describe(make_files(ct=lines), pve2=[fact]) == verdict


@pytest.mark.parametrize(("disk", "job", "datasets", "verdict"), REPLICA_CASES)
def test_zfs_disk_is_judged_by_its_replica(disk, job, datasets, verdict):
    files = make_files(vm=disk)
    files["replication.cfg"] = section("local: 1000-0", "target pve2")
    if job is not None:
        files["replication.cfg"] += section("local: 100-0", "target pve2", *job)
    assert describe(files, pve1=[HAS_RUN], pve2=datasets) == verdict


@pytest.mark.parametrize(
    ("state", "verdict"),
    [
        ('{"100":{"local/pve2":{"fail_count":2}}}', "loses 11 min of data. Its replication fails"),
        ('{"100":{"local/pve2":{"fail_count":0}}}', CLEAR),
        ('{"101":{"local/pve2":{"fail_count":2}}}', CLEAR),
        ("", CLEAR),
        ("[1]", CLEAR),
    ],
)
def test_failing_job_is_reported_before_its_replica_is_old(state, verdict):
    files = make_files(vm=DISK) | {"replication.cfg": section("local: 100-0")}
    assert describe(files, pve1=[f"jobs {state}"], pve2=[FRESH]).startswith(verdict)


def test_old_replica_is_not_blamed_on_a_running_job():
    files = make_files(vm=DISK) | {"replication.cfg": section("local: 100-0")}
    state = json.dumps({"100": {"local/pve2": {"pid": 7, "last_try": NOW}}})
    verdict = describe(files, pve1=[f"jobs {state}"], pve2=[replica("vm-100-disk-1", 3 * 86400)])
    assert verdict.endswith("Check again when the node's running replication has finished")


def make_homed_files(settings, rule, **guest):
    """Return files in which guest 100 has these HA settings, and a node affinity rule."""
    files = make_files(**guest)
    kind = "ct" if "ct" in guest else "vm"
    files["ha/resources.cfg"] = section(f"{kind}: 100", *settings)
    files["ha/rules.cfg"] = section("node-affinity: r", f"resources {kind}:100", *rule)
    return files


@pytest.mark.parametrize(
    ("settings", "rule", "is_named"),
    [
        ([], ["nodes pve1"], True),
        (["state enabled"], ["nodes pve1:10,pve2:9"], True),
        ([], ["nodes pve1:1,pve2", "strict 1"], True),
        ([], ["nodes pve2", "affinity negative"], True),
        ([], ["nodes pve1", "strict 1"], False),
        ([], ["nodes pve1:3,pve2:3"], False),
        ([], ["nodes removed:2,pve1,pve2"], False),
        ([], ["nodes pve1", "disable"], False),
        (["failback 0"], ["nodes pve1"], False),
        *(([f"state {state}"], ["nodes pve1"], False) for state in ("stopped", "disabled")),
        (["state ignored"], ["nodes pve1"], False),
    ],
)
@pytest.mark.parametrize(("node", "label"), [("pve1", "100 web"), ("pve2", "100 web on pve2")])
def test_vm_that_would_fail_back_is_named_once(settings, rule, is_named, node, label):
    files = make_homed_files(settings, rule)
    files[VM_PATH.replace("pve1", node)] = files.pop(VM_PATH)
    report = run_check(files)

    finding = f"  ! {label} {SET_FAILBACK}"
    assert (finding in report["If pve1 fails:"]) is is_named
    assert str(report).count("fails back") == is_named


@pytest.mark.parametrize(
    ("settings", "group", "is_named"),
    [
        ([], ["nodes pve1"], True),
        ([], ["nodes pve1:2,pve2", "restricted 1"], True),
        (["failback 0"], ["nodes pve1"], True),
        ([], ["nodes pve1", "nofailback 1"], False),
        ([], ["nodes pve1,pve2"], False),
    ],
)
def test_group_decides_about_the_failback_of_its_vms(settings, group, is_named):
    files = make_files() | {
        "ha/resources.cfg": section("vm: 100", "group home", *settings),
        "ha/groups.cfg": section("group: home", *group),
    }
    finding = FAILS_BACK.format("groupset home --nofailback 1")
    assert describe(files) == (finding if is_named else CLEAR)


@pytest.mark.parametrize(("own", "partner"), [(1, 0), (0, 1)])
def test_vm_inherits_a_rule_but_no_failback_setting(own, partner):
    files = make_files() | {"nodes/pve1/lxc/101.conf": CT_CONF}
    files["ha/resources.cfg"] = section("vm: 100", f"failback {own}")
    files["ha/resources.cfg"] += section("ct: 101", f"failback {partner}")
    files["ha/rules.cfg"] = section("node-affinity: r", "resources ct:101", "nodes pve1")
    files["ha/rules.cfg"] += section(*TOGETHER, "resources vm:100,ct:101")
    assert describe(files).count("fails back") == own


@pytest.mark.parametrize(
    ("mount", "settings", "warns"),
    [
        ("tank:subvol-7-disk-0", [], True),
        ("tank:subvol-7-disk-0,ro=1", [], True),
        ("tank:subvol-7-disk-0", ["failback 0"], False),
        ("nas:7/vm-7-disk-0.raw", [], False),
        ("nas:100/vm-100-disk-1.raw", [], False),
    ],
)
def test_container_cannot_fail_back_with_a_borrowed_disk(mount, settings, warns):
    files = make_homed_files(settings, ["nodes pve1"], ct=f"mp0: {mount},mp=/data")
    add_guest(files, "pve1", 7, CT_CONF)
    files["replication.cfg"] = section("local: 7-0") + section("local: 100-0")
    verdicts = describe(files, pve2=[replica("subvol-7-disk-0", 600)]).splitlines()

    finding = (
        "cannot fail back: HA stops it when pve1 returns, but cannot migrate it, because it uses "
        "another guest's disk. Run `ha-manager set ct:100 --failback 0`"
    )
    assert verdicts[:-1] == ([finding] if warns else [])
    assert ("100 web" in verdicts[-1]) is not warns


def describe_borrower(resources, rules="", owner_node="pve1", options=""):
    """Describe a cluster in which guest 100 uses a replicated disk of guest 7."""
    disk = "scsi1: tank:vm-7-disk-0"
    files = make_files(vm=disk + options)
    files[f"nodes/{owner_node}/qemu-server/7.conf"] = VM_CONF + disk
    files["replication.cfg"] = section("local: 7-0") + section("local: 100-0")
    files["ha/resources.cfg"] = resources
    files["ha/rules.cfg"] = rules
    files["ha/groups.cfg"] = (
        section("group: only", "nodes pve1", "restricted 1", "nofailback 1")
        + section("group: returns", "nodes pve1")
        + section("group: stays", "nodes pve1", "nofailback 1")
    )
    return describe(files, pve2=[replica("vm-7-disk-0", 600)]).splitlines()


@pytest.mark.parametrize(
    ("owner_settings", "rule", "warns"),
    [
        ([], [], False),
        (["state stopped"], [], False),
        (["state disabled"], [], True),
        (["state ignored"], [], True),
        (["group only"], [], True),
        (["group returns"], [], True),
        (["group stays"], [], False),
        (["failback 0"], ["nodes pve1", "strict 1"], True),
        (["failback 0"], ["nodes pve1"], False),
        ([], ["nodes pve1"], True),
        ([], ["nodes pve1:10,pve2:9"], True),
        ([], ["nodes pve2", "affinity negative"], True),
        ([], ["nodes pve1,pve2", "strict 1"], False),
    ],
)
def test_owner_of_a_borrowed_disk_must_follow_and_stay(owner_settings, rule, warns):
    resources = section("vm: 100") + section("vm: 7", *owner_settings)
    rules = section("node-affinity: r", "resources vm:7", *rule) if rule else ""
    assert (OVERWRITTEN in describe_borrower(resources, rules)) is warns


def test_linked_clone_does_not_borrow_from_its_template():
    files = make_files(vm="scsi1: tank:base-9-disk-0/vm-100-disk-1")
    files["nodes/pve1/qemu-server/9.conf"] = "template: 1\nscsi0: tank:base-9-disk-0"
    files["replication.cfg"] = section("local: 100-0")
    assert describe(files, pve2=[FRESH]).startswith(CLEAR)


def test_disk_that_is_borrowed_by_its_path_is_not_examined():
    files = make_files(ct="mp0: /rpool/data/subvol-7-disk-0,mp=/data,replicate=0")
    files["nodes/pve1/lxc/7.conf"] = CT_CONF
    assert OVERWRITTEN not in describe(files)


def test_owner_of_a_borrowed_disk_inherits_a_failback():
    resources = section("vm: 100") + section("vm: 7") + section("vm: 8")
    rules = section(*TOGETHER, "resources vm:7,vm:8")
    assert OVERWRITTEN not in describe_borrower(resources, rules)

    rules += section("node-affinity: r", "resources vm:8", "nodes pve1")
    assert OVERWRITTEN in describe_borrower(resources, rules)


@pytest.mark.parametrize(
    ("ha_guests", "facts", "warns"),
    [
        ([100], {}, True),
        ([7], {}, True),
        ([], {}, False),
        ([7, 100], {"owner_node": "pve2"}, True),
        ([100], {"options": ",ro=1"}, False),
    ],
)
def test_borrowed_disk_is_written_only_beside_its_owner(ha_guests, facts, warns):
    resources = "".join(section(f"vm: {vmid}") for vmid in ha_guests)
    assert (OVERWRITTEN in describe_borrower(resources, **facts)) is warns


@pytest.mark.parametrize(("rules", "verdict"), RULE_CASES)
def test_guest_is_bound_by_own_and_inherited_rules(rules, verdict):
    files = make_files()
    files["ha/resources.cfg"] += "vm: 101\n\nvm: 102\n\nvm: 103\n\tstate stopped\n"
    files["ha/rules.cfg"] = "".join(section(*rule) for rule in rules)
    assert describe(files) == verdict


@pytest.mark.parametrize(("settings", "status", "verdict"), HA_CASES)
def test_guest_is_judged_by_its_ha_state_and_group(settings, status, verdict):
    files = make_files()
    files["ha/resources.cfg"] = section("vm: 100", *settings)
    files["ha/manager_status"] = manager_status(**status)
    files["ha/groups.cfg"] = (
        section("group: both", "nodes pve1:2,pve2", "restricted 1", "nofailback 1")
        + section("group: prefers", "nodes pve1", "restricted 0", "nofailback 1")
        + section("group: only", "nodes pve1,pve22", "restricted 1")
        + section("group: odd", "nodes pve1,pve2", "weight 3")
    )
    assert describe(files) == verdict


@pytest.mark.parametrize(("omitted", "added", "verdict"), PROBE_CASES)
def test_incomplete_probe_clears_no_guest(omitted, added, verdict):
    files = make_files(vm=f"{DISK}\nscsi2: san:vm-100-disk-1")
    files["replication.cfg"] = section("local: 100-0")
    assert describe(files, pve2=[FRESH, added], without=[omitted]) == verdict


def add_guest(files, node, vmid, text, *, ha=True):
    kind, directory = ("ct", "lxc") if "rootfs" in text else ("vm", "qemu-server")
    files[f"nodes/{node}/{directory}/{vmid}.conf"] = text
    files["ha/resources.cfg"] += section(f"{kind}: {vmid}") if ha else ""


@pytest.mark.parametrize(("used_gib", "fits"), [(4, True), (5, False)])
def test_guests_must_fit_into_memory_together(used_gib, fits):
    files = make_files(vm="memory: 8192")
    add_guest(files, "pve1", 101, CT_CONF)
    add_guest(files, "pve1", 102, f"{VM_CONF}memory: 8192\nsockets: 9")
    resources = [*make_resources(), {"id": "lxc/101", "mem": used_gib * 2**30}]

    shortage = f"! each of 100 web, 101 web {SHORTAGE.format(13312)}"
    verdicts = describe(files, resources=resources).splitlines()
    assert (f"{CLEAR}, 101 web" if fits else shortage) in verdicts


@pytest.mark.parametrize(
    ("disk", "status", "is_reported"),
    [
        ("by-name:200/a.raw", "running", True),
        ("by-name:200/a.raw", "stopped", False),
        ("by-name:iso/a.iso,media=cdrom", "running", False),
        ("smb:200/a.raw", "running", False),
    ],
)
def test_survivors_guest_may_lose_a_share(disk, status, is_reported):
    files = make_files()
    add_guest(files, "pve2", 200, f"ide0: {disk}", ha=False)
    resources = [*make_resources(), {"id": "qemu/200", "status": status}]
    assert ("200 on pve2 may lose" in describe(files, resources=resources)) == is_reported


@pytest.mark.parametrize(
    ("storage", "server"),
    [
        ("truenas", "name: TrueNAS.home.arpa"),
        ("smb", "ipconfig0: ip=10.0.0.5/24"),
        ("smb", "rootfs: thin:a\nnet0: name=eth0,ip=10.0.0.5/24"),
    ],
)
@pytest.mark.parametrize("status", ["running", "stopped"])
def test_server_is_recognised_among_the_running_guests(storage, server, status):
    files = make_files(vm=f"scsi1: {storage}:100/a.raw")
    add_guest(files, "pve1", 101, server, ha=False)
    states = [{"id": f"{kind}/101", "status": status} for kind in ("qemu", "lxc")]

    verdict = describe(files, resources=[*make_resources(), *states]).splitlines()[0]
    assert verdict == (SELF_SERVED.format(storage) if status == "running" else CLEAR)


def test_ceph_on_the_nodes_takes_one_line():
    files = make_files(vm="scsi1: own-ceph:a\nscsi2: listed-ceph:b")
    add_guest(files, "pve1", 101, f"{CT_CONF}mp0: /mnt/pve/own-cephfs/films,mp=/srv")
    add_guest(files, "pve2", 200, "name: db\nscsi0: own-ceph:c")

    subject = "! each of 100 web, 101 web, 200 db on pve2"
    assert describe(files) == f"{subject} {SELF_SERVED.format('Ceph')}"


def test_cluster_without_zfs_takes_one_line():
    files = make_files(vm="scsi1: thin:vm-100-disk-1\nscsi2: thin:vm-100-disk-2")
    add_guest(files, "pve1", 101, f"{CT_CONF}mp0: thin:vm-101-disk-1")
    resources = [entry for entry in make_resources() if entry["id"] != "storage/pve2/tank"]

    assert describe(files, resources=resources) == (
        "! each of 100 web, 101 web stays down: thin is neither shared nor ZFS. "
        "Add ZFS storage for it to both nodes and check again, "
        "or shut it down and move its disks to shared storage"
    )


@pytest.mark.parametrize(
    ("content", "accepted_kinds"),
    [
        ("images,rootdir", ("vm", "ct")),
        ("images", ("vm",)),
        ("rootdir", ("ct",)),
        ("vm-vol,vm-state", ("vm",)),
        ("ct-vol", ("ct",)),
        ("vm-state", ()),
    ],
)
@pytest.mark.parametrize(("kind", "key"), [("vm", "scsi1"), ("ct", "mp0")])
def test_zfs_storage_must_accept_the_guests_disks(content, accepted_kinds, kind, key):
    files = make_files(**{kind: f"{key}: thin:vm-100-disk-1"})
    heading = "zfspool: tank\n"
    files["storage.cfg"] = files["storage.cfg"].replace(heading, f"{heading}\tcontent {content}\n")

    assert ("Add ZFS storage" not in describe(files)) == (kind in accepted_kinds)


def test_disk_stays_down_if_the_other_node_has_no_lvm():
    resources = [entry for entry in make_resources() if entry["id"] != "storage/pve2/thin"]
    verdict = describe(make_files(vm="scsi1: thin:vm-100-disk-1"), resources=resources)
    assert verdict == f"{LOCAL} Move scsi1 {TO_ZFS}"


def test_replication_that_has_stopped_takes_one_line():
    files = make_files(vm=DISK)
    add_guest(files, "pve1", 101, f"{CT_CONF}mp0: tank:subvol-101-disk-0")
    replicas = [replica("vm-100-disk-1", 27 * 3600), replica("subvol-101-disk-0", 30 * 3600)]

    assert describe(files, pve2=replicas) == (
        "! each of 100 web, 101 web loses up to 30 h of data. Add a replication job"
    )


def test_guest_that_is_named_after_its_address_serves_no_other_address():
    files = make_files(vm="name: 10.0.0.20-web\nscsi1: smb:100/a.raw")
    assert describe(files) == "no obstacle found: 100 10.0.0.20-web"


def test_optional_device_that_neither_node_has_is_no_loss():
    missing = ["missing /dev/dri"]
    assert describe(make_files(ct=f"{MOUNT},optional"), pve1=missing, pve2=missing) == CLEAR
    assert "stays down" in describe(make_files(ct=MOUNT), pve1=missing, pve2=missing)


# fmt: off
# Each row has more lines for a guest whose disk on ZFS has no job, and the steps before the job.
REFUSAL_CASES = [
    ("ct", "mp1: /a,mp=/a\nmp2: volume=/b,mp=/b", "Set replicate=0 on mp1, mp2, restart it"),
    ("ct", "mp1: /a,mp=/a,replicate=0", ""),
    ("ct", "mp1: /a,mp=/a\n[pve:pending]\nmp1: /a,mp=/a,replicate=0", "Restart it"),
    ("ct", "protection: 1\nmp1: /a,mp=/a",
     "Turn its protection off, set replicate=0 on mp1, restart it"),
    ("vm", "protection: 1\nscsi2: /dev/sdb", "Set replicate=0 on scsi2"),
    ("vm", "unused0: thin:vm-100-disk-2", "Attach and move unused0 to ZFS or delete that data"),
    ("vm", "protection: 1\nunused0: local:100/a.qcow2",
     "Turn its protection off, attach and move unused0 to ZFS or delete that data"),
    ("vm", "unused0: thin:vm-7-disk-2\nunused1: nas:100/a.raw\nunused2: tank:vm-100-disk-5", ""),
    ("vm", "tpmstate0: thin:vm-100-disk-2",
     "Shut it down, move tpmstate0 to ZFS and delete the source"),
    ("vm", "ide0: thin:vm-100-cloudinit,media=cdrom\nide1: local:iso/a.iso", ""),
    ("ct", "mp1: thin:vm-7-disk-1",
     "Shut it down, move mp1 to ZFS but keep the source for its owner"),
    ("vm", "lock: snapshot", "Unlock it unless its snapshot task is still running"),
    ("vm", "unused0: private:100/a.raw", ""),
    ("vm", "unused0: gone:vm-100-disk-2", "Attach and move unused0 to ZFS or delete that data"),
    ("vm", "[old]\nvmstate: thin:vm-100-state-old\n[new]\nscsi1: tank:vm-100-disk-1",
     "Permanently delete its snapshots (old)"),
]
# fmt: on


@pytest.mark.parametrize(("kind", "lines", "steps"), REFUSAL_CASES)
def test_remedy_starts_with_what_proxmox_ve_would_refuse(kind, lines, steps):
    key = "mp0" if kind == "ct" else "scsi1"
    files = make_files(**{kind: f"{key}: tank:vm-100-disk-1\n{lines}"})

    remedy = f"{steps}, and add a replication job" if steps else "Add a replication job"
    assert describe(files) == f"{LOCAL} {remedy}"


JOINT = "Its {} is not on ZFS, and is unsafe to move while also used by guest 7"


@pytest.mark.parametrize("section", ["", "[pve:pending]", "[snapshot]"])
@pytest.mark.parametrize(("key", "owner"), [("mp1", 100), ("mp1", 7), ("unused0", 100)])
def test_volume_that_another_guest_uses_gets_no_remedy(key, owner, section):
    volume = f"thin:vm-{owner}-disk-2"
    files = make_files(ct=f"mp0: tank:subvol-100-disk-1\n{key}: {volume}")
    files["nodes/pve2/lxc/7.conf"] = f"{section}\nmp5: volume={volume},mp=/data"

    assert describe(files) == f"{LOCAL} {JOINT.format(key)}"


def test_joint_volume_is_not_moved_to_shared_storage():
    mount = "mp1: thin:vm-100-disk-2"
    files = make_files(ct=mount) | {"nodes/pve2/lxc/7.conf": mount}
    resources = [entry for entry in make_resources() if entry["id"] != "storage/pve2/tank"]

    assert describe(files, resources=resources).endswith(f"nor ZFS. {JOINT.format('mp1')}")


@pytest.mark.parametrize(
    "line", ["mp1: tank:subvol-100-disk-2", "mp1: /a,replicate=0", "mp1: nas:100/a.raw"]
)
def test_joint_volume_that_need_not_move_is_no_obstacle(line):
    files = make_files(ct=f"mp0: thin:vm-100-disk-1\n{line}") | {"nodes/pve2/lxc/7.conf": line}
    assert describe(files) == f"{LOCAL} Shut it down, move mp0 {TO_ZFS}"


def test_pending_disks_of_the_same_size_are_not_joint():
    pending = "[pve:pending]\nmp1: thin:32"
    files = make_files(ct=f"mp0: thin:vm-100-disk-1\n{pending}")
    assert describe(files | {"nodes/pve2/lxc/7.conf": pending}) == describe(files)


def test_local_disks_share_one_remedy():
    disks = "scsi1: thin:vm-100-disk-1\nscsi2: vg:vm-100-disk-2,replicate=0"
    files = make_files(vm=f"{disks}\n[old]\n{disks}")

    assert describe(files) == (
        f"{LOCAL} Permanently delete its snapshots (old), move scsi1, scsi2 to ZFS and delete the "
        "source, include scsi2 in replication, and add a replication job"
    )


@pytest.mark.parametrize(
    ("line", "steps"),
    [
        (
            "scsi2: thin:vm-100-disk-2,replicate=0",
            "Move scsi2 to ZFS and delete the source, include scsi2 in replication",
        ),
        (
            "unused0: thin:vm-100-disk-2",
            "Either attach unused0 with replicate=0 and check again, or delete that data",
        ),
    ],
)
def test_job_gets_no_disk_that_is_outside_zfs(line, steps):
    files = make_files(vm=f"{DISK}\n{line}") | {"replication.cfg": "local: 100-0\n\ttarget pve2"}
    assert describe(files, pve1=[HAS_RUN]) == f"{LOCAL} {steps}, and run its replication job"


@pytest.mark.parametrize(
    ("guest", "source", "target", "verdict"),
    [
        ({"ct": "arch: arm64"}, "aarch64", "aarch64", CLEAR),
        ({"vm": "cpu: host"}, "aarch64", "aarch64", CLEAR),
        ({"ct": ""}, "x86_64", "aarch64", "may stay down: pve2 has another CPU architecture"),
        ({"vm": ""}, "x86_64", "aarch64", "may stay down: pve2 has another CPU architecture"),
        ({"ct": "arch: arm64"}, "x86_64", "x86_64", "not checked: pve2 needs an emulator"),
    ],
)
def test_guest_needs_a_node_of_its_architecture(guest, source, target, verdict):
    facts = {"pve1": [f"machine {source}"], "pve2": [f"machine {target}"]}
    assert describe(make_files(**guest), **facts).startswith(verdict)


def test_report_covers_both_nodes_and_guests_without_ha():
    files = make_files()
    files["ha/resources.cfg"] += "ct: 103\n\nvm: 999\n"
    files["nodes/pve1/lxc/101.conf"] = "hostname: test"
    files["nodes/pve1/lxc/102.conf"] = "hostname: stopped"
    files["nodes/pve2/lxc/103.conf"] = "hostname: nextcloud\nrootfs: tank:subvol-103-disk-0"
    resources = [*make_resources(), {"id": "lxc/102", "status": "stopped"}]

    report = run_check(files, resources=resources)

    assert format_report(report).splitlines() == [
        "If pve1 fails:",
        "  no obstacle found: 100 web",
        "  not under HA, so they stay down: 101 test",
        "If pve2 fails:",
        "  ! 103 nextcloud stays down: a disk is not on pve1. Add a replication job",
        "In HA, but on neither node:",
        "  ! vm:999 not checked: its configuration is missing or empty",
        "This check cannot see everything. Only a test shows that a guest starts.",
    ]
    assert list(keep_findings(report)) == ["If pve2 fails:", "In HA, but on neither node:"]


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("storage.cfg", "dir: a\n\n\tpath /\x1b[2J"),
        ("ha/rules.cfg", "<<<<<<< HEAD"),
        ("ha/manager_status", '{"node_status":'),
        ("ha/manager_status", "[" * 5_000),
    ],
    ids=["stray setting", "rubbish", "truncated", "nested"],
)
def test_damaged_file_is_named_in_an_error(path, text):
    with pytest.raises(UserError, match=f"/etc/pve/{path}") as caught:
        run_check(make_files() | {path: text})
    assert caught.value.with_hint.isprintable()


@pytest.mark.parametrize("key", ["maxcpu", "maxmem", "mem"])
@pytest.mark.parametrize("value", [None, "many", [], float("nan"), float("inf")])
def test_nonsense_about_a_node_clears_no_vm(key, value):
    resources = [{**resource, key: value} for resource in make_resources()]
    verdict = "not checked: pve2 does not report its memory"
    if key == "maxcpu":
        verdict = UNEXPECTED if value else NO_CPUS
    assert describe(make_files(), resources=resources) == verdict


def test_rules_cost_the_same_for_each_guest(monkeypatch):
    get_list = Section.get_list
    entries = []
    monkeypatch.setattr(
        Section, "get_list", lambda *args: entries.extend(get_list(*args)) or get_list(*args)
    )
    report = run_check(make_crowd(90))
    assert len(entries) < 10 * 90
    assert len(report["If pve1 fails:"]) < 3 * 90
    # Each of the last 30 inherits a rule through the chain.
    subjects = [line.partition("stays")[0] for line in report["If pve1 fails:"] if "it off" in line]
    assert "".join(subjects).count(" web") == 30


# fmt: off
NOISE = [
    "\x1b[2J", "\x00", "\x07", "\x7f", "\x9b", "\r", "\r\n", "\n", "\t", "\u202e", "\u2028",
    "\udcff", "\udc9b", "日本語" * 15, "\U0001f600" * 45, "é", "²", "٣", "`", "` a b c " * 3,
    f"`{'a b ' * 30}`", "x" * 200, "9" * 400, "9" * 5_000, "-1", " ", ":", ",", "=", "/", "[", "#",
]
ODD_VALUES = [None, True, -1, 10**400, 1e308, float("nan"), "", "0", "\x1b[2J", [], [[]], {"a": {}}]
# fmt: on


def assert_fits_terminal(text):
    for line in text.split("\n"):
        assert line.isprintable(), ascii(line)
        width = sum(1 + (unicodedata.east_asian_width(char) in "WF") for char in line)
        # Only a single word or command may overflow.
        assert width <= 80 or len(wrap(line, 1)) == 1, line


def damage_text(rng, text):
    start = rng.randrange(len(text) + 1)
    return text[:start] + rng.choice(NOISE) + text[start + rng.choice((0, 0, 1, 9)) :]


def damage_json(rng, value):
    """Replace a random part of a JSON value."""
    if not value or not isinstance(value, dict | list) or rng.random() < 0.1:
        return rng.choice(ODD_VALUES)
    key = rng.choice(list(value) if isinstance(value, dict) else range(len(value)))
    copy = value.copy()
    copy[key] = damage_json(rng, value[key])
    return copy


def make_damaged_facts(rng):
    kind, cases = rng.choice((("vm", VM_CASES), ("ct", CT_CASES)))
    lines, fact, _ = rng.choice(cases)
    files = make_files(**{kind: lines}) | MAPPINGS
    files["ha/rules.cfg"] = "".join(section(*rule) for rule in rng.choice(RULE_CASES)[0])
    files["replication.cfg"] = section("local: 100-0", "target pve2")
    resources = make_resources()
    if rng.random() < 0.3:
        resources = damage_json(rng, resources)
    if rng.random() < 0.3:
        status = damage_json(rng, json.loads(files["ha/manager_status"]))
        files["ha/manager_status"] = json.dumps(status)
    guest_path = next(iter(files))
    for path in rng.choices([guest_path] * 6 + list(files), k=rng.randrange(4)):
        files[path] = damage_text(rng, files[path])
    probe = [fact, damage_text(rng, FRESH)]
    return files, {"resources": resources, "pve2": probe}


@pytest.mark.parametrize("count", [200, pytest.param(2_000, marks=pytest.mark.slow)])
def test_damaged_facts_give_a_safe_report_or_an_error(count):
    errors = []
    for seed in range(count):
        rng = random.Random(seed)
        files, facts = make_damaged_facts(rng)
        guest_path = next(iter(files))
        unknown = rng.choice(["novel: 1", "lxc.novel: 1", "sata5: novel:a", "sata5: linstor:a", ""])
        files[guest_path] = f"{unknown}\n{files[guest_path]}"
        try:
            report = run_check(files, **facts)
        except UserError as error:
            errors.append(error.with_hint)
            continue
        assert_fits_terminal(format_report(report))
        assert not unknown or "no obstacle found" not in str(report), seed
    assert all(map(str.isprintable, errors))
    assert 0 < len(errors) < count / 2


@pytest.mark.parametrize("noise", NOISE, ids=range(len(NOISE)))
def test_names_and_paths_cannot_disturb_the_terminal(noise):
    word = noise.replace("\n", "")
    files = make_files(vm=f"#{word}\nname: a{word}a\nserial0: /{word}/\nscsi1: /{word}/")
    files["nodes/pve1/lxc/101.conf"] = f"hostname: {word}\r\n"
    assert_fits_terminal(format_report(run_check(files, pve2=[f"missing /{word}/"])))


def test_crlf_changes_no_verdict():
    files = {path: text.replace("\n", "\r\n") for path, text in make_files().items()}
    assert files[VM_PATH] != VM_CONF
    assert describe(files) == CLEAR


@pytest.mark.parametrize(("node", "state"), [("pve2", "started"), ("pve1", "stopped")])
def test_borrower_without_ha_is_warned(node, state):
    files = make_files(vm=DISK) | {
        f"nodes/{node}/qemu-server/101.conf": DISK,
        "ha/resources.cfg": section("vm: 100", f"state {state}"),
    }
    report = run_check(files, pve1=[FRESH], pve2=[FRESH])
    assert "101 may lose new data" in "".join(report[f"If {node} fails:"])


def test_borrowed_pool_is_listed_only_where_it_exists():
    files = make_files() | {"nodes/pve1/qemu-server/101.conf": "scsi0: fast:vm-100-disk-0"}
    report = run_check(files, pve2=["zfs fast/vm-100-disk-0@__replicate_100-0_5__"])
    assert not keep_findings(report)


def test_ignored_guest_still_shows_its_local_disk():
    ignored = {"ha/resources.cfg": section("vm: 100", "state ignored")}
    lines = run_check(make_files(vm="scsi1: thin:vm-100-disk-1") | ignored)["If pve1 fails:"]
    assert "HA ignores it" in lines[0]
    assert LOCAL in "".join(lines[1:])


def test_ignored_replica_is_saved_before_it_is_started():
    files = make_files(vm=DISK) | {
        "ha/resources.cfg": section("vm: 100", "state ignored"),
        "replication.cfg": section("local: 100-0", "target pve2", "disable"),
    }
    (line,) = run_check(files, pve2=[FRESH])["If pve1 fails:"]
    assert line.index("'Save data from a replicated disk'") < line.index("--state started")


def test_ignored_guest_lacks_no_disk_in_an_unlisted_pool():
    files = make_files(vm="scsi1: fast:vm-100-disk-1") | {
        "storage.cfg": section("zfspool: tank", "pool rpool/data") + section("zfspool: fast"),
        "nodes/pve1/qemu-server/101.conf": "scsi0: tank:vm-101-disk-0",
        "ha/resources.cfg": section("vm: 100", "state ignored") + section("vm: 101"),
    }
    resources = [entry | {"status": "available"} for entry in make_resources()]
    lines = run_check(files, resources=resources)["If pve1 fails:"]
    assert sum("100 web" in line for line in lines) == 1
