"""`thirdvote ca renew --all` on a member of a group."""

import pytest

from tests.support import key_rotation
from tests.support.key_rotation import read_data_files
from thirdvote.errors import UserError
from thirdvote.extras.group import membership
from thirdvote.extras.group.membership import GroupMembership

# Fixtures are shared by assignment.
data = key_rotation.data_with_secrets
renew = key_rotation.renew_all


def test_renew_all_requires_running_member(data, renew):
    """The new keys of a stopped member would be lost at its next start."""
    (data / "group.key").write_text("00" * 32)
    membership.write(data, GroupMembership("etcd://192.0.2.30:2379"))
    before = read_data_files(data)
    with pytest.raises(UserError, match="belongs to a group and is not running"):
        renew(data)
    assert read_data_files(data) == before
