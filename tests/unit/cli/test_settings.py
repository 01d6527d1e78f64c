"""Tests for loading settings, and for `thirdvote serve` and `thirdvote config`."""

import json
import os
from contextlib import ExitStack

import pytest

from tests.support.cli_checks import assert_sudo_is_suggested, run_command
from tests.support.fakes.control_socket import fake_control_socket
from thirdvote.cli import options
from thirdvote.cli import settings as cli_settings
from thirdvote.cli.main import main
from thirdvote.cli.options import control_client
from thirdvote.cli.settings import MAX_FILE_BYTES, load, parse_plain_flags
from thirdvote.common.storage import data_lock
from thirdvote.common.system import deployment
from thirdvote.core.settings import Settings
from thirdvote.core.settings.options import LIMIT_NAMES, OPTIONS, OPTIONS_BY_NAME
from thirdvote.errors import UsageError, UserError
from thirdvote.types import TlsSupport


def test_settings_file_is_named_by_option_or_variable(tmp_path, monkeypatch):
    first = tmp_path / "one"
    second = tmp_path / "other"
    first.write_text("tls = 'on'")
    second.write_text("tls = 'off'")
    monkeypatch.setenv("THIRDVOTE_CONFIG", str(second))

    assert load({}).settings.tls is TlsSupport.UNSUPPORTED
    assert load({"config": str(first)}).settings.tls is TlsSupport.SUPPORTED
    assert load({"config": str(first), "tls": "required"}).settings.tls is TlsSupport.REQUIRED


def test_client_commands_tolerate_missing_file(tmp_path, monkeypatch, capsys):
    missing = tmp_path / "lost"
    monkeypatch.setenv("THIRDVOTE_CONFIG", str(missing))
    assert load({}, ignore_file_errors=True).settings.tls is TlsSupport.REQUIRED

    err = capsys.readouterr().err
    expected = (
        f"the settings file {missing} cannot be read (no such file or directory). "
        "This command continues without it"
    )
    assert expected in err

    for flags, ignore_errors in (({}, False), ({"config": str(missing)}, True)):
        with pytest.raises(UserError, match="cannot be read"):
            load(flags, ignore_file_errors=ignore_errors)


def test_root_reads_system_settings_file(tmp_path, monkeypatch):
    file = tmp_path / "thirdvote.toml"
    file.write_text("data = '/srv/thirdvote'")
    monkeypatch.setattr(cli_settings, "SYSTEM_CONFIG", str(file))
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.delenv("THIRDVOTE_CONFIG", raising=False)
    assert load({}).settings.data == "/srv/thirdvote"
    assert load({}, Settings(), data="/of/a/stock/name").settings.data == "/of/a/stock/name"

    monkeypatch.setenv("THIRDVOTE_CONFIG", "")
    assert load({}).settings.data == "/var/lib/thirdvote"

    monkeypatch.delenv("THIRDVOTE_CONFIG")
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    assert load({}).settings.data != "/srv/thirdvote"


def test_default_data_directory_of_non_root_user(monkeypatch):
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    monkeypatch.setattr("os.getuid", lambda: 54_321)
    monkeypatch.setenv("HOME", "/h")
    monkeypatch.setenv("XDG_DATA_HOME", "/x")
    assert load({}).settings.data == "/x/thirdvote"

    monkeypatch.delenv("XDG_DATA_HOME")
    assert load({}).settings.data == "/h/.local/share/thirdvote"

    monkeypatch.delenv("HOME")
    assert load({}).settings.data == "/var/lib/thirdvote", (
        "in a container, a user may have no home directory"
    )


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"\n\n\xff", "is not UTF-8 in line 3"),
        (b"#" * (MAX_FILE_BYTES + 1), "has more than"),
        (None, "is a directory"),
        ("# ours\ntls\u00a0= 'off'\n".encode(), "is not TOML"),
    ],
    ids=["not UTF-8", "too large", "directory", "no-break space"],
)
def test_unreadable_settings_file_is_reported(content, message, tmp_path):
    file = tmp_path / "f"
    if content is None:
        file.mkdir()
    else:
        file.write_bytes(content)
    with pytest.raises(UserError, match=message) as caught:
        load({"config": str(file)})

    assert caught.value.hint


def test_settings_file_accepts_any_line_ending(tmp_path):
    (tmp_path / "f").write_bytes(b"# ours\rtls = 'off'\r[limits]\rclusters = 5\r\n")
    settings = load({"config": str(tmp_path / "f")}).settings
    assert settings.tls == TlsSupport.UNSUPPORTED
    assert settings.limits.clusters == 5


def test_settings_file_name_may_be_quoted(tmp_path, monkeypatch):
    (tmp_path / "f").write_text("tls = 'off'")
    monkeypatch.setenv("THIRDVOTE_CONFIG", f'"{tmp_path}/f"\r')
    assert load({}).settings.tls is TlsSupport.UNSUPPORTED


def test_tilde_is_expanded_unless_directory_exists(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", "/eva")
    monkeypatch.chdir(tmp_path)
    assert load({"data": "~/vote"}).settings.data == "/eva/vote"

    (tmp_path / "~" / "vote").mkdir(parents=True)
    assert load({"data": "~/vote"}).settings.data == "~/vote"


def test_relative_data_path_in_file_gets_warning(tmp_path, monkeypatch, capsys):
    """The path stays relative to the working directory, so that existing data is still found."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "f").write_text('data = "third vote"')

    def read_unwrapped_stderr():
        return " ".join(capsys.readouterr().err.split())

    assert run_command("config", "--config", "f") == 0
    assert f"write the full path, which is {tmp_path}/third vote" in read_unwrapped_stderr()

    started = []
    cli_settings.serve({"config": "f"}, lambda settings, reload: started.append(settings.data))
    assert started == ["third vote"]
    assert "write the full path" in read_unwrapped_stderr()

    # A relative path on the command line needs no warning.
    run_command("config", "--data", "third vote")
    assert capsys.readouterr().err == ""


def test_inaccessible_directory_is_not_a_usage_error(tmp_path, monkeypatch, capsys):
    """A command that needs the directory reports its owner at that point."""
    monkeypatch.setattr(os, "access", lambda path, mode: False)
    run_command("config", "--data", str(tmp_path))
    assert str(tmp_path) in capsys.readouterr().out


def test_explicit_data_directory_disables_fallback(tmp_path, monkeypatch):
    monkeypatch.setattr(cli_settings, "QNETD_CONTROL", str(tmp_path / "stock"))
    with (
        fake_control_socket(tmp_path / "stock"),
        control_client({"data": str(tmp_path / "d")}) as client,
        pytest.raises(UserError, match=r"d/control\.sock"),
    ):
        client.request({"command": "status"})


def test_falls_back_to_stock_control_socket(tmp_path, monkeypatch):
    """The arbitrator may have been started as `corosync-qnetd`."""
    monkeypatch.setattr(cli_settings, "SYSTEM_DATA_DIRECTORY", str(tmp_path / "none"))
    monkeypatch.setattr(cli_settings, "QNETD_CONTROL", str(tmp_path / "stock"))
    monkeypatch.setattr(cli_settings, "user_data_home", lambda: str(tmp_path))
    with fake_control_socket(tmp_path / "stock"), control_client({}) as client:
        assert client.request({"command": "status"})["ok"]


def test_serve_starts_arbitrator_and_reloads_settings(tmp_path):
    file = tmp_path / "f"
    file.write_text("log-level = 'info'")
    loaded = []

    def start(settings, reload):
        file.write_text("log-level = 'debug'")
        loaded.extend([settings, reload()])

    exit_code = main(["serve", "--listen", "127.0.0.1:7000", "--config", str(file)], start)

    assert exit_code == 0
    initial, reloaded = loaded
    assert initial.log_level == "info"
    assert reloaded.log_level == "debug"
    assert initial.listen_host == reloaded.listen_host == "127.0.0.1"
    assert initial.listen_port == reloaded.listen_port == 7000


def test_serve_rejects_invalid_setting():
    with pytest.raises(UsageError, match="--tls is 'x'"):
        run_command("serve", "--tls", "x")


def test_help_of_serve_has_every_setting(capsys):
    run_command("serve", "--help")

    out = capsys.readouterr().out
    for option in OPTIONS:
        assert f"--{option.name} {option.metavar}" in out


def test_plain_flags_are_parsed_without_click():
    arguments = ["--tls=on", "--listen", "[::1]:5403", "--config=f", "--tls=off", "--data="]

    flags = parse_plain_flags(arguments)

    assert flags == {"tls": "off", "listen": "[::1]:5403", "config": "f", "data": ""}
    assert parse_plain_flags([]) == {}


@pytest.mark.parametrize(
    "command_line",
    ["--help", "-h", "--tls", "on", "--nothing=1", "--tls --data", "-- --tls=on", "tls=on"],
)
def test_other_arguments_are_left_to_click(command_line):
    assert parse_plain_flags(command_line.split()) is None


@pytest.mark.parametrize(
    "arguments", [("status",), ("doctor", "--here", "--as", "arbitrator")], ids=["status", "doctor"]
)
def test_command_waits_for_starting_arbitrator(tmp_path, monkeypatch, capsys, arguments):
    """The arbitrator has locked its data directory, but opens its socket last."""
    polls = []

    def fake_find_lock_owner(data):
        polls.append(data)
        if len(polls) == 3:
            stack.enter_context(
                fake_control_socket(tmp_path / "control.sock", status={"enrolment": None})
            )
        return 1

    monkeypatch.setattr(data_lock, "find_lock_owner", fake_find_lock_owner)
    monkeypatch.setattr(options, "POLL_INTERVAL_S", 0)
    with ExitStack() as stack:
        run_command(*arguments, "--data", tmp_path)
    assert polls[:3] == [tmp_path] * 3
    assert "the arbitrator is running but does not answer" not in capsys.readouterr().out


def test_command_waits_for_starting_container(tmp_path, monkeypatch):
    """The arbitrator has not even locked its data directory yet."""
    init_cmdline = tmp_path / "cmdline"
    init_cmdline.write_bytes(b"python3\0/opt/thirdvote/bin/thirdvote\0serve\0")
    monkeypatch.setattr(deployment, "INIT_CMDLINE_PATH", init_cmdline)
    monkeypatch.setenv("container", "oci")
    with ExitStack() as stack:
        monkeypatch.setattr(
            options.time,
            "sleep",
            lambda _: stack.enter_context(fake_control_socket(tmp_path / "control.sock")),
        )
        assert run_command("status", "--data", tmp_path) == 0


@pytest.mark.parametrize(
    "arguments",
    [("status",), ("doctor",), ("ca", "show"), ("backup", "my backup.tar"), ("enroll", "open")],
)
def test_non_root_user_gets_sudo_hint(tmp_path, monkeypatch, arguments):
    assert_sudo_is_suggested(tmp_path, monkeypatch, arguments)


def test_config_shows_where_each_setting_comes_from(tmp_path, capsys, monkeypatch):
    file = tmp_path / "f.toml"
    file.write_text('[limits]\nclusters = 5\n[clusters.pve]\nhandover = "stock"')
    monkeypatch.setenv("THIRDVOTE_LOG_LEVEL", "debug")
    assert run_command("config", "--json", "--tls", "on", "--config", file) == 0

    document = json.loads(capsys.readouterr().out)
    assert document.keys() == {*OPTIONS_BY_NAME, "limits", "clusters"}
    assert document["tls"] == {"value": "on", "from": "flag"}
    assert document["log-level"] == {"value": "debug", "from": "environment THIRDVOTE_LOG_LEVEL"}
    assert document["limits"].keys() == LIMIT_NAMES.keys()
    assert document["limits"]["clusters"] == {"value": 5, "from": f"file {file}"}
    assert document["clusters"] == {"pve": {"handover": {"value": "stock", "from": f"file {file}"}}}


def test_config_warns_if_running_settings_differ(tmp_path, capsys):
    """This happens if the arbitrator's variables were set in another terminal."""
    same = {
        name: option.format_value(Settings(data=str(tmp_path)))
        for name, option in OPTIONS_BY_NAME.items()
    }
    other = {"dashboard": "*:5480", "notify": "set, not shown", "data": "elsewhere"}
    for settings, warnings in ((same, 0), (same | other, 1)):
        with fake_control_socket(tmp_path / "control.sock", status={"settings": settings}):
            assert run_command("config", "--data", tmp_path) == 0
        err = capsys.readouterr().err
        assert err.count("warning") == warnings

    assert "other settings: dashboard is *:5480 and notify is set\n" in err
    assert "set THIRDVOTE_DASHBOARD and THIRDVOTE_NOTIFY here" in err


def test_config_warns_if_running_limit_differs(tmp_path, capsys):
    limits = {"listen_backlog": 7, "before_init_s": 10.0, "dead_peer_enabled": True}
    with fake_control_socket(tmp_path / "control.sock", status={"limits": limits}):
        assert run_command("config", "--data", tmp_path) == 0

    assert "other settings: limits.listen-backlog is 7\n" in capsys.readouterr().err


@pytest.mark.parametrize(
    "invalid_line",
    [
        "hand-over = 'fast'",
        "handover = fast",
        "handover = 'quick'",
        "listen = ':5403'\nlisten = ':5404'",
    ],
)
def test_arbitrator_is_found_despite_invalid_line(tmp_path, capsys, invalid_line):
    file = tmp_path / "thirdvote.toml"
    file.write_text(f"{invalid_line}\ndata = '{tmp_path}'\n[clusters.web]\ntimeout = 1000\n")
    resolved = options.load_local_settings({"config": str(file)}, ignore_file_errors=True)
    assert resolved.settings.data == str(tmp_path)
    assert resolved.settings.clusters[b"web"].timeout_ms == 1000

    with fake_control_socket(tmp_path / "control.sock", status={"enrolment": None}):
        run_command("doctor", "--here", "--as", "arbitrator", "--config", file)
        assert run_command("clusters", "--config", file) == 0
    assert capsys.readouterr().err.count("thirdvote.toml") == 1

    with pytest.raises(UserError, match="toml"):
        run_command("config", "--config", file)


def test_arbitrator_is_found_despite_unknown_table(tmp_path):
    file = tmp_path / "thirdvote.toml"
    file.write_text(f"data = '{tmp_path}'\n[cluster.web]\ntimeout = 1000\n")

    resolved = options.load_local_settings({"config": str(file)}, ignore_file_errors=True)

    assert resolved.settings.data == str(tmp_path)
