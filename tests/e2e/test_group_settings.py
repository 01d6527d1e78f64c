"""Tests for settings that a group shares, with real arbitrators and a real etcd."""

import json
import shutil
import signal

import pytest

from tests.e2e.lab.settled_group import wait_until_settled
from tests.support.servers.arbitrator_process import arbitrator_process
from tests.support.servers.etcd import needs_etcd, run_etcd
from tests.support.servers.group_members import (
    copy_group_key,
    run_on_member,
    wait_for_group,
    wait_until_leader,
)
from thirdvote.extras.group import shared_settings
from thirdvote.extras.group.membership import load_or_create_id

pytestmark = [pytest.mark.slow, needs_etcd]


def get_handover(arbitrator):
    return arbitrator.status()["handover"]


def read_reporter_ids(data):
    """Return the IDs of the arbitrators that have reported their settings to the group."""
    settings = shared_settings.read(str(data)) or shared_settings.GroupSettings()
    return settings.said.keys()


def effective_config(arbitrator, settings):
    result = run_on_member(arbitrator, "config", "--json", "--config", str(settings))
    return json.loads(result.stdout)


def test_latest_change_applies_whichever_arbitrator_made_it(tmp_path):
    """The next leader has the same settings, and `config` shows overridden local values."""
    first_file = tmp_path / "one.toml"
    second_file = tmp_path / "two.toml"
    first_file.write_text('handover = "fast"\n[clusters.web]\ntoken = 10000\n')
    second_file.write_text("")
    with (
        run_etcd(tmp_path / "etcd") as etcd,
        arbitrator_process(
            tmp_path / "a", "--ledger", etcd.url(), "--config", str(first_file)
        ) as first,
    ):
        wait_until_leader(first)
        copy_group_key(first, tmp_path / "b")
        with arbitrator_process(
            tmp_path / "b", "--ledger", etcd.url(), "--config", str(second_file)
        ) as second:
            assert wait_until_settled(first, second) is first
            wait_for_group(lambda: len(read_reporter_ids(second.data)) == 2)
            assert effective_config(second, second_file)["handover"]["value"] == "fast"

            # A change on the standby reaches the leader.
            second_file.write_text('handover = "stock"\n')
            second.kill(signal.SIGHUP)
            first.wait_for_log("settings of the group were changed: handover")
            assert get_handover(first) == "stock"
            assert first.status()["group"]["outdated_settings"] == ["handover"]
            wait_for_group(
                lambda: effective_config(second, second_file)["handover"]["value"] == "stock"
            )

            # After a failover, the settings of both files still apply.
            first.kill(signal.SIGKILL)
            wait_until_leader(second)
            assert get_handover(second) == "stock"
            config = effective_config(second, second_file)
            assert config["clusters"]["web"]["token"]["value"] == "10000"
            setting = effective_config(first, first_file)["handover"]
            assert setting["value"] == "stock"
            assert setting["from"].endswith(f"; fast in file {first_file} is older")


def test_cloned_arbitrator_does_not_change_settings(tmp_path):
    """A VM was cloned and both copies run: one with the old settings, one with another handover."""

    def member_ids():
        return {member["id"] for member in first.status()["group"]["members"]}

    with (
        run_etcd(tmp_path / "etcd") as etcd,
        arbitrator_process(tmp_path / "a", "--ledger", etcd.url()) as first,
    ):
        wait_until_leader(first)
        copy_group_key(first, tmp_path / "b")
        with arbitrator_process(tmp_path / "b", "--ledger", etcd.url()) as second:
            wait_for_group(lambda: len(read_reporter_ids(second.data)) == 2)
        shutil.copytree(tmp_path / "b", tmp_path / "c", ignore=shutil.ignore_patterns("control"))
        original_id = load_or_create_id(tmp_path / "b" / "data")

        with (
            arbitrator_process(tmp_path / "b", "--ledger", etcd.url()) as second,
            arbitrator_process(
                tmp_path / "c", "--ledger", etcd.url(), "--handover", "fast"
            ) as third,
        ):
            for copied in (second, third):
                copied.wait_for_log("another arbitrator runs with a copy of this data directory")

            # Both copies get new IDs.
            ids = {load_or_create_id(copied.data) for copied in (second, third)}
            assert len(ids - {original_id}) == 2
            wait_for_group(lambda: ids <= member_ids())
            wait_for_group(lambda: ids <= read_reporter_ids(first.data))

            assert get_handover(first) == "safe"
            assert not first.has_logged("settings of the group were changed: handover")
