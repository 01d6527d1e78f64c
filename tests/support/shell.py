"""Run scripts in the SSH enrolment's shell interpreter and in a real shell, for comparison.

Each run has its own home directory.
"""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
from dataclasses import dataclass, field

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.errors import UserError
from thirdvote.extras.ssh.files import HOME, VirtualFileSystem
from thirdvote.extras.ssh.login import LoginSession
from thirdvote.extras.ssh.shell_interpreter import run


@dataclass
class FakeEndpoint:
    """An `Endpoint` that signs for any cluster except "bad", and records clusters and keys."""

    # The requests that `FakeLoginSession.query_arbitrator` received.
    queries: list[str] = field(default_factory=list)
    keys: list[str] = field(default_factory=list)
    signed: list[str] = field(default_factory=list)

    async def sign(self, login, request, cluster_name):
        if cluster_name == "bad":
            raise UserError("this is not a certificate request", "make one")
        self.signed.append(cluster_name)
        return b"signed " + request

    def add_keys(self, login, fingerprints):
        self.keys += fingerprints

    def log_rejection(self, reason, address):
        pass


class FakeLoginSession(LoginSession):
    """A login session whose arbitrator echoes each request in angle brackets."""

    async def query_arbitrator(self, request):
        getattr(self.endpoint, "queries", []).append(request)
        return f"<{request}>\n"

    def put(self, path, data):
        """Create or replace a file in the virtual file system."""
        self.file_system.open_for_writing(path, 0, truncate=True)
        self.file_system.write(path, 0, data, 0)


def create_fake_login():
    """Return a fake login session with a new virtual file system."""
    return FakeLoginSession(
        endpoint=FakeEndpoint(),
        window_ids=frozenset({1}),
        address="192.0.2.1:40000",
        key_fingerprint="",
        file_system=VirtualFileSystem(b"the authority", 0),
        qnetd_socket="",
        disconnect=lambda reason: None,
        wall_clock=lambda: 0.0,
    )


def run_script(script, login=None, given=b""):
    """Run a script in our interpreter, with `given` as its stdin, and return the raw result."""

    async def read_stdin():
        return given

    return asyncio.run(run(login or create_fake_login(), script, read_stdin))


# Matches error messages, such as for a missing file, whose wording differs between programs.
ERROR_MESSAGE_PATTERN = re.compile(
    rb"^(?:(?:bash|sh): )?(?:line \d+: )?"
    rb"(?:cat|cd|rm|rmdir|mkdir|touch|grep|head|tail|ls|tee|sh|a|b|d)(?:: .*)?: .+$",
    re.MULTILINE,
)


@dataclass(frozen=True)
class ScriptResult:
    """A script's exit status, its stdout, and the files that it left in the home directory."""

    status: int
    stdout: bytes
    files: dict[str, bytes]


def _normalize(status, stdout, files):
    """Build a `ScriptResult` in which all error messages are replaced by a placeholder."""

    def mask(data):
        return ERROR_MESSAGE_PATTERN.sub(b"(complaint)", data)

    return ScriptResult(status, mask(stdout), {name: mask(data) for name, data in files.items()})


def run_in_interpreter(script, stdin=b""):
    """Run a script in our interpreter, and return its normalized result."""
    login = create_fake_login()
    result = run_script(script, login, stdin)
    files = {
        path.removeprefix(f"{HOME}/"): login.file_system.read(path)
        for path in login.file_system._files
        if path.startswith(f"{HOME}/") and "/.ssh/" not in path
    }
    return _normalize(result.status, result.stdout, files)


def run_in_real_shell(shell, script, home, stdin=b""):
    """Run a script in a real shell in the new directory `home`; return its normalized result."""
    home.mkdir()
    environment = {
        "HOME": str(home),
        "PATH": os.environ["PATH"],
        "LOGNAME": "root",
        "USER": "root",
        "LC_ALL": "C.UTF-8",
    }
    result = subprocess.run(
        [shell, "-c", script],
        input=stdin,
        capture_output=True,
        cwd=home,
        env=environment,
        timeout=WAIT_TIMEOUT_S,
        check=False,
    )
    files = {
        str(path.relative_to(home)): path.read_bytes() for path in home.rglob("*") if path.is_file()
    }
    return _normalize(result.returncode, result.stdout, files)


# The building blocks of `generate_script`.
COMMANDS = (
    "true", "false", "echo one", "echo 'two  words' \"$x\"", "echo $x", "printf '%s\\n' a b",
    "cat a", "cat a missing", "cat missing", "test -f a", "[ -s b ]", '[ -z "$x" ]', "[ ! -e a ]",
    "rm -f a", "rm b", "x=one", "x='1  2'", "x=$(cat b)", "x=`echo a`", "grep one a", "tail -c1 a",
    "mkdir d", "touch d/e", "exit 3", "set -e", "set -o pipefail", "export x=2", "command true",
    "cd d", "rm -rf d", "ls d", "sh -c 'echo \"$x\" $0 $1' a b", "echo ${x:-none} $?",
    "echo ${none-no}", "grep -c . <a", "cat <<< $x", "cat -",
)  # fmt: skip
FILTERS = (
    "cat",
    "tee c",
    "grep -q one",
    "grep -c .",
    "tail -n 1",
    "head -1",
    "cat >c",
    "sh -c 'cat; echo $x'",
    "{ cat; exit 2; }",
)
# The result would depend on timing if a command read a file that it writes, or if two commands
# of a pipeline wrote the same file. So only some commands may redirect to the files a and b.
SAFE_REDIRECTIONS = ("", "", "", "", " 2>/dev/null", " >/dev/null 2>&1", " 2>&1 >/dev/null")
ALL_REDIRECTIONS = (*SAFE_REDIRECTIONS, " >a", " >>a", " &>b", " >b 2>&1")


def generate_script(rng, depth=0):
    """Return a random script that joins `COMMANDS` with pipes, lists and compound commands."""
    script = rng.choice(("", "", "! ")) + _generate_command(rng, depth)
    for _ in range(rng.choice((0, 1, 1, 2, 4))):
        if rng.random() < 0.2:
            script += f" | {rng.choice(FILTERS)}"
        else:
            script += rng.choice((" && ", " || ", "; ", "\n", " && ! "))
            script += _generate_command(rng, depth)
    return script


def _generate_command(rng, depth):
    if depth < 2 and rng.random() < 0.2:
        first = generate_script(rng, depth + 1)
        second = generate_script(rng, depth + 1)
        compounds = (
            f"( {first} )",
            f"{{ {first}; }}",
            f"if {first}; then {second}; fi",
            f"if true; false; then :; else {second}\nfi",
            f'echo "$( {first})"',
        )
        return rng.choice(compounds) + rng.choice((*SAFE_REDIRECTIONS, f" >e{depth}"))
    command = rng.choice(COMMANDS)
    mentions_file = re.search(r"\b[ab]\b", command)
    return command + rng.choice(SAFE_REDIRECTIONS if mentions_file else ALL_REDIRECTIONS)
