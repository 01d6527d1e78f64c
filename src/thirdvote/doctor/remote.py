"""Run commands and open TCP connections on a node, either locally or over SSH."""

from __future__ import annotations

import os
import re
import select
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Protocol

from thirdvote.node_setup.execution.host import OUTPUT_MARKER, CommandResult, Host
from thirdvote.node_setup.nodes.network_path import is_connection_refused, parse_connect_error

# Enough for a program that only queries a daemon.
COMMAND_TIMEOUT_S = 10

# The limit for a whole relayed connection. Linux retransmits a lost SYN after 1 s and 3 s, and
# corosync-qdevice gives up after 8 s.
RELAY_TIMEOUT_S = 6.0

READ_BYTES = 65_536

# Connects to host $1 on port $2, and prints the time before and after (empty before bash 5.0).
# It then copies bytes in both directions until either side closes. Descriptor 3 is the socket.
# Descriptor 4 is a copy of stdin, because bash gives a background job /dev/null as its stdin.
# The first `cat` copies from the socket to stdout, and the second from stdin to the socket. The
# second must not keep stdout open, or we would not see EOF when the first exits.
RELAY_SCRIPT = f"""\
before=$EPOCHREALTIME
exec 3<> "/dev/tcp/$1/$2" 4<&0 || exit 1
printf '{OUTPUT_MARKER} %s %s\\n' "$before" "$EPOCHREALTIME"
cat <&3 &
reader=$!
{{ cat <&4 >&3; kill "$reader"; }} > /dev/null 2>&1 &
wait "$reader"
"""

# The script's first line. Any output before it comes from the node's .bashrc.
_CONNECTED_RE = re.compile(rf"{OUTPUT_MARKER} (\S*) (\S*)\n".encode())


class RemoteHost(Host, Protocol):
    """A host on which we can start a process and stream its input and output."""

    def command_line(self, *command: str) -> list[str]:
        """Return the local command line that runs `command` on this host."""


def run_with_timeout(
    host: Host, *command: str, timeout_s: float = COMMAND_TIMEOUT_S
) -> CommandResult:
    """Run a program in the C locale. If it hangs, the result has the status `EXIT_TIMEOUT`.

    Raises:
        UserError: If the host is unreachable.
    """
    return host.run("env", "LC_ALL=C", "timeout", str(timeout_s), *command)


class Disconnected(Exception):
    """A relayed connection failed, closed or timed out. The message gives the reason."""


class RefusedError(Disconnected):
    """The host responded that its port is closed."""


class Relay:
    """A TCP connection that a shell on a node opens on our behalf.

    It therefore tests that node's addresses, name resolution and firewall. All public methods may
    raise `Disconnected`.
    """

    def __init__(self, shell: subprocess.Popen[bytes]) -> None:
        self._shell = shell
        self._deadline = time.monotonic() + RELAY_TIMEOUT_S
        # Data from the server that arrived together with the script's first line.
        self._buffered = b""

    def wait_until_connected(self) -> float | None:
        """Wait for the connection, and return how many seconds it took, or None if unknown."""
        received = b""
        try:
            while (match := _CONNECTED_RE.search(received)) is None:
                received += self.receive()
        except Disconnected as error:
            raise self._read_connect_error() or error from None
        self._buffered = received[match.end() :]
        before, after = match.groups()
        return float(after) - float(before) if before and after else None

    def send(self, data: bytes) -> None:
        assert self._shell.stdin is not None
        try:
            self._shell.stdin.write(data)
            self._shell.stdin.flush()
        except OSError:
            raise Disconnected("the connection was closed") from None

    def receive(self) -> bytes:
        """Return at least one byte, waiting until the connection's deadline if necessary."""
        data = self.receive_within(self._deadline - time.monotonic())
        if not data:
            raise Disconnected(f"no answer within {RELAY_TIMEOUT_S:.0f} s")
        return data

    def receive_within(self, timeout_s: float) -> bytes:
        """Return the next bytes, or b"" if none arrive in time."""
        if self._buffered:
            data = self._buffered
            self._buffered = b""
            return data
        assert self._shell.stdout is not None
        readable, _, _ = select.select([self._shell.stdout], [], [], max(timeout_s, 0.0))
        if not readable:
            return b""
        data = os.read(self._shell.stdout.fileno(), READ_BYTES)
        if not data:
            raise Disconnected("the connection was closed")
        return data

    def _read_connect_error(self) -> Disconnected | None:
        """Return why the shell could not connect, or None if it has not reported that."""
        assert self._shell.stderr is not None
        try:
            self._shell.wait(1.0)
        except subprocess.TimeoutExpired:
            return None
        stderr = self._shell.stderr.read().decode("utf-8", "replace").strip()
        if reason := parse_connect_error(stderr):
            return RefusedError(reason) if is_connection_refused(stderr) else Disconnected(reason)
        return Disconnected(CommandResult(1, b"", stderr).last_line) if stderr else None


@contextmanager
def relay(host: RemoteHost, address: str, port: int) -> Iterator[Relay]:
    """Start connecting from `host` to an address, and stop the relaying shell on exit."""
    time_limit = ("timeout", f"{RELAY_TIMEOUT_S + 5:.0f}")
    script = ("bash", "-c", RELAY_SCRIPT, "bash", address, str(port))
    with subprocess.Popen(
        host.command_line("env", "LC_ALL=C", *time_limit, *script),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,
    ) as shell:
        try:
            yield Relay(shell)
        finally:
            assert shell.stdin is not None
            # Flushing unsent data fails if the shell has already exited.
            with suppress(OSError):
                shell.stdin.close()
            try:
                shell.wait(1.0)
            except subprocess.TimeoutExpired:
                shell.kill()
