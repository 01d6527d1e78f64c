"""Tests for the roster of a group's arbitrators: publishing, reading and acting on its entries.

`Store` is the simulator's model of etcd, and `run_operation` executes an etcd operation against it.
"""

import json
import os
import shutil
import threading
import time
from contextlib import suppress
from dataclasses import asdict, replace
from datetime import datetime
from math import inf
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests.support.etcd_model import run_operation
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from thirdvote.api.group import ArbitratorState
from thirdvote.core.settings import Settings
from thirdvote.core.settings.etcd_url import parse_etcd_url
from thirdvote.core.settings.sources import resolve
from thirdvote.extras.group import etcd_operations, roster, roster_entry, roster_publisher
from thirdvote.extras.group.election import Leader
from thirdvote.extras.group.etcd import EtcdError, UnansweredError
from thirdvote.extras.group.etcd_compaction import REVISION_RETENTION_S, CompactionTracker
from thirdvote.extras.group.etcd_members import EtcdMemberMonitor
from thirdvote.extras.group.etcd_operations import (
    Candidate,
    ElectionSnapshot,
    Group,
    KeyValue,
    Put,
    Transaction,
)
from thirdvote.extras.group.identity import CloneDetector, Identity
from thirdvote.extras.group.member import GroupMember
from thirdvote.extras.group.membership import load_or_create_id
from thirdvote.extras.group.roster import (
    Roster,
    median_offset_s,
    sort_for_display,
    without_replaced,
)
from thirdvote.extras.group.roster_entry import (
    HEARTBEAT_INTERVAL_S,
    RosterEntry,
    StoredEntry,
    infer_state,
    parse_entry,
)
from thirdvote.extras.group.roster_publisher import RosterPublisher
from thirdvote.extras.group.signing import Signer
from thirdvote.extras.group.step_down import (
    ISOLATED_STEP_DOWN_S,
    UNREACHED_STEP_DOWN_S,
    last_contact_age_s,
    should_step_down,
)
from thirdvote.sim.etcd import Store

GROUP = Group("default")
STARTED_AT = "2026-01-31T09:00:00+00:00"
NOON = 1_769_860_800.0
NOON_ISO = "2026-01-31T12:00:00+00:00"
ENTRY = RosterEntry(
    name="a", version="0.1.0", address="192.0.2.1:5403", page="", started_at=STARTED_AT, at=NOON
)
CANDIDATE = Candidate(GROUP, lease=11, lease_s=3, name="a", since=STARTED_AT, id="1")
SIGNER = Signer(b"ours")
UNREACHABLE_ETCD = "etcd://127.0.0.1:1/x"


def write_entry(store, member_id, entry=ENTRY, signer=None, last_written=None):
    """Write a member's entry, and return its key as etcd stores it."""
    lease = int(member_id, 16)
    key, _ = run_operation(
        store, roster_entry.write_entry(GROUP, member_id, lease, entry, signer, last_written)
    )
    return key


def read_snapshot(store, signer=None):
    return run_operation(store, etcd_operations.read_snapshot(GROUP, signer))


def read_entries(store, signer=None):
    """Return the entries that an arbitrator sees."""
    entries = [parse_entry(key, signer) for key in read_snapshot(store, signer).members]
    return [entry for entry in entries if entry is not None]


def snapshot_with(entry, revision):
    """Return a snapshot whose only member wrote `entry` at `revision`."""
    value = json.dumps(asdict(entry)).encode()
    key = KeyValue(GROUP.key("members/1"), value, create_revision=5, mod_revision=revision)
    return ElectionSnapshot(members=(key,))


def make_roster(data, term=0):
    """Return an arbitrator's roster. A term of 0 means that the arbitrator is a standby."""
    return Roster(data, parse_etcd_url(UNREACHABLE_ETCD), Identity(data), lambda: term)


class Standby:
    """A standby's identity, roster and publisher, with a fake etcd client that uses `store`."""

    def __init__(self, data, name, store, local_address="", **settings):
        url = parse_etcd_url(UNREACHABLE_ETCD)
        self.identity = Identity(data)
        self.roster = Roster(data, url, self.identity, lambda: 0)
        self.publisher = RosterPublisher(
            Settings(data=str(data), **settings), url, name, self.identity, self.roster, lambda: 0
        )
        self.publisher._client = SimpleNamespace(
            group=GROUP,
            revision=0,
            write_s=0.0,
            local_address=local_address,
            run=lambda operation, limit_s: run_operation(store, operation),
            close=lambda: None,
        )
        self._store = store

    def run_heartbeat(self):
        """Write the standby's own entry, and then read all entries."""
        self.publisher._heartbeat()
        assert self.publisher.heartbeat_error is None
        self.roster.on_snapshot(read_snapshot(self._store), time.monotonic())


def list_members(member_roster, field, has_leader=False):
    """Return one field of each member in the roster."""
    return [member[field] for member in member_roster.list_members(has_leader=has_leader)]


def observe(entry=ENTRY, *, member_id="1", leader=None, is_fresh=False, is_local=False):
    """Return the state that an arbitrator infers from a member's entry."""
    stored = StoredEntry(member_id, entry, revision=9, created=5)
    return infer_state(stored, leader, clock_offset_s=None, is_fresh=is_fresh, is_local=is_local)


def test_members_see_each_other_and_leader():
    store = Store()

    write_entry(store, "1")
    election = run_operation(store, etcd_operations.campaign(CANDIDATE))
    run_operation(store, etcd_operations.confirm(CANDIDATE, election.term, leads=True))
    write_entry(store, "2")

    assert [stored.id for stored in read_entries(store)] == ["1", "2"]
    assert read_snapshot(store).leader == Leader(election.term, "a", STARTED_AT, id="1")


@pytest.mark.parametrize("is_first", [True, False])
def test_late_request_does_not_replace_entry(is_first):
    """A slow etcd may execute an abandoned request.

    If it replaced the entry, the others would report that this arbitrator is missing or lacks the
    group's keys.
    """
    store = Store()
    previous = None if is_first else write_entry(store, "1", signer=SIGNER)
    # The first write also grants the lease and reads the key.
    requests_before_put = 3 if is_first else 1
    abandoned = roster_entry.write_entry(
        GROUP, "1", lease=1, entry=ENTRY, signer=SIGNER, last_written=previous
    )
    late_request = run_operation(store, abandoned, stop_before=requests_before_put)
    key = write_entry(store, "1", signer=SIGNER, last_written=previous)

    store.execute(late_request)

    assert store.keys[key.key] == key
    assert etcd_operations.is_authentic(key, SIGNER)


def test_entry_outlives_leadership():
    store = Store()
    write_entry(store, "1")
    run_operation(store, etcd_operations.campaign(CANDIDATE))

    store.end_lease(CANDIDATE.lease)
    write_entry(store, "2")

    assert len(read_entries(store)) == 2
    assert read_snapshot(store).leader is None


ENTRY_JSON = json.dumps(asdict(ENTRY)).encode()


@pytest.mark.parametrize(
    "value",
    [
        pytest.param(b"", id="empty"),
        pytest.param(b"[]", id="list"),
        pytest.param(b"{}", id="no fields"),
        pytest.param(ENTRY_JSON.replace(b"0.1.0", b"\\u001b[1m"), id="control character"),
        pytest.param(ENTRY_JSON.replace(b"2026-", b"X"), id="invalid date"),
    ],
)
def test_corrupt_entry_is_skipped(value):
    store = Store()
    store.execute(Transaction((), (Put(GROUP.key("members/3"), value),)))
    write_entry(store, "1")
    assert [stored.id for stored in read_entries(store)] == ["1"]


def test_addresses_of_unsigned_entry_are_hidden():
    """An arbitrator of version 0.1.0, which does not sign its entry, is still listed."""
    store = Store()
    entry = replace(ENTRY, page="https://192.0.2.1:5480")
    signed = ("a", entry.address, entry.page)
    unsigned = ("a (without proof)", "", "")

    def read_addresses():
        return {
            stored.id: (stored.entry.name, stored.entry.address, stored.entry.page)
            for stored in read_entries(store, SIGNER)
        }

    first_key = write_entry(store, "1", entry, SIGNER)
    write_entry(store, "2", entry, signer=None)
    assert read_addresses() == {"1": signed, "2": unsigned}

    write_entry(store, "1", entry, SIGNER, last_written=first_key)
    assert read_addresses()["1"] == signed

    # A replayed entry counts as unsigned until the next heartbeat.
    store.execute(Transaction((), (Put(first_key.key, first_key.value),)))
    assert read_addresses()["1"] == unsigned
    write_entry(store, "1", entry, SIGNER, last_written=first_key)
    assert read_addresses()["1"] == signed


def test_entry_is_never_visible_before_it_is_signed():
    """This holds both for a new arbitrator and after its restart."""
    store = Store()
    for _ in range(2):
        writing = roster_entry.write_entry(GROUP, "1", lease=1, entry=ENTRY, signer=SIGNER)
        response = None
        with suppress(StopIteration):
            while True:
                response = store.execute(writing.send(response))
                assert all(stored.is_authentic for stored in read_entries(store, SIGNER))
        assert len(read_entries(store, SIGNER)) == 1


def test_members_sharing_address_get_own_dashboard_urls(tmp_path):
    """The shared address reaches any member, but a standby must link to the leader's dashboard."""
    store = Store()
    standbys = []
    for number in range(3):
        data = tmp_path / str(number)
        data.mkdir()
        standby = Standby(
            data,
            f"arbiter-{number}",
            store,
            local_address=f"192.0.2.{number}",
            enroll_address="arbitrators.example.com",
            dashboard="*:5480",
        )
        standbys.append(standby)

    for standby in standbys * 3:  # each must see that the others share its address
        standby.run_heartbeat()

    members = standbys[-1].roster.list_members(has_leader=False)
    pages = {member["name"]: member["page"] for member in members}
    assert pages == {f"arbiter-{number}": f"https://192.0.2.{number}:5480" for number in range(3)}


@pytest.fixture
def start_standby(tmp_path, monkeypatch):
    """Return a factory for a directory's `Standby` and a function that runs one heartbeat.

    All standbys share one simulated etcd.
    """
    store = Store()
    now = 0.0
    clock = SimpleNamespace(monotonic=lambda: now, time=time.time)
    monkeypatch.setattr(roster, "time", clock)
    monkeypatch.setattr(roster_publisher, "time", clock)

    def start(name):
        standby = Standby(tmp_path / name, name, store, enroll_address=f"{name}.example")

        def heartbeat():
            nonlocal now
            now += HEARTBEAT_INTERVAL_S
            standby.run_heartbeat()

        return standby, heartbeat

    return start


def test_cloned_arbitrators_get_new_ids(start_standby, tmp_path):
    """After a virtual machine is cloned, the copy cannot be told from the original."""
    (tmp_path / "one").mkdir()
    shared_id = load_or_create_id(tmp_path / "one")
    shutil.copytree(tmp_path / "one", tmp_path / "two")
    original, original_heartbeat = start_standby("one")
    clone, clone_heartbeat = start_standby("two")

    # Each notices the other's writes and renews its ID.
    for standby, heartbeat in [(original, original_heartbeat), (clone, clone_heartbeat)] * 3:
        heartbeat()
        assert not standby.identity.clone_detector.is_unique
        if standby.identity.clone_detector.has_clone:
            standby.identity.renew()
    for _ in range(4):
        original_heartbeat()
        clone_heartbeat()

    assert original.identity.clone_detector.is_unique
    assert clone.identity.clone_detector.is_unique
    ids = {original.identity.id, clone.identity.id}
    assert ids == {load_or_create_id(tmp_path / "one"), load_or_create_id(tmp_path / "two")}
    assert len(ids - {shared_id}) == 2
    assert ids <= set(list_members(original.roster, "id"))


def test_restarted_arbitrator_keeps_its_id(start_standby, tmp_path):
    """The host was renamed, and etcd executes the previous process's last request late."""
    (tmp_path / "one").mkdir()
    _, late_heartbeat = start_standby("one")
    late_heartbeat()
    (tmp_path / "one").rename(tmp_path / "two")
    standby, heartbeat = start_standby("two")
    heartbeat()
    late_heartbeat()
    for _ in range(5):
        heartbeat()
        assert not standby.identity.clone_detector.has_clone
    assert standby.identity.clone_detector.is_unique
    assert list_members(standby.roster, "id") == [load_or_create_id(tmp_path / "two")]


def test_id_stays_confirmed_across_process_restart(start_standby, tmp_path):
    """This happens on a reload. The settings are read first, including the environment."""
    (tmp_path / "one").mkdir()
    standby, heartbeat = start_standby("one")
    for _ in range(4):
        heartbeat()

    standby.publisher.stop(is_final=False)
    resolve({}, os.environ, None, str(tmp_path))
    restarted, _ = start_standby("one")
    started_later, _ = start_standby("one")

    assert restarted.identity.clone_detector.is_unique
    assert not started_later.identity.clone_detector.is_unique


@pytest.mark.parametrize(
    ("times", "is_unique"),
    [((0.0, 5.1, 10.2, 15.3), True), ((0.0, 0.1, 2.1, 2.2, 4.2), False), ((0.0, 60.0), False)],
    ids=["alone", "the leader changes", "etcd was silent"],
)
def test_id_is_confirmed_unique_after_delay(times, is_unique):
    """A clone must have had time to write its entry.

    Any earlier, the clone's settings could be applied to the group.
    """
    detector = CloneDetector()
    for now in times:
        detector.record_write(has_other_writer=False, now=now)
    assert detector.is_unique is is_unique


@pytest.mark.parametrize(
    ("interval_s", "expected_offset_s"),
    [(0.5, 5.0), (12.0, None)],
    ids=["short poll interval", "long poll interval"],
)
def test_clock_offset_is_measured_between_two_polls(
    tmp_path, monkeypatch, interval_s, expected_offset_s
):
    """Another arbitrator, whose clock is 5 s ahead, writes halfway between two polls."""
    member_roster = make_roster(tmp_path)
    now = NOON
    monkeypatch.setattr(roster, "time", SimpleNamespace(monotonic=lambda: now, time=lambda: now))

    for revision in range(5, 10):
        entry = replace(ENTRY, at=now - interval_s / 2 + 5)
        member_roster.on_snapshot(snapshot_with(entry, revision), now)
        now += interval_s

    assert list_members(member_roster, "clock_s") == [expected_offset_s]


def test_one_slow_write_does_not_skew_clock_offset():
    assert median_offset_s([0.1, -0.2]) is None
    assert median_offset_s([0.1, -4.0, 0.2]) == 0.1


LEADER = Leader(term=5, name="a", since="2026-01-31T10:00:00+00:00", id="1")
MINIMAL_ENTRY = replace(ENTRY, version="", address="")


@pytest.mark.parametrize(
    ("entry", "leader", "is_fresh", "state", "since"),
    [
        (ENTRY, LEADER, True, ArbitratorState.LEADS, LEADER.since),
        (ENTRY, None, True, ArbitratorState.STANDS_BY, STARTED_AT),
        (ENTRY, None, False, ArbitratorState.GONE, NOON_ISO),
        (replace(MINIMAL_ENTRY, ended=True), None, True, ArbitratorState.STOPPED, NOON_ISO),
        (replace(MINIMAL_ENTRY, term=4), None, True, ArbitratorState.GONE, NOON_ISO),
    ],
    ids=["leader", "standby", "outdated entry", "stopped", "lost leader"],
)
def test_member_state(entry, leader, is_fresh, state, since):
    member = observe(entry, leader=leader, is_fresh=is_fresh)

    assert member.state == state
    assert member.since == since


def test_new_process_does_not_list_itself_as_stopped():
    ended = replace(ENTRY, ended=True)

    assert observe(ended, leader=LEADER, is_local=True).state == ArbitratorState.LEADS
    assert observe(ended, leader=None, is_local=True).state == ArbitratorState.STANDS_BY


def test_leader_is_listed_first():
    gone = observe(member_id="2", leader=LEADER)
    leader = observe(member_id=LEADER.id, leader=LEADER)

    assert sort_for_display([gone, leader]) == [leader, gone]


def make_member(number, *, created, modified, name="a", address=ENTRY.address, is_fresh=False):
    """Return a member whose entry was created and last modified at the given revisions."""
    entry = replace(ENTRY, name=name, address=address)
    stored = StoredEntry(str(number), entry, modified, created, claimed_address=address)
    return infer_state(stored, leader=None, clock_offset_s=None, is_fresh=is_fresh, is_local=False)


def make_unsigned_member(claimed_address):
    member = make_member(
        5, created=3, modified=6, name=f"a{etcd_operations.UNSIGNED_SUFFIX}", address=""
    )
    stored = replace(member.stored, is_authentic=False, claimed_address=claimed_address)
    return replace(member, stored=stored)


def test_reinstalled_arbitrator_is_listed_once():
    """A reinstalled arbitrator has a new ID."""
    running = make_member(1, created=8, modified=9, is_fresh=True)
    previous = make_member(2, created=5, modified=7)
    oldest = make_member(3, created=2, modified=4, address="")
    other = make_member(4, created=5, modified=7, name="b", address="192.0.2.2:5403")

    assert without_replaced([running, previous, oldest, other]) == [running, other]
    assert without_replaced([previous, oldest, other]) == [previous, other]


def test_unsigned_entry_is_replaced_only_at_same_address():
    """Old entries lose their valid signatures when all keys are renewed."""
    running = make_member(1, created=8, modified=9, is_fresh=True)
    same_address = make_unsigned_member(ENTRY.address)
    other_address = make_unsigned_member("192.0.2.2:5403")

    assert without_replaced([running, same_address, other_address]) == [running, other_address]


def test_lost_member_is_listed_despite_duplicate_name():
    """An example is two Raspberry Pis behind one shared address."""
    running = make_member(1, created=5, modified=9, is_fresh=True)
    lost = make_member(2, created=3, modified=8)
    assert without_replaced([running, lost]) == [running, lost]


STANDBY = observe(member_id="2", is_fresh=True)
GONE = observe(member_id="2", is_fresh=False)
INELIGIBLE = observe(
    replace(ENTRY, obstacle="no space left on device"), member_id="2", is_fresh=True
)


def seconds_until_step_down(leads_since, last_contact_at, others=(STANDBY,)):
    """Return the seconds from the later time until the leader steps down (None after an hour)."""
    start = max(leads_since, last_contact_at)
    for second in range(3_600):
        if should_step_down(others, start + second, leads_since, last_contact_at):
            return second
    return None


def test_leader_steps_down_soon_after_losing_all_nodes():
    assert (
        seconds_until_step_down(leads_since=NOON, last_contact_at=NOON + 500)
        == ISOLATED_STEP_DOWN_S
    )


def test_step_down_backs_off_if_no_member_has_nodes():
    last_contact_at = NOON
    leads_since = NOON + 10
    pauses = []
    for _ in range(4):
        pauses.append(seconds_until_step_down(leads_since, last_contact_at))
        leads_since += pauses[-1]
    assert pauses == [60, 70, 140, 280]


@pytest.mark.parametrize(
    ("last_contact_at", "others"),
    [(-inf, (STANDBY,)), (NOON, ()), (NOON, (GONE,)), (NOON, (INELIGIBLE,))],
    ids=["no clusters yet", "alone", "others gone", "others could not lead"],
)
def test_leader_stays_if_stepping_down_would_not_help(last_contact_at, others):
    assert seconds_until_step_down(NOON, last_contact_at, others) is None


@pytest.mark.parametrize(("term", "expected"), [(0, True), (7, False)], ids=["stands by", "leads"])
def test_only_standby_adopts_last_node_contact_time(tmp_path, term, expected):
    """A leader's own timestamp returns from the others seconds later and would look new."""
    member_roster = make_roster(tmp_path, term=term)
    entry = replace(ENTRY, reached=ENTRY.at - 1)

    for revision in (5, 6):
        member_roster.on_snapshot(snapshot_with(entry, revision), time.monotonic())

    has_adopted = member_roster.step_down_timer.last_contact_unix_time(time.monotonic(), NOON) > 0
    assert has_adopted is expected


@pytest.fixture
def clock(monkeypatch):
    """Return a fake clock. `now` is the monotonic time, and `step_s` moves only the wall clock."""
    clock = SimpleNamespace(now=0.0, step_s=0.0)
    clock.monotonic = lambda: clock.now
    clock.time = lambda: NOON + clock.now + clock.step_s
    monkeypatch.setattr(roster, "time", clock)
    monkeypatch.setattr(roster_publisher, "time", clock)
    return clock


@pytest.mark.parametrize("step_s", [3_600.0, -3_600.0])
@pytest.mark.parametrize(
    ("silent_s", "wait_s"),
    [(0.0, ISOLATED_STEP_DOWN_S), (None, UNREACHED_STEP_DOWN_S)],
    ids=["has lost its nodes", "not reached yet"],
)
def test_clock_step_does_not_move_step_down(tmp_path, clock, step_s, silent_s, wait_s):
    member_roster = make_roster(tmp_path)
    member_roster.on_snapshot(snapshot_with(replace(ENTRY, reached=NOON - 5), 5), clock.now)
    assert not member_roster.check_step_down(silent_s)

    clock.step_s = step_s

    clock.now = wait_s - 1
    assert not member_roster.check_step_down(silent_s=None)
    clock.now = wait_s
    assert member_roster.check_step_down(silent_s=None)


@pytest.mark.parametrize("step_s", [3_600.0, -3_600.0])
def test_published_times_follow_clock_step(tmp_path, clock, step_s):
    """Other arbitrators, also of earlier versions, subtract `reached` from `at`."""
    store = Store()
    member = Standby(tmp_path, "a", store)
    member.roster.check_step_down(silent_s=0.0)

    clock.now = 20.0
    clock.step_s = step_s
    member.run_heartbeat()

    (stored,) = read_entries(store)
    assert stored.entry.at - stored.entry.reached == 20.0
    assert datetime.fromisoformat(stored.entry.started_at).timestamp() == NOON + step_s


def test_slow_clock_does_not_revive_lost_member(tmp_path):
    """A newly started arbitrator sees another's last entry, which is dated in the future."""
    member_roster = make_roster(tmp_path)

    def receive_future_entry(revision):
        entry = replace(ENTRY, at=time.time() + 7_200)
        member_roster.on_snapshot(snapshot_with(entry, revision), time.monotonic())

    receive_future_entry(revision=5)
    assert list_members(member_roster, "state") == [ArbitratorState.GONE]

    # Only a new write shows that the member is running.
    receive_future_entry(revision=6)
    assert list_members(member_roster, "state") == [ArbitratorState.STANDS_BY]


def test_entry_of_replaced_arbitrator_is_removed(tmp_path):
    """The old entry would otherwise reappear whenever its replacement is off."""
    store = Store()
    standby = Standby(tmp_path, "b", store)
    write_entry(store, "1")
    write_entry(store, "2", replace(ENTRY, at=time.time()))  # the same host, reinstalled
    standby.roster.on_snapshot(read_snapshot(store), time.monotonic())

    standby.run_heartbeat()

    assert {stored.id for stored in read_entries(store)} == {"2", standby.identity.id}


def test_compaction_retains_one_hour():
    """The tracker returns the revision up to which to compact, or 0."""
    tracker = CompactionTracker()

    assert tracker.advance(revision=10, now=5.0) == 0
    assert tracker.advance(revision=20, now=REVISION_RETENTION_S) == 0
    assert tracker.advance(revision=30, now=REVISION_RETENTION_S + 5.0) == 10
    assert tracker.advance(revision=40, now=REVISION_RETENTION_S + 15.0) == 0
    assert tracker.advance(revision=50, now=2 * REVISION_RETENTION_S + 5.0) == 30


def test_last_node_contact_ignores_clock_offset():
    """The other arbitrator lost its nodes 20 s ago, and its clock may be off by an hour."""
    for ahead in (3_600.0, 0.0, -3_600.0):
        entry = replace(ENTRY, at=NOON + ahead, reached=NOON + ahead - 20)
        assert last_contact_age_s(entry, NOON, is_new=True) == 20
        assert last_contact_age_s(entry, NOON, is_new=False) >= 20
    assert last_contact_age_s(ENTRY, NOON, is_new=True) == inf


class FakeRestrictedEtcd:
    """A fake etcd that lets only root compact old revisions."""

    def __init__(self, auto_compacts):
        self.auto_compacts = auto_compacts

    def compact(self, revision, limit_s):
        return False

    def has_revision(self, revision, limit_s):
        return not self.auto_compacts


@pytest.mark.parametrize("auto_compacts", [False, True])
def test_uncompacted_etcd_is_reported_after_a_day(auto_compacts):
    tracker = CompactionTracker()
    client = FakeRestrictedEtcd(auto_compacts)

    for hour in range(30):
        now = 3_600.0 * hour
        revision = 100 * hour
        tracker.compact(client, revision, now, timeout_s=1.0)

        is_overdue = hour >= 26 and not auto_compacts
        assert tracker.etcd_grows is is_overdue


def test_no_leader_is_listed_while_etcd_is_unreachable(tmp_path):
    """The others were seen earlier. The leader has stopped, as it cannot reach etcd either."""
    member_roster = make_roster(tmp_path)
    stored = StoredEntry("1", ENTRY, revision=5, created=1)
    leader = Leader(term=3, name="a", since=STARTED_AT, id="1")
    last_seen = infer_state(stored, leader, clock_offset_s=None, is_fresh=True, is_local=False)
    member_roster.arbitrators = (last_seen,)

    assert list_members(member_roster, "state", has_leader=True) == [ArbitratorState.LEADS]
    assert list_members(member_roster, "state", has_leader=False) == [ArbitratorState.STANDS_BY]


def fail_heartbeats(monkeypatch, error):
    """Make each heartbeat raise `error`, and return a semaphore that counts the attempts."""
    attempts = threading.Semaphore(0)

    def write(publisher, entry):
        attempts.release()
        raise error

    monkeypatch.setattr(roster_publisher, "HEARTBEAT_INTERVAL_S", 0.01)
    monkeypatch.setattr(EtcdMemberMonitor, "poll", lambda members, write_s: None)
    monkeypatch.setattr(RosterPublisher, "_write", write)
    return attempts


@pytest.mark.parametrize(
    ("error_class", "expected_problem"),
    [(EtcdError, "it does not write"), (UnansweredError, None)],
    ids=["is full", "is silent"],
)
def test_etcd_rejecting_writes_is_reported(tmp_path, monkeypatch, error_class, expected_problem):
    """etcd still reports the leader, so the problem would go unnoticed until the next vote."""
    attempts = fail_heartbeats(monkeypatch, error_class("it does not write"))
    member = GroupMember(Settings(data=str(tmp_path), ledger=UNREACHABLE_ETCD))
    member.leader = Leader(term=3, name="b", since=STARTED_AT, id="1")
    member._has_response = True
    assert member.status()["problem"] is None

    member.publisher.start()
    for _ in range(4):
        assert attempts.acquire(timeout=WAIT_TIMEOUT_S)
    status = member.status()
    member.publisher.stop(is_final=False)

    assert status["problem"] == expected_problem
    assert status["leader"] == "b"


def test_unexpected_exception_does_not_stop_roster(tmp_path, monkeypatch):
    """Otherwise a leader would decide whether to step down from outdated entries."""
    attempts = fail_heartbeats(monkeypatch, KeyError("a fault"))
    publisher = Standby(tmp_path, "a", Store()).publisher

    publisher.start()
    for _ in range(2):
        assert attempts.acquire(timeout=WAIT_TIMEOUT_S)
    publisher.stop(is_final=False)

    assert "KeyError" in str(publisher.heartbeat_error)


def test_snapshot_error_is_reported_until_next_snapshot(tmp_path, monkeypatch):
    member_roster = make_roster(tmp_path)
    monkeypatch.setattr(roster, "parse_entry", Mock(side_effect=ZeroDivisionError))

    member_roster.on_snapshot(snapshot_with(ENTRY, revision=5), NOON)
    assert "ZeroDivisionError" in str(member_roster.snapshot_error)

    member_roster.on_snapshot(ElectionSnapshot(), NOON)
    assert member_roster.snapshot_error is None
