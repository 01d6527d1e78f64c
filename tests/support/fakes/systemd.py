"""A fake of systemd's notification socket and file descriptor store.

With FileDescriptorStoreMax=1, systemd holds a service's listening socket during a restart.
"""

from __future__ import annotations

import os
import socket
from contextlib import suppress

MAX_MESSAGE_BYTES = 4_096


class FakeSystemd:
    """The service manager of one service, with its notification socket at `path`.

    There is no background reader: only `read_notifications` and `start` process messages.
    """

    def __init__(self, path):
        self.environment = {"NOTIFY_SOCKET": str(path)}
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(str(path))
        self._socket.setblocking(False)
        self._stored_fd: int | None = None

    def close(self):
        self._close_stored_fd()
        self._socket.close()

    def read_notifications(self):
        """Process the pending messages, and return their lines."""
        lines = []
        with suppress(BlockingIOError):
            while True:
                message, descriptors, _, _ = socket.recv_fds(self._socket, MAX_MESSAGE_BYTES, 1)
                lines += message.decode().splitlines()
                self._update_store(message, descriptors)
        return lines

    def _update_store(self, message, descriptors):
        if message.startswith((b"FDSTORE=1\n", b"FDSTOREREMOVE=1\n")):
            self._close_stored_fd()
        if message.startswith(b"FDSTORE=1\n"):
            (self._stored_fd,) = descriptors
        else:
            for descriptor in descriptors:
                os.close(descriptor)

    def _close_stored_fd(self):
        if self._stored_fd is not None:
            os.close(self._stored_fd)
            self._stored_fd = None

    def start(self, command):
        """Return the command line and `subprocess` options that pass on the stored socket."""
        self.read_notifications()
        if self._stored_fd is None:
            return list(command), {}
        # The socket must be descriptor 3, and LISTEN_PID must be the service's own process ID.
        script = f'LISTEN_PID=$$ LISTEN_FDS=1 exec "$@" 3<&{self._stored_fd}'
        return ["bash", "-c", script, "bash", *command], {"pass_fds": (self._stored_fd,)}
