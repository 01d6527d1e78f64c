"""Tests for the ledger's signed keys, against the simulator's model of etcd."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.etcd_model import FIRST_CANDIDATE, GROUP, SECOND_CANDIDATE, run_operation
from thirdvote.extras.group import etcd_operations
from thirdvote.extras.group.etcd_operations import Delete, Put, Range, Transaction
from thirdvote.extras.group.signed_keys import ForeignWriteError, SignedKeys
from thirdvote.extras.group.signing import Signer
from thirdvote.sim.etcd import Store

WEB = GROUP.ledger + b"web"
MAIL = GROUP.ledger + b"mail"
SIGNATURE_KEY = GROUP.key("changes")
GROUP_SIGNER = Signer(b"ours")
OTHER_SIGNER = Signer(b"others")


def make_keys(term=0, signer=GROUP_SIGNER, group=GROUP):
    return SignedKeys(
        group, "changes", (Range(group.ledger, is_prefix=True),), term, lambda: signer
    )


@pytest.fixture
def store():
    return Store()


@pytest.fixture
def term(store):
    """Elect the candidate `FIRST_CANDIDATE`, and return its term."""
    return run_operation(store, etcd_operations.campaign(FIRST_CANDIDATE)).term


def write_ledger(store, term, **records):
    """Write a record for each cluster name as the leader, and return the leader's keys."""
    ledger = make_keys(term)
    run_operation(store, ledger.read())
    values = {GROUP.ledger + name.encode(): value for name, value in records.items()}
    assert run_operation(store, ledger.write(values))
    return ledger


def read(store, signer=GROUP_SIGNER):
    return run_operation(store, make_keys(signer=signer).read())


def tamper(store, *operations):
    """Change etcd directly, without the group's key."""
    store.execute(Transaction((), operations))


def test_written_values_have_valid_signature(store, term):
    ledger = write_ledger(store, term, web=b"1", mail=b"2")
    run_operation(store, ledger.write({MAIL: None, WEB: b"3"}))
    contents = read(store)
    assert contents.values == {WEB: b"3"}
    assert contents.is_trusted
    assert not read(store, OTHER_SIGNER).is_trusted


@pytest.mark.parametrize(
    "change",
    [
        Put(WEB, b"other"),
        Delete(WEB),
        Put(GROUP.ledger + b"new", b"1"),
        Put(SIGNATURE_KEY, b"1 0a0b"),
    ],
    ids=["value", "removal", "new", "tag"],
)
def test_foreign_change_is_detected(store, term, change):
    write_ledger(store, term, web=b"1", mail=b"2")
    tamper(store, change)
    assert not read(store).is_trusted


def test_replayed_values_are_detected(store, term):
    ledger = write_ledger(store, term, web=b"node 1")
    before = {key: store.keys[key].value for key in (WEB, SIGNATURE_KEY)}
    run_operation(store, ledger.write({WEB: b"node 2"}))
    tamper(store, *(Put(key, value) for key, value in before.items()))
    assert not read(store).is_trusted

    tamper(store, Delete(SIGNATURE_KEY), Delete(WEB))
    for _ in range(3):  # until the signature key reaches its earlier version
        tamper(store, *(Put(key, value) for key, value in before.items()))
        assert not read(store).is_trusted


ALL_KEYS = [SIGNATURE_KEY, WEB, MAIL]


@given(
    st.lists(
        st.tuples(st.sampled_from([WEB, MAIL]), st.sampled_from([b"1", b"2", None])),
        min_size=1,
        max_size=5,
    ),
    st.data(),
)
def test_no_mix_of_earlier_values_is_trusted(writes, data):
    """An attacker who recorded every value may replay any of them, in any order."""
    store = Store()
    ledger = make_keys(run_operation(store, etcd_operations.campaign(FIRST_CANDIDATE)).term)
    run_operation(store, ledger.read())
    recorded = {name: {None} for name in ALL_KEYS}
    for write in writes:
        run_operation(store, ledger.write(dict([write])))
        for name in ALL_KEYS:
            recorded[name].add(store.keys[name].value if name in store.keys else None)
    latest_values = read(store).values

    for name in data.draw(st.lists(st.sampled_from(ALL_KEYS), max_size=6)):
        value = data.draw(st.sampled_from(sorted(recorded[name], key=repr)))
        tamper(store, Delete(name) if value is None else Put(name, value))

    contents = read(store)
    # Without a seal, the set is new, and the ledger counts as incomplete.
    if contents.is_trusted and contents.seal_revision:
        assert contents.values == latest_values


def test_values_from_first_version_are_unsigned(store, term):
    tamper(store, Put(SIGNATURE_KEY, b"2"), Put(WEB, b"1"))
    assert not read(store).is_trusted
    assert read(store, signer=None).is_trusted  # nothing to verify with


def test_leader_does_not_write_after_foreign_change(store, term):
    ledger = write_ledger(store, term, web=b"1")
    tamper(store, Put(SIGNATURE_KEY, b"1"), Delete(WEB))
    with pytest.raises(ForeignWriteError):
        run_operation(store, ledger.write({MAIL: b"2"}))
    assert MAIL not in store.keys


def test_clear_and_write_are_atomic(store, term):
    ledger = write_ledger(store, term, web=b"1", mail=b"2")
    incomplete_key = GROUP.key("doubt")

    def clear_and_write():
        return ledger.write({incomplete_key: b"why"}, clear_prefix=GROUP.ledger)

    first_request = run_operation(store, clear_and_write(), stop_before=0)
    assert {type(operation) for operation in first_request.then} == {Delete, Put}

    run_operation(store, clear_and_write())
    assert read(store).values == {}
    assert store.keys[incomplete_key].value == b"why"


def test_new_group_key_signs_existing_values(store, term):
    signer = GROUP_SIGNER
    ledger = SignedKeys(
        GROUP, "changes", (Range(GROUP.ledger, is_prefix=True),), term, lambda: signer
    )
    run_operation(store, ledger.read())
    run_operation(store, ledger.write({WEB: b"1"}))
    signer = OTHER_SIGNER
    run_operation(store, ledger.write({}))
    assert read(store, OTHER_SIGNER).is_trusted

    tamper(store, Put(WEB, b"2"))
    signer = GROUP_SIGNER
    with pytest.raises(ForeignWriteError):
        run_operation(store, ledger.write({}))


def test_deposed_leader_writes_nothing(store, term):
    ledger = write_ledger(store, term, web=b"1")
    store.end_lease(FIRST_CANDIDATE.lease)
    run_operation(store, etcd_operations.campaign(SECOND_CANDIDATE))
    assert not run_operation(store, ledger.write({WEB: b"2"}))
    assert read(store).values == {WEB: b"1"}


def test_abandoned_write_does_not_replace_newer_one(store, term):
    ledger = write_ledger(store, term)
    late_request = run_operation(store, ledger.write({WEB: b"1"}), stop_before=0)
    run_operation(store, ledger.write({WEB: b"2"}))
    store.execute(late_request)

    contents = read(store)
    assert contents.values == {WEB: b"2"}
    assert contents.is_trusted


def test_write_is_retried_after_late_write(store, term):
    ledger = write_ledger(store, term)
    late_request = run_operation(store, ledger.write({WEB: b"1"}), stop_before=0)
    store.execute(late_request)

    assert run_operation(store, ledger.write({MAIL: b"2"}))

    contents = read(store)
    assert contents.values == {WEB: b"1", MAIL: b"2"}
    assert contents.is_trusted


def test_many_values_are_written_in_batches(store, term):
    many = {f"{number}": b"1" for number in range(250)}
    write_ledger(store, term, **many)
    assert len(read(store).values) == 250
    assert read(store).is_trusted


def test_groups_are_isolated(store, term):
    write_ledger(store, term, web=b"1")
    assert run_operation(store, make_keys(group=etcd_operations.Group("other")).read()).values == {}
