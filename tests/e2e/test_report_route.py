"""Tests for POST /report at a real arbitrator."""

import json
import sys
from http import HTTPStatus

import pytest

from tests.compat.make_data import NODE_REPORT
from tests.support.fakes.raw_nodes import ECHO
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import arbitrator_process, ring
from tests.support.take_over_client import post
from tests.support.waiting import poll_until

pytestmark = pytest.mark.slow

# Older versions of Python cannot parse the deeper lists, and so reject the whole request.
DEPTHS = (100, 900, 5_000, 30_000) if sys.version_info >= (3, 15) else (100,)

# These are JSON texts, because Python cannot encode the deepest list.
BAD_RESULTS = {
    "long": f'"{"a" * 60_000}"',
    "non-ASCII": f'"{"ä" * 30_000}"',
    "surrogate": r'"\ud800"',
    "wide": f"[{'[],' * 20_000}[]]",
    **{f"depth {depth}": "[" * depth + "]" * depth for depth in DEPTHS},
}


def test_bad_guest_result_does_not_cost_a_raised_token(tmp_path):
    port = free_port()
    with (
        arbitrator_process(tmp_path, "--enroll-https", f"127.0.0.1:{port}") as arbitrator,
        arbitrator.node() as node,
    ):
        arbitrator.wait_for_log("https listens")
        certificate = arbitrator.authority().issue("office")
        node.join(b"office", 1, arbitrator.client_context("office"))
        node.send_node_lists(ring(1, 9), configured=(1, 2), members=(1,), config_version=5)
        poll_until(arbitrator.clusters, "the node has joined")

        outcomes = {}
        for token_ms, (name, result) in enumerate(BAD_RESULTS.items(), 9_000):
            fields = NODE_REPORT | {"node": 1, "links_down": [], "token": token_ms, "guests": "?"}
            body = json.dumps(fields).replace('"?"', result)
            status, _ = post(port, certificate, body.encode(), "/report")
            cluster = arbitrator.clusters()["office"]
            is_raised = cluster["times"]["token_ms"] == token_ms
            outcomes[name] = (status, is_raised, cluster["guest_check"])
            # The arbitrator would drop a silent node.
            node.send(ECHO)

    assert outcomes == dict.fromkeys(BAD_RESULTS, (HTTPStatus.OK, True, "failed"))
