"""Tests for installing, updating and removing the node files, with a real systemd."""

import json

import pytest

from tests.e2e.lab.debian import ROOT
from tests.e2e.lab.proxmox import UNITS_NEEDING_QUORUM, proxmox_lab
from tests.support.doc_commands import read_marked_blocks
from tests.support.openssh_client import needs_openssh
from thirdvote.node_setup.nodes.node_files import (
    BOOT_GUARDS,
    GUARD_FILES,
    PROXMOX_FILES,
    REPORT_TIMER,
    SHUTDOWN_NOTICE,
    TAKE_OVER,
    UPGRADE_HOOK,
)

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_200), needs_openssh]


def invocation_ids(lab):
    """Return IDs that change whenever one of the cluster's services restarts."""
    units = ("corosync", "pve-cluster", *UNITS_NEEDING_QUORUM)
    return [node.property("InvocationID", unit) for node in lab.nodes for unit in units]


def assert_installed(lab):
    for node in lab.nodes:
        for file in PROXMOX_FILES:
            assert node.run("cat", file.path) == file.content.decode()
            assert node.run("stat", "-c", "%a %U", file.path).strip() == f"{file.mode:o} root"
        assert node.property("ActiveState", REPORT_TIMER.name) == "active"
        assert node.property("UnitFileState", REPORT_TIMER.name) == "enabled"
        for unit in UNITS_NEEDING_QUORUM:
            assert "wait-for-sync.conf" in node.property("DropInPaths", unit)
            assert node.property("NeedDaemonReload", unit) == "no"


def is_guard_reported(lab):
    (cluster,) = json.loads(lab.arbitrator.thirdvote("clusters", "--json"))
    return cluster["times"]["boot_guard"] and not cluster["times"]["files_outdated"]


def doctor_evidence(node):
    """Return the evidence of doctor's finding about the files, or "" if there is none."""
    result = node.run_unchecked("thirdvote", "doctor", "--here", "--json")
    findings = json.loads(result.stdout)["findings"]
    return "".join(
        finding["evidence"] for finding in findings if finding["id"] == "boot-guard-files"
    )


def test_files_are_installed_updated_and_removed(real_nodes, tmp_path):
    with proxmox_lab("trixie", tmp_path) as lab:
        first, second = lab.nodes
        files_before = [node.files() for node in lab.nodes]
        ids_before = invocation_ids(lab)
        assert all(ids_before)

        # A dry run lists the files. Joining announces them, and then installs them.
        listing = lab.paste("--dry-run")
        assert all(f"{file.path} on pve1, pve2" in listing for file in PROXMOX_FILES)
        output = lab.paste()
        assert output.index("helper files will be installed") < output.index("pve1: set up the")
        assert_installed(lab)
        assert is_guard_reported(lab)
        assert doctor_evidence(second) == ""

        # Doctor reports outdated and missing files. Version 0.5.0 guarded only the first unit.
        old_guard, *new_guards = (guard.path for guard in BOOT_GUARDS)
        second.run("tee", "--append", old_guard, TAKE_OVER.path, text="# old\n")
        second.run("rm", *new_guards)
        second.run("systemctl", "daemon-reload")
        evidence = doctor_evidence(second)
        assert all(f"{path} does not exist" in evidence for path in new_guards)
        assert all(f"{path} differs" in evidence for path in (old_guard, TAKE_OVER.path))

        # `tune` repairs them without restarting the daemon.
        daemon_invocation_id = second.property("InvocationID", "corosync-qdevice")
        # With an explicit timeout, a slow machine cannot make `tune` choose another one.
        timeout = second.run("corosync-cmapctl", "-g", "quorum.device.timeout").split()[-1]
        output = lab.paste("tune", "--timeout", timeout)
        assert "helper files will be updated" in output
        assert_installed(lab)
        assert is_guard_reported(lab)
        assert doctor_evidence(second) == ""
        assert second.property("InvocationID", "corosync-qdevice") == daemon_invocation_id

        # The commands in the manual install the same files.
        second.run("rm", *(file.path for file in (*GUARD_FILES, *UPGRADE_HOOK, *SHUTDOWN_NOTICE)))
        source_directory = ROOT / "src/thirdvote/node_setup/proxmox_files"
        for line in read_marked_blocks()["boot-guard-by-hand"].splitlines():
            command = line.removeprefix("node1# ")
            second.shell(f"cd {source_directory} && {command}")
        assert_installed(lab)

        # `remove` leaves no file behind. None of these steps has restarted a cluster service.
        lab.paste("remove")
        for node, original_files in zip(lab.nodes, files_before, strict=True):
            assert node.files() - original_files == set()
            assert "thirdvote-report" not in node.run("systemctl", "list-units", "--all")
            assert "thirdvote-report" not in node.run("ls", "/run")
        for unit in UNITS_NEEDING_QUORUM:
            assert "wait-for-sync.conf" not in first.property("DropInPaths", unit)
        assert invocation_ids(lab) == ids_before
