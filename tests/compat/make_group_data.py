"""Record the votes, files and events that an arbitrator stores in etcd for a split cluster.

The result is an archive with an etcd snapshot and the arbitrator's data directory. To create it
with the program in CHECKOUT:

    PYTHONPATH=CHECKOUT/src:CHECKOUT python tests/compat/make_group_data.py DIRECTORY

This takes about twelve minutes. The private keys in the stored files are used only by tests.
"""

import asyncio
import signal
import sys
import tarfile
import tempfile
import time
from pathlib import Path

from tests.compat.make_data import thirdvote
from tests.support.fakes.node_pair import connect_fake_pairs
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import arbitrator_process
from tests.support.servers.etcd import run_etcd

GROUP = "recorded"


async def join_and_leave(arbitrator):
    async with connect_fake_pairs(arbitrator, "office"):
        pass


async def split_and_kill(arbitrator):
    async with connect_fake_pairs(arbitrator, "office") as (pair,):
        await pair.split()
        await asyncio.sleep(5)  # Let the events reach etcd.
        arbitrator.kill(signal.SIGKILL)


def main(output_dir):
    """Write group.tar.gz to `output_dir`."""
    output_dir.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as temp_dir, run_etcd(Path(temp_dir)) as etcd:
        options = (
            "--tls",
            "on",
            "--ledger",
            etcd.url(GROUP),
            "--enroll-https",
            f"127.0.0.1:{free_port()}",
        )
        with arbitrator_process(Path(temp_dir), *options) as arbitrator:
            arbitrator.wait_for_log("https listens")
            thirdvote("enroll", "token", "branch", "--for", "24h", "--data", arbitrator.data)
            # An empty ledger would never count as complete.
            asyncio.run(join_and_leave(arbitrator))
            # Wait out the recovery period, during which an unrecorded vote could still count.
            while etcd.ctl("get", f"/thirdvote/{GROUP}/doubt"):
                time.sleep(5)
            asyncio.run(split_and_kill(arbitrator))
            arbitrator.wait()
        snapshot = Path(temp_dir) / "etcd.snapshot"
        etcd.ctl("snapshot", "save", str(snapshot))
        with tarfile.open(output_dir / "group.tar.gz", "w:gz") as archive:
            archive.add(snapshot, snapshot.name)
            archive.add(arbitrator.data, "data")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
