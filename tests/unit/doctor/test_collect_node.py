"""Tests for collecting facts about a cluster node.

`fake_host()` replaces the node's programs with shell scripts that print canned output.
"""

import os
from datetime import UTC, datetime

import pytest

from tests.support.fakes.node_hosts import script_that_prints
from tests.support.ports import free_port
from tests.support.samples.doctor_facts import CONF, FakeRootHost
from tests.support.samples.quorumtool_output import MEMBERS_WITH_DEVICE, QUORUM_HEADER
from thirdvote.certificates import nss_write, signing
from thirdvote.doctor import collect_node
from thirdvote.doctor.collect_node import collect
from thirdvote.doctor.observations import DaemonFacts, DatabaseFacts, ProbeStage, SystemdUnit
from thirdvote.doctor.probe import (
    private_temp_directory,
    read_certificates,
    summarize_certificate,
)
from thirdvote.errors import UserError
from thirdvote.node_setup.execution.host import EXIT_TIMEOUT
from thirdvote.node_setup.nodes.node_files import (
    ALL_FILES,
    CLUSTER_COMMAND,
    REPORT_FILES,
    TAKE_OVER,
    UPGRADE_HOOK,
)

SYSTEMCTL_OUTPUT = """\
Id=corosync.service
LoadState=loaded
ActiveState=active
UnitFileState=enabled

Id=corosync-qdevice.service
LoadState=loaded
ActiveState=failed
UnitFileState=disabled

Id=other.service
LoadState=not-found
ActiveState=inactive
"""

IP_OUTPUT = """\
1: lo    inet 127.0.0.1/8 scope host lo\\       valid_lft forever preferred_lft forever
1: lo    inet6 ::1/128 scope host \\       valid_lft forever preferred_lft forever
2: lan    inet 192.0.2.1/24 scope global lan\\       valid_lft forever preferred_lft forever
2: lan    inet6 2001:db8::1/64 scope global \\       valid_lft forever preferred_lft forever
2: lan    inet6 fe80::1/64 scope link \\       valid_lft forever preferred_lft forever
"""

QDEVICE_TOOL_OUTPUT = """\
Qdevice information
-------------------
HB interval:\t\t10000ms
Last poll call:\t\t2026-11-24T04:13:14 (cast vote)

Qdevice-net information
----------------------
QNetd host:\t\t192.0.2.20:5403
HB interval:\t\t8000ms
TLS:\t\t\tSupported
Algorithm:\t\tFifty-Fifty split
Poll timer running:\tYes (cast vote)
State:\t\t\tConnected
Heuristics result:\tFail (regular: Undefined, membership: Fail, connect: Undefined)
"""


def fake_host(directory, **programs):
    defaults = {
        "corosync_quorumtool": script_that_prints(QUORUM_HEADER + MEMBERS_WITH_DEVICE),
        "corosync_qdevice_tool": script_that_prints(QDEVICE_TOOL_OUTPUT),
        "corosync_cmapctl": script_that_prints(
            "quorum.device.votes (u32) = 1\ntotem.cluster_name (str) = my office\n"
        ),
        "systemctl": script_that_prints(SYSTEMCTL_OUTPUT),
        "journalctl": script_that_prints(
            "no connection: timed out\nno connection: refused\nthe vote is lost\n"
        ),
        "timedatectl": script_that_prints("no\n"),
        "ip": script_that_prints(IP_OUTPUT),
        "id": "echo root",
    }
    host = FakeRootHost(directory, **{**defaults, **programs})
    (host.root / "systemd/system").mkdir(parents=True)
    (host.root / "corosync/corosync.conf").write_text(
        CONF.replace("host: 192.0.2.20", f"host: 127.0.0.1\n      port: {free_port()}")
    )
    return host


def convert_to_proxmox(host):
    """Copy corosync.conf to /etc/pve, by which a Proxmox VE node is recognized."""
    conf_text = (host.root / "corosync/corosync.conf").read_text()
    (host.root / "pve").mkdir()
    (host.root / "pve/corosync.conf").write_text(conf_text)


def test_collects_healthy_node(tmp_path):
    host = fake_host(tmp_path)
    node = collect(host, is_this_host=True)
    assert node.where == "n1"
    assert node.conf_path == "/etc/corosync/corosync.conf"
    assert node.clock_ahead_s is None
    assert node.clock_synchronized is False
    assert node.conf_text == (host.root / "corosync/corosync.conf").read_text()
    assert node.units == (
        SystemdUnit("corosync", is_active=True, is_enabled=True),
        SystemdUnit("corosync-qdevice", is_active=False, is_enabled=False, has_failed=True),
    )
    assert node.runtime_conf == {"quorum.device.votes": "1", "totem.cluster_name": "my office"}
    assert node.quorum.total_votes == 3
    assert node.addresses == ("192.0.2.1", "2001:db8::1")
    assert node.arbitrator_addresses == ("127.0.0.1",)

    last_poll = "2026-11-24T04:13:14 (cast vote)"
    assert node.daemon == DaemonFacts(
        state="Connected",
        is_casting=True,
        qnetd_host="192.0.2.20:5403",
        algorithm="Fifty-Fifty split",
        tls="Supported",
        timeout_ms=10_000,
        heuristics="Fail",
        last_poll=last_poll,
    )
    assert node.probe.passed == ProbeStage.NOTHING
    assert node.probe.problem == "connection refused"
    assert node.database == DatabaseFacts(exists=False)


@pytest.mark.parametrize(("timer", "is_casting"), [("Yes", False), ("No", None)])
def test_poll_timer_without_vote_is_parsed(tmp_path, timer, is_casting):
    tool_output = QDEVICE_TOOL_OUTPUT.replace("Yes (cast vote)", timer)
    host = fake_host(tmp_path, corosync_qdevice_tool=script_that_prints(tool_output))

    node = collect_node.collect_quick(host)

    assert node.daemon.is_casting is is_casting


@pytest.mark.parametrize(
    ("address", "expected"), [("127.0.1.1", "127.0.1.1"), ("::1", "::1"), ("192.0.2.127", "")]
)
def test_loopback_ring_address_is_detected(tmp_path, address, expected):
    links = f"Local node ID 1, transport knet\nLINK ID 0 udp\n\taddr\t= {address}\n\tstatus:\n"
    host = fake_host(tmp_path, corosync_cfgtool=script_that_prints(links))

    node = collect_node.collect_quick(host)

    assert node.loopback_address == expected


@pytest.mark.parametrize(
    ("up", "down"),
    [
        ("nodeid:          2:\tconnected", "nodeid:          2:\tdisconnected"),
        (
            "nodeid  2:\tlink enabled:1\tlink connected:1",
            "nodeid  2:\tlink enabled:1\tlink connected:0",
        ),
    ],
    ids=["Corosync 3.1", "Corosync 3.0"],
)
def test_disconnected_link_is_detected(tmp_path, up, down):
    links = "".join(
        f"LINK ID {link} udp\n\taddr\t= 192.0.2.1\n\tstatus:\n\t\t{state}\n"
        for link, state in enumerate((up, down, up))
    )
    host = fake_host(tmp_path, corosync_cfgtool=script_that_prints(links))

    assert collect_node.collect_quick(host).unreachable_by_link == {1: (2,)}


def test_collects_errors_of_stopped_daemons(tmp_path):
    host = fake_host(
        tmp_path,
        corosync_quorumtool="echo 'Cannot initialize' >&2; exit 1",
        corosync_qdevice_tool="echo 'no socket' >&2; exit 3",
    )
    node = collect_node.collect_quick(host)

    assert node.quorum is None
    assert node.quorum_problem == "Cannot initialize"
    assert node.quorum_hangs is False
    assert node.daemon is None
    assert node.daemon_problem == "no socket"
    assert node.daemon_hangs is False
    assert node.daemon_log == "the vote is lost"


def test_collects_why_the_conf_cannot_be_read(tmp_path):
    host = fake_host(tmp_path, cat="echo I/O error >&2; exit 1")
    assert collect(host, is_this_host=True).conf_problem == "I/O error"


def test_log_line_is_escaped(tmp_path):
    host = fake_host(tmp_path, corosync_qdevice_tool="exit 3", journalctl=r"printf '\033[2J'")
    assert collect_node.collect_quick(host).daemon_log == r"\x1b[2J"


def test_non_root_user_is_reported_as_the_cause(tmp_path):
    host = fake_host(tmp_path, id="echo ubuntu")
    with pytest.raises(
        UserError, match="only root can ask Corosync, but the commands run as ubuntu"
    ):
        collect(host, is_this_host=False)


def test_collects_last_connection_error_from_log(tmp_path):
    host = fake_host(
        tmp_path,
        corosync_qdevice_tool=script_that_prints(
            QDEVICE_TOOL_OUTPUT.replace("Connected", "Connect failed")
        ),
    )

    node = collect_node.collect_quick(host)

    assert node.daemon.state == "Connect failed"
    assert node.daemon_log == "no connection: refused"


def test_hung_daemons_time_out(tmp_path, monkeypatch):
    real_run = collect_node.run_with_timeout

    def run(host, *command, **options):
        # Any other command could exceed a short timeout on a busy machine.
        if command[0] in ("corosync-quorumtool", "corosync-qdevice-tool"):
            assert options["timeout_s"] == collect_node.QUICK_TIMEOUT_S
            options["timeout_s"] = 0.1
        return real_run(host, *command, **options)

    monkeypatch.setattr(collect_node, "run_with_timeout", run)
    host = fake_host(tmp_path, corosync_quorumtool="sleep 60", corosync_qdevice_tool="sleep 60")

    node = collect_node.collect_quick(host)

    assert node.quorum is None
    assert node.quorum_hangs is True
    assert node.daemon is None
    assert node.daemon_hangs is True


@pytest.mark.parametrize(
    ("before", "stops_early"),
    [("shutdown.target", True), ("shutdown.target pve-ha-lrm.service", False)],
)
def test_collects_shutdown_order_on_proxmox(tmp_path, before, stops_early):
    host = fake_host(
        tmp_path, systemctl=script_that_prints(f"{SYSTEMCTL_OUTPUT}\nBefore={before}\n")
    )
    assert collect(host, is_this_host=True).stops_before_guests is False

    convert_to_proxmox(host)
    assert collect(host, is_this_host=True).stops_before_guests is stops_early


def test_collects_missing_and_outdated_guard_files(tmp_path):
    host = fake_host(tmp_path)
    node = collect(host, is_this_host=True)
    assert node.missing_guard_files == tuple(file.path for file in REPORT_FILES)

    (host.root / "debian_version").touch()
    node = collect(host, is_this_host=True)
    assert node.missing_guard_files == tuple(file.path for file in UPGRADE_HOOK + REPORT_FILES)

    convert_to_proxmox(host)
    (host.root / "sbin").mkdir()
    assert CLUSTER_COMMAND.path in collect(host, is_this_host=True).missing_guard_files

    for file in (TAKE_OVER, CLUSTER_COMMAND):
        (host.root / "sbin" / file.name).write_text("old")
    node = collect(host, is_this_host=True)
    assert node.missing_guard_files == tuple(file.path for file in ALL_FILES if file != TAKE_OVER)
    assert node.outdated_guard_files == (TAKE_OVER.path,)


def test_node_without_systemd_has_no_units(tmp_path):
    host = fake_host(tmp_path)
    (host.root / "systemd/system").rmdir()
    assert collect_node.collect_quick(host).units == ()


def test_proxmox_conf_takes_precedence(tmp_path):
    host = fake_host(tmp_path)
    (host.root / "pve").mkdir()
    (host.root / "pve/corosync.conf").write_text("other\n")
    node = collect(host, is_this_host=True)

    assert node.conf_path == "/etc/pve/corosync.conf"
    assert node.conf_text == "other\n"
    assert node.probe is None, "the file names no arbitrator"
    assert node.database is None, "the file names no arbitrator"


def test_local_conf_is_read_if_pmxcfs_hangs(tmp_path):
    host = fake_host(
        tmp_path, cat=f'case $1 in */pve/*) exit {EXIT_TIMEOUT} ;; esac; exec /bin/cat "$@"'
    )

    node = collect_node.collect_quick(host)

    assert node.conf_path == "/etc/corosync/corosync.conf"
    assert "office" in node.conf_text


def test_unresolvable_name_is_reported(tmp_path):
    node = collect(fake_host(tmp_path, getent="exit 2"), is_this_host=True)
    assert node.arbitrator_addresses == ()
    assert node.resolve_problem == "status 2"
    assert node.probe is None


@pytest.mark.parametrize(
    ("date_output", "offset_s"), [("$(($(date +%s) + 100)).5", 100.5), ("odd", None)]
)
def test_clock_offset_is_measured(tmp_path, date_output, offset_s):
    host = fake_host(tmp_path, date=f"PATH={os.environ['PATH']}; echo {date_output}")

    node = collect(host, is_this_host=False)

    expected = None if offset_s is None else pytest.approx(offset_s, abs=10)
    assert node.clock_ahead_s == expected


def test_node_is_detected_by_corosync_conf(tmp_path):
    host = fake_host(tmp_path)
    assert collect_node.is_node(host)
    (host.root / "corosync/corosync.conf").unlink()
    assert not collect_node.is_node(host)


def test_cmap_is_used_if_conf_is_invalid(tmp_path):
    lines = "".join(
        f"quorum.device.net.{key} (str) = {value}\n"
        for key, value in (("host", "127.0.0.1"), ("port", free_port()))
    )
    host = fake_host(tmp_path, corosync_cmapctl=script_that_prints(lines))
    (host.root / "corosync/corosync.conf").write_text("quorum {\n  two_node: 1 # broken since\n}\n")
    node = collect(host, is_this_host=True)

    assert node.arbitrator_addresses == ("127.0.0.1",)
    assert node.probe.passed == ProbeStage.NOTHING


def read_database(host):
    with private_temp_directory() as directory:
        assert directory.stat().st_mode & 0o777 == 0o700
        credentials = read_certificates(host, directory)
    assert not directory.exists(), "the copy of the key must be removed"
    return credentials.database


@pytest.mark.parametrize("with_certificate", [True, False])
def test_reads_node_certificates(tmp_path, with_certificate):
    now = datetime.now(UTC)
    key = signing.new_key()
    cluster_key = signing.new_key()
    authority = signing.new_authority(key, now)
    certificate = signing.sign_cluster_certificate(
        cluster_key.public_key(), "office", authority, now
    )
    entries = [nss_write.NewEntry("QNet CA", authority.certificate, key, is_ca=True)]
    if with_certificate:
        entries.append(nss_write.NewEntry("Cluster Cert", certificate, cluster_key, is_ca=False))
    host = FakeRootHost(tmp_path)
    directory = host.root / "corosync/qdevice/net/nssdb"
    directory.mkdir(parents=True)
    nss_write.write(directory, entries, directory)
    directory.chmod(0o770)
    summary = summarize_certificate(certificate) if with_certificate else None

    assert read_database(host) == DatabaseFacts(
        exists=True,
        mode=0o770,
        problem="",
        hint="",
        authorities=(summarize_certificate(authority.certificate),),
        certificate=summary,
        has_key=with_certificate,
        has_trusted_issuer=with_certificate,
    )


def test_corrupt_database_is_reported(tmp_path):
    host = FakeRootHost(tmp_path)
    directory = host.root / "corosync/qdevice/net/nssdb"
    directory.mkdir(parents=True)
    (directory / "cert9.db").write_bytes(b"no database")
    database = read_database(host)

    assert database.exists
    assert "/etc/corosync/qdevice/net/nssdb/cert9.db" in database.problem
