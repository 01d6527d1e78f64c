"""The group's implementation of `GroupBackend`."""

from thirdvote.common.group_backend import GroupBackend
from thirdvote.extras.group.backend import EtcdGroup


def test_group_inherits_nothing_from_single_arbitrator():
    operations = {name for name in vars(GroupBackend) if not name.startswith("_")}
    assert operations <= vars(EtcdGroup).keys()
