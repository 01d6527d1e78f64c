"""Tests for the whole daemon, with a real arbitrator and fake Corosync libraries.

`tests/e2e` covers real nodes.
"""

import asyncio
import ctypes
import os
from contextlib import asynccontextmanager
from functools import partial

import pytest

from tests.support.loop_clock import wait_until
from tests.support.servers.arbitrator import run_arbitrator
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.common.qdevice.advanced import AdvancedSettings
from thirdvote.errors import UserError
from thirdvote.extras.node_daemon import corosync_services, daemon
from thirdvote.extras.node_daemon.address_cache import AddressCache
from thirdvote.extras.node_daemon.corosync_services import InfoFlags, _Node, _RingId
from thirdvote.extras.node_daemon.daemon import Daemon
from thirdvote.extras.node_daemon.libcorosync import CsError
from thirdvote.types import NodeState, TieBreakerMode

# The CMAP_VALUETYPE_* constants.
UINT32 = 6
STRING = 11


class FakeLibrary:
    """A fake Corosync C library.

    A function such as `cmap_get` maps to the method `get`, which returns None for CS_OK.
    Output parameters arrive as `ctypes.byref` objects, whose `_obj` is the target.
    """

    def __init__(self):
        self._events = []
        self._descriptor = os.eventfd(0)

    def __getattr__(self, name):
        function = getattr(type(self), name.partition("_")[2])
        return lambda handle, *arguments: function(self, *arguments) or CsError.OK

    def close(self):
        os.close(self._descriptor)

    def queue_event(self, event):
        """Make the next dispatch call `event`, which may return an error code."""
        self._events.append(event)
        os.eventfd_write(self._descriptor, 1)

    def initialize(self, callbacks=None):
        self.callbacks = callbacks and callbacks._obj

    def finalize(self):
        pass

    def fd_get(self, descriptor):
        descriptor._obj.value = self._descriptor

    def dispatch(self, _flags):
        os.eventfd_read(self._descriptor)
        while self._events:
            if (code := self._events.pop(0)()) is not None:
                return code
        return None


class FakeCmap(FakeLibrary):
    """A fake libcmap."""

    def __init__(self, keys):
        super().__init__()
        self.keys = keys
        self._trackers = []

    def change(self, key, value):
        """Change a key, as an administrator does with corosync-cmapctl."""
        self.keys[key] = value
        unused = corosync_services._NotifyValue()
        for prefix, callback in self._trackers:
            if key.startswith(prefix):
                # The daemon ignores the handles, the kind of change, and the new and old values.
                self.queue_event(partial(callback, 0, 0, 0, key.encode(), unused, unused, None))

    def track_add(self, prefix, _kind, callback, _data, _number):
        self._trackers.append((prefix.decode(), callback))

    def get(self, key, data, length, kind):
        value = self.keys.get(key.decode())
        if value is None:
            return CsError.NOT_EXIST
        encoded = value.encode() + b"\0" if isinstance(value, str) else value.to_bytes(4, "little")
        data[: len(encoded)] = encoded
        length._obj.value = len(encoded)
        kind._obj.value = STRING if isinstance(value, str) else UINT32
        return None

    def set_uint32(self, key, value):
        self.keys[key.decode()] = value

    def delete(self, key):
        return None if self.keys.pop(key.decode(), None) else CsError.NOT_EXIST

    def iter_init(self, prefix, _iterator):
        self._matching_keys = iter([key for key in self.keys if key.startswith(prefix.decode())])

    def iter_next(self, _iterator, name, _length, _kind):
        if (key := next(self._matching_keys, None)) is None:
            return CsError.NO_SECTIONS
        name.value = key.encode()
        return None

    def iter_finalize(self, _iterator):
        pass


class FakeVotequorum(FakeLibrary):
    """A fake libvotequorum in which each node has `node_votes` votes."""

    def __init__(self):
        super().__init__()
        self.flags = InfoFlags(0)
        self.node_votes = 1

    def trackstart(self, _context, _flags):
        self.form_ring(sequence=4, members=[1, 2])

    def form_ring(self, sequence, members):
        """Announce a new quorate ring."""
        count = len(members)
        ring_id = _RingId(1, sequence)
        node_ids = (ctypes.c_uint32 * count)(*members)
        nodes = (_Node * count)(*(_Node(member, NodeState.MEMBER) for member in members))
        handle = context = 0
        quorate = 1
        self.queue_event(lambda: self.callbacks.ring(handle, context, ring_id, count, node_ids))
        self.queue_event(lambda: self.callbacks.quorum(handle, context, quorate, count, nodes))

    def getinfo(self, _node, info):
        info._obj.state = NodeState.MEMBER
        info._obj.votes = self.node_votes
        info._obj.expected_votes = 3
        info._obj.flags = self.flags

    def qdevice_register(self, _name):
        self.flags |= InfoFlags.DEVICE_REGISTERED

    def qdevice_unregister(self, _name):
        self.flags = InfoFlags(0)

    def qdevice_master_wins(self, _name, _allow):
        pass

    def qdevice_poll(self, _name, cast_vote, _ring):
        self.flags = InfoFlags.DEVICE_REGISTERED | (InfoFlags.DEVICE_CASTS_VOTE if cast_vote else 0)


class FakeCpg(FakeLibrary):
    """A fake libcpg that delivers each message back to its sender."""

    def join(self, _group):
        pass

    def mcast_joined(self, _guarantee, iovec, _count):
        # Read the raw pointer, because `base` would end at the first zero byte.
        start = ctypes.c_void_p.from_buffer(iovec._obj).value
        length = iovec._obj.length
        message = ctypes.create_string_buffer(ctypes.string_at(start, length), length)
        self.queue_event(
            lambda: self.callbacks.message(0, None, 1, 1, ctypes.addressof(message), length)
        )


@pytest.fixture
def corosync(monkeypatch, tmp_path):
    """Install fakes for the cmap, votequorum and CPG libraries, and yield them in that order."""
    keys = {
        "totem.cluster_name": "office",
        "totem.config_version": 4,
        "nodelist.node.0.nodeid": 1,
        "nodelist.node.0.name": "pve1",
        "nodelist.node.1.nodeid": 2,
        "nodelist.node.1.name": "pve2",
        "quorum.device.model": "net",
        "quorum.device.votes": 1,
        "quorum.device.net.host": "127.0.0.1",
        "quorum.device.net.tls": "off",
        "quorum.device.net.algorithm": "ffsplit",
        "runtime.votequorum.this_node_id": 1,
        "runtime.config.totem.token": 1_000,
    }
    cmap = FakeCmap(keys)
    votequorum = FakeVotequorum()
    cpg = FakeCpg()
    libraries = (cmap, votequorum, cpg)
    # The fakes never hang, but a busy machine may take longer than the real timeouts.
    monkeypatch.setattr(corosync_services, "CALL_TIMEOUT_S", WAIT_TIMEOUT_S)
    monkeypatch.setattr(corosync_services, "CMAP_CALL_TIMEOUT_S", WAIT_TIMEOUT_S)
    monkeypatch.setattr(corosync_services, "_libcmap", lambda: cmap)
    monkeypatch.setattr(corosync_services, "_libvotequorum", lambda: votequorum)
    monkeypatch.setattr(corosync_services, "_libcpg", lambda: cpg)
    monkeypatch.setattr(
        daemon, "AddressCache", lambda warn: AddressCache(warn, tmp_path / "arbitrators.json")
    )
    yield libraries
    for library in libraries:
        library.close()


def create_daemon(emit_event):
    return Daemon(
        AdvancedSettings(),
        lease_ms=1_000,
        create_tls_context=lambda settings: None,
        emit_event=emit_event,
    )


@asynccontextmanager
async def running_daemon(corosync):
    """Yield a real daemon that already casts its vote, its log events and its arbitrator."""
    cmap, votequorum, _ = corosync
    events = []
    async with asyncio.timeout(WAIT_TIMEOUT_S), run_arbitrator() as arbitrator:
        cmap.keys["quorum.device.net.port"] = str(arbitrator.port)
        node_daemon = create_daemon(emit_event=events.append)
        try:
            await node_daemon.start()
            await wait_until(lambda: InfoFlags.DEVICE_CASTS_VOTE in votequorum.flags)
            yield node_daemon, events, arbitrator
        finally:
            await node_daemon.close()


async def test_node_casts_granted_vote_until_daemon_stops(corosync):
    cmap, votequorum, _ = corosync
    before = dict(cmap.keys)
    async with running_daemon(corosync) as (node_daemon, _, arbitrator):
        assert cmap.keys["quorum.device.timeout"] == 500, "the vote must end with its lease"

        votequorum.form_ring(sequence=8, members=[1])
        await wait_until(lambda: "reports pve1 in ring 1.8" in "\n".join(arbitrator.log))

        node_daemon.stop()
        await node_daemon.ended.wait()

    assert node_daemon.failure_reason == ""
    assert votequorum.flags == InfoFlags(0)
    assert cmap.keys == before | {"quorum.device.net.port": str(arbitrator.port)}


async def test_changed_configuration_is_applied_if_valid(corosync):
    cmap, _, _ = corosync
    async with running_daemon(corosync) as (node_daemon, events, _):
        cmap.change("quorum.device.net.tie_breaker", "nobody")
        warning = "the changed configuration cannot be used"
        await wait_until(lambda: any(warning in event.text for event in events))

        cmap.change("quorum.device.net.tie_breaker", "highest")
        core = node_daemon.core
        await wait_until(lambda: core.settings.identity.tie_breaker.mode is TieBreakerMode.HIGHEST)

        cmap.change("quorum.device.model", "")
        await node_daemon.ended.wait()
        assert node_daemon.is_device_removed


async def test_daemon_exits_with_corosync(corosync):
    _, votequorum, _ = corosync
    async with running_daemon(corosync) as (node_daemon, _, _):
        votequorum.queue_event(lambda: CsError.LIBRARY)
        await node_daemon.ended.wait()
        assert node_daemon.failure_reason.startswith("the connection to Corosync is lost")


async def test_daemon_reports_ready_while_waiting_for_peer(corosync, monkeypatch):
    """systemd starts the node's guests only after the daemon is ready."""
    _, votequorum, _ = corosync
    notified = []
    monkeypatch.setattr(
        FakeVotequorum, "trackstart", lambda self, *_: self.form_ring(sequence=4, members=[1])
    )
    monkeypatch.setattr(daemon, "notify", notified.append)
    monkeypatch.setattr(daemon, "PEER_WAIT_S", WAIT_TIMEOUT_S)
    node_daemon = create_daemon(emit_event=lambda event: None)
    async with asyncio.timeout(WAIT_TIMEOUT_S):
        starting = asyncio.ensure_future(node_daemon.start())
        await wait_until(lambda: notified == ["READY=1"])
        assert InfoFlags.DEVICE_REGISTERED not in votequorum.flags
        votequorum.form_ring(sequence=8, members=[1, 2])
        await starting
    await node_daemon.close()


async def test_ffsplit_does_not_start_with_weighted_nodes(corosync):
    _, votequorum, _ = corosync
    votequorum.node_votes = 2
    node_daemon = create_daemon(emit_event=lambda event: None)
    try:
        with pytest.raises(UserError, match="node 1 has 2 votes, but ffsplit needs"):
            await node_daemon.start()
    finally:
        await node_daemon.close()
    assert votequorum.flags == InfoFlags(0), "the device must not stay registered"


async def test_node_that_gains_a_vote_is_reported(corosync):
    _, votequorum, _ = corosync
    async with running_daemon(corosync) as (node_daemon, events, _):
        votequorum.node_votes = 2
        votequorum.queue_event(lambda: votequorum.callbacks.expected_votes(0, 0, 5))

        await wait_until(lambda: any("node 1 has 2 votes" in event.text for event in events))

        assert node_daemon.expected_votes == 5
        assert not node_daemon.ended.is_set()


async def test_failure_to_unregister_is_logged(corosync, monkeypatch):
    async with running_daemon(corosync) as (node_daemon, events, _):
        monkeypatch.setattr(FakeVotequorum, "qdevice_unregister", lambda *_: CsError.TRY_AGAIN)
        node_daemon.stop()
    assert any("Corosync was not informed" in event.text for event in events)


async def test_start_retries_while_corosync_is_busy(corosync, monkeypatch):
    replies = [CsError.TRY_AGAIN, CsError.TRY_AGAIN]
    monkeypatch.setattr(daemon, "RETRY_DELAY_S", 0.0)
    monkeypatch.setattr(
        FakeVotequorum, "qdevice_master_wins", lambda *_: replies.pop() if replies else None
    )
    async with running_daemon(corosync):
        assert replies == []
