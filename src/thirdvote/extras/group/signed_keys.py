"""A set of etcd keys that is signed as a whole, such as the records of all clusters.

An extra key, the *seal*, has the value `TERM TAG`. The *term* identifies the leader that wrote it,
and the *tag* is a signature over all keys in the set, made with the group's secret key (see
`signing.py`). A client without the group key can therefore neither change nor delete one of them
unnoticed.

Each key has a *digest*, a keyed hash of its name and value, and the tag signs the sum of these. A
write subtracts the old digests of the keys that it changes and adds the new ones, so it need not
hash the other keys again. It updates the seal in the same transaction.

Only the leader writes the keys. This module does no I/O: `read` and `write` are generators of etcd
requests, which `EtcdClient.run` executes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass

from thirdvote.extras.group import etcd_operations
from thirdvote.extras.group.etcd_operations import (
    Delete,
    Group,
    KeyValue,
    Put,
    Range,
    RequestGenerator,
    Transaction,
    TransactionResult,
    as_result,
)
from thirdvote.extras.group.signing import Signer

DIGEST_MODULUS = 1 << 256


@dataclass(frozen=True, slots=True)
class Contents:
    """The values of a signed set of keys, as read at one revision."""

    values: Mapping[bytes, bytes]
    # False if a client without the group key may have written them.
    is_trusted: bool
    # The revision of the last write to the seal, or 0 if there is no seal.
    seal_revision: int
    # The revision of the whole store.
    revision: int


class ForeignWriteError(Exception):
    """Another client has changed the keys during this arbitrator's term."""


class SignedKeys:
    """Reads and writes a signed set of keys during one term.

    `ranges` select the keys, and `seal` is the name of their seal. `get_signer` returns the current
    signer, which changes when the group key is replaced. With `may_read_unsigned`, keys without a
    tag are trusted until they have been signed.
    """

    def __init__(
        self,
        group: Group,
        seal: str,
        ranges: tuple[Range, ...],
        term: int,
        get_signer: Callable[[], Signer | None],
        *,
        may_read_unsigned: bool = False,
    ) -> None:
        self._group = group
        self._ranges = ranges
        self._term = term
        self._get_signer = get_signer
        self._may_read_unsigned = may_read_unsigned

        # The state in etcd, as last read or written. A `create_revision` of 0 means no seal exists.
        self._seal = KeyValue(group.key(seal), b"", create_revision=0, mod_revision=0)
        # The signer that made the digests below. If it is replaced, they are all computed again.
        self._signer: Signer | None = None
        # By key. All digests are 0 if the group has no key.
        self._digests: dict[bytes, int] = {}
        self._digest_sum = 0
        # Whether the seal's tag matches the digests. Without a group key, no tag is expected.
        self._is_signed = False

    @property
    def names(self) -> Set[bytes]:
        """The keys that existed at the last read or write."""
        return self._digests.keys()

    def read(self) -> RequestGenerator[Contents]:
        """Read all keys, and check them against the seal."""
        result = as_result((yield self._read_transaction()))
        values = self._load(result, self._get_signer())
        is_new = not self._seal.create_revision and not values
        is_trusted = is_new or self._is_intact()
        return Contents(values, is_trusted, self._seal.mod_revision, result.revision)

    def write(
        self, batch: Mapping[bytes, bytes | None], clear_prefix: bytes = b""
    ) -> RequestGenerator[bool]:
        """Write a batch and update the seal. A value of None deletes its key.

        All keys that start with `clear_prefix` are deleted in the first transaction. The batch must
        not contain such keys.

        Return False if the term is over. Nothing is written after it has ended, but a large batch
        takes several transactions and may have been written in part.

        Raises:
            ForeignWriteError: If the keys had to be read again, and did not match the seal.
        """
        if self._get_signer() is not self._signer:
            yield from self._reload()
        pending = list(batch.items())
        # Even with nothing to write, go on until the seal exists and is signed.
        while pending or clear_prefix or not (self._is_signed and self._seal.create_revision):
            chunk = dict(pending[: etcd_operations.MAX_OPERATIONS])
            result = yield from self._write_chunk(chunk, clear_prefix)
            if result.succeeded:
                pending = pending[etcd_operations.MAX_OPERATIONS :]
                clear_prefix = b""
                continue
            leaders = result.ranges[0]
            if not leaders or leaders[0].create_revision != self._term:
                return False
            # We still lead, so it was the condition on the seal that failed. etcd may have executed
            # an earlier write of ours after it timed out.
            yield from self._reload()
        return True

    def _write_chunk(
        self, chunk: dict[bytes, bytes | None], clear_prefix: bytes
    ) -> RequestGenerator[TransactionResult]:
        """Try to write values and their seal in one transaction.

        If it does not succeed, the result's only range has the leader key, from which the caller
        can tell whether the term is over.
        """
        operations: list[etcd_operations.Operation] = []
        changes: dict[bytes, bytes | None] = {}
        if clear_prefix:
            operations.append(Delete(clear_prefix, etcd_operations.prefix_end(clear_prefix)))
            changes = {name: None for name in self._digests if name.startswith(clear_prefix)}
        for name, value in chunk.items():
            operations.append(Delete(name) if value is None else Put(name, value))
        changes |= chunk

        digests = {name: self._digest(name, value) for name, value in changes.items()}
        replaced_sum = sum(self._digests.get(name, 0) for name in digests)
        digest_sum = self._digest_sum - replaced_sum + sum(digests.values())
        version = self._seal.version + 1
        # The tag covers the seal's creation revision, so the write that creates it is unsigned.
        tag = self._tag(digest_sum, version) if self._seal.create_revision else b""
        seal = Put(self._seal.key, b"%d %b" % (self._term, tag) if tag else b"%d" % self._term)

        leader_key = self._group.key("leader")
        conditions = (
            # A deposed leader must not change what its successor has already read.
            etcd_operations.CreateRevisionIs(leader_key, self._term),
            # A request that arrives late must not overwrite a newer one.
            etcd_operations.ModRevisionIs(self._seal.key, self._seal.mod_revision),
        )
        transaction = Transaction(conditions, (*operations, seal), (Range(leader_key),))
        result = as_result((yield transaction))
        if not result.succeeded:
            return result

        created = self._seal.create_revision or result.revision
        self._seal = KeyValue(seal.key, seal.value, created, result.revision, version=version)
        self._set_signed(bool(tag) or self._signer is None)
        self._digest_sum = digest_sum
        self._digests.update(digests)
        for name, value in changes.items():
            if value is None:
                del self._digests[name]
        return result

    def _read_transaction(self) -> Transaction:
        return etcd_operations.consistent_read(self._group, Range(self._seal.key), *self._ranges)

    def _reload(self) -> RequestGenerator[None]:
        """Read the keys again, after a late write or a change of the group key."""
        result = as_result((yield self._read_transaction()))
        # Verify with the previous signer first, or we would sign forged values with the new one.
        self._load(result, self._signer)
        if not self._is_intact():
            raise ForeignWriteError
        self._load(result, self._get_signer())

    def _load(self, result: TransactionResult, signer: Signer | None) -> dict[bytes, bytes]:
        """Replace the cached state with the result of a read, and return the values."""
        seals, *ranges = result.ranges
        values = {item.key: item.value for items in ranges for item in items}
        self._signer = signer
        self._digests = {name: self._digest(name, value) for name, value in values.items()}
        self._digest_sum = sum(self._digests.values())
        self._seal = (
            seals[0] if seals else KeyValue(self._seal.key, b"", create_revision=0, mod_revision=0)
        )
        self._set_signed(self._stored_tag == self._tag(self._digest_sum, self._seal.version))
        return values

    @property
    def _stored_tag(self) -> bytes:
        return self._seal.value.partition(b" ")[2]

    def _set_signed(self, is_signed: bool) -> None:
        self._is_signed = is_signed
        if is_signed:
            self._may_read_unsigned = False

    def _is_intact(self) -> bool:
        return self._is_signed or (self._may_read_unsigned and not self._stored_tag)

    def _digest(self, name: bytes, value: bytes | None) -> int:
        return 0 if value is None or self._signer is None else self._signer.digest(name, value)

    def _tag(self, digest_sum: int, version: int) -> bytes:
        if self._signer is None:
            return b""
        value = b"%d" % (digest_sum % DIGEST_MODULUS)
        return self._signer.tag(self._seal.key, self._seal.create_revision, version, value).encode()
