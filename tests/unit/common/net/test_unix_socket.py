"""Tests for the Unix socket server and its two protocols.

The replies to individual commands are tested with each daemon's socket.
"""

import asyncio
import gc
import json
import os
import socket
import weakref
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.support.loop_clock import wait_until
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.common.net.unix_socket import (
    SocketLimits,
    UnixServer,
    encode_error,
    listen_unix,
    serve_json,
    serve_one_line,
)
from thirdvote.errors import UserError

LINE_BYTES = 10_000


@asynccontextmanager
async def run_server(directory, serve, clients=0, line_bytes=LINE_BYTES, idle_s=WAIT_TIMEOUT_S):
    """Call `serve` for each client, and yield the socket's path. 0 clients means no limit."""
    path = directory / "s"
    server = UnixServer(serve, lambda: SocketLimits(clients, line_bytes, idle_s), b"no room\n")
    server.start(listen_unix(path, mode=0o600, backlog=100))
    try:
        yield path
    finally:
        await server.stop()
    assert not path.exists()


async def exchange(path, *chunks, send_eof=True):
    """Send the chunks and return everything that the server replies."""
    reader, writer = await asyncio.open_unix_connection(str(path))
    try:
        for chunk in chunks:
            writer.write(chunk)
            await writer.drain()
        if send_eof:
            writer.write_eof()
        return await asyncio.wait_for(reader.read(-1), WAIT_TIMEOUT_S)
    except ConnectionError:  # the server closed before reading everything
        return b""
    finally:
        writer.close()


async def test_pending_write_does_not_delay_shutdown(tmp_path):
    async def write_and_wait(client):
        await client.write(b"x")
        await asyncio.Event().wait()

    for iterations in range(12):  # stop at every stage of the write
        async with run_server(tmp_path, write_and_wait) as path:
            _, writer = await asyncio.open_unix_connection(str(path))
            for _ in range(iterations):
                await asyncio.sleep(0)
        writer.close()


async def echo_lines(client):
    while (line := await client.read_line()) is not None:
        await client.write(b"[%b]" % line)


@pytest.mark.parametrize(
    ("chunks", "reply"),
    [
        ([b"one\ntwo\n\nthree\n"], b"[one][two][][three]"),
        ([b"in", b" pieces\nand", b" half a line"], b"[in pieces]"),
        ([b"x" * LINE_BYTES, b"\nshort\n"], b"[%b][short]" % (b"x" * LINE_BYTES)),
        ([], b""),
    ],
)
async def test_lines_are_reassembled_from_chunks(tmp_path, chunks, reply):
    async with run_server(tmp_path, echo_lines) as path:
        assert await exchange(path, *chunks) == reply


async def test_peer_credentials_identify_client(tmp_path):
    async def send_credentials(client):
        await client.write(repr(client.get_peer_credentials()).encode())

    async with run_server(tmp_path, send_credentials) as path:
        assert await exchange(path) == repr((os.getpid(), os.getuid())).encode()


async def test_client_over_limit_is_rejected(tmp_path):
    async with run_server(tmp_path, echo_lines, clients=1) as path:
        reader, writer = await asyncio.open_unix_connection(str(path))
        writer.write(b"first\n")
        assert await asyncio.wait_for(reader.readexactly(7), WAIT_TIMEOUT_S) == b"[first]"
        assert await exchange(path, send_eof=False) == b"no room\n"
        writer.close()


async def test_silent_client_is_closed(tmp_path):
    async with run_server(tmp_path, echo_lines, idle_s=0.05) as path:
        assert await exchange(path, b"half a line", send_eof=False) == b""


@pytest.mark.slow
async def test_server_handles_one_line_per_loop_iteration(tmp_path):
    """Each client has 1,000 lines buffered, so the server never has to wait for input."""
    lines_handled = 0
    max_per_iteration = 0
    iterations = 0

    async def count(client):
        nonlocal lines_handled
        while await client.read_line() is not None:
            lines_handled += 1
            await client.write(b"x")

    async with run_server(tmp_path, count) as path:
        exchanges = asyncio.gather(*(exchange(path, b"a\n" * 1_000) for _ in range(10)))
        while not exchanges.done():
            lines_handled = 0
            await asyncio.sleep(0)
            max_per_iteration = max(max_per_iteration, lines_handled)
            iterations += 1
        assert [len(reply) for reply in await exchanges] == [1_000] * 10

    assert max_per_iteration == 1
    assert iterations >= 10_000


def test_aborted_client_leaks_no_memory(tmp_path):
    class LargeObject:
        """Stands in for a request or a reply."""

    references = []

    async def handle_client(client):
        large_object = LargeObject()
        references.append(weakref.ref(large_object))
        await client.write(b"two")
        await client.read_line()

    async def run():
        async with run_server(tmp_path, handle_client) as path:
            with socket.socket(socket.AF_UNIX) as client:
                client.setblocking(False)
                client.connect(str(path))
                await asyncio.wait_for(
                    asyncio.get_running_loop().sock_recv(client, 1), WAIT_TIMEOUT_S
                )
            (reference,) = references
            await wait_until(lambda: reference() is None)

    # Reference counting alone must free the object.
    gc.disable()
    try:
        asyncio.run(run())
    finally:
        gc.enable()


async def handle_twice(request, client):
    if "number" not in request:
        raise UserError("the number is missing", "for example 1")
    await client.send_json({"ok": True, "number": 2 * request["number"]})


async def handle_finish(request, client):
    client.is_done = True


async def test_json_requests_are_answered_in_their_order(tmp_path):
    serve = partial(serve_json, commands={"twice": handle_twice, "finish": handle_finish})
    requests = [
        b'{"command": "twice", "number": 4}',
        b'{"command": "twice"}',
        b"[]",
        b"[" * 5_000,
        b'{"command": 7}',
        b'{"command": "finish"}',
        b"{}",  # gets no reply, because "finish" ends the connection
    ]

    async with run_server(tmp_path, serve) as path:
        output = await exchange(path, *(line + b"\n" for line in requests), send_eof=False)

    not_an_object = {
        "ok": False,
        "error": "the request is not a JSON object",
        "hint": 'for example {"command": "status"}',
    }
    assert [json.loads(line) for line in output.splitlines()] == [
        {"ok": True, "number": 8},
        {"ok": False, "error": "the number is missing", "hint": "for example 1"},
        not_an_object,
        not_an_object,
        {"ok": False, "error": "unknown command 7", "hint": "known are finish, twice"},
    ]


async def test_oversized_json_request_closes_connection(tmp_path):
    async with run_server(tmp_path, partial(serve_json, commands={})) as path:
        reply = await exchange(path, b"x" * (LINE_BYTES + 1), send_eof=False)

    too_long = UserError("the request is too long", f"a line has at most {LINE_BYTES} bytes")
    assert reply == encode_error(too_long)


async def echo(line, client):
    await client.write(b"OK\n" + line)


@pytest.mark.parametrize(
    ("request_bytes", "reply"),
    [
        (b"status\n", b"OK\nstatus"),
        (b"status\rrest", b"OK\nstatus"),
        (b"a\nb\n", b"OK\na"),
        (b"no end", b""),
        (b"", b""),
        (b"x" * 65 + b"\n", b""),
    ],
)
async def test_stock_tool_gets_one_answer_to_one_line(tmp_path, request_bytes, reply):
    async with run_server(tmp_path, partial(serve_one_line, handler=echo), line_bytes=64) as path:
        assert await exchange(path, request_bytes) == reply


def test_socket_has_its_mode_from_the_start(tmp_path, monkeypatch):
    monkeypatch.setattr(Path, "chmod", lambda self, mode: None)
    with listen_unix(tmp_path / "s", mode=0o600, backlog=1):
        assert (tmp_path / "s").stat().st_mode & 0o777 == 0o600


def test_listen_does_not_change_umask(tmp_path, monkeypatch):
    """A child spawned at that moment would inherit it, and create unusable directories."""
    monkeypatch.setattr(os, "umask", lambda mask: pytest.fail("the umask was changed"))
    with listen_unix(tmp_path / "s", mode=0o660, backlog=1):
        assert (tmp_path / "s").stat().st_mode & 0o777 == 0o660


def test_stale_socket_is_replaced(tmp_path):
    listen_unix(tmp_path / "s", mode=0o600, backlog=1).close()
    listen_unix(tmp_path / "s", mode=0o600, backlog=1).close()


def test_live_socket_is_not_replaced(tmp_path):
    path = tmp_path / "s"
    with listen_unix(path, mode=0o600, backlog=1), socket.socket(socket.AF_UNIX) as client:
        with pytest.raises(UserError, match="another program answers on the socket"):
            listen_unix(path, mode=0o600, backlog=1)
        client.connect(str(path))


def test_file_that_is_no_socket_is_left_alone(tmp_path):
    (tmp_path / "s").write_text("precious")
    with pytest.raises(UserError, match="exists and is not a socket"):
        listen_unix(tmp_path / "s", mode=0o600, backlog=1)
    assert (tmp_path / "s").read_text() == "precious"


def test_invalid_socket_path_is_an_error(tmp_path):
    with pytest.raises(UserError, match=r"cannot make the socket .*no such file"):
        listen_unix(tmp_path / "missing" / "s", mode=0o600, backlog=1)
    with pytest.raises(UserError, match="longer than 107 bytes"):
        listen_unix(tmp_path / ("x" * 108), mode=0o600, backlog=1)
