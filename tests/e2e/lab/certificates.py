"""A cache of certificates, shared by the clusters that have the same name.

Creating certificates takes four times as much CPU time as all the rest of a cluster's startup.
They can be reused because the arbitrator has the same address in every lab.
"""

import fcntl
import shutil


class CertificateCache:
    """A cache in `folder`, which several processes can share."""

    def __init__(self, folder):
        self._folder = folder
        folder.mkdir(parents=True, exist_ok=True)

    def install(self, cluster):
        """Install certificates on the cluster's nodes and arbitrator.

        The first cluster for each name and arbitrator class is enrolled. Later ones get copies.
        """
        key = f"{type(cluster.arbitrator).__name__}-{cluster.settings.cluster_name}"
        entry = self._folder / key
        with entry.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not entry.exists():
                cluster.enroll()
                staging = entry.with_suffix(".new")
                shutil.copytree(cluster.arbitrator.authority, staging / "authority")
                shutil.copytree(cluster.nodes[0].database, staging / "node")
                staging.rename(entry)
                return
        shutil.copytree(entry / "authority", cluster.arbitrator.authority, dirs_exist_ok=True)
        for node in cluster.nodes:
            shutil.copytree(entry / "node", node.database, dirs_exist_ok=True)
