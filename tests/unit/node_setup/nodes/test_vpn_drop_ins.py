"""Tests for the drop-ins that keep the VPN to the arbitrator up during a shutdown."""

import pytest

from tests.support.fakes.enrolment import FakeEnrolment
from tests.support.fakes.node_hosts import (
    FAKE_PROGRAMS,
    SetupJob,
    create_fake_proxmox_cluster,
)
from tests.support.samples.corosync_confs import PROXMOX
from tests.support.setup_jobs import ARBITRATOR_HOST
from thirdvote.errors import UserError
from thirdvote.node_setup.enrol import authenticated_requests
from thirdvote.node_setup.execution.host import try_script
from thirdvote.node_setup.nodes import certificates, node_files
from thirdvote.node_setup.nodes.node_files import UNIT_DIRECTORY
from thirdvote.node_setup.tasks import join, manual_steps, remove, tune
from thirdvote.node_setup.tasks.join_common import JoinOptions

DROP_IN = "keep-vpn-for-vote.conf"
GROUP_DROP_IN = "keep-vpn-group-for-vote.conf"
ESCAPED_UNIT = r"openvpn@my\x2dsite.service"

# These read what `add_route` and `add_unit` have written.
FAKE_NETWORK_PROGRAMS = {
    "getent": """
[ "$2" != nas ] || set -- ahosts 10.0.0.7 fd00::7
shift; for address; do echo "$address STREAM"; done
""",
    "ip": """
case $* in
    "-o route get "*) cat "$ROOT/route-$4" ;;
    "-d -o link show dev dco0") printf '%s\\n' '7: dco0: <UP> \\    link/none \\    ovpn-dco a b' ;;
esac
""",
    "systemctl": """
case $1,$2 in
    show,--value) sed -n "s/^$4=//p" "$ROOT/units/$5"; exit ;;
    list-units,*)
        grep -ls ^ActiveState=active "$ROOT"/units/tailscaled.* "$ROOT"/units/openvpn*@* |
            sed 's,.*/,,; s/$/ loaded active running/'
        exit ;;
esac
"""
    + FAKE_PROGRAMS["systemctl"],
    # Only root can open a tunnel, so a fake /proc shows the daemons' files.
    "sed": """
case $3 in /proc/*) set -- "$1" "$2" "$ROOT${3%/*}/5" ;; esac
PATH=${PATH#*:} exec sed "$@"
""",
}


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(authenticated_requests, "send_timeout_report", lambda *_: ([], None))
    for name, script in FAKE_NETWORK_PROGRAMS.items():
        monkeypatch.setitem(FAKE_PROGRAMS, name, script)
    return create_fake_proxmox_cluster(tmp_path, PROXMOX)


def add_route(host, interface, address=ARBITRATOR_HOST):
    route = f"{address} dev {interface} table 52 src 10.9.0.1 uid 0 \\    cache\n"
    (host.root / f"route-{address}").write_text(route)


def add_unit(host, name, tunnel="", **properties):
    directory = host.path("units")
    directory.mkdir(exist_ok=True)
    pid = len(list(directory.iterdir())) + 1
    properties = {"ActiveState": "active", "MainPID": pid, **properties}
    (directory / name).write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
    fdinfo = host.path(f"/proc/{pid}/fdinfo")
    fdinfo.mkdir(parents=True)
    (fdinfo / "5").write_text(f"pos:\t0\niff:\t{tunnel}\n" if tunnel else "pos:\t0\n")


def add_different_vpns(cluster):
    """Give each node another VPN, and return the drop-ins that each needs."""
    first, second = cluster.hosts
    add_route(first, "wg0")
    add_unit(first, "wg-quick@wg0.service")
    add_route(second, "tun0")
    add_unit(second, ESCAPED_UNIT, "tun0", PartOf="openvpn.service")
    return [
        {f"wg-quick@wg0.service.d/{DROP_IN}"},
        {f"{ESCAPED_UNIT}.d/{DROP_IN}", f"openvpn.service.d/{GROUP_DROP_IN}"},
    ]


def list_installed(host):
    directory = host.path(UNIT_DIRECTORY)
    return {str(path.relative_to(directory)) for path in directory.glob("*/keep-vpn*")}


def list_planned(cluster, arbitrator=ARBITRATOR_HOST):
    changes = node_files.plan_installation(cluster.running_cluster, arbitrator)
    paths = {change.file.path for change in changes if change.file not in node_files.ALL_FILES}
    return {path.removeprefix(f"{UNIT_DIRECTORY}/") for path in paths}


def run_task(cluster, task, *arguments):
    job = SetupJob(task, cluster.running_cluster, lambda line: None, *arguments)
    job.prepare()
    job.run()
    return job.plan


def run_join(cluster):
    return run_task(cluster, join.plan, FakeEnrolment(), JoinOptions(ARBITRATOR_HOST))


@pytest.mark.parametrize(
    ("interface", "unit"),
    [
        ("wg-home", "wg-quick@wg-home.service"),
        ("wg1", "wg-quick@wg1.service"),
        ("tailscale0", "tailscaled.service"),
        ("tun1", "openvpn-client@home.service"),
        ("tun10", "openvpn-server@hub.service"),
        ("dco0", "openvpn-client@offloaded.service"),
        ("vmbr0", None),
        ("tun7", None),
        ("early", None),
    ],
)
def test_only_the_vpn_with_the_route_gets_a_drop_in(cluster, interface, unit):
    host = cluster.hosts[0]
    add_unit(host, "wg-quick@wg-home.service", DefaultDependencies="no", After="a basic.target")
    add_unit(host, "wg-quick@wg1.service", ActiveState="inactive", UnitFileState="enabled")
    add_unit(host, "wg-quick@early.service", DefaultDependencies="no", After="network.target")
    add_unit(host, "tailscaled.service", "tailscale0")
    add_unit(host, "openvpn-client@home.service", "tun1")
    add_unit(host, "openvpn-server@hub.service", "tun10")
    add_unit(host, "openvpn-client@offloaded.service")
    add_route(host, interface)

    assert list_planned(cluster) == ({f"{unit}.d/{DROP_IN}"} if unit else set())


def test_each_address_of_a_name_counts(cluster):
    host = cluster.hosts[1]
    add_unit(host, "wg-quick@wg0.service", PartOf="wg-quick.target owners.service")
    add_route(host, "vmbr0", "10.0.0.7")
    add_route(host, "wg0", "fd00::7")

    assert list_planned(cluster, "nas") == {
        f"wg-quick@wg0.service.d/{DROP_IN}",
        f"wg-quick.target.d/{GROUP_DROP_IN}",
    }


@pytest.mark.slow
def test_join_tune_and_remove_manage_the_drop_ins(cluster):
    expected = add_different_vpns(cluster)
    first, second = cluster.hosts
    owners_file = first.path(f"{UNIT_DIRECTORY}/wg-quick@wg0.service.d/override.conf")
    owners_file.parent.mkdir(parents=True)
    owners_file.write_text("mine")

    listing = node_files.describe_changes(run_join(cluster).file_changes, in_detail=True)
    assert f"  {UNIT_DIRECTORY}/{ESCAPED_UNIT}.d/{DROP_IN} on n2" in listing
    assert list(map(list_installed, cluster.hosts)) == expected

    owners_file.with_name(DROP_IN).unlink()
    assert len(run_task(cluster, tune.plan, None).file_changes) == 1
    assert list(map(list_installed, cluster.hosts)) == expected

    for host in cluster.hosts:
        add_route(host, "vmbr0")
    run_task(cluster, remove.plan, False, 5443)
    assert list(owners_file.parent.iterdir()) == [owners_file]
    assert owners_file.read_text() == "mine"
    assert list(second.path(UNIT_DIRECTORY).iterdir()) == []
    assert "wg-quick" not in first.path("systemctl").read_text()


@pytest.mark.slow
def test_failed_join_deletes_the_drop_ins(cluster):
    add_different_vpns(cluster)
    cluster.hosts[1].failing_commands.add(f"{certificates.CERTUTIL} -m")

    with pytest.raises(UserError, match="failed"):
        run_join(cluster)
    assert [list(host.path(UNIT_DIRECTORY).iterdir()) for host in cluster.hosts] == [[], []]


def test_commands_by_hand_find_the_vpn_of_their_node(cluster):
    _, expected = add_different_vpns(cluster)
    host = cluster.hosts[1]
    manual = manual_steps.for_join(cluster.running_cluster, ARBITRATOR_HOST, dict)
    copies = host.path(manual_steps.IMPORT_DIRECTORY)
    copies.mkdir()
    assert manual.files is not None
    for name, content in manual.files().items():
        (copies / name).write_bytes(content)

    commands = [command for command in manual.commands if certificates.CERTUTIL not in command]
    assert try_script(host, " && ".join(commands)).status == 0
    assert list_installed(host) == expected

    removal = manual_steps.for_removal(cluster.running_cluster)
    assert try_script(host, " && ".join(removal.commands)).status == 0
    assert list(host.path(UNIT_DIRECTORY).iterdir()) == []
