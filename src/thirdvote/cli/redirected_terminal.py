"""Binary output through the pseudo-terminal of `docker exec -it … > FILE`.

With `-t`, Docker connects standard output and standard error to one pseudo-terminal, and copies
both to FILE. The user therefore sees no message, not even an error. Many people type `-it` from
habit, so a backup has to work through such a terminal.
"""

from __future__ import annotations

import os
import sys
import termios
import tty
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr
from io import StringIO

from thirdvote.common.system.deployment import runs_on_host


def is_redirected_terminal() -> bool:
    """Return whether standard output is a container's terminal that leads to a file or a pipe."""
    if runs_on_host():
        return False
    try:
        size = os.get_terminal_size(sys.stdout.fileno())
    except OSError:
        return False
    # Docker copies the size from its own standard output. A file or a pipe has no size.
    return size == (0, 0)


@contextmanager
def binary_output() -> Iterator[None]:
    """Pass standard output through the terminal unchanged, and discard warnings.

    A translated newline, an echoed key or a warning would each corrupt the output.
    """
    descriptor = sys.stdout.fileno()
    previous_mode = termios.tcgetattr(descriptor)
    mode = termios.tcgetattr(descriptor)
    mode[tty.OFLAG] &= ~termios.OPOST
    mode[tty.LFLAG] &= ~termios.ECHO
    termios.tcsetattr(descriptor, termios.TCSANOW, mode)
    try:
        with redirect_stderr(StringIO()):
            yield
        sys.stdout.flush()
    finally:
        termios.tcsetattr(descriptor, termios.TCSADRAIN, previous_mode)
