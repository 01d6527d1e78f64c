"""Tests for the enrolment's queries to a real arbitrator."""

import asyncio

from tests.support.fakes.tls_node import arbitrator_context, connect_tls_node
from tests.support.samples.certificate_requests import parse_pem_certificates
from tests.support.samples.tls_material import make_authority
from tests.unit.arbitrator.control.helpers import run_control_server
from thirdvote.enrolment.advice import group_nodes_by_certificate
from thirdvote.types import NodeId


async def test_nodes_are_grouped_by_certificate(tmp_path):
    """The result lists the nodes that use the given certificate, and then the other nodes."""
    authority = make_authority(tmp_path / "own")
    async with run_control_server(tmp_path, context=arbitrator_context(authority)) as harness:
        serial_by_node = {}
        connections = []
        for node in (1, 2):
            path = authority.issue("office")
            certificate, *_ = parse_pem_certificates(path.read_bytes())
            serial_by_node[node] = f"{certificate.serial_number:x}"
            connections.append(await connect_tls_node(harness, path, node_id=NodeId(node)))

        async def group_by(serial):
            return await asyncio.to_thread(
                group_nodes_by_certificate, harness.path, "office", serial
            )

        by_first = await group_by(serial_by_node[1])
        by_second = await group_by(serial_by_node[2])
        by_unused = await group_by("67")
        for connection in connections:
            connection.close()

    assert by_first == ([1], [2])
    assert by_second == ([2], [1])
    assert by_unused == ([], [1, 2])
