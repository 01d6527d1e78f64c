"""Predicts a node's echo requests (heartbeats), so that a fault can be timed relative to one."""

import time


def next_echo_time(scene, node, heartbeats=1):
    """Return the monotonic time of the next echo request from the node with ID `node`.

    Requests that come earlier than `heartbeats` heartbeats after the node connected are skipped.
    The real request can be later: if a pause of the host delays one, it delays all that follow.
    """
    # Use the socket directly, because the command line tool takes too long to start.
    with scene.cluster.arbitrator.control_client() as client:
        (cluster,) = client.request({"command": "snapshot"})["snapshot"]["clusters"]
        now = time.monotonic()
    (node_status,) = (status for status in cluster["nodes"] if status["node"] == node)
    connected_for_s = float(node_status["connected_for_s"])
    connected_at = now - connected_for_s
    echo_number = max(heartbeats, int(connected_for_s / scene.heartbeat_s) + 1)
    return connected_at + echo_number * scene.heartbeat_s


def sleep_until_between_echoes(scene, node):
    """Sleep until the node with ID `node` is half a heartbeat away from an echo request."""
    sleep_until(next_echo_time(scene, node) + scene.heartbeat_s / 2)


def sleep_until(moment):
    """Sleep until `time.monotonic()` reaches `moment`."""
    time.sleep(max(0.0, moment - time.monotonic()))
