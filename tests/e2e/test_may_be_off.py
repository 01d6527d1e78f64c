"""Tests for a real node that may be off, with a mail server and an MQTT broker.

Node 2 has the switch. `tests/golden/incidents` has the situations that take longer than a minute.
"""

import json
import os
import signal
import time
from contextlib import ExitStack

import pytest

from tests.e2e.lab.arbitrator import WITHOUT_HA_GUESTS, ThirdvoteArbitrator
from tests.e2e.lab.cluster import running_cluster
from tests.e2e.lab.echo_timing import sleep_until
from tests.e2e.lab.settings import QUICK_TOKEN_MS, Settings
from tests.stress.outages.home import Home
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.waiting import poll_until
from thirdvote.api.codec import from_json
from thirdvote.api.shapes import Cluster
from thirdvote.core.settings import RECONNECT_GRACE_S
from thirdvote.explain.health.problems import build_view, needs_attention
from thirdvote.explain.rules import cluster_state

pytestmark = pytest.mark.slow

SETTINGS = Settings(token_ms=QUICK_TOKEN_MS, timeout_ms=2_500)
HEARTBEAT_S = 2.0
NIGHTS = int(os.environ.get("TEST_NIGHTS", "3"))

NOTIFY_DELAY_S = 1
# Long enough for a notification about a lost node to arrive.
NIGHT_S = 5.0

# A stop looks as if the daemon gave up from about twice this time before an echo.
BEFORE_ECHO_S = 0.025
MAX_TIMED_STOPS = 15


class Site:
    """A cluster, and the machine that receives its mails and MQTT messages."""

    def __init__(self, cluster, home):
        self.cluster = cluster
        self.home = home

    def request(self, command, **fields):
        with self.cluster.arbitrator.control_client() as client:
            return client.request({"command": command, "cluster": "lab", **fields})

    def snapshot(self):
        (cluster,) = self.request("snapshot")["snapshot"]["clusters"]
        return from_json(Cluster, cluster)

    def sensor_states(self):
        """Return every state of the cluster that has been published over MQTT."""
        *lines, _ = (self.home.logs / "sensors.log").read_text(encoding="utf-8").split("\n")
        return [json.loads(line) for line in lines if line.startswith("{")]

    def wait_for_sensors(self, **values):
        poll_until(
            lambda: any(values.items() <= state.items() for state in self.sensor_states()[-1:]),
            f"the sensors show {values}",
        )

    def wait_for_mail(self, subject):
        """Wait until the newest mail has this text in its subject, and return its body."""
        poll_until(
            lambda: any(subject in mail["subject"] for mail in self.home.mails()[-1:]),
            f"a mail says {subject!r}",
        )
        return self.home.mails()[-1]["text"]

    def shut_down_node_2(self):
        node = self.cluster.node(2)
        node.stop_qdevice()
        node.corosync.stop()
        self.cluster.cut_power(node)
        self.wait_until_node_1_runs_alone()

    def wait_until_node_1_runs_alone(self):
        self.cluster.watch.wait(
            lambda states: states[1].is_quorate_alone, WAIT_TIMEOUT_S, "node 1 runs alone"
        )

    def stop_daemon_just_before_echo(self):
        """Stop the daemon of node 2 so that the voting code assumes that it gave up."""
        node = self.cluster.node(2)
        for _ in range(MAX_TIMED_STOPS):
            self.cluster.restore()
            # After this, the node's latest message is an echo.
            time.sleep(HEARTBEAT_S)
            (status,) = (status for status in self.snapshot().nodes if status.node == 2)
            sleep_until(time.monotonic() - status.last_heard_s + HEARTBEAT_S - BEFORE_ECHO_S)
            node.qdevice.signal(signal.SIGTERM)
            poll_until(lambda: not node.qdevice.running or stop_again(node), "the daemon exits")
            poll_until(lambda: self.snapshot().missing, "the arbitrator misses node 2")
            events = self.request("history")["events"]
            departure = [event for event in events if event["event"] == "left"][-1]
            if departure["fact"]["ending"] == "gave-up":
                return
        pytest.fail("no stop came just before an echo")

    def restore(self):
        self.cluster.restore()
        self.wait_for_sensors(problem="OFF", connected=2)


def stop_again(node):
    """Repeat a SIGTERM, which the stock daemon ignores while it handles a message."""
    node.qdevice.signal(signal.SIGTERM)


@pytest.fixture(scope="module")
def site(real_nodes, certificates, tmp_path_factory):
    directory = tmp_path_factory.mktemp("may_be_off")
    with ExitStack() as stack:
        homes = []

        def create_arbitrator(switch, folder):
            home = Home(switch, directory / "home")
            homes.append(home)
            stack.callback(home.end)
            home.power_on()
            subscribe = "until mosquitto_sub -t 'thirdvote/+/lab'; do sleep 0.2; done"
            home.start("sensors", "sh", "-c", subscribe)
            options = ("--config", WITHOUT_HA_GUESTS, "--notify-delay", f"{NOTIFY_DELAY_S}s")
            return ThirdvoteArbitrator(switch, folder, (*options, *home.options))

        with running_cluster(SETTINGS, 2, create_arbitrator, directory, certificates) as cluster:
            yield Site(cluster, *homes)


@pytest.fixture(autouse=True)
def healthy_with_switch(site):
    site.restore()
    site.request("may-be-off", node=2)


def test_switch_ends_the_alert_about_a_shutdown(site):
    site.request("may-be-off", node=2, allowed=False)
    site.shut_down_node_2()
    assert "allow it to be off" in site.wait_for_mail("node 2 was shut down")
    site.wait_for_sensors(problem="ON")

    assert "send no alert" in site.cluster.arbitrator.thirdvote("may-be-off", "lab", "2")
    site.wait_for_mail("now allowed to be off")
    site.wait_for_sensors(problem="OFF", connected=1)


def test_clean_shutdowns_and_boots_are_quiet(site):
    arbitrator = site.cluster.arbitrator
    mails_before = site.home.mails()
    first_state = len(site.sensor_states())

    for night in range(NIGHTS):
        if night % 3 == 1:
            site.stop_daemon_just_before_echo()
        site.shut_down_node_2()
        if night == 2:
            arbitrator.stop_server()
            arbitrator.start_server()
            # MQTT says nothing about an unhealthy cluster during the grace period.
            time.sleep(RECONNECT_GRACE_S)
            site.wait_until_node_1_runs_alone()
            # This raises an error unless the exit status is 0.
            assert "every node that must be on" in arbitrator.thirdvote("status")
        time.sleep(NIGHT_S)
        site.wait_for_sensors(connected=1)
        site.restore()

    time.sleep(NIGHT_S)
    subjects = [mail["subject"] for mail in site.home.mails()[len(mails_before) :]]
    assert subjects == []
    states = site.sensor_states()[first_state:]
    assert [state for state in states if (state["problem"], state["quorum"]) != ("OFF", "ON")] == []


def test_power_cut_alerts(site):
    site.cluster.cut_power(site.cluster.node(2))
    assert "allow it to be off" not in site.wait_for_mail("node 2 is offline")
    site.wait_for_sensors(problem="ON")
    site.restore()
    site.wait_for_mail("healthy again")


def test_split_alerts(site):
    site.cluster.switch.partition(lost=[("n1", "n2"), ("n2", "n1")])
    site.wait_for_mail("cannot reach each other")
    site.wait_for_sensors(problem="ON")
    site.restore()
    site.wait_for_mail("healthy again")


def test_stopped_daemon_alerts(site, monkeypatch):
    site.cluster.node(1).stop_qdevice()
    site.wait_for_sensors(problem="ON")
    site.restore()

    # Node 2 could be shutting down. Shorten that wait, which works only in this process.
    site.cluster.node(2).stop_qdevice()
    site.wait_for_sensors(problem="OFF", connected=1)
    monkeypatch.setattr(cluster_state, "MAX_SHUTDOWN_S", 2.0)
    poll_until(lambda: needs_attention(build_view(site.snapshot())), "node 2 is overdue")


def test_power_cut_of_the_remaining_node_alerts(site):
    site.shut_down_node_2()
    site.cluster.cut_power(site.cluster.node(1))
    site.wait_for_sensors(problem="ON", quorum="OFF")
