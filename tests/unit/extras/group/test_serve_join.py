"""Tests for running `thirdvote serve --join` again after joining."""

import os
from unittest.mock import Mock

import pytest

from tests.support.rights import needs_other_users
from thirdvote.cli.main import main
from thirdvote.common.storage.data_lock import lock_data_directory
from thirdvote.core.portable.join_url import JoinUrl, Token
from thirdvote.extras.group import membership
from thirdvote.extras.group.group_join import _token_hash
from thirdvote.extras.group.membership import GroupMembership

URL = JoinUrl("192.0.2.1", 5443, Token(bytes(8), bytes(16), bytes(32)))


@pytest.fixture
def join(tmp_path):
    """Return a function that joins again and returns whether an arbitrator was started."""
    membership.write(tmp_path, GroupMembership("etcd://192.0.2.1/main", _token_hash(URL)))

    def run_join():
        serve = Mock(return_value=0)
        status = main(["serve", "--join", URL.text, "--data", str(tmp_path)], serve)
        assert status == 0
        return serve.called

    return run_join


@needs_other_users
def test_root_does_not_serve_from_service_data_directory(tmp_path, join, capsys):
    os.chown(tmp_path, 12_345, 12_346)
    assert not join()
    expected = (
        f"this arbitrator has joined already\nnext: start it as user 12345, who owns {tmp_path}\n"
    )
    assert capsys.readouterr().out == expected

    # The lock shows that the service is running already.
    with lock_data_directory(tmp_path):
        assert not join()
    assert capsys.readouterr().out == "this arbitrator has joined already\n"


def test_service_can_pass_join_on_every_start(join):
    assert join()
