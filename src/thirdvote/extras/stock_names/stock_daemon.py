"""Run our daemons as drop-in replacements for `corosync-qnetd` and `corosync-qdevice`.

Under these names, they use the options, files and exit statuses of Corosync's own (*stock*)
programs. Both run for years, so imports are deferred to keep each from loading the other's code.
"""

from __future__ import annotations

import os
import select
import socket
import stat
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from thirdvote.cli import output
from thirdvote.common.storage.data_lock import lock_pid_file
from thirdvote.errors import UserError
from thirdvote.extras.stock_names.stock_options import (
    QDEVICE,
    QNETD,
    EarlyExit,
    QnetdArguments,
    parse_qdevice,
    parse_qnetd,
)

if TYPE_CHECKING:
    from thirdvote.cli.settings import ServeFunction
    from thirdvote.core.settings import Settings
    from thirdvote.extras.node_daemon.service import NodeOptions

# Runs a daemon that logs to the given target, "stderr" or "syslog". It returns the exit status or
# raises `UserError`.
DaemonRunner = Callable[[str], int]

# How to refer to thirdvote's options in a hint for a user of corosync-qnetd.
STOCK_OPTION_NAMES = {
    "--listen": "-l and -p",
    "--qnetd-socket": "-S local_socket_file=FILE",
    "--control": "THIRDVOTE_CONTROL",
    "--data": "THIRDVOTE_DATA",
}

MAX_MESSAGE_BYTES = 65_536

STDERR_FD = 2


def run_qnetd(arguments: Sequence[str], start: ServeFunction) -> int:
    """Run the arbitrator with a corosync-qnetd command line, and return the exit status."""

    def main() -> int:
        parsed = _with_absolute_paths(parse_qnetd(arguments))
        output.raw_error("".join(parsed.warnings))
        settings = _load_qnetd_settings(parsed)

        def run(log_target: str) -> int:
            def reload_settings() -> Settings:
                return replace(_load_qnetd_settings(parsed), log_target=log_target)

            lock_pid_file(parsed.lock_file)
            start(replace(settings, log_target=log_target), reload_settings)
            return output.EXIT_OK

        return _launch(run, QNETD, settings.log_target, foreground=parsed.foreground)

    return _run_and_report_errors(main, QNETD)


def _load_qnetd_settings(parsed: QnetdArguments) -> Settings:
    """Load the settings: the stock defaults, then our file and variables, then the command line."""
    from thirdvote.certificates.paths import STOCK_DIRECTORY
    from thirdvote.cli.settings import load
    from thirdvote.core.settings import OFF, QNETD_SOCKET, Settings
    from thirdvote.types import TlsSupport

    # A host that runs corosync-qnetd has its own SSH server, and does not expect new open ports.
    stock_defaults = Settings(
        tls=TlsSupport.SUPPORTED,
        qnetd_socket=QNETD_SOCKET,
        certificates=str(STOCK_DIRECTORY),
        enroll_ssh=OFF,
        enroll_https=OFF,
        dashboard=OFF,
    )
    # Deriving the data directory from the socket's path gives each instance its own.
    resolved = load({}, stock_defaults, data=f"{parsed.local_socket}.d")
    return parsed.apply_to(resolved.settings)


def _with_absolute_paths(parsed: QnetdArguments) -> QnetdArguments:
    """Resolve relative paths, which would break when the daemon changes its directory to `/`."""
    overrides = dict(parsed.overrides)
    for name in ("qnetd_socket", "certificates"):
        if overrides.get(name):
            overrides[name] = _absolute_path(overrides[name])
    return replace(parsed, lock_file=_absolute_path(parsed.lock_file), overrides=overrides)


def _absolute_path(path: str) -> str:
    return str(Path(path).absolute())


def run_qdevice(
    arguments: Sequence[str], run_node: Callable[[NodeOptions], int] | None = None
) -> int:
    """Run the node daemon with a corosync-qdevice command line, and return the exit status.

    Tests pass `run_node` to replace the daemon itself.
    """

    def main() -> int:
        parsed = parse_qdevice(arguments)
        from thirdvote.extras.node_daemon import service

        advanced = replace(
            parsed.advanced,
            lock_file=_absolute_path(parsed.advanced.lock_file),
            local_socket_file=_absolute_path(parsed.advanced.local_socket_file),
            net_nss_db_dir=_absolute_path(parsed.advanced.net_nss_db_dir),
        )
        options = service.NodeOptions(
            advanced=advanced,
            log_level="debug" if parsed.debug else "info",
            exit_with_corosync=True,
        )

        def run(log_target: str) -> int:
            lock_pid_file(advanced.lock_file)
            run_daemon = run_node or service.run
            return run_daemon(replace(options, log_target=log_target))

        return _launch(run, QDEVICE, options.log_target, foreground=parsed.foreground)

    return _run_and_report_errors(main, QDEVICE)


def _launch(run: DaemonRunner, program: str, log_target: str, *, foreground: bool) -> int:
    if foreground:
        # The stock daemon always logs to syslog, so the distribution's unit file discards stderr.
        return run("syslog" if is_dev_null(STDERR_FD) else log_target)
    startup_error = daemonise(lambda: run("syslog"), program)
    if startup_error is not None:
        output.raw_error(startup_error)
        return output.EXIT_FAILURE
    return output.EXIT_OK


def _run_and_report_errors(main: Callable[[], int], program: str) -> int:
    try:
        return main()
    except EarlyExit as early_exit:
        output.raw(early_exit.output)
        output.raw_error(early_exit.error)
    except UserError as error:
        output.raw_error(_format_error(error, program))
    return output.EXIT_FAILURE


def _format_error(error: UserError, program: str) -> str:
    """Format an error as the stock daemons do, and add our hint on a second line."""
    message = f"{program}: {error}\n"
    hint = error.hint
    if not hint:
        return message
    if program == QNETD:
        for option, stock_option in STOCK_OPTION_NAMES.items():
            hint = hint.replace(option, stock_option)
    return message + f"hint: {hint}\n"


def is_dev_null(descriptor: int) -> bool:
    """Return whether a file descriptor refers to /dev/null."""
    info = os.fstat(descriptor)
    return stat.S_ISCHR(info.st_mode) and info.st_rdev == Path(os.devnull).stat().st_rdev


def daemonise(run: Callable[[], int], program: str) -> str | None:
    """Call `run` in a detached child process, and return its startup error, if any.

    This function returns only in the parent, which waits for the first of two outcomes:

    - The child sends READY=1 on `NOTIFY_SOCKET`, as it would to systemd. It keeps running, and the
      result is None.
    - The child exits. It has no stderr, so it writes its error message to a pipe, and the result is
      that message.
    """
    notify_socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC)
    with notify_socket:
        # With an empty address, the kernel picks a name in the abstract namespace.
        notify_socket.bind("")
        error_reader, error_writer = os.pipe()
        child_pid = os.fork()
        if child_pid == 0:
            os.close(error_reader)
            # An abstract name starts with a NUL byte, which NOTIFY_SOCKET writes as "@".
            notify_address = "@" + notify_socket.getsockname()[1:].decode("ascii")
            notify_socket.close()
            _run_child(run, program, error_writer, notify_address)
        os.close(error_writer)
        try:
            return _wait_until_ready(notify_socket, error_reader, child_pid)
        finally:
            os.close(error_reader)


def _wait_until_ready(
    notify_socket: socket.socket, error_reader: int, child_pid: int
) -> str | None:
    """Return None once the child is ready, or its error message if it exits first."""
    error_output = b""
    while True:
        readable, _, _ = select.select([notify_socket.fileno(), error_reader], [], [])
        if notify_socket.fileno() in readable:
            notification = notify_socket.recv(MAX_MESSAGE_BYTES)
            if b"READY=1" in notification.split(b"\n"):
                return None
        if error_reader in readable:
            chunk = os.read(error_reader, MAX_MESSAGE_BYTES)
            error_output += chunk
            if not chunk:
                # The pipe closes when the child exits.
                os.waitpid(child_pid, 0)
                return error_output.decode("utf-8", "replace") or "it ended before it was ready\n"


def _run_child(
    run: Callable[[], int], program: str, error_writer: int, notify_address: str
) -> NoReturn:
    """Detach from the terminal, call `run`, and exit. Errors are written to the parent's pipe."""
    status = output.EXIT_FAILURE
    try:
        os.setsid()
        os.chdir("/")
        devnull = os.open(os.devnull, os.O_RDWR)
        for descriptor in range(STDERR_FD + 1):
            os.dup2(devnull, descriptor)
        if devnull > STDERR_FD:
            os.close(devnull)
        os.environ["NOTIFY_SOCKET"] = notify_address
        status = run()
    except UserError as error:
        os.write(error_writer, _format_error(error, program).encode())
    except Exception as error:
        os.write(error_writer, f"{type(error).__name__}: {error}\n".encode())
    finally:
        # The child must not return into the code that called `fork`.
        os._exit(status)
