"""Tests for the word that the guest check gives each HA guest, with recorded facts."""

import json
import re

import pytest

from tests.support.samples.guests import (
    NOW,
    VM_CONF,
    VM_PATH,
    find_states,
    make_files,
    make_resources,
    manager_status,
    replica,
    section,
)

HOUR_S = 3600
LOCAL_DISK = "scsi1: thin:vm-100-disk-1"
ZFS_DISK = "scsi1: tank:vm-100-disk-1"
SHARED_DISK = "scsi1: nas:100/a.raw"
ISO = "ide2: local:iso/a.iso,media=cdrom"
ISO_PATH = "/var/lib/vz/template/iso/a.iso"
RUNNING = {"pid": 4711, "last_try": NOW - 3 * HOUR_S}
HANGING = {"pid": 4711, "last_try": NOW - 7 * 86400}
FAILING = {"fail_count": 48}
PINNED = ("node-affinity: r", "strict 1", "nodes pve1")


def judge(files, **facts):
    return find_states(files, **facts)["vm:100"]


def judge_replica(datasets, job=(), state=None, other_state=None, disk=ZFS_DISK):
    """Return the word for these settings of the guest's job, and these states of two jobs."""
    files = make_files(vm=disk)
    if job is not None:
        files["replication.cfg"] = section("local: 100-0", "target pve2", *job)
    states = {"100": state, "101": other_state}
    jobs = {vmid: {"local/pve2": entry} for vmid, entry in states.items() if entry}
    return judge(files, pve1=[f"jobs {json.dumps(jobs)}"], pve2=datasets)


def aged(hours):
    return [replica("vm-100-disk-1", hours * HOUR_S + 60)]


@pytest.mark.parametrize(
    ("lines", "fact", "state"),
    [
        ("", "", "ok"),
        (LOCAL_DISK, "", "disk"),
        ("scsi1: fast:vm-100-disk-1", "", "disk"),
        ("scsi1: san:vm-100-disk-2", "", "disk"),
        ("scsi1: smb:100/a.raw", "missing /mnt/pve/smb/images/100/a.raw", "disk"),
        ("scsi1: /dev/sdb", "missing /dev/sdb", "disk"),
        (f"{ISO}\n{LOCAL_DISK}", f"missing {ISO_PATH}", "disk"),
        (ISO, f"missing {ISO_PATH}", "iso"),
        ("ide2: ssd:iso/a.iso,media=cdrom", "", "iso"),
        ("ide2: /dev/sr0,media=cdrom", "missing /dev/sr0", "other"),
        ("hookscript: ssd:snippets/a.sh", "", "other"),
        ("", "missing /sys/class/net/vmbr0", "other"),
        ("scsi1: asleep:100/a.raw", "", "unknown"),
        (ISO, f"unreadable {ISO_PATH}", "unknown"),
        ("cores: many", "", "unknown"),
        (f"cores: many\n{LOCAL_DISK}", "", "disk"),
        ("memory: 16384", "", "note"),
        ("args: -x", "", "note"),
        ("scsi1: own-ceph:a", "", "note"),
        ("lock: backup", "", "ok"),
        ("lock: snapshot", "", "note"),
        ("lock: migrate\nscsi1: local:100/a.raw", "", "unknown"),
        (f"lock: backup\n{LOCAL_DISK}", "", "disk"),
        (f"lock: snapshot\n{LOCAL_DISK}", "", "disk"),
        (f"template: 1\n{LOCAL_DISK}", "", "exempt"),
    ],
)
def test_guest_gets_the_first_word_that_applies(lines, fact, state):
    assert judge(make_files(vm=lines), pve2=[fact]) == state


@pytest.mark.parametrize("omitted", ["zfs .", "lvm .", "/dev/kvm", "active pve-ha-lrm"])
def test_part_that_does_not_answer_is_unknown(omitted):
    files = make_files(vm=f"{ZFS_DISK}\nscsi2: san:vm-100-disk-1")
    files["replication.cfg"] = section("local: 100-0")
    assert judge(files, pve2=aged(0), without=[omitted]) == "unknown"


@pytest.mark.parametrize(
    ("lines", "state"),
    [("sockets: 9", "unknown"), (LOCAL_DISK, "disk"), ("cpu: x86-64-v2-AES", "other")],
)
def test_missing_pvestatd_data_hides_no_certain_obstacle(lines, state):
    resources = [entry for entry in make_resources() if not entry["id"].startswith("node/")]
    without = ["flag aes"] if state == "other" else []
    assert judge(make_files(vm=lines), resources=resources, without=without) == state


@pytest.mark.parametrize(
    ("status", "state"),
    [
        ({"state": "error"}, "ha"),
        ({"state": "freeze"}, "ha"),
        ({"pve2": "maintenance"}, "ha"),
        ({"disarm": {"mode": "ignore"}}, "ha"),
        ({"state": "migrate"}, "unknown"),
        ({"state": "recovery"}, "unknown"),
        ({"pve2": "fence"}, "unknown"),
    ],
)
def test_state_of_ha_decides_the_word(status, state):
    assert judge(make_files() | {"ha/manager_status": manager_status(**status)}) == state


def test_stopped_ha_service_is_an_obstacle():
    assert judge(make_files(), pve2=["inactive pve-ha-lrm"]) == "ha"


@pytest.mark.parametrize(
    ("settings", "rules"),
    [
        (["state stopped"], []),
        (["state disabled"], []),
        (["state ignored"], []),
        (["group only"], []),
        ([], [(*PINNED, "resources vm:100")]),
        ([], [("resource-affinity: a", "affinity negative", "resources vm:100,vm:101")]),
        (
            [],
            [
                (*PINNED, "resources vm:101"),
                ("resource-affinity: t", "affinity positive", "resources vm:100,vm:101"),
            ],
        ),
    ],
)
def test_stopped_or_pinned_guest_is_always_exempt(settings, rules):
    files = make_files(vm=LOCAL_DISK) | {
        "ha/resources.cfg": section("vm: 100", *settings) + section("vm: 101"),
        "ha/groups.cfg": section("group: only", "nodes pve1", "restricted 1"),
        "ha/rules.cfg": "".join(section(*rule) for rule in rules),
        "ha/manager_status": manager_status(pve2="maintenance"),
    }
    assert judge(files) == "exempt"


@pytest.mark.parametrize(
    ("lines", "job", "state"),
    [
        (ZFS_DISK, ["local: 100-0", "disable"], "ha"),
        (ZFS_DISK, ["local: 100-0"], "ha"),
        (ZFS_DISK, ["local: 1000-0"], "exempt"),
        (f"{ZFS_DISK}\ntemplate: 1", ["local: 100-0"], "exempt"),
    ],
)
def test_ignored_guest_is_an_obstacle_if_it_has_a_job(lines, job, state):
    files = make_files(vm=lines) | {
        "ha/resources.cfg": section("vm: 100", "state ignored"),
        "replication.cfg": section(*job),
    }
    assert judge(files, pve2=aged(720)) == state
    # The owner has renamed the other node's disk to save it.
    assert judge(files, pve1=[f"jobs {json.dumps({'100': {'local/pve2': FAILING}})}"]) == state


def test_only_ha_resources_get_a_word():
    files = make_files() | {"nodes/pve1/qemu-server/101.conf": VM_CONF + LOCAL_DISK}
    assert find_states(files) == {"vm:100": "ok"}


@pytest.mark.parametrize(("listed", "state"), [([], "note"), ([{"id": "qemu/100"}], "unknown")])
def test_resource_without_its_file_gives_no_alert(listed, state):
    files = make_files()
    del files[VM_PATH]
    assert judge(files, resources=[*make_resources(), *listed]) == state


# fmt: off
WEEKLY_SCHEDULES = ["sun 01:00", "SAT", "mon..fri */15", "tue,thursday 8..17:0/15 UTC", "weekly"]
RARE_SCHEDULES = [
    "monthly", "semi-annually", "*-1/2 03:00", "*-*-1,15", "2020-01-01", "sat *-1..7 15:00",
]
# Each row has the job's schedule and failures, the replica's age in hours, and the word.
AGE_CASES = [
    ("*/15", 0, 0, "ok"),
    ("*/15", 1, 20, "note"),
    ("*/15", 48, 20, "note"),
    ("*/15", 96, 48, "old"),
    *((schedule, 0, 26, "old") for schedule in ("*/15", "hourly", "*/2:00", "*:0/30 UTC")),
    *((schedule, 0, 47, "note") for schedule in ("2:30", "daily", "02:00 UTC")),
    *((schedule, 0, 48, "old") for schedule in ("2:30", "daily", "02:00 UTC")),
    ("2:30", 1, 36, "note"),
    ("2:30", 48, 47, "old"),
    *((schedule, 0, 700, "note") for schedule in RARE_SCHEDULES),
    *((schedule, 0, 215, "note") for schedule in WEEKLY_SCHEDULES),
    *((schedule, 0, 216, "old") for schedule in WEEKLY_SCHEDULES),
    ("sun 01:00", 2, 180, "note"),
    ("sun 01:00", 96, 216, "old"),
]
# fmt: on


@pytest.mark.parametrize(("schedule", "failures", "hours", "state"), AGE_CASES)
def test_replica_is_old_only_if_its_job_is_overdue(schedule, failures, hours, state):
    assert judge_replica(aged(hours), [f"schedule {schedule}"], {"fail_count": failures}) == state


def test_job_without_a_schedule_is_frequent():
    assert judge_replica(aged(26)) == "old"


@pytest.mark.parametrize("job", [None, ["disable"], ["remove_job full"]])
def test_guest_without_an_enabled_job_is_an_obstacle(job):
    assert judge_replica(aged(0), job, other_state=RUNNING) == "old"
    assert judge_replica([], job, other_state=RUNNING) == "disk"


def test_disk_that_its_job_skips_is_an_obstacle():
    disk = f"{ZFS_DISK},replicate=0"
    assert judge_replica(aged(0), state=RUNNING, disk=disk) == "old"
    assert judge_replica([], state=RUNNING, disk=disk) == "disk"


@pytest.mark.parametrize(
    ("datasets", "obstacle"),
    [([], "disk"), (["zfs rpool/data/vm-100-disk-1"], "old"), (aged(60), "old")],
)
def test_transfer_that_runs_or_waits_is_unknown(datasets, obstacle):
    failed = {"fail_count": 1}
    assert judge_replica(datasets, state=failed) == obstacle
    assert judge_replica(datasets, state=failed | RUNNING) == "unknown"
    assert judge_replica(datasets, state=failed, other_state=RUNNING) == "unknown"
    assert judge_replica(datasets, state=RUNNING | {"fail_count": 48}) == obstacle
    assert judge_replica(datasets, state=RUNNING | {"last_try": NOW - 8 * 86400}) == obstacle


def test_job_before_its_first_run_is_unknown():
    assert judge_replica([]) == "unknown"


def test_borrowed_disk_is_judged_by_its_owners_job():
    files = make_files(vm="scsi1: tank:vm-7-disk-0") | {"replication.cfg": section("local: 7-0")}
    assert judge(files, pve2=[replica("vm-7-disk-0", 600)]) == "note"


@pytest.mark.parametrize(("hours", "state"), [(47, "unknown"), (49, "old")])
def test_only_a_first_transfer_may_take_a_week(hours, state):
    running = RUNNING | {"last_try": NOW - hours * HOUR_S}
    assert judge_replica(aged(60), state=running) == state
    assert judge_replica(aged(60), other_state=running) == state
    assert judge_replica([], state=running) == "unknown"


def deactivate(pattern, **pve2):
    """Return the resources with the matching storages inactive, and more facts about pve2."""
    resources = {entry["id"]: entry for entry in make_resources()}
    resources["node/pve2"] |= {"status": "online", "uptime": 86400} | pve2
    for name, entry in resources.items():
        if re.fullmatch(f"storage/{pattern}", name):
            entry["status"] = "unknown"
    return list(resources.values())


@pytest.mark.parametrize(
    ("lines", "storage", "state"),
    [
        (ZFS_DISK, "tank", "disk"),
        (SHARED_DISK, "nas", "disk"),
        ("scsi1: san:vm-100-disk-1", "san", "disk"),
        ("", "ceph", "disk"),
        ("ide2: nas:iso/a.iso,media=cdrom", "nas", "iso"),
        ("ide2: tank:vm-100-cloudinit,media=cdrom", "tank", "other"),
        ("hookscript: nas:snippets/a.sh", "nas", "other"),
    ],
)
def test_storage_that_only_the_target_lacks_is_an_obstacle(lines, storage, state):
    files = make_files(vm=lines)
    assert judge(files, resources=deactivate(f"pve2/{storage}")) == state
    assert judge(files, resources=deactivate(f"pve[12]/{storage}")) == "unknown"
    assert judge(files, resources=deactivate("pve2/.*")) == "unknown"


def test_storage_that_no_guest_needs_is_no_obstacle():
    files = make_files(vm="unused0: nas:100/a.raw")
    assert judge(files, resources=deactivate("pve2/nas")) == "ok"


@pytest.mark.parametrize(("uptime_s", "state"), [(899, "unknown"), (900, "disk")])
def test_node_gets_time_to_mount_after_its_boot(uptime_s, state):
    resources = deactivate("pve2/nas", uptime=uptime_s)
    assert judge(make_files(vm=SHARED_DISK), resources=resources) == state


@pytest.mark.parametrize(("lock", "state"), [("migrate", "unknown"), ("backup", "disk")])
def test_migration_may_be_leaving_the_inactive_storage(lock, state):
    files = make_files(vm=f"{SHARED_DISK}\nlock: {lock}")
    assert judge(files, resources=deactivate("pve2/nas")) == state


@pytest.mark.parametrize(("status", "state"), [("online", "disk"), ("unknown", "unknown")])
def test_node_without_local_can_lose_all_its_storages(status, state):
    resources = deactivate("pve2/.*", status=status)
    resources = [entry for entry in resources if not entry["id"].endswith("/local")]
    assert judge(make_files(), resources=resources) == state


@pytest.mark.parametrize("answer", ["unreadable", None])
@pytest.mark.parametrize(("path", "state"), [("nas/films", "disk"), ("nas2", "unknown")])
def test_bind_mount_is_lost_with_its_share(answer, path, state):
    path = f"/mnt/pve/{path}"
    files = make_files(ct=f"mp0: {path},mp=/films,shared=1")
    facts = {"pve2": [f"{answer} {path}"]} if answer else {"without": [path]}
    assert find_states(files, resources=deactivate("pve2/nas"), **facts) == {"ct:100": state}
    assert find_states(files, resources=deactivate(".*/nas"), **facts) == {"ct:100": "unknown"}


def judge_silent_pool(state, lines=ZFS_DISK, inactive="pve2/.*", **pve2):
    """Return the word if `zfs list` hangs on pve2, and the guest's job has this state."""
    files = make_files(vm=lines) | {"replication.cfg": section("local: 100-0", "target pve2")}
    jobs = f"jobs {json.dumps({'100': {'local/pve2': state}})}"
    return judge(files, pve1=[jobs], without=["zfs ."], resources=deactivate(inactive, **pve2))


@pytest.mark.parametrize("inactive", ["pve2/.*", ""], ids=["pvestatd hangs", "only zfs hangs"])
@pytest.mark.parametrize(
    ("job", "state"),
    [
        (FAILING, "disk"),
        (HANGING, "disk"),
        ({"fail_count": 0}, "unknown"),
        ({"fail_count": 47}, "unknown"),
        (HANGING | {"last_try": NOW - 6 * 86400}, "unknown"),
        (HANGING | {"last_try": NOW - 2 * 86400, "last_sync": NOW - 3 * 86400}, "disk"),
        (HANGING | {"last_try": NOW - 86400, "last_sync": NOW - 3 * 86400}, "unknown"),
        (HANGING | {"last_sync": NOW - 60}, "unknown"),
    ],
)
def test_silent_pool_is_an_obstacle_if_its_job_is_stuck(inactive, job, state):
    assert judge_silent_pool(job, inactive=inactive) == state


@pytest.mark.parametrize("lines", ["", "ide2: tank:vm-100-cloudinit,media=cdrom"])
def test_old_failures_do_not_count_without_a_zfs_disk(lines):
    assert judge_silent_pool(FAILING, lines) == "unknown"


def test_stuck_job_does_not_count_during_a_boot():
    assert judge_silent_pool(FAILING, uptime=60) == "unknown"
