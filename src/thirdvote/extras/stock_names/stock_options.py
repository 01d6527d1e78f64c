"""Parse the command lines of Corosync's own (*stock*) programs.

Usage texts and error messages match those of the stock programs byte for byte.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from thirdvote.core.portable.parsing import parse_int_in_range
from thirdvote.core.protocol.stock_text import (
    BOOLEAN_WORDS,
    INT_MAX,
    SIZE_MAX,
    UINT_MAX,
    parse_permissions,
)
from thirdvote.core.settings import QNETD_SOCKET, Settings
from thirdvote.errors import UserError
from thirdvote.types import TLS_WORDS

if TYPE_CHECKING:
    from thirdvote.common.qdevice.advanced import AdvancedSettings

# The options of each program in getopt(3) notation: a colon follows those that take a value.
OPTIONS = {
    "corosync-qnetd": "46dfhvl:p:s:c:m:S:",
    "corosync-qnetd-tool": "Hhlsvc:p:",
    "corosync-qnetd-certutil": "hisGc:n:",
    "corosync-qdevice": "dfhS:",
    "corosync-qdevice-tool": "Hhsvp:",
}

QDEVICE = "corosync-qdevice"
QDEVICE_USAGE = "usage: corosync-qdevice [-dfh] [-S option=value[,option2=value2,...]]\n"

QNETD = "corosync-qnetd"

QNETD_USAGE = """\
usage: corosync-qnetd [-46dfhv] [-l listen_addr] [-p listen_port] [-s tls]
              [-c client_cert_required] [-m max_clients] [-S option=value[,option2=value2,...]]
"""

# Scripts infer the server's features from its version, so we report the one whose features we have.
COMPATIBLE_VERSION = "3.0.3"

QNETD_VERSION = f"""\
Corosync Qdevice Network Daemon, version '{COMPATIBLE_VERSION}'

Supported algorithms: Test (0), Fifty-Fifty split (1), 2 Node LMS (2), LMS (3)
Supported message types: Preinit (0), Preinit reply (1), StartTLS (2), Init (3), Init reply (4), \
Server error (5), Set option (6), Set option reply (7), Echo request (8), Echo reply (9), \
Node list (10), Node list reply (11), Ask for vote (12), Ask for vote reply (13), Vote info (14), \
Vote info reply (15), Heuristics change (16), Heuristics change reply (17)
"""

QNETD_LOCK_FILE = "/var/run/corosync-qnetd/corosync-qnetd.pid"


class BadOption(Exception):
    """An option is unknown, or is known but lacks its value. The message is that of getopt(3)."""

    def __init__(self, letter: str, is_known: bool) -> None:
        if is_known:
            message = f"option requires an argument -- '{letter}'"
        else:
            message = f"invalid option -- '{letter}'"
        super().__init__(message)
        self.letter = letter
        self.is_known = is_known


class EarlyExit(Exception):
    """The program must print `output` to stdout and `error` to stderr, and exit with status 1."""

    def __init__(self, output: str = "", error: str = "") -> None:
        super().__init__(error or output)
        self.output = output
        self.error = error


def iter_options(
    program: str, arguments: Sequence[str], *, stop_at_operand: bool = False
) -> Iterator[tuple[str, str]]:
    """Yield the letter and value of each option. The value of a flag is empty.

    Parsing is lazy, because the stock programs report only the first error, and it stops after -h.
    Operands are skipped, as in getopt(3). With `stop_at_operand`, the first operand ends the
    options, as in the shell's `getopts`.

    Raises:
        BadOption: If an option is unknown or lacks its value.
    """
    spec = OPTIONS[program]
    remaining = iter(arguments)
    for argument in remaining:
        if argument == "--":
            return
        if argument == "-" or not argument.startswith("-"):
            if stop_at_operand:
                return
            continue

        for index, letter in enumerate(argument[1:], start=1):
            if letter == ":" or letter not in spec:
                raise BadOption(letter, is_known=False)
            if f"{letter}:" in spec:
                # The value is the rest of this argument, or else the next argument.
                value = argument[index + 1 :] or next(remaining, None)
                if value is None:
                    raise BadOption(letter, is_known=True)
                yield letter, value
                break
            yield letter, ""
            if letter == "h":
                return


def _split_advanced_settings(text: str) -> Iterator[tuple[str, str]]:
    """Yield the `name=value` pairs in the value of -S. An empty name ends the list."""
    for pair in text.split(","):
        name, _, value = pair.partition("=")
        if not name:
            return
        yield name, value


@dataclass(frozen=True, slots=True)
class QdeviceArguments:
    """A parsed corosync-qdevice command line."""

    advanced: AdvancedSettings
    debug: bool = False
    foreground: bool = False


def parse_qdevice(arguments: Sequence[str]) -> QdeviceArguments:
    """Parse a corosync-qdevice command line. Raise `EarlyExit` for -h or an error."""
    # Imported late, because the arbitrator does not need this module.
    from thirdvote.common.qdevice.advanced import AdvancedSettings, with_setting

    advanced = AdvancedSettings()
    letters = set()
    try:
        for letter, value in iter_options(QDEVICE, arguments):
            letters.add(letter)
            if letter == "S":
                for name, setting in _split_advanced_settings(value):
                    advanced = with_setting(advanced, name, setting)
    except BadOption as error:
        raise EarlyExit(QDEVICE_USAGE, f"{QDEVICE}: {error}\n") from None
    except UserError as error:
        raise EarlyExit(error=f"{QDEVICE}: {error}\n") from None
    if "h" in letters:
        raise EarlyExit(QDEVICE_USAGE)
    return QdeviceArguments(advanced, debug="d" in letters, foreground="f" in letters)


@dataclass(frozen=True, slots=True)
class QnetdArguments:
    """A parsed corosync-qnetd command line."""

    foreground: bool = False
    lock_file: str = QNETD_LOCK_FILE
    # Values for fields of `Settings`, and for fields of `Settings.limits`.
    overrides: Mapping[str, Any] = field(default_factory=dict)
    limits: Mapping[str, Any] = field(default_factory=dict)
    # Lines to print to stderr.
    warnings: tuple[str, ...] = ()

    @property
    def local_socket(self) -> str:
        """The path of the socket for corosync-qnetd-tool."""
        return str(self.overrides.get("qnetd_socket", QNETD_SOCKET))

    def apply_to(self, settings: Settings) -> Settings:
        """Return a copy of `settings` with the command line's values applied."""
        return replace(settings, **self.overrides, limits=replace(settings.limits, **self.limits))


def parse_qnetd(arguments: Sequence[str]) -> QnetdArguments:
    """Parse a corosync-qnetd command line. Raise `EarlyExit` for -h, -v or an error."""
    parsed = QnetdArguments()
    try:
        for letter, value in iter_options(QNETD, arguments):
            parsed = _apply_option(parsed, letter, value)
    except BadOption as error:
        raise EarlyExit(QNETD_USAGE, "".join(parsed.warnings) + f"{QNETD}: {error}\n") from None
    except EarlyExit as early_exit:
        raise EarlyExit(early_exit.output, "".join(parsed.warnings) + early_exit.error) from None
    return parsed


def _apply_option(parsed: QnetdArguments, letter: str, value: str) -> QnetdArguments:
    match letter:
        case "h":
            raise EarlyExit(QNETD_USAGE)
        case "v":
            raise EarlyExit(QNETD_VERSION)
        case "f":
            return replace(parsed, foreground=True)
        case "S":
            return _apply_advanced_settings(parsed, value)
        case _:
            return replace(
                parsed, overrides={**parsed.overrides, **_option_to_setting(letter, value)}
            )


def _option_to_setting(letter: str, value: str) -> dict[str, Any]:
    """Return the field of `Settings` that an option sets, with its value."""
    match letter:
        case "4" | "6":
            return {"listen_family": int(letter)}
        case "d":
            return {"log_level": "debug"}
        case "l":
            return {"listen_host": value or None}
        case "p":
            port = parse_int_in_range(value, 1, 65_535)
            return {"listen_port": _require(port, "host port must be in range 1-65535")}
        case "s":
            tls = TLS_WORDS.get(value.lower())
            return {"tls": _require(tls, "tls must be one of on, off, req")}
        case "c":
            message = "client_cert_required should be on/yes/1, off/no/0"
            return {"client_certificate": _require(_parse_boolean(value), message)}
        case _:  # -m
            limit = parse_int_in_range(value, 0, SIZE_MAX)
            return {"max_clients": _require(limit, f"max clients value {value} is invalid")}


def _require(value: Any, error_message: str) -> Any:
    """Return `value`, or raise `EarlyExit` if it is None."""
    if value is None:
        raise EarlyExit(error=f"{QNETD}: {error_message}\n")
    return value


def _parse_coefficient(text: str) -> float | None:
    decimal_pattern = r"\s*[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:e[+-]?[0-9]+)?"
    if not re.fullmatch(decimal_pattern, text, re.ASCII | re.IGNORECASE):
        return None
    value = float(text)
    return value if 1 <= value <= 1_000 else None


def _parse_boolean(text: str) -> bool | None:
    return BOOLEAN_WORDS.get(text.lower())


def _integer_parser(minimum: int, maximum: int) -> Callable[[str], int | None]:
    return lambda text: parse_int_in_range(text, minimum, maximum)


# Maps each name that -S accepts to a target and a parser. The target is a field of `Settings`,
# "limits.FIELD" or "lock_file". The parser returns None for an invalid value.
ADVANCED_SETTINGS: Mapping[str, tuple[str, Callable[[str], Any]]] = {
    "listen_backlog": ("limits.listen_backlog", _integer_parser(1, INT_MAX)),
    "max_client_send_buffers": ("limits.send_buffers", _integer_parser(2, SIZE_MAX)),
    "max_client_send_size": ("limits.send_size", _integer_parser(16, SIZE_MAX)),
    "max_client_receive_size": ("limits.receive_size", _integer_parser(16, SIZE_MAX)),
    "nss_db_dir": ("certificates", str),
    "cert_nickname": ("certificate_nickname", str),
    "heartbeat_interval_min": ("limits.heartbeat_ms_min", _integer_parser(1, UINT_MAX)),
    "heartbeat_interval_max": ("limits.heartbeat_ms_max", _integer_parser(1, UINT_MAX)),
    "dpd_enabled": ("limits.dead_peer_enabled", _parse_boolean),
    "dpd_interval_coefficient": ("limits.dead_peer_coefficient", _parse_coefficient),
    "lock_file": ("lock_file", str),
    "local_socket_file": ("qnetd_socket", str),
    "local_socket_umask": ("qnetd_socket_umask", parse_permissions),
    "local_socket_gid": ("qnetd_socket_group", _integer_parser(-1, UINT_MAX)),
    "local_socket_backlog": ("limits.ipc_backlog", _integer_parser(1, INT_MAX)),
    "ipc_max_clients": ("limits.ipc_clients", _integer_parser(0, SIZE_MAX)),
    "ipc_max_receive_size": ("limits.ipc_receive_size", _integer_parser(1_024, SIZE_MAX)),
    "ipc_max_send_size": ("limits.ipc_send_size", _integer_parser(1_024, SIZE_MAX)),
    "keep_active_partition_tie_breaker": ("keep_active_partition", _parse_boolean),
}


def _apply_advanced_settings(parsed: QnetdArguments, text: str) -> QnetdArguments:
    for name, raw_value in _split_advanced_settings(text):
        if name.lower() == "dpd_interval":
            warning = f"{QNETD}: Option '{name}' is deprecated and has no effect anymore\n"
            parsed = replace(parsed, warnings=(*parsed.warnings, warning))
            continue

        target, parse = _require(ADVANCED_SETTINGS.get(name.lower()), f"Unknown option '{name}'")
        value = _require(parse(raw_value), f"Invalid value '{raw_value}' for option '{name}'")
        # A group ID of -1 selects the process's own group.
        if target == "qnetd_socket_group" and value == -1:
            value = None

        if target.startswith("limits."):
            limit_name = target.removeprefix("limits.")
            parsed = replace(parsed, limits={**parsed.limits, limit_name: value})
        elif target == "lock_file":
            parsed = replace(parsed, lock_file=value)
        else:
            parsed = replace(parsed, overrides={**parsed.overrides, target: value})
    return parsed
