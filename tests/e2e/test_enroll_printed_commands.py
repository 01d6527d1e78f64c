"""Tests that run the commands printed by `enroll open`, on a host with OpenSSH.

The arbitrator is given by IPv4 address, by IPv6 address and by name.
"""

import os
import re
import subprocess

import pytest

from tests.support.openssh_client import needs_openssh
from tests.support.ports import free_port
from tests.support.rights import needs_mount
from tests.support.servers.enrolment_process import enrolment_process
from thirdvote.cli.main import main

pytestmark = [
    pytest.mark.slow,
    needs_openssh,
    needs_mount,
]

CA_PATH = "/etc/corosync/qnetd/nssdb/qnetd-cacert.crt"

FAKE_PVECM_SCRIPT = f"""#!/bin/sh -e
# Sends the same commands as pvecm, which accepts only an IP address.
case "$3" in
    *[!0-9a-f.:]* | "") echo "value does not look like a valid IP address" >&2; exit 255 ;;
esac
ssh-copy-id -i ~/.ssh/id_rsa "root@$3"
ssh -o BatchMode=yes -lroot "$3" corosync-qnetd-certutil -i || true
scp -o BatchMode=yes "root@[$3]:{CA_PATH}" ~/by-pvecm
"""

FAKE_CERTUTIL_SCRIPT = f"""#!/bin/sh -e
# Sends the same commands as `-Q -n CLUSTER ARBITRATOR NODE1 NODE2`.
echo "$3" > ~/cluster
ssh "root@$4" "corosync-qnetd-certutil -i" || true
scp "root@$4:{CA_PATH}" ~/by-certutil
"""

# Runs the commands with a private home directory for root, and a host name for the arbitrator.
PRIVATE_HOST_SCRIPT = """
sed "s|:/root:|:$HOME:|" /etc/passwd > "$HOME/passwd" && mount --bind "$HOME/passwd" /etc/passwd
echo '127.0.0.1 vote.example.org' > "$HOME/hosts" && mount --bind "$HOME/hosts" /etc/hosts
. "$HOME/commands"
"""


def run_lines(home, lines):
    """Run the lines in order, in a single shell."""
    (home / "commands").write_text("\n".join(lines) + "\n", encoding="utf-8")
    environment = {
        "HOME": str(home),
        "PATH": f"{home}/bin:{os.environ['PATH']}",
        "LC_ALL": "C.UTF-8",
    }
    askpass = {
        "SSH_ASKPASS": f"{home}/bin/askpass",
        "SSH_ASKPASS_REQUIRE": "force",
        "DISPLAY": ":0",
    }
    command = ["unshare", "--mount", "bash", "-e", "-c", PRIVATE_HOST_SCRIPT]
    return subprocess.run(
        command,
        capture_output=True,
        text=True,
        env=environment | askpass,
        cwd=home,
        timeout=120,
        check=False,
    )


def extract_commands(output, title):
    """Return the block of commands below the line that starts with `title`."""
    _title, *lines = output[output.index(title) :].splitlines()
    block_end = lines.index("")
    return [line.removeprefix("  ") for line in lines[:block_end]]


def write_script(path, text):
    path.write_text(text, encoding="utf-8")
    path.chmod(0o700)


def create_node_home(home):
    """Create root's home directory on a node, with an SSH key and the fake setup tools."""
    for directory in (home / "bin", home / ".ssh"):
        directory.mkdir(parents=True, mode=0o700)
    write_script(home / "bin" / "pvecm", FAKE_PVECM_SCRIPT)
    write_script(home / "bin" / "corosync-qdevice-net-certutil", FAKE_CERTUTIL_SCRIPT)
    key = home / ".ssh" / "id_rsa"
    keygen = ["ssh-keygen", "-q", "-t", "rsa", "-b", "2048", "-N", "", "-f", key]
    subprocess.run(keygen, check=True, timeout=60)


def install_askpass(home, password):
    """Answer the prompts of ssh: accept the host key, and enter `password`."""
    script = f'#!/bin/sh\ncase "$1" in *yes/no*) echo yes ;; *) echo {password} ;; esac\n'
    write_script(home / "bin" / "askpass", script)


def open_window(enrolment, cluster, capsys):
    """Run `thirdvote enroll open --all`, and return its output."""
    capsys.readouterr()
    arguments = ["enroll", "open", "--all", "--cluster", cluster, "--data", str(enrolment.data)]
    # Only `thirdvote serve` calls `start`.
    status = main(arguments, start=lambda settings, reload: None)
    assert status == 0
    return capsys.readouterr().out


@pytest.mark.parametrize(
    ("host", "address"),
    [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("127.0.0.1", "vote.example.org")],
)
def test_printed_commands_work_unchanged(host, address, tmp_path, capsys):
    home = tmp_path / "home"
    create_node_home(home)
    port = free_port()
    listen = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"

    with enrolment_process(tmp_path, enroll_ssh=listen, enroll_address=address) as enrolment:
        enrolment.wait_for("ssh listens on")
        output = open_window(enrolment, "bob's lab", capsys)
        password = re.search(r"^  password +(\S+)$", output, re.MULTILINE)[1]
        install_askpass(home, password)
        ca_pem = (enrolment.data / "pki" / "ca.crt").read_bytes()

        result = run_lines(home, extract_commands(output, "on a node of Proxmox VE"))
        assert result.returncode == 0, result.stdout + result.stderr
        assert (home / "by-pvecm").read_bytes() == ca_pem

        result = run_lines(home, extract_commands(output, "on a node of another cluster"))
        assert result.returncode == 0, result.stdout + result.stderr
        assert (home / "by-certutil").read_bytes() == ca_pem
        assert (home / "cluster").read_text(encoding="utf-8") == "bob's lab\n"
        assert (home / ".ssh" / "known_hosts").read_text(encoding="utf-8")
