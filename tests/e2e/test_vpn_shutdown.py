"""Tests that the VPN to the arbitrator stops after the guests, with the real systemd."""

import json

import pytest

from tests.e2e.lab.packet_delay import TUN_PATH
from tests.e2e.lab.proxmox import UNITS_NEEDING_QUORUM, VPN_ARBITRATOR, proxmox_lab
from tests.e2e.lab.proxmox_boot import FILES, get_state, wait_until
from tests.support.openssh_client import needs_openssh
from tests.support.samples.vpn_drop_ins import OLD_DROP_IN, OLD_GROUP_DROP_IN
from thirdvote.node_setup.nodes.node_files import UNIT_DIRECTORY, vpn_install_commands

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(1_200),
    needs_openssh,
    pytest.mark.parametrize(
        "lab", [pytest.param("bookworm", marks=pytest.mark.versions), "trixie"], indirect=True
    ),
]

WIREGUARD = "wg-quick@wg-home.service"
# systemctl quotes such names in some of its output, and shells may interpret the backslash.
TUNNEL = r"any\x2dvpn@my.site.service"
CARRIER = r"my\x2dcarrier.service"
LATE = r"after\x2dguests.service"

IDLE_UNIT = "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=true\n"

# A child process holds the tunnel, and the service has its own slice.
TUNNEL_UNIT = """\
[Service]
Slice=vpn.slice
ExecStart=sh -c 'python3 /usr/local/open-tunnel & wait'
"""
TUNNEL_SCRIPT = """\
import fcntl, os, signal, stat, struct
TUNSETIFF, IFF_TUN = 0x400454CA, 1
os.mknod("/dev/tun", stat.S_IFCHR | 0o600, os.makedev(10, 200))
fcntl.ioctl(os.open("/dev/tun", os.O_RDWR), TUNSETIFF, struct.pack("16sH22x", b"any0", IFF_TUN))
os.system("ip link set any0 up && ip address add fd00:93::1/64 dev any0 nodad")
signal.pause()
"""

# Usage: sh record FILE. Writes which of the units that need the VPN have not stopped yet.
# On Debian 12, corosync-qdevice can exit with an error when it is stopped.
RECORD_SCRIPT = """\
for unit in pve-guests pve-ha-lrm pve-ha-crm corosync-qdevice; do
    systemctl is-active $unit | grep -qxE 'inactive|failed' || echo $unit
done > "$1"
"""


@pytest.fixture
def lab(request, real_nodes, tmp_path):
    """Nodes with a fake WireGuard interface, through which they can reach the arbitrator."""
    with proxmox_lab(request.param, tmp_path) as started:
        started.arbitrator.run("ip", "address", "add", f"{VPN_ARBITRATOR}/24", "dev", "lan")
        for node in started.nodes:
            node.start_vpn("wg-home")
        yield started


def record_stop(node, unit, path):
    """Let `unit` run `RECORD_SCRIPT` when it stops, and return the path of the record."""
    node.run("tee", "/usr/local/record", text=RECORD_SCRIPT)
    command = f"sh /usr/local/record {path}"
    node.write_unit_file(f"{unit}.d/record.conf", f"[Service]\nExecStop={command}\n")
    return path


def start_tunnel(node):
    """Start a VPN with a real tunnel, and install its files as on a node without SSH."""
    node.run("tee", "/usr/local/open-tunnel", text=TUNNEL_SCRIPT)
    node.write_unit_file(TUNNEL, TUNNEL_UNIT)
    node.run("systemctl", "start", TUNNEL)
    wait_until(lambda: "fd00:93::1" in node.run("ip", "address"), "the tunnel is up")
    node.shell("echo fd00:93::100 nas >> /etc/hosts")
    node.shell(" && ".join(vpn_install_commands(str(FILES), "nas")))


def list_waiting_units(node):
    output = node.run("systemctl", "list-units", "--plain", "--no-legend", "thirdvote-vpn*")
    return {line.split()[0].removeprefix("thirdvote-vpn@") for line in output.splitlines()}


@pytest.mark.skipif(not TUN_PATH.exists(), reason=f"a tunnel needs {TUN_PATH}")
def test_vpn_stops_after_the_guests_unless_ordered_otherwise(lab, tmp_path):
    shared = tmp_path / "shared"
    first, last = lab.nodes

    # The last node's VPN has run with the files of 0.11.0, and needs a unit without an ordering.
    last.write_unit_file(f"{WIREGUARD}.d/keep-vpn-for-vote.conf", OLD_DROP_IN)
    last.write_unit_file("wg-quick.target.d/keep-vpn-group-for-vote.conf", OLD_GROUP_DROP_IN)
    last.write_unit_file(CARRIER, IDLE_UNIT)
    last.write_unit_file(f"{WIREGUARD}.d/own.conf", f"[Unit]\nRequires={CARRIER}\n")
    last.run("systemctl", "restart", WIREGUARD)
    invocation_id = last.property("InvocationID", WIREGUARD)
    lab.paste("--host", VPN_ARBITRATOR)
    assert last.property("InvocationID", WIREGUARD) == invocation_id
    assert last.run("find", UNIT_DIRECTORY, "-name", "wg-quick.target.d") == ""
    assert list_waiting_units(last) == {WIREGUARD, CARRIER}
    (cluster,) = json.loads(lab.arbitrator.thirdvote("clusters", "--json"))
    assert not cluster["times"]["files_outdated"]

    # The first node has a second VPN, which its owner has ordered after the guests, indirectly.
    start_tunnel(first)
    assert list_waiting_units(first) == {WIREGUARD, TUNNEL}
    first.write_unit_file(LATE, f"[Unit]\nAfter=pve-guests.service\n{IDLE_UNIT}")
    first.write_unit_file(f"{TUNNEL}.d/own.conf", f"[Unit]\nAfter={LATE}\n")
    first.run("systemctl", "start", LATE)
    # Neither a stop by hand nor the following start disturbs the order.
    first.run("systemctl", "stop", WIREGUARD)
    first.run("systemctl", "start", WIREGUARD)
    lab.wait_for_votes(3)

    early_record = record_stop(first, TUNNEL, shared / "tunnel")
    late_records = [
        record_stop(first, WIREGUARD, shared / "first"),
        record_stop(last, WIREGUARD, shared / "last"),
        record_stop(last, CARRIER, shared / "carrier"),
    ]
    first.power_off(shut_down=True)
    lab.wait_for_votes(2, last)
    last.power_off(shut_down=True)
    for node in lab.nodes:
        assert node.quorum_at_shutdown == {f"{unit} Yes" for unit in UNITS_NEEDING_QUORUM}
        assert node.find_ordering_cycles() == []
    assert "pve-guests" in early_record.read_text()
    assert [record.read_text() for record in late_records] == ["", "", ""]

    # The next boot starts the VPN and its waiting unit, and no guest waits for either.
    last.power_on()
    wait_until(lambda: get_state(last, f"thirdvote-vpn@{WIREGUARD}") == "exited", "the VPN is up")
    earlier = last.run(
        "systemctl", "list-dependencies", "--after", "--all", "--plain", "pve-guests"
    )
    assert "corosync.service" in earlier
    assert "wg-" not in earlier
    assert last.find_ordering_cycles() == []


def test_tune_restarts_the_waiting_unit_and_remove_deletes_it(lab):
    node = lab.nodes[1]
    lab.paste("--host", VPN_ARBITRATOR)
    node.run("systemctl", "stop", "thirdvote-vpn@*")
    # With an explicit timeout, a slow machine cannot make `tune` choose another one.
    timeout = node.run("corosync-cmapctl", "-g", "quorum.device.timeout").split()[-1]

    lab.paste("tune", "--timeout", timeout)
    assert list_waiting_units(node) == {WIREGUARD}

    lab.paste("remove")
    assert node.run("find", UNIT_DIRECTORY, "-name", "*vpn*") == ""
    assert node.run("systemctl", "list-units", "--all", "--no-legend", "*thirdvote?vpn*") == ""
    assert get_state(node, WIREGUARD) == "exited"
