"""Tests for the health check behind `thirdvote doctor --quick`."""

import asyncio
import os
import subprocess
import sys

import pytest

from tests.support.fakes.control_socket import fake_control_socket
from tests.support.fakes.tcp_server import fake_tcp_server
from tests.support.ports import free_port
from tests.support.rights import needs_ipv6, needs_own_network
from tests.support.servers.arbitrator import run_arbitrator
from thirdvote.core.protocol.codec import encode
from thirdvote.core.protocol.messages import Preinit, PreinitReply
from thirdvote.doctor import health_check
from thirdvote.errors import UserError
from thirdvote.types import ClusterName, TlsSupport


def test_running_arbitrator_passes(tmp_path):
    control_socket = tmp_path / "c"

    async def run_check():
        async with run_arbitrator() as arbitrator:
            status = {"listen": f"127.0.0.1:{arbitrator.port}"}
            with fake_control_socket(control_socket, status=status):
                message = await asyncio.to_thread(health_check.check, str(control_socket))
            return arbitrator.port, message

    port, message = asyncio.run(run_check())

    assert message == f"the arbitrator answers on port {port}: 0 connections, 0 clusters"


@pytest.mark.parametrize(
    ("reply", "problem"), [(b"SSH-2.0", "another program"), (None, "no answer")]
)
def test_foreign_or_missing_reply_is_reported(monkeypatch, reply, problem):
    if reply is None:
        monkeypatch.setattr(health_check, "RESPONSE_TIMEOUT_S", 0.5)
    with fake_tcp_server(reply) as port:
        assert problem in health_check.probe_port("127.0.0.1", port)


def test_closed_port_fails_despite_control_socket(tmp_path):
    with (
        fake_control_socket(tmp_path / "c", status={"listen": f"127.0.0.1:{free_port()}"}),
        pytest.raises(UserError, match="does not answer"),
    ):
        health_check.check(str(tmp_path / "c"))


@pytest.mark.parametrize(
    ("listen_host", "expected"),
    [
        (None, "127.0.0.1"),
        ("0.0.0.0", "127.0.0.1"),
        pytest.param("::", "::1", marks=needs_ipv6),
        ("192.0.2.20", "192.0.2.20"),
    ],
)
def test_local_address_reaches_the_listener(listen_host, expected):
    assert health_check.local_address(listen_host) == expected


@needs_ipv6
@needs_own_network
@pytest.mark.parametrize("disabled", [0, 1])
def test_falls_back_to_ipv4_without_ipv6(disabled):
    """Without IPv6, a program that listens on `[::]` serves only IPv4."""
    script = "from thirdvote.doctor import health_check; print(health_check.local_address('::'))"
    switch = f"echo {disabled} > /proc/sys/net/ipv6/conf/all/disable_ipv6; ip link set lo up"
    command = ["unshare", "-n", "sh", "-c", f'{switch}; exec "$0" -c "$1"', sys.executable, script]
    result = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)

    assert result.stdout.strip() == ("127.0.0.1" if disabled else "::1")


def test_hardcoded_messages_match_codec():
    assert encode(Preinit(1, ClusterName(b"thirdvote doctor"))) == health_check.PREINIT_REQUEST
    reply = PreinitReply(
        sequence_number=1, tls_supported=TlsSupport.REQUIRED, client_certificate_required=True
    )
    assert encode(reply).startswith(health_check.PREINIT_REPLY)


def test_health_check_avoids_heavy_imports():
    """The check runs every 30 seconds, possibly on a small board."""
    script = (
        "import sys, thirdvote.__main__, thirdvote.doctor.health_check; "
        "print(' '.join(sys.modules))"
    )
    heavy_modules = {
        "click",
        "asyncio",
        "ssl",
        "sqlite3",
        "cryptography",
        "rich",
        "subprocess",
        "pathlib",
        "dataclasses",
        "tomllib",
        "thirdvote.core.settings",
    }

    # Under `make coverage`, these variables would load coverage.py and its imports.
    env = {name: value for name, value in os.environ.items() if not name.startswith("COVERAGE_")}

    result = subprocess.run(
        [sys.executable, "-c", script],
        env=env,
        capture_output=True,
        text=True,
        check=True,
        timeout=60,
    )

    loaded_modules = set(result.stdout.split())
    assert loaded_modules & heavy_modules == set()
