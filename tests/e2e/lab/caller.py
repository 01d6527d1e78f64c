"""A standalone program through which a test calls thirdvote's bindings to Corosync on a node.

It reads commands from standard input and writes events to standard output, as one JSON object per
line. Each event has a time `at`. There are two commands:

{"call": "register", "with": ["Qdevice"]}
    Call a function. The reply has either `answer` or `error`, and the duration in `took`.
{"poll": true, "every": 0.2}
    Keep polling with this vote for the latest ring, or stop if `every` is null. With
    `"frozen": true`, keep polling for the current ring even after it has changed.

All other events have a `kind`. Corosync's callbacks produce "ring", "quorum", "expected", "key" and
"heard". "ready" reports the end of startup, "lost" a failed dispatch, "polled" a new poll result,
and "late" a stall of this program's event loop.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from collections.abc import Callable
from dataclasses import asdict, is_dataclass
from enum import Enum
from typing import Any

from thirdvote.extras.node_daemon.corosync_services import Cmap, Cpg, Votequorum
from thirdvote.extras.node_daemon.libcorosync import CorosyncError
from thirdvote.types import NodeId, RingId

DEVICE_NAME = "Qdevice"
STALL_CHECK_INTERVAL_S = 0.01
STALL_THRESHOLD_S = 0.02


def emit(**fields):
    """Print an event with the current time."""
    line = json.dumps({"at": time.monotonic(), **fields}, default=_to_json)
    os.write(1, f"{line}\n".encode())


def _to_json(value):
    if isinstance(value, Enum):
        return value.name
    if is_dataclass(value) and not isinstance(value, type):
        return asdict(value)
    return repr(value)


class CommandHandler:
    """Holds the connections to Corosync, and executes commands on them."""

    def __init__(self):
        self.ring = RingId(NodeId(0), 0)
        self.dispatch_count = 0
        self.votequorum = Votequorum(
            self._on_ring, self._on_quorum, lambda votes: emit(kind="expected", votes=votes)
        )
        self.cmap = Cmap()
        self.cpg = Cpg(lambda message: emit(kind="heard", words=message.decode()))
        self._poll_task: asyncio.Task[None] | None = None

    def start(self):
        loop = asyncio.get_running_loop()
        for connection in (self.votequorum, self.cmap, self.cpg):
            loop.add_reader(connection.fd, self._dispatch, connection)

    def close(self):
        self.votequorum.close()
        self.cmap.close()
        self.cpg.close()

    def handle(self, line):
        command = json.loads(line)
        if "poll" in command:
            frozen_ring = self.ring if command.get("frozen") else None
            self._set_polling(command["poll"], command["every"], frozen_ring)
            return
        start = time.monotonic()
        try:
            result = self._call(command["call"], command.get("with", []))
        except CorosyncError as error:
            emit(
                error=error.code.name,
                text=str(error),
                lost=error.is_connection_lost,
                took=time.monotonic() - start,
            )
        else:
            emit(answer=result, took=time.monotonic() - start)

    def _on_ring(self, ring, members):
        self.ring = ring
        emit(kind="ring", ring=str(ring), members=members)

    def _on_quorum(self, quorate, nodes):
        states = {int(node.node_id): node.state for node in nodes}
        emit(kind="quorum", quorate=quorate, nodes=states)

    def _call(self, name, arguments):
        """Call one of the functions below, or else the method of `Votequorum` with this name."""
        functions: dict[str, Callable[..., Any]] = {
            "poll": self._poll_once,
            "dispatches": lambda: self.dispatch_count,
            "connect": lambda: Votequorum(lambda *_: None, lambda *_: None, lambda _: None).close(),
            "track_key": self._track_key,
            "get": self.cmap.get,
            "items": self.cmap.items,
            "set_u32": self.cmap.set_u32,
            "delete": self.cmap.delete,
            "join_group": self.cpg.join,
            "say_to_group": lambda text: self.cpg.multicast(text.encode()),
        }
        function = functions.get(name) or getattr(self.votequorum, name)
        return function(*arguments)

    def _poll_once(self, cast_vote, ring_sequence=None):
        ring = RingId(NodeId(1), ring_sequence) if ring_sequence else self.ring
        return self.votequorum.poll(DEVICE_NAME, cast_vote, ring)

    def _track_key(self, key, is_prefix):
        def on_change(changed_key):
            emit(kind="key", key=changed_key, value=self.cmap.get(changed_key))

        return self.cmap.track(key, is_prefix, on_change)

    def _dispatch(self, connection):
        self.dispatch_count += 1
        try:
            connection.dispatch()
        except CorosyncError as error:
            asyncio.get_running_loop().remove_reader(connection.fd)
            emit(
                kind="lost",
                what=type(connection).__name__,
                error=error.code.name,
                lost=error.is_connection_lost,
            )

    def _set_polling(self, cast_vote, interval_s, frozen_ring):
        if self._poll_task is not None:
            self._poll_task.cancel()
            self._poll_task = None
        if interval_s is not None:
            polling = self._poll_forever(cast_vote, interval_s, frozen_ring)
            self._poll_task = asyncio.create_task(polling)

    async def _poll_forever(self, cast_vote, interval_s, frozen_ring):
        previous = None
        while True:
            try:
                result = self.votequorum.poll(DEVICE_NAME, cast_vote, frozen_ring or self.ring).name
            except CorosyncError as error:
                result = error.code.name
            if result != previous:
                emit(kind="polled", polled=result, ring=str(self.ring))
            previous = result
            await asyncio.sleep(interval_s)


async def report_stalls():
    """Emit a "late" event whenever a sleep ends more than `STALL_THRESHOLD_S` late."""
    while True:
        start = time.monotonic()
        await asyncio.sleep(STALL_CHECK_INTERVAL_S)
        delay_s = time.monotonic() - start - STALL_CHECK_INTERVAL_S
        if delay_s > STALL_THRESHOLD_S:
            emit(kind="late", by=delay_s)


async def main():
    loop = asyncio.get_running_loop()
    stdin = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(stdin), sys.stdin.buffer)
    handler = CommandHandler()
    handler.start()
    stall_task = loop.create_task(report_stalls())
    emit(kind="ready", pid=os.getpid())
    while line := await stdin.readline():
        handler.handle(line)
    stall_task.cancel()
    handler.close()


if __name__ == "__main__":
    asyncio.run(main())
