"""Tests what is reported when a real daemon exits while a message is on its way to or from it."""

import re
import signal
import time
from dataclasses import replace

import pytest

from tests.e2e.lab.arbitrator import WITHOUT_HA_GUESTS, ThirdvoteArbitrator
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.echo_timing import sleep_until
from tests.e2e.lab.packet_delay import TUN_PATH
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings
from tests.e2e.lab.slow_link import delay_packets
from tests.support.waiting import poll_until
from thirdvote.api.codec import from_json
from thirdvote.api.shapes import Cluster
from thirdvote.explain.health.cluster_health import assess_cluster

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not TUN_PATH.exists(), reason=f"a slow link needs {TUN_PATH}"),
]

STOCK_SETTINGS = Settings(token_ms=QUICK_TOKEN_MS, timeout_ms=2_500)
LEASE_SETTINGS = replace(STOCK_SETTINGS, own_daemons=frozenset({2}))
DEFAULT_TIMEOUT_MS = 10_000
HEARTBEAT_RATIO = 0.8
LEASE_ECHO_INTERVAL_S = 1 / 3
ONE_WAY_S = 0.015

# corosync-qdevice ignores a SIGTERM that arrives while it handles a message.
REPEAT_SIGNAL_S = 0.3

# How long after it has sent an echo the daemon exits. The reply is then still on its way.
AFTER_ECHO_S = 0.01


def create_arbitrator(switch, folder):
    return ThirdvoteArbitrator(switch, folder, ("--config", WITHOUT_HA_GUESTS))


def read_cluster(cluster):
    with cluster.arbitrator.control_client() as client:
        (report,) = client.request({"command": "snapshot"})["snapshot"]["clusters"]
    return from_json(Cluster, report)


def predict_echo(cluster):
    """Return a time, at least half an interval from now, at which node 2 will send an echo."""
    interval_s = (cluster.settings.timeout_ms or DEFAULT_TIMEOUT_MS) / 1000 * HEARTBEAT_RATIO
    (status,) = (status for status in read_cluster(cluster).nodes if status.node == 2)
    now = time.monotonic()
    if cluster.node(2).has_own_daemon:
        interval_s = LEASE_ECHO_INTERVAL_S
        echo_at = now - status.last_heard_s - ONE_WAY_S
    else:
        # The timer starts with the reply to INIT. The last message may have answered a probe.
        echo_at = now - status.connected_for_s + ONE_WAY_S
    while echo_at < now + interval_s / 2:
        echo_at += interval_s
    return echo_at


def signal_daemon(cluster, number, at):
    daemon = cluster.node(2).qdevice
    sleep_until(at)
    while daemon.running:
        daemon.signal(number)
        time.sleep(REPEAT_SIGNAL_S)


def kill_after_echo(cluster):
    signal_daemon(cluster, signal.SIGKILL, predict_echo(cluster) + AFTER_ECHO_S)


def make_daemon_give_up(cluster):
    cluster.switch.partition(unanswered=[(cluster.arbitrator.name, cluster.node(2).name)])
    poll_until(lambda: read_cluster(cluster).missing, "the daemon gives up")
    cluster.node(2).qdevice.kill()


def stop_and_restart_corosync(cluster):
    """Restart node 2, and return the cluster's condition while node 1 was running alone."""
    cluster.node(2).corosync.stop()
    poll_until(lambda: "keeps running" in read_condition(cluster), "node 1 runs alone")
    condition = read_condition(cluster)
    cluster.restore()
    return condition


def read_condition(cluster):
    return assess_cluster(read_cluster(cluster)).sentence


@pytest.mark.parametrize(
    ("settings", "failures"),
    [
        # After a kill of corosync-qdevice, the failover would take half a minute.
        (STOCK_SETTINGS, {"lost": make_daemon_give_up}),
        (LEASE_SETTINGS, {"lost": make_daemon_give_up, "stopped responding": kill_after_echo}),
    ],
    ids=["corosync-qdevice", "thirdvote node"],
)
def test_only_a_clean_stop_is_a_shutdown(settings, failures, real_nodes, certificates, tmp_path):
    with running_cluster(settings, 2, create_arbitrator, tmp_path, certificates) as cluster:
        delay_packets(cluster.arbitrator, cluster.node(2), ONE_WAY_S)
        delay_packets(cluster.node(2), cluster.arbitrator, ONE_WAY_S)

        for fail in failures.values():
            fail(cluster)
            assert "2 is offline" in stop_and_restart_corosync(cluster)

        signal_daemon(cluster, signal.SIGTERM, predict_echo(cluster) + AFTER_ECHO_S)
        assert "2 was shut down" in stop_and_restart_corosync(cluster)

        history = cluster.arbitrator.thirdvote("history", settings.cluster_name)
        causes = re.findall("2 (was shut down|stopped responding|lost)", history)
        assert causes == [*failures, "was shut down"]
