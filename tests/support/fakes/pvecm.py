"""A fake of `pvecm qdevice setup`, because Proxmox VE is not available to the tests.

It runs the same commands on the arbitrator and on the nodes as the real program, in the same order.
They are identical in Proxmox VE 7 to 9.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

QNETD_DATABASE = "/etc/corosync/qnetd/nssdb"
NODE_DATABASE = "/etc/corosync/qdevice/net/nssdb"
CA_FILE = "qnetd-cacert.crt"
REQUEST_FILE = "qdevice-net-node.crq"
BUNDLE_FILE = "qdevice-net-node.p12"


class PvecmError(AssertionError):
    """The setup stopped at a point where the real `pvecm` would fail."""


class CommandResult(Protocol):
    """The part of `subprocess.CompletedProcess` that the fake needs."""

    returncode: int
    stdout: str
    stderr: str


CommandRunner = Callable[[Sequence[str]], CommandResult]


@dataclass
class FakePvecm:
    """The `pvecm qdevice` commands of one cluster.

    Attributes:
        address: The arbitrator's address.
        run: Runs a command on the node where the user typed `pvecm`.
        on_node: Runs a command on the node with the given ID, where `pvecm` would use SSH.
        shared: A directory that stands in for /etc/pve, which all nodes share.
    """

    address: str
    cluster: str
    nodes: Sequence[int]
    run: CommandRunner
    on_node: Callable[[int, Sequence[str]], CommandResult]
    shared: Path
    identity: str = "/root/.ssh/id_rsa"

    def certificates(self):
        """Run the setup up to the point where all nodes have their certificate."""
        ssh = ["ssh", "-o", "BatchMode=yes", "-lroot", self.address]
        scp = ["scp", "-o", "BatchMode=yes"]
        remote = f"root@[{self.address}]"
        qnetd_certutil = [*ssh, "corosync-qnetd-certutil"]
        node_certutil = "corosync-qdevice-net-certutil"
        certificate_file = f"cluster-{self.cluster}.crt"

        self._run_checked(["ssh-copy-id", "-i", self.identity, f"root@{self.address}"])
        if self.run(["test", "-d", NODE_DATABASE]).returncode == 0:
            raise PvecmError("QDevice certificate store already initialised, set force to delete!")

        # Create the databases. pvecm ignores errors from both `-i` commands.
        self.run([*qnetd_certutil, "-i"])
        shared_ca = f"{self.shared}/{CA_FILE}"
        self._run_checked([*scp, f"{remote}:{QNETD_DATABASE}/{CA_FILE}", shared_ca])
        for node in self.nodes:
            self.on_node(node, [node_certutil, "-i", "-c", shared_ca])
        (self.shared / CA_FILE).unlink()

        # Have the arbitrator sign a certificate request.
        self._run_checked([node_certutil, "-r", "-n", self.cluster])
        self._run_checked([*scp, f"{NODE_DATABASE}/{REQUEST_FILE}", f"{remote}:/tmp"])
        self._run_checked([*qnetd_certutil, "-s", "-c", f"/tmp/{REQUEST_FILE}", "-n", self.cluster])
        self._run_checked([*scp, f"{remote}:{QNETD_DATABASE}/{certificate_file}", NODE_DATABASE])

        # Bundle the certificate with its key, and import the bundle on every node.
        self._run_checked([node_certutil, "-M", "-c", f"{NODE_DATABASE}/{certificate_file}"])
        self._run_checked([*scp, f"{NODE_DATABASE}/{BUNDLE_FILE}", f"{self.shared}/"])
        for node in self.nodes:
            self._run_checked_on(node, [node_certutil, "-m", "-c", f"{self.shared}/{BUNDLE_FILE}"])
        (self.shared / BUNDLE_FILE).unlink()

    def remove(self):
        """Imitate `pvecm qdevice remove`, which does not contact the arbitrator."""
        for node in self.nodes:
            self._run_checked_on(node, ["rm", "-rf", "/etc/corosync/qdevice"])

    def _run_checked(self, command):
        return _check_result(command, self.run(command))

    def _run_checked_on(self, node, command):
        return _check_result(command, self.on_node(node, command))


def _check_result(command, result):
    if result.returncode:
        raise PvecmError(
            f"{' '.join(command)}: status {result.returncode}\n{result.stdout}{result.stderr}"
        )
    return result
