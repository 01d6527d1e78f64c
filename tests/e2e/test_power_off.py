"""Nodes with real systemd that are powered off by hand, or by the manual's timer.

They reach the arbitrator through a VPN, and have no HA when they connect, so a yes comes soon.
pve1 runs corosync-qdevice, and pve2 runs `thirdvote node`.
"""

import time

import pytest

from tests.e2e.lab.proxmox import (
    CLUSTER_NAME,
    GUEST_SHUTDOWN_S,
    UNITS_NEEDING_QUORUM,
    VPN_ARBITRATOR,
    WAIT_TIMEOUT_S,
    proxmox_lab,
)
from tests.e2e.lab.proxmox_boot import get_state, has_file, wait_for_guests, wait_until
from tests.e2e.lab.quick_nss import stock_nss
from tests.support.doc_commands import read_doc_commands
from tests.support.openssh_client import needs_openssh
from tests.support.waiting import poll_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), needs_openssh]

# The manual promises about ten seconds, and the rest is for a busy machine.
NOTICE_LIMIT_S = 20
# If systemd waited for the notice, it would take at least its own timeout of 90 s.
SHUTDOWN_LIMIT_S = GUEST_SHUTDOWN_S + 30

SLOW_GUESTS_FLAG = "/run/slow-guests"
SLOW_GUESTS_DROP_IN = f"""\
[Service]
ExecStop=sh -c 'while [ -e {SLOW_GUESTS_FLAG} ]; do sleep 0.2; done'
"""

# The boot guard reads this, and the lab has no pmxcfs.
MEMBERS_TEXT = '"pve1": { "id": 1, "online": 1},\n"pve2": { "id": 2, "online": 1}\n'

REPLICATED_GUEST_FILES = {
    "ha/resources.cfg": "vm: 100\n\tstate started\n",
    "replication.cfg": "local: 100-0\n\ttarget pve2\n",
    "nodes/pve1/qemu-server/100.conf": "name: mail\nscsi0: local-zfs:vm-100-disk-0,size=8G\n",
}

NIGHT_TIMER_UNIT = "[Timer]\nOnActiveSec=0\nAccuracySec=1\n"


@pytest.fixture(scope="module")
def connected_lab(real_nodes, tmp_path_factory):
    folder = tmp_path_factory.mktemp("power-off")
    with proxmox_lab("trixie", folder) as lab:
        lab.arbitrator.run("ip", "address", "add", f"{VPN_ARBITRATOR}/24", "dev", "lan")
        for node in lab.nodes:
            node.start_vpn("wg-home")
            node.write_unit_file("pve-guests.service.d/slow.conf", SLOW_GUESTS_DROP_IN)
        lab.nodes[0].shell("mkdir -p /etc/pve/ha; touch /etc/pve/ha/resources.cfg")
        lab.paste("--host", VPN_ARBITRATOR)
        lab.nodes[1].use_own_daemon()
        lab.nodes[0].run("ln", "-s", "nodes", "/etc/pve/local")
        lab.nodes[0].run("tee", "/etc/pve/.members", text=MEMBERS_TEXT)
        yield lab


@pytest.fixture
def lab(connected_lab):
    """The cluster with three votes. A test may leave a node off, or partly shut down."""
    lab = connected_lab
    for node in lab.nodes:
        if not node.is_on:
            node.power_on()
    for node in lab.nodes:
        wait_for_guests(node)
    lab.wait_for_votes(3)
    for node in lab.nodes:
        node.save_disk()
    yield lab
    for node in lab.nodes:
        if node.is_on and get_state(node, "multi-user.target") != "active":
            node.unplug()


@pytest.fixture
def slow_export(lab):
    """Keep the time limits of pve1's notices from relying on the lab's quick NSS."""
    with stock_nss(lab.nodes[0]):
        yield


def ask(lab, node=None):
    """Return the arbitrator's answer for a node, or else for itself."""
    request = {"cluster": CLUSTER_NAME, "node": node.number} if node else {}
    with lab.arbitrator.control_client() as client:
        return client.request({"command": "ok-to-stop", **request})["ok_to_stop"]


def has_yes(lab, node=None):
    return ask(lab, node)["verdict"] == "yes"


def read_cluster(lab):
    """Return the arbitrator's view of the cluster, or {} while no node is connected."""
    with lab.arbitrator.control_client() as client:
        clusters = client.request({"command": "snapshot"})["snapshot"]["clusters"]
    return clusters[0] if clusters else {}


def measure(condition, description):
    """Return the seconds until `condition` holds."""
    started_at = time.monotonic()
    poll_until(condition, description, WAIT_TIMEOUT_S, interval_s=0.2)
    elapsed_s = time.monotonic() - started_at
    print(f"after {elapsed_s:.1f} s: {description}")
    return elapsed_s


def begin_slow_shutdown(node, command="poweroff"):
    node.run("touch", SLOW_GUESTS_FLAG)
    node.run("systemctl", command)


def start_systemd_timer(node, command):
    """Let a timer run the command now. Return a function that reads its output."""
    units = {
        "night.service": f"[Service]\nType=oneshot\nExecStart={command}\n",
        "night.timer": NIGHT_TIMER_UNIT,
    }
    for name, text in units.items():
        node.run("tee", f"/run/systemd/system/{name}", text=text)
    node.run("systemctl", "start", "night.timer")
    return lambda: node.run("journalctl", "--unit", "night")


def start_cron(node, command):
    """Let cron run the command now. Return a function that reads its output."""
    # A job with @reboot runs when cron starts, so the test need not wait for a full minute.
    node.run("crontab", "-", text=f"@reboot {command}\n")
    node.run("systemctl", "start", "cron")
    # cron collects a job's output in a deleted file, and mails it only when the job has ended.
    script = "cat /proc/$(pgrep --newest --full 'thirdvote-[c]luster ok-to-stop')/fd/1"
    return lambda: node.run_unchecked("sh", "-c", script).stdout


@pytest.mark.parametrize("start_timer", [start_systemd_timer, start_cron])
def test_timer_powers_off_once_the_guest_has_left(lab, start_timer):
    pve1, pve2 = lab.nodes
    for path, text in REPLICATED_GUEST_FILES.items():
        pve1.run("install", "-D", "/dev/stdin", f"/etc/pve/{path}", text=text)
    (command,) = read_doc_commands("night-timer")
    wait_until(lambda: has_yes(lab, pve1), "quorum does not need pve1")

    read_output = start_timer(pve1, command)
    wait_until(lambda: "older replica" in read_output(), "the command refuses")
    print(read_output())
    assert "100" in read_output().partition("older replica")[2]
    assert read_cluster(lab)["stopping"] is None
    assert get_state(pve1, "multi-user.target") == "active"

    pve2.shell("cd /etc/pve/nodes; rm -rf pve2/qemu-server; mv pve1/qemu-server pve2")
    pve1.wait_until_off()
    pve1.unplug()
    assert pve1.quorum_at_shutdown == {f"{unit} Yes" for unit in UNITS_NEEDING_QUORUM}


def test_shutdown_by_hand_takes_the_yes_from_the_others(lab, slow_export):
    pve1, pve2 = lab.nodes
    wait_until(lambda: has_yes(lab, pve2) and has_yes(lab), "pve2 and the arbitrator get a yes")
    # The timer's first report may be pending. Without its copy of the key, a notice takes longer.
    pve1.run("systemctl", "start", "thirdvote-report")
    # The notice needs no /etc/pve.
    pve1.shell("systemctl stop copy-conf; rm /etc/pve")

    begin_slow_shutdown(pve1)
    assert measure(lambda: not has_yes(lab, pve2), "pve2 gets no yes") < NOTICE_LIMIT_S
    assert ask(lab, pve2)["because"] == "pve1 is about to stop"
    assert not has_yes(lab)

    lab.arbitrator.stop_server()
    lab.arbitrator.start_server()
    wait_until(lambda: len(read_cluster(lab).get("nodes", ())) == 2, "the nodes have reconnected")
    noticed_s = measure(lambda: read_cluster(lab)["shutting_down"] == [1], "the notice is back")
    assert noticed_s < NOTICE_LIMIT_S
    assert not has_yes(lab, pve2)
    assert not has_yes(lab)

    pve1.run("systemctl", "cancel")
    wait_until(lambda: get_state(pve1, "thirdvote-shutdown") == "dead", "the notices end")
    assert not has_file(pve1, "/run/thirdvote-shutdown")


def test_dead_arbitrator_delays_no_shutdown_of_both_nodes(lab):
    pve1, pve2 = lab.nodes
    begin_slow_shutdown(pve1)
    # In the lab, a reboot ends like a power-off.
    begin_slow_shutdown(pve2, "reboot")
    measure(lambda: set(read_cluster(lab)["shutting_down"]) == {1, 2}, "both have sent a notice")

    # The daemons do not notice this at once, so a notice can hang.
    lab.switch.pull(lab.arbitrator.name)
    try:
        started_at = time.monotonic()
        for node in lab.nodes:
            node.run("rm", SLOW_GUESTS_FLAG)
        for node in lab.nodes:
            node.wait_until_off()
        elapsed_s = time.monotonic() - started_at
    finally:
        lab.switch.plug(lab.arbitrator.name)

    print(f"after {elapsed_s:.1f} s: both nodes are off")
    assert elapsed_s < SHUTDOWN_LIMIT_S
    for node in lab.nodes:
        node.unplug()
        assert node.find_ordering_cycles() == []
