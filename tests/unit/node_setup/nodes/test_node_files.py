"""Tests for the systemd drop-ins and the script that thirdvote installs on Proxmox VE nodes."""

import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from scripts.check_shell import extract_shell_code
from tests.support.doc_commands import read_marked_blocks
from tests.support.fakes.enrolment import FakeEnrolment
from tests.support.fakes.node_hosts import (
    SetupJob,
    create_fake_cluster,
    create_fake_proxmox_cluster,
)
from tests.support.samples.corosync_confs import PROXMOX
from tests.support.setup_jobs import ARBITRATOR_HOST
from thirdvote.arbitrator.clusters.reported_timeouts import (
    FILES_CHECKSUM,
    has_outdated_files,
    parse_timeouts,
)
from thirdvote.core.portable.outlook import NO_RISKS
from thirdvote.core.portable.quorum_device import BOOT_GUARD_VERSION
from thirdvote.errors import UserError
from thirdvote.node_setup.enrol import authenticated_requests
from thirdvote.node_setup.failover import timeout_report
from thirdvote.node_setup.nodes import certificates, node_files
from thirdvote.node_setup.nodes.node_files import (
    BOOT_GUARDS,
    CLUSTER_COMMAND,
    PROXMOX_FILES,
    REPORT_FILES,
    REPORT_SCRIPT,
    SHUTDOWN_NOTICE,
    SHUTDOWN_ORDER,
    TAKE_OVER,
    UPGRADE_HOOK,
)
from thirdvote.node_setup.nodes.running_cluster import connect_from_node, inspect_node
from thirdvote.node_setup.tasks import join, manual_steps, remove, tune
from thirdvote.node_setup.tasks.join_common import JoinOptions

UNIT_FILE = Path(__file__).parents[4] / "packaging" / "systemd" / "thirdvote-node.service"

BOOT_GUARD = BOOT_GUARDS[0]

# The content and mode of each file on a node that is up to date.
UP_TO_DATE = {
    CLUSTER_COMMAND: (CLUSTER_COMMAND.content, 0o755),
    SHUTDOWN_ORDER: (SHUTDOWN_ORDER.content, 0o644),
    **{guard: (guard.content, 0o644) for guard in BOOT_GUARDS},
    TAKE_OVER: (TAKE_OVER.content, 0o755),
    **{file: (file.content, 0o644 if file.is_drop_in else 0o755) for file in UPGRADE_HOOK},
    **{file: (file.content, 0o644) for file in SHUTDOWN_NOTICE},
    **{file: (file.content, 0o755 if file == REPORT_SCRIPT else 0o644) for file in REPORT_FILES},
}


TUNE_ARGUMENTS = (None,)  # No explicit timeout.
REMOVE_ARGUMENTS = (False, 5443)  # Keep the certificates, and use this enrolment port.


def collect_report(running_cluster):
    return timeout_report.collect_timeouts(running_cluster).to_json()


@pytest.fixture
def reports(monkeypatch):
    """Return a list that collects the times that `join` and `tune` report."""
    collected = []

    def collect(times):
        collected.append(times.to_json())
        return NO_RISKS

    monkeypatch.setattr(authenticated_requests, "read_credentials", lambda hosts: None)
    monkeypatch.setattr(authenticated_requests, "send_departure", lambda *_: None)
    monkeypatch.setattr(
        authenticated_requests,
        "send_timeout_report",
        lambda host, port, key, times: ([], collect(times)),
    )
    monkeypatch.setattr(
        FakeEnrolment,
        "send_timeout_report",
        lambda self, name, times, nodes: collect(times),
    )
    return collected


@pytest.fixture
def cluster(tmp_path, reports):
    return create_fake_proxmox_cluster(tmp_path, PROXMOX)


def run_task(running_cluster, task, *arguments):
    """Return the plan and the output of a task."""
    output = []
    job = SetupJob(task, running_cluster, output.append, *arguments)
    job.prepare()
    job.run()
    return job.plan, output


def run_join(cluster):
    return run_task(
        cluster.running_cluster, join.plan, FakeEnrolment(), JoinOptions(ARBITRATOR_HOST)
    )


def run_tune(cluster):
    return run_task(cluster.running_cluster, tune.plan, *TUNE_ARGUMENTS)


def without_ssh(cluster):
    """Return the cluster as its first node sees it when SSH does not reach the second."""
    return connect_from_node(cluster.hosts[0], inspect_node(cluster.hosts[0]), lambda node: None)


def read_installed(host):
    """Return the content and mode of each file that exists on `host`."""
    paths = {file: host.path(file.path) for file in PROXMOX_FILES}
    return {
        file: (path.read_bytes(), path.stat().st_mode & 0o777)
        for file, path in paths.items()
        if path.exists()
    }


def test_shutdown_order_matches_unit_file_and_manual():
    text = SHUTDOWN_ORDER.content.decode()
    assert text.splitlines()[-1] in UNIT_FILE.read_text(encoding="utf-8").splitlines()
    assert text.endswith(read_marked_blocks()["stop-after-guests"])


def test_pasted_shutdown_order_equals_the_file(tmp_path):
    command = node_files.shutdown_order_command().replace("/etc/", f"{tmp_path}/etc/")
    subprocess.run(["sh", "-c", f"systemctl() {{ :; }}; {command}"], check=True)
    assert Path(f"{tmp_path}{SHUTDOWN_ORDER.path}").read_bytes() == SHUTDOWN_ORDER.content


@pytest.mark.parametrize(
    ("conf", "waits"),
    [
        pytest.param(PROXMOX, False, id="no device"),
        pytest.param(PROXMOX.replace("quorum {", "quorum {\n# device {"), False, id="comment"),
        pytest.param(PROXMOX.replace("quorum {", "quorum {\n  device {\n}"), True, id="device"),
        pytest.param(PROXMOX.replace("quorum {", "quorum {\n\tdevice{\n}"), True, id="no space"),
        pytest.param("", True, id="empty"),
        pytest.param(None, True, id="missing"),
    ],
)
def test_guard_waits_unless_there_is_surely_no_device(tmp_path, conf, waits):
    if conf is not None:
        (tmp_path / "corosync").mkdir()
        (tmp_path / "corosync/corosync.conf").write_text(conf)
    guard = extract_shell_code(BOOT_GUARD.content.decode()).replace("/etc/", f"{tmp_path}/")

    result = subprocess.run(["sh", "-c", f"sleep() {{ exit 99; }}; {guard}"], check=False)

    assert result.returncode == (99 if waits else 0)


@pytest.mark.slow
def test_join_lists_installs_and_reports_the_files(cluster, reports):
    plan, output = run_join(cluster)

    steps = [step.description for step in plan.steps]
    daemon_start = steps.index("n1: start corosync-qdevice, now and at each boot")
    assert steps[:daemon_start].count("n2: write 13 helper files") == 1
    assert not any(file.path in line for file in PROXMOX_FILES for line in output)
    assert node_files.describe_changes(plan.file_changes, in_detail=False) == [
        "helper files will be installed, which restarts nothing; --dry-run lists them"
    ]
    listing = node_files.describe_changes(plan.file_changes, in_detail=True)
    for file in PROXMOX_FILES:
        assert f"  {file.path} on n1, n2" in listing
        assert f"    {file.purpose}" in listing

    assert [read_installed(host) for host in cluster.hosts] == [UP_TO_DATE, UP_TO_DATE]
    assert reports[-1]["boot_guard"] is True
    assert reports[-1]["boot_guard_version"] == 2
    assert reports[-1]["files_checksum"] == FILES_CHECKSUM

    cluster.hosts[1].path(UPGRADE_HOOK[0].path).unlink()
    assert "files_checksum" not in collect_report(cluster.running_cluster)


@pytest.mark.slow
def test_older_command_is_replaced_but_causes_no_to_do(cluster):
    run_join(cluster)
    second = cluster.hosts[1]
    second.path(CLUSTER_COMMAND.path).write_text("old")
    assert collect_report(cluster.running_cluster)["files_checksum"] == FILES_CHECKSUM

    plan, _ = run_tune(cluster)

    assert [change.file for change in plan.file_changes] == [CLUSTER_COMMAND]
    assert read_installed(second) == UP_TO_DATE


@pytest.mark.slow
def test_remove_keeps_only_foreign_drop_ins(cluster):
    run_join(cluster)
    first, second = cluster.hosts
    foreign = first.path(BOOT_GUARD.directory) / "override.conf"
    foreign.write_text("[Unit]\n")
    plan, output = run_task(cluster.running_cluster, remove.plan, *REMOVE_ARGUMENTS)

    assert "n1: delete 13 helper files" in output
    listing = node_files.describe_changes(plan.file_changes, in_detail=True)
    assert "will be deleted" in listing[0]
    assert f"  {TAKE_OVER.path} on n1, n2" in listing
    assert [read_installed(first), read_installed(second)] == [{}, {}]
    assert not second.is_timer_running
    assert not second.path("/run/thirdvote-report").exists()
    assert foreign.exists()
    assert list(second.path("/etc/systemd/system").iterdir()) == []
    assert second.path(TAKE_OVER.directory).is_dir()


@pytest.mark.slow
@pytest.mark.parametrize("run", [run_join, run_tune])
def test_connected_cluster_gets_missing_files(cluster, reports, run):
    run_join(cluster)
    host = cluster.hosts[1]
    host.path(BOOT_GUARD.path).unlink()
    reports.clear()
    plan, output = run(cluster)
    _heading, *listing = node_files.describe_changes(plan.file_changes, in_detail=True)
    assert listing == [f"  {BOOT_GUARD.path} on n2", f"    {BOOT_GUARD.purpose}"]
    assert [line for line in output if ": write " in line] == [f"n2: write {BOOT_GUARD.path}"]
    assert read_installed(host) == UP_TO_DATE
    assert [times["boot_guard"] for times in reports] == [True]

    # With nothing left to change, the guard is still reported.
    plan, _ = run(cluster)
    assert plan.file_changes == []
    assert [times["boot_guard"] for times in reports] == [True, True]


@pytest.mark.slow
def test_outdated_files_are_replaced_atomically(cluster):
    run_join(cluster)
    first, second = cluster.hosts
    first.path(TAKE_OVER.path).write_text("old")
    second.path(TAKE_OVER.path).chmod(0o644)
    with first.path(TAKE_OVER.path).open() as running_script:
        plan, _ = run_tune(cluster)
        assert running_script.read() == "old"

    (sentence,) = node_files.describe_changes(plan.file_changes, in_detail=False)
    assert "any changes of yours in them are lost" in sentence
    assert [read_installed(first), read_installed(second)] == [UP_TO_DATE, UP_TO_DATE]


@pytest.mark.slow
def test_guard_is_reported_only_if_all_nodes_have_it(cluster):
    run_join(cluster)
    assert collect_report(cluster.running_cluster)["boot_guard"] is True
    assert "boot_guard" not in collect_report(without_ssh(cluster))
    for file in node_files.GUARD_FILES:
        path = cluster.hosts[1].path(file.path)
        path.write_text("old")
        path.chmod(0o644)
        assert "boot_guard" not in collect_report(cluster.running_cluster)
        path.unlink()
        assert "boot_guard" not in collect_report(cluster.running_cluster)
        path.write_bytes(file.content)
        path.chmod(file.mode)


@pytest.mark.slow
def test_older_takeover_and_hook_still_count_as_guarded(cluster, reports):
    run_join(cluster)
    for file in (TAKE_OVER, *UPGRADE_HOOK):
        cluster.hosts[1].path(file.path).write_text("old")

    timeouts = parse_timeouts(collect_report(cluster.running_cluster))
    assert timeouts.boot_guard_version == BOOT_GUARD_VERSION
    assert has_outdated_files(timeouts, ())

    run_tune(cluster)
    assert not has_outdated_files(parse_timeouts(reports[-1]), ())


@pytest.mark.slow
def test_guard_is_reported_while_pve_cluster_is_stopped(cluster, monkeypatch):
    run_join(cluster)
    monkeypatch.setattr(timeout_report, "PROXMOX_DATABASE", "/etc/corosync/corosync.conf")
    without_pve_cluster = replace(cluster.running_cluster, is_proxmox=False)
    report = collect_report(without_pve_cluster)

    assert report["boot_guard"] is True


@pytest.mark.slow
@pytest.mark.parametrize(
    ("task", "arguments", "expected"),
    [
        (join.plan, (FakeEnrolment(), JoinOptions("10.0.0.99", replace_device=True)), UP_TO_DATE),
        (tune.plan, TUNE_ARGUMENTS, UP_TO_DATE),
        (remove.plan, REMOVE_ARGUMENTS, {}),
    ],
    ids=["join", "tune", "remove"],
)
def test_commands_for_a_node_without_ssh_work(cluster, task, arguments, expected):
    run_join(cluster)
    first, second = cluster.hosts
    second.path(TAKE_OVER.path).write_text("old")
    if expected:
        second.path("timer").unlink()
    output = []

    def paste_and_cancel(question):
        """Act as the user: copy the files to the second node, and run the printed commands."""
        if first.path(manual_steps.EXPORT_DIRECTORY).exists():
            first.path(manual_steps.EXPORT_DIRECTORY).rename(
                second.path(manual_steps.IMPORT_DIRECTORY)
            )
        commands = [
            line
            for line in output
            if any(file.name in line for file in PROXMOX_FILES) and line.endswith("&&")
        ]
        assert second.run("sh", "-c", "\n".join([*commands, "true"])).status == 0
        raise UserError("cancelled")

    job = SetupJob(task, without_ssh(cluster), output.append, *arguments, confirm=paste_and_cancel)
    job.prepare()
    with pytest.raises(UserError, match="cancelled"):
        job.run()
    assert read_installed(second) == expected
    assert second.is_timer_running == bool(expected)
    assert "  systemctl daemon-reload &&" in output


@pytest.mark.slow
def test_failed_join_restores_the_previous_files(cluster):
    first, second = cluster.hosts
    old_script = first.path(TAKE_OVER.path)
    old_script.parent.mkdir(parents=True)
    old_script.write_text("old")
    old_script.chmod(0o700)
    second.failing_commands.add(f"{certificates.CERTUTIL} -m")

    with pytest.raises(UserError, match="failed"):
        run_join(cluster)
    assert [read_installed(first), read_installed(second)] == [{TAKE_OVER: (b"old", 0o700)}, {}]
    assert list(first.path("/etc/systemd/system").iterdir()) == []


@pytest.mark.slow
def test_undone_removal_restores_the_previous_file(cluster):
    run_join(cluster)
    host = cluster.hosts[0]
    host.path(BOOT_GUARD.path).write_text("old")
    before = read_installed(host)
    steps = node_files.build_steps(node_files.plan_removal([host]))
    for step in steps:
        step.do()
    for step in reversed(steps):
        step.undo()

    assert read_installed(host) == before
    assert host.is_timer_running


@pytest.mark.slow
def test_debian_nodes_get_the_hook_and_the_report(tmp_path, reports):
    cluster = create_fake_cluster(tmp_path, PROXMOX)
    debian, other = cluster.hosts
    debian.path("/etc/debian_version").write_text("13.1")

    run_join(cluster)
    assert read_installed(debian) == {
        file: UP_TO_DATE[file] for file in UPGRADE_HOOK + REPORT_FILES
    }
    assert read_installed(other) == {file: UP_TO_DATE[file] for file in REPORT_FILES}
    manual = manual_steps.for_tuning(without_ssh(cluster))
    assert manual.files is not None
    assert set(manual.files()) == {file.name for file in UPGRADE_HOOK + REPORT_FILES}

    run_task(cluster.running_cluster, remove.plan, *REMOVE_ARGUMENTS)
    assert read_installed(debian) == {}


@pytest.mark.slow
def test_nodes_without_systemd_get_no_files(tmp_path):
    cluster = create_fake_cluster(tmp_path, PROXMOX)
    for host in cluster.hosts:
        host.path("/run/systemd/system").rmdir()
    assert node_files.plan_installation(cluster.running_cluster) == []


@pytest.mark.slow
def test_tune_restarts_the_timer_and_triggers_a_report(cluster, reports):
    run_join(cluster)
    host = cluster.hosts[1]
    assert reports[-1]["timer"]
    assert "timer" not in collect_report(without_ssh(cluster))
    host.run("systemctl", "disable", "--now", "thirdvote-report.timer")
    host.path("/run/thirdvote-report/send-now").unlink()
    assert "timer" not in collect_report(cluster.running_cluster)
    assert node_files.find_outdated(host) == []

    run_tune(cluster)

    assert host.is_timer_running
    assert host.path("/run/thirdvote-report/send-now").exists()
    assert host.path("/run/thirdvote-report").stat().st_mode & 0o777 == 0o700
    assert host.path("report-calls").read_text().endswith("start thirdvote-report.service\n")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mode", "heuristics_ms", "reported_ms"),
    [("on", 25_000, 50_000), ("sync", 5_000, 30_000), ("off", 25_000, 30_000)],
)
def test_sync_timeout_covers_slow_heuristics(cluster, mode, heuristics_ms, reported_ms):
    host = cluster.hosts[1]
    host.path("set.quorum.device.heuristics.mode").write_text(f"{mode}\n")
    host.path("set.quorum.device.heuristics.sync_timeout").write_text(f"{heuristics_ms}\n")
    assert collect_report(cluster.running_cluster)["sync_timeout"] == reported_ms


@pytest.mark.slow
def test_failing_timer_undoes_the_join(cluster):
    cluster.hosts[1].path("timer-fails").touch()
    with pytest.raises(UserError, match=r"thirdvote-report\.timer"):
        run_join(cluster)
    assert not any(host.is_timer_running or read_installed(host) for host in cluster.hosts)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("resources", "has_ha"),
    [(None, None), ("", False), ("# vm: 100\n\n", False), ("\nvm: 100\n\tstate started\n", True)],
)
def test_report_has_ha_consensus_and_expected_votes(cluster, resources, has_ha):
    host = cluster.hosts[0]
    host.path(f"set.{timeout_report.CONSENSUS_KEY}").write_text("3600\n")
    if resources is not None:
        host.path("/etc/pve/ha").mkdir()
        host.path(timeout_report.HA_RESOURCES_PATH).write_text(resources)

    report = collect_report(cluster.running_cluster)

    assert (report.get("has_ha"), report["consensus"], report["expected_votes"]) == (
        has_ha,
        3600,
        2,
    )
