"""Tests for the quorum device against a fake Corosync.

`tests/e2e/test_node_daemon.py` covers real nodes.
"""

import asyncio
from contextlib import asynccontextmanager

import pytest

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.common.qdevice.advanced import AdvancedSettings
from thirdvote.common.qdevice.settings import DeviceSettings
from thirdvote.core.protocol.client_session import NodeIdentity
from thirdvote.errors import UserError
from thirdvote.extras.node_daemon import corosync_device
from thirdvote.extras.node_daemon.configuration import (
    NoDeviceError,
    read_configuration,
    require_tls,
)
from thirdvote.extras.node_daemon.corosync_device import (
    SYNC_TIMEOUT_KEY,
    TIMEOUT_KEY,
    DevicePoller,
    DeviceTimeouts,
    RetryQueue,
    get_configured_timeout,
)
from thirdvote.extras.node_daemon.corosync_services import InfoFlags, PollResult
from thirdvote.extras.node_daemon.libcorosync import CorosyncError, CsError
from thirdvote.types import (
    Algorithm,
    ClusterName,
    NodeId,
    RingId,
    TieBreaker,
    TieBreakerMode,
    TlsSupport,
)

RING = RingId(NodeId(1), 5)
CONFIGURED = [{}, {TIMEOUT_KEY: 5_000}, {TIMEOUT_KEY: 5_000, SYNC_TIMEOUT_KEY: 20_000}]


class FakeCorosync:
    """A fake of Corosync's cmap, votequorum and CPG services."""

    def __init__(self, **keys):
        self.keys = {"totem.cluster_name": "office", **keys}
        self.error_code = None  # makes writes and polls fail
        self.polls = []  # whether each successful poll cast the vote
        self.messages = []
        self.flags = InfoFlags.DEVICE_REGISTERED
        self.polled = asyncio.Event()

    def _check(self, call):
        if self.error_code is not None:
            raise CorosyncError(self.error_code, call)

    def items(self, prefix):
        return {key: value for key, value in self.keys.items() if key.startswith(prefix)}

    def set_u32(self, key, value):
        self._check("cmap_set_uint32")
        self.keys[key] = value

    def delete(self, key):
        self._check("cmap_delete")
        if self.keys.pop(key, None) is None:
            raise CorosyncError(CsError.NOT_EXIST, "cmap_delete")

    def info(self):
        return self

    def poll(self, name, cast_vote, ring_id):
        self.polled.set()
        self._check("votequorum_qdevice_poll")
        self.polls.append(cast_vote)
        self.flags = InfoFlags.DEVICE_CASTS_VOTE if cast_vote else InfoFlags.DEVICE_REGISTERED
        return PollResult.DONE

    def join(self, group):
        assert group == "thirdvote 1"

    def multicast(self, message):
        self.messages.append(message)


@pytest.mark.parametrize("configured", CONFIGURED)
def test_configured_timeouts_are_restored(configured):
    corosync = FakeCorosync(**configured)
    original = FakeCorosync(**configured).keys
    timeouts = DeviceTimeouts(corosync)
    assert timeouts.read() == original
    timeouts.set(timeout_ms=500, sync_timeout_ms=1_000)
    assert corosync.keys[TIMEOUT_KEY] == 500
    assert corosync.keys[SYNC_TIMEOUT_KEY] == 1_000

    timeouts.restore()
    assert corosync.keys == original


@pytest.mark.parametrize("configured", CONFIGURED)
def test_successor_of_killed_daemon_restores_timeouts(configured):
    corosync = FakeCorosync(**configured)
    original = FakeCorosync(**configured).keys
    killed = DeviceTimeouts(corosync)
    killed.read()
    killed.set(timeout_ms=500, sync_timeout_ms=1_000)
    successor = DeviceTimeouts(corosync)

    keys = successor.read()

    assert {key: value for key, value in keys.items() if not key.startswith("runtime.")} == original

    successor.restore()
    assert corosync.keys == original


def test_reload_changes_configured_timeouts():
    corosync = FakeCorosync(**{TIMEOUT_KEY: 5_000})
    timeouts = DeviceTimeouts(corosync)
    timeouts.read()
    timeouts.set(timeout_ms=500, sync_timeout_ms=1_000)

    corosync.keys[TIMEOUT_KEY] = 6_000
    del corosync.keys[SYNC_TIMEOUT_KEY]
    assert timeouts.read()[TIMEOUT_KEY] == 6_000
    timeouts.set(timeout_ms=500, sync_timeout_ms=1_000)

    timeouts.restore()
    assert corosync.keys == FakeCorosync(**{TIMEOUT_KEY: 6_000}).keys


def test_unchanged_timeouts_are_not_set_again():
    """Corosync rejects all changes while it forms a ring, so a needless one would fail."""
    corosync = FakeCorosync(**{TIMEOUT_KEY: 5_000})
    timeouts = DeviceTimeouts(corosync)
    timeouts.read()

    corosync.error_code = CsError.TIMEOUT
    timeouts.set(timeout_ms=5_000, sync_timeout_ms=30_000)  # as configured

    corosync.error_code = None
    timeouts.set(timeout_ms=500, sync_timeout_ms=1_000)
    corosync.error_code = CsError.TIMEOUT
    timeouts.set(timeout_ms=500, sync_timeout_ms=1_000)

    for timeout_ms in (700, 500):  # after a failed change, the active values are unknown
        with pytest.raises(CorosyncError):
            timeouts.set(timeout_ms=timeout_ms, sync_timeout_ms=1_000)


def test_externally_set_timeout_counts_as_configured():
    saved_keys = {
        f"runtime.thirdvote.{TIMEOUT_KEY}.set": 500,
        f"runtime.thirdvote.{TIMEOUT_KEY}.configured": 5_000,
    }
    assert get_configured_timeout({TIMEOUT_KEY: 500, **saved_keys}, TIMEOUT_KEY) == 5_000
    assert get_configured_timeout({TIMEOUT_KEY: 7_000, **saved_keys}, TIMEOUT_KEY) == 7_000


@asynccontextmanager
async def device_with_fake_corosync():
    """Yield a fake Corosync, a real `DevicePoller` and the queue of failed calls."""
    corosync = FakeCorosync()
    failures = asyncio.Queue()
    retries = RetryQueue(failures.put_nowait)
    timeouts = DeviceTimeouts(corosync)
    timeouts.read()
    device = DevicePoller(
        AdvancedSettings(),
        NodeId(1),
        votequorum=corosync,
        cpg=corosync,
        timeouts=timeouts,
        retries=retries,
        is_leased=lambda: True,
    )
    try:
        yield corosync, device, failures
    finally:
        retries.close()


async def wait_for_poll(corosync, condition):
    """Check `condition` after each poll until it holds."""
    async with asyncio.timeout(WAIT_TIMEOUT_S):
        while not condition():
            corosync.polled.clear()
            await corosync.polled.wait()


async def test_new_vote_waits_for_cpg_message_round_trip(monkeypatch):
    monkeypatch.setattr(corosync_device, "RETRY_DELAY_S", 0.001)

    async with device_with_fake_corosync() as (corosync, device, _):
        device.poll(RING, cast_vote=True)
        assert corosync.polls == [False]
        device.on_cpg_message(b"from an earlier daemon")
        assert True not in corosync.polls

        # The message is sent again, because Corosync may have dropped it.
        await wait_for_poll(corosync, lambda: len(corosync.messages) == 2)
        device.on_cpg_message(corosync.messages[0])
        assert corosync.polls[-1]

        corosync.polls.clear()
        device.poll(RING, cast_vote=True)
        assert corosync.polls == [True], "a repeated vote must not wait"


async def test_negative_poll_needs_no_cpg_message():
    async with device_with_fake_corosync() as (corosync, device, _):
        device.poll(RING, cast_vote=False)
        assert corosync.polls == [False]
        assert corosync.messages == []


async def test_leased_vote_waits_until_timeouts_are_set(monkeypatch):
    monkeypatch.setattr(corosync_device, "RETRY_DELAY_S", 0.001)

    async with device_with_fake_corosync() as (corosync, device, _):
        corosync.flags = InfoFlags.DEVICE_CASTS_VOTE
        corosync.error_code = CsError.TRY_AGAIN
        device.set_timeouts(timeout_ms=500, sync_timeout_ms=1_000)
        corosync.error_code = None
        device.poll(RING, cast_vote=True)
        assert corosync.polls == []
        await wait_for_poll(corosync, lambda: corosync.polls == [True])
        assert corosync.keys[TIMEOUT_KEY] == 500


async def test_only_last_poll_is_retried_while_corosync_is_busy(monkeypatch):
    monkeypatch.setattr(corosync_device, "RETRY_DELAY_S", 0.001)

    async with device_with_fake_corosync() as (corosync, device, failures):
        corosync.flags = InfoFlags.DEVICE_CASTS_VOTE
        corosync.error_code = CsError.TIMEOUT
        device.poll(RING, cast_vote=True)
        device.poll(RING, cast_vote=False)
        corosync.error_code = None
        await wait_for_poll(corosync, lambda: corosync.polls)
        assert corosync.polls == [False]

        # A lost connection ends the retries.
        corosync.error_code = CsError.TRY_AGAIN
        device.poll(RING, cast_vote=False)
        corosync.error_code = CsError.LIBRARY
        failure = await asyncio.wait_for(failures.get(), WAIT_TIMEOUT_S)
        assert failure.is_connection_lost


KEYS = {
    "totem.cluster_name": "office",
    "totem.config_version": 4,
    "nodelist.node.0.nodeid": 1,
    "nodelist.node.0.ring0_addr": "192.0.2.1",
    "nodelist.node.0.datacenterid": 7,
    "quorum.wait_for_all": 1,
    "quorum.device.model": "net",
    "quorum.device.votes": 1,
    "quorum.device.timeout": 10_000,
    "quorum.device.sync_timeout": 30_000,
    "quorum.device.net.host": "192.0.2.20",
    "quorum.device.net.port": "5403",
    "quorum.device.net.connect_timeout": "8000",
    "quorum.device.net.tie_breaker": "lowest",
    "quorum.device.heuristics.timeout": "5000",
    "runtime.votequorum.this_node_id": 1,
    "runtime.config.totem.token": 1_000,
}


def read_changed_configuration(changes):
    corosync = FakeCorosync(**(KEYS | changes))
    return read_configuration(DeviceTimeouts(corosync), AdvancedSettings(), lease_ms=1_000)


def configuration_error(changes):
    try:
        read_changed_configuration(changes)
    except UserError as error:
        return str(error)
    return None


@pytest.mark.parametrize("key", [key for key in KEYS if not key.endswith(".nodeid")])
def test_unexpected_value_is_accepted_or_reported(key):
    """Corosync passes any value that it does not know as a number as a string.

    `nodeid` is excluded because Corosync does not start unless it is a number.
    """
    error = configuration_error({key: "east"})

    if error is not None:
        assert any(subject in error for subject in (key, "votes: 1", "this node's id"))


def test_empty_model_means_no_device():
    for model in ("", b""):
        with pytest.raises(NoDeviceError):
            read_changed_configuration({"quorum.device.model": model})


@pytest.mark.parametrize(
    ("configured", "effective"),
    [
        (TlsSupport.SUPPORTED, TlsSupport.REQUIRED),
        (TlsSupport.REQUIRED, TlsSupport.REQUIRED),
        (TlsSupport.UNSUPPORTED, TlsSupport.UNSUPPORTED),
    ],
)
@pytest.mark.differs("C2")
def test_arbitrator_cannot_disable_tls(configured, effective):
    identity = NodeIdentity(
        ClusterName(b"c"),
        NodeId(1),
        Algorithm.FFSPLIT,
        TieBreaker(TieBreakerMode.LOWEST),
        tls=configured,
    )
    assert require_tls(DeviceSettings(identity, "192.0.2.20")).identity.tls is effective
