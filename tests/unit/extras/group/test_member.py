"""Tests for `GroupMember`, mainly how it explains a change of leader."""

import time
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests.support.etcd_model import run_operation
from thirdvote.core.settings import LEDGER_FILE, Settings
from thirdvote.errors import UserError
from thirdvote.extras.group import member
from thirdvote.extras.group.election import (
    Campaign,
    Elected,
    Leader,
    LeaseRenewed,
    RenewLease,
    RequestFailed,
)
from thirdvote.extras.group.etcd import EtcdError
from thirdvote.extras.group.etcd_operations import (
    Candidate,
    ElectionResult,
    ElectionSnapshot,
    Group,
)
from thirdvote.extras.group.member import GroupMember, LeaderChange, explain_leader_change
from thirdvote.sim.etcd import Store

START = "2026-01-31T09:00:00+00:00"
LOCAL = Candidate(Group("default"), lease=11, lease_s=3, name="a", since=START, id="1")


@pytest.fixture
def arbitrator(tmp_path):
    return GroupMember(Settings(data=str(tmp_path), ledger="etcd://127.0.0.1/main"))


def fake_etcd(arbitrator, handler, revision=1):
    """Replace the etcd client with one that passes each operation to `handler`."""
    arbitrator._client = SimpleNamespace(
        run=handler, group=Group("main"), revision=revision, record_write=lambda duration_s: None
    )


async def send_request(arbitrator, request):
    """Send a request and return the event that the election receives."""
    await arbitrator._send_request(request)
    return arbitrator._events.get_nowait()


@pytest.mark.parametrize(
    ("standalone", "predecessor"), [("a", None), ("b", "b")], ids=["this member", "another member"]
)
def test_standalone_period_is_not_reported_as_failure(standalone, predecessor):
    last_leader = Leader(term=6, name=standalone, since=START, has_left=True)
    election = ElectionResult(term=7, is_clean_handover=False)

    change = explain_leader_change(election, last_leader, LOCAL)

    assert change == LeaderChange(predecessor, f"{standalone} has voted alone until then")


@pytest.mark.parametrize(
    ("outage_s", "reason"),
    [
        (49.0, ", which did not answer for 49 s"),
        (2.0, ", because it was killed, has hung, or has lost its network connection"),
    ],
)
async def test_leader_is_not_blamed_for_etcd_outage(arbitrator, monkeypatch, outage_s, reason):
    """A short outage occurs when the leader's host is lost along with an etcd member."""
    previous = Leader(term=6, name="b", since=START, id="2")
    arbitrator.leader = previous
    now = 100.0
    responses = [
        ElectionSnapshot(previous),
        EtcdError("no majority"),
        EtcdError("no majority"),
        ElectionSnapshot(previous),
        ElectionResult(term=7, is_clean_handover=False),
    ]
    monkeypatch.setattr(member, "since_boot", lambda: now)
    fake_etcd(arbitrator, Mock(side_effect=responses))

    # Each response is followed by a pause.
    for pause_s in (1.0, outage_s, 0.0, 3.0, 0.0):
        await send_request(arbitrator, Campaign(1))
        now += pause_s

    assert arbitrator.leader_change == LeaderChange(
        "b", f"b has not renewed its key in etcd{reason}", is_clean_handover=False
    )


async def test_merely_elected_member_is_not_last_leader(arbitrator):
    arbitrator._last_leader = Leader(term=6, name="b", since=START, id="2")
    arbitrator.leader = Leader(term=7, name="c", since=START, id="3", is_waiting=True)
    fake_run = Mock(return_value=ElectionResult(term=8, is_clean_handover=False))
    fake_etcd(arbitrator, fake_run)

    await send_request(arbitrator, Campaign(1))

    assert arbitrator.leader_change.predecessor == "b"


async def test_rebuilt_etcd_is_trusted_after_old_votes_expire(arbitrator, tmp_path, monkeypatch):
    """Otherwise this arbitrator would discard the records when it leads, months later."""
    now = 100.0
    monkeypatch.setattr(member, "since_boot", lambda: now)
    arbitrator._highest_revision.record(1_562)
    (tmp_path / LEDGER_FILE).write_text("votes that it gave alone")
    responses = [
        ElectionSnapshot(Leader(term=term, name="b", since=START, id="2")) for term in (7, 9, 9, 9)
    ]
    fake_etcd(arbitrator, Mock(side_effect=responses), revision=39)

    revisions = []
    for pause_s in (500.0, 500.0, 500.0, 0.0):
        await send_request(arbitrator, Campaign(1))
        revisions.append(arbitrator._highest_revision.revision)
        now += pause_s

    # The stale revision is kept until the latest term has outlasted the recovery period.
    assert revisions == [1_562, 1_562, 1_562, 39]
    assert not (tmp_path / LEDGER_FILE).exists()


@pytest.mark.parametrize(
    ("is_waiting", "leader", "elected"), [(True, None, "b"), (False, "b", None)]
)
def test_member_waiting_for_last_leader_is_not_leader(arbitrator, is_waiting, leader, elected):
    """Both its own status and that of the others show it as elected, not as the leader."""
    arbitrator._has_response = True
    arbitrator.leader = Leader(term=7, name="b", since=START, id="2", is_waiting=is_waiting)

    status = arbitrator.status()

    assert status["leader"] == leader
    assert status["elected"] == elected


async def test_unfit_member_delays_its_campaign(arbitrator, monkeypatch):
    """If elected, it would exit and make the others wait again.

    It still campaigns if no other member does.
    """
    store = Store()
    elapsed_s = 0.0
    arbitrator.files.error = UserError("no space left on device")
    monkeypatch.setattr(member, "since_boot", lambda: elapsed_s)
    fake_etcd(arbitrator, lambda operation, limit_s: run_operation(store, operation))

    assert isinstance(await send_request(arbitrator, Campaign(1)), RequestFailed)

    elapsed_s = member.CANDIDACY_BACKOFF_S - 0.1
    assert isinstance(await send_request(arbitrator, Campaign(2)), RequestFailed)
    assert not store.keys

    elapsed_s = member.CANDIDACY_BACKOFF_S
    assert isinstance(await send_request(arbitrator, Campaign(3)), Elected)


async def test_hung_event_loop_stops_lease_renewal(arbitrator):
    """If a thread kept renewing the lease, no other arbitrator could vote."""
    fake_run = Mock(return_value=True)
    fake_etcd(arbitrator, fake_run)

    assert await send_request(arbitrator, RenewLease(1, term=7, leads=True)) == LeaseRenewed(1)

    arbitrator._apply_effect(RenewLease(2, term=7, leads=True))
    time.sleep(0.05)  # noqa: ASYNC251 - the event loop hangs
    assert fake_run.call_count == 1
