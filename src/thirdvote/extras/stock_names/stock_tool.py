"""Replacements for `corosync-qnetd-tool`, `corosync-qdevice-tool` and `corosync-qnetd-certutil`.

They produce the same output as Corosync's own (*stock*) tools. The first two query a daemon over
its local socket, and work with both our daemons and the stock ones.
"""

from __future__ import annotations

import errno
import os
import re
import socket
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from thirdvote.certificates.paths import STOCK_DIRECTORY
from thirdvote.cli import output
from thirdvote.common.qdevice.advanced import AdvancedSettings
from thirdvote.common.system.deployment import runs_on_host
from thirdvote.core.settings import MAX_SOCKET_PATH_BYTES, QNETD_SOCKET
from thirdvote.errors import UserError
from thirdvote.extras.stock_names.stock_options import BadOption, iter_options

# The request that each option sends to the daemon.
COMMANDS = {"H": "shutdown", "l": "list", "s": "status"}

USAGE = {
    "corosync-qnetd-tool": (
        "usage: corosync-qnetd-tool [-Hhlsv] [-c cluster_name] [-p qnetd_ipc_socket_path]\n"
    ),
    "corosync-qdevice-tool": "usage: corosync-qdevice-tool [-Hhsv] [-p qdevice_ipc_socket_path]\n",
}

SOCKETS = {
    "corosync-qnetd-tool": QNETD_SOCKET,
    "corosync-qdevice-tool": AdvancedSettings().local_socket_file,
}

CONNECT_ERROR_TEXTS = {
    "corosync-qnetd-tool": "Can't connect to qnetd socket (is QNetd running?)",
    "corosync-qdevice-tool": "Can't connect to QDevice socket (is QDevice running?)",
}

CERTUTIL_USAGE = """\
{program}: [-i|-s] [-c certificate] [-G] [-n cluster_name]

 -i                  Initialize QNetd CA and generate server certificate
 -s                  Sign cluster certificate (needs cluster certificate)
 -c certificate      CRQ certificate file name
 -G                  Do not set group write bit for new files
 -n cluster_name     Name of cluster (for -s operation)
"""

# The exit statuses of the two query tools.
EXIT_USAGE = 1
EXIT_INTERNAL = 2
EXIT_CONNECTION = 3
EXIT_REFUSED = 4

# The exit status of certutil if the request file or the cluster name is missing.
EXIT_MISSING_ARGUMENT = 2

RECEIVE_BYTES = 65_536

# A reply starts with a status line, "OK" or "Error". A longer first line is invalid.
MAX_STATUS_LINE_BYTES = 4_096
_STATUS_LINE_RE = re.compile(rb"(?P<status>[^\r\n]{0,%d})(?:\r\n|\r|\n)" % MAX_STATUS_LINE_BYTES)


class ToolError(Exception):
    """A query failed, and the tool must exit with `status`."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.status = status


def run_query_tool(program: str, arguments: Sequence[str]) -> int:
    """Run corosync-qnetd-tool or corosync-qdevice-tool, and return the exit status."""
    options = {}
    try:
        options = dict(iter_options(program, arguments))
    except BadOption as error:
        # With no options, the usage text is printed next.
        output.raw_error(f"{program}: {error}\n")
    commands = [COMMANDS[letter] for letter in options if letter in COMMANDS]
    if not commands or "h" in options:
        output.raw(USAGE[program])
        return EXIT_USAGE

    request = commands[-1]
    if "v" in options:
        request += " verbose"
    if "c" in options:
        escaped_name = options["c"].replace("\\", "\\\\").replace('"', '\\"')
        request += f' cluster "{escaped_name}"'

    paths = [options["p"]] if "p" in options else _default_sockets(program)
    try:
        with _connect(paths, CONNECT_ERROR_TEXTS[program]) as connection:
            reply = _exchange(connection, os.fsencode(f"{request} \n"))
            return _print_reply(reply)
    except ToolError as error:
        output.raw_error(f"{program}: {error}\n")
        return error.status


def _default_sockets(program: str) -> Iterator[str]:
    """Yield the stock daemon's socket, then that of an arbitrator started by `thirdvote serve`."""
    yield SOCKETS[program]
    if program == "corosync-qnetd-tool":
        # The settings are needed only if the first socket did not respond.
        from thirdvote.cli.settings import load

        with suppress(UserError):
            yield load({}).settings.qnetd_socket


def _connect(paths: Iterable[str], error_prefix: str) -> socket.socket:
    """Connect to the first socket that accepts, or raise `ToolError` with the first error."""
    errors = []
    for path in paths:
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            if not 0 < len(os.fsencode(path)) <= MAX_SOCKET_PATH_BYTES:
                raise OSError(errno.ENAMETOOLONG, os.strerror(errno.ENAMETOOLONG))
            connection.connect(path)
            return connection
        except OSError as error:
            connection.close()
            errors.append(error.strerror)
    raise ToolError(f"{error_prefix}: {errors[0]}", EXIT_CONNECTION)


def _exchange(connection: socket.socket, request: bytes) -> bytes:
    """Send a request, and read until the daemon closes the connection."""
    chunks = []
    try:
        connection.sendall(request)
        while chunk := connection.recv(RECEIVE_BYTES):
            chunks.append(chunk)
    except OSError as error:
        message = f"The connection to the server failed: {error.strerror or error}"
        raise ToolError(message, EXIT_CONNECTION) from None
    return b"".join(chunks)


def _print_reply(reply: bytes) -> int:
    """Print the body of a reply, and return the exit status that its first line implies."""
    status_line = _STATUS_LINE_RE.match(reply)
    if status_line is None:
        if len(reply) > MAX_STATUS_LINE_BYTES:
            raise ToolError("Internal error during IPC status line read", EXIT_INTERNAL)
        raise ToolError("The server closed the connection before it answered", EXIT_CONNECTION)
    body = reply[status_line.end() :].decode("utf-8", "surrogateescape")
    match status_line["status"].lower():
        case b"ok":
            output.raw(body)
            return output.EXIT_OK
        case b"error":
            output.raw_error(f"Error: {body}")
            return EXIT_REFUSED
        case _:
            raise ToolError("Unknown status line returned by IPC server", EXIT_CONNECTION)


def run_certutil(arguments: Sequence[str], directory: Path = STOCK_DIRECTORY) -> int:
    """Run corosync-qnetd-certutil on an NSS database, and return the exit status.

    The stock tool exits with status 0 even if a step fails. This one reports the failure.
    """
    try:
        options = dict(iter_options("corosync-qnetd-certutil", arguments, stop_at_operand=True))
        operations = [letter for letter in options if letter in ("i", "s")]
        if not operations or "h" in options:
            output.raw(CERTUTIL_USAGE.format(program=sys.argv[0]))
            return output.EXIT_OK

        # In our container image, this tool would create a second CA.
        corosync_dir = directory.parents[1]
        if not runs_on_host() and not corosync_dir.is_dir():
            raise UserError(
                f"this container has certificates of its own, and no {corosync_dir}",
                "`thirdvote enroll open` prints a command that connects a cluster. "
                "`thirdvote ca sign` signs a request",
            )
        if operations[-1] == "i":
            return _initialize(directory, group_writable="G" not in options)
        return _sign(
            directory, request_path=options.get("c", ""), cluster_name=options.get("n", "")
        )
    except BadOption as error:
        if error.is_known:
            return _fail(f"Option -{error.letter} requires an argument.")
        return _fail(f"Invalid option: -{error.letter}")
    except UserError as error:
        return _fail(f"{error}\nhint: {error.hint}" if error.hint else str(error))


def _initialize(directory: Path, *, group_writable: bool) -> int:
    # Imported late here and in `_sign`, because the query tools do not need `cryptography`.
    from thirdvote.certificates import nss_read, stock

    if nss_read.exists(directory):
        return _fail(
            f"Certificate database ({directory}) already exists. Delete it to initialize new db"
        )
    modes = stock.GROUP_WRITABLE_MODES if group_writable else stock.GROUP_READABLE_MODES
    stock.initialize(directory, modes, _print_progress)
    return output.EXIT_OK


def _sign(directory: Path, request_path: str, cluster_name: str) -> int:
    from thirdvote.certificates import files, nss_read, stock

    if not request_path or not files.exists(Path(request_path)):
        return _fail(f"Can't open certificate file {request_path}", EXIT_MISSING_ARGUMENT)
    if not cluster_name:
        return _fail("You have to specify cluster name", EXIT_MISSING_ARGUMENT)
    if not nss_read.exists(directory):
        return _fail(f"Certificate database doesn't exists. Use {sys.argv[0]} -i to create it")
    request = files.read_pem_or_der(Path(request_path), "certificate request")
    stock.sign(directory, request, cluster_name, _print_progress)
    return output.EXIT_OK


def _print_progress(message: str) -> None:
    output.raw(f"{message}\n")


def _fail(message: str, status: int = output.EXIT_FAILURE) -> int:
    """Print an error message, and return the exit status."""
    output.raw_error(f"{message}\n")
    return status
