"""Tests for the output and the prompts of a run. A pseudo-terminal stands in for the user."""

import os
import pty
import sys

import pytest

from thirdvote.errors import UserError
from thirdvote.node_setup.execution import console, steps
from thirdvote.node_setup.execution.console import NONINTERACTIVE_HINT, Console, DeclinedError
from thirdvote.node_setup.execution.steps import Interrupted, InterruptFlag

QUESTION = "Do this now? Type y or n: "
CTRL_D = b"\x04"


@pytest.fixture
def piped_stdin(monkeypatch, tmp_path):
    """Leave the program without a terminal, and with its input redirected as in `curl | python`."""
    monkeypatch.setattr(console, "TTY_PATH", str(tmp_path / "tty"))
    with open(os.devnull) as stdin:  # noqa: PTH123
        monkeypatch.setattr(sys, "stdin", stdin)
        yield


@pytest.fixture
def type_keys(monkeypatch):
    """Connect standard input to a terminal, and yield a function that types there."""
    monkeypatch.setattr(steps, "POLL_INTERVAL_S", 0.001)
    keyboard, terminal = pty.openpty()
    with os.fdopen(terminal) as stdin:
        monkeypatch.setattr(sys, "stdin", stdin)
        yield lambda keys: os.write(keyboard, keys)
    os.close(keyboard)


def test_question_is_repeated_until_the_reply_is_clear(type_keys, capsys):
    type_keys(b"\nmaybe\n YES \n")

    Console(assume_yes=False).require_approval("This adds a device.", InterruptFlag())

    assert capsys.readouterr() == ("This adds a device.\n", QUESTION * 3)


def test_one_approval_covers_the_whole_run(type_keys, capsys):
    type_keys(b"y\nn\n")
    screen = Console(assume_yes=False)

    screen.require_approval("This repairs Corosync.", InterruptFlag())
    screen.require_approval("This adds a device.", InterruptFlag())

    assert capsys.readouterr() == ("This repairs Corosync.\nThis adds a device.\n", QUESTION)


@pytest.mark.parametrize("reply", [b"n\n", b"No\n"])
def test_user_can_decline(type_keys, reply):
    type_keys(reply)
    with pytest.raises(DeclinedError):
        Console(assume_yes=False).require_approval("", InterruptFlag())


@pytest.mark.usefixtures("type_keys")
def test_interrupt_declines_but_aborts_a_manual_step():
    screen = Console(assume_yes=False)
    with pytest.raises(DeclinedError):
        screen.require_approval("", InterruptFlag(is_set=True))
    with pytest.raises(Interrupted):
        screen.confirm("done? ", InterruptFlag(is_set=True))


def test_end_of_input_does_not_confirm(type_keys):
    type_keys(CTRL_D)
    with pytest.raises(UserError, match="the terminal was closed before you confirmed"):
        Console(assume_yes=True).confirm("done? ", InterruptFlag())


@pytest.mark.usefixtures("piped_stdin")
def test_piped_program_reads_the_reply_from_the_terminal(tmp_path, capsys):
    (tmp_path / "tty").write_text("y\n")

    Console(assume_yes=False).require_approval("", InterruptFlag())

    assert capsys.readouterr().err == QUESTION


@pytest.mark.usefixtures("piped_stdin")
def test_without_terminal_only_the_yes_option_approves():
    Console(assume_yes=True).require_approval("", InterruptFlag())
    with pytest.raises(UserError, match="there is no terminal") as raised:
        Console(assume_yes=False).require_approval("", InterruptFlag())
    assert raised.value.hint == NONINTERACTIVE_HINT


@pytest.mark.parametrize(
    ("term", "expected"),
    [
        ("xterm", "\x1b[2m a\x1b[0m\n\x1b[31m-b\x1b[0m\n\x1b[32m+c\x1b[0m\n"),
        ("dumb", " a\n-b\n+c\n"),
    ],
    ids=["xterm", "dumb"],
)
def test_diff_is_coloured_if_the_terminal_allows(capsys, monkeypatch, term, expected):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("TERM", term)
    monkeypatch.delenv("NO_COLOR", raising=False)

    Console(assume_yes=True).print_diff([" a", "-b", "+c"])

    assert capsys.readouterr().out == expected
