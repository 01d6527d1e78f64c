"""Sign values in etcd, to prove that an arbitrator of the group wrote them.

The signature, called a *tag*, is an HMAC made with the *group key*, a secret that all members have.
Besides the value, a tag covers three things, which together identify a single write to etcd:

* `key`: the etcd key under which the value is stored.
* `created`: the revision at which that etcd key was created.
* `version`: the number of writes to it since then, including this one.

So a client that can write to etcd but lacks the group key cannot change a value unnoticed, replay
an old one, or copy one from another key.

Signed values stay readable, and the arbitrator needs no encryption library for them. Secret values
use `encryption.py`.
"""

from __future__ import annotations

import hmac
import json
from collections.abc import Mapping
from typing import Any

# The field that holds the tag in a JSON value.
TAG_FIELD = "tag"

_DOMAIN_SEPARATOR = b"thirdvote tags in etcd 1\n"
_HASH = "sha256"


class Signer:
    """Creates and verifies tags with a key derived from the group key."""

    def __init__(self, key: bytes) -> None:
        self._key = hmac.digest(key, _DOMAIN_SEPARATOR, _HASH)

    def tag(self, key: bytes, created: int, version: int, value: bytes) -> str:
        """Return the tag for a value. `version` is 1 for the write that creates the key."""
        message = b"%d %d %d\n%b%b" % (len(key), created, version, key, value)
        return hmac.digest(self._key, message, _HASH).hex()

    def sign(self, fields: Mapping[str, Any], key: bytes, created: int, version: int) -> bytes:
        """Return the fields and their tag as a JSON object."""
        tag = self.tag(key, created, version, _canonical_json(fields))
        return json.dumps({**fields, TAG_FIELD: tag}).encode()

    def verify(self, value: bytes, key: bytes, created: int, version: int) -> bool:
        """Return whether `sign` produced this value for this key, revision and version."""
        try:
            fields = json.loads(value)
            tag = fields.pop(TAG_FIELD)
            return hmac.compare_digest(
                self.tag(key, created, version, _canonical_json(fields)), tag
            )
        except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
            return False

    def digest(self, key: bytes, value: bytes) -> int:
        """Return a keyed hash of an etcd key and its value.

        It is an integer so that the sum of several can represent a set of keys in any order.
        """
        return int.from_bytes(hmac.digest(self._key, b"%d\n%b%b" % (len(key), key, value), _HASH))


def _canonical_json(fields: Mapping[str, Any]) -> bytes:
    return json.dumps(fields, sort_keys=True).encode()
