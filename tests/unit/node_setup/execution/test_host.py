"""Tests for running commands on the local node and, through a fake `ssh` script, on others."""

import os
import signal
import stat
import subprocess
import sys
import threading
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest

from tests.support.fakes.node_hosts import create_fake_cluster
from tests.support.samples.corosync_confs import PROXMOX
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.errors import UserError
from thirdvote.node_setup.conf.cluster import ConfiguredNode
from thirdvote.node_setup.execution import host
from thirdvote.node_setup.execution.host import (
    EXIT_NOT_EXECUTABLE,
    EXIT_NOT_FOUND,
    CommandFailedError,
    LocalHost,
    SshHost,
    Systemd,
    connect_to_node,
)
from thirdvote.node_setup.nodes.network_path import parse_connect_error
from thirdvote.node_setup.runner import AccessOptions, _connect_to_peer

LOCAL = LocalHost("n1")
# The end of a fake `ssh`: skip the options, and run the command on this machine.
RUN_LOCALLY_SCRIPT = 'while [ "$1" != -- ]; do shift; done; shift; exec sh -c "$*"'


def test_run_returns_status_and_output():
    result = LOCAL.run("sh", "-c", "cat; echo odd >&2; exit 3", data=b"\xff\0in")
    assert result.status == 3
    assert result.stdout == b"\xff\0in"
    assert result.stderr == "odd\n"
    assert result.last_line == "odd"


@pytest.mark.parametrize("redirection", ["", ">&2"])
@pytest.mark.parametrize("is_remote", [False, True])
def test_long_output_is_an_error_and_not_truncated(tmp_path, monkeypatch, redirection, is_remote):
    monkeypatch.setattr("thirdvote.node_setup.execution.host.MAX_OUTPUT_MIB", 1)
    remote = SshHost("n2", "10.0.0.2", fake_ssh(tmp_path, RUN_LOCALLY_SCRIPT))
    host = remote if is_remote else LOCAL
    with pytest.raises(UserError, match=r"output of a command is too long \(over 1 MiB\)"):
        host.run("sh", "-c", f"head -c {2**20 + 1} /dev/zero {redirection}")


def test_last_line_without_output_is_the_status():
    assert LOCAL.run("true").last_line == "status 0"


def test_missing_program_gets_shell_status():
    missing = LOCAL.run("no-such-program-as-this")
    assert missing.status == EXIT_NOT_FOUND
    assert missing.last_line == "no-such-program-as-this is not installed"


@pytest.mark.parametrize("locale", ["C", "en_US.ISO-8859-1"])
def test_arguments_pass_unchanged_in_any_locale(locale):
    """A cluster name may be Chinese, and a node may have any locale and an old Python."""
    code = (
        "from thirdvote.node_setup.execution.host import LocalHost; "
        "assert LocalHost('').run('printf', "
        "'\\u529e').text == '\\u529e'"
    )
    environment = {**os.environ, "LC_ALL": locale, "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    # In these locales, Python ignores an editable installation whose path is not ASCII.
    environment["PYTHONPATH"] = os.pathsep.join(sys.path)

    result = subprocess.run([sys.executable, "-c", code], env=environment, check=False)

    assert result.returncode == 0


def test_non_executable_program_gets_shell_status(tmp_path):
    """The status is the same as in a shell, and therefore over SSH."""
    (tmp_path / "program").touch(mode=0o644)
    result = LOCAL.run(str(tmp_path / "program"))
    assert result.status == EXIT_NOT_EXECUTABLE
    assert result.last_line == f"{tmp_path}/program is not allowed to run"


def test_sbin_programs_are_found_without_sbin_in_path(monkeypatch):
    """This is the PATH after `su` without a dash."""
    monkeypatch.setenv("PATH", "/usr/bin:/bin")
    assert LocalHost("here").run("chroot", "--version").status == 0


def test_hung_command_times_out():
    with pytest.raises(UserError, match="n1: sleep did not end"):
        LOCAL.run("sleep", "60", timeout_s=0.05)


SPAWN_LOOP_SCRIPT = """
import os
from thirdvote.node_setup.execution.host import LocalHost
from thirdvote.node_setup.execution.steps import interruptible

with interruptible():
    print(flush=True)
    for _ in range(100):
        assert LocalHost("n1").run("cat", data=b"x").stdout == b"x"
    os._exit(0)
"""


@pytest.mark.parametrize("signal_number", [signal.SIGHUP, signal.SIGINT])
@pytest.mark.slow
def test_terminal_signal_spares_starting_command(signal_number):
    """A terminal signals the whole process group, to which a new process briefly belongs."""
    with subprocess.Popen(
        [sys.executable, "-c", SPAWN_LOOP_SCRIPT], stdout=subprocess.PIPE, start_new_session=True
    ) as program:
        program.stdout.readline()
        while program.poll() is None:
            os.killpg(program.pid, signal_number)
            time.sleep(0.001)
    assert program.returncode == 0


def test_map_hosts_runs_concurrently():
    barrier = threading.Barrier(2, timeout=WAIT_TIMEOUT_S)

    def wait_for_other_call(target):
        barrier.wait()
        return target.name

    names = host.map_hosts([LocalHost("n1"), LocalHost("n2")], wait_for_other_call)

    assert names == ["n1", "n2"]


def test_map_hosts_accepts_no_hosts():
    assert host.map_hosts([], lambda target: target) == []


def test_failed_command_hint_shows_command():
    assert host.run_checked(LOCAL, "echo", "x").text == "x\n"
    with pytest.raises(CommandFailedError, match="n1: false failed: status 1") as raised:
        host.run_checked(LOCAL, "false")
    assert raised.value.hint == "try it on n1: false"


def test_failed_script_names_its_action():
    with pytest.raises(CommandFailedError, match="n1: doing it failed: why"):
        host.run_script(LOCAL, 'echo "$1"; exit 1', "why", action="doing it")


def test_files_are_replaced_atomically(tmp_path):
    path = tmp_path / "new folder" / "it's a file"
    assert host.read_file(LOCAL, str(path)) is None
    host.write_file(LOCAL, str(path), b"one\n", 0o600)
    host.write_file(LOCAL, str(path), b"two\xff\n", 0o640)
    assert host.read_file(LOCAL, str(path)) == b"two\xff\n"
    assert stat.S_IMODE(path.stat().st_mode) == 0o640

    # A write that fails halfway, at the file size limit, leaves no temporary file.
    limited = LocalHost("n1")
    limited.run = lambda *command, **data: LOCAL.run("prlimit", "--fsize=1000", *command, **data)
    with pytest.raises(CommandFailedError, match=r"writing .* failed"):
        host.write_file(limited, str(path), b"x" * 2_000, 0o600)
    assert [entry.name for entry in path.parent.iterdir()] == [path.name]


def fake_ssh(directory, script):
    """Create an `ssh` that runs `script`, and return its command line. "$0.log" is ssh.log."""
    path = directory / "ssh"
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)
    return (str(path), "-p", "2022")


def test_ssh_passes_arguments_unchanged(tmp_path):
    ssh = fake_ssh(
        tmp_path,
        'while [ "$1" != -- ]; do echo "$1" >> "$0.log"; shift; done; shift; exec sh -c "$*"',
    )
    remote = SshHost("n2", "10.0.0.2", ssh, ["-o", "HostKeyAlias=n2"])
    arguments = ["a b", "it's", '"$HOME"', "*", "é", "", "two\nlines", "back\\slash", "!!"]

    result = remote.run("printf", "%s|", *arguments)

    assert result.text == "".join(f"{word}|" for word in arguments)
    assert remote.run("cat", data=b"x").stdout == b"x"
    assert remote.run("sh", "-c", "exit 4").status == 4
    options = (tmp_path / "ssh.log").read_text().split()
    assert options[:2] == ["-p", "2022"]
    assert {"BatchMode=yes", "ServerAliveInterval=5", "HostKeyAlias=n2"} <= set(options)
    assert "-l root 10.0.0.2" in " ".join(options)
    assert "-l" not in SshHost("n2", "admin@n2", ssh).command_line("true")


def test_rejected_login_hint_shows_ssh_command(tmp_path):
    remote = SshHost(
        "n2", "10.0.0.2", fake_ssh(tmp_path, "echo 'Permission denied (publickey).' >&2; exit 255")
    )
    with pytest.raises(
        UserError, match=r"n2 cannot be reached over ssh: Permission denied \(publickey\)$"
    ) as raised:
        remote.run("true")
    assert "ssh -p 2022 root@10.0.0.2 true" in raised.value.hint


def test_no_route_hint_suggests_that_host_is_off(tmp_path):
    ssh = fake_ssh(
        tmp_path, "echo 'ssh: connect to host 10.0.0.2 port 22: No route to host' >&2; exit 255"
    )
    with pytest.raises(UserError, match="No route to host") as raised:
        SshHost("n2", "10.0.0.2", ssh).run("true")
    assert "the host is on" in raised.value.hint


def test_refused_connection_hint_mentions_sshd(tmp_path):
    ssh = fake_ssh(
        tmp_path, "echo 'ssh: connect to host 10.0.0.2 port 22: Connection refused' >&2; exit 255"
    )
    with pytest.raises(UserError, match="Connection refused") as raised:
        SshHost("n2", "10.0.0.2", ssh).run("true")
    assert "check that sshd runs there" in raised.value.hint


def test_ssh_error_includes_the_line_before_the_last(tmp_path):
    stderr = "Received disconnect: Too many authentication failures\nDisconnected from 10.0.0.2"
    ssh = fake_ssh(tmp_path, f"echo '{stderr}' >&2; exit 255")
    with pytest.raises(UserError, match=r"over ssh: Received disconnect: Too many .* Disconnected"):
        SshHost("n2", "10.0.0.2", ssh).run("true")


def test_unresolvable_name_hint_mentions_name(tmp_path):
    ssh = fake_ssh(
        tmp_path,
        "echo 'ssh: Could not resolve hostname n2: Name or service not known' >&2; exit 255",
    )
    with pytest.raises(UserError, match="Could not resolve") as raised:
        SshHost("n2", "n2", ssh).run("true")
    assert "this host knows the name" in raised.value.hint


def test_command_status_255_is_not_an_ssh_error(tmp_path):
    """certutil returns 255 even if the certificate merely does not exist."""
    ssh = fake_ssh(tmp_path, RUN_LOCALLY_SCRIPT)

    result = SshHost("n2", "10.0.0.2", ssh).run("sh", "-c", "echo no such certificate; exit 255")

    assert result.last_line == "no such certificate"


def test_bashrc_greeting_is_stripped(tmp_path):
    ssh = fake_ssh(
        tmp_path, 'while [ "$1" != -- ]; do shift; done; shift; echo Welcome; exec sh -c "$*"'
    )
    assert SshHost("n2", "10.0.0.2", ssh).run("echo", "it").text == "it\n"


def test_command_line_is_safe_for_tcsh():
    *_, remote_command = SshHost("n2", "10.0.0.2").command_line("echo", "it's\na \\ !")

    assert "\n" not in remote_command
    assert "!" not in remote_command


@pytest.mark.parametrize(
    "banner",
    ["Please login as the user ubuntu rather than the user root.", "rrsync: this is not rsync"],
)
def test_restricted_key_error_shows_ssh_output(tmp_path, banner):
    """Cloud images answer root's key with a single sentence and exit status 142."""
    remote = SshHost("n2", "10.0.0.2", fake_ssh(tmp_path, f"echo '{banner}'; exit 142"))
    with pytest.raises(UserError, match=banner.rstrip(".")) as raised:
        remote.run("cat", "/etc/corosync/corosync.conf")
    assert "authorized_keys" in raised.value.hint


def test_connect_error_is_found_after_banner():
    error = (
        "Only for staff: log off\nbash: warning: setlocale: LC_ALL: "
        "cannot change locale (de_DE.UTF-8)\n"
        "bash: nowhere: Name or service not known\n"
        "bash: line 1: /dev/tcp/nowhere/1: Invalid argument\n"
    )
    assert parse_connect_error(error) == "name or service not known"
    assert parse_connect_error("Only for staff: log off\n") == ""


def test_missing_ssh_client_is_reported():
    with pytest.raises(
        UserError, match=r"n2 cannot be reached: no-ssh-here is not installed on this host"
    ):
        SshHost("n2", "10.0.0.2", ["no-ssh-here"]).run("cat", "/etc/corosync/corosync.conf")


def test_commands_share_one_connection(tmp_path):
    ssh = fake_ssh(
        tmp_path,
        'all=$*; echo "$all" >> "$0.log"; case $all in *" -- "*) echo "${all##* -- }" | sh ;; esac',
    )
    with host.shared_connections() as connections:
        remote = SshHost("n2", "10.0.0.2", ssh, connections=connections)
        for command in ("one", "two", "three"):
            remote.run(command)
    first, master, second, third, close = (tmp_path / "ssh.log").read_text().splitlines()
    socket = master.split()[3]  # After "-p 2022 -S".
    assert "-S" not in first.split()
    assert {"-M", "-N", "-f", socket, "ServerAliveInterval=5"} <= set(master.split())

    for line in (second, third):
        assert f"-S {socket}" in line
        assert "-M" not in line.split()
    assert f"-S {socket} -O exit" in close


@pytest.fixture
def node(tmp_path):
    """A fake node with a device. Marker files named "own-…" are the state of `thirdvote node`."""
    fake_cluster = create_fake_cluster(tmp_path, PROXMOX)
    (fake_cluster.folder / "in-force").write_text("model: net\n")
    return fake_cluster.hosts[0]


def test_node_keeps_using_thirdvote_daemon(node):
    for state in ("own-running", "own-enabled"):
        (node.root / state).touch()
    services = Systemd(lambda text: None)
    assert services.is_running(node)

    services.stop(node)
    assert "reset-failed thirdvote-node" in (node.root / "systemctl").read_text()
    assert not services.is_running(node)

    services.start(node)
    assert services.unit(node) == "thirdvote-node"
    assert services.is_running(node) is True
    assert node.is_qdevice_running is False


def test_without_systemd_the_user_starts_the_daemon(node):
    (node.root / "run/systemd/system").rmdir()
    output = []
    services = Systemd(output.append)
    services.start(node)
    services.stop(node)
    assert output == [
        "n1 has no systemd: start corosync-qdevice there now, and make it start at boot",
        "n1 has no systemd: stop corosync-qdevice there now, and do not start it at boot any more",
    ]
    assert not (node.root / "systemctl").exists()
    assert not services.is_running(node)

    (node.root / "running").touch()
    assert services.is_running(node)


NODE = ConfiguredNode(node_id=2, name="n2", addresses=("10.0.0.2", "fd00::2"), votes=1)


def ssh_that_reaches(directory, address, error="no route"):
    """Create an `ssh` that fails with `error` for all other addresses, and logs to ssh.log."""
    path = directory / "ssh"
    path.write_text(
        '#!/bin/sh\necho "$*" >> "$0.log"\n'
        f'case $* in *" {address} -- "*) {RUN_LOCALLY_SCRIPT} ;; esac\n'
        f"echo {error} >&2; exit 255\n"
    )
    path.chmod(0o755)
    return (str(path),)


@pytest.mark.parametrize("address", ["10.0.0.2", "fd00::2", "n2"])
def test_node_is_reached_at_any_address(tmp_path, address):
    reached = connect_to_node(NODE, ssh_that_reaches(tmp_path, address), is_proxmox=False)
    assert reached.name == "n2"
    assert reached.address == address


def test_unreachable_node_is_an_error(tmp_path):
    with pytest.raises(UserError, match="n2 cannot be reached over ssh: no route") as raised:
        connect_to_node(NODE, ssh_that_reaches(tmp_path, "nowhere"), is_proxmox=False)
    assert "ssh root@10.0.0.2 true" in raised.value.hint


def test_non_root_login_falls_back_to_manual_steps(tmp_path, monkeypatch):
    (tmp_path / "id").write_text("#!/bin/sh\necho admin\n")
    (tmp_path / "id").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    output = []
    screen = SimpleNamespace(print_line=output.append)
    options = AccessOptions(
        nodes=None, ssh=ssh_that_reaches(tmp_path, "10.0.0.2"), dry_run=False, by_hand=True
    )

    assert _connect_to_peer(options, screen, None, NODE) is None
    assert output == [
        "n2: only root can ask Corosync, but the commands run as admin. "
        "You will run the commands for this node by hand"
    ]
    with pytest.raises(UserError) as raised:
        _connect_to_peer(replace(options, by_hand=False), screen, None, NODE)
    assert "--by-hand" in raised.value.hint


def test_rejected_login_is_not_retried_elsewhere(tmp_path):
    """sshd locks out a host after several rejected logins."""
    ssh = ssh_that_reaches(tmp_path, "n2", error="'Permission denied (publickey).'")
    with pytest.raises(UserError, match="Permission denied"):
        connect_to_node(NODE, ssh, is_proxmox=False)
    assert len((tmp_path / "ssh.log").read_text().splitlines()) == 1


@pytest.mark.parametrize("has_file", [False, True])
def test_proxmox_host_key_is_found_by_node_name(tmp_path, monkeypatch, has_file):
    monkeypatch.setattr(host, "PROXMOX_KNOWN_HOSTS_PATH", f"{tmp_path}/{{}}.keys")
    if has_file:
        (tmp_path / "n2.keys").touch()
    connect_to_node(NODE, ssh_that_reaches(tmp_path, "10.0.0.2"), is_proxmox=True)
    log = (tmp_path / "ssh.log").read_text()
    assert "HostKeyAlias=n2" in log
    assert (f"UserKnownHostsFile={tmp_path}/n2.keys" in log) == has_file


def ssh_that_rejects_host_key(directory, option):
    """Create an `ssh` whose host key check fails if its command line contains `option`."""
    rejection = 'echo "Host key verification failed." >&2; exit 255'
    check = f'case "$*" in *"{option}"*) {rejection} ;; esac'
    return fake_ssh(directory, f"{check}\n{RUN_LOCALLY_SCRIPT}")


def test_host_key_that_only_root_knows_is_enough(tmp_path):
    """Proxmox VE knows the RSA key, but the node presents only its ed25519 key."""
    ssh = ssh_that_rejects_host_key(tmp_path, "HostKeyAlias=n2")

    remote = connect_to_node(NODE, ssh, is_proxmox=True)

    assert remote.run("echo", "here").text == "here\n"


def test_unknown_host_key_is_an_error(tmp_path):
    ssh = ssh_that_rejects_host_key(tmp_path, "-l root")  # Every attempt has this option.

    with pytest.raises(UserError, match=r"Host key verification failed$") as raised:
        connect_to_node(NODE, ssh, is_proxmox=True)

    advice = "root@10.0.0.2 true` must work without a prompt: if it asks, accept the host's key"
    assert advice in raised.value.hint


@pytest.mark.parametrize(
    "login",
    [
        "me:secret",
        "token",
        "me:a@b",
        "me:a/b",
        "me:a:b c",
        "me:a%40b",
        "me/b",
        "me:a?b",
        "me:" + "x" * 400,
    ],
    ids=lambda login: login[:12],
)
def test_output_is_shown_without_logins(login):
    line = "E: Failed to fetch tor+https://{0}@a.example/x via socks5h://{0}@[::1]:1080  401"

    assert host.CommandResult(1, b"", line.format(login)).last_line == line.format("***")


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("Failed to fetch http://me:sec", "Failed to fetch http://***"),
        ("http://me:pw@a/x 404, mail me@a.example", "http://***@a/x 404, mail me@a.example"),
        ("'http://a/x?to=me@a&token=secret' failed", "'http://a/x?***' failed"),
        ("http://me:pw@a/x?secret 404", "http://***@a/x?*** 404"),
        ("file '/lists/a_x?token%3dsecret_InRelease'", "file '/lists/a_x?***'"),
        ("Err https://me:12 secret@a/x stable", "Err https://***@a/x stable"),
        ("Bad proxy me:secret@proxy:3128", "Bad proxy ***@proxy:3128"),
        ("http://to/ken@a/x  Cannot resolve 'to'", "http://***@a/x  Cannot resolve '***'"),
    ],
)
def test_secret_in_a_url_is_hidden(line, expected):
    assert host.hide_logins(line) == expected


@pytest.mark.parametrize(
    "line",
    [
        "GPG error: http://a.example:3142 stable InRelease: EXPKEYSIG 1F Team <team@a.example>",
        "Failed to fetch http://[2001:db8::1]/x  403  Ask admin@a.example",
        "Failed to fetch http://deb.example/x.deb 404 Not Found, mail admin@example.org",
        "curl: (7) https://nas:5443/join failed for root@pve1",
        "root@192.0.2.1: Permission denied (publickey)",
    ],
)
def test_output_without_a_login_is_unchanged(line):
    assert host.hide_logins(line) == line
