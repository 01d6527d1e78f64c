"""Tests for publishing to Home Assistant through a real MQTT broker, with password and TLS.

`build_cluster` and `build_degraded_cluster` return a cluster called "office" by default.
"""

from __future__ import annotations

import asyncio
import os
import signal
from collections import Counter
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace

import pytest
from paho.mqtt import client as paho

from tests.support.fakes.node_pair import connect_fake_pairs
from tests.support.loop_clock import wait_until
from tests.support.samples.clusters import (
    build_answered_cluster,
    build_checked_cluster,
    build_cluster,
    build_degraded_cluster,
    build_node_names,
)
from tests.support.samples.tls_material import make_authority
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S, ArbitratorProcess
from tests.support.servers.dashboard import NOW, STATUS, create_dashboard
from tests.support.servers.mosquitto import PASSWORD, USER, run_mosquitto
from thirdvote.api.shapes import Absent, GuestCheck, OkToStop, Verdict
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.explain.rules.ok_to_stop import YES
from thirdvote.extras.mqtt import publisher
from thirdvote.extras.mqtt.publisher import MqttPublisher

pytestmark = pytest.mark.slow

# A cluster name with MQTT's separator and both of its wildcards.
HOSTILE_NAME = "a/b#+ \N{SNOWMAN}"


@pytest.fixture
def broker(tmp_path):
    with run_mosquitto(tmp_path) as broker:
        yield broker


def create_mqtt_dashboard(directory, broker, *clusters):
    """Return a dashboard that has these clusters, and the settings to publish to `broker`."""
    return create_dashboard(
        directory,
        *clusters,
        mqtt=broker.url,
        mqtt_password_file=str(broker.password_file),
        mqtt_prefix="homeassistant",
    )


@asynccontextmanager
async def run_publisher(dashboard):
    mqtt_publisher = MqttPublisher(dashboard.context)
    task = asyncio.create_task(mqtt_publisher.run())
    try:
        yield mqtt_publisher
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def wait_for_retained(broker, condition, topic="#"):
    """Wait until `condition` holds for the retained payloads by topic, and return them."""
    return await asyncio.to_thread(broker.wait, condition, topic)


async def wait_for_states(broker, condition):
    """Wait until `condition` holds for our state messages, and return them by last topic level."""

    def by_last_level(retained):
        return {topic.rpartition("/")[2]: value for topic, value in retained.items()}

    def is_satisfied(retained):
        return bool(retained) and condition(by_last_level(retained))

    retained = await wait_for_retained(broker, is_satisfied, "thirdvote/#")
    return by_last_level(retained)


async def wait_for_clusters(broker, names):
    await wait_for_retained(broker, lambda retained: published_clusters(retained) == names)


def published_clusters(retained):
    """Return the names of the clusters that have any retained message."""
    names = set()
    for topic in retained:
        levels = topic.split("/")
        if topic.startswith("homeassistant/"):
            # homeassistant/<component>/thirdvote_<instance>/<cluster>_<entity>/config
            names.add(levels[3].partition("_")[0])
        elif topic.startswith("thirdvote/") and not topic.endswith("/ok-to-stop"):
            # thirdvote/<instance>/<cluster>
            names.add(levels[2])
    # These are the arbitrator's own topics.
    return names - {publisher.ARBITRATOR_ID, "status"}


async def test_state_follows_split_broker_restart_and_crash(tmp_path):
    def has_both_clusters(states):
        return states.get("office", {}).get("quorum") == "ON" and HOSTILE_NAME in str(states)

    def is_republished(states):
        return states.get("office", {}).get("problem") == "ON" and states.get("status") == "online"

    authority = make_authority(tmp_path / "tls")
    certificate = authority.issue("localhost")
    with run_mosquitto(tmp_path, tls=(certificate, certificate, authority.path)) as broker:
        options = ["--tls", "off", "--mqtt", broker.url]
        options += ["--mqtt-password-file", str(broker.password_file)]
        options += ["--mqtt-ca-file", str(authority.path)]
        arbitrator = ArbitratorProcess(tmp_path / "arbitrator", *options)
        arbitrator.start()
        try:
            async with connect_fake_pairs(arbitrator, "office", HOSTILE_NAME) as (office, _):
                initial_states = await wait_for_states(broker, has_both_clusters)
                assert initial_states["office"]["problem"] == "OFF"
                assert initial_states["office"]["connected"] == 2

                await office.split()
                await wait_for_states(broker, lambda states: states["office"]["problem"] == "ON")

                # The restarted broker has lost all retained messages.
                broker.stop()
                broker.start()
                await wait_for_states(broker, is_republished)

                # After a crash, the broker publishes the dashboard's last will.
                dashboard_pid = arbitrator.status()["dashboard"]["pid"]
                arbitrator.kill(signal.SIGKILL)
                os.kill(dashboard_pid, signal.SIGKILL)
                await wait_for_states(broker, lambda states: states["status"] == "offline")
        finally:
            arbitrator.stop(signal.SIGKILL)
        assert "a secret" not in arbitrator.log(), "the broker's password was logged"


async def test_unknown_ca_error_names_setting(tmp_path):
    authority = make_authority(tmp_path / "tls")
    certificate = authority.issue("localhost")
    with run_mosquitto(tmp_path, tls=(certificate, certificate, authority.path)) as broker:
        # Reading once gives the broker time to start.
        await wait_for_retained(broker, lambda retained: True)
        dashboard = create_dashboard(tmp_path, mqtt=broker.url, mqtt_prefix="homeassistant")
        async with run_publisher(dashboard):
            await wait_until(lambda: dashboard.events)

    first_event = dashboard.events[0]
    assert "unable to get local issuer certificate" in first_event["text"]
    assert "mqtt-ca-file" in first_event["hint"]


def is_offline(retained):
    return {retained[topic] for topic in retained if topic.endswith("/status")} == {"offline"}


async def test_forgotten_cluster_is_unpublished_even_after_restart(broker, tmp_path):
    attic = build_degraded_cluster(name="attic")
    branch = build_degraded_cluster(name="branch")
    dashboard = create_mqtt_dashboard(tmp_path, broker, build_cluster(), attic, branch)
    live_state = dashboard.context.live_state
    async with run_publisher(dashboard):
        await wait_for_clusters(broker, {"office", "attic", "branch"})

        live_state.set_node_names("office", build_node_names("pve1", "pve2"))
        await wait_for_retained(broker, lambda retained: "'name': 'pve2'" in str(retained))

        live_state.forget("attic")
        await wait_for_clusters(broker, {"office", "branch"})
    await wait_for_retained(broker, is_offline)

    # "branch" was forgotten while no publisher was running.
    restarted = create_mqtt_dashboard(tmp_path, broker, build_cluster())
    async with run_publisher(restarted):
        await wait_for_clusters(broker, {"office"})
        restarted.context.live_state.set_clusters([build_degraded_cluster()], NOW)


async def test_guests_sensor_keeps_no_old_number(broker, tmp_path):
    async def wait_for_sensor(value):
        """Wait for the sensor's retained value, and return the devices that announce it."""
        await wait_for_states(
            broker, lambda states: states.get("office", {}).get("guests", "") == value
        )
        retained = await wait_for_retained(broker, bool)
        return [topic.split("/")[3] for topic in retained if topic.endswith("_guests/config")]

    obstructed = build_checked_cluster("vm:100=disk ct:101=old vm:102=ok")
    dashboard = create_mqtt_dashboard(tmp_path, broker, build_cluster(name="attic"), obstructed)
    live_state = dashboard.context.live_state
    async with run_publisher(dashboard):
        assert await wait_for_sensor(2) == ["office_guests"]

        live_state.set_cluster("office", None, NOW, Absent(name="office", nodes=(1, 2)))
        assert await wait_for_sensor(None) == ["office_guests"]

        live_state.set_cluster("office", build_checked_cluster("vm:100=ok"), NOW)
        assert await wait_for_sensor(0) == ["office_guests"]

        unavailable = replace(obstructed, guest_check=GuestCheck.UNAVAILABLE, guests=None)
        live_state.set_cluster("office", unavailable, NOW)
        assert await wait_for_sensor(None) == []


async def test_old_yes_is_gone_before_the_arbitrator_is_online(broker, tmp_path, monkeypatch):
    def count_yeses(retained):
        return str(retained).count("'state': 'yes'")

    clusters = [build_answered_cluster(YES, name=name) for name in ("office", "attic", "shed")]
    async with run_publisher(create_mqtt_dashboard(tmp_path, broker, *clusters)):
        await wait_for_retained(broker, lambda retained: count_yeses(retained) == 7)
    await wait_for_retained(broker, is_offline)

    # Now "attic" is awaited, which postpones the cleanup, and "shed" is unknown.
    waiting = OkToStop(Verdict.NOT_YET, "ha", "HA waits", 9.0, NOW)
    restarted = create_mqtt_dashboard(tmp_path, broker)
    awaited = Absent(name="attic", awaited=True)
    restarted.context.live_state.forget("attic")
    restarted.context.live_state.set_clusters([build_answered_cluster(waiting)], NOW, [awaited])
    restarted.context.live_state.forget("branch")
    sent = []
    async with run_publisher(restarted) as mqtt:
        publish = mqtt._client.publish

        def record(topic, payload, **options):
            sent.append((topic.split("/", 2)[2], payload))
            return publish(topic, payload, **options)

        monkeypatch.setattr(mqtt._client, "publish", record)
        await wait_for_states(broker, lambda states: states.get("status") == "online")
        retained = await wait_for_retained(broker, bool, "thirdvote/+/+/ok-to-stop")

    assert count_yeses(retained) == 0
    assert "'state': 'not yet'" in str(retained)
    assert "wait_s" not in str(retained)
    before_online = dict(sent[: sent.index(("status", "online"))])
    assert {f"{name}/ok-to-stop" for name in ("office", "attic", "shed", "A")} <= set(before_online)


@contextmanager
def count_live_messages(broker):
    """Subscribe to our values, and yield how many new messages each topic has had."""
    counts = Counter()

    def on_message(client, userdata, message):
        if not message.retain:
            counts[message.topic] += 1

    client = paho.Client(paho.CallbackAPIVersion.VERSION2)
    client.username_pw_set(USER, PASSWORD)
    client.on_message = on_message
    client.connect("127.0.0.1", broker.port)
    client.subscribe("thirdvote/#")
    client.loop_start()
    try:
        yield counts
    finally:
        client.disconnect()
        client.loop_stop()


async def test_values_are_renewed_unsaved_and_expire_after_blackout(tmp_path, monkeypatch):
    async def wait_for_renewals():
        """Let the arbitrator respond until every entity has had two more messages."""
        counts.clear()
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while not all(counts[entity["state_topic"]] >= 2 for entity in entities):
                dashboard.context.live_state.set_status(to_json(STATUS))
                await asyncio.sleep(0.05)

    monkeypatch.setattr(publisher, "RENEWAL_INTERVAL_S", 0)
    with run_mosquitto(tmp_path, is_persistent=True) as broker:
        dashboard = create_mqtt_dashboard(tmp_path, broker, build_answered_cluster(YES))
        async with run_publisher(dashboard):
            await wait_for_states(broker, lambda states: "office" in states)
            entities = (await wait_for_retained(broker, bool, "homeassistant/#")).values()
            with count_live_messages(broker) as counts:
                await wait_for_renewals()
                saved_at = broker.database.stat().st_mtime_ns
                await wait_for_renewals()
                assert broker.database.stat().st_mtime_ns == saved_at
            broker.kill()

        broker.start()
        restored = await wait_for_retained(broker, bool)

    (connection,) = (restored.pop(topic) for topic in list(restored) if "A_connection" in topic)
    assert restored[connection["state_topic"]] == "online"
    assert "'state': 'yes'" in str(restored)
    assert connection["off_delay"] < 180
    others = [config for topic, config in restored.items() if topic.endswith("/config")]
    assert max(config["expire_after"] for config in others) < 180


async def test_new_connection_replaces_stale_one(broker, tmp_path, monkeypatch):
    """Otherwise the broker would mark everything unavailable 45 s after a crash.

    By that time, the next process is already connected.
    """
    # Keep the broker from closing the stale connection by itself.
    monkeypatch.setattr(publisher, "KEEP_ALIVE_S", 600)
    old_dashboard = create_mqtt_dashboard(tmp_path, broker, build_cluster())
    new_dashboard = create_mqtt_dashboard(tmp_path, broker, build_cluster())

    async with run_publisher(old_dashboard) as stale_publisher:
        await wait_for_states(broker, lambda states: states.get("status") == "online")
        # The socket stays open, but is no longer used.
        await asyncio.to_thread(stale_publisher._client.loop_stop)

        async with run_publisher(new_dashboard):
            assert await asyncio.to_thread(is_closed, stale_publisher._client.socket())
            await wait_for_states(broker, lambda states: states.get("status") == "online")


def is_closed(connection):
    """Return whether the peer closes the connection before the test's timeout."""
    connection.settimeout(WAIT_TIMEOUT_S)
    try:
        while connection.recv(4_096):
            pass
    except TimeoutError:
        return False
    return True


async def test_deleted_device_returns_when_home_assistant_starts(broker, tmp_path):
    dashboard = create_mqtt_dashboard(tmp_path, broker, build_cluster())
    async with run_publisher(dashboard):
        # A device's topics arrive one by one, so wait for the one that will be deleted.
        (topic,) = await wait_for_retained(broker, bool, "homeassistant/+/+/office_problem/config")
        # An empty retained message deletes the topic.
        await asyncio.to_thread(broker.publish, topic, "", "-r")

        await asyncio.to_thread(broker.publish, "homeassistant/status", "online")

        await wait_for_retained(broker, lambda retained: topic in retained)


async def test_problems_are_withheld_while_nodes_reconnect(broker, tmp_path):
    attic = build_degraded_cluster(name="attic")
    dashboard = create_mqtt_dashboard(tmp_path, broker, build_cluster(), attic)
    live_state = dashboard.context.live_state
    just_started = replace(STATUS, uptime_s=1.0)
    live_state.set_status(to_json(just_started))

    async with run_publisher(dashboard):
        retained = await wait_for_retained(
            broker, lambda retained: "office" in published_clusters(retained)
        )
        assert published_clusters(retained) == {"office"}

        live_state.set_status(to_json(STATUS))
        await wait_for_clusters(broker, {"office", "attic"})
