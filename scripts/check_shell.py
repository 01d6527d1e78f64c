"""Run ShellCheck on the repository's shell scripts, and on the shell code in the nodes' units."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[1]
NODE_FILES = ROOT / "src/thirdvote/node_setup/proxmox_files"
SCRIPT_DIRECTORIES = (ROOT / ".ci", ROOT / "packaging", ROOT / "scripts", NODE_FILES)

# The unit files with shell code, and ShellCheck's options for each. A comment in a unit file does
# not reach ShellCheck, so the exceptions are made here.
OPTIONS_BY_UNIT = {
    # SC2010 warns of `ls | grep` on unusual file names, but the guard reads a fixed link's mode.
    "wait-for-sync.conf": ("--shell=sh", "--exclude=SC2010"),
    "thirdvote-vpn@.service": ("--shell=bash",),
}


def find_scripts() -> list[Path]:
    """Return the files whose first line names a shell."""
    paths = [path for directory in SCRIPT_DIRECTORIES for path in directory.rglob("*")]
    return sorted(path for path in paths if path.is_file() and _is_shell_script(path))


def _is_shell_script(path: Path) -> bool:
    first_line = path.read_bytes().partition(b"\n")[0]
    return first_line.startswith(b"#!") and b"sh" in first_line


def extract_shell_code(unit: str) -> str:
    """Return the code that the commands in a systemd unit file pass to `sh -c`."""
    # Like systemd, drop comment lines first, and then join the continued lines.
    lines = [line for line in unit.splitlines() if not line.lstrip().startswith(("#", ";"))]
    settings = "\n".join(lines).replace("\\\n", " ").splitlines()
    commands = [shlex.split(setting) for setting in settings if setting.startswith("Exec")]
    return "\n".join(words[2] for words in commands if words[1:2] == ["-c"])


def main() -> None:
    search_path = os.pathsep.join([str(Path(sys.executable).parent), *os.get_exec_path()])
    shellcheck = shutil.which("shellcheck", path=search_path)
    if shellcheck is None:
        sys.exit("error: shellcheck is not installed\nhint: apt-get install shellcheck")

    scripts = subprocess.run([shellcheck, *find_scripts()], check=False)
    for name, options in OPTIONS_BY_UNIT.items():
        code = extract_shell_code((NODE_FILES / name).read_text(encoding="utf-8"))
        if not code:
            sys.exit(f"error: {name} has no command of the form sh -c '...'")
        unit = subprocess.run([shellcheck, *options, "-"], input=code, text=True, check=False)
        if unit.returncode:
            sys.exit(f"error: ShellCheck rejects the shell code in {name}: see above")
    sys.exit(scripts.returncode)


if __name__ == "__main__":
    main()
