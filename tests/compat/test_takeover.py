"""Tests for a downgrade to the last release without `thirdvote-take-over`.

That release must open a ledger with a takeover mark, and a names file with `boot_guard`.
"""

import asyncio
from contextlib import ExitStack

import pytest

from tests.compat.archives import export_source
from tests.support.ports import free_port
from tests.support.servers.arbitrator_process import arbitrator_process
from tests.support.servers.etcd import needs_etcd, run_etcd
from tests.support.servers.group_members import wait_for_group
from tests.support.take_over_client import reconnect_node_2, take_over, write_settings
from thirdvote.core.settings import GROUP_KEY_FILE

pytestmark = pytest.mark.slow

RELEASE = "7306fce0"


@pytest.fixture(scope="module")
def released_source(tmp_path_factory):
    return export_source(RELEASE, tmp_path_factory.mktemp("release"))


@pytest.mark.parametrize("ledger", ["sqlite", pytest.param("etcd", marks=needs_etcd)])
def test_release_opens_a_ledger_with_a_mark(released_source, ledger, tmp_path, monkeypatch):
    port = free_port()
    options = ["--tls", "on", "--enroll-https", f"127.0.0.1:{port}", *write_settings(tmp_path)]
    with ExitStack() as stack:
        if ledger == "etcd":
            etcd = stack.enter_context(run_etcd(tmp_path))
            options += ["--ledger", etcd.url("takeover")]

        def run_and_reconnect():
            """Restart the arbitrator, reconnect node 2, and return the cluster's status."""
            with arbitrator_process(tmp_path / "a", *options) as arbitrator:
                arbitrator.wait_for_log("https listens")
                assert arbitrator.status()["ledger"]["records"] == 1
                cluster = asyncio.run(reconnect_node_2(arbitrator))
                assert " error " not in arbitrator.log()
            assert cluster["released"] == [1]
            assert cluster["times"]["proxmox"]
            return cluster

        with arbitrator_process(tmp_path / "a", *options) as arbitrator:
            arbitrator.wait_for_log("https listens")
            if ledger == "etcd":
                # Records are signed only once the group has its key.
                wait_for_group((arbitrator.data / GROUP_KEY_FILE).exists)
            asyncio.run(take_over(arbitrator, port, has_replication=False))
        stored = run_and_reconnect()
        assert stored["marked"]
        assert stored["has_replication"] is False
        assert stored["times"]["boot_guard"]

        monkeypatch.setenv("PYTHONPATH", str(released_source))
        after_downgrade = run_and_reconnect()
        assert "marked" not in after_downgrade

        # The release may drop the mark when it writes. That only brings the warning back.
        monkeypatch.delenv("PYTHONPATH")
        after_upgrade = run_and_reconnect()
        assert "marked" in after_upgrade
