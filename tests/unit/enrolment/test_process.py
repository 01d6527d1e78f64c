"""Tests for the enrolment process: its endpoints, its control socket, and the address it gives."""

from __future__ import annotations

import asyncio
import ipaddress
import json
import socket
import stat
import threading
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.loop_clock import wait_until
from tests.support.ports import free_port
from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.certificates import cluster_certificates, revocation_list, server_certificates
from thirdvote.common.children import enrolment_settings as settings_module
from thirdvote.common.children.child_process import EventReporter
from thirdvote.common.children.enrolment_settings import (
    ADDRESS_PLACEHOLDER,
    EnrolmentSettings,
    guess_host_address,
)
from thirdvote.common.children.enrolment_sockets import MAX_CLIENTS
from thirdvote.common.net import local_addresses
from thirdvote.control_client import ControlClient
from thirdvote.core.settings import OFF, Settings
from thirdvote.core.settings.options import parse_listen
from thirdvote.enrolment import process
from thirdvote.enrolment.context import EnrolmentContext
from thirdvote.enrolment.process import EnrolmentServer, create_services
from thirdvote.errors import UserError


@pytest.fixture(autouse=True)
def long_shutdown_timeout(monkeypatch):
    """Let every endpoint stop completely, which may take long on a busy machine."""
    monkeypatch.setattr(process, "SHUTDOWN_TIMEOUT_S", WAIT_TIMEOUT_S)


class FakeService:
    """An endpoint that fails to start `failures` times, and has the command "hello"."""

    name = "ssh"

    def __init__(self, failures=0):
        self.failures = failures
        self.started = self.stopped = self.is_busy = False

    def commands(self):
        return {"hello": self._hello}

    async def _hello(self, request):
        return {"hello": "you"}

    def status(self):
        return {"started": self.started}

    async def start(self, listening):
        if self.failures:
            self.failures -= 1
            raise UserError("the port is in use", "stop the other one")
        self.started = True

    async def stop(self):
        self.stopped = True


class FakeStuckService(FakeService):
    """An endpoint that never finishes stopping."""

    name = "https"

    def commands(self):
        return {}

    async def stop(self):
        await asyncio.Event().wait()


def make_context(directory, events=None):
    """Return a context with free ports, which appends the events that it reports to `events`."""

    def record(line):
        if events is not None:
            events.append(json.loads(line))

    settings = EnrolmentSettings(
        str(directory),
        enroll_ssh=f"127.0.0.1:{free_port()}",
        enroll_https=f"127.0.0.1:{free_port()}",
    )
    return EnrolmentContext(settings, EventReporter("enrolment", record, lambda: 0.0))


async def send_command(directory, command):
    def send_request():
        with ControlClient(directory / "enroll.sock") as client:
            return client.request({"command": command})

    return await asyncio.to_thread(send_request)


@asynccontextmanager
async def running_server(context, services):
    """Run the enrolment server. At the end of the block, its parent process seems to exit."""
    parent_exited = threading.Event()
    task = asyncio.create_task(EnrolmentServer(context, services).run(parent_exited.wait))
    try:
        await wait_until(Path(context.settings.data, "enroll.sock").exists)
        yield
    finally:
        parent_exited.set()
        await task


async def test_process_ends_with_its_parent(tmp_path):
    service = FakeService()
    events = []
    context = make_context(tmp_path, events)

    async with running_server(context, [service]):
        hello = await send_command(tmp_path, "hello")
        status = await send_command(tmp_path, "status")

    assert hello["hello"] == "you"
    assert status["status"]["ssh"] == {"started": True, "problem": None}
    assert events[0]["text"] == f"ssh listens on {context.settings.enroll_ssh}"
    assert service.stopped
    assert not (tmp_path / "enroll.sock").exists()


@pytest.mark.parametrize(("on_disk", "stops"), [("ours", False), ("", False), ("new", True)])
async def test_process_stops_for_new_ca_but_not_unreadable_ca(
    tmp_path, monkeypatch, on_disk, stops
):
    read_fingerprint = Mock(return_value="ours")
    monkeypatch.setattr(server_certificates, "read_ca_fingerprint", read_fingerprint)
    monkeypatch.setattr(process, "MAX_IDLE_POLL_S", 0.01)
    events = []
    context = replace(make_context(tmp_path, events), ca_fingerprint="ours")

    async with running_server(context, [FakeService()]):
        read_fingerprint.reset_mock()
        read_fingerprint.return_value = on_disk
        await wait_until(lambda: read_fingerprint.called)

    assert any("authority was replaced" in event["text"] for event in events) is stops


async def test_stuck_endpoint_does_not_block_shutdown(tmp_path, monkeypatch):
    monkeypatch.setattr(process, "SHUTDOWN_TIMEOUT_S", 0.05)
    parent_exited = threading.Event()
    parent_exited.set()
    other = FakeService()
    server = EnrolmentServer(make_context(tmp_path), [FakeStuckService(), other])

    await server.run(parent_exited.wait)

    assert other.stopped


async def test_failed_endpoint_start_is_retried(tmp_path, monkeypatch):
    monkeypatch.setattr(process, "LISTEN_RETRY_S", 0.01)
    events = []
    context = make_context(tmp_path, events)

    async with running_server(context, [FakeService(failures=5)]):
        await wait_until(lambda: any("listens" in event["text"] for event in events))

    assert [event["text"] for event in events] == [
        "ssh cannot be used: the port is in use (hint: stop the other one). Votes are not affected",
        f"ssh listens on {context.settings.enroll_ssh}",
    ]


@pytest.mark.parametrize(
    ("options", "names"),
    [({}, ["ssh", "https"]), ({"enroll_ssh": OFF, "enroll_https": OFF}, [])],
    ids=["default", "off"],
)
def test_endpoints_can_be_switched_off(tmp_path, options, names):
    settings = EnrolmentSettings(str(tmp_path), **options)
    reporter = EventReporter("enrolment", lambda line: None, lambda: 0.0)

    services = create_services(EnrolmentContext(settings, reporter))

    assert [service.name for service in services] == names


async def test_request_to_disabled_endpoint_names_its_setting(tmp_path):
    async with running_server(make_context(tmp_path), services=[]):
        with pytest.raises(UserError, match="enroll-https is disabled") as caught:
            await send_command(tmp_path, "token")

    assert "--enroll-https '*:5443'" in str(caught.value.hint)


async def test_clients_of_the_control_socket_are_limited(tmp_path):
    path = tmp_path / "enroll.sock"
    async with running_server(make_context(tmp_path), [FakeService()]):
        assert stat.S_IMODE(path.stat().st_mode) == 0o600

        clients = [await asyncio.open_unix_connection(str(path)) for _ in range(MAX_CLIENTS + 1)]
        *accepted, (rejected_reader, _) = clients
        for reader, writer in accepted:
            writer.write(b'{"command": "hello"}\n')
            assert json.loads(await reader.readline()) == {"ok": True, "hello": "you"}
        rejection = json.loads(await rejected_reader.readline())
        assert rejection["error"].startswith("too many clients")

        for _, writer in clients:
            writer.close()


def test_best_address_is_source_of_outgoing_route(monkeypatch):
    monkeypatch.setattr(settings_module, "ROUTE_PROBE_ADDRESSES", (("127.0.0.5", socket.AF_INET),))
    assert guess_host_address((None, 22)) == "127.0.0.1"


@pytest.mark.parametrize(
    ("vote", "https", "expected", "is_guessed"),
    [
        ("10.93.0.9:5403", "*:5443", "10.93.0.9", False),
        ("10.93.0.9:5403", "192.0.2.20:5443", "192.0.2.20", False),
        ("*:5403", "0.0.0.0:5443", "127.0.0.1", True),
        ("0.0.0.0:5403", "*:5443", "127.0.0.1", True),
    ],
)
def test_enrolment_address_follows_vote_address(monkeypatch, vote, https, expected, is_guessed):
    monkeypatch.setattr(settings_module, "ROUTE_PROBE_ADDRESSES", (("127.0.0.5", socket.AF_INET),))
    host, port = parse_listen(vote)
    enrolment_settings = EnrolmentSettings.from_settings(
        Settings(listen_host=host, listen_port=port, listen_outside=5500, enroll_https=https)
    )
    context = EnrolmentContext(enrolment_settings, None)

    assert context.address(enrolment_settings.enroll_https) == expected
    assert context.is_address_guessed(enrolment_settings.enroll_https) == is_guessed
    assert enrolment_settings.vote_port == 5500


@pytest.mark.parametrize(
    ("address", "expected"),
    [("127.0.0.1", False), ("192.0.2.77", True), ("arbitrator.example", False), ("1", False)],
)
def test_is_remote_address(address, expected):
    assert local_addresses.is_remote_address(address) is expected


def test_tunnel_and_bridge_addresses_come_last(monkeypatch):
    """With a VPN, the route may lead through the tunnel.

    Without a route, Docker's bridge may be the first interface.
    """
    interfaces = {"docker0": "172.17.0.1", "wg0": "10.8.0.2", "eth0": "192.0.2.20"}
    monkeypatch.setattr(socket, "if_nameindex", lambda: list(enumerate(interfaces)))
    monkeypatch.setattr(local_addresses, "_get_interface_address", interfaces.get)
    for source_address in ("10.8.0.2", None):
        monkeypatch.setattr(
            settings_module,
            "_get_source_address",
            lambda address, family, result=source_address: result,
        )
        assert guess_host_address(None) == "192.0.2.20"
    assert list(local_addresses.get_local_addresses()) == list(interfaces.values())

    del interfaces["eth0"]
    assert guess_host_address(None) == "172.17.0.1"


def test_address_is_never_a_loopback(monkeypatch):
    monkeypatch.setattr(settings_module, "ROUTE_PROBE_ADDRESSES", ())
    address = guess_host_address(None)
    assert address == ADDRESS_PLACEHOLDER or not ipaddress.ip_address(address).is_loopback

    monkeypatch.setattr(
        socket, "if_nameindex", lambda: [(1, "lo"), (2, "no such interface at all")]
    )
    assert guess_host_address(None) == ADDRESS_PLACEHOLDER


def test_cluster_is_revoked_on_request(tmp_path):
    server_certificates.ensure(tmp_path)
    cluster_certificates.sign(tmp_path, make_csr("web"), "web")

    reply = make_context(tmp_path).handle_revoke({"certificate": "web", "because": "sold"})
    repeated = make_context(tmp_path).handle_revoke({"certificate": "web"})

    assert [entry["cluster"] for entry in reply["revoked"]] == ["web"]
    assert reply["ended"] is None
    assert repeated == {"revoked": [], "ended": None, "closed_enrolments": 0, "warnings": ()}


def test_mistyped_cluster_is_not_revoked(tmp_path):
    """A script that checks only the status would assume that the stolen key is rejected."""
    server_certificates.ensure(tmp_path)
    cluster_certificates.sign(tmp_path, make_csr("office"), "office")
    context = make_context(tmp_path)

    with pytest.raises(
        UserError, match="nothing was revoked: no cluster 'ofice' is known"
    ) as raised:
        context.handle_revoke({"certificate": "ofice"})
    assert (raised.value.hint or "").startswith("did you mean 'office'? ")
    assert not revocation_list.read(tmp_path / "pki").is_revoked(1, [b"ofice"])

    # It can be forced, because a cluster's certificates may be unknown after a restore.
    context.handle_revoke({"certificate": "ofice", "force": True})
    assert revocation_list.read(tmp_path / "pki").is_revoked(1, [b"ofice"])


@pytest.mark.parametrize(
    "fields", [{}, {"certificate": ""}, {"certificate": 7}, {"certificate": "web", "because": 7}]
)
def test_revoking_needs_a_certificate(tmp_path, fields):
    with pytest.raises(UserError, match="which certificate"):
        make_context(tmp_path).handle_revoke(fields)
