"""Tests for the way from a guest's configuration on booted nodes to a webhook.

`pvesh`, `zfs`, `lvs` and /etc/pve are stand-ins. The test runs the report in place of its timer,
and shortens the alert's delay.
"""

import json
import re
import sys
import time
from functools import partial

import pytest

from tests.e2e.lab.hourly_check import get_result, is_idle, report, run_hourly_check
from tests.e2e.lab.proxmox import proxmox_lab
from tests.e2e.lab.proxmox_boot import get_state, wait_for_guests, wait_until
from tests.support.openssh_client import needs_openssh
from tests.support.samples.guests import CT_CONF, make_files, make_resources, section
from tests.support.short_obstacle_delay import NOTIFY_OPTIONS, QUIET_S, write_short_delay
from thirdvote.node_setup.nodes.node_files import BOOT_GUARDS, CLUSTER_COMMAND, REPORT_TIMER

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_200), needs_openssh]

DAY_S = 86_400
LOCAL_DISK = "mp0: thin:vm-{vmid}-disk-1,mp=/srv\n"
ZFS_DISK = "mp0: tank:subvol-{vmid}-disk-1,mp=/srv\n"

HEALTHY, MIGRATING, IN_BACKUP, WEEKLY, PINNED, REPLICATED, WITHOUT_HA = range(100, 107)
SETTINGS = {
    HEALTHY: "",
    MIGRATING: "lock: migrate\n",
    IN_BACKUP: "lock: backup\n",
    WEEKLY: ZFS_DISK,
    PINNED: LOCAL_DISK,
    REPLICATED: ZFS_DISK,
    WITHOUT_HA: LOCAL_DISK,
}
OTHER_WORDS = ["unknown", "ok", "note", "exempt"]

WEBHOOK_SCRIPT = """
from http.server import BaseHTTPRequestHandler, HTTPServer

class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.rfile.read(int(self.headers["Content-Length"])).decode(), flush=True)
        self.send_response(200)
        self.end_headers()

HTTPServer(("127.0.0.1", 8000), Handler).serve_forever()
"""


def check_by_hand(node):
    # Unlike a login, the lab does not search the directory of the stand-ins.
    return node.shell(f"PATH=/usr/local/bin:$PATH {CLUSTER_COMMAND.path} check 2>&1 || true")


class GuestLab:
    """Connected nodes with the containers of `SETTINGS`, and an arbitrator with a webhook."""

    def __init__(self, lab, folder):
        self.nodes = lab.nodes
        self.arbitrator = lab.arbitrator
        self._lab = lab
        self.shared = folder / "shared"
        self._write_cluster()
        self._install_stand_ins()
        self._webhook = self.arbitrator.start("webhook", sys.executable, "-c", WEBHOOK_SCRIPT)
        self.arbitrator.stop_server()
        wrapper = write_short_delay(folder / "short-delay")
        self.arbitrator.program = (*wrapper, *self.arbitrator.program)
        self.arbitrator.options += ("--notify", "json://127.0.0.1:8000", *NOTIFY_OPTIONS)
        self.arbitrator.start_server()
        lab.paste()
        for node in self.nodes:
            node.run("systemctl", "disable", "--now", REPORT_TIMER.name)
            wait_until(partial(is_idle, node), "the setup's report and check have ended")
        self.report()

    def configure(self, vmid, settings):
        # The nodes have no bridge.
        text = re.sub("net0: .*\n", "", CT_CONF) + settings.format(vmid=vmid)
        self._write(f"pve/nodes/pve1/lxc/{vmid}.conf", text.replace("vm-100-", f"vm-{vmid}-"))

    def set_replica_age(self, age_s):
        lines = []
        for vmid, replica_age_s in ((WEEKLY, 6 * DAY_S), (REPLICATED, age_s)):
            snapshot = f"__replicate_{vmid}-0_{int(time.time()) - replica_age_s}__"
            lines.append(f"rpool/data/subvol-{vmid}-disk-1@{snapshot}\n")
        self._write("datasets", "".join(["rpool/data\n", *lines]))

    def report(self):
        for node in self.nodes:
            report(node)

    def reboot(self, node):
        # The boot guard would wait for ever, because /etc/pve is a plain directory.
        node.run("rm", *(guard.path for guard in BOOT_GUARDS))
        node.power_off(shut_down=True)
        node.power_on()
        wait_until(lambda: get_state(node, "corosync") == "running", "Corosync has started")
        wait_for_guests(node)
        self._lab.wait_for_votes(3)
        node.run("mkdir", "-p", "/run/thirdvote-report")
        self.report()

    def restart_arbitrator(self):
        self.arbitrator.stop_server()
        self.arbitrator.start_server()

        def has_result():
            self.report()
            clusters = json.loads(self.arbitrator.thirdvote("clusters", "--json"))
            return any(cluster.get("guest_check") == "done" for cluster in clusters)

        wait_until(has_result, "the first node has repeated its result")

    def run_check(self):
        """Run the hourly check, and return the words that the arbitrator then has."""
        run_hourly_check(self.nodes[0])
        state, words = get_result(self)
        assert state == "done", check_by_hand(self.nodes[0])
        return words

    @property
    def calls(self):
        """The names of the stand-ins that have run."""
        return set((self.shared / "calls").read_text().split())

    @property
    def messages(self):
        """The notifications that name a guest."""
        lines = self._webhook.log.read_text().splitlines()
        posts = [json.loads(line) for line in lines if line.startswith("{")]
        texts = [f"{post['title']}\n{post['message']}" for post in posts]
        return [text for text in texts if re.search(r"(VM|CT|ontainer)s? 1\d\d", text)]

    def wait_for_message(self, count):
        wait_until(lambda: len(self.messages) >= count, f"message {count} has arrived")
        assert len(self.messages) == count, self.messages
        return self.messages[-1]

    def _write(self, name, text):
        path = self.shared / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)

    def _write_cluster(self):
        for vmid, settings in SETTINGS.items():
            self.configure(vmid, settings)
        self.set_replica_age(60)
        vmids = [vmid for vmid in SETTINGS if vmid != WITHOUT_HA]
        services = {f"ct:{vmid}": {"node": "pve1", "state": "started"} for vmid in vmids}
        nodes = {"pve1": "online", "pve2": "online"}
        pin = ("strict 1", "nodes pve1", f"resources ct:{PINNED}")
        files = {
            "storage.cfg": make_files()["storage.cfg"],
            "ha/resources.cfg": "".join(section(f"ct: {vmid}", "state started") for vmid in vmids),
            "ha/manager_status": json.dumps({"node_status": nodes, "service_status": services}),
            "ha/rules.cfg": section("node-affinity: pin", *pin),
            "replication.cfg": section(f"local: {WEEKLY}-0", "target pve2", "schedule sun 01:00")
            + section(f"local: {REPLICATED}-0", "target pve2"),
        }
        for name, text in files.items():
            self._write(f"pve/{name}", text)

    def _install_stand_ins(self):
        commands = {
            "pvesh": f"echo '{json.dumps(make_resources())}'",
            "zfs": f"[ ! -e /run/zfs-hangs ] || exec sleep 1000\ncat {self.shared}/datasets",
            "lvs": "",
            "ssh": 'exec /usr/bin/ssh "$@"',
        }
        for node in self.nodes:
            node.shell("hostname > /etc/hostname")
            for name, command in commands.items():
                text = f"#!/bin/sh\necho {name} >> {self.shared}/calls\n{command}\n"
                # Unlike /usr/bin, this directory survives a reboot.
                node.run("install", "/dev/stdin", f"/usr/local/bin/{name}", text=text)


@pytest.fixture
def lab(real_nodes, tmp_path):
    with proxmox_lab("trixie", tmp_path) as started:
        yield GuestLab(started, tmp_path)


def test_obstacle_gives_one_alert_and_one_recovery(lab):
    first, second = lab.nodes
    assert lab.run_check() == ["ok", *OTHER_WORDS, "ok"]

    # The other guests have waited longer than this one, so an alert would name them too.
    lab.configure(HEALTHY, LOCAL_DISK)
    assert lab.run_check() == ["disk", *OTHER_WORDS, "ok"]
    alert = lab.wait_for_message(1)
    assert re.findall(r"\b1\d\d\b", alert.partition("\n")[0]) == [str(HEALTHY)], alert

    for node in lab.nodes:
        lab.reboot(node)
        time.sleep(QUIET_S)
    assert lab.run_check()[0] == "disk"
    lab.restart_arbitrator()
    time.sleep(QUIET_S)
    assert lab.messages == [alert]

    lab.configure(HEALTHY, "")
    output = check_by_hand(second)
    report(first)
    assert get_result(lab)[1][0] == "ok", output
    assert "no longer finds an obstacle" in lab.wait_for_message(2)

    lab.set_replica_age(2 * DAY_S)
    assert lab.run_check() == ["ok", *OTHER_WORDS, "old"]
    assert str(REPLICATED) in lab.wait_for_message(3).partition("\n")[0]

    second.run("touch", "/run/zfs-hangs")
    assert lab.run_check()[-1] == "unknown"
    time.sleep(QUIET_S)
    second.run("rm", "/run/zfs-hangs")
    assert lab.run_check()[-1] == "old"
    time.sleep(QUIET_S)
    assert len(lab.messages) == 3
    assert lab.calls == {"pvesh", "ssh", "zfs"}

    for name in ("pve/ha/resources.cfg", "pve/ha/rules.cfg", "calls"):
        (lab.shared / name).write_text("")
    assert lab.run_check() == []
    assert lab.calls == set()
