"""Tests for the responses to corosync-qnetd-tool.

tests/e2e/test_arbitrator_qnetd_tool.py compares them with those of the stock server, without TLS.
"""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from tests.support.fakes.world import VotingWorld
from tests.support.loop_clock import advance_loop_clock
from tests.support.servers.arbitrator import run_arbitrator
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.unit.arbitrator.control.helpers import join
from thirdvote.arbitrator.control.qnetd_socket import QnetdSocket, format_cluster, format_status
from thirdvote.common.net.unix_socket import listen_unix
from thirdvote.core.model.cluster import Peer
from thirdvote.core.settings import Limits, Settings
from thirdvote.types import TlsSupport

SETTINGS = Settings(tls=TlsSupport.REQUIRED)
LIMITS = Limits(
    ipc_receive_size=1_024, ipc_send_size=1_024, ipc_clients=1, ipc_idle_s=WAIT_TIMEOUT_S / 2
)


@asynccontextmanager
async def run_qnetd_socket(directory, shutdown=lambda: None):
    """Yield an arbitrator with `LIMITS`, and a function that sends a request to its socket."""
    path = directory / "s"

    async def send_request(request):
        reader, writer = await asyncio.open_unix_connection(str(path))
        try:
            writer.write(request)
            return await asyncio.wait_for(reader.read(-1), WAIT_TIMEOUT_S)
        except ConnectionError:
            return b""
        finally:
            writer.close()

    async with run_arbitrator() as harness:
        harness.arbitrator.limits = LIMITS
        server = QnetdSocket(harness.arbitrator, get_settings=lambda: SETTINGS, shutdown=shutdown)
        server.start(listen_unix(path, mode=0o600, backlog=10))
        try:
            yield harness, send_request
        finally:
            await server.stop()


async def test_oversized_request_gets_no_response(tmp_path):
    async with run_qnetd_socket(tmp_path) as (_, send_request):
        response = await send_request(b"x" * 5_000)
        next_response = await send_request(b"list\n")

    assert response == b""
    assert next_response.startswith(b"OK\n")


async def test_oversized_response_is_replaced_by_an_error(tmp_path):
    async with run_qnetd_socket(tmp_path) as (harness, send_request):
        join(harness.arbitrator, *(f"c{number}".encode() for number in range(100)))

        all_clusters = await send_request(b"list\n")
        one_cluster = await send_request(b"list cluster c7\n")

    assert all_clusters == b"Error\nInternal IPC buffer too small\n"
    assert one_cluster.startswith(b"OK\n")


async def test_idle_client_is_disconnected(tmp_path):
    async with run_qnetd_socket(tmp_path) as (_, send_request):
        idle_request = asyncio.create_task(send_request(b"half a line"))

        await advance_loop_clock(LIMITS.ipc_idle_s)

        assert await idle_request == b""


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        (b"\n", b"Error\nNo command specified\n"),
        (b"restart\n", b"Error\nUnknown command 'restart'\n"),
    ],
    ids=["empty", "unknown"],
)
async def test_invalid_command_gets_an_error(tmp_path, line, expected):
    async with run_qnetd_socket(tmp_path) as (_, send_request):
        assert await send_request(line) == expected


async def test_shutdown_is_confirmed_and_requested(tmp_path):
    shutdown_requested = asyncio.Event()
    async with run_qnetd_socket(tmp_path, shutdown_requested.set) as (_, send_request):
        assert await send_request(b"shutdown\n") == b"OK\n"
        assert shutdown_requested.is_set()


def test_format_status():
    assert format_status(SETTINGS, counts=(3, 1), verbose=False) == (
        "QNetd address:\t\t\t*:5403\n"
        "TLS:\t\t\t\tRequired (client certificate required)\n"
        "Connected clients:\t\t3\n"
        "Connected clusters:\t\t1\n"
    )


def test_format_verbose_status():
    custom = replace(SETTINGS, listen_host="192.0.2.1", tls=TlsSupport.UNSUPPORTED, max_clients=7)
    assert format_status(custom, counts=(3, 1), verbose=True) == (
        "QNetd address:\t\t\t192.0.2.1:5403\n"
        "TLS:\t\t\t\tUnsupported\n"
        "Connected clients:\t\t3\n"
        "Connected clusters:\t\t1\n"
        "Maximum allowed clients:\t7\nMaximum send/receive size:\t32768/32768 bytes\n"
    )


def test_format_cluster_shows_tls_and_vote():
    world = VotingWorld()
    world.join(1)
    snapshot = world.snapshot()
    tls_node = replace(
        snapshot.nodes[0],
        tls=True,
        certificate_verified=True,
        last_vote="ask-later",
        last_ack_or_nack="ack",
    )
    text = format_cluster(replace(snapshot, nodes=(tls_node,)), verbose=True)

    assert "TLS active:\t\tYes (client certificate verified)\n" in text
    assert "Vote:\t\t\tAsk later (ACK)\n" in text


def test_format_cluster_shows_optional_fields():
    world = VotingWorld()
    world.join(1)
    snapshot = world.snapshot()
    node = replace(
        snapshot.nodes[0],
        config_version=7,
        config_list=(Peer(node=1), Peer(node=2, data_center=5)),
        membership_list=(Peer(node=1),),
        heuristics="pass",
    )
    cluster = replace(snapshot, nodes=(node,), tie_breaker="2", keep_active_partition=True)

    text = format_cluster(cluster, verbose=False)

    assert " (KAP Tie-breaker)\n" in text
    assert "Tie-breaker:\tNode with node ID 2\n" in text
    assert "Configuration version:\t7\n" in text
    assert "Configured node list:\t1, 2 (5)\n" in text
    assert "Membership node list:\t1\n" in text
    assert "Heuristics:\t\tPass\n" in text
