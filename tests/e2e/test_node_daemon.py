"""Tests for `thirdvote node` beside a real Corosync: status, logs, cleanup and recovery.

The tests that use `cluster` share two nodes, which are restored before each test. `cluster.watch`
follows what each node's Corosync reports, and passes these states to a condition by node ID.
"""

import json
import re
import shutil
import sqlite3
import time
from contextlib import closing
from dataclasses import replace
from functools import partial

import pytest

from tests.e2e.lab.arbitrator import QnetdArbitrator, ThirdvoteArbitrator
from tests.e2e.lab.bare import without_device
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.node import corosync_conf
from tests.e2e.lab.node_daemon import WAIT_TIMEOUT_S, read_daemon_log, wait_until
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings
from tests.e2e.lab.watch import OVERLAP_RESOLUTION_S
from tests.support.shared_libraries import find_shared_library

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


# The retry interval has reached its maximum by then, so a longer outage would show nothing more.
LONG_OUTAGE_S = 15.0

MAX_RECONNECT_S = 12

# After the other tests of this file, the daemon uses about 40 MiB on Python 3.15.
MAX_RESIDENT_KB = 42 * 1024

TIMEOUT_KEY = "quorum.device.timeout"
SYNC_TIMEOUT_KEY = "quorum.device.sync_timeout"

# The values that the daemon gives these keys while it has the default lease of one second.
LEASE_TIMEOUT = "500"
LEASE_SYNC_TIMEOUT = "2000"

# The status lines that must exist for Proxmox VE.
PROXMOX_LABELS = {"Algorithm", "Last poll call", "Model", "QNetd host", "State", "Tie-breaker"}

BOTH_NODES = frozenset({1, 2})

# Status lines that vary between nodes or over time.
VOLATILE_LABELS = (
    "Node ID",
    "Last poll call",
    "Connected since",
    "Echo reply received",
    "Ring ID",
    "Poll timer running",
)


@pytest.fixture(scope="module")
def shared_cluster(real_nodes, tmp_path_factory, certificates):
    settings = Settings(own_daemons=BOTH_NODES, token_ms=QUICK_TOKEN_MS)
    create_arbitrator = partial(ThirdvoteArbitrator, options=("--log-level", "debug"))
    directory = tmp_path_factory.mktemp("own")
    with running_cluster(settings, 2, create_arbitrator, directory, certificates) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster):
    shared_cluster.restore()
    return shared_cluster


def cmap_value(node, key):
    """Return a value from Corosync's configuration map, or "" if the key does not exist."""
    output = node.run("corosync-cmapctl", "-g", key, check=False)
    return output.rpartition("= ")[2].strip() if "=" in output else ""


def wait_until_third_vote_is_lost(cluster):
    cluster.watch.wait(
        lambda states: all(state.total_votes == 2 for state in states.values()),
        WAIT_TIMEOUT_S,
        "the third vote is gone",
    )


def wait_until_node_1_is_quorate_alone(cluster):
    cluster.watch.wait(
        lambda states: states[1].is_quorate_alone, WAIT_TIMEOUT_S, "node 1 is quorate alone"
    )


def wait_for_lease_timeout(node):
    """Wait until the daemon has set the device timeout again, which a reload reverts."""
    wait_until(lambda: cmap_value(node, TIMEOUT_KEY) == LEASE_TIMEOUT, "the timeout is set again")


def build_conf(cluster, version):
    return corosync_conf(cluster.settings, cluster.nodes, cluster.arbitrator.address, version)


def write_and_reload(cluster, conf):
    """Write corosync.conf on all nodes, and reload it."""
    for node in cluster.nodes:
        authkey = (node.etc / "authkey").read_bytes()
        node.configure(conf, authkey)
    cluster.node(1).reload()


def run_thirdvote(node, *arguments):
    return node.run(node.python, "-m", "thirdvote", *arguments)


def stable_lines(text):
    """Return the status lines that are the same on all nodes.

    The node states are sorted, because Corosync lists the local node last.
    """
    lines = [line for line in text.splitlines() if not line.startswith(VOLATILE_LABELS)]
    states = sorted(line.partition("Node ID = ")[2] for line in lines if ", State = " in line)
    return [line for line in lines if ", State = " not in line] + states


def labels(text):
    """Return the label of each "Label: value" line."""
    return [line.split(":")[0] for line in text.splitlines() if re.match(r"[A-Za-z].*:", line)]


def test_stock_tools_report_daemon_state(cluster):
    node = cluster.node(1)

    status = node.qdevice_tool("-v")
    quorum_status = node.quorumtool()

    assert "Poll timer running:\tYes (cast vote)" in status
    assert "State:\t\t\tConnected" in status
    assert set(labels(status)) >= PROXMOX_LABELS
    # The device's flags mean alive, voting and no master wins.
    assert re.search(r"1 +1 +A,V,NMW n1 \(local\)", quorum_status)


def test_arbitrator_reports_leases(cluster):
    (report,) = json.loads(cluster.arbitrator.thirdvote("clusters", "--json"))
    details = cluster.arbitrator.thirdvote("clusters", cluster.settings.cluster_name)

    leases = [(entry["node"], entry["lease_ms"]) for entry in report["nodes"]]
    assert leases == [(1, 1_000), (2, 1_000)]
    assert "heartbeat   8 s, lease 1 s, round trip" in details


def test_our_qdevice_tool_prints_same_status_as_stock_tool(cluster, tmp_path):
    node = cluster.node(1)
    run_thirdvote(node, "compat", "--node", tmp_path)
    our_tool = tmp_path / "corosync-qdevice-tool"

    our_status = node.run(our_tool, "-s")
    stock_status = node.qdevice_tool()
    status_without_socket = node.run(our_tool, "-p", "/run/nothing", "-s", check=False)

    assert our_status == stock_status
    assert status_without_socket == ""


def test_lease_sets_device_timeout_to_half_its_length(cluster):
    node = cluster.node(1)
    assert cmap_value(node, TIMEOUT_KEY) == LEASE_TIMEOUT
    assert cmap_value(node, SYNC_TIMEOUT_KEY) == LEASE_SYNC_TIMEOUT

    # A clean stop removes the keys.
    assert node.stop_qdevice() == 0
    assert cmap_value(node, TIMEOUT_KEY) == ""
    assert cmap_value(node, SYNC_TIMEOUT_KEY) == ""
    cluster.watch.wait(
        lambda states: not states[1].device, WAIT_TIMEOUT_S, "the device is not registered"
    )

    # A killed daemon leaves them behind.
    cluster.restore()
    assert node.qdevice is not None
    node.qdevice.kill()
    cluster.watch.wait(lambda states: not states[1].cast, WAIT_TIMEOUT_S, "the vote is dropped")
    assert cmap_value(node, TIMEOUT_KEY) == LEASE_TIMEOUT

    # The next daemon does not mistake the leftover value for the configured one.
    cluster.restore()
    assert "HB interval:\t\t10000ms" in node.qdevice_tool("-v")
    assert node.qdevice is not None
    assert node.qdevice.stop() == 0
    assert cmap_value(node, TIMEOUT_KEY) == ""


def add_and_remove_a_node(cluster):
    """Add a third node and remove it again, checking that no node loses quorum.

    The cluster has four votes while the node is a member.
    """
    since = time.monotonic()
    first, second = cluster.nodes

    cluster.add_node()
    cluster.wait_all_votes()
    assert cluster.watch.now[1].total_votes == 4
    assert all("Node ID = 3" in member.qdevice_tool() for member in cluster.nodes)

    cluster.remove_last_node()
    cluster.wait_all_votes()
    assert cluster.watch.now[1].total_votes == 3
    for member in (first, second):
        wait_until(
            lambda member=member: "Node ID = 3" not in member.qdevice_tool(),
            f"{member.name} has forgotten node 3",
        )
        assert not cluster.watch.lost_quorum(member.number, since)


def test_node_is_added_and_removed(cluster):
    add_and_remove_a_node(cluster)

    wait_for_lease_timeout(cluster.node(1))
    assert "node 3" not in cluster.arbitrator.thirdvote("status")


def test_invalid_new_configuration_is_not_applied(cluster):
    node = cluster.node(1)
    since = time.monotonic()
    invalid_conf = build_conf(cluster, version=50).replace("algorithm: ffsplit", "algorithm: most")
    message = (
        "so the old configuration stays in use: corosync.conf: "
        "quorum.device.net.algorithm is 'most'"
    )

    write_and_reload(cluster, invalid_conf)
    wait_until(lambda: message in read_daemon_log(node), "the daemon logs the error")
    wait_for_lease_timeout(node)
    assert not cluster.watch.lost_quorum(1, since)

    cluster.configure()
    cluster.wait_all_votes()
    assert read_daemon_log(node).count(message) == 1


def test_non_numeric_datacenterid_keeps_vote(cluster):
    """Corosync and the stock daemon ignore a `datacenterid` that is not a number."""
    node = cluster.node(1)
    since = time.monotonic()
    conf = build_conf(cluster, version=60)
    changed_conf = conf.replace("    nodeid: 2\n", "    nodeid: 2\n    datacenterid: east\n")
    assert changed_conf != conf

    write_and_reload(cluster, changed_conf)
    wait_until(
        lambda: "east" in cmap_value(node, "nodelist.node.1.datacenterid"), "Corosync has reloaded"
    )
    wait_for_lease_timeout(node)

    assert "State:\t\t\tConnected" in node.qdevice_tool()
    cluster.wait_all_votes()
    assert not cluster.watch.lost_quorum(1, since)
    cluster.configure()


def read_recorded_token_timeouts(arbitrator):
    """Return the token timeouts that the ledger has for the holders of its only cluster."""
    uri = f"file:{arbitrator.folder}/lib/thirdvote/ledger.db?mode=ro"
    with closing(sqlite3.connect(uri, uri=True)) as database:
        ((holders,),) = database.execute("SELECT holders FROM cluster").fetchall()
    # Holders and leases are stored as arrays. A lease's fourth item is the token timeout.
    return {lease[3] for *_, lease, _ring in json.loads(holders)}


def test_token_timeout_changes_reach_ledger(cluster):
    """The timeout is stored with the holder, so that it still applies after a restart."""

    def is_recorded(token_ms):
        return read_recorded_token_timeouts(cluster.arbitrator) == {token_ms}

    original_settings = cluster.settings
    try:
        for token_ms in (original_settings.token_ms, 2000, 1500):
            cluster.settings = replace(original_settings, token_ms=token_ms)
            cluster.configure()
            wait_until(partial(is_recorded, token_ms), f"the ledger records {token_ms} ms")
    finally:
        cluster.settings = original_settings
        cluster.configure()


def test_daemon_reports_node_names(cluster):
    def get_names():
        entries = json.loads(cluster.arbitrator.thirdvote("name", "lab", "--json"))
        # An earlier test may have left a name for node 3.
        return {entry["node"]: entry["name"] for entry in entries if entry["node"] < 3}

    since = time.monotonic()
    wait_until(lambda: get_names() == {1: "n1", 2: "n2"}, "the names are reported")
    message = "n1 (node 1): casts the arbitrator's vote for n1, n2"
    wait_until(lambda: message in read_daemon_log(cluster.node(1)), "the daemon logs the names")

    renamed_conf = build_conf(cluster, version=70).replace("name: n2\n", "name: upstairs\n")
    write_and_reload(cluster, renamed_conf)
    wait_until(lambda: get_names() == {1: "n1", 2: "upstairs"}, "the new name is reported")

    cluster.configure()
    wait_until(lambda: get_names() == {1: "n1", 2: "n2"}, "the old name is reported again")
    assert not cluster.watch.lost_quorum(1, since)


def test_daemon_waits_for_corosync_to_return(cluster):
    node = cluster.node(2)
    daemon = node.qdevice
    assert daemon is not None

    def count_loss_messages():
        log = read_daemon_log(node)
        return log.count("waits for Corosync") + log.count("is lost")

    def restart_corosync(end_corosync):
        count_before = count_loss_messages()
        end_corosync()
        wait_until(lambda: count_loss_messages() > count_before, "the daemon logs the loss")
        assert node.run("corosync-qdevice-tool", "-s", check=False) == ""
        node.start_corosync()
        cluster.wait_all_votes()

    assert node.corosync is not None
    restart_corosync(node.corosync.kill)
    assert node.corosync is not None
    restart_corosync(node.corosync.stop)

    assert daemon.running
    assert node.qdevice is daemon


def test_corosync_restart_keeps_other_node_quorate(cluster):
    """As with `PartOf=` in the systemd unit, the daemon stops first and starts last."""
    node = cluster.node(2)
    since = time.monotonic()
    assert node.stop_qdevice() == 0
    corosync = node.corosync
    assert corosync is not None
    corosync.stop()
    node.start_corosync()
    node.start_qdevice()
    cluster.wait_all_votes()
    assert not cluster.watch.lost_quorum(1, since)


def test_updated_library_is_loaded_after_corosync_restart(cluster, tmp_path):
    """Without systemd, the daemon outlives Corosync and would keep the old library."""
    node = cluster.node(2)
    libraries = tmp_path / "libraries"
    libraries.mkdir()
    library = libraries / "libvotequorum.so.8"
    shutil.copyfile(find_shared_library(library.name), library)
    assert node.stop_qdevice() == 0
    node.qdevice = node.start(
        "qdevice", "env", f"LD_LIBRARY_PATH={libraries}", *node.own_daemon_command
    )
    cluster.wait_all_votes()

    # A package update replaces the library with a new file.
    shutil.copyfile(library, libraries / "new")
    (libraries / "new").replace(library)
    corosync = node.corosync
    assert corosync is not None
    corosync.stop()
    node.start_corosync()
    wait_until(
        lambda: "restarts, to load the libraries of the updated Corosync" in read_daemon_log(node),
        "the daemon notices the update",
    )
    cluster.wait_all_votes()

    assert node.qdevice.running
    assert node.stop_qdevice() == 0
    cluster.restore()


def test_daemon_reconnects_after_long_outage(cluster):
    node = cluster.node(1)
    since = time.monotonic()

    cluster.arbitrator.stop_server()
    wait_until_third_vote_is_lost(cluster)
    wait_until(lambda: "connection refused" in read_daemon_log(node), "the reason is logged")
    assert re.search("State:\t\t\tConnect(ing| failed)", node.qdevice_tool())
    time.sleep(LONG_OUTAGE_S)

    cluster.arbitrator.start_server()
    started_at = time.monotonic()
    reconnected_at = cluster.wait_all_votes()
    assert reconnected_at - started_at < MAX_RECONNECT_S
    assert not cluster.watch.lost_quorum(1, since)


def test_daemon_memory_stays_below_limit(cluster):
    daemon = cluster.node(1).qdevice
    assert daemon is not None
    assert daemon.resident_kb < MAX_RESIDENT_KB


def is_connected(node):
    return "Connected" in node.run("corosync-qdevice-tool", "-s", check=False)


def test_daemon_is_interchangeable_with_stock_daemon(real_nodes, tmp_path, certificates):
    """Both print the same status, and a node can switch either way with its certificates."""
    settings = Settings(own_daemons=frozenset({1}), token_ms=QUICK_TOKEN_MS)
    with running_cluster(settings, 2, ThirdvoteArbitrator, tmp_path, certificates) as cluster:
        first, second = cluster.nodes
        our_status = stable_lines(first.qdevice_tool("-v"))
        stock_status = stable_lines(second.qdevice_tool("-v"))
        assert our_status == stock_status

        for node in cluster.nodes:
            assert node.stop_qdevice() == 0
            node.has_own_daemon = not node.has_own_daemon
            node.start_qdevice()
            wait_until(partial(is_connected, node), f"{node.name} is connected")
            cluster.wait_all_votes()

        assert stable_lines(second.qdevice_tool("-v")) == our_status


def test_daemon_acts_like_stock_daemon_with_stock_server(real_nodes, tmp_path):
    """It uses no lease, keeps the timeouts, and recovers from losing the server or a node."""
    settings = Settings(own_daemons=BOTH_NODES, timeout_ms=1250, token_ms=QUICK_TOKEN_MS)
    create_stock_arbitrator = partial(QnetdArbitrator, server="stock")
    with running_cluster(settings, 2, create_stock_arbitrator, tmp_path) as cluster:
        first, second = cluster.nodes
        assert cmap_value(first, TIMEOUT_KEY) == "1250"
        status = first.qdevice_tool("-v")
        assert "Echo reply received" in status or "Connected since" in status

        # The server fails and returns.
        assert cluster.arbitrator.server is not None
        cluster.arbitrator.server.kill()
        wait_until_third_vote_is_lost(cluster)
        time.sleep(LONG_OUTAGE_S)
        cluster.restore()

        add_and_remove_a_node(cluster)
        plan = run_thirdvote(first, "plan")
        assert "now: n1 and n2 have quorum with 3 of 3 votes, and the arbitrator votes" in plan
        forecast_pattern = (
            "if n2 fails: +n1 regains quorum with 2 of 3 votes +then the cluster can lose neither "
            "another node nor the arbitrator"
        )
        assert re.search(forecast_pattern, plan)

        # A node fails and returns.
        cluster.cut_power(second)
        wait_until_node_1_is_quorate_alone(cluster)
        plan = run_thirdvote(first, "plan")
        assert "now: n1 has quorum with 2 of 3 votes, and the arbitrator votes" in plan
        cluster.restore()

        # A timeout from corosync.conf outlives the daemon.
        assert first.stop_qdevice() == 0
        assert cmap_value(first, TIMEOUT_KEY) == "1250"


def test_heuristics_run_before_vote(real_nodes, tmp_path, certificates):
    heuristics_s = 0.4
    # Corosync needs over two token timeouts to form a new ring.
    min_detection_s = 2.0
    settings = Settings(own_daemons=BOTH_NODES, heuristics_s=heuristics_s, token_ms=QUICK_TOKEN_MS)
    with running_cluster(settings, 2, ThirdvoteArbitrator, tmp_path, certificates) as cluster:
        first, second = cluster.nodes
        assert "Heuristics result:\tPass (regular: " in first.qdevice_tool("-v")
        assert cmap_value(first, TIMEOUT_KEY) == LEASE_TIMEOUT
        assert cmap_value(first, SYNC_TIMEOUT_KEY) == "30000"

        cut_time = time.monotonic()
        cluster.cut_power(second)
        wait_until_node_1_is_quorate_alone(cluster)

        assert time.monotonic() - cut_time > min_detection_s + heuristics_s
        assert not cluster.watch.lost_quorum(1, cut_time)


def test_daemon_works_on_debian_13(real_nodes, tmp_path, certificates):
    """Check votes, timeouts, a node failure and device removal with Corosync 3.1.9."""
    settings = Settings(suite="trixie", own_daemons=BOTH_NODES, token_ms=QUICK_TOKEN_MS)
    with running_cluster(settings, 2, ThirdvoteArbitrator, tmp_path, certificates) as cluster:
        first, second = cluster.nodes
        assert cmap_value(first, TIMEOUT_KEY) == LEASE_TIMEOUT
        assert cmap_value(first, SYNC_TIMEOUT_KEY) == LEASE_SYNC_TIMEOUT

        since = time.monotonic()
        cluster.cut_power(second)
        wait_until_node_1_is_quorate_alone(cluster)
        cluster.restore()
        assert cluster.watch.overlap(since) < OVERLAP_RESOLUTION_S

        for node in cluster.nodes:
            conf = node.etc / "corosync.conf"
            conf.write_text(without_device(conf.read_text(encoding="utf-8")), encoding="utf-8")
        first.reload()
        for node in cluster.nodes:
            assert node.qdevice is not None
            assert node.qdevice.wait() == 0
