"""Tests for `GrpcConnection` against fake servers. `test_etcd.py` uses a real etcd."""

import socket
import threading
import time
from contextlib import closing
from types import SimpleNamespace

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import StreamEnded

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.extras.group.grpc import GrpcConnection

EMPTY_MESSAGE = bytes(5)  # only gRPC's length prefix
# HTTP/2 frames, as length, type, flags, stream ID and payload.
GOAWAY = bytes.fromhex("000008 07 00 00000000 7fffffff 00000000")
PING = bytes.fromhex("000008 06 00 00000000 0000000000000000")


def serve_fake_etcd(listener, response_count):
    """Respond to `response_count` requests, then shut down during the next one."""
    connection, _ = listener.accept()
    http = H2Connection(H2Configuration(client_side=False))
    http.initiate_connection()
    with closing(connection):
        while True:
            connection.sendall(http.data_to_send())
            for event in http.receive_data(connection.recv(65_536)):
                if not isinstance(event, StreamEnded):
                    continue
                if not response_count:
                    connection.sendall(http.data_to_send() + GOAWAY + PING)
                    return
                response_count -= 1
                http.send_headers(event.stream_id, [(":status", "200")])
                http.send_data(event.stream_id, EMPTY_MESSAGE)
                http.send_headers(event.stream_id, [("grpc-status", "0")], end_stream=True)


def test_nothing_is_sent_while_window_is_negative():
    """etcd may shrink the flow control window while a request is in flight."""
    sent = []
    connection = GrpcConnection.__new__(GrpcConnection)
    connection._http = SimpleNamespace(
        local_flow_control_window=lambda stream: -5,
        max_outbound_frame_size=100,
        send_data=lambda *data, **_: sent.append(data),
    )

    unsent = connection._send(1, memoryview(b"a request"))

    assert unsent == b"a request"
    assert not sent


@pytest.mark.parametrize(
    ("response_count", "error"),
    [(1, ConnectionAbortedError), (0, ValueError)],
    ids=["etcd", "unknown server"],
)
def test_etcd_shutdown_is_not_mistaken_for_other_server(response_count, error):
    """Only a server that has responded before is known to be etcd."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = threading.Thread(target=serve_fake_etcd, args=(listener, response_count))
        server.start()
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        with closing(GrpcConnection(*listener.getsockname(), None, deadline)) as client:
            for _ in range(response_count):
                assert client.call("KV/Txn", b"", deadline, 100) == b""
            with pytest.raises(error):
                client.call("KV/Txn", b"", deadline, 100)
        server.join()
