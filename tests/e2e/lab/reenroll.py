"""Re-enrolls a single node by hand, with the stock tools."""

import shutil
from pathlib import Path


def reenroll_node(node, arbitrator, ca_certificate, cluster_name):
    """Give a node a new key and certificate, and restart its daemon.

    Afterwards, the node trusts only `ca_certificate`.
    """
    node.stop_qdevice()
    shutil.rmtree(node.database)
    node.certutil("-i", "-c", shutil.copy(ca_certificate, node.folder))
    node.certutil("-r", "-n", cluster_name)
    request = Path(shutil.copy(node.database / "qdevice-net-node.crq", arbitrator.folder))
    node.certutil("-M", "-c", shutil.copy(arbitrator.sign(request, cluster_name), node.folder))
    node.start_qdevice()
