"""Run the shell scripts for Proxmox VE nodes with fake programs, a fake clock and a fake root.

The fake programs are shell functions, which bash loads through `BASH_ENV`. They keep the node's
state in one file for each value, because the scripts also call them in subshells. The search path
has only the real programs that a test lists, so a script cannot reach the host's services.
"""

import os
import re
import shutil
import subprocess
from functools import cache
from pathlib import Path

from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote import node_setup

NODE_FILES = Path(node_setup.__file__).parent / "proxmox_files"

_HOST_PATH_PATTERN = re.compile(r"(?<![\w/])/(?:etc|proc|run|var|usr/local|usr/sbin)\b")

# `$(get name)` would start a subshell, whereas `$(< file)` does not.
_GET_PATTERN = re.compile(r"\$\(get ([^)]+)\)")

_COMMON_SCRIPT = r"""
get() { echo "$(< "$ROOT/state/$1")"; }
put() { echo "$2" > "$ROOT/state/$1"; }
is() { local value; read -r value < "$ROOT/state/$1"; [[ $value == "$2" ]]; }
record() { local call="$*"; echo "$SECONDS ${call//$'\n'/ }" >> "$ROOT/calls"; }
unexpected() { echo "$*" >> "$ROOT/unexpected"; return 127; }
command_not_found_handle() { unexpected "$@"; }

# Starting processes takes most of a test's time, so these do the most common jobs without one.
cat() {
    (($# == 0)) || { command cat "$@"; return; }
    local text
    IFS= read -r -d '' text
    printf %s "$text"
}
cut() {
    [[ $* == "-d . -f 1 $ROOT/proc/uptime" ]] || { command cut "$@"; return; }
    local uptime=$(< "$5")
    echo "${uptime%%.*}"
}

# Once it has been unset, SECONDS is an ordinary variable.
unset SECONDS
SECONDS=0
fake_ms=0
fake_sleep_count=0

sleep() {
    local duration_ms second
    ((++fake_sleep_count < 200)) || { unexpected "an endless loop"; exit 99; }
    printf -v duration_ms %.0f "$1e3"
    ((fake_ms += duration_ms * CLOCK_SPEED, SECONDS = fake_ms / 1000))
    echo "$((1000 + SECONDS)).00 0.00" > "$ROOT/proc/uptime"
    for second in "${!fake_events[@]}"; do
        ((second <= SECONDS)) || break
        eval "${fake_events[second]}"
        unset "fake_events[second]"
    done
}
"""

_find_program = cache(shutil.which)


@cache
def _read_script(name):
    text = (NODE_FILES / name).read_text()
    return re.sub(r"\bPATH=\S+", "PATH", text).replace("EUID", "FAKE_UID")


class FakeScriptHost:
    """A directory in which one script runs as if on a node.

    The copy of the script differs only in what a function cannot fake: absolute paths, the search
    path and the user ID.

    Attributes:
        clock_speed: The factor by which each `sleep` is longer, to reach a timeout in a few steps.
    """

    def __init__(self, root, name, fake_programs, real_programs):
        self.root = root
        self.script = root / name
        self.clock_speed = 1
        self._shell_code = _COMMON_SCRIPT + _GET_PATTERN.sub(
            r'$(< "$ROOT"/state/\1)', fake_programs
        )
        for path in ("calls", "unexpected"):
            self.write(path, "")
        self.write("proc/uptime", "1000.00 0.00\n")
        (root / "bin").mkdir()
        for program in real_programs:
            (root / "bin" / program).symlink_to(_find_program(program))

        self.write(name, _HOST_PATH_PATTERN.sub(rf"{root}\g<0>", _read_script(name))).chmod(0o755)

    def write(self, path, text):
        """Create a file below the fake root, and return its real path."""
        file = self.root / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    def set(self, **state):
        """Set values that the fake programs read with `get` and `is`."""
        for name, value in state.items():
            self.write(f"state/{name}", f"{value}\n")

    def schedule(self, second, code):
        """Run shell code during the `sleep` in which the fake clock reaches this second."""
        self._shell_code += f"\nfake_events[{second}]='{code}'"

    def run(self, *arguments, stdin="", uid=0):
        """Run the script, and return the completed process. Its stdout includes stderr."""
        environment = {
            "BASH_ENV": str(self.write("fakes.sh", self._shell_code)),
            "CLOCK_SPEED": str(self.clock_speed),
            "FAKE_UID": str(uid),
            "PATH": str(self.root / "bin"),
            "ROOT": str(self.root),
        }
        result = subprocess.run(
            [_find_program("bash"), os.fspath(self.script), *arguments],
            input=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            cwd=self.root,
            env=environment,
            timeout=WAIT_TIMEOUT_S,
            check=False,
        )
        assert (self.root / "unexpected").read_text() == "", result.stdout
        return result

    def get_timed_calls(self, prefix=""):
        """Return the second and the command line of each recorded call with this prefix."""
        lines = (self.root / "calls").read_text().replace(str(self.root), "").splitlines()
        calls = [line.split(" ", 1) for line in lines]
        return [(int(second), call) for second, call in calls if call.startswith(prefix)]

    def get_calls(self, prefix=""):
        return [call for _, call in self.get_timed_calls(prefix)]
