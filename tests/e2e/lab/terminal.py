"""An interactive root shell on a lab machine, driven through a pseudo-terminal."""

import fcntl
import os
import re
import select
import signal
import struct
import subprocess
import termios
import time
from contextlib import suppress

WAIT_TIMEOUT_S = 180
EXIT_TIMEOUT_S = 60

# Wide enough that the shell does not wrap a pasted line.
COLUMNS = 500
LINES = 50

LOGIN_ENVIRONMENT = {
    "HOME": "/root",
    "USER": "root",
    "TERM": "xterm",
    "LANG": "C.UTF-8",
    "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
}

# The prompt includes the exit status of the last command.
_PROMPT = re.compile(r"\[(\d+)\] \w+# $")
_ANSI_ESCAPE = re.compile(r"\x1b\[[?0-9;]*[A-Za-z]")
_CLEAR_SCREEN = b"\x1b[H\x1b[J"


def _to_plain_text(output):
    return _ANSI_ESCAPE.sub("", output.decode(errors="replace")).replace("\r\n", "\n")


class Terminal:
    """A terminal that runs bash, with `environment` added to `LOGIN_ENVIRONMENT`."""

    def __init__(self, machine, **environment):
        self._output = b""
        self._master, slave = os.openpty()
        fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", LINES, COLUMNS, 0, 0))
        self._shell = subprocess.Popen(
            machine.command("setsid", "--ctty", "sh", "-c", "cd; exec bash --noprofile --norc"),
            stdin=slave,
            stdout=slave,
            stderr=slave,
            start_new_session=True,
            env={**LOGIN_ENVIRONMENT, "PS1": f"[$?] {machine.name}# ", **environment},
        )
        os.close(slave)
        # The position in `screen` from which the next wait searches.
        self._offset = 0
        self.wait_for_prompt()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    @property
    def screen(self):
        """All output that has been read so far, without escape sequences."""
        return _to_plain_text(self._output)

    def type(self, text):
        os.write(self._master, text.encode())

    def run(self, line, *answers, seconds=WAIT_TIMEOUT_S):
        """Run a command line, and return its exit status and everything that it displayed.

        `answers` are (question, answer) pairs. Each answer is typed when its question appears.
        """
        start = len(self.screen)
        self.type(f"{line}\n")
        for question, answer in answers:
            self.wait_for(question, seconds)
            self.type(answer)
        status = self.wait_for_prompt(seconds)
        return status, self.screen[start:]

    def run_with_defaults(self, line, *questions, seconds=WAIT_TIMEOUT_S):
        """Like `run`, but press Enter at each of the `questions` that appears, in any order."""
        pattern = re.compile("|".join(map(re.escape, questions)))

        def find_question():
            return pattern.search(self.screen, self._offset)

        start = len(self.screen)
        self.type(f"{line}\n")
        while True:
            self._read_until(lambda: find_question() or self._find_prompt(), "a prompt", seconds)
            if not (question := find_question()):
                return self.wait_for_prompt(seconds), self.screen[start:]
            self._offset = question.end()
            self.type("\n")

    def wait_for(self, text, seconds=WAIT_TIMEOUT_S):
        """Wait for `text` to appear after the previous match. Fail if the command ends first."""

        def has_text():
            return text in self.screen[self._offset :]

        self._read_until(lambda: has_text() or self._find_prompt(), repr(text), seconds)
        assert has_text(), f"the command has ended before {text!r}:\n{self.screen}"
        self._offset = self.screen.index(text, self._offset) + len(text)

    def wait_for_frame(self, seconds=WAIT_TIMEOUT_S):
        """Return the first complete frame of a full-screen program, or None if it ends first."""

        def split_frames():
            return self._output.split(_CLEAR_SCREEN)[1:-1]

        self._read_until(lambda: split_frames() or self._find_prompt(), "a frame", seconds)
        return next(map(_to_plain_text, split_frames()), None)

    def wait_for_prompt(self, seconds=WAIT_TIMEOUT_S):
        """Wait for the next prompt, and return the exit status of the last command."""
        self._read_until(self._find_prompt, "a prompt", seconds)
        prompt = self._find_prompt()
        self._offset = len(self.screen)
        return int(prompt[1])

    def close(self):
        """Hang up, as when the window is closed or the connection breaks."""
        if self._master is None:
            return
        os.close(self._master)
        self._master = None
        try:
            self._shell.wait(EXIT_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._shell.send_signal(signal.SIGKILL)
            self._shell.wait()

    def _find_prompt(self):
        return _PROMPT.search(self.screen, self._offset)

    def _read_until(self, condition, description, seconds):
        deadline = time.monotonic() + seconds
        while not condition():
            remaining_s = max(0.0, deadline - time.monotonic())
            readable, _, _ = select.select([self._master], [], [], remaining_s)
            assert readable, f"{description} is not shown after {seconds} s:\n{self.screen}"
            data = b""
            # Reading fails once the shell has exited.
            with suppress(OSError):
                data = os.read(self._master, 65_536)
            assert data, f"the shell ended before {description}:\n{self.screen}"
            self._output += data
