"""The settings of commands on a member of a group."""

from tests.support.cli_checks import assert_sudo_is_suggested
from thirdvote.cli.settings import load
from thirdvote.core.settings.etcd_url import parse_etcd_url
from thirdvote.extras.group import membership
from thirdvote.extras.group.etcd import EtcdClient
from thirdvote.extras.group.leaving import rejoin_group
from thirdvote.extras.group.membership import GroupMembership


def test_joined_member_needs_no_ledger_setting(tmp_path):
    """This holds even if the settings named a ledger for a while."""
    membership.write(tmp_path, GroupMembership("etcd://a/main", token_hash="by a token"))
    rejoin_group(tmp_path, EtcdClient(parse_etcd_url("etcd://a/main")), "etcd://a/main?hold=9s")
    assert load({"data": str(tmp_path)}).settings.ledger == "etcd://a/main?hold=9s"


def test_unprivileged_user_is_told_to_use_sudo(tmp_path, monkeypatch):
    assert_sudo_is_suggested(tmp_path, monkeypatch, ("group", "check"))
