"""Tests for a group whose shared files are damaged.

The arbitrators and etcd are real, and etcdctl stands in for a careless administrator.
"""

import signal

import pytest

from tests.e2e.lab.settled_group import wait_until_settled
from tests.support.fakes.notification_servers import FakeWebhookServer
from tests.support.servers.arbitrator_process import arbitrator_process, run_failing_arbitrator
from tests.support.servers.etcd import needs_etcd, run_etcd
from tests.support.servers.group_members import copy_group_key, is_leader, wait_for_group

pytestmark = [pytest.mark.slow, needs_etcd]


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    with run_etcd(tmp_path_factory.mktemp("etcd")) as server:
        yield server


def read_ca(arbitrator):
    return (arbitrator.data / "pki" / "ca.crt").read_bytes()


def lists_damaged_member(arbitrator):
    members = arbitrator.status()["group"]["members"]
    return any("is damaged" in (member["obstacle"] or "") for member in members)


def test_corrupt_file_list_blocks_takeover_until_deleted(tmp_path, etcd):
    url = etcd.url("list")
    key = "/thirdvote/list/files"
    with (
        FakeWebhookServer() as webhook,
        arbitrator_process(tmp_path / "a", "--ledger", url) as first,
    ):
        wait_for_group(lambda: is_leader(first))
        copy_group_key(first, tmp_path / "b")
        with arbitrator_process(
            tmp_path / "b", "--ledger", url, "--notify", webhook.url()
        ) as second:
            assert wait_until_settled(first, second) is first
            wait_for_group(lambda: (second.data / "group.files").exists())

            # Both arbitrators report the damage.
            etcd.ctl("put", key, "nonsense")
            first.wait_for_log(
                f"the list of shared files in etcd, {key}, is damaged", f" del --prefix {key}"
            )
            second.wait_for_log("this arbitrator could not take over now", f" del --prefix {key}")
            wait_for_group(lambda: lists_damaged_member(first))

            # The standby cannot take over, so it notifies the administrator and exits.
            first.kill(signal.SIGKILL)
            assert second.wait() != 0
            second.wait_for_log(f" del --prefix {key}")
            (notification,) = webhook.wait(1)
            assert notification["title"].endswith(": the arbitrators have no leader")
            assert (
                "It was the last running arbitrator, and has stopped. "
                "The list of shared files in etcd" in notification["message"]
            )

            # The suggested command repairs the group.

            etcd.ctl("del", "--prefix", key)
            second.start()
            wait_for_group(lambda: is_leader(second))
            assert read_ca(second) == read_ca(first)


def test_leader_uploads_deleted_files_again(tmp_path, etcd):
    url = etcd.url("removed")
    key = "/thirdvote/removed/files"
    with arbitrator_process(tmp_path / "a", "--ledger", url) as first:
        wait_for_group(lambda: is_leader(first))
        copy_group_key(first, tmp_path / "b")
        etcd.ctl("del", "--prefix", key)
        wait_for_group(lambda: etcd.ctl("get", "--keys-only", key))

        with arbitrator_process(tmp_path / "b", "--ledger", url) as second:
            wait_for_group(lambda: (second.data / "pki" / "ca.crt").exists())
            assert read_ca(second) == read_ca(first)


def test_arbitrator_without_files_creates_no_new_ca(tmp_path, etcd):
    url = etcd.url("empty")
    with arbitrator_process(tmp_path / "a", "--ledger", url) as first:
        wait_for_group(lambda: is_leader(first))
        copy_group_key(first, tmp_path / "b")
    etcd.ctl("del", "--prefix", "/thirdvote/empty/files")

    second = run_failing_arbitrator(tmp_path / "b", "--ledger", url)

    assert "the group's certificates are neither here nor in etcd" in second.log()
    assert "hint: start the last leader" in second.log()
    assert not (second.data / "pki").exists()


def test_leader_reports_a_missing_group_key(tmp_path, etcd):
    """It keeps leading, but could not lead after a restart."""
    with arbitrator_process(tmp_path / "a", "--ledger", etcd.url("lost")) as first:
        wait_for_group(lambda: is_leader(first) and (first.data / "group.files").exists())

        (first.data / "group.key").unlink()

        first.wait_for_log("the key of the group", "is missing")
        assert is_leader(first)
