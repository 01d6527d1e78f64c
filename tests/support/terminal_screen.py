"""Run code on pseudo-terminals of several widths, and check how its output is wrapped."""

import fcntl
import os
import re
import struct
import termios
from concurrent.futures import ThreadPoolExecutor
from contextlib import redirect_stderr, redirect_stdout, suppress
from unittest.mock import patch

WIDTHS = (60, 80, 120)
UNLIMITED_WIDTH = 5_000

# A command in backquotes, or a command at the start of a line or of a column.
COMMAND_RE = re.compile(
    r"`[^`\n]+`|(?:^|(?<=  )|(?<=run: ))(?:\w+=\S+ )?"
    r"(?:thirdvote [a-z]|(?:apt|curl|echo|mkdir|pvecm|python3|systemctl) )(?:(?!  #|: ).)*",
    re.MULTILINE,
)


def show(run, width):
    """Call `run` on a real pseudo-terminal, and return its output without styles."""
    master, slave = os.openpty()
    fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", 50, width, 0, 0))

    def read_all():
        screen = b""
        # Linux reports the end of the output as an error.
        with suppress(OSError):
            while chunk := os.read(master, 4_096):
                screen += chunk
        os.close(master)
        return screen.decode()

    with ThreadPoolExecutor(1) as pool:
        screen = pool.submit(read_all)
        with (
            os.fdopen(slave, "w", encoding="utf-8") as terminal,
            redirect_stdout(terminal),
            redirect_stderr(terminal),
            patch.dict(os.environ, TERM="xterm", NO_COLOR="", COLUMNS=""),
        ):
            run()
        return re.sub(r"\x1b\[[0-9;]*m|\r", "", screen.result())


def assert_fits(run, normalize=str, commands=()):
    """Compare the output in each of `WIDTHS` with that in a terminal where everything fits."""
    wide = normalize(show(run, UNLIMITED_WIDTH))
    assert wide
    commands = [*commands, *map(str.strip, COMMAND_RE.findall(wide))]
    for width in WIDTHS:
        screen = show(run, width)
        too_long = set()
        for line in screen.splitlines():
            rest = normalize(line)
            for command in sorted(commands, key=len, reverse=True):
                rest = rest.replace(command, "command")
            # Only a single word or command may overflow, after doctor's label or a comment sign.
            is_unbreakable = len(re.sub(r"^ +(do +)?(# )?", "", rest).split()) == 1
            if len(line) > width and not is_unbreakable:
                too_long.add(line)
        assert not too_long, "\n".join([f"wider than {width} columns:", *too_long])
        screen = normalize(screen)
        assert screen.replace("# ", "").split() == wide.replace("# ", "").split()
        assert [command for command in commands if command not in screen] == []
