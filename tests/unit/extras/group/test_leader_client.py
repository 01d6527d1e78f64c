"""Tests for requests that a standby forwards to the leader through a real etcd."""

import threading
from contextlib import closing, contextmanager

import pytest

from tests.support.fakes.control_socket import fake_control_socket
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.servers.etcd import needs_etcd, run_etcd
from thirdvote.core.settings import ENROLMENT_SOCKET, GROUP_KEY_FILE, Settings
from thirdvote.errors import UserError
from thirdvote.extras.group import (
    encryption,
    leader_client,
    leader_requests,
    membership,
    shared_settings,
)
from thirdvote.extras.group.etcd_operations import GrantLease, Group, Put, Range, Transaction
from thirdvote.extras.group.leader_client import LeaderClient, handle_pending
from thirdvote.extras.group.membership import GroupMembership
from thirdvote.extras.group.shared_settings import LocalSettings
from thirdvote.types import Handover

pytestmark = [pytest.mark.slow, needs_etcd]

LEADER_NAME = "a"
STATUS = {"command": "status"}


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    with run_etcd(tmp_path_factory.mktemp("etcd")) as server:
        yield server


class MemberPair:
    """The data directories of a leader and a standby that share a real etcd."""

    def __init__(self, etcd, name, directory):
        self.etcd = etcd
        self.ledger = etcd.url(name)
        self.group = Group(name)
        self.leader = directory / "a"
        self.standby = directory / "b"
        key = encryption.encode_key(encryption.generate_key())
        for data in (self.leader, self.standby):
            data.mkdir()
            (data / GROUP_KEY_FILE).write_text(key)
            membership.write(data, GroupMembership(self.ledger))
        leader_key = self.group.key("leader")
        (entry,) = self.transact(Put(leader_key, b"{}"), Range(leader_key)).ranges[0]
        self.term = entry.create_revision

    def transact(self, *operations):
        def steps():
            return (yield Transaction((), operations))

        with closing(self.etcd.client()) as client:
            return client.run(steps(), timeout_s=30.0)

    def leftover_keys(self):
        """Return the request and response keys that remain in etcd."""
        return [
            entry.key
            for name in ("errands/", "answers/")
            for entry in self.transact(Range(self.group.key(name), is_prefix=True)).ranges[0]
        ]

    @contextmanager
    def run_leader(self, *terms):
        """For each term, run a thread that executes requests as that term's leader."""
        done = threading.Event()

        def work(term):
            while not done.wait(0.02):
                handle_pending(self.leader, self.ledger, term)

        threads = [threading.Thread(target=work, args=(term,)) for term in terms or (self.term,)]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            done.set()
            for thread in threads:
                thread.join()


@pytest.fixture
def pair(etcd, tmp_path, request):
    return MemberPair(etcd, f"requests-{request.node.name.replace('_', '-')}", tmp_path)


def test_leader_executes_each_request_once(pair):
    with (
        fake_control_socket(pair.leader / ENROLMENT_SOCKET) as requests,
        pair.run_leader(pair.term, pair.term),
        LeaderClient(pair.standby, LEADER_NAME) as client,
    ):
        for _ in range(5):
            assert client.request(STATUS)["status"]["pid"] == 4711  # from the fake socket
    assert requests == [STATUS] * 5
    assert not pair.leftover_keys()


def test_standby_settings_reach_group(pair):
    (pair.leader / "pki").mkdir()
    local = LocalSettings("b", "two", {"handover": "fast"})

    with pair.run_leader():
        leader_client.send_settings(pair.standby, LEADER_NAME, local)

    effective = shared_settings.effective_settings(Settings(data=str(pair.leader)))
    assert effective.handover is Handover.FAST


async def test_replayed_request_is_not_executed_again(pair, monkeypatch):
    """A replayed request is deleted.

    Seeing a request again in an outdated poll result has no effect.
    """
    key = leader_requests.request_key(pair.group, 5)
    calls = []

    async def fake_call(target, *arguments, timeout_s):
        calls.append(arguments[-1])
        handle_pending(*arguments)

    monkeypatch.setattr(leader_requests, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(leader_requests, "call_in_subprocess_async", fake_call)
    monkeypatch.setattr(leader_client, "_handle_request", lambda *request: {"ok": True})

    def poll_results():
        """Write the request twice, and show each write in two polls. None ends the loop."""
        for _ in range(2):
            entries = pair.transact(Put(key, b"sealed"), Range(key)).ranges[0]
            yield from (entries, entries)
        yield None

    await leader_requests.run(
        Settings(data=str(pair.leader), ledger=pair.ledger), pair.term, poll_results().__next__
    )
    assert calls == [set(), {key}]
    assert key not in pair.leftover_keys()


def test_enrolment_error_is_forwarded_unchanged(pair):
    with (
        pair.run_leader(),
        LeaderClient(pair.standby, LEADER_NAME) as client,
        pytest.raises(UserError, match="no enrolment is running") as caught,
    ):
        client.request(STATUS)
    assert "--enroll-ssh off" in caught.value.hint


def send_rejected_request(pair, *terms):
    """Send a request that the leader must not execute, and return the error text."""
    with (
        fake_control_socket(pair.leader / ENROLMENT_SOCKET) as requests,
        pair.run_leader(*terms),
        LeaderClient(pair.standby, LEADER_NAME) as client,
    ):
        with pytest.raises(UserError) as caught:
            client.request(STATUS)
        assert not requests
    assert not pair.leftover_keys(), "the request could be executed later"
    return caught.value.with_hint


def test_deposed_leader_executes_nothing(pair, monkeypatch):
    monkeypatch.setattr(leader_requests, "REQUEST_TTL_S", 1)
    # Shorten only the client's wait. A short lease could expire before the request is stored.
    monkeypatch.setattr(
        leader_requests, "GrantLease", lambda lease, _: GrantLease(lease, int(WAIT_TIMEOUT_S))
    )

    error = send_rejected_request(pair, pair.term - 1)

    assert "the leader, a, has not answered within 1 s" in error


def test_request_with_wrong_key_is_rejected(pair):
    (pair.standby / GROUP_KEY_FILE).write_text(encryption.encode_key(encryption.generate_key()))

    error = send_rejected_request(pair)

    assert "cannot be read (hint: compare the file group.key on both hosts)" in error


def test_expired_request_is_rejected(pair, monkeypatch):
    monkeypatch.setattr(leader_client, "MAX_REQUEST_AGE_S", -1.0)

    error = send_rejected_request(pair)

    assert "clocks" in error


def test_corrupt_key_is_reported(pair):
    (pair.standby / GROUP_KEY_FILE).write_text("no key")
    with pytest.raises(UserError, match=r"group\.key is not a key of a group"):
        LeaderClient(pair.standby, LEADER_NAME)
