"""Tests for the shell commands that we print for users to run on their nodes.

The functions return steps, each of which is a title and a list of commands.
"""

import os
import subprocess

import pytest

from tests.support.samples.corosync_confs import PROXMOX, SUSE
from thirdvote.core.portable.join_url import format_url_host
from thirdvote.core.portable.quorum_device import recommend_timeout_ms
from thirdvote.explain.phrases import node_commands
from thirdvote.explain.phrases.node_commands import (
    describe_join_command,
    stock_setup_commands,
    timeout_commands,
)
from thirdvote.node_setup.conf.cluster import choose_device, parse_cluster
from thirdvote.node_setup.conf.conf_edit import Timeouts, with_device


def test_custom_ssh_port_is_added_to_ssh_config():
    (_, proxmox), (_, others), *_ = stock_setup_commands("192.0.2.20", port=2222, cluster="office")
    assert proxmox == [
        "printf 'Host 192.0.2.20\\n    Port 2222\\n' >> ~/.ssh/config",
        "pvecm qdevice setup 192.0.2.20",
    ]
    assert others[1:] == [
        "ssh-copy-id -p 2222 root@192.0.2.20",
        "corosync-qdevice-net-certutil -Q -n office 192.0.2.20 NODE1 NODE2",
    ]


def test_default_ssh_port_is_omitted():
    (_, proxmox), (_, others), *_ = stock_setup_commands("192.0.2.20", port=22, cluster=None)
    assert proxmox == ["pvecm qdevice setup 192.0.2.20"]
    assert others == [
        "ssh-copy-id root@192.0.2.20",
        "corosync-qdevice-net-certutil -Q -n CLUSTER 192.0.2.20 NODE1 NODE2",
    ]


def test_custom_vote_port_needs_a_manual_step():
    custom_steps = stock_setup_commands("192.0.2.20", port=22, cluster=None, vote_port=5500)
    default_steps = stock_setup_commands("192.0.2.20", port=22, cluster=None)

    titles = [title for title, _ in custom_steps]
    assert [title for title in titles if "`port: 5500`" in title] == [titles[2]]
    assert not any("port:" in title for title, _ in default_steps)


@pytest.mark.parametrize("name", ["$(reboot)", "it's", "a b", "`id`;"])
def test_cluster_name_is_shell_quoted(name):
    _, (_, commands), *_ = stock_setup_commands("192.0.2.20", port=22, cluster=name)
    *_, line = commands

    # The name is the fourth word: corosync-qdevice-net-certutil -Q -n NAME ...
    result = subprocess.run(
        ["sh", "-c", f'set -- {line}; printf %s "$4"'], capture_output=True, text=True, check=True
    )

    assert result.stdout == name


@pytest.mark.parametrize("host", ["127.0.0.1", "::1", "localhost"])
def test_loopback_address_has_a_warning(host):
    line = node_commands.join_command(f"https://{format_url_host(host)}:5443/join", "KEY", "TOKEN")
    title, warning = describe_join_command(line, guessed=False, others=["192.0.2.20"])
    assert title.startswith("paste this")
    assert warning.startswith(f"warning: on another host, {host} is that host itself. ")
    assert "replace it with another address of this host (192.0.2.20)" in warning

    corrected_line = node_commands.join_command("https://192.0.2.20:5443/join", "KEY", "TOKEN")
    _, warning = describe_join_command(corrected_line, guessed=False)
    assert warning == ""


@pytest.mark.parametrize("host", ["nas.local", "NAS.Local", "diskstation"])
@pytest.mark.parametrize("guessed", [True, False])
def test_name_that_nodes_may_not_resolve_has_a_warning(host, guessed):
    line = node_commands.join_command(f"https://{host}:5443/join", "KEY", "TOKEN")
    _, warning = describe_join_command(line, guessed, others=["192.0.2.20"])
    assert warning.startswith("warning: nodes often cannot resolve")
    assert "the IP address of this host (192.0.2.20)" in warning


@pytest.mark.parametrize(
    "host", ["NAS.tail1234.ts.net", "nas.netbird.cloud", "100.101.2.3", "fd7a:115c:a1e0::7"]
)
def test_vpn_address_has_a_warning(host):
    placeholder = node_commands.ADDRESS_PLACEHOLDER
    warning = node_commands.advise_on_address(host, guessed=False)
    notes = [
        node_commands.advise_on_dashboard_address(host, "192.0.2.20", guessed=True),
        node_commands.advise_on_dashboard_address(placeholder, host, guessed=True),
    ]
    assert warning.startswith(f"warning: {host} seems to belong to a VPN")
    assert notes == [node_commands.AddressNote(warning, is_warning=True)] * 2


@pytest.mark.parametrize(
    "host", ["vote.example.com", "192.0.2.20", "2001:db8::20", node_commands.ADDRESS_PLACEHOLDER]
)
def test_address_or_dns_name_has_no_warning(host):
    assert node_commands.advise_on_address(host, guessed=False) == ""


def run_timeout_command(directory, text, watchdog_s=None):
    """Run the corosync.conf command on a fake node, and return the new file and the output."""
    etc, run, programs = (directory / name for name in ("etc", "run", "bin"))
    for path in (etc / "corosync", etc / "default", run, programs):
        path.mkdir(parents=True, exist_ok=True)
    (etc / "corosync/real.conf").write_text(text, newline="")
    (etc / "corosync/corosync.conf").unlink(missing_ok=True)
    (etc / "corosync/corosync.conf").symlink_to("real.conf")
    (etc / "default/sbd").write_text(
        f'\tSBD_WATCHDOG_TIMEOUT = "{watchdog_s}"\r\n' if watchdog_s else ""
    )
    scripts = {
        "systemctl": f"exit {int(watchdog_s is None)}",
        "corosync": "echo exiting normally; ! grep -q broken $3",
    }
    for name, script in scripts.items():
        (programs / name).write_text(f"#!/bin/sh\n{script}\n")
        (programs / name).chmod(0o755)
    _title, (line,) = timeout_commands(timeout_ms=2_000)[1]
    line = line.replace(" /etc/", f" {etc}/").replace(" /run/", f" {run}/")
    environment = {"PATH": f"{programs}:{os.environ['PATH']}"}
    result = subprocess.run(
        ["sh", "-c", line], capture_output=True, text=True, check=False, env=environment
    )
    assert (etc / "corosync/corosync.conf").is_symlink()
    return (etc / "corosync/real.conf").read_text(), result.stdout + result.stderr


def add_device(text, ms=None, sync_ms=None):
    return with_device(
        text,
        "10.0.0.9",
        choose_device(parse_cluster(text), forced=False),
        timeouts=Timeouts(ms, sync_ms),
    )


@pytest.mark.parametrize(
    "text",
    [
        add_device(PROXMOX),
        add_device(SUSE, ms=4_000)
        .replace("device {", "device{")
        .replace("config_version: 4", "config_version:4"),
        add_device(SUSE, ms=4_000).replace("timeout: ", "timeout :").replace("\n", "\r\n"),
    ],
    ids=["Proxmox VE", "no spaces", "space before colon, CRLF"],
)
def test_command_sets_timeout_in_any_file_style(tmp_path, text):
    changed, output = run_timeout_command(tmp_path, text)
    before = parse_cluster(text)
    after = parse_cluster(changed)

    assert output == ""
    assert after.device.timeout_ms == 2_000
    assert after.device.sync_timeout_ms is None
    assert after.device.host == "10.0.0.9"
    assert after.version == before.version + 1
    assert after.nodes == before.nodes


@pytest.mark.parametrize(
    ("watchdog_s", "before_ms", "after_ms"),
    [
        ("5", None, 5_000),
        ("5", 4_000, 4_000),
        ("35", None, None),
        ("35", 20_000, 20_000),
        (None, 40_000, 40_000),
    ],
)
def test_command_sets_sync_timeout_that_sbd_accepts(tmp_path, watchdog_s, before_ms, after_ms):
    changed, _ = run_timeout_command(tmp_path, add_device(PROXMOX, sync_ms=before_ms), watchdog_s)
    assert parse_cluster(changed).device.sync_timeout_ms == after_ms


@pytest.mark.slow
def test_shell_and_python_choose_the_same_timeout(tmp_path):
    tokens = [*range(1_000, 32_000, 25), 600_000]
    program = tmp_path / "corosync-cmapctl"
    program.write_text('#!/bin/sh\necho "$2 (u32) = $TOKEN"\n')
    program.chmod(0o755)
    _title, commands = timeout_commands()[0]
    # Keep the part that computes $ms, and drop the part that applies it.
    snippet, _, _ = commands[0].partition("; corosync-cmapctl")
    line = f"for TOKEN in {' '.join(map(str, tokens))}; do export TOKEN; {snippet}; echo $ms; done"
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    result = subprocess.run(
        ["sh", "-c", line], capture_output=True, text=True, check=True, env=environment
    )
    shell_timeouts = [int(word) for word in result.stdout.split()]

    assert shell_timeouts == [recommend_timeout_ms(token) for token in tokens]


def test_command_shows_corosync_validation_error(tmp_path):
    text = add_device(PROXMOX) + "# broken\n"
    changed, output = run_timeout_command(tmp_path, text)
    assert changed == text
    assert output == "exiting normally\n"


def test_non_local_address_has_a_warning():
    advice = node_commands.warn_about_foreign_address("192.0.2.20", ["10.8.0.2", "172.17.0.1"])
    assert advice.startswith(
        "warning: 192.0.2.20 is not an address of this host (it has 10.8.0.2 and 172.17.0.1). "
    )
    assert "correct `enroll-address` in the settings" in advice


def test_guessed_address_lists_alternatives():
    line = "curl https://10.8.0.2:5443/join"

    _, note = describe_join_command(line, guessed=True, others=["192.0.2.20", "172.17.0.1"])
    assert "another address (192.0.2.20 or 172.17.0.1), change it" in note

    _, note = describe_join_command(line, guessed=False, others=["192.0.2.20"])
    assert note == ""
