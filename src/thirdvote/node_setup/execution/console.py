"""Terminal output and confirmation prompts.

This uses only the standard library, because it is part of the program that nodes download.
"""

from __future__ import annotations

import os
import select
import sys
from collections.abc import Sequence
from typing import IO, TextIO

from thirdvote.core.portable.wrapping import Verbatim, fill
from thirdvote.errors import UserError
from thirdvote.node_setup.execution.steps import Interrupted, InterruptFlag

TTY_PATH = "/dev/tty"

NONINTERACTIVE_HINT = (
    "to skip the confirmation, run the command again with ` --yes` at its very end"
)

# ANSI style codes.
GREEN = "32"
RED = "31"
DIM = "2"
BOLD_RED = "1;31"

_DIFF_STYLES = {"+": GREEN, "-": RED}


class DeclinedError(UserError):
    """The user answered no, or pressed Ctrl-C at the prompt."""


class Console:
    """Shows the progress of a run, and asks for approval unless `assume_yes` is set.

    Write errors are ignored, so that a run is completed or undone even if the terminal is gone.
    """

    def __init__(self, assume_yes: bool) -> None:
        self._is_approved = assume_yes

    def print_line(self, text: str) -> None:
        write(sys.stdout, text)

    def print_diff(self, lines: Sequence[str]) -> None:
        """Print a unified diff in colour."""
        for line in lines:
            style = _DIFF_STYLES.get(line[:1], DIM)
            write(sys.stdout, Verbatim(apply_style(sys.stdout, line, style)))

    def print_done(self, text: str) -> None:
        """Print the final line of a successful run."""
        write(sys.stdout, f"{apply_style(sys.stdout, 'done', GREEN)}: {text}")

    def require_approval(self, summary: str, interruption: InterruptFlag) -> None:
        """Print what is about to happen, and ask for approval unless it was already given.

        Raises:
            UserError: If the user declines, or there is no terminal.
        """
        self.print_line(summary)
        while not self._is_approved:
            try:
                line = _prompt("Do this now? Type y or n: ", interruption, NONINTERACTIVE_HINT)
            except Interrupted:
                raise DeclinedError("") from None
            reply = line.strip().lower()
            if reply in ("n", "no"):
                raise DeclinedError("")
            self._is_approved = reply in ("y", "yes")

    def confirm(self, question: str, interruption: InterruptFlag) -> None:
        """Wait for the user to confirm a manual step with Enter.

        Raises:
            UserError: If the user interrupts, or there is no terminal.
        """
        hint = "run the command at a terminal: you have to confirm when the other nodes are done"
        _prompt(question, interruption, hint)


def _prompt(question: str, interruption: InterruptFlag, no_terminal_hint: str) -> str:
    """Print a question, and return the next line from the terminal."""
    try:
        # With `curl | python3 -`, stdin is the program itself.
        source = os.dup(sys.stdin.fileno()) if sys.stdin.isatty() else TTY_PATH
        terminal = open(source, "rb", buffering=0)  # noqa: PTH123, SIM115 - closed below
    except OSError:
        raise UserError("there is no terminal to ask for confirmation", no_terminal_hint) from None
    with terminal:
        write(sys.stderr, question, end="")
        line = _read_line(terminal, interruption)
    if not line:
        raise UserError("the terminal was closed before you confirmed", "run the command again")
    return line.decode("utf-8", "replace")


def _read_line(terminal: IO[bytes], interruption: InterruptFlag) -> bytes:
    """Read a line, or b"" at end of file. Unlike `input`, this notices the interrupt flag."""

    def is_readable() -> bool:
        readable, _, _ = select.select([terminal], [], [], 0)
        return bool(readable)

    interruption.wait(is_readable, float("inf"))
    return terminal.readline()


def write(stream: TextIO, text: str, end: str = "\n") -> None:
    """Wrap, write and flush a line, replacing characters that cannot be encoded with "?"."""
    text = fill(text, get_terminal_width(stream))
    encoding = stream.encoding or "ascii"
    try:
        stream.write(text.encode(encoding, "replace").decode(encoding) + end)
        stream.flush()
    except OSError:
        # The reader is gone, as after `| head`, but the run must continue. Discard further
        # output, or Python would report the failed flush when it exits.
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def get_terminal_width(stream: TextIO) -> int:
    """Return the number of columns, or 0 if the stream is not a terminal of a known size."""
    try:
        return os.get_terminal_size(stream.fileno()).columns
    except OSError:
        return 0


def apply_style(stream: TextIO, text: str, style: str) -> str:
    """Wrap `text` in an ANSI style, unless `stream` should not get colours."""
    is_plain = (
        not stream.isatty() or "NO_COLOR" in os.environ or os.environ.get("TERM", "dumb") == "dumb"
    )
    return text if is_plain else f"\x1b[{style}m{text}\x1b[0m"
