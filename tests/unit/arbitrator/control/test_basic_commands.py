"""Tests for `status`, `shutdown`, the certificate commands, and the limits on clients.

The `harness` and `client` fixtures are in conftest.py. In a status, "refused" lists rejected
peers, and "strangers" unauthenticated ones.
"""

import pytest

from tests.support.fakes.node_pair import connect_fake_pairs
from tests.support.loop_clock import advance_loop_clock
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.unit.arbitrator.control.helpers import join, pluck, run_control_server
from thirdvote.core.model.event_details import EventDetails
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.model.reasons import Reason, ReasonCode
from thirdvote.core.settings import Limits
from thirdvote.errors import UserError
from thirdvote.explain.phrases.rejections import UNKNOWN_MACHINE_HINT
from thirdvote.types import (
    LogLevel,
)


def rejection_event(cluster, address, reason):
    details = EventDetails(reason=reason)
    return LogEvent(
        LogLevel.WARNING,
        EventKind.REFUSED,
        text="",
        cluster=cluster,
        address=address,
        details=details,
    )


async def test_status(client):
    response = await client.call(command="status")

    assert response == {"ok": True, "status": {"pid": 1, "refused": [], "strangers": None}}


async def test_shutdown(harness, client):
    response = await client.call(command="shutdown")

    assert response == {"ok": True}
    assert harness.shutdowns == [1]


async def test_unknown_command_lists_known_commands(client):
    response = await client.call(command="x")

    assert response["hint"] == (
        "known are addresses, certificates, dismiss, forget-arbitrator, forget-names, history, "
        "marked, may-be-off, name-nodes, node-report, ok-to-stop, release, reload-certificates, "
        "revoke, shutdown, snapshot, status, subscribe, tell-times"
    )


async def test_new_limits_apply_to_next_client(tmp_path):
    limits = Limits(control_clients=1, control_idle_s=WAIT_TIMEOUT_S)
    async with run_control_server(tmp_path, limits) as harness:
        idle_client = await harness.connect()
        excess_client = await harness.connect()
        response = await excess_client.receive()
        assert response["error"] == "too many clients of the control socket"

        await advance_loop_clock(limits.control_idle_s)
        assert await idle_client.wait_closed()

        harness.server.limits = Limits()
        clients = [await harness.connect() for _ in range(2)]
        responses = [await client.call(command="status") for client in clients]
        assert pluck(responses, "ok") == [True, True]


async def test_rejection_in_full_cluster_hints_at_foreign_host(harness, client):
    """If all nodes are connected, the rejected certificate may have been stolen."""
    revoked = Reason(ReasonCode.CERTIFICATE_REVOKED, detail="69 for 'office'")
    not_trusted = Reason(ReasonCode.SERVER_NOT_TRUSTED)

    async def get_hint():
        response = await client.call(command="status")
        (peer,) = response["status"]["refused"]
        return peer["remedy"]

    async with connect_fake_pairs(harness.in_process, "office") as (office,):
        harness.server.emit(rejection_event("office", "198.51.100.7:1", revoked))
        assert await get_hint() == UNKNOWN_MACHINE_HINT

        harness.server.emit(rejection_event("office", "198.51.100.8:1", not_trusted))
        response = await client.call(command="status")
        assert response["status"]["strangers"]["latest"]["remedy"] == UNKNOWN_MACHINE_HINT

        await office.split()
        assert await get_hint() == ReasonCode.CERTIFICATE_REVOKED.hint


async def test_reload_certificates_command(harness, client):
    join(harness.server, b"a")

    response = await client.call(command="reload-certificates")

    assert response == {"ok": True, "ended": 0}
    assert any("had the certificates read again" in line for line in harness.log)


async def test_failed_certificate_reload_returns_the_error(tmp_path):
    def load():
        raise UserError("ca.crt is damaged", "restore it")

    async with run_control_server(tmp_path, load=load) as harness:
        client = await harness.connect()
        response = await client.call(command="reload-certificates")

    assert response["ok"] is False
    assert "ca.crt is damaged" in response["error"]
    assert response["hint"] == "restore it"


@pytest.mark.parametrize("arguments", [{}, {"cluster": "a"}], ids=["all clusters", "one cluster"])
async def test_node_without_tls_has_no_certificate(harness, client, arguments):
    join(harness.server, b"a")

    response = await client.call(command="certificates", **arguments)

    assert response == {"ok": True, "certificates": []}
