"""Tests for inspecting a running cluster before it is changed.

The fake cluster has the hosts n1 and n2, which corosync.conf calls pve1 and pve2.
"""

from types import SimpleNamespace

import pytest

from tests.support.fakes.node_hosts import create_fake_cluster
from tests.support.samples.corosync_confs import PROXMOX, with_nodes
from tests.support.samples.quorumtool_output import (
    MEMBERS_WITH_DEVICE,
    MEMBERS_WITHOUT_DEVICE,
    QUORUM_HEADER,
)
from thirdvote.errors import UserError
from thirdvote.node_setup.execution.host import EXIT_NOT_EXECUTABLE, EXIT_NOT_FOUND, CommandResult
from thirdvote.node_setup.nodes import running_cluster
from thirdvote.node_setup.nodes.network_path import check_vote_port
from thirdvote.node_setup.nodes.running_cluster import (
    CONF_PATH,
    PROXMOX_CONF_PATH,
    MemberReport,
    check_ready,
    connect_from_node,
    connect_from_outside,
    inspect_node,
    parse_quorum,
    reload,
)

INQUORATE_HEADER = QUORUM_HEADER.replace("Quorate:          Yes", "Quorate:          No")


def test_quorum_with_device_is_parsed():
    quorum = parse_quorum(QUORUM_HEADER + MEMBERS_WITH_DEVICE)

    assert quorum.node == 1
    assert quorum.quorate is True
    assert quorum.expected_votes == 3
    assert quorum.total_votes == 3
    assert quorum.quorum == 2
    assert quorum.members == {
        1: MemberReport(votes=1, device="A,V,NMW"),
        2: MemberReport(votes=1, device="A,V,NMW"),
    }
    assert quorum.device_votes == 1
    assert quorum.node_votes == 2
    assert quorum.has_device_vote is True


def test_blocked_quorum_without_device_is_parsed():
    quorum = parse_quorum(
        INQUORATE_HEADER.replace("2  \n", "2 Activity blocked\n") + MEMBERS_WITHOUT_DEVICE
    )

    assert quorum.quorate is False
    assert quorum.quorum == 2
    assert quorum.members == {
        1: MemberReport(votes=1, device=None),
        2: MemberReport(votes=2, device=None),
    }
    assert quorum.device_votes is None
    assert quorum.node_votes == 3
    assert quorum.has_device_vote is False
    assert quorum.waits_for_all is False


def test_wait_for_all_flag_is_parsed():
    quorum = parse_quorum(
        INQUORATE_HEADER.replace("Quorate Qdevice", "2Node WaitForAll") + MEMBERS_WITHOUT_DEVICE
    )

    assert quorum.waits_for_all is True


def test_node_name_is_not_mistaken_for_device_state():
    """In the Qdevice column, "NR" would mean "not registered"."""
    quorum = parse_quorum(QUORUM_HEADER + MEMBERS_WITHOUT_DEVICE.replace("n2", "NRx"))

    assert quorum.members[2] == MemberReport(votes=2, device=None)


@pytest.mark.parametrize(
    "table",
    [
        MEMBERS_WITH_DEVICE.replace("A,V,NMW n2", "     NR n2"),
        MEMBERS_WITH_DEVICE.replace(" A,V,NMW n2", "A,NV,NMW n2"),
        MEMBERS_WITH_DEVICE.replace(" A,V,NMW n1", "NA,V,NMW n1"),
        MEMBERS_WITH_DEVICE.replace(
            "0          1            Qdevice", "0          0            Qdevice (votes 1)"
        ),
    ],
    ids=["not registered", "not voting", "not alive", "no votes"],
)
def test_device_must_vote_on_all_nodes(table):
    assert not parse_quorum(QUORUM_HEADER + table).has_device_vote


@pytest.mark.parametrize(
    "text",
    [
        "",
        "x",
        QUORUM_HEADER.replace("Node ID", "Node"),
        QUORUM_HEADER.replace("Total votes:      3", "Total votes:      x"),
    ],
    ids=["empty", "garbage", "no node ID", "votes are not a number"],
)
def test_unexpected_quorumtool_output_is_an_error(text):
    with pytest.raises(UserError, match="does not show votes"):
        parse_quorum(text)


class FakeReloadHost:
    """A node whose reloads return the given results in order."""

    name = "n1"

    def __init__(self, *results):
        self.results = list(results)

    def run(self, *command, data=b""):
        assert command == ("corosync-cfgtool", "-R")
        return self.results.pop(0)


@pytest.mark.parametrize("status", [6, 0], ids=["Corosync 3.1.7", "Corosync 3.1.9"])
def test_reload_is_retried_only_while_ring_forms(monkeypatch, status):
    monkeypatch.setattr(running_cluster, "_RELOAD_RETRY_INTERVAL_S", 0.0)
    busy = CommandResult(status, b"", "Could not reload configuration. Error CS_ERR_TRY_AGAIN\n")
    invalid = CommandResult(
        status, b"", "Could not reload configuration. Error CS_ERR_INVALID_PARAM\n"
    )
    success = CommandResult(0, b"Reloading corosync.conf...\nDone\n", "")
    assert reload(FakeReloadHost(busy, busy, success)) == success
    assert reload(FakeReloadHost(invalid, success)).status != 0

    monkeypatch.setattr(running_cluster, "RING_FORMATION_TIMEOUT_S", 0.0)
    assert reload(FakeReloadHost(busy, success)).status != 0


@pytest.fixture
def fake_cluster(tmp_path):
    return create_fake_cluster(tmp_path, PROXMOX)


def connect(fake_cluster, local_node=1):
    """Inspect the cluster as a command that runs on `local_node` does."""
    hosts_by_id = {host.node_id: host for host in fake_cluster.hosts}
    local_host = hosts_by_id[local_node]
    return connect_from_node(
        local_host, inspect_node(local_host), lambda node: hosts_by_id[node.node_id]
    )


def test_local_node_comes_first(fake_cluster):
    cluster = connect(fake_cluster, local_node=2)

    names = [(entry.host.name, entry.node.name) for entry in cluster.reachable_nodes]
    assert names == [("n2", "pve2"), ("n1", "pve1")]


def test_inspected_node_comes_first(fake_cluster):
    first, second = fake_cluster.hosts

    cluster = connect_from_outside([second, first], inspect_node(second))

    assert [entry.node.node_id for entry in cluster.reachable_nodes] == [2, 1]


def test_every_node_must_be_named_once(fake_cluster):
    inspection = inspect_node(fake_cluster.hosts[0])
    with pytest.raises(UserError, match="more nodes than you named: pve2"):
        connect_from_outside(fake_cluster.hosts[:1], inspection)
    with pytest.raises(UserError, match="or named twice"):
        connect_from_outside([*fake_cluster.hosts, fake_cluster.hosts[0]], inspection)


def test_proxmox_conf_path_is_detected(fake_cluster):
    assert connect(fake_cluster).conf_path == CONF_PATH

    for host in fake_cluster.hosts:
        host.path(PROXMOX_CONF_PATH).parent.mkdir(parents=True)
        host.path(PROXMOX_CONF_PATH).write_text(PROXMOX)
    assert connect(fake_cluster).conf_path == PROXMOX_CONF_PATH

    for host in fake_cluster.hosts:
        host.path(PROXMOX_CONF_PATH).write_text(PROXMOX.replace("  config_version: 7\n", ""))
    with pytest.raises(UserError, match=r"no totem\.config_version"):
        connect(fake_cluster)


def test_conf_with_byte_order_mark_names_node(fake_cluster):
    """Editors on Windows add an invisible byte order mark."""
    fake_cluster.hosts[1].path(CONF_PATH).write_text(PROXMOX, encoding="utf-8-sig")
    with pytest.raises(UserError, match=r"^n2: corosync\.conf begins with an invisible character"):
        connect(fake_cluster)


def test_nodes_may_log_differently(fake_cluster):
    fake_cluster.hosts[1].path(CONF_PATH).write_text(PROXMOX.replace("debug: off", "debug: on"))

    assert len(connect(fake_cluster).hosts) == 2


def test_all_nodes_need_the_same_file(fake_cluster):
    older_conf = PROXMOX.replace("config_version: 7", "config_version: 6")
    fake_cluster.hosts[1].path(CONF_PATH).write_text(older_conf)

    message = r"corosync\.conf differs between n2 and n1: totem\.config_version"
    with pytest.raises(UserError, match=message) as raised:
        connect(fake_cluster)

    assert CONF_PATH in raised.value.hint


def test_other_node_without_conf_is_an_error(fake_cluster):
    fake_cluster.hosts[1].path(CONF_PATH).unlink()

    with pytest.raises(UserError, match=f"n2 has no {CONF_PATH}"):
        connect(fake_cluster)


def test_host_must_be_running_cluster_node(fake_cluster):
    """Each further fault hides the previous one."""
    first = fake_cluster.hosts[0]
    first.path(CONF_PATH).write_text(PROXMOX.replace("nodeid: 1", "nodeid: 5"))
    with pytest.raises(UserError, match=r"node 1 runs, but it is not in corosync\.conf"):
        inspect_node(first)

    first.failing_commands = {"corosync-quorumtool"}
    with pytest.raises(UserError, match=r"n1 does not report its votes: .* has failed"):
        inspect_node(first)

    first.path(CONF_PATH).unlink()
    with pytest.raises(UserError, match=f"n1 is in no cluster: it has no {CONF_PATH}"):
        inspect_node(first)


@pytest.mark.parametrize(
    ("status", "stderr", "message"),
    [
        (EXIT_NOT_FOUND, "no libcmap", "n1 does not seem to be a cluster node: no libcmap"),
        (EXIT_NOT_EXECUTABLE, "not allowed", "n1 does not report its votes: not allowed"),
    ],
)
def test_host_that_cannot_run_corosync_tools_is_rejected(
    fake_cluster, monkeypatch, status, stderr, message
):
    first = fake_cluster.hosts[0]
    results = {"corosync-quorumtool": CommandResult(status, b"", stderr)}
    success = CommandResult(0, b"", "")
    monkeypatch.setattr(first, "run", lambda program, *_, **__: results.get(program, success))

    with pytest.raises(UserError, match=message):
        inspect_node(first)


def test_corosync_2_error_precedes_conf_error(fake_cluster, monkeypatch):
    """SLES 12 and 15 ship Corosync 2, some of whose settings version 3 rejects."""
    first = fake_cluster.hosts[0]
    first.path(CONF_PATH).write_text("of version 2")
    real_run = first.run

    def run(*command, **options):
        if command == ("corosync", "-v"):
            return SimpleNamespace(status=0, text="Corosync Cluster Engine, version '2.4.5'\n")
        return real_run(*command, **options)

    monkeypatch.setattr(first, "run", run)

    message = r"n1: Corosync 2\.4\.5 runs there, and thirdvote needs version 3"
    with pytest.raises(UserError, match=message):
        inspect_node(first)


def test_corosync_3_is_accepted():
    assert running_cluster.parse_version_error("Corosync Cluster Engine, version '3.1.7'") == ""


def test_all_nodes_must_be_online(fake_cluster):
    fake_cluster.members([1])
    with pytest.raises(
        UserError, match="n1 does not see all nodes of the cluster: pve2 is missing"
    ):
        check_ready(connect(fake_cluster))


def test_all_missing_nodes_are_named(tmp_path):
    fake_cluster = create_fake_cluster(tmp_path, with_nodes(PROXMOX, 4), count=4)
    fake_cluster.members([1])
    with pytest.raises(
        UserError, match=r"n1 does not see all nodes of the cluster: \w+, \w+, \w+ are missing"
    ):
        check_ready(connect(fake_cluster))


def test_corosync_conf_must_be_writable(fake_cluster):
    fake_cluster.hosts[1].failing_commands = {'sh -c test -w "$1"'}
    with pytest.raises(UserError, match=f"{CONF_PATH} on n2 cannot be written"):
        check_ready(connect(fake_cluster))


def test_dns_failure_on_one_node_is_reported(fake_cluster):
    """Only node 2 cannot resolve the name. In a fake program, $NUMBER is the node ID."""
    programs = fake_cluster.folder / "programs"
    (programs / "getent").write_text(
        "#!/bin/sh\n[ $NUMBER = 2 ] || echo '10.0.0.9 STREAM witness.home.lan'\n"
    )
    (programs / "getent").chmod(0o755)
    unknown = "bash: witness.home.lan: Temporary failure in name resolution"
    (programs / "timeout").write_text(
        f"#!/bin/sh\n[ $NUMBER = 2 ] || exit 0\necho '{unknown}' >&2\nexit 1\n"
    )

    with pytest.raises(
        UserError,
        match=(
            r"^n2 finds no address for .*witness\.home\.lan .temporary failure in "
            r"name resolution"
        ),
    ) as raised:
        check_vote_port(fake_cluster.hosts, "witness.home.lan", 5403)
    assert "run this on n2: echo '10.0.0.9 witness.home.lan' >> /etc/hosts" in raised.value.hint
    assert "port" not in raised.value.hint


def test_arbitrator_must_be_reachable(fake_cluster):
    """The fake nodes can connect to every address except 10.0.0.66."""
    check_vote_port(fake_cluster.hosts, "10.0.0.9", 5403)
    with pytest.raises(
        UserError, match=r"n1 cannot connect to the arbitrator at 10\.0\.0\.66, port 5404"
    ):
        check_vote_port(fake_cluster.hosts, "10.0.0.66", 5404)


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        ("Connection refused", "Docker must publish it"),
        ("No route to host", "the network or VPN is up"),
    ],
)
def test_hint_for_the_vote_port_fits_the_error(fake_cluster, error, advice):
    timeout = fake_cluster.folder / "programs" / "timeout"
    timeout.write_text(f"#!/bin/sh\necho 'bash: connect: {error}' >&2\nexit 1\n")
    with pytest.raises(UserError) as raised:
        check_vote_port(fake_cluster.hosts, "10.0.0.9", 5403)
    assert advice in raised.value.hint


@pytest.mark.parametrize(("status", "reason"), [(124, "no answer"), (125, "timeout: cannot fork")])
def test_vote_port_has_no_answer_only_after_the_timeout(fake_cluster, status, reason):
    timeout = fake_cluster.folder / "programs" / "timeout"
    timeout.write_text(f"#!/bin/sh\necho 'timeout: cannot fork' >&2\nexit {status}\n")
    with pytest.raises(UserError, match=reason):
        check_vote_port(fake_cluster.hosts, "10.0.0.9", 5403)
