"""Tests for the guests' objection to a power-off, with the real script that reads /etc/pve."""

import os
import shutil

import pytest

from tests.support.fakes.guest_cluster import REPLICATED_CT, FakeGuestCluster
from tests.support.samples.corosync_confs import PROXMOX
from tests.support.samples.guests import CT_PATH, make_files, section
from thirdvote.node_setup.execution.host import LocalHost
from thirdvote.node_setup.guests import guest_shutdown

FILES = make_files(ct="") | {
    CT_PATH: REPLICATED_CT,
    "replication.cfg": section("local: 100-0", "target pve2"),
}


def resource(state):
    return {"ha/resources.cfg": section("ct: 100", f"state {state}")}


def job(name, *settings):
    return {"replication.cfg": section(f"local: {name}", *settings)}


def policy(name):
    return {"datacenter.cfg": f"#ha: shutdown_policy=freeze\nha: shutdown_policy={name}\r\n"}


def rule(*settings):
    return {"ha/rules.cfg": section("node-affinity: a", "resources ct:100", *settings)}


def apart_from_guest_on(node):
    return {
        f"nodes/{node}/lxc/101.conf": "hostname: other\n",
        "ha/resources.cfg": section("ct: 100") + section("ct: 101"),
        "ha/rules.cfg": section(
            "resource-affinity: a", "resources ct:100,ct:101", "affinity negative"
        ),
    }


THREE_NODES = PROXMOX.replace(
    "nodelist {", "nodelist {\n  node {\n    nodeid: 3\n    ring0_addr: 10.0.0.3\n  }"
)
FROZEN = '{"service_status": {"ct:100": {"state": "freeze"}}}'
AT_RISK = {
    "running": {},
    "stopped": resource("stopped"),
    "disabled job": job("100-0", "target pve2", "disable 1"),
    "job not yet reversed": job("100-0", "target pve1", "source pve2"),
    "frozen for an upgrade": {"ha/manager_status": FROZEN},
    "policy conditional": policy("conditional"),
    "policy failover": policy("failover"),
    "preferred node": rule("nodes pve1"),
    "apart from a guest on the same node": apart_from_guest_on("pve1"),
    "apart, with a free node": apart_from_guest_on("pve2") | {"corosync.conf": THREE_NODES},
    "one disk is shared": {CT_PATH: f"{REPLICATED_CT}mp0: nas:100/a.raw,mp=/a\n"},
    "renamed node": {"corosync.conf": PROXMOX.replace("name: pve1", "name: pve1.lan")},
}
SAFE = {
    "policy migrate": policy("migrate"),
    "policy freeze": policy("freeze"),
    "ignored": resource("ignored"),
    "disabled": resource("disabled"),
    "no HA": {"ha/resources.cfg": ""},
    "another guest's job": job("1000-0", "target pve2"),
    "apart from a guest on the survivor": apart_from_guest_on("pve2"),
    "disks have moved to shared storage": {CT_PATH: "rootfs: nas:100/a.raw\n"},
    "strict rule": rule("nodes pve1", "strict 1"),
    "strict rule, old job": rule("nodes pve1", "strict 1") | job("100-0", "target pve1"),
}


@pytest.fixture
def cluster(tmp_path):
    with FakeGuestCluster(tmp_path, FILES).activate() as fake_cluster:
        yield fake_cluster


def find_objection(node_id=1):
    return guest_shutdown.find_objection(LocalHost("this node"), node_id)


@pytest.mark.parametrize("changes", AT_RISK.values(), ids=AT_RISK)
def test_guest_that_would_fail_over_is_named(cluster, changes):
    cluster.write(changes)
    objection = find_objection()
    assert (objection.verdict, objection.why) == ("no", "guests")
    assert objection.because.endswith("older replica of 100 pihole")


@pytest.mark.parametrize("changes", SAFE.values(), ids=SAFE)
def test_guest_that_loses_nothing_does_not_object(cluster, changes):
    cluster.write(changes)
    assert find_objection() is None


def test_other_nodes_guest_does_not_object(cluster):
    assert find_objection(node_id=2) is None


def test_guests_name_cannot_control_the_terminal(cluster):
    cluster.write({CT_PATH: "hostname: a\x1b[2Jb\n"})
    assert find_objection().because.isprintable()


@pytest.mark.parametrize(
    "damage",
    [
        shutil.rmtree,
        lambda pve: (pve / "corosync.conf").unlink(),
        lambda pve: (pve / "replication.cfg").write_text("?"),
        lambda pve: os.mkfifo(pve / "ha/hangs.cfg"),
    ],
    ids=["missing", "not mounted", "damaged", "hangs"],
)
def test_unreadable_files_are_a_no(cluster, monkeypatch, damage):
    monkeypatch.setattr(guest_shutdown, "READ_TIMEOUT_S", 0.5)
    damage(cluster.root / "pve")
    objection = find_objection()
    assert (objection.verdict, objection.why) == ("no", "guests-unknown")
