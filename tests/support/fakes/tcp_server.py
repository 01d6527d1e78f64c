"""A TCP server with a fixed reply, for tests of the code that probes the vote port."""

import socket
import threading
from contextlib import contextmanager

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S


@contextmanager
def fake_tcp_server(reply):
    """Accept one loopback connection, and send `reply` followed by an echo of the first message.

    If `reply` is None, the server stays silent. Yields the port.
    """
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve():
            connection, _ = listener.accept()
            with connection:
                if reply is not None:
                    connection.sendall(reply + connection.recv(100))
                else:
                    connection.recv(100)
                    connection.recv(100)

        thread = threading.Thread(target=serve)
        thread.start()
        yield listener.getsockname()[1]
        thread.join(WAIT_TIMEOUT_S)
