"""Test with Debian's real crmsh, which validates the arbitrator and enrolls the nodes."""

from pathlib import Path

import pytest

from tests.e2e.lab.bare import CLUSTER_NAME, add_device, bare_cluster, open_enrolment_window
from tests.e2e.lab.ssh import SshUser
from tests.support.openssh_client import needs_openssh

pytestmark = [
    pytest.mark.slow,
    needs_openssh,
    pytest.mark.skipif(
        not Path("/usr/lib/python3/dist-packages/crmsh").is_dir(),
        reason="needs crmsh (Debian: crmsh)",
    ),
]

STEPS = ("valid_qnetd", "enable_qnetd", "start_qnetd", "certificate_process_on_init")

# Runs crmsh's steps. The arguments are the arbitrator, the list of nodes, and the steps.
SCRIPT = """
import os, sys
os.makedirs("/var/log/crmsh", exist_ok=True)
from crmsh import log
log.setup_logging()
from crmsh import qdevice, utils
arbitrator, nodes = sys.argv[1], sys.argv[2].split(",")
# There is no Pacemaker to list the nodes.
utils.list_cluster_nodes = lambda *_, **__: nodes
utils.list_cluster_nodes_except_me = lambda *_, **__: nodes[1:]
device = qdevice.QDevice(arbitrator)
device.qnetd_ip = arbitrator
device.set_cluster_name()
for step in sys.argv[3:]:
    getattr(device, step)()
    print("done:", step)
"""


def test_real_crmsh_enrolls_the_cluster(real_nodes, tmp_path):
    with bare_cluster(tmp_path, port=22) as cluster:
        first, second = (SshUser(node) for node in cluster.nodes)
        first.start_sshd_for(first)
        second.start_sshd_for(first)
        window = open_enrolment_window(cluster, "--cluster", CLUSTER_NAME)
        first.set_password(window["password"])
        first.check_output(
            "sh", "-c", "printf 'Host *\\n    StrictHostKeyChecking accept-new\\n' >> ~/.ssh/config"
        )
        first.check_output("ssh-copy-id", f"root@{window['address']}")
        script = tmp_path / "crmsh_steps.py"
        script.write_text(SCRIPT)
        nodes = ",".join(node.address for node in cluster.nodes)

        result = first.run(["/usr/bin/python3", str(script), window["address"], nodes, *STEPS])

        lines = result.stdout.splitlines()
        completed = [line.removeprefix("done: ") for line in lines if line.startswith("done: ")]
        assert completed == list(STEPS), (
            result.stdout
            + result.stderr
            + cluster.arbitrator.thirdvote("history", CLUSTER_NAME, "--events")
        )
        add_device(cluster)
