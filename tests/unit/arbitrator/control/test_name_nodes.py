"""Tests for the `name-nodes` and `forget-names` commands.

The `harness` and `client` fixtures are in conftest.py. `CONNECTED_HOLDER` is node 1 of
cluster "c", and `LOST_HOLDER` is node 2.
"""

import asyncio
import os
from dataclasses import replace

import pytest

from tests.unit.arbitrator.control.helpers import (
    CONNECTED_HOLDER,
    LOST_HOLDER,
    TIMES,
    intercept_inputs,
    pluck,
    stub_holders,
)
from thirdvote.certificates.arbitrator_client import invalidate_node_names
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.settings import ClusterSettings, Settings
from thirdvote.core.voting.interface import (
    ForgetCluster,
)
from thirdvote.types import (
    ClusterName,
    NodeId,
)

# What the cluster reports, and how responses list it.
REPORTED_NAMES = [{"node": 1, "name": "pve1"}, {"node": 2, "name": "pve2"}]
LISTED_NAMES = [entry | {"source": "cluster"} for entry in REPORTED_NAMES]


@pytest.fixture
async def named_cluster(harness, client):
    """Set up cluster "c" with `REPORTED_NAMES`. Node 2 is lost, for a reason that names node 1."""
    waiting_for_node_1 = Reason(ReasonCode.OLD_RING, (NodeId(1),))
    stub_holders(harness.server, CONNECTED_HOLDER, replace(LOST_HOLDER, because=waiting_for_node_1))
    await client.name_nodes(source="cluster", names=REPORTED_NAMES)


async def subscribe(harness):
    """Return a new client that receives the events of cluster "c"."""
    subscriber = await harness.connect()
    await subscriber.call(command="subscribe", cluster="c")
    return subscriber


async def test_nodes_have_no_names_at_first(harness, client):
    stub_holders(harness.server, CONNECTED_HOLDER, LOST_HOLDER)

    response = await client.name_nodes()

    assert response["names"] == []


async def test_reported_names_are_stored_unless_like_a_node_id(harness, client):
    stub_holders(harness.server, CONNECTED_HOLDER, LOST_HOLDER)
    subscriber = await subscribe(harness)
    names = [*REPORTED_NAMES, {"node": 3, "name": "node 1"}]

    response = await client.name_nodes(source="cluster", names=names)
    message = await subscriber.receive()

    assert response["names"] == LISTED_NAMES
    assert message["event"]["text"] == "nodes are named by corosync.conf: 1 is pve1, 2 is pve2"


async def test_snapshot_lists_names(client, named_cluster):
    snapshot = await client.get_snapshot(cluster="c")

    assert pluck(snapshot["clusters"], "names") == [LISTED_NAMES]


async def test_release_check_uses_names(client, named_cluster):
    response = await client.release(check=True)

    assert pluck(response["lost"], "because") == ["pve1 has not reported the new ring yet"]


async def test_release_error_uses_names(client, named_cluster):
    response = await client.release(node=1)

    assert response["error"] == "pve1 of c is connected: it is not lost"


async def test_administrator_overrides_reported_name(harness, client, named_cluster):
    subscriber = await subscribe(harness)

    response = await client.name_nodes(names=[{"node": 2, "name": "Rack 3"}], by="anna")
    message = await subscriber.receive()

    _, node2 = response["names"]
    assert node2 == {"node": 2, "name": "Rack 3", "source": "administrator"}
    text = message["event"]["text"]
    assert text.startswith("nodes are named by anna, through user ")
    assert text.endswith(f", process {os.getpid()}: 2 is Rack 3")


async def test_empty_name_clears_the_override(client, named_cluster):
    await client.name_nodes(names=[{"node": 2, "name": "Rack 3"}], by="anna")

    response = await client.name_nodes(names=[{"node": 2, "name": ""}])

    assert response["names"] == LISTED_NAMES


async def test_forget_names_removes_all_names(client, named_cluster):
    response = await client.call(command="forget-names", cluster="c")
    remaining = await client.name_nodes()

    assert response == {"ok": True}
    assert remaining["names"] == []


async def test_removing_a_cluster_emits_removed_event(harness, client):
    subscriber = await harness.connect()
    subscription = await subscriber.call(command="subscribe")
    assert subscription["ok"]

    response = await client.call(command="forget-names", cluster="away", removed=True)

    assert response == {"ok": True, "removed": True}
    event = (await subscriber.receive())["event"]
    assert event["event"] == "removed"
    assert event["cluster"] == "away"


async def test_forget_names_also_forgets_the_cluster(harness, client):
    inputs = intercept_inputs(harness.server)

    await client.call(command="forget-names", cluster="away")
    assert inputs == [ForgetCluster(ClusterName(b"away"))]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"source": "host"}, 'unknown source "host"'),
        ({"names": {"1": "pve1"}}, "names is not a list of at most 128 names"),
        ({"names": [{"node": 1, "name": "x"}] * 129}, "names is not a list of at most 128 names"),
        ({"names": ["pve1"]}, "a name has no node id, or no text"),
        ({"names": [{"node": "1", "name": "x"}]}, "a name has no node id, or no text"),
        ({"names": [{"node": True, "name": "x"}]}, "a name has no node id, or no text"),
        ({"names": [{"node": 0, "name": "x"}]}, "a name has no node id, or no text"),
        ({"names": [{"node": 1}]}, "a name has no node id, or no text"),
        (
            {"names": [{"node": 2, "name": "3"}]},
            'the name of node 2 is "3", but must be a name with a letter in it',
        ),
        (
            {"names": [{"node": 2, "name": "x"}, {"node": 3, "name": "PVE1"}]},
            'nodes 1 and 3 would both be called "PVE1"',
        ),
    ],
    ids=[
        "unknown source",
        "not a list",
        "too many names",
        "entry is a string",
        "ID is a string",
        "ID is a boolean",
        "ID is zero",
        "name is missing",
        "name is a number",
        "duplicate name",
    ],
)
async def test_invalid_names_change_nothing(client, arguments, error):
    response = await client.name_nodes("new", names=[{"node": 1, "name": "pve1"}])
    assert response["ok"]

    response = await client.name_nodes("new", **arguments)

    assert response["error"].startswith(error)
    current = await client.name_nodes("new")
    assert pluck(current["names"], "name") == ["pve1"]


async def test_name_from_settings_file_cannot_be_overridden(harness, client):
    settings = Settings(clusters={ClusterName(b"c"): ClusterSettings(names={1: "above"})})
    harness.server.records.names.configure(settings)

    for name in ("below", ""):
        response = await client.name_nodes(names=[{"node": 1, "name": name}])
        assert response["error"] == 'node 1 is called "above" by the settings file'

    # The cluster may still report its own name for the node.
    response = await client.name_nodes(source="cluster", names=[{"node": 1, "name": "pve1"}])
    assert response["ok"]


async def test_new_certificate_invalidates_reported_names(harness, client):
    """A cluster that gets a new certificate may have been reinstalled."""
    times = TIMES | {"config_version": 4, "names": [{"node": 1, "name": "pve1"}]}
    assert await client.report_timeouts(times) == {"ok": True}
    before = await client.name_nodes()

    await asyncio.to_thread(invalidate_node_names, harness.path, "c")
    after = await client.name_nodes()

    assert before["names"] == [{"node": 1, "name": "pve1", "source": "cluster"}]
    assert before["certain"] == before["names"]
    assert after["names"] == [{"node": 1, "name": "pve1", "source": "earlier"}]
    assert after["certain"] == []


async def test_reported_names_must_be_a_list(client):
    response = await client.report_timeouts(TIMES | {"config_version": 4, "names": "pve1"})

    assert "names is not a list" in response["error"]
