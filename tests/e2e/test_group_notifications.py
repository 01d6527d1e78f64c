"""Tests for notifications when etcd fails or the leader changes.

The arbitrators, etcd and the receiving HTTP servers are real.
"""

import socket
import time
from contextlib import ExitStack

import pytest

from tests.compat.make_data import NODE_REPORT
from tests.e2e.lab.settled_group import wait_until_settled
from tests.support.fakes.notification_servers import FakeWebhookServer
from tests.support.fakes.raw_nodes import connect_heartbeating_pair
from tests.support.servers.arbitrator_process import arbitrator_process, ring
from tests.support.servers.etcd import needs_etcd, run_etcd
from tests.support.servers.group_members import (
    NOTIFICATION_TIMEOUT_S,
    copy_group_key,
    is_leader,
    wait_for_group,
)
from tests.support.short_obstacle_delay import NOTIFY_OPTIONS, QUIET_S, write_short_delay
from thirdvote.control_client import ControlClient
from thirdvote.dashboard.notify.alerting.rules import SEND_DURATION_S

pytestmark = [pytest.mark.slow, needs_etcd]

HOST = socket.gethostname()
LEADER_LOST_TEXT = f"{HOST}: the current leader is not known"
LEADER_BACK_TEXT = f"{HOST}: there is a leader again"


def posts_containing(receiver, text):
    """Return the notifications that contain `text`.

    A leader also sends other notifications.
    """
    return [post for post in receiver.messages if text in f"{post['title']}\n{post['message']}"]


def wait_for_post(receiver, text):
    wait_for_group(lambda: posts_containing(receiver, text), NOTIFICATION_TIMEOUT_S)


def start_two_arbitrators(stack, directory, *options):
    """Start two arbitrators that notify different webhooks. Return both, and both receivers."""
    receivers = [stack.enter_context(FakeWebhookServer()) for _ in range(2)]
    arbitrators = [
        stack.enter_context(
            arbitrator_process(directory / name, *options, "--notify", receiver.url())
        )
        for name, receiver in zip(("a", "b"), receivers, strict=True)
    ]
    return arbitrators, receivers


def test_each_arbitrator_notifies_once_about_missing_leader(tmp_path):
    with ExitStack() as stack:
        etcd = stack.enter_context(run_etcd(tmp_path))
        options = ("--ledger", etcd.url("told"), "--tls", "off", "--notify-delay", "1s")
        (first, second), receivers = start_two_arbitrators(stack, tmp_path, *options)
        wait_until_settled(first, second)

        # Kill the only member of etcd.
        etcd.kill(0)
        for receiver in receivers:
            wait_for_post(receiver, LEADER_LOST_TEXT)
            (alert,) = posts_containing(receiver, LEADER_LOST_TEXT)
            assert alert["type"] == "failure"
            assert f"etcd at {etcd.hosts} cannot be reached" in alert["message"]
            assert "What to do: Check the arbitrator's status" in alert["message"]

        # A restart does not repeat the alert.
        first.stop()
        first.start()
        etcd.start(0)
        for receiver in receivers:
            wait_for_post(receiver, LEADER_BACK_TEXT)
            assert len(posts_containing(receiver, LEADER_LOST_TEXT)) == 1
            assert len(posts_containing(receiver, LEADER_BACK_TEXT)) == 1


def test_next_leader_resolves_alert_of_previous_leader(tmp_path):
    offline_text = "pair: node 2 is offline"
    healthy_text = "pair is healthy again"
    with ExitStack() as stack:
        etcd = stack.enter_context(run_etcd(tmp_path))
        options = ("--ledger", etcd.url("ends"), "--tls", "off", "--notify-delay", "8s")
        arbitrators, receivers = start_two_arbitrators(stack, tmp_path, *options)
        if wait_until_settled(*arbitrators) is arbitrators[1]:
            arbitrators.reverse()
            receivers.reverse()
        first, second = arbitrators
        first_receiver, second_receiver = receivers

        # The first leader reports that node 2 is offline.
        node1, node2 = connect_heartbeating_pair(stack, first, sequence=1)
        wait_for_group(lambda: all(node["has_vote"] for node in first.clusters()["pair"]["nodes"]))
        node2.socket.close()
        node1.send_node_lists(ring(1, 5), configured=(1, 2), members=(1,))
        wait_for_post(first_receiver, offline_text)
        # After this delay, the alert is recorded as delivered.
        time.sleep(SEND_DURATION_S + 1)

        # The next leader reports only that the alert has ended.
        first.stop()
        wait_for_group(lambda: is_leader(second))
        node1, node2 = connect_heartbeating_pair(stack, second, sequence=9)
        wait_for_post(second_receiver, healthy_text)
        assert not posts_containing(second_receiver, offline_text)

        # It does report a new failure.
        node2.socket.close()
        node1.send_node_lists(ring(1, 13), configured=(1, 2), members=(1,))
        wait_for_post(second_receiver, offline_text)


def request(arbitrator, command, **fields):
    with ControlClient(arbitrator.control_path) as client:
        return client.request({"command": command, "cluster": "pair", **fields})


def report_guests(arbitrator, sequence, result):
    """Send the reports that the nodes' script sends after a change or a new connection."""
    report = NODE_REPORT | {"ring": f"1.{sequence}", "links_down": []}
    request(arbitrator, "node-report", report=report | {"node": 1, "guests": result})
    request(arbitrator, "node-report", report=report | {"node": 2, "guests": ""})


def list_guest_events(arbitrator):
    events = [event["event"] for event in request(arbitrator, "history")["events"]]
    return [event for event in events if event.startswith("guest-")]


def has_both_votes(arbitrator):
    nodes = arbitrator.clusters().get("pair", {}).get("nodes", ())
    return [node["has_vote"] for node in nodes] == [True, True]


def test_next_leader_sends_no_false_recovery_of_a_guest(tmp_path):
    recovery_text = "no longer finds an obstacle"
    with ExitStack() as stack:
        etcd = stack.enter_context(run_etcd(tmp_path))
        options = ("--ledger", etcd.url("guests"), "--tls", "on", *NOTIFY_OPTIONS)
        prefix = write_short_delay(tmp_path / "short-delay")
        receiver = stack.enter_context(FakeWebhookServer())
        options += ("--notify", receiver.url())
        first = stack.enter_context(arbitrator_process(tmp_path / "a", *options, prefix=prefix))
        copy_group_key(first, tmp_path / "b")
        second = stack.enter_context(arbitrator_process(tmp_path / "b", *options, prefix=prefix))
        assert wait_until_settled(first, second) is first

        connect_heartbeating_pair(stack, first, sequence=1)
        wait_for_group(lambda: has_both_votes(first))
        report_guests(first, 1, "vm:100=disk")
        wait_for_post(receiver, "VM 100")

        # The next leader has no result until the nodes repeat it.
        first.stop()
        wait_for_group(lambda: is_leader(second))
        connect_heartbeating_pair(stack, second, sequence=9)
        wait_for_group(lambda: has_both_votes(second))
        time.sleep(QUIET_S)
        report_guests(second, 9, "vm:100=disk")
        assert second.clusters()["pair"]["guests"][0]["state"] == "disk"
        time.sleep(QUIET_S)
        assert not posts_containing(receiver, recovery_text)
        assert list_guest_events(second) == ["guest-obstacle"]

        # As the manual says, it repeats the alert.
        wait_for_group(lambda: len(posts_containing(receiver, "VM 100")) == 2)
        report_guests(second, 9, "vm:100=ok")
        wait_for_post(receiver, recovery_text)
