"""Tests for several running `GroupMember`s that share an in-memory etcd."""

import hashlib
import json
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from tests.support.loop_clock import wait_until
from tests.unit.extras.group.fake_etcd import GROUP, URL
from thirdvote.certificates import paths
from thirdvote.core.settings import GROUP_STATE_FILE, Settings
from thirdvote.errors import NotFound, UserError
from thirdvote.extras.group import (
    election,
    etcd_operations,
    file_sync,
    identity,
    member,
    membership,
    step_down,
)
from thirdvote.extras.group.etcd import UnansweredError
from thirdvote.extras.group.leaving import leave_group
from thirdvote.extras.group.member import GroupMember
from thirdvote.extras.group.membership import GroupMembership


@pytest.fixture
def download_files(monkeypatch):
    """Replace the child process that downloads the shared files."""
    download = AsyncMock(return_value=[])
    monkeypatch.setattr(file_sync, "call_in_subprocess_async", download)
    return download


@pytest.fixture
def run_member(memory_etcd, download_files, tmp_path, monkeypatch):
    """Return a context manager that runs the arbitrator with a given name."""
    memory_etcd.hand_over()
    monkeypatch.setattr(election, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(election, "RETRY_DELAY_S", 0.01)
    monkeypatch.setattr(election, "RENEW_INTERVAL_RATIO", 0.01 / 60)
    # A stopping member sets this variable, which must not outlive the test.
    monkeypatch.setenv(identity.UNIQUE_ID_ENV_VAR, "")

    @asynccontextmanager
    async def run(name, **settings):
        data = tmp_path / name
        data.mkdir(exist_ok=True)
        monkeypatch.setattr(member, "socket", SimpleNamespace(gethostname=lambda: name))
        arbitrator = GroupMember(Settings(data=str(data), ledger=URL, **settings))
        arbitrator.start()
        try:
            await wait_until(lambda: arbitrator.fatal_error or name in list_states(arbitrator))
            yield arbitrator
        finally:
            await stop(arbitrator)

    return run


async def stop(arbitrator):
    arbitrator.request_shutdown()
    arbitrator.on_connections_closed()
    await arbitrator.close()


def list_members(arbitrator):
    """Return the members in an arbitrator's status, by name."""
    return {other["name"]: other for other in arbitrator.status()["members"]}


def list_states(arbitrator):
    return {name: other["state"] for name, other in list_members(arbitrator).items()}


async def wait_for_states(arbitrator, **states):
    await wait_until(lambda: list_states(arbitrator) == states)


async def test_standby_takes_over_from_stopped_leader(run_member):
    async with run_member("a", notify="json://127.0.0.1") as first, run_member("b") as second:
        await wait_for_states(second, a="leads", b="stands_by")
        assert first.may_send()
        assert not second.may_send()

        await stop(first)

        await wait_for_states(second, a="stopped", b="leads")
        assert second.term > first.term
        status = second.status()
        assert status["before"] == "a"
        assert status["in_order"]
        assert second.notified_until() > 0


async def test_predecessor_without_targets_has_not_notified(run_member):
    async with run_member("a") as first, run_member("b") as second:
        await stop(first)
        await wait_for_states(second, a="stopped", b="leads")

        assert second.notified_until() == 0


async def test_leader_stops_when_its_key_is_removed(run_member, memory_etcd):
    async with run_member("a") as leader:
        await wait_for_states(leader, a="leads")
        lease = memory_etcd.store.keys[GROUP.key("leader")].lease

        memory_etcd.end_lease(lease)

        await wait_until(lambda: leader.stop_reason)
        assert leader.stop_reason == "etcd has removed this arbitrator's key"


async def test_internal_error_stops_voting_at_once(run_member, memory_etcd):
    async with run_member("a") as leader:
        await wait_for_states(leader, a="leads")

        memory_etcd.error = KeyError("a bug")

        await wait_until(lambda: leader.stop_reason)
        assert "KeyError" in leader.stop_reason
        assert not leader.may_send()
        memory_etcd.error = None
        # The failed request never gets a response, so the election cannot resign.
        leader._election_task.cancel()


async def test_standby_without_etcd_names_previous_leader(run_member, memory_etcd):
    async with run_member("a"), run_member("b") as standby:
        await wait_for_states(standby, a="leads", b="stands_by")

        memory_etcd.error = UnansweredError("etcd did not answer in time")

        await wait_until(lambda: standby.etcd_error)
        assert list_states(standby) == {"a": "stands_by", "b": "stands_by"}
        status = standby.status()
        assert status["leader"] is None
        assert status["before"] == "a"
        assert status["problem"] == "etcd did not answer in time"


async def test_only_stopped_arbitrator_can_be_forgotten(run_member, memory_etcd):
    async with run_member("a") as leader, run_member("b") as standby:
        await wait_for_states(leader, a="leads", b="stands_by")
        standby_id = list_members(leader)["b"]["id"]
        with pytest.raises(NotFound, match="no such arbitrator"):
            leader.roster.forget("unknown")
        with pytest.raises(UserError, match="the arbitrator b is running"):
            leader.roster.forget(standby_id)
        await stop(standby)
        await wait_for_states(leader, a="leads", b="stopped")

        leader.roster.forget(standby_id)

        await wait_for_states(leader, a="leads")
        assert GROUP.key(f"members/{standby_id}") not in memory_etcd.store.keys


async def test_nodes_get_addresses_of_stopped_arbitrators(run_member, memory_etcd):
    """Without a setting, the address is the one that reaches etcd, or else the host name."""
    async with run_member("a") as leader:
        memory_etcd.client_address = "192.0.2.2"
        async with run_member("b"), run_member("c", enroll_address="c.example.com"):
            pass
        await wait_for_states(leader, a="leads", b="stopped", c="stopped")

        assert leader.roster.addresses() == ("a:5403", "192.0.2.2:5403", "c.example.com:5403")


@pytest.mark.parametrize(
    ("settings", "url"),
    [
        ({"dashboard": "off"}, None),
        ({"dashboard": "127.0.0.1:5480"}, None),
        ({"dashboard": "*:5480"}, "https://a:5480"),
        ({"dashboard_url": "https://vote.example.com"}, "https://vote.example.com"),
    ],
    ids=["off", "loopback", "all addresses", "configured"],
)
async def test_dashboard_url_is_listed_if_reachable(run_member, settings, url):
    async with run_member("a", **settings) as arbitrator:
        assert list_members(arbitrator)["a"]["page"] == url


@pytest.mark.parametrize("is_synchronized", [False, True])
async def test_ca_is_listed_once_files_are_synchronized(run_member, tmp_path, is_synchronized):
    certificate = paths.server_paths(tmp_path / "a").ca_certificate
    certificate.parent.mkdir(parents=True)
    certificate.write_bytes(b"certificate")
    if is_synchronized:
        (tmp_path / "a" / GROUP_STATE_FILE).write_text("{}")
    digest = hashlib.sha256(b"certificate").hexdigest()[:16]

    async with run_member("a") as arbitrator:
        assert list_members(arbitrator)["a"]["authority"] == (digest if is_synchronized else None)


async def test_rejected_arbitrator_tells_the_others_why(run_member, download_files):
    async with run_member("a") as leader:
        await wait_for_states(leader, a="leads")
        download_files.side_effect = UserError("the files belong to another group")

        async with run_member("b") as rejected:
            assert rejected.stop_reason == "the files belong to another group"

        await wait_for_states(leader, a="leads", b="stopped")
        assert list_members(leader)["b"]["obstacle"] == "the files belong to another group"


async def test_unreachable_leader_steps_down_only_for_standby(run_member, monkeypatch):
    monkeypatch.setattr(step_down, "ISOLATED_STEP_DOWN_S", 0.0)
    async with run_member("a") as leader:
        await wait_for_states(leader, a="leads")
        assert not leader.roster.check_step_down(silent_s=0.0)

        async with run_member("b"):
            await wait_for_states(leader, a="leads", b="stands_by")

            assert leader.roster.check_step_down(silent_s=None)


async def test_leader_publishes_last_contact_with_nodes(run_member, memory_etcd):
    async with run_member("a") as leader:
        await wait_for_states(leader, a="leads")
        key = GROUP.key(f"members/{list_members(leader)['a']['id']}")
        leader.roster.check_step_down(silent_s=100.0)

    entry = json.loads(memory_etcd.store.keys[key].value)
    assert 0 < entry["reached"] <= entry["at"] - 100.0


async def test_closed_group_elects_leader_once_reopened(run_member, memory_etcd):
    candidate, term = memory_etcd.elect(f"lost{etcd_operations.STANDALONE_SUFFIX}")
    memory_etcd.run(etcd_operations.close_group(candidate, term))

    async with run_member("a") as standby:
        await wait_until(lambda: standby.leader)
        assert standby.status()["closed_by"] == "lost"
        with pytest.raises(UserError, match="other has not closed the group"):
            standby.open_group("other")

        standby.open_group("lost")

        await wait_until(lambda: standby.is_elected)
        assert standby.status()["elected"] == "a"


async def test_standby_takes_new_id_if_it_has_a_clone(run_member):
    async with run_member("a") as leader, run_member("b") as standby:
        messages = []
        standby.files.on_message = lambda text, is_warning: messages.append(text)
        old_id = standby.identity.id

        standby.identity.clone_detector = Mock(has_clone=True)

        await wait_until(lambda: messages)
        assert messages == [member.DUPLICATE_ID_TEXT]
        new_id = standby.identity.id
        assert new_id != old_id
        await wait_until(lambda: new_id in [other["id"] for other in leader.status()["members"]])


async def test_group_reopens_if_its_closer_cannot_rejoin(
    run_member, memory_etcd, download_files, tmp_path
):
    """Otherwise no arbitrator at all could vote."""
    data = tmp_path / "a"
    data.mkdir()
    membership.write(data, GroupMembership(URL))
    leave_group(data)
    assert GROUP.key("leader") in memory_etcd.store.keys
    download_files.side_effect = UserError("the files are damaged")

    async with run_member("a") as rejected:
        assert rejected.stop_reason == "the files are damaged"

    assert GROUP.key("leader") not in memory_etcd.store.keys
