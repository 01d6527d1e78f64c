"""Tests for the simulated network. `engine.run(t)` advances the simulated clock to time `t`."""

from __future__ import annotations

from random import Random

import pytest

from thirdvote.sim.engine import Engine
from thirdvote.sim.network import Network, Payload
from thirdvote.sim.schedule import ARBITRATOR

NODE = 1
SERVER = 0


class FakeEndpoint:
    """A connection endpoint or listener that records what it receives."""

    def __init__(self, engine):
        self.engine = engine
        self.received: list[tuple[float, Payload | str, bytes]] = []
        self.is_port_open = True

    def is_listening(self):
        return self.is_port_open

    def accept(self, connection):
        return self

    def on_message(self, connection, kind, data):
        self.received.append((self.engine.now, kind, data))

    def on_reset(self, connection):
        self.received.append((self.engine.now, "reset", b""))

    @property
    def kinds(self):
        return [kind for _, kind, _ in self.received]

    @property
    def data(self):
        return [data for _, _, data in self.received]


class ConnectedPair:
    """A node and a server with an open connection."""

    def __init__(self, latency_s=0.01):
        self.engine = Engine()
        self.network = Network(self.engine, Random(1), latency_s=latency_s)
        self.server = FakeEndpoint(self.engine)
        self.client = FakeEndpoint(self.engine)
        self.network.listeners[ARBITRATOR] = self.server
        self.network.powered.update((NODE, SERVER))
        self.connection = self.network.open(NODE)
        self.connection.client = self.client

    def cut(self):
        self.network.split(((NODE,), (SERVER,)))


@pytest.fixture
def pair():
    return ConnectedPair()


def test_delayed_data_arrives_in_order(pair):
    pair.cut()
    pair.connection.up.send(Payload.DATA, b"1")
    pair.connection.up.send(Payload.DATA, b"2")
    pair.engine.run(2.0)
    assert pair.server.received == []

    pair.network.heal()
    pair.connection.up.send(Payload.DATA, b"3")
    pair.engine.run(6.0)
    assert pair.server.data == [b"1", b"2", b"3"]
    first_arrival_at, _, _ = pair.server.received[0]
    assert 2.0 < first_arrival_at < 4.0, "retries are at 0.2, 0.6, 1.4, 3.0 s"


def test_close_arrives_after_pending_data(pair):
    pair.connection.secured = True
    pair.connection.up.send(Payload.DATA, b"last words")
    pair.connection.close_client(Payload.GOODBYE)
    pair.connection.down.send(Payload.DATA, b"too late")
    pair.engine.run(1.0)

    assert pair.server.kinds == [Payload.DATA, Payload.GOODBYE, "reset"]
    assert pair.client.received == []


def test_rebooted_host_responds_with_reset(pair):
    pair.network.switch_off(SERVER)
    pair.connection.up.send(Payload.DATA, b"echo")
    pair.engine.run(1.0)
    assert pair.client.received == []

    pair.network.switch_on(SERVER)
    pair.engine.run(5.0)
    assert pair.client.kinds == ["reset"]


def test_acknowledgement_needs_return_path(pair):
    assert pair.connection.all_acknowledged()

    pair.connection.down.send(Payload.DATA, b"x")
    assert not pair.connection.all_acknowledged(), "still in transit"

    pair.engine.run(1.0)
    assert pair.connection.all_acknowledged()

    pair.network.drop_packets(NODE, SERVER)
    pair.connection.down.send(Payload.DATA, b"y")
    pair.engine.run(2.0)
    assert pair.client.data == [b"x", b"y"]
    assert not pair.connection.all_acknowledged(), "delivered, but the ACK is lost"


def dial(pair):
    """Start to connect. Return a list that receives the time and the connection, or None."""
    results = []
    pair.network.dial(NODE, lambda connection: results.append((pair.engine.now, connection)))
    return results


def test_connect_retries_until_host_responds(pair):
    pair.cut()
    results = dial(pair)
    pair.engine.run(0.5)

    pair.network.heal()
    pair.engine.run(2.0)

    ((connected_at, connection),) = results
    assert connection is not None
    assert 1.0 < connected_at < 1.1, "the first retry is after 1 s"


def test_connect_fails_if_port_is_closed(pair):
    pair.server.is_port_open = False

    results = dial(pair)
    pair.engine.run(1.0)

    ((_, connection),) = results
    assert connection is None
