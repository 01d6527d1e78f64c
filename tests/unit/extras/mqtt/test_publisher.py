"""Tests for the MQTT messages to Home Assistant. `tests/e2e/test_mqtt.py` uses a real broker."""

from __future__ import annotations

import asyncio
import json
import re
import sys
import time
from dataclasses import replace
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from tests.support.loop_clock import wait_until
from tests.support.ports import free_port
from tests.support.samples.clusters import (
    build_cluster,
    build_degraded_cluster,
    build_node,
    build_node_names,
)
from tests.support.servers.dashboard import NOW, STATUS, create_dashboard
from thirdvote.api.shapes import Absent, Certificates, ClusterView, OwnCertificate
from thirdvote.core.portable.json_encoding import to_json
from thirdvote.errors import UserError
from thirdvote.explain.health.cluster_health import assess_cluster, assess_offline_cluster
from thirdvote.explain.history.incidents import Incident, IncidentKind, TimelineEntry
from thirdvote.extras.mqtt import publisher
from thirdvote.extras.mqtt.messages import (
    ARBITRATOR_ID,
    MAX_STATE_LENGTH,
    Topics,
    build_arbitrator_state,
    build_cluster_state,
    cluster_id,
    node_display_names,
    truncate_state,
)
from thirdvote.extras.mqtt.publisher import ID_FILE, IncidentCache, MqttPublisher

TOPICS = Topics("homeassistant", "5ca1ab1e")
# The discovery topics that Home Assistant accepts.
DISCOVERY_TOPIC = re.compile(
    r"homeassistant/(binary_sensor|sensor)/thirdvote_5ca1ab1e/[A-Za-z0-9-]+_[a-z0-9-]+/config"
)

OFFLINE_VIEW = ClusterView(
    name="office",
    condition=assess_offline_cluster(Absent(name="office", nodes=(1, 2))),
    seen_at=NOW,
    cluster=None,
)


def published_values(cluster):
    view = ClusterView(
        name=cluster.name, condition=assess_cluster(cluster), seen_at=NOW, cluster=cluster
    )
    return json.loads(build_cluster_state(view))


def create_mqtt_dashboard(directory, *clusters):
    """Return a dashboard whose broker is a local port on which nothing listens."""
    url = f"mqtt://localhost:{free_port()}"
    return create_dashboard(directory, *clusters, mqtt=url, mqtt_prefix="homeassistant")


def capture_messages(mqtt, monkeypatch):
    """Return a dictionary that receives the publisher's payloads, by topic."""
    sent = {}

    async def send(topics):
        sent.update(topics)

    monkeypatch.setattr(mqtt, "_send", send)
    return sent


def simulate_connack(mqtt, reason_code=0):
    """Report the broker's reply to a connection attempt. The default means success."""
    client = SimpleNamespace(subscribe=lambda *_, **__: None)
    mqtt._on_connect(client, None, None, reason_code)


def test_cluster_is_announced_as_device():
    payloads = TOPICS.cluster_discovery("office", {1: "pve1", 2: "Node 2"})

    entities = [json.loads(payloads[topic]) for topic in payloads if "ok-to-stop" not in topic]
    assert all(DISCOVERY_TOPIC.fullmatch(topic) for topic in payloads)
    assert {entity["device"]["name"] for entity in entities} == {"Cluster office"}
    assert {entity["state_topic"] for entity in entities} == {TOPICS.state("office")}
    assert len({entity["unique_id"] for entity in entities}) == len(entities) == 11

    # Each template quotes the key of its value in the cluster's state.
    keys = {re.search(r"'(.+)'", entity["value_template"]).group(1) for entity in entities}
    assert keys <= published_values(build_degraded_cluster()).keys()


def test_degraded_cluster_has_quorum_and_problem():
    state = published_values(build_degraded_cluster())

    assert state["quorum"] == "ON"
    assert state["problem"] == "ON"
    assert state["node-1"] == "ON"
    assert state["node-2"] == "OFF"
    assert state["may-fail"] == 0


def test_node_unreachable_by_peers_is_disconnected():
    """The node's connection to the arbitrator only closes some seconds later."""
    state = published_values(build_cluster(build_node(1, members=[1], ring="1.e"), build_node(2)))
    assert state["condition"] == "node 2 is offline; node 1 keeps running"
    assert state["node-2"] == "OFF"
    assert state["connected"] == 1


def test_node_name_changes_label_but_not_entity_id():
    def announce_nodes(view):
        payloads = TOPICS.cluster_discovery("office", node_display_names(view))
        return [json.loads(payload) for topic, payload in payloads.items() if "_node-" in topic]

    before = announce_nodes(OFFLINE_VIEW)
    after = announce_nodes(replace(OFFLINE_VIEW, names=build_node_names(None, "{{ pve2 }} #+/")))

    assert [entity.pop("name") for entity in before] == [
        "Node 1",
        "Node 2",
        "Node 1 OK to stop",
        "Node 2 OK to stop",
    ]
    assert [entity.pop("name") for entity in after][:2] == ["Node 1", "{{ pve2 }} #+/"]
    assert before == after, "only the names may differ"


def test_last_incident_is_published():
    cluster = build_degraded_cluster()
    view = ClusterView(
        name="office",
        condition=assess_cluster(cluster),
        seen_at=NOW,
        cluster=cluster,
        names=build_node_names("pve1", "pve2"),
    )
    lost = TimelineEntry(at=0.0, kind=IncidentKind.LOST, nodes=(2,))
    recovered = TimelineEntry(at=9.0, kind=IncidentKind.QUORATE, nodes=(1,), seconds=9.0)
    incident = Incident(began=0.0, ended=None, timeline=(lost, recovered))

    state = json.loads(build_cluster_state(view, incident))

    assert (
        state["incident"]
        == "pve2 lost power or its network connection; pve1 regained quorum after 9 s"
    )


def test_truncation_never_splits_a_command():
    short_text = "run this on pve2: `systemctl stop pve-cluster && ls`. " + "Then wait. " * 10
    long_text = short_text + "Afterwards, run `systemctl start pve-cluster " + "x " * 100

    assert truncate_state(short_text) == short_text
    assert truncate_state(long_text) == f"{short_text}Afterwards, run …"
    assert truncate_state(long_text.removeprefix(short_text) + "x " * 50) == "Afterwards, run …"


def test_unknown_values_of_offline_cluster_are_null():
    state = json.loads(build_cluster_state(OFFLINE_VIEW))

    assert state["quorum"] is None
    assert state["vote"] is None
    assert state["may-fail"] is None
    assert state["connected"] == 0
    assert state["problem"] == "ON"
    assert state["node-1"] == "OFF"
    assert state["node-2"] == "OFF"


def test_quorum_of_starting_cluster_is_null():
    state = published_values(build_cluster(build_node(1, members=[])))

    assert state["quorum"] is None
    assert state["node-2"] == "OFF"


@pytest.mark.parametrize(
    "name", ["a/b", "+", "#", "", "A", "Web", "x" * 5_000, 'a"b\\', "x_y", "grün", "status"]
)
def test_any_cluster_name_gets_valid_distinct_topics(name):
    payloads = TOPICS.cluster_discovery(name, {1: name, 2: "Node 2"})

    assert payloads

    for topic, payload in payloads.items():
        assert DISCOVERY_TOPIC.fullmatch(topic)
        *_, entity_id, _ = topic.split("/")
        assert entity_id.partition("_")[0] == cluster_id(name)
        assert len(json.loads(payload)["device"]["name"]) < MAX_STATE_LENGTH + 10
    assert re.fullmatch(r"thirdvote/5ca1ab1e/X[0-9a-f]{16}", TOPICS.state(cluster_id(name)))


def test_arbitrator_state_is_published():
    server = OwnCertificate(subject="CN=x", valid_until="2026-03-02T12:00:00+00:00")
    status = replace(STATUS, certificates=Certificates(server=server))

    payload = build_arbitrator_state(status, (), datetime(2026, 2, 1, tzinfo=UTC))

    assert json.loads(payload) == {
        "problem": "OFF",
        "condition": "all well",
        "to-do": "nothing",
        "version": "0.0.0",
        "clusters": 3,
        "certificate": 29,  # days left
    }


def test_arbitrator_is_announced_as_device():
    topic = "homeassistant/binary_sensor/thirdvote_5ca1ab1e/A_connection/config"

    payloads = TOPICS.arbitrator_discovery("0.0.0")

    connection = json.loads(payloads[topic])
    assert connection["state_topic"] == TOPICS.availability
    assert "availability_topic" not in connection


def test_connection_turns_off_and_other_entities_expire():
    payloads = TOPICS.arbitrator_discovery("0.0.0")
    payloads |= TOPICS.cluster_discovery("office", {1: "pve1"}, checks_guests=True)
    connection, *others = map(json.loads, payloads.values())

    assert 0 < connection["off_delay"] < 180
    assert "expire_after" not in connection, "it would become unavailable"
    assert {entity["expire_after"] for entity in others} == {connection["off_delay"]}


async def test_missing_password_file_is_logged(tmp_path):
    dashboard = create_dashboard(
        tmp_path,
        mqtt="mqtt://localhost",
        mqtt_password_file=str(tmp_path / "none"),
        mqtt_prefix="homeassistant",
    )
    running = asyncio.create_task(publisher.run(dashboard.context))
    await wait_until(lambda: dashboard.events)
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    assert "cannot read mqtt-password-file" in dashboard.events[0]["text"]


@pytest.mark.parametrize("content", [None, "no certificate"])
def test_unusable_ca_file_is_reported(tmp_path, content):
    file = tmp_path / "ca.crt"
    if content is not None:
        file.write_text(content)
    context = create_dashboard(
        tmp_path, mqtt="mqtts://localhost", mqtt_ca_file=str(file), mqtt_prefix="homeassistant"
    ).context
    with pytest.raises(UserError, match=f"cannot use mqtt-ca-file {file}"):
        MqttPublisher(context)


def test_missing_library_is_reported(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "paho.mqtt", None)
    with pytest.raises(UserError, match="paho-mqtt is not installed"):
        MqttPublisher(create_dashboard(tmp_path, mqtt="mqtt://127.0.0.1").context)


async def test_last_incident_is_reloaded_after_delay(tmp_path, monkeypatch):
    recorded = []

    async def incidents(cluster, since):
        return tuple(recorded)

    context = create_mqtt_dashboard(tmp_path, build_degraded_cluster()).context
    monkeypatch.setattr(context.history, "incidents", incidents)
    (view,) = context.live_state.clusters.values()
    cache = IncidentCache(context.history)
    assert await cache.fetch(view) is None

    lost = TimelineEntry(at=0.0, kind=IncidentKind.LOST, nodes=(2,), until=float("inf"))
    recorded.append(Incident(began=0.0, ended=None, timeline=(lost,)))
    assert await cache.fetch(view) is None

    later = time.monotonic() + publisher.INCIDENT_DELAY_S
    clock_set_back = SimpleNamespace(time=lambda: 0.0, monotonic=lambda: later)
    monkeypatch.setattr(publisher, "time", clock_set_back)
    assert await cache.fetch(view) == recorded[0]


async def test_reconnect_during_lookup_republishes_cluster(tmp_path, monkeypatch):
    context = create_mqtt_dashboard(tmp_path, build_degraded_cluster()).context
    (view,) = context.live_state.clusters.values()
    mqtt = MqttPublisher(context)
    sent = capture_messages(mqtt, monkeypatch)
    await mqtt._publish_cluster(view.name)
    all_messages = dict(sent)

    async def reconnect_during_lookup(cluster, since):
        sent.clear()
        simulate_connack(mqtt)
        return ()

    mqtt._incidents.forget(view.name)
    monkeypatch.setattr(context.history, "incidents", reconnect_during_lookup)
    await mqtt._publish_cluster(view.name)

    assert sent == all_messages


async def test_broker_rejection_is_reported_until_connected(tmp_path):
    dashboard = create_mqtt_dashboard(tmp_path)
    mqtt = MqttPublisher(dashboard.context)
    for _ in range(2):
        simulate_connack(mqtt, "Not authorized")
        mqtt._on_disconnect()
    problem, logged = dashboard.events
    assert problem["effect"] == publisher.FAILURE_IMPACT_TEXT
    assert problem["text"] == "the broker refuses the connection (not authorized)"
    assert logged["text"].startswith(f"{publisher.FAILURE_IMPACT_TEXT}: {problem['text']}")

    simulate_connack(mqtt)
    assert dashboard.events[2] == {
        "effect": publisher.FAILURE_IMPACT_TEXT,
        "text": "",
        "hint": "",
        "kind": "setting-wrong",
        "key": "mqtt",
    }


async def test_mqtt_problem_is_not_published_to_broker(tmp_path, monkeypatch):
    """Right after connecting, the arbitrator's status still lists the MQTT problem."""
    dashboard = create_dashboard(tmp_path, mqtt="mqtt://localhost", mqtt_prefix="homeassistant")
    mqtt = MqttPublisher(dashboard.context)
    sent = capture_messages(mqtt, monkeypatch)
    simulate_connack(mqtt, "Not authorized")
    problem = dashboard.events[0] | {"effect": "any wording"}
    dashboard.context.live_state.set_status(to_json(STATUS) | {"wrong_settings": [problem]})

    await mqtt._publish_arbitrator()

    state = json.loads(sent[mqtt._topics.state(ARBITRATOR_ID)])
    assert state["condition"] == "all well"


async def test_only_obsolete_topics_are_removed(tmp_path, monkeypatch):
    """Older versions announced a cluster named "status" under the availability topic's name."""
    mqtt = MqttPublisher(create_mqtt_dashboard(tmp_path, build_degraded_cluster()).context)
    sent = capture_messages(mqtt, monkeypatch)
    await mqtt._publish_arbitrator()
    await mqtt._publish_cluster("office")
    instance = mqtt._topics.instance
    obsolete_topic = f"homeassistant/sensor/thirdvote_{instance}/status_condition/config"
    removed = []
    client = SimpleNamespace(publish=lambda topic, payload, **_: removed.append((topic, payload)))

    # The broker delivers all retained messages.
    for topic in (*sent, obsolete_topic):
        mqtt._on_message(client, None, SimpleNamespace(topic=topic, payload=b"{}", retain=True))

    assert removed == [(obsolete_topic, "")]


async def test_arbitrator_id_is_persistent(tmp_path):
    context = create_mqtt_dashboard(tmp_path).context
    MqttPublisher(context)
    first = (tmp_path / ID_FILE).read_text()
    MqttPublisher(context)
    assert (tmp_path / ID_FILE).read_text() == first

    (tmp_path / ID_FILE).write_text("")
    with pytest.raises(UserError, match="contains no id"):
        MqttPublisher(context)


async def test_connection_loss_while_publishing_is_ignored(tmp_path):
    """The MQTT library notices the lost connection before the event loop does."""
    context = create_dashboard(
        tmp_path, build_degraded_cluster(), mqtt="mqtt://localhost", mqtt_prefix="homeassistant"
    ).context
    mqtt = MqttPublisher(context)
    mqtt._connected.set()
    await mqtt._publish_cluster("office")
