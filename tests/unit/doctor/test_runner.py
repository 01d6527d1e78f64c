"""Tests for how doctor selects the hosts to examine, and how `--fix` runs repairs."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.fakes.node_hosts import create_fake_cluster
from tests.support.samples.doctor_facts import (
    CONF,
    make_arbitrator_facts,
    make_node_facts,
    make_quorum_status,
)
from thirdvote.core.portable.quorum_device import Dependency
from thirdvote.core.settings import Settings
from thirdvote.doctor import collect_arbitrator, collect_node
from thirdvote.doctor.observations import ControlSocketState, NodeFacts, SystemdUnit
from thirdvote.doctor.runner import DoctorOptions, FixResult, examine, run_repairs
from thirdvote.errors import UserError
from thirdvote.explain.findings import Finding, FindingKind
from thirdvote.node_setup.execution.host import LocalHost, SshMultiplexer
from thirdvote.node_setup.failover import dependencies


class DependencyQuery(NamedTuple):
    """The nodes and the arbitrator whose dependencies doctor looked up."""

    reachable: list[tuple[int, str]]
    manual: list[int]
    arbitrator: str


class FakeHosts:
    """Replaces the collectors with canned facts, and records which nodes are examined."""

    def __init__(self, monkeypatch):
        self.nodes: dict[str, NodeFacts] = {}
        self.has_arbitrator = self.has_stock = False
        self.examined: list[str] = []
        monkeypatch.setattr(
            collect_arbitrator, "is_arbitrator", lambda settings: self.has_arbitrator
        )
        monkeypatch.setattr(
            collect_arbitrator, "collect", lambda host, settings: make_arbitrator_facts()
        )
        monkeypatch.setattr(collect_arbitrator, "is_stock_arbitrator", lambda: self.has_stock)
        monkeypatch.setattr(
            collect_arbitrator, "collect_stock", lambda host: make_arbitrator_facts(is_stock=True)
        )
        monkeypatch.setattr(collect_node, "is_node", lambda host: host.name in self.nodes)
        monkeypatch.setattr(collect_node, "collect", self._collect)
        monkeypatch.setattr(collect_node, "is_clock_synchronized", lambda host: True)
        monkeypatch.setattr(
            "thirdvote.doctor.runner.connect_to_node",
            lambda entry, *rest: LocalHost(entry.label),
        )
        monkeypatch.setattr(dependencies, "find_dependencies", self._find_dependencies)

    def _find_dependencies(self, cluster, arbitrator, port):
        self.dependency_query = DependencyQuery(
            reachable=[(entry.node.node_id, entry.host.name) for entry in cluster.reachable_nodes],
            manual=[node.node_id for node in cluster.manual_nodes],
            arbitrator=arbitrator,
        )
        return (Dependency("arbitrator", 2),)

    def _collect(self, host, is_this_host):
        self.examined.append(host.name)
        if host.name not in self.nodes:
            raise UserError(f"{host.name} can not be reached", "copy a key")
        assert is_this_host == (host.name == "this host")
        return self.nodes[host.name]


@pytest.fixture
def hosts(monkeypatch):
    return FakeHosts(monkeypatch)


def run_examine(*node_names, role=None, local_only=False):
    options = DoctorOptions(
        Settings(control="c"), role=role, node_names=node_names, local_only=local_only, ssh=("ssh",)
    )
    return examine(options, SshMultiplexer(Path("/nowhere")))


def test_host_must_be_an_arbitrator_or_a_node(hosts, monkeypatch):
    monkeypatch.setattr("thirdvote.common.storage.data_lock.find_running_instances", dict)
    with pytest.raises(UserError, match="neither an arbitrator nor a node"):
        run_examine()

    # An explicit role is examined anyway, so that the findings show what is missing.
    observations = run_examine(role="arbitrator").observations
    assert len(observations.arbitrators) == 1


def test_error_names_moved_data_directory(hosts, monkeypatch):
    monkeypatch.setattr(
        "thirdvote.common.storage.data_lock.find_running_instances", lambda: {7: "/srv/moved"}
    )
    with pytest.raises(UserError, match="does not use the data directory") as caught:
        run_examine()

    assert caught.value.hint == "run `thirdvote doctor --data /srv/moved`"


def test_both_arbitrators_of_a_host_are_examined(hosts):
    hosts.has_arbitrator = hosts.has_stock = True
    observations = run_examine().observations

    assert [host.is_stock for host in observations.arbitrators] == [False, True]
    assert observations.nodes == ()
    assert observations.clock_synchronized is True


def test_other_nodes_of_the_cluster_are_examined(hosts):
    hosts.nodes = {
        "this host": make_node_facts(where="this host"),
        "n2": make_node_facts(
            where="n2",
            addresses=("192.0.2.2",),
            quorum=make_quorum_status("A,V,NMW", "A,V,NMW", own=2),
        ),
    }
    collected = run_examine()

    assert [host.where for host in collected.observations.nodes] == ["n1 (this host)", "n2"]
    assert {"this host", "n1 (this host)", "n2"} == collected.hosts.keys()
    assert hosts.dependency_query == DependencyQuery(
        reachable=[(1, "this host"), (2, "n2")], manual=[], arbitrator="192.0.2.20"
    )
    assert collected.observations.dependencies == (Dependency("arbitrator", 2),)

    observations = run_examine(local_only=True).observations
    assert [host.where for host in observations.nodes] == ["n1 (this host)"]
    assert hosts.dependency_query == DependencyQuery(
        reachable=[(1, "this host")], manual=[2], arbitrator="192.0.2.20"
    )


@pytest.mark.parametrize(
    "changes", [{"quorum": None}, {"quorum": make_quorum_status("A,V,NMW", "A,V,NMW")}]
)
def test_node_finds_itself_in_node_list(hosts, changes):
    """If Corosync is not running, the node is identified by its addresses."""
    hosts.nodes = {"this host": make_node_facts(where="this host", **changes)}
    observations = run_examine().observations

    assert [host.where for host in observations.nodes] == ["n1 (this host)"]
    hints = {name: error.hint for name, error in observations.unreachable_nodes.items()}
    assert hints == {"n2": "copy a key"}


def test_invalid_conf_yields_no_peers(hosts):
    hosts.nodes = {"this host": make_node_facts(where="this host", conf_text="}")}
    assert [host.where for host in run_examine().observations.nodes] == ["this host"]
    assert hosts.examined == ["this host"]


def test_named_nodes_replace_local_node(hosts):
    hosts.has_arbitrator = True
    hosts.nodes = {"a": make_node_facts(where="a", conf_text=CONF), "this host": make_node_facts()}
    observations = run_examine("a", "b").observations

    assert [host.where for host in observations.nodes] == ["a"]
    assert [*observations.unreachable_nodes] == ["b"]
    assert observations.nodes[0].tune_command == "thirdvote tune a b", "this host is in no cluster"


def test_role_limits_what_is_examined(hosts):
    hosts.has_arbitrator = True
    hosts.nodes = {"this host": make_node_facts(where="this host")}
    assert run_examine(role="arbitrator").observations.nodes == ()
    assert run_examine(role="node").observations.arbitrators == ()


def test_unused_arbitrator_on_node_is_skipped(hosts, monkeypatch):
    """Installing the package on a node also starts an arbitrator there."""
    hosts.has_arbitrator = True
    hosts.nodes = {"this host": make_node_facts(where="this host")}
    disabled = SystemdUnit("thirdvote", is_enabled=False, is_active=False)
    enabled = SystemdUnit("thirdvote", is_enabled=True, is_active=False)
    for unit, count in ((disabled, 0), (enabled, 1)):
        stopped = make_arbitrator_facts(
            control_state=ControlSocketState.NOT_RUNNING, status={}, units=(unit,)
        )
        monkeypatch.setattr(
            collect_arbitrator, "collect", lambda host, settings, stopped=stopped: stopped
        )
        assert len(run_examine().observations.arbitrators) == count
        assert len(run_examine(role="arbitrator").observations.arbitrators) == 1


# The corosync.conf that Debian's package installs.
DEBIAN_DEFAULT_CONF = (
    CONF[: CONF.index("nodelist {")]
    + "quorum {\n  provider: corosync_votequorum\n}\nnodelist {\n  node {\n    nodeid: 1\n  }\n}\n"
)


@pytest.mark.parametrize("changes", [{"quorum": None}, {"quorum": make_quorum_status(None)}])
def test_default_corosync_on_arbitrator_is_not_a_node(hosts, changes):
    hosts.nodes = {
        "this host": make_node_facts(
            where="this host", conf_text=DEBIAN_DEFAULT_CONF, runtime_conf={}, **changes
        )
    }
    assert len(run_examine().observations.nodes) == 1

    hosts.has_arbitrator = True
    assert run_examine().observations.nodes == ()
    assert len(run_examine(role="node").observations.nodes) == 1


def test_stopped_arbitrator_without_unit_is_examined(hosts, monkeypatch):
    """Without the package there is no systemd unit. Corosync is installed but unconfigured."""
    hosts.has_arbitrator = True
    hosts.nodes = {
        "this host": make_node_facts(
            where="this host", conf_text=DEBIAN_DEFAULT_CONF, runtime_conf={}, quorum=None
        )
    }
    monkeypatch.setattr(
        collect_arbitrator,
        "collect",
        lambda host, settings: make_arbitrator_facts(
            control_state=ControlSocketState.NOT_RUNNING, status={}, units=()
        ),
    )
    observations = run_examine().observations

    assert len(observations.arbitrators) == 1
    assert observations.nodes == ()


def run_fix(*command, host=None, where="n1"):
    """Repair two identical findings. Return the results and the announced steps."""
    finding = Finding(FindingKind.DATA_OPEN, where, "open", fix=command)
    hosts = {"n1": host or LocalHost("n1")}
    messages = []
    results = run_repairs([finding, finding], hosts, messages.append)
    return results, messages


def test_fix_is_announced_and_run_once(tmp_path):
    path = tmp_path / "a file"
    path.touch(mode=0o644)
    results, messages = run_fix("chmod", "600", str(path))

    assert messages == [f"n1: chmod 600 '{path}'"]
    assert results == [FixResult(where="n1", command=f"chmod 600 '{path}'", problem="")]
    assert path.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("name", ["link", "linked/key"])
def test_fix_follows_no_link(tmp_path, name):
    (tmp_path / "key").touch(mode=0o600)
    (tmp_path / "link").symlink_to("key")
    (tmp_path / "linked").symlink_to(".")
    (result,), _ = run_fix("chmod", "755", str(tmp_path / name))

    assert "is a link" in result.problem
    assert (tmp_path / "key").stat().st_mode & 0o777 == 0o600


def test_failed_fix_reports_error(tmp_path):
    (result,), _ = run_fix("chmod", "600", str(tmp_path / "none"))

    assert "No such file" in result.problem


def test_fix_on_unreachable_host_reports_error(tmp_path):
    host = create_fake_cluster(tmp_path, "").hosts[0]
    host.failing_commands = {"unreachable"}

    (result,), _ = run_fix("systemctl", "start", "corosync-qdevice", host=host)

    assert "reached" in result.problem


@pytest.mark.parametrize(
    "command",
    ["systemctl stop corosync", "rm -r x", "corosync-cfgtool -H", "systemctl restart x", ""],
)
def test_only_safe_commands_are_run(command):
    results, messages = run_fix(*command.split())

    assert results == []
    assert messages == []


def test_fix_is_skipped_on_unexamined_host():
    results, messages = run_fix("chmod", "600", "x", where="node 2, as n1 sees it")

    assert results == []
    assert messages == []


def test_same_node_id_in_other_cluster_is_ignored(hosts, monkeypatch):
    clusters = []
    monkeypatch.setattr(
        dependencies,
        "find_dependencies",
        lambda cluster, arbitrator, port: clusters.append(cluster),
    )
    hosts.nodes = {
        "a": make_node_facts(where="a"),
        "b": make_node_facts(where="b", conf_text=CONF.replace("192.0.2.1\n", "198.51.100.1\n")),
    }
    run_examine("a", "b")

    assert [entry.host.name for entry in clusters[0].reachable_nodes] == ["a"]
