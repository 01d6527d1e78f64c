"""Checks that apply to the built-in commands and to those of the optional packages."""

import os
import subprocess
import sys

import pytest

from thirdvote.cli import options
from thirdvote.cli import settings as cli_settings
from thirdvote.cli.main import MODULES, load_command, main
from thirdvote.core.portable.quoting import format_command
from thirdvote.errors import UserError

# Runs thirdvote under the program name given as the first argument.
START_SCRIPT = (
    "import sys; from thirdvote.__main__ import main; sys.argv[0] = sys.argv.pop(1); "
    "sys.exit(main())"
)


def run_command(*arguments):
    """Run a command that must not start an arbitrator, and return its exit code."""
    return main(
        [str(argument) for argument in arguments], lambda settings, reload: pytest.fail("started")
    )


def assert_program_prints(name, arguments, status, beginning):
    """Start thirdvote under the program name `name`, and check its exit status and output."""
    environment = {"PYTHONPATH": os.pathsep.join(sys.path)}
    command = [sys.executable, "-c", START_SCRIPT, name, *arguments]
    result = subprocess.run(
        command, capture_output=True, text=True, check=False, env=environment, timeout=60
    )
    assert result.returncode == status
    assert result.stderr == ""
    assert result.stdout.startswith(beginning)


def commands_in(*packages):
    """Return the names of the commands that these packages implement."""
    names = [name for name, module in MODULES.items() if module.partition(".")[0] in packages]
    assert names
    return names


def assert_has_help(name, capsys):
    assert load_command(name).name == name
    assert run_command(name, "--help") == 0
    assert f"Usage: thirdvote {name}" in capsys.readouterr().out


def assert_start_loads_little(program, *arguments):
    """Check which modules are loaded to start an arbitrator, as they stay in its memory."""
    code = (
        "import sys; from thirdvote.__main__ import dispatch; "
        "import thirdvote.arbitrator.process, thirdvote.arbitrator.start\n"
        "thirdvote.arbitrator.start.serve = lambda settings, reload: None\n"
        "assert dispatch(sys.argv[1], sys.argv[2:]) == 0\n"
        "print(*sys.modules)"
    )
    result = subprocess.run(
        [sys.executable, "-c", code, program, *arguments],
        capture_output=True,
        text=True,
        check=True,
        env={"PYTHONPATH": ":".join(sys.path)},
    )
    unneeded = {
        "click",
        "cryptography",
        "difflib",
        "email",
        "shutil",
        "tomllib",
        "typing_extensions",
        "thirdvote.extras.node_daemon.service",
    }
    loaded = {*result.stdout.split()}
    group_modules = ("thirdvote.extras.group", "thirdvote.core.settings.etcd_url", "http")
    assert not any(name.startswith(group_modules) for name in loaded)
    assert unneeded & loaded == set()


def assert_sudo_is_suggested(tmp_path, monkeypatch, arguments):
    """Run a command as a user whose own data directory has never been used by an arbitrator."""
    monkeypatch.setattr(cli_settings, "user_data_home", lambda: str(tmp_path))
    monkeypatch.setattr(cli_settings, "_system_config", str)
    monkeypatch.setattr(options, "is_service_inaccessible", lambda: True)
    monkeypatch.setattr("thirdvote.cli.status.COROSYNC_CONF_PATHS", ())
    monkeypatch.setattr("sys.argv", ["thirdvote", *arguments])
    monkeypatch.setattr("thirdvote.common.system.deployment._has_sudo", lambda: True)
    with pytest.raises(UserError, match="only root") as caught:
        run_command(*arguments)
    assert caught.value.hint == f"`{format_command('sudo', 'thirdvote', *arguments)}`"
