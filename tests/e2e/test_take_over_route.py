"""Tests for POST /take-over at real arbitrators, alone and in a group with a real etcd."""

import asyncio
import signal
from contextlib import ExitStack
from http import HTTPStatus

import pytest

from tests.e2e.lab.settled_group import wait_until_settled
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import arbitrator_process
from tests.support.servers.etcd import needs_etcd, run_etcd
from tests.support.servers.group_members import copy_group_key, wait_for_group
from tests.support.take_over_client import (
    CLUSTER,
    build_body,
    post,
    reconnect_node_2,
    take_over,
    write_settings,
)
from thirdvote.extras.group.etcd_operations import Group

pytestmark = pytest.mark.slow


def test_request_starts_the_enrolment_process(tmp_path):
    port = free_port()
    with run_with_https(tmp_path, port) as arbitrator:
        arbitrator.wait_for_log("https listens")
        assert not arbitrator.has_logged("started for")

        status, text = post(port, arbitrator.authority().issue(CLUSTER), build_body("check"))

        assert status == HTTPStatus.CONFLICT
        first_sentence, _, _ = text.partition(".")
        assert first_sentence == "This node is not connected to the arbitrator"
        arbitrator.wait_for_log("started for a connection over https")


def run_with_https(directory, port, *options):
    """Return the context of an arbitrator that serves the route on this port."""
    return arbitrator_process(directory, "--enroll-https", f"127.0.0.1:{port}", *options)


@pytest.mark.parametrize("options", [("--tls", "on"), ("--client-cert", "off")])
def test_certificate_is_needed_whatever_the_settings(tmp_path, options):
    port = free_port()
    with run_with_https(tmp_path, port, *options) as arbitrator:
        arbitrator.wait_for_log("https listens")

        status, _ = post(port, certificate=None, body=build_body("confirm"))

    assert status == HTTPStatus.FORBIDDEN


def test_route_is_unavailable_without_tls(tmp_path):
    port = free_port()
    with run_with_https(tmp_path, port, "--tls", "off") as arbitrator:
        # A response shows that the arbitrator has started.
        arbitrator.status()

        with pytest.raises(OSError):
            post(port, certificate=None, body=build_body("confirm"))


def is_mark_stored(etcd):
    ledger_prefix = Group("takeover").ledger.decode()
    return "marked" in etcd.ctl("get", "--prefix", "--print-value-only", ledger_prefix)


@needs_etcd
def test_mark_survives_a_change_of_leader(tmp_path):
    """A takeover marks the surviving node's copy of /etc/pve as the one that counts."""
    first_port = free_port()
    second_port = free_port()
    with ExitStack() as stack:
        etcd = stack.enter_context(run_etcd(tmp_path))
        options = ("--tls", "on", "--ledger", etcd.url("takeover"), *write_settings(tmp_path))
        first = stack.enter_context(run_with_https(tmp_path / "a", first_port, *options))
        first.wait_for_log("https listens")
        copy_group_key(first, tmp_path / "b")
        second = stack.enter_context(run_with_https(tmp_path / "b", second_port, *options))
        assert wait_until_settled(first, second) is first
        certificate = first.authority().issue(CLUSTER)

        # A standby's port is closed, so curl tries the next address of the group's name.
        with pytest.raises(ConnectionRefusedError):
            post(second_port, certificate, build_body("check"))

        asyncio.run(take_over(first, first_port))
        # The route does not wait until the mark is stored.
        wait_for_group(lambda: is_mark_stored(etcd))
        first.stop(signal.SIGKILL)
        second.wait_for_log("https listens")

        cluster = asyncio.run(reconnect_node_2(second))
        assert cluster["released"] == [1]
        assert cluster["marked"] is True
        # The new leader accepts the certificate, and asks its own voting process.
        status, _ = post(second_port, certificate, build_body("check", node=1))
        assert status == HTTPStatus.CONFLICT
