"""Fuzz the emulated shell and SFTP server that an SSH login can reach.

The invariants are:

- A command ends with an exit status and bounded output.
- A query to the arbitrator is a single line, and never lists all clusters.
- Files and directories are limited in number and size, and the built-in ones are unchanged.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import IntEnum
from random import Random
from typing import Any, cast

import asyncssh

from tests.stress.fuzz.engine import Target
from tests.stress.fuzz.error_checks import check_length
from tests.stress.fuzz.loop import Loop
from tests.stress.fuzz.mutate import dictionary_mutator
from tests.stress.fuzz.records import Record, Scenario, parse, scenario_mutator, write
from tests.support.samples.ssh_copy_id import OPENSSH_9_2, OPENSSH_10
from thirdvote.certificates import signing
from thirdvote.core.protocol.stock_text import parse_request
from thirdvote.extras.ssh.connection import SshConnection
from thirdvote.extras.ssh.files import (
    CA_PATH,
    FIXED_DIRECTORIES,
    MAX_DIRECTORIES,
    MAX_FILE_BYTES,
    MAX_FILES,
    NSSDB,
    VirtualFileSystem,
)
from thirdvote.extras.ssh.login import LoginSession
from thirdvote.extras.ssh.service import SshService
from thirdvote.extras.ssh.sftp import VirtualSftpServer

KEY = (
    b"ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ8mqnmVTMxYYDXMLFFSTGyyKTCTDJ2mBbC0yVrqaFRD "
    b"somebody@node1\n"
)
# The output limit of one command. The arbitrator's reply can be this large.
MAX_OUTPUT_BYTES = 1 << 20


class Action(IntEnum):
    """The shell or SFTP operation that a record stands for."""

    # Run the payload as a command.
    COMMAND = 0
    # Send the payload to a shell's standard input.
    SCRIPT = 1
    # Send the payload as public keys, like ssh-copy-id.
    KEYS = 2
    OPEN = 3
    READ = 4
    WRITE = 5
    CLOSE = 6
    STAT = 7
    TRUNCATE = 8
    REMOVE = 9
    MKDIR = 10
    RMDIR = 11
    # The payload is the old and the new path, separated by a newline.
    RENAME = 12
    RENAME_OVER = 13
    LIST = 14
    REAL_PATH = 15


class _FakeEndpoint:
    """A fake `Endpoint` that signs for any valid cluster name."""

    def __init__(self):
        self.signed = 0

    async def sign(self, login, request, cluster_name):
        signing.check_name(cluster_name)
        self.signed += 1
        return b"a certificate"

    def add_keys(self, login, fingerprints):
        assert all(text.startswith("SHA256:") for text in fingerprints)

    def log_rejection(self, reason, address):
        assert len(reason) < 2_000, "the log is told too much"


class _EchoingSession(LoginSession):
    """A real session whose fake arbitrator echoes each query."""

    async def query_arbitrator(self, request):
        line = request.encode("utf-8", "surrogateescape")
        assert not {*b"\r\n"} & {*line}, "two lines are asked of the arbitrator"
        parsed = parse_request(line)
        assert parsed.command in ("status", "list")
        assert parsed.command == "status" or parsed.cluster, "all clusters are asked for"
        return json.dumps(request)


@dataclass
class _FakeProcess:
    """A fake `asyncssh.SSHServerProcess`."""

    command: str
    stdin_data: bytes = b""
    subsystem: None = None
    term_type: None = None
    output: bytearray = field(default_factory=bytearray)
    status: int | None = None

    @property
    def stdin(self):
        return self

    stdout = stderr = stdin

    async def read(self, size):
        chunk = self.stdin_data[:size]
        self.stdin_data = self.stdin_data[size:]
        return chunk

    def write(self, data):
        self.output += data

    def exit(self, status):
        assert self.status is None
        self.status = status


class _FakeChannel:
    """A fake channel of a client that uses the SFTP subsystem rather than a command."""

    def get_command(self):
        return None

    def write_stderr(self, data):
        assert len(data) < 10_000

    def exit(self, status):
        assert status == 0


_loop = Loop()


def run(data):
    """Play a scenario in a new session, and check the file system afterwards."""
    harness = _Harness()
    for record in parse(data).records:
        harness.play(record)
    harness.check_files()


class _Harness:
    """One logged-in SSH session with a virtual file system."""

    def __init__(self):
        self.endpoint = _FakeEndpoint()
        self.file_system = VirtualFileSystem(b"the authority", 0)
        self.login = _EchoingSession(
            self.endpoint,
            frozenset({1}),
            "192.0.2.1:4000",
            "",
            self.file_system,
            "",
            lambda reason: None,
            lambda: 1_000.0,
        )
        self.connection = SshConnection(cast("SshService", self.endpoint))
        self.connection.login = self.login
        self.sftp = VirtualSftpServer(cast("Any", _FakeChannel()), self.login)
        self.handles: list[object] = []

    def play(self, record):
        action = Action(record.action % len(Action))
        payload = record.payload
        match action:
            case Action.COMMAND:
                self.command(payload.decode("utf-8", "replace"), b"")
            case Action.SCRIPT:
                self.command("/bin/bash", payload)
            case Action.KEYS:
                self.command(OPENSSH_10, payload)
            case _:
                try:
                    self.run_sftp(action, record.operand, payload)
                except asyncssh.SFTPError as error:
                    check_length(error.reason)

    def command(self, command, stdin_data):
        process = _FakeProcess(command, stdin_data)
        _loop.run(self.connection._handle_process(cast("Any", process)))
        assert process.status is not None
        assert 0 <= process.status < 256
        assert len(process.output) < MAX_OUTPUT_BYTES, "a command has too much to say"

    def run_sftp(self, action, operand, payload):
        path_operations: dict[Action, Callable[[], object]] = {
            Action.OPEN: lambda: self.handles.append(
                self.sftp.open(payload, operand, asyncssh.SFTPAttrs())
            ),
            Action.STAT: lambda: self.sftp.stat(payload),
            Action.TRUNCATE: lambda: self.sftp.setstat(
                payload, asyncssh.SFTPAttrs(size=_offset(operand))
            ),
            Action.REMOVE: lambda: self.sftp.remove(payload),
            Action.MKDIR: lambda: self.sftp.mkdir(payload, asyncssh.SFTPAttrs()),
            Action.RMDIR: lambda: self.sftp.rmdir(payload),
            Action.RENAME: lambda: self.sftp.rename(*_split_paths(payload)),
            Action.RENAME_OVER: lambda: self.sftp.posix_rename(*_split_paths(payload)),
            Action.LIST: lambda: self.sftp.listdir(payload),
            Action.REAL_PATH: lambda: self.check_realpath(payload),
        }
        if action in path_operations:
            path_operations[action]()
        elif self.handles:
            handle = self.handles[operand % len(self.handles)]
            match action:
                case Action.READ:
                    size = int.from_bytes(payload[:4], "big")
                    assert len(self.sftp.read(handle, _offset(operand), size)) <= MAX_FILE_BYTES
                case Action.WRITE:
                    self.sftp.write(handle, _offset(operand), payload)
                case _:
                    self.handles.remove(handle)
                    self.sftp.close(handle)

    def check_realpath(self, path):
        real = self.sftp.realpath(path)
        assert self.sftp.realpath(real) == real, (
            "a path that is real is another one when it is asked for again"
        )

    def check_files(self):
        """Check the limits by walking the file system through its public methods."""
        files = 0
        directories = ["/"]
        for directory in directories:
            for entry in self.file_system.list_directory(directory):
                path = f"{directory.rstrip('/')}/{entry.name}"
                assert self.file_system.is_file(path) != self.file_system.is_directory(path), (
                    f"{path} is a file and a folder"
                )
                assert entry.size <= MAX_FILE_BYTES
                if entry.is_directory:
                    directories.append(path)
                else:
                    files += 1
        assert {*FIXED_DIRECTORIES} <= {*directories}
        assert len(directories) <= len(FIXED_DIRECTORIES) + MAX_DIRECTORIES
        assert files <= MAX_FILES + self.endpoint.signed
        assert self.file_system.read(CA_PATH) == b"the authority"


def _offset(operand):
    """Map a byte to an offset within the largest file, or 255 to the protocol's maximum."""
    return operand << 8 if operand < 255 else 2**64 - 1


def _split_paths(payload):
    old, _, new = payload.partition(b"\n")
    return old, new


COMMANDS = (
    'corosync-qnetd-certutil -s -c "/tmp/a" -n "web"',
    "corosync-qnetd-certutil -i",
    'corosync-qnetd-tool -l -v -c "my \\"cluster\\""',
    "corosync-qnetd-tool -s",
    "systemctl is-active corosync-qnetd.service",
    "rpm -q --quiet corosync-qnetd",
    "test -f /run/lock && rm -f /run/lock",
    "mkdir -p /run/lock || exit 1; rm -rf /run/lock",
    f"cat {NSSDB}/qnetd-cacert.crt {NSSDB}/cluster-web.crt",
    "ls / /tmp ~; chmod 600 ~/.ssh/authorized_keys",
    (
        "cat > /tmp/a && if [ -s /tmp/a ]; then x=$(cat /tmp/a | tail -n 1); "
        'echo "$x" >> /tmp/b 2>&1; else ( exit 3 ); fi'
    ),
    "sudo sh -c 'set -e; printf %s a | tee /tmp/b >/dev/null' || cat <<EOF\n$HOME `id -u`\nEOF",
    OPENSSH_9_2,
)
PATHS = (
    b"/tmp/a",
    b"/tmp/b",
    b"/tmp",
    b"/run/lock",
    b"~/.ssh/authorized_keys",
    CA_PATH.encode(),
    f"{NSSDB}/cluster-web.crt".encode(),
)
# fmt: off
WORDS = (
    *(word.encode() for command in COMMANDS for word in command.split()[:6]), *PATHS,
    b"..", b"/", b"~", b"-", b"'", b'"', b"\\", b" ", b"\n", b"\0", b"\xff", b"\xe2\x80\xa8", b";",
    b"&&", b"||", b"2>&1",
    b">", b">>", b"<", b"<<", b"|", b"$(", b")", b"{", b"}", b"`", b"$x", b"x=", b"if", b"then",
    b"fi", b"sh -c", b"cat",
    b"a" * 300, b"a " * 900,
)
# fmt: on


def random_record(rng):
    """Return a random action with a plausible payload."""
    action = rng.choice(tuple(Action))
    match action:
        case Action.COMMAND | Action.SCRIPT:
            payload = rng.choice(COMMANDS).encode()
        case Action.KEYS:
            payload = KEY * rng.choice((1, 1, 400))
        case Action.RENAME | Action.RENAME_OVER:
            payload = b"\n".join(rng.choices(PATHS, k=2))
        case Action.READ | Action.WRITE:
            payload = rng.randbytes(4) * rng.choice((1, 10, 8_000))
        case _:
            payload = rng.choice(PATHS)
    return Record(action, rng.choice((1, 2, 26, rng.randrange(256))), payload)


def seeds():
    """Return a scenario for each sample command, one with all of them, and 30 random ones."""
    rng = Random(2_222)
    setup = (
        Record(Action.OPEN, 26, b"/tmp/a"),
        Record(Action.WRITE, 0, b"a request"),
        Record(Action.CLOSE, 0),
    )
    commands = tuple(Record(Action.COMMAND, 0, command.encode()) for command in COMMANDS)
    scripts = tuple(Record(Action.SCRIPT, 0, command.encode()) for command in COMMANDS)
    single = [
        Scenario(0, (*setup, record))
        for record in (*commands, *scripts, Record(Action.KEYS, 0, KEY))
    ]
    return [
        write(scenario)
        for scenario in (
            Scenario(0, (*setup, *commands)),
            *single,
            *(_random_scenario(rng) for _ in range(30)),
        )
    ]


def _random_scenario(rng):
    return Scenario(0, tuple(random_record(rng) for _ in range(rng.randrange(3, 20))))


TARGET = Target(run, seeds, scenario_mutator(random_record, dictionary_mutator(WORDS)))
