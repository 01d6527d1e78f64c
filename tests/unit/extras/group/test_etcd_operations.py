"""Tests for etcd operations against the simulator's model.

`test_etcd.py` covers the same with a real etcd.
"""

from dataclasses import replace

import pytest

from tests.support.etcd_model import FIRST_CANDIDATE, GROUP, SECOND_CANDIDATE, run_operation
from thirdvote.arbitrator.ledger.records import decode_records
from thirdvote.core.settings.etcd_url import MAX_HOLD_S
from thirdvote.extras.group import etcd_operations
from thirdvote.extras.group.election import Leader
from thirdvote.extras.group.etcd_operations import (
    ElectionResult,
    KeyValue,
    Put,
    Transaction,
)
from thirdvote.extras.group.signing import Signer
from thirdvote.sim.etcd import Store

SIGNER = Signer(b"ours")
SIGNED_FIRST = replace(FIRST_CANDIDATE, signer=SIGNER)
SIGNED_SECOND = replace(SECOND_CANDIDATE, signer=SIGNER)


def campaign(store, candidate, **options):
    """Return an `ElectionResult` if the candidate wins, or else a snapshot with the leader."""
    return run_operation(store, etcd_operations.campaign(candidate, **options))


def confirm(store, candidate, term, **options):
    """Renew the candidate's leadership. The result is false if the term has ended."""
    return run_operation(store, etcd_operations.confirm(candidate, term, **options))


def lead_and_resign(store, candidate):
    """Win an election, and resign with a clean handover."""
    term = campaign(store, candidate).term
    run_operation(store, etcd_operations.resign(candidate, term, is_clean_handover=True))


def lead_and_close_group(store, candidate):
    """Win an election, close the group, and return the term."""
    term = campaign(store, candidate).term
    assert run_operation(store, etcd_operations.close_group(candidate, term))
    return term


def overwrite(store, name, value, lease=0):
    """Write one of the group's keys directly, as anyone with access to etcd could."""
    store.execute(Transaction((), (Put(GROUP.key(name), value, lease),)))


def test_one_of_two_candidates_is_elected():
    store = Store()

    election = campaign(store, FIRST_CANDIDATE)
    assert isinstance(election, ElectionResult)
    leader = Leader(election.term, FIRST_CANDIDATE.name, FIRST_CANDIDATE.since)
    assert campaign(store, SECOND_CANDIDATE).leader == replace(leader, is_waiting=True)

    assert confirm(store, FIRST_CANDIDATE, election.term, leads=True)
    assert campaign(store, SECOND_CANDIDATE).leader == leader


def test_first_election_is_not_orderly():
    assert not campaign(Store(), FIRST_CANDIDATE).is_clean_handover


def test_orderly_shutdown_applies_only_to_next_leader():
    store = Store()
    lead_and_resign(store, FIRST_CANDIDATE)

    second_election = campaign(store, SECOND_CANDIDATE)
    store.end_lease(SECOND_CANDIDATE.lease)
    third_election = campaign(store, FIRST_CANDIDATE)

    assert second_election.is_clean_handover
    assert not third_election.is_clean_handover


def test_orderly_shutdown_in_outdated_store_is_ignored():
    store = Store()
    lead_and_resign(store, FIRST_CANDIDATE)
    ahead_of_store = replace(SECOND_CANDIDATE, since="", highest_revision=1_000)

    election = campaign(store, ahead_of_store)

    assert not election.is_clean_handover


def test_silent_marker_requires_signature():
    """The marker says that the last leader has sent its last byte.

    Anyone with write access to etcd, or an arbitrator of version 0.1.0, could write an unsigned
    one.
    """
    store = Store()
    lead_and_resign(store, SIGNED_FIRST)
    old_marker = store.keys[GROUP.key("silent")].value
    election = campaign(store, SIGNED_SECOND)
    assert election.is_clean_handover
    assert election.predecessor.name == "a"

    # A replayed marker is ignored.
    store.end_lease(SECOND_CANDIDATE.lease)
    overwrite(store, "silent", old_marker)
    election = campaign(store, SIGNED_FIRST)
    assert not election.is_clean_handover

    # So is an unsigned one.
    run_operation(
        store, etcd_operations.resign(FIRST_CANDIDATE, election.term, is_clean_handover=True)
    )
    election = campaign(store, SIGNED_SECOND)
    assert not election.is_clean_handover


def test_leader_name_is_signed():
    store = Store()
    election = campaign(store, SIGNED_FIRST)
    assert campaign(store, SIGNED_SECOND).leader.name == "a"

    forged = store.keys[GROUP.key("leader")].value.replace(b'"a"', b'"evil"')
    overwrite(store, "leader", forged, FIRST_CANDIDATE.lease)
    assert campaign(store, SIGNED_SECOND).leader.name == "evil (without proof)"

    # The next renewal repairs the key.
    assert confirm(store, SIGNED_FIRST, election.term)
    assert campaign(store, SIGNED_SECOND).leader.name == "a"


def test_next_leader_learns_previous_hold_time():
    """This holds even if another member was elected in between and lost before voting."""
    store = Store()
    long_hold = replace(FIRST_CANDIDATE, hold_s=60.0)
    short_hold = replace(SECOND_CANDIDATE, hold_s=2.0)
    term = campaign(store, long_hold).term
    assert confirm(store, long_hold, term, leads=True)
    store.end_lease(long_hold.lease)

    for _ in range(2):
        term = campaign(store, short_hold).term
        election = campaign(store, short_hold)
        assert election == ElectionResult(term, is_clean_handover=False, hold_s=long_hold.hold_s)
        assert confirm(store, short_hold, term, leads=False)
        store.end_lease(short_hold.lease)

    # The short hold time applies only once its owner has led.
    term = campaign(store, short_hold).term
    assert confirm(store, short_hold, term, leads=True)
    store.end_lease(short_hold.lease)
    assert campaign(store, short_hold).hold_s == short_hold.hold_s


@pytest.mark.parametrize(
    "text",
    [
        b"",
        b"5",
        b'{"seconds": "soon"}',
        b'{"seconds": NaN}',
        b'{"seconds": -1}',
        b'{"seconds": 1e9}',
    ],
)
def test_invalid_hold_time_defaults_to_maximum(text):
    store = Store()
    overwrite(store, "hold", text)

    assert campaign(store, FIRST_CANDIDATE).hold_s == MAX_HOLD_S == 60.0


def test_hold_time_requires_signature():
    """An attacker with write access to etcd could otherwise cause two leaders."""
    store = Store()
    long_hold = replace(SIGNED_FIRST, hold_s=20.0)
    short_hold = replace(SIGNED_SECOND, hold_s=2.0)
    campaign(store, long_hold)
    store.end_lease(long_hold.lease)
    election = campaign(store, short_hold)
    assert election.hold_s == long_hold.hold_s
    assert confirm(store, short_hold, election.term, leads=True)
    old_value = store.keys[GROUP.key("hold")].value
    store.end_lease(short_hold.lease)

    overwrite(store, "hold", old_value)

    assert campaign(store, short_hold).hold_s == MAX_HOLD_S


def test_first_hold_time_is_trusted_before_signing():
    """If the first election's response is lost, the maximum wait does not apply."""
    store = Store()
    run_operation(store, etcd_operations.campaign(SIGNED_FIRST), stop_before=3)

    election = campaign(store, SIGNED_FIRST)

    assert election.hold_s == SIGNED_FIRST.hold_s


def test_each_renewal_writes_new_mark_visible_to_others():
    store = Store()
    term = campaign(store, SIGNED_FIRST).term

    hold = confirm(store, SIGNED_FIRST, term, leads=True, last_hold=None).hold
    first_mark = campaign(store, SIGNED_SECOND).confirmation_revision
    hold = confirm(store, SIGNED_FIRST, term, leads=True, last_hold=hold).hold
    second_mark = campaign(store, SIGNED_SECOND).confirmation_revision
    assert 0 < first_mark < second_mark
    assert second_mark == hold.mod_revision

    store.end_lease(FIRST_CANDIDATE.lease)
    assert campaign(store, SIGNED_SECOND).confirmation_revision == second_mark


def test_leader_without_renewal_mark_reports_zero():
    """Versions before 0.3.0 write no mark, and the previous leader's is still in etcd."""
    store = Store()
    term = campaign(store, FIRST_CANDIDATE).term
    assert confirm(store, FIRST_CANDIDATE, term, leads=True)
    store.end_lease(FIRST_CANDIDATE.lease)

    overwrite(store, "leader", FIRST_CANDIDATE.leader_value())

    assert campaign(store, SECOND_CANDIDATE).confirmation_revision == 0


def test_winner_with_lost_response_finds_key_and_waits():
    store = Store()
    lead_and_resign(store, SECOND_CANDIDATE)
    lost_response = campaign(store, FIRST_CANDIDATE)

    retried = campaign(store, FIRST_CANDIDATE)

    assert retried == ElectionResult(lost_response.term, is_clean_handover=False)


def test_late_resignation_does_not_affect_next_leader():
    store = Store()
    first_term = campaign(store, FIRST_CANDIDATE).term
    resignation = etcd_operations.resign(FIRST_CANDIDATE, first_term, is_clean_handover=True)
    late_request = run_operation(store, resignation, stop_before=0)
    store.end_lease(FIRST_CANDIDATE.lease)
    second_term = campaign(store, SECOND_CANDIDATE).term

    store.execute(late_request)

    assert confirm(store, SECOND_CANDIDATE, second_term)
    assert not confirm(store, FIRST_CANDIDATE, first_term)


def test_only_closing_member_reopens_restored_group():
    store = Store()
    closer = replace(FIRST_CANDIDATE, id="1")
    term = lead_and_close_group(store, closer)
    store.end_lease(closer.lease)
    assert campaign(store, SECOND_CANDIDATE).leader == Leader(
        term, "a", FIRST_CANDIDATE.since, id="1", has_left=True
    )

    # Another member may have closed a group with the same term in another etcd.
    snapshot = campaign(store, replace(SECOND_CANDIDATE, id="2"), closed_term=term)
    assert snapshot.leader.has_left

    election = campaign(store, closer, closed_term=term)
    assert isinstance(election, ElectionResult)


@pytest.mark.parametrize(
    ("new_id", "closed_as"), [("1", ""), ("2", "1")], ids=["same ID", "new ID"]
)
def test_renamed_arbitrator_reopens_group(new_id, closed_as):
    """A container is renamed by each settings change. A restore also changes the ID."""
    store = Store()
    standalone = replace(FIRST_CANDIDATE, id="1", name=f"a{etcd_operations.STANDALONE_SUFFIX}")
    term = lead_and_close_group(store, standalone)
    renamed = replace(FIRST_CANDIDATE, id=new_id, name="b")

    election = campaign(store, renamed, closed_term=term, closed_as=closed_as)

    assert isinstance(election, ElectionResult)


def test_member_that_closed_group_reopens_without_wait():
    """No other arbitrator has voted since the group was closed."""
    store = Store()
    term = lead_and_close_group(store, FIRST_CANDIDATE)

    election = campaign(store, replace(FIRST_CANDIDATE, lease=33), closed_term=term)

    assert election.is_clean_handover
    assert election.term > term


def test_group_closed_by_older_version_is_reopened():
    """The older version writes no ID."""
    store = Store()
    term = lead_and_close_group(store, FIRST_CANDIDATE)

    election = campaign(store, replace(FIRST_CANDIDATE, id="1"), closed_term=term)

    assert isinstance(election, ElectionResult)


@pytest.mark.parametrize("text", [b"", b"[]", b"{}", b'{"name": 1}', b"\xff"])
def test_malformed_leader_key_still_counts_as_leader(text):
    store = Store()
    campaign(store, FIRST_CANDIDATE)
    key = store.keys[GROUP.key("leader")]
    malformed = KeyValue(key.key, text, key.create_revision, key.mod_revision, key.lease)

    leader = etcd_operations.parse_leader(malformed, signer=None)

    assert leader.term == key.create_revision


@pytest.mark.parametrize(
    "text",
    [
        b"",
        b"[]",
        b"{}",
        b'{"algorithm": 1, "nodes": 2, "partition": 5, "holders": [], "certificates": []}',
        b"\xff",
    ],
)
def test_corrupt_record_is_rejected(text):
    with pytest.raises(ValueError, match=r"."):
        decode_records({b"web": text})
