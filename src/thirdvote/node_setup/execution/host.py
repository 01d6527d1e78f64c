"""Run commands, access files and control the daemon on a node, locally or over SSH.

Files are read and written with shell commands too, so nothing has to be installed on the node.
"""

from __future__ import annotations

import itertools
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Protocol, TypeVar

from thirdvote.core.portable.quoting import escape_unprintable, format_command
from thirdvote.errors import UserError, describe_error
from thirdvote.node_setup.conf.cluster import ConfiguredNode

T = TypeVar("T")

# Shows one line to the user.
LinePrinter = Callable[[str], None]

# The slowest command is `systemctl restart` of the daemon, and systemd gives up after 90 s.
COMMAND_TIMEOUT_S = 180.0

# A start that has lost a race with systemd's automatic restart succeeds the next time.
RESTORE_ATTEMPTS = 2

CONNECT_TIMEOUT_S = 10

# The longest output is that of the guest check: about 15 MiB for 500 guests with 50 snapshots each.
MAX_OUTPUT_MIB = 64

# The number of nodes that run a command at the same time.
MAX_CONCURRENCY = 16

# These detect a node that has lost power after 15 s, instead of after `COMMAND_TIMEOUT_S`.
KEEPALIVE_OPTIONS = ("-o", "ServerAliveInterval=5", "-o", "ServerAliveCountMax=3")

# How long an idle shared connection stays open if we fail to close it. No step takes this long.
CONTROL_PERSIST_S = 300

# Where the sockets of shared connections go, for root and for other users. A reboot clears both.
ROOT_SOCKET_DIRECTORY = "/run"
USER_SOCKET_DIRECTORY = "/dev/shm"  # noqa: S108 - we create a private subdirectory

# The exit status of ssh if the connection failed, rather than the command.
SSH_FAILED = 255

# Hints by substring of an ssh error, such as "connect to host 10.0.0.2 port 22: No route to host".
SSH_ERROR_HINTS = {
    "Connection refused": "check that sshd runs there on that port, and that no firewall blocks it",
    "connect to host": "check that the host is on",
    "Could not resolve hostname": "check that this host knows the name",
}

_LOGIN_REFUSED_RE = re.compile("Permission denied|Too many authentication failures")
_UNKNOWN_HOST_KEY_TEXT = "Host key verification failed"

# apt and other programs repeat URLs with their logins, in which even the user name may be a token.
# A password with a slash or a space is printed as part of the path, or as the next word.
_LOGIN_RE = re.compile(
    r"""
    (?<=://) (?: (?! \s\s | :// ) . )* (?= @ [^\s/@]+ / )  # Anything before "@host/".
    | (?<=://) \S* (?=@)
    | (?<=://) [^\s/:@[]* : (?!\d+\b) [^\s@]+  # The password was cut off, or has a space.
      (?: (?: (?! \s\s | \s< | \s\S*:// ) [^@] )* \S* (?=@) )?  # Not past a reason or another URL.
    | (?<!\S) [^\s/:]+ : (?!//) \S+ (?=@)  # The scheme is missing or mistyped.
    """,
    re.VERBOSE,
)

# A query may contain a token, which apt also repeats in the names of its files. A question mark in
# a login does not start a query.
_QUERY_RE = re.compile(r"""(/[^\s/?]*\?)(?![^\s=]*@)[^\s'"]+""")

_NONPORTABLE_CHARS_RE = re.compile(r"[\n\\!]")

# Every remote command runs in this wrapper. The marker separates its output from that of the
# node's .bashrc. Status 255 becomes 1, because certutil uses it for every error, and it would be
# mistaken for `SSH_FAILED`.
OUTPUT_MARKER = "thirdvote-output-begins"
_SSH_WRAPPER_SCRIPT = (
    f'echo {OUTPUT_MARKER}; "$@"; status=$?; [ $status -ne {SSH_FAILED} ] || status=1; exit $status'
)

# A shell's exit statuses for a program that it cannot run.
EXIT_NOT_EXECUTABLE = 126
EXIT_NOT_FOUND = 127
# The exit status of timeout(1) if it had to stop the program.
EXIT_TIMEOUT = 124

# Ctrl-C or a closing terminal can kill a child process before it has started its own session.
# At that point it has not done anything, so it is safe to run it again.
_EARLY_SIGNAL_CODES = (-signal.SIGINT, -signal.SIGHUP)

# Our status for a missing file. Neither cat nor ssh uses it.
_EXIT_NO_FILE = 44

# Corosync's programs are here. After `su` without `-`, these directories are not in root's PATH.
SBIN_PATH = "/usr/sbin:/sbin"

# Where Proxmox VE 8.2 and later store the host key of a node.
PROXMOX_KNOWN_HOSTS_PATH = "/etc/pve/nodes/{}/ssh_known_hosts"

QDEVICE_UNIT = "corosync-qdevice"
NODE_DAEMON_UNIT = "thirdvote-node"

# This exists if systemd is running. See sd_booted(3).
SYSTEMD_RUNTIME_DIR = "/run/systemd/system"

# A script fragment that sets $new to the temporary file whose name follows it. The file is
# deleted if the script fails, for example on a full disk. It ends in the middle of an assignment,
# so f'{TEMP_FILE_SCRIPT}"$1.new"' becomes: trap 'rm -f "$new"' EXIT; new="$1.new"
TEMP_FILE_SCRIPT = """trap 'rm -f "$new"' EXIT; new="""

# A script fragment that writes stdin to $new. It fails unless it gets "$2" bytes, so that a
# killed sender cannot install a truncated file.
RECEIVE_SCRIPT = 'cat > "$new"; [ "$(wc -c < "$new")" -eq "$2" ]'


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The exit status, stdout and stderr of a command."""

    status: int
    stdout: bytes
    stderr: str

    @property
    def text(self) -> str:
        return self.stdout.decode("utf-8", "surrogateescape")

    @property
    def last_line(self) -> str:
        """The last line of stderr or else of stdout, or else the status, for an error message."""
        return self.last_lines(1)

    def last_lines(self, count: int) -> str:
        """Return the end of stdout followed by stderr on one line, or else the status."""
        lines = [
            line.strip() for line in f"{self.text}\n{self.stderr}".splitlines() if line.strip()
        ]
        if not lines:
            return f"status {self.status}"
        shown = map(hide_logins, lines[-count:])
        # Drop the full stop, because more text follows.
        return escape_unprintable(" | ".join(line[:300].rstrip(".") for line in shown))


def hide_logins(line: str) -> str:
    """Replace the logins and queries of the URLs in a line of a program's output."""
    line = _QUERY_RE.sub(r"\1***", line)
    # If a login has a slash, apt takes a part of it for the host, and quotes that.
    parts = re.findall(r"[^\s/:@]+", " ".join(_LOGIN_RE.findall(line)))
    line = _LOGIN_RE.sub("***", line)
    for part in parts:
        line = line.replace(f"'{part}'", "'***'")
    return line


class CommandFailedError(UserError):
    """A command on a node exited with a non-zero status."""


class OutputTooLongError(UserError):
    """A command printed more than `MAX_OUTPUT_MIB`."""


class LoginRefusedError(UserError):
    """The node is reachable, but does not let root log in and run commands."""


class UnknownHostKeyError(UserError):
    """The node is reachable, but ssh does not trust its host key."""


class Host(Protocol):
    """A machine on which we can run commands. `name` is for messages."""

    name: str

    def run(
        self, *command: str, data: bytes = b"", timeout_s: float = COMMAND_TIMEOUT_S
    ) -> CommandResult:
        """Run a command with `data` as its stdin. A non-zero exit status is not an error.

        Raises:
            UserError: If the node is unreachable, or the command times out or prints too much.
        """


class LocalHost:
    """The machine that this process runs on."""

    def __init__(self, name: str) -> None:
        self.name = name

    def run(
        self, *command: str, data: bytes = b"", timeout_s: float = COMMAND_TIMEOUT_S
    ) -> CommandResult:
        hint = f"try it there by hand: {format_command(*command)}"
        return _run(self.name, command, data, timeout_s, hint)

    def command_line(self, *command: str) -> list[str]:
        """Return the local command line that runs `command` on this host."""
        return list(command)


class SshMultiplexer:
    """Shares one SSH connection per node among all its commands, with OpenSSH's ControlMaster."""

    def __init__(self, socket_directory: Path) -> None:
        self._socket_directory = socket_directory
        self._exit_commands: list[tuple[str, ...]] = []
        self._socket_ids = itertools.count()  # Thread-safe, unlike `+= 1`.

    def open(self, ssh: Sequence[str], arguments: Sequence[str]) -> tuple[str, ...]:
        """Open a master connection, and return the ssh options that use it.

        On failure, return no options, so that each command opens its own connection.
        """
        socket_path = self._socket_directory / str(next(self._socket_ids))
        options = ("-S", str(socket_path))
        master_options = ("-M", "-N", "-f", "-o", f"ControlPersist={CONTROL_PERSIST_S}")
        if not _run_silently((*ssh, *options, *master_options, *arguments)):
            return ()
        self._exit_commands.append((*ssh, *options, "-O", "exit", *arguments))
        return options

    def close(self) -> None:
        for command in self._exit_commands:
            _run_silently(command)


@contextmanager
def shared_connections() -> Iterator[SshMultiplexer]:
    """Provide an `SshMultiplexer`, and close its connections afterwards."""
    # Imported late, because `thirdvote status` loads this module but only runs local commands.
    import tempfile

    candidates = (ROOT_SOCKET_DIRECTORY, USER_SOCKET_DIRECTORY)
    writable = [path for path in candidates if os.access(path, os.W_OK)]
    parent = writable[0] if writable else tempfile.gettempdir()
    with tempfile.TemporaryDirectory(prefix="thirdvote-ssh-", dir=parent) as directory:
        connections = SshMultiplexer(Path(directory))
        try:
            yield connections
        finally:
            connections.close()


def _run_silently(command: Sequence[str]) -> bool:
    """Run a local command, and return whether it succeeded."""
    try:
        # Use no pipes: the background process that ssh leaves behind would keep them open.
        process = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            timeout=2 * CONNECT_TIMEOUT_S,
            check=False,
            start_new_session=True,
        )
    except (OSError, subprocess.TimeoutExpired):
        return False
    return process.returncode == 0


class SshHost:
    """A node that is reached over SSH, as root unless `address` names another user.

    It uses the local user's keys and known hosts, and does not prompt. With `connections`, the
    first command that gets through opens a shared connection for the later ones.
    """

    def __init__(
        self,
        name: str,
        address: str,
        ssh: Sequence[str] = ("ssh",),
        options: Sequence[str] = (),
        connections: SshMultiplexer | None = None,
    ) -> None:
        self.name = name
        self.address = address
        batch_options = ("-o", "BatchMode=yes", "-o", f"ConnectTimeout={CONNECT_TIMEOUT_S}")
        user = () if "@" in address else ("-l", "root")
        self._ssh = tuple(ssh)
        self._arguments = (*batch_options, *KEEPALIVE_OPTIONS, "-T", *options, *user, address)
        self._connections = connections
        self._sharing_options: tuple[str, ...] = ()

    def run(
        self, *command: str, data: bytes = b"", timeout_s: float = COMMAND_TIMEOUT_S
    ) -> CommandResult:
        command_line = self.command_line("sh", "-c", _SSH_WRAPPER_SCRIPT, "sh", *command)
        hint = f"try it by hand: {self._format_for_user(*command)}"
        result = _run(self.name, command_line, data, timeout_s, hint)
        program = self._ssh[0]
        if result.status in (EXIT_NOT_EXECUTABLE, EXIT_NOT_FOUND) and shutil.which(program) is None:
            raise UserError(
                f"{self.name} cannot be reached: {program} is not installed on this host",
                f"install it (Debian: openssh-client), or run the command on {self.name} itself, "
                "because the container has no ssh",
            )
        if result.status == SSH_FAILED:
            raise self._connection_error(result)

        if self._connections is not None:
            self._sharing_options = self._connections.open(self._ssh, self._arguments)
            self._connections = None  # Try this only once.

        _, marker, output = result.stdout.rpartition(f"{OUTPUT_MARKER}\n".encode())
        if not marker:
            raise LoginRefusedError(
                f"{self.name}: ssh does not run our commands there. It answers: {result.last_line}",
                "let root's key run any command there: "
                f"/root/.ssh/authorized_keys on {self.name} may have a `command=` before it",
            )
        return replace(result, stdout=output)

    def command_line(self, *command: str) -> list[str]:
        """Return the local command line that runs `command` on this host."""
        remote_command = _escape_for_login_shell(format_command(*command))
        return [*self._ssh, *self._sharing_options, *self._arguments, "--", remote_command]

    def _format_for_user(self, *command: str) -> str:
        """Return a short local command line that runs `command`, without our options."""
        destination = self.address if "@" in self.address else f"root@{self.address}"
        return format_command(*self._ssh, destination, format_command(*command))

    def _connection_error(self, result: CommandResult) -> UserError:
        test_command = self._format_for_user("true")
        matching = [hint for text, hint in SSH_ERROR_HINTS.items() if text in result.last_line]
        advice = matching[0] if matching else "if it asks, accept the host's key or copy yours"

        # ssh often ends with "Disconnected" or "Connection closed", after a line with the reason.
        reason = replace(result, stdout=b"").last_lines(2)
        message = f"{self.name} cannot be reached over ssh: {reason}"
        hint = f"as root on this host, `{test_command}` must work without a prompt: {advice}"
        if _LOGIN_REFUSED_RE.search(result.stderr):
            return LoginRefusedError(message, hint)
        if _UNKNOWN_HOST_KEY_TEXT in result.stderr:
            return UnknownHostKeyError(message, hint)
        return UserError(message, hint)


def _escape_for_login_shell(line: str) -> str:
    """Make a command line safe for any login shell.

    tcsh accepts neither a line feed nor `!` within quotes. Such characters are sent as octal
    escapes, which sh then decodes.
    """
    if not _NONPORTABLE_CHARS_RE.search(line):
        return line
    escaped = _NONPORTABLE_CHARS_RE.sub(lambda match: f"\\0{ord(match[0]):03o}", line)
    return format_command("sh", "-c", 'eval "$(printf %b "$1")"', "sh", escaped)


def connect_to_node(
    node: ConfiguredNode,
    ssh: Sequence[str],
    is_proxmox: bool,
    connections: SshMultiplexer | None = None,
    timeout_s: float = COMMAND_TIMEOUT_S,
) -> SshHost:
    """Connect to a node over SSH, trying each of its addresses and then its name.

    Raises:
        UserError: The first error, if all attempts fail. A refused login is raised at once.
    """
    option_sets: list[Sequence[str]] = [()]
    if is_proxmox:
        # Proxmox VE stores only a node's RSA key. If the node presents another key, root's own
        # known_hosts may have it, so keep the default options as a fallback.
        option_sets.insert(0, _proxmox_host_key_options(node.label))
    addresses = list(node.addresses)
    if node.name:
        addresses.append(node.name)

    first_error: UserError | None = None
    for address in dict.fromkeys(addresses):
        for options in option_sets:
            host = SshHost(node.label, address, ssh, options, connections)
            try:
                host.run("true", timeout_s=timeout_s)
            except LoginRefusedError:
                # The other addresses would refuse too, and sshd blocks clients that keep trying.
                raise
            except UserError as error:
                first_error = first_error or error
                if not isinstance(error, UnknownHostKeyError):
                    break  # Other host keys would not help. Try the next address.
            else:
                return host
    assert first_error is not None
    raise first_error


def _proxmox_host_key_options(name: str) -> list[str]:
    """Return ssh options that look up the host key as Proxmox VE does, by the node's name."""
    options = ["-o", f"HostKeyAlias={name}"]
    known_hosts = PROXMOX_KNOWN_HOSTS_PATH.format(name)
    if os.access(known_hosts, os.R_OK):
        options += ["-o", f"UserKnownHostsFile={known_hosts}", "-o", "GlobalKnownHostsFile=none"]
    return options


def check_is_root(host: Host) -> None:
    """Raise `UserError` unless commands run as root. To other users, Corosync seems to be down."""
    user = host.run("id", "-un").text.strip()
    if user not in ("", "root"):
        hint = "run this as root, or let ssh log in as root"
        raise UserError(
            f"{host.name}: only root can ask Corosync, but the commands run as {user}", hint
        )


def _run(
    host_name: str, command: Sequence[str], data: bytes, timeout_s: float, hint: str
) -> CommandResult:
    """Run a local process in its own session, so that Ctrl-C cannot stop it halfway."""
    # Encode the arguments ourselves, so that a non-ASCII cluster name works in any locale.
    arguments = [argument.encode("utf-8", "surrogateescape") for argument in command]
    while True:
        try:
            process = subprocess.run(
                arguments,
                input=data,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                timeout=timeout_s,
                check=False,
                start_new_session=True,
                env={**os.environ, "PATH": f"{os.environ.get('PATH', os.defpath)}:{SBIN_PATH}"},
            )
        except FileNotFoundError:
            return CommandResult(EXIT_NOT_FOUND, b"", f"{command[0]} is not installed")
        except PermissionError:  # For example, SELinux denied it.
            return CommandResult(EXIT_NOT_EXECUTABLE, b"", f"{command[0]} is not allowed to run")
        except (OSError, subprocess.TimeoutExpired) as error:
            if isinstance(error, OSError):
                reason = f"cannot be run ({describe_error(error)})"
            else:
                reason = f"did not end within {timeout_s:.0f} s"
            raise UserError(f"{host_name}: {command[0]} {reason}", hint) from None
        # A caller would mistake a truncated output for a complete one, or for another fault.
        if len(process.stdout) + len(process.stderr) > MAX_OUTPUT_MIB * 2**20:
            raise OutputTooLongError(
                f"{host_name}: the output of a command is too long (over {MAX_OUTPUT_MIB} MiB)",
                hint,
            )
        if process.returncode not in _EARLY_SIGNAL_CODES:
            stderr = process.stderr.decode("utf-8", "replace")
            return CommandResult(process.returncode, process.stdout, stderr)


def map_hosts(hosts: Sequence[Host], function: Callable[[Host], T]) -> list[T]:
    """Call `function` for all hosts concurrently, and return the results in order.

    If calls fail, the exception of the first such host is raised.
    """
    if len(hosts) < 2:
        return [function(host) for host in hosts]
    with ThreadPoolExecutor(min(len(hosts), MAX_CONCURRENCY)) as pool:
        return list(pool.map(function, hosts))


def filter_hosts(hosts: Sequence[Host], predicate: Callable[[Host], bool]) -> list[Host]:
    """Return the hosts that satisfy `predicate`, testing them concurrently."""
    return [host for host, matches in zip(hosts, map_hosts(hosts, predicate)) if matches]


def run_checked(host: Host, *command: str, hint: str | None = None) -> CommandResult:
    """Run a command, and raise `CommandFailedError` if its status is not 0."""
    result = host.run(*command)
    if result.status:
        raise CommandFailedError(
            f"{host.name}: {command[0]} failed: {result.last_line}",
            hint or f"try it on {host.name}: {format_command(*command)}",
        )
    return result


def try_script(host: Host, script: str, *arguments: str, data: bytes = b"") -> CommandResult:
    """Run a shell script with `arguments` as "$1", "$2" and so on. The status is not checked."""
    return host.run("sh", "-c", script, "sh", *arguments, data=data)


def run_script(
    host: Host, script: str, *arguments: str, data: bytes = b"", action: str
) -> CommandResult:
    """Like `try_script`, but raise `CommandFailedError` with the message "<action> failed"."""
    result = try_script(host, script, *arguments, data=data)
    if result.status:
        raise CommandFailedError(
            f"{host.name}: {action} failed: {result.last_line}",
            f"correct it on {host.name}, then try again",
        )
    return result


def read_file(host: Host, path: str) -> bytes | None:
    """Return a file's content, or None if it does not exist.

    Raises:
        CommandFailedError: If the file cannot be read.
    """
    result = try_script(host, f'test -e "$1" || exit {_EXIT_NO_FILE}; cat "$1"', path)
    if result.status == _EXIT_NO_FILE:
        return None
    if result.status:
        raise CommandFailedError(
            f"{host.name}: {path} cannot be read: {result.last_line}",
            f"on {host.name}: {format_command('ls', '-l', path)}",
        )
    return result.stdout


def path_exists(host: Host, path: str) -> bool:
    """Return whether `path` exists on the host."""
    return host.run("test", "-e", path).status == 0


def write_file(host: Host, path: str, content: bytes, mode: int, then: str = "true") -> None:
    """Replace a file atomically, creating its directory. Raise `CommandFailedError` on errors.

    `then` is a shell command that runs after the file has been replaced.
    """
    # $1 is the path, $2 the number of bytes on stdin, and $3 the mode in octal.
    script = (
        f'set -e; {TEMP_FILE_SCRIPT}"$1.new"; mkdir -p "$(dirname "$1")"; umask 077; '
        f'{RECEIVE_SCRIPT}; chmod "$3" "$new"; mv -f "$new" "$1"; {then}'
    )
    run_script(
        host, script, path, str(len(content)), f"{mode:o}", data=content, action=f"writing {path}"
    )


class Systemd:
    """Starts and stops the device's daemon, or asks the user to do so on nodes without systemd.

    All methods are safe to repeat, and raise `UserError` on failure.
    """

    def __init__(self, print_line: LinePrinter) -> None:
        self._print_line = print_line
        self._unit_by_host: dict[str, str] = {}

    def unit(self, host: Host) -> str:
        """Return the daemon that the node uses: corosync-qdevice or thirdvote-node.

        The result is cached, because a daemon that we have stopped looks as if it was never used.
        """
        if host.name not in self._unit_by_host:
            unit = NODE_DAEMON_UNIT if _uses_node_daemon(host) else QDEVICE_UNIT
            self._unit_by_host[host.name] = unit
        return self._unit_by_host[host.name]

    def is_running(self, host: Host) -> bool:
        if not _has_systemd(host):
            return host.run("corosync-qdevice-tool", "-s").status == 0
        return _is_unit_active(host, self.unit(host))

    def is_enabled(self, host: Host) -> bool:
        """Return whether the daemon starts at boot. Without systemd, assume that it does."""
        return not _has_systemd(host) or _is_unit_enabled(host, self.unit(host))

    def start(self, host: Host) -> None:
        """Start or restart the daemon, and enable it at boot."""
        if not _has_systemd(host):
            verb = "restart" if self.is_running(host) else "start"
            self._print_line(
                f"{host.name} has no systemd: {verb} {QDEVICE_UNIT} there now, "
                "and make it start at boot"
            )
            return
        unit = self.unit(host)
        hint = f"check that the package of {unit} is installed completely on {host.name}"
        run_checked(host, "systemctl", "enable", "--quiet", unit, hint=hint)
        # systemd refuses to start a unit that has failed too often.
        host.run("systemctl", "reset-failed", unit)
        hint = f"on {host.name}: journalctl -u {unit} says why"
        run_checked(host, "systemctl", "restart", unit, hint=hint)

    def restore(self, host: Host) -> None:
        """Start or restart the daemon for an undo, and check that it runs.

        If `reset-failed` falls into a failing automatic restart, `start` only seems to succeed. A
        change notices that when it waits for the vote, and can then name the cause.
        """
        for _ in range(RESTORE_ATTEMPTS):
            self.start(host)
            if not _has_systemd(host) or self.is_running(host):
                return
        unit = self.unit(host)
        raise UserError(
            f"{host.name}: {unit} is not running",
            f"on {host.name}: systemctl restart {unit}; journalctl -u {unit}",
        )

    def stop(self, host: Host) -> None:
        """Stop the daemon, and disable it at boot. Do nothing if it is not installed."""
        if not _has_systemd(host):
            self._print_line(
                f"{host.name} has no systemd: stop {QDEVICE_UNIT} there now, "
                "and do not start it at boot any more"
            )
            return
        unit = self.unit(host)
        if b"not-found" in host.run("systemctl", "show", "-p", "LoadState", unit).stdout:
            return
        hint = f"on {host.name}: systemctl status {unit}"
        run_checked(host, "systemctl", "stop", unit, hint=hint)
        run_checked(host, "systemctl", "disable", "--quiet", unit, hint=hint)
        # The daemon has failed if Corosync loaded a file without the device before this stop.
        host.run("systemctl", "reset-failed", unit)


def _uses_node_daemon(host: Host) -> bool:
    if not _has_systemd(host):
        return False
    if _is_unit_active(host, NODE_DAEMON_UNIT):
        return True
    return _is_unit_enabled(host, NODE_DAEMON_UNIT) and not _is_unit_active(host, QDEVICE_UNIT)


def _is_unit_active(host: Host, unit: str) -> bool:
    return host.run("systemctl", "is-active", "--quiet", unit).status == 0


def _is_unit_enabled(host: Host, unit: str) -> bool:
    return host.run("systemctl", "is-enabled", "--quiet", unit).status == 0


def _has_systemd(host: Host) -> bool:
    return path_exists(host, SYSTEMD_RUNTIME_DIR)
