"""Tests for accepting connections and for the logging of asyncio errors."""

import asyncio
import socket
import sys
from traceback import extract_tb

import pytest

from tests.support.rights import needs_ipv6
from thirdvote.common.net.accept_queue import AcceptQueue
from thirdvote.common.net.tcp import listen_tcp, suppress_duplicate_close_errors


@needs_ipv6
async def test_ipv4_and_ipv6_clients_have_native_addresses():
    with listen_tcp(host=None, port=0, ip_version=0, backlog=10) as listener:
        queue = AcceptQueue(listener)
        for host in ("127.0.0.1", "::1"):
            with socket.create_connection((host, queue.port)):
                accepted, address, _ = await queue.accept()
                accepted.close()
                assert address == host
        queue.stop()


# More than the kernel accepts in one write.
LARGE_RESPONSE = bytes(4 << 20)


class AbortAfterSendProtocol(asyncio.Protocol):
    """Aborts once the response is sent, as TLS does if the client has disconnected."""

    def connection_made(self, transport):
        self.transport = transport
        self.ended = asyncio.Event()
        transport.write(LARGE_RESPONSE)

    def resume_writing(self):
        self.transport.abort()

    def connection_lost(self, error):
        self.ended.set()


async def send_and_abort(suppress_errors, failing_callback=None):
    """Provoke asyncio's duplicate close, and then optionally schedule a callback."""
    loop = asyncio.get_running_loop()
    if suppress_errors:
        suppress_duplicate_close_errors(loop)
    server_socket, client_socket = socket.socketpair()
    _, protocol = await loop.connect_accepted_socket(AbortAfterSendProtocol, server_socket)
    client_socket.setblocking(False)
    while await loop.sock_recv(client_socket, 1 << 20):
        pass
    client_socket.close()
    await protocol.ended.wait()
    if failing_callback is not None:
        loop.call_soon(failing_callback)
    await asyncio.sleep(0)
    await asyncio.sleep(0)


def test_duplicate_close_is_not_logged(caplog):
    asyncio.run(send_and_abort(suppress_errors=True))
    assert caplog.messages == []


@pytest.mark.may_skip
@pytest.mark.skipif(sys.version_info >= (3, 12), reason="later patch releases may have the fix")
def test_asyncio_still_closes_a_connection_twice(caplog):
    """This shows that the test above provokes the bug."""
    asyncio.run(send_and_abort(suppress_errors=False))
    (record,) = caplog.records
    _, error, traceback = record.exc_info
    assert isinstance(error, AttributeError)
    assert extract_tb(traceback)[-1].name == "_call_connection_lost"


def test_other_errors_are_logged(caplog):
    def fail():
        raise AttributeError("'NoneType' object has no attribute 'what'")

    asyncio.run(send_and_abort(suppress_errors=True, failing_callback=fail))

    (record,) = caplog.records
    assert "what" in record.exc_text
