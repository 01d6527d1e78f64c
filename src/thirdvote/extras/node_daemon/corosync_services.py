"""ctypes bindings for the three Corosync services that the daemon uses.

    Votequorum   the current ring (membership), quorum, and the quorum device's vote
    Cmap         the configuration map: corosync.conf as Corosync holds it in memory
    Cpg          closed process groups: messages to all nodes of the ring

Each instance is one connection, whose callbacks run during `dispatch`:

    votequorum = Votequorum(on_ring_changed, on_quorum_changed, on_expected_votes_changed)
    votequorum.track()
    loop.add_reader(votequorum.fd, votequorum.dispatch)

Any call may raise `CorosyncError`. The constructors also raise `UserError` if the library is not
installed.
"""

from __future__ import annotations

import ctypes
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, IntFlag, auto
from functools import cache, partial
from typing import Any

from thirdvote.extras.node_daemon.libcorosync import (
    CorosyncConnection,
    CorosyncError,
    CsError,
    Handle,
    check_status,
    load_library,
)
from thirdvote.types import NodeId, NodeInfo, NodeState, RingId

# Corosync normally replies within a fraction of a millisecond. A short timeout costs nothing,
# because the caller simply retries later.
CALL_TIMEOUT_S = 0.1

# Longer, because `Cmap.items` makes two calls for each key.
CMAP_CALL_TIMEOUT_S = 0.5

# Constants from Corosync's votequorum API.
DEVICE_NODE_ID = 0
TRACK_CHANGES = 2
DEVICE_NAME_BYTES = 255


class PollResult(Enum):
    """Corosync's reply to a poll."""

    DONE = auto()
    TRY_AGAIN = auto()
    # Corosync has moved on to another ring, and has ignored the vote.
    OLD_RING = auto()


_POLL_RESULTS = {
    CsError.OK: PollResult.DONE,
    CsError.TRY_AGAIN: PollResult.TRY_AGAIN,
    CsError.MESSAGE_ERROR: PollResult.OLD_RING,
}


class InfoFlags(IntFlag):
    """The VOTEQUORUM_INFO_* flags that the daemon uses."""

    DEVICE_REGISTERED = 64
    DEVICE_CASTS_VOTE = 256


@dataclass(frozen=True, slots=True)
class VotequorumInfo:
    """What the local Corosync knows about a node."""

    votes: int
    expected_votes: int
    flags: InfoFlags


class _RingId(ctypes.Structure):
    _fields_ = (("node_id", ctypes.c_uint32), ("sequence", ctypes.c_uint64))


class _Node(ctypes.Structure):
    _fields_ = (("node_id", ctypes.c_uint32), ("state", ctypes.c_uint32))


_INFO_UINT_FIELDS = [
    "node_id",
    "state",
    "votes",
    "expected_votes",
    "highest_expected",
    "total_votes",
    "quorum",
    "flags",
    "device_votes",
]


class _Info(ctypes.Structure):
    _fields_ = (
        *((name, ctypes.c_uint) for name in _INFO_UINT_FIELDS),
        ("device_name", ctypes.c_char * DEVICE_NAME_BYTES),
    )


_QuorumCallback = ctypes.CFUNCTYPE(
    None, Handle, ctypes.c_uint64, ctypes.c_uint32, ctypes.c_uint32, ctypes.POINTER(_Node)
)
_ExpectedVotesCallback = ctypes.CFUNCTYPE(None, Handle, ctypes.c_uint64, ctypes.c_uint32)
_RingCallback = ctypes.CFUNCTYPE(
    None, Handle, ctypes.c_uint64, _RingId, ctypes.c_uint32, ctypes.POINTER(ctypes.c_uint32)
)


class _VotequorumCallbacks(ctypes.Structure):
    _fields_ = (
        ("quorum", _QuorumCallback),
        ("expected_votes", _ExpectedVotesCallback),
        ("ring", _RingCallback),
    )


@cache
def _libvotequorum() -> ctypes.CDLL:
    name = ctypes.c_char_p
    prototypes = {
        "votequorum_initialize": (ctypes.POINTER(Handle), ctypes.POINTER(_VotequorumCallbacks)),
        "votequorum_getinfo": (Handle, ctypes.c_uint, ctypes.POINTER(_Info)),
        "votequorum_trackstart": (Handle, ctypes.c_uint64, ctypes.c_uint),
        "votequorum_qdevice_register": (Handle, name),
        "votequorum_qdevice_unregister": (Handle, name),
        "votequorum_qdevice_poll": (Handle, name, ctypes.c_uint, _RingId),
        "votequorum_qdevice_master_wins": (Handle, name, ctypes.c_uint),
    }
    return load_library("libvotequorum.so.8", "libvotequorum8", "votequorum", prototypes)


class Votequorum(CorosyncConnection):
    """A connection to the votequorum service.

    After a membership change, Corosync reports the new ring first, and then the quorum in it. After
    `close`, the device stays registered, and its last vote counts until `quorum.device.timeout`.
    """

    def __init__(
        self,
        on_ring_changed: Callable[[RingId, tuple[NodeId, ...]], None],
        on_quorum_changed: Callable[[bool, tuple[NodeInfo, ...]], None],
        on_expected_votes_changed: Callable[[int], None],
    ) -> None:
        self.on_ring_changed = on_ring_changed
        self.on_quorum_changed = on_quorum_changed
        self.on_expected_votes_changed = on_expected_votes_changed
        # The library keeps pointers to these for the lifetime of the connection.
        self._callbacks = _VotequorumCallbacks(
            _QuorumCallback(self._quorum_callback),
            _ExpectedVotesCallback(self._expected_votes_callback),
            _RingCallback(self._ring_callback),
        )
        super().__init__(
            "votequorum", _libvotequorum(), CALL_TIMEOUT_S, ctypes.byref(self._callbacks)
        )

    def track(self) -> None:
        """Have Corosync report the current ring and quorum, and then every change."""
        self.call_once("votequorum_trackstart", 0, TRACK_CHANGES)

    def register(self, name: str) -> None:
        """Register the device. Corosync replies once the whole ring knows it. Idempotent."""
        self.check_call("votequorum_qdevice_register", name.encode())

    def unregister(self, name: str) -> None:
        self.check_call("votequorum_qdevice_unregister", name.encode())

    def master_wins(self, name: str, allow: bool) -> None:
        self.check_call("votequorum_qdevice_master_wins", name.encode(), int(allow))

    def poll(self, name: str, cast_vote: bool, ring_id: RingId) -> PollResult:
        """Report that the device is alive, and whether it votes for this node in the ring."""
        function_name = "votequorum_qdevice_poll"
        c_ring_id = _RingId(ring_id.node_id, ring_id.sequence)
        code = CsError(self.call(function_name, name.encode(), int(cast_vote), c_ring_id))
        if code not in _POLL_RESULTS:
            raise CorosyncError(code, function_name)
        return _POLL_RESULTS[code]

    def info(self, node_id: int = DEVICE_NODE_ID) -> VotequorumInfo:
        """Return the votes and flags of a node, by default the local one.

        Raises:
            CorosyncError: With NOT_EXIST if Corosync does not know the node.
        """
        # Do not reuse the buffer: a call that has timed out may still write to it.
        info = _Info()
        self.check_call("votequorum_getinfo", node_id, ctypes.byref(info))
        return VotequorumInfo(info.votes, info.expected_votes, InfoFlags(info.flags))

    def _ring_callback(
        self, _handle: int, _context: int, c_ring_id: Any, count: int, c_members: Any
    ) -> None:
        # Copy the arguments, because the library frees them when this callback returns.
        ring_node_id = NodeId(c_ring_id.node_id)
        sequence = c_ring_id.sequence
        members = tuple(map(NodeId, c_members[:count]))
        self._defer(lambda: self.on_ring_changed(RingId(ring_node_id, sequence), members))

    def _quorum_callback(
        self, _handle: int, _context: int, quorate: int, count: int, c_nodes: Any
    ) -> None:
        # Copy the list, as above, without the entry for the device itself.
        states = [
            (node.node_id, node.state) for node in c_nodes[:count] if node.node_id != DEVICE_NODE_ID
        ]

        def report() -> None:
            # Converted only here, because `NodeState` raises an error for an unknown state.
            nodes = [NodeInfo(NodeId(node_id), state=NodeState(state)) for node_id, state in states]
            self.on_quorum_changed(bool(quorate), tuple(nodes))

        self._defer(report)

    def _expected_votes_callback(self, _handle: int, _context: int, expected_votes: int) -> None:
        self._defer(partial(self.on_expected_votes_changed, expected_votes))


# Constants from Corosync's cmap API. The sizes are those of the largest key and value.
KEY_BYTES = 256
VALUE_BYTES = 16 * 1024
TRACK_DELETE = 1
TRACK_MODIFY = 2
TRACK_ADD = 4
TRACK_PREFIX = 8

CmapValue = int | float | str | bytes

# The C type for each numeric CMAP_VALUETYPE_*.
_CMAP_NUMBER_TYPES: dict[int, type[Any]] = {
    1: ctypes.c_int8,
    2: ctypes.c_uint8,
    3: ctypes.c_int16,
    4: ctypes.c_uint16,
    5: ctypes.c_int32,
    6: ctypes.c_uint32,
    7: ctypes.c_int64,
    8: ctypes.c_uint64,
    9: ctypes.c_float,
    10: ctypes.c_double,
}

_CMAP_STRING_TYPE = 11


class _NotifyValue(ctypes.Structure):
    _fields_ = (("type", ctypes.c_int), ("length", ctypes.c_size_t), ("data", ctypes.c_void_p))


_ChangeCallback = ctypes.CFUNCTYPE(
    None,
    Handle,
    Handle,
    ctypes.c_int32,
    ctypes.c_char_p,
    _NotifyValue,
    _NotifyValue,
    ctypes.c_void_p,
)


@cache
def _libcmap() -> ctypes.CDLL:
    key = ctypes.c_char_p
    length = ctypes.POINTER(ctypes.c_size_t)
    value_type = ctypes.POINTER(ctypes.c_int)
    prototypes = {
        "cmap_initialize": (ctypes.POINTER(Handle),),
        "cmap_get": (Handle, key, ctypes.c_void_p, length, value_type),
        "cmap_set_uint32": (Handle, key, ctypes.c_uint32),
        "cmap_delete": (Handle, key),
        "cmap_iter_init": (Handle, key, ctypes.POINTER(Handle)),
        "cmap_iter_next": (Handle, Handle, ctypes.c_char_p, length, value_type),
        "cmap_iter_finalize": (Handle, Handle),
        "cmap_track_add": (
            Handle,
            key,
            ctypes.c_int32,
            _ChangeCallback,
            ctypes.c_void_p,
            ctypes.POINTER(Handle),
        ),
    }
    return load_library("libcmap.so.4", "libcmap4", "cmap", prototypes)


class Cmap(CorosyncConnection):
    """A connection to the configuration map.

    A reload of corosync.conf sets `config.totemconfig_reload_in_progress` to 1, changes the keys
    that differ, and sets it back to 0.
    """

    def __init__(self) -> None:
        # The library keeps pointers to these for the lifetime of the connection.
        self._callbacks: list[Any] = []
        super().__init__("cmap", _libcmap(), CMAP_CALL_TIMEOUT_S)

    def get(self, key: str) -> CmapValue | None:
        """Return the value of a key, or None if it does not exist."""
        return self.run_in_worker("cmap_get", partial(self._get_blocking, key))

    def items(self, prefix: str) -> dict[str, CmapValue]:
        """Return the keys that start with `prefix` and their values, in Corosync's order."""
        return self.run_in_worker("cmap_iter_next", partial(self._items_blocking, prefix))

    def set_u32(self, key: str, value: int) -> None:
        """Set a number on this node only, until Corosync exits or a reload changes the key."""
        self.check_call("cmap_set_uint32", key.encode(), value)

    def delete(self, key: str) -> None:
        """Delete a key. Raises `CorosyncError` with NOT_EXIST if it does not exist."""
        self.check_call("cmap_delete", key.encode())

    def track(self, key: str, is_prefix: bool, on_change: Callable[[str], None]) -> None:
        """Call `on_change` with the name of each matching key that is added, deleted or changed."""

        def callback(
            _handle: int, _track: int, _event: int, name: bytes, _new: Any, _old: Any, _data: Any
        ) -> None:
            self._defer(partial(on_change, name.decode(errors="replace")))

        c_callback = _ChangeCallback(callback)
        self._callbacks.append(c_callback)
        flags = TRACK_ADD | TRACK_DELETE | TRACK_MODIFY
        if is_prefix:
            flags |= TRACK_PREFIX
        track_handle = Handle()
        self.check_call(
            "cmap_track_add", key.encode(), flags, c_callback, None, ctypes.byref(track_handle)
        )

    def _get_blocking(self, key: str) -> CmapValue | None:
        buffer = ctypes.create_string_buffer(VALUE_BYTES)
        length = ctypes.c_size_t(VALUE_BYTES)
        value_type = ctypes.c_int()
        cmap_get = self.bind("cmap_get")
        code = cmap_get(key.encode(), buffer, ctypes.byref(length), ctypes.byref(value_type))
        if code == CsError.NOT_EXIST:
            return None
        check_status(code, "cmap_get")
        return decode_cmap_value(value_type.value, buffer.raw[: length.value])

    def _items_blocking(self, prefix: str) -> dict[str, CmapValue]:
        iterator = Handle()
        code = self.bind("cmap_iter_init")(prefix.encode(), ctypes.byref(iterator))
        check_status(code, "cmap_iter_init")
        try:
            items = {}
            for key in self._keys_blocking(iterator):
                value = self._get_blocking(key)
                # The key may have been deleted since it was listed.
                if value is not None:
                    items[key] = value
            return items
        finally:
            self.bind("cmap_iter_finalize")(iterator)

    def _keys_blocking(self, iterator: ctypes.c_uint64) -> list[str]:
        cmap_iter_next = self.bind("cmap_iter_next")
        buffer = ctypes.create_string_buffer(KEY_BYTES)
        keys = []
        while (code := cmap_iter_next(iterator, buffer, None, None)) == CsError.OK:
            keys.append(buffer.value.decode(errors="replace"))
        # NO_SECTIONS marks the regular end of the iteration.
        if code != CsError.NO_SECTIONS:
            raise CorosyncError(CsError(code), "cmap_iter_next")
        return keys


def decode_cmap_value(value_type: int, data: bytes) -> CmapValue:
    """Decode a value according to its CMAP_VALUETYPE_*. Other types are returned as bytes."""
    if value_type in _CMAP_NUMBER_TYPES:
        number: CmapValue = _CMAP_NUMBER_TYPES[value_type].from_buffer_copy(data).value
        return number
    if value_type == _CMAP_STRING_TYPE:
        text, _, _ = data.partition(b"\0")
        return text.decode(errors="surrogateescape")
    return data


# Constants from Corosync's cpg API. "Agreed" messages arrive in the same order on all nodes.
GROUP_NAME_BYTES = 128
CPG_TYPE_AGREED = 2


class _GroupName(ctypes.Structure):
    _fields_ = (("length", ctypes.c_uint32), ("value", ctypes.c_char * GROUP_NAME_BYTES))


class _Iovec(ctypes.Structure):
    """`struct iovec`."""

    _fields_ = (("base", ctypes.c_char_p), ("length", ctypes.c_size_t))


_MessageCallback = ctypes.CFUNCTYPE(
    None,
    Handle,
    ctypes.POINTER(_GroupName),
    ctypes.c_uint32,
    ctypes.c_uint32,
    ctypes.c_void_p,
    ctypes.c_size_t,
)


class _CpgCallbacks(ctypes.Structure):
    """The C struct `cpg_callbacks_t`.

    The daemon does not use `members`, which reports joins and leaves."""

    _fields_ = (("message", _MessageCallback), ("members", ctypes.c_void_p))


@cache
def _libcpg() -> ctypes.CDLL:
    prototypes = {
        "cpg_initialize": (ctypes.POINTER(Handle), ctypes.POINTER(_CpgCallbacks)),
        "cpg_join": (Handle, ctypes.POINTER(_GroupName)),
        "cpg_mcast_joined": (Handle, ctypes.c_int, ctypes.POINTER(_Iovec), ctypes.c_uint),
    }
    return load_library("libcpg.so.4", "libcpg4", "cpg", prototypes)


class Cpg(CorosyncConnection):
    """A member of one process group. Its own messages return once the whole ring has them.

    While a ring is being formed, calls may raise `CorosyncError` with TRY_AGAIN.
    """

    def __init__(self, on_message: Callable[[bytes], None]) -> None:
        self._on_message = on_message
        # The library keeps a pointer to the callback for the lifetime of the connection.
        self._callbacks = _CpgCallbacks(_MessageCallback(self._message_callback), None)
        super().__init__("cpg", _libcpg(), CALL_TIMEOUT_S, ctypes.byref(self._callbacks))

    def join(self, group: str) -> None:
        name = group.encode()
        self.call_once("cpg_join", ctypes.byref(_GroupName(len(name), name)))

    def multicast(self, message: bytes) -> None:
        """Send a message to the group.

        If the ring breaks meanwhile, the message is delivered in the next ring. If a ring is just
        being formed, it is lost without an error.
        """
        iovec = _Iovec(message, len(message))
        self.check_call("cpg_mcast_joined", CPG_TYPE_AGREED, ctypes.byref(iovec), 1)

    def _message_callback(
        self, _handle: int, _group: Any, _node_id: int, _pid: int, address: int, length: int
    ) -> None:
        self._defer(partial(self._on_message, ctypes.string_at(address, length)))
