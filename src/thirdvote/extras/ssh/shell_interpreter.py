"""Run the shell scripts that clients send over SSH.

A script sees the virtual files of its login, and none of this host's files or programs. It first
gets a dry run on a copy of the files, in which nothing is signed. If that run reaches anything that
is not supported, the script is rejected before any part of it has taken effect.

`_Shell` walks the tree from `shell_parser.py`, one command at a time. There are no processes: a
subshell is a copy of the `_Shell`, and a program is a function in `BUILTINS` or `COMMANDS`. Three
exceptions can interrupt a command:

    VirtualFileError   A file operation failed. The command fails, and the script goes on.
    UserError          Usually, something is not supported or exceeds a limit. This ends the script,
                       except that in the real run, a program in `COMMANDS` merely fails.
    _Exit              `exit`, `exec`, `set -e` or `set -u` ends the innermost subshell.
"""

from __future__ import annotations

import copy
import errno
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace

from thirdvote.errors import UserError
from thirdvote.extras.ssh import shell_parser as syntax
from thirdvote.extras.ssh.files import (
    AUTHORIZED_KEYS,
    HOME,
    NSSDB,
    VirtualFileError,
    VirtualFileSystem,
)
from thirdvote.extras.ssh.login import LoginSession, copy_for_dry_run
from thirdvote.extras.ssh.shell_commands import (
    EXIT_FAILURE,
    SHELLS,
    InputStream,
    Invocation,
    OutputStream,
    format_error,
    unsupported_command_error,
)
from thirdvote.extras.ssh.shell_parser import NOT_A_SHELL_HINT, Script, Word, quote_for_message
from thirdvote.extras.ssh.stock_commands import COMMANDS, locate_commands

# A shell's exit status for an unknown command.
EXIT_NOT_FOUND = 127

# The limit for each output stream or pipe, and for all expanded words of a script together. It is
# 16 times the size of the largest file.
MAX_OUTPUT_BYTES = 1 << 20

# The number of commands that one script may run. ssh-copy-id runs about 15.
MAX_COMMANDS = 100

# How many levels of the parser's `MAX_DEPTH` a nested `sh` uses up.
NESTED_SHELL_DEPTH = 4

ENVIRONMENT = {
    "HOME": HOME,
    "LOGNAME": "root",
    "USER": "root",
    "SHELL": "/bin/sh",
    "PATH": "/usr/bin:/bin",
    "PWD": HOME,
}
# The values of `$0` and `$#`, which are stored like variables.
INITIAL_PARAMETERS = {"0": "bash", "#": "0"}

# Where programs appear to be. The empty string stands for a name without a directory.
_PROGRAM_DIRECTORIES = ("", "/bin", "/sbin", "/usr/bin", "/usr/sbin")

# crmsh sends this when it removes the device, and fails if the file is missing, as the files of an
# earlier window always are. It is run as a plain `rm -f` instead.
_CRMSH_CLEANUP_RE = re.compile(rf"test -f (?P<path>{NSSDB}/\S+) && rm -f (?P=path)")

StdinReader = Callable[[], Awaitable[bytes]]


@dataclass(frozen=True, slots=True)
class CommandOutput:
    """The exit status and output of a script."""

    status: int = 0
    stdout: bytes = b""
    stderr: str = ""
    # Whether the reason for a failure is already in the log.
    is_logged: bool = False


async def run(login: LoginSession, script: str, read_stdin: StdinReader) -> CommandOutput:
    """Run a script, provided that its dry run shows it to be supported.

    `read_stdin` is called only if a command reads standard input. Both runs share its result.
    """
    stdin: bytes | None = None

    async def read_stdin_once() -> bytes:
        nonlocal stdin
        if stdin is None:
            stdin = await read_stdin()
        return stdin

    try:
        await _execute(copy_for_dry_run(login), script, read_stdin_once, is_dry_run=True)
    except UserError as error:
        return CommandOutput(EXIT_NOT_FOUND, stderr=format_error(error))
    try:
        return await _execute(login, script, read_stdin_once, is_dry_run=False)
    except UserError as error:
        return CommandOutput(EXIT_FAILURE, stderr=format_error(error))


async def _execute(
    login: LoginSession, script: str, read_stdin: StdinReader, *, is_dry_run: bool
) -> CommandOutput:
    """Run a script once, and authorize the keys that it adds to `authorized_keys`."""
    stdout = _Buffer()
    stderr = _Buffer()
    streams = _Streams(InputStream(read_stdin), stdout, stderr)
    shell = _Shell(login, is_dry_run=is_dry_run)

    old_keys = _read_authorized_keys(login.file_system)
    status = await shell.run_in_subshell(shell.parse(script), streams)
    new_keys = [line for line in _read_authorized_keys(login.file_system) if line not in old_keys]
    if new_keys:
        login.authorize_keys("\n".join(new_keys))

    # Signing logs its own failures.
    is_logged = status != 0 and shell.last_program == "corosync-qnetd-certutil"
    error_text = stderr.data.decode("utf-8", "backslashreplace")
    return CommandOutput(status, bytes(stdout.data), error_text, is_logged)


def _read_authorized_keys(file_system: VirtualFileSystem) -> list[str]:
    if not file_system.is_file(AUTHORIZED_KEYS):
        return []
    text = file_system.read(AUTHORIZED_KEYS).decode("utf-8", "replace")
    return [line for line in text.splitlines() if line.strip()]


class _Buffer:
    """An output stream that collects a limited amount of data in memory."""

    def __init__(self) -> None:
        self.data = bytearray()

    def write(self, data: bytes) -> None:
        self.data += data
        if len(self.data) > MAX_OUTPUT_BYTES:
            raise UserError(f"a script writes more than {MAX_OUTPUT_BYTES} bytes", NOT_A_SHELL_HINT)


class _FileOutput:
    """An output stream that is redirected to a virtual file."""

    def __init__(self, call: Invocation, name: str, *, append: bool) -> None:
        # Create or truncate the file now, even if nothing is written to it.
        call.write_file(name, b"", append=append)
        self._call = call
        self._name = name

    def write(self, data: bytes) -> None:
        self._call.write_file(self._name, data, append=True)


@dataclass(frozen=True, slots=True)
class _Streams:
    stdin: InputStream
    stdout: OutputStream
    stderr: OutputStream


class _Exit(Exception):
    """Ends the innermost subshell with a status."""

    def __init__(self, status: int) -> None:
        self.status = status


@dataclass(slots=True)
class _SharedState:
    """The state that a shell shares with all shells that it starts."""

    command_count: int = 0
    expanded_bytes: int = 0
    # The name of the last program from `COMMANDS` that was started.
    last_program: str = ""


class _Shell:
    """The state of one shell or subshell. Methods that run something return its exit status.

    Several methods take `in_condition`, which is true while the status is being tested, as in the
    condition of an `if`. A failure then does not end the script under `set -e`.
    """

    def __init__(self, login: LoginSession, *, is_dry_run: bool) -> None:
        self._login = login
        self._is_dry_run = is_dry_run
        self._variables = ENVIRONMENT | INITIAL_PARAMETERS
        self._exported = set(ENVIRONMENT)
        self._cwd = HOME
        # The options that `set` has turned on, such as "e", "u", "x" and "pipefail".
        self._options: set[str] = set()
        # The value of `$?`.
        self._status = 0
        # The status of the last `$(…)`, which is that of a command that only assigns variables.
        self._substitution_status = 0
        self._depth = 0
        self._shared = _SharedState()

    @property
    def last_program(self) -> str:
        return self._shared.last_program

    def parse(self, text: str) -> Script:
        cleanup = _CRMSH_CLEANUP_RE.fullmatch(text.strip())
        if cleanup:
            text = f"rm -f {cleanup['path']}"
        return syntax.parse(text, self._depth)

    async def run_in_subshell(
        self, script: Script, streams: _Streams, in_condition: bool = False
    ) -> int:
        """Run a script whose changes to variables, options and directory are then discarded."""
        subshell = copy.copy(self)
        subshell._variables = dict(self._variables)
        subshell._exported = set(self._exported)
        subshell._options = set(self._options)
        try:
            return await subshell._run_script(script, streams, in_condition)
        except _Exit as exit_request:
            return exit_request.status

    async def _run_script(self, script: Script, streams: _Streams, in_condition: bool) -> int:
        if not script:
            self._status = 0
        for index, pipeline in enumerate(script):
            if pipeline.connector == "&&" and self._status != 0:
                continue
            if pipeline.connector == "||" and self._status == 0:
                continue
            # A pipeline is also tested if `&&` or `||` follows it.
            is_left_operand = index + 1 < len(script) and script[index + 1].connector != ";"
            is_tested = in_condition or pipeline.is_negated or is_left_operand
            self._status = await self._run_pipeline(pipeline, streams, in_condition=is_tested)

            is_untested_failure = self._status != 0 and not is_tested
            if is_untested_failure and "e" in self._options and not _is_inline_block(pipeline):
                raise _Exit(self._status)
        return self._status

    async def _run_pipeline(
        self, pipeline: syntax.Pipeline, streams: _Streams, in_condition: bool
    ) -> int:
        if len(pipeline.commands) == 1:
            status = await self._run_command(pipeline.commands[0], streams, in_condition)
        else:
            status = await self._run_piped(pipeline.commands, streams, in_condition)
        if pipeline.is_negated:
            return EXIT_FAILURE if status == 0 else 0
        return status

    async def _run_piped(
        self, commands: Sequence[syntax.Command], streams: _Streams, in_condition: bool
    ) -> int:
        """Run each command to its end in a subshell, and pass its output to the next."""
        *producers, last = commands
        statuses = []
        for command in producers:
            pipe = _Buffer()
            piped_streams = replace(streams, stdout=pipe)
            status = await self.run_in_subshell(_as_script(command), piped_streams, in_condition)
            statuses.append(status)
            streams = replace(streams, stdin=_input_from_bytes(bytes(pipe.data)))
        statuses.append(await self.run_in_subshell(_as_script(last), streams, in_condition))

        failures = [status for status in statuses if status != 0]
        if failures and "pipefail" in self._options:
            return failures[-1]
        return statuses[-1]

    async def _run_command(
        self, command: syntax.Command, streams: _Streams, in_condition: bool
    ) -> int:
        if isinstance(command, syntax.SimpleCommand):
            return await self._run_simple_command(command, streams)
        try:
            streams = await self._apply_redirections(command.redirections, streams)
        except VirtualFileError as error:
            return _fail(streams, f"sh: {error}")

        if isinstance(command, syntax.Group):
            if command.is_subshell:
                return await self.run_in_subshell(command.body, streams, in_condition)
            return await self._run_script(command.body, streams, in_condition)

        for condition, body in command.branches:
            if await self._run_script(condition, streams, in_condition=True) == 0:
                return await self._run_script(body, streams, in_condition)
        return await self._run_script(command.else_body, streams, in_condition)

    async def _run_simple_command(self, command: syntax.SimpleCommand, streams: _Streams) -> int:
        self._count_usage(commands=1)
        self._substitution_status = 0
        argv = await self._expand_arguments(command.words, streams)
        variables = {}
        for name, word in command.assignments:
            fields = await self._expand_word(word, streams, split=False)
            variables[name] = fields[0]
        _check_assignments(variables)

        if "x" in self._options:
            assignments = [f"{name}={value}" for name, value in variables.items()]
            trace = " ".join(assignments + argv)
            streams.stderr.write(f"+ {trace}\n".encode("utf-8", "surrogateescape"))
        try:
            streams = await self._apply_redirections(command.redirections, streams)
        except VirtualFileError as error:
            return _fail(streams, f"sh: {error}")

        if not argv:
            self._variables |= variables
            return self._substitution_status
        if variables:
            # Assignments before a command apply only to that command.
            shell = copy.copy(self)
            shell._variables = self._variables | variables
            shell._exported = self._exported | variables.keys()
            return await shell._run_program(argv, streams)
        return await self._run_program(argv, streams)

    def _count_usage(self, *, commands: int = 0, expanded_bytes: int = 0) -> None:
        """Add to the totals of the whole script, and raise UserError if they exceed a limit."""
        self._shared.command_count += commands
        self._shared.expanded_bytes += expanded_bytes
        if self._shared.command_count > MAX_COMMANDS:
            raise UserError(f"a script has more than {MAX_COMMANDS} commands", NOT_A_SHELL_HINT)
        if self._shared.expanded_bytes > MAX_OUTPUT_BYTES:
            raise UserError(
                f"the words of a script have more than {MAX_OUTPUT_BYTES} bytes", NOT_A_SHELL_HINT
            )

    async def _expand_arguments(self, words: Sequence[Word], streams: _Streams) -> list[str]:
        argv: list[str] = []
        for word in words:
            is_assignment = _is_assignment(word)
            # Values are not split between `[[` and `]]`, or in `export NAME=VALUE`.
            is_in_test = words[0] == syntax.TEST_START
            is_export = argv[:1] == ["export"] and is_assignment
            argv += await self._expand_word(
                word, streams, split=not (is_in_test or is_export), reject_globs=not is_assignment
            )
        return argv

    async def _expand_word(
        self, word: Word, streams: _Streams, *, split: bool, reject_globs: bool = False
    ) -> list[str]:
        """Expand a word into fields, which become the arguments of a command.

        For example, if X is "1 2", `a${X}b` is split into "a1" and "2b", whereas `a"$X"b` remains
        the single field "a1 2b".

        Args:
            split: Split unquoted values at blanks, which can result in any number of fields.
                Otherwise, there is exactly one.
            reject_globs: Raise UserError if a real shell would expand a value to file names.
        """
        # For each field, the pieces of text that are joined to form it.
        field_chunks: list[list[str]] = []
        # Whether the next text continues the last field, because no blank came in between.
        continues_field = False
        for part in word:
            text = await self._expand_part(part, streams)
            self._count_usage(expanded_bytes=len(text))
            is_unquoted_value = not isinstance(part, syntax.Text) and not part.is_quoted
            if reject_globs and is_unquoted_value and syntax.is_glob(text):
                raise UserError(
                    f"patterns are not supported here: {quote_for_message(text)}",
                    "if it is not one, put the variable in quotes",
                )

            chunks = re.split("[ \t\n]+", text) if split and is_unquoted_value else [text]
            for index, chunk in enumerate(chunks):
                if index > 0:
                    continues_field = False
                # Empty text makes a field only if it is quoted.
                if not chunk and not part.is_quoted:
                    continue
                if not continues_field:
                    field_chunks.append([])
                field_chunks[-1].append(chunk)
                continues_field = True

        fields = ["".join(chunks) for chunks in field_chunks]
        return fields if split else ["".join(fields)]

    async def _expand_part(self, part: syntax.WordPart, streams: _Streams) -> str:
        if isinstance(part, syntax.Text):
            return part.value

        if isinstance(part, syntax.CommandSubstitution):
            output = _Buffer()
            self._status = await self.run_in_subshell(part.script, replace(streams, stdout=output))
            self._substitution_status = self._status
            text = output.data.replace(b"\0", b"").decode("utf-8", "surrogateescape")
            return text.rstrip("\n")

        value = str(self._status) if part.name == "?" else self._variables.get(part.name)
        needs_default = value is None or (part.default_if_empty and not value)
        if needs_default and part.default is not None:
            return part.default
        if value is None and "u" in self._options:
            streams.stderr.write(f"{part.name}: unbound variable\n".encode())
            raise _Exit(EXIT_FAILURE)
        return value or ""

    async def _apply_redirections(
        self, redirections: Sequence[syntax.Redirection], streams: _Streams
    ) -> _Streams:
        """Return the redirected streams. Raises VirtualFileError if a file cannot be opened."""
        for redirection in redirections:
            target = await self._expand_target(redirection, streams)
            match redirection.fd, redirection.operator:
                case 0, "<<":
                    data = target.encode("utf-8", "surrogateescape")
                    streams = replace(streams, stdin=_input_from_bytes(data))
                case 0, "<":
                    data = await self._invocation([], streams).read_file(target)
                    streams = replace(streams, stdin=_input_from_bytes(data))
                case 1, ">" | ">>" | ">&" as operator:
                    streams = replace(streams, stdout=self._open_output(operator, target, streams))
                case 2, ">" | ">>" | ">&" as operator:
                    streams = replace(streams, stderr=self._open_output(operator, target, streams))
                case fd, operator:
                    raise _unsupported_error(f"the redirection {fd}{operator}")
        return streams

    async def _expand_target(self, redirection: syntax.Redirection, streams: _Streams) -> str:
        """Return the file name or descriptor of a redirection, or the text of a here-document."""
        is_name = redirection.operator != "<<"
        fields = await self._expand_word(
            redirection.target, streams, split=is_name, reject_globs=is_name
        )
        if len(fields) != 1:
            raise VirtualFileError(
                errno.EINVAL, f"a redirection needs the name of one file, not {_quote_all(fields)}"
            )
        return fields[0]

    def _open_output(self, operator: str, target: str, streams: _Streams) -> OutputStream:
        match operator, target:
            case ">&", "1":
                return streams.stdout
            case ">&", "2":
                return streams.stderr
            case ">&", _:
                raise _unsupported_error(f">&{quote_for_message(target)}")
            case _, "/dev/stdout":
                return streams.stdout
            case _, "/dev/stderr":
                return streams.stderr
            case _:
                return _FileOutput(self._invocation([], streams), target, append=operator == ">>")

    def _invocation(self, argv: Sequence[str], streams: _Streams) -> Invocation:
        return Invocation(
            self._login, self._cwd, argv, streams.stdin, streams.stdout, streams.stderr
        )

    async def _run_program(self, argv: Sequence[str], streams: _Streams) -> int:
        """Run a nested shell, a builtin or an emulated program."""
        directory, _, name = argv[0].rpartition("/")
        if directory not in _PROGRAM_DIRECTORIES:
            raise _unknown_command_error(argv)
        if name in SHELLS:
            return await self._run_nested_shell(argv, streams)
        if name in BUILTINS:
            return await BUILTINS[name](self, argv[1:], streams)
        if name not in COMMANDS:
            raise _unknown_command_error(argv)

        self._shared.last_program = name
        try:
            return await COMMANDS[name](self._invocation([name, *argv[1:]], streams))
        except VirtualFileError as error:
            return _fail(streams, f"{name}: {error}")
        except UserError as error:
            # The dry run rejects the whole script. In the real run, only this command fails.
            if self._is_dry_run:
                raise
            return _fail(streams, format_error(error).rstrip())

    async def _run_nested_shell(self, argv: Sequence[str], streams: _Streams) -> int:
        """Run `sh -c TEXT`, `sh FILE`, or `sh` with the script on standard input."""
        flags, operands = _parse_shell_arguments(argv)
        # Each form yields the script's `text`, and the `parameters` that become `$0`, `$1`, …
        try:
            if "c" in flags:
                text, *parameters = operands
            elif operands and "s" not in flags:
                parameters = operands
                data = await self._invocation(argv, streams).read_file(operands[0])
                text = data.decode("utf-8", "surrogateescape")
            else:
                parameters = [argv[0], *operands]
                data = await streams.stdin.read()
                text = data.decode("utf-8", "surrogateescape")
                streams = replace(streams, stdin=InputStream(_reject_stdin_read))
        except VirtualFileError as error:
            return _fail(streams, f"sh: {error}")

        shell = self._create_child(flags, parameters or [argv[0]])
        return await shell.run_in_subshell(shell.parse(text), streams)

    def _create_child(self, flags: set[str], parameters: Sequence[str]) -> _Shell:
        """Return a new shell with the exported variables, and `parameters` as `$0`, `$1`, …"""
        child = copy.copy(self)
        child._depth = self._depth + NESTED_SHELL_DEPTH
        child._options = flags & {"e", "u", "x"}
        child._exported = set(self._exported)
        child._variables = {
            name: value for name, value in self._variables.items() if name in self._exported
        }
        for index, value in enumerate(parameters):
            child._variables[str(index)] = value
        child._variables["#"] = str(len(parameters) - 1)
        return child

    async def _builtin_cd(self, args: Sequence[str], streams: _Streams) -> int:
        path = self._invocation(["cd"], streams).resolve(args[0] if args else HOME)
        if len(args) > 1 or args[:1] == ["-"]:
            raise _unsupported_error(f"cd {_quote_all(args)}")
        if not self._login.file_system.is_directory(path):
            return _fail(streams, f"cd: there is no folder {path} here")
        self._cwd = path
        self._variables["PWD"] = path
        return 0

    async def _builtin_exit(self, args: Sequence[str], streams: _Streams) -> int:
        if not args:
            raise _Exit(self._status)
        if not re.fullmatch("[0-9]{1,3}", args[0]):
            raise _unsupported_error(f"exit {quote_for_message(args[0])}")
        raise _Exit(int(args[0]) % 256)

    async def _builtin_export(self, args: Sequence[str], streams: _Streams) -> int:
        if not args:
            raise _unsupported_error("export without a variable")
        for arg in args:
            name, equals_sign, value = arg.partition("=")
            if not re.fullmatch(r"[A-Za-z_]\w*", name, re.ASCII):
                raise _unsupported_error(f"export {quote_for_message(arg)}")
            self._exported.add(name)
            if equals_sign:
                _check_assignments({name: value})
                self._variables[name] = value
        return 0

    async def _builtin_set(self, args: Sequence[str], streams: _Streams) -> int:
        """Support `-e`, `-u`, `-x` and `-o pipefail`. Ignore `-E`, as there are no traps."""
        text = " ".join(args)
        # Accept one or more words such as `-eu`, `+x` or `-euo pipefail`.
        if not re.fullmatch("([-+][eEux]*(o pipefail)?( |$))+", text):
            raise _unsupported_error(f"set {quote_for_message(text)}")
        for sign, letters, pipefail in re.findall("([-+])([eEux]*)(o pipefail)?", text):
            options = set(letters)
            if pipefail:
                options.add("pipefail")
            # As in any shell, "-" turns an option on, and "+" turns it off.
            if sign == "-":
                self._options = self._options | options
            else:
                self._options = self._options - options
        return 0

    async def _builtin_umask(self, args: Sequence[str], streams: _Streams) -> int:
        """Accept and ignore a mask, because the only user may read everything."""
        if len(args) != 1 or not re.fullmatch("[0-7]{1,4}", args[0]):
            raise _unsupported_error(f"umask {_quote_all(args)}")
        return 0

    async def _builtin_exec(self, args: Sequence[str], streams: _Streams) -> int:
        if not args:
            raise _unsupported_error("exec without a command")
        raise _Exit(await self._run_program(args, streams))

    async def _builtin_command(self, args: Sequence[str], streams: _Streams) -> int:
        """Support `command NAME …` and `command -v NAME`."""
        if args[:1] == ["-v"]:
            return await locate_commands(self._invocation(["command", *args[1:]], streams))
        return await self._run_program(args or ["true"], streams)

    async def _builtin_sudo(self, args: Sequence[str], streams: _Streams) -> int:
        """Skip harmless options and run the command, because the user is already root."""
        argv = list(args)
        while argv:
            if argv[0] in ("-n", "-E", "-H", "--"):
                del argv[0]
            elif argv[:2] == ["-u", "root"]:
                del argv[:2]
            else:
                break
        if not argv or argv[0].startswith("-"):
            raise _unsupported_error(f"sudo {_quote_all(args)}")
        return await self._run_program(argv, streams)


# The commands that need the shell itself, to change its state or to run another command.
BUILTINS: dict[str, Callable[[_Shell, Sequence[str], _Streams], Awaitable[int]]] = {
    "cd": _Shell._builtin_cd,
    "exit": _Shell._builtin_exit,
    "export": _Shell._builtin_export,
    "set": _Shell._builtin_set,
    "umask": _Shell._builtin_umask,
    "exec": _Shell._builtin_exec,
    "command": _Shell._builtin_command,
    "sudo": _Shell._builtin_sudo,
}


def _parse_shell_arguments(argv: Sequence[str]) -> tuple[set[str], list[str]]:
    """Split the command line of `sh` into its option letters and its operands."""
    flags: set[str] = set()
    operands = list(argv[1:])
    while operands and re.fullmatch("-[a-z]+|--login|--norc|--noprofile", operands[0]):
        option = operands.pop(0)
        if not option.startswith("--"):
            flags.update(option[1:])

    next_word = operands[0] if operands else ""
    has_unknown_flag = not flags <= set("ceslux")
    has_unknown_option = next_word.startswith("-") and next_word != "--"
    if next_word == "--":
        del operands[0]
    lacks_script = "c" in flags and not operands
    if has_unknown_flag or has_unknown_option or lacks_script:
        raise unsupported_command_error(argv)
    return flags, operands


def _is_assignment(word: Word) -> bool:
    first_part = word[0]
    if not isinstance(first_part, syntax.Text) or first_part.is_quoted:
        return False
    return syntax.ASSIGNMENT_RE.match(first_part.value) is not None


def _check_assignments(variables: Mapping[str, str]) -> None:
    """Reject values that would change the behaviour of a real shell, but not of this one."""
    for name, value in variables.items():
        moves_home = name == "HOME" and value != HOME
        hides_programs = name == "PATH" and {"/usr/bin", "/bin"}.isdisjoint(value.split(":"))
        if name == "IFS" or moves_home or hides_programs:
            raise unsupported_command_error([f"{name}={value}"])


def _is_inline_block(pipeline: syntax.Pipeline) -> bool:
    """Return whether the pipeline is a lone `if` or `{ …; }`.

    `set -e` has already been applied to the commands inside, and ignores the block's own status.
    """
    match pipeline.commands:
        case [syntax.If() | syntax.Group(is_subshell=False)]:
            return True
        case _:
            return False


def _as_script(command: syntax.Command) -> Script:
    return (syntax.Pipeline(";", (command,), is_negated=False),)


def _input_from_bytes(data: bytes) -> InputStream:
    async def read() -> bytes:
        return data

    return InputStream(read)


async def _reject_stdin_read() -> bytes:
    raise UserError(
        "a command reads the standard input, which has the script",
        "send the script as `sh -c`, or as a file",
    )


def _fail(streams: _Streams, message: str) -> int:
    """Print an error message, and return the exit status for a failure."""
    streams.stderr.write(f"{message}\n".encode("utf-8", "backslashreplace"))
    return EXIT_FAILURE


def _quote_all(words: Sequence[str]) -> str:
    return quote_for_message(" ".join(words))


def _unsupported_error(construct: str) -> UserError:
    return UserError(f"{construct} is not supported here", NOT_A_SHELL_HINT)


def _unknown_command_error(argv: Sequence[str]) -> UserError:
    return UserError(f"this command is not known here: {_quote_all(argv)}", NOT_A_SHELL_HINT)
