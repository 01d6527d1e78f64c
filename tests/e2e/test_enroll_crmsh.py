"""Tests that replay the commands which crmsh's qdevice stage sends to the arbitrator.

A fake crmsh sends them in the original order and form: commands to the standard input of
`/bin/bash`, and files with `sftp -b`. Older versions pass the command directly and use scp.
"""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.openssh_client import OpenSshClient, needs_openssh
from tests.support.ports import free_port
from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.arbitrator_process import ArbitratorProcess, ring
from thirdvote.core.protocol.messages import PreinitReply

pytestmark = [pytest.mark.slow, needs_openssh]

NAME = "hacluster"
DATABASE = "/etc/corosync/qnetd/nssdb"
CA_PATH = f"{DATABASE}/qnetd-cacert.crt"
SSH_OPTIONS = ("-o", "StrictHostKeyChecking=no", "-o", "BatchMode=yes")
LOCK = "/run/.crmsh_lock_directory"
CLUSTER_LOCK = f"/run/.crmsh_qdevice_lock_for_{NAME}"

# The exit status of ssh for its own errors.
SSH_ERROR = 255


class FakeCrmsh:
    """Sends commands and files to the arbitrator in the same way as crmsh."""

    def __init__(self, client):
        self.client = client

    def shell(self, command):
        """Return the status and stdout. An SSH error would abort crmsh."""
        result = self.client.run(
            "ssh", "-A", *SSH_OPTIONS, f"root@{self.client.address}", "/bin/bash", text=command
        )
        assert result.returncode != SSH_ERROR, result.stderr
        return result.returncode, result.stdout.strip()

    def succeeds(self, command):
        status, _ = self.shell(command)
        return status == 0

    def check_output(self, command):
        status, output = self.shell(command)
        assert status == 0, command
        return output

    def get(self, path, directory):
        result = self._sftp(f'get -pR "{path}" "{directory}/"\n')
        assert result.returncode == 0, result.stdout + result.stderr
        return directory / Path(path).name

    def put(self, source, path):
        result = self._sftp(f"put -p '{source}' '{path}'\n")
        assert result.returncode == 0, result.stdout + result.stderr

    def _sftp(self, script):
        return self.client.run(
            "sftp", *SSH_OPTIONS, "-b", "-", f"root@{self.client.address}", text=script
        )


@pytest.fixture
def ssh_port():
    return free_port()


@pytest.fixture
def arbitrator(tmp_path, ssh_port):
    arbitrator = ArbitratorProcess(tmp_path, "--enroll-ssh", f"127.0.0.1:{ssh_port}")
    arbitrator.start()
    arbitrator.wait_for_log("ssh listens on")
    try:
        yield arbitrator
    finally:
        arbitrator.stop()


@pytest.fixture
def crmsh(arbitrator, ssh_port, tmp_path):
    """A fake crmsh whose SSH key was installed with the password of an open window."""
    command = [sys.executable, "-m", "thirdvote", "enroll", "open", "--json"]
    command += ["--data", str(arbitrator.data)]
    result = subprocess.run(
        command, capture_output=True, text=True, check=True, timeout=60, env=arbitrator.environment
    )
    window = json.loads(result.stdout)
    client = OpenSshClient(tmp_path, "127.0.0.1", ssh_port, window["password"])

    without_password = client.run(
        "ssh", "-T", "-o", "Batchmode=yes", f"root@{client.address}", "true"
    )
    assert without_password.returncode == SSH_ERROR
    assert client.copy_id().returncode == 0
    return FakeCrmsh(client)


def validate_arbitrator(crmsh):
    assert crmsh.succeeds("rpm -q --quiet corosync-qnetd")
    crmsh.check_output(f"mkdir {LOCK}")
    assert crmsh.succeeds(f"test -f {CA_PATH}")
    crmsh.check_output(f"rm -rf {LOCK}")
    assert crmsh.succeeds("systemctl is-active 'corosync-qnetd.service'")
    assert "QNetd address:" in crmsh.check_output("corosync-qnetd-tool -s")
    assert not crmsh.succeeds("systemctl is-active 'firewalld.service'")
    assert crmsh.succeeds("systemctl is-active 'corosync-qnetd.service'")


def test_qdevice_stage_succeeds(crmsh, arbitrator, tmp_path):
    # Authorize the second node's key.
    other = OpenSshClient(tmp_path / "node2", "127.0.0.1", crmsh.client.port)
    key = other.public_key.read_text(encoding="ascii").strip()
    crmsh.check_output(
        f"if ! grep -F '{key}' ~root/.ssh/authorized_keys > /dev/null; then\n"
        "    if [ -s ~root/.ssh/authorized_keys ]; then\n"
        f"        sed -i '$a {key}' ~root/.ssh/authorized_keys\n    else\n"
        "        mkdir -p ~root/.ssh\n        chown root: ~root/.ssh\n"
        f"        chmod 0700 ~root/.ssh\n        echo '{key}' > ~root/.ssh/authorized_keys\n"
        "        chmod 0600 ~root/.ssh/authorized_keys\n    fi\nfi"
    )
    assert other.batch("true").returncode == 0

    validate_arbitrator(crmsh)
    assert crmsh.check_output(f"corosync-qnetd-tool -l -c {NAME}") == ""

    # Only one run at a time can take the cluster's lock.
    crmsh.check_output(f"mkdir {CLUSTER_LOCK}")
    assert not crmsh.succeeds(f"mkdir {CLUSTER_LOCK}")

    # Fetch the CA, and have a request signed.
    crq = tmp_path / "qdevice-net-node.crq"
    crq.write_bytes(make_csr(NAME))
    ca_copy = crmsh.get(CA_PATH, tmp_path)
    assert ca_copy.read_bytes() == (arbitrator.data / "pki" / "ca.crt").read_bytes()
    crmsh.put(crq, f"{DATABASE}/qdevice-net-node.crq.{NAME}")
    crmsh.check_output(
        f"corosync-qnetd-certutil -s -c {DATABASE}/qdevice-net-node.crq.{NAME} -n {NAME}"
    )
    certificate = crmsh.get(f"{DATABASE}/cluster-{NAME}.crt", tmp_path)
    assert certificate.stat().st_size > 300

    # crmsh does this once all nodes are configured.
    crmsh.check_output(f"rm -rf {CLUSTER_LOCK}")


def test_connected_cluster_is_listed(crmsh, arbitrator):
    context = arbitrator.client_context(NAME)
    with arbitrator.node() as node:
        assert isinstance(node.preinit(NAME.encode()), PreinitReply)
        node.start_tls(context)
        node.init(1)
        node.send_node_lists(ring(1, 1), configured=(1,), members=(1,))

        listing = crmsh.check_output(f"corosync-qnetd-tool -l -c {NAME}")

        assert listing.startswith(f'Cluster "{NAME}":\n')


def test_device_removal_succeeds(crmsh):
    """Removal happens much later, so the current window does not have the signed files."""
    for path in (f"{DATABASE}/cluster-{NAME}.crt", f"{DATABASE}/qdevice-net-node.crq.{NAME}"):
        crmsh.check_output(f"test -f {path} && rm -f {path}")


def test_crmsh_4_commands_succeed(crmsh, tmp_path):
    """crmsh 4.x passes commands directly and copies files with scp."""
    client = crmsh.client
    crq = tmp_path / "qdevice-net-node.crq"
    crq.write_bytes(make_csr(NAME))

    assert client.batch("rpm -q --quiet corosync-qnetd").returncode == 0
    assert client.batch(f"test -f {CA_PATH}").returncode == 0

    service = "'corosync-qnetd.service'"
    started = client.batch(
        f"systemctl enable --now {service} && systemctl is-enabled {service} && "
        f"systemctl is-active {service}"
    )
    assert started.returncode == 0
    assert started.stdout == "enabled\nactive\n"

    scp_options = ("-qC", "-O")
    result = client.scp(client.remote_path(CA_PATH), tmp_path, *scp_options)
    assert result.returncode == 0

    request_path = f"{DATABASE}/qdevice-net-node.crq"
    result = client.scp(crq, client.remote_path(request_path), *scp_options)
    assert result.returncode == 0

    result = client.batch(f"corosync-qnetd-certutil -s -c {request_path} -n {NAME}")
    assert result.returncode == 0

    result = client.scp(
        client.remote_path(f"{DATABASE}/cluster-{NAME}.crt"), tmp_path, *scp_options
    )
    assert result.returncode == 0
