"""Enrolment tokens, and the rules for using them. This module does no I/O.

A *token* admits one cluster over HTTPS, once, until it expires by the wall clock. If it names no
cluster, the first cluster that uses it claims it. A *window* (`thirdvote enroll open`) is a token
whose secret is the hash of an SSH password. With that password, its cluster can come back until the
window ends.

Joining has two phases, because a node's setup can be killed and repeated:

1. The node requests a certificate, and sends the hash of a second secret, the *receipt*.
2. The node presents the receipt, either to keep the certificate, which spends the token, or to give
   it back.

Until the token is spent, the cluster may request again. The previous certificate is then revoked,
so a token yields at most one valid certificate.

Only a hash of each secret is stored. A plain hash is enough, because a secret has 128 random bits
and a password has 79. Spent and expired tokens are retained for a while, so that a rejection can
give its reason.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from datetime import UTC, datetime
from hmac import compare_digest
from typing import Any

from thirdvote.common.system.formatting import format_iso
from thirdvote.core.model.offers import OPEN_ENROLMENT, RECONNECT, OfferError, hint_with_offer
from thirdvote.core.portable.join_url import Token, parse_token
from thirdvote.core.portable.quoting import format_command, quoted
from thirdvote.errors import UserError

# Long enough to walk over to the node.
DEFAULT_TTL_S = 3_600.0
MIN_TTL_S = 10.0
MAX_TTL_S = 7 * 86_400.0

# How long a token is retained after its creation, whatever its state.
RETENTION_S = 2 * MAX_TTL_S

# After a key theft, every cluster needs a new token at the same time.
MAX_ACTIVE_TOKENS = 4_000

# This many used tokens make a file of about 2 MiB.
MAX_STORED_TOKENS = 5_000

MAX_FILE_BYTES = 4 << 20

# Tokens are created in batches, because each request rewrites the whole file.
MAX_TOKENS_PER_REQUEST = 100

# The tolerated difference between the clocks of the arbitrators in a group.
MAX_CLOCK_SKEW_S = 300.0

# A node that has not kept its certificate after this time no longer counts as joining. It was
# interrupted, or could not report its success.
JOIN_TIMEOUT_S = 3_600.0

# Each attempt at a node's setup needs one certificate.
MAX_CERTIFICATES_PER_TOKEN = 20

# The expiry time of a revoked token. It is in the past, however wrong the clock was.
REVOKED_EXPIRY = 0.0

# A request with a longer token or cluster name is rejected without being processed.
MAX_TEXT_LENGTH = 256


class InvalidTokenError(OfferError):
    """The token is unknown, spent, expired, revoked, or meant for another client."""


@dataclass(frozen=True, slots=True)
class IssuedToken:
    """The stored state of a token. The field names are the keys in the token file.

    Times are in seconds since the epoch, and binary values are hexadecimal. Three fields encode how
    far a join over HTTPS has come:

        used   serial_number   receipt_sha256
        None   None            None             Unused, or its certificate was not kept.
        set    set             set              *Pending*: the node has yet to keep its certificate.
        set    set             None             Spent: the node has kept its certificate.
        set    None            None             Spent: another arbitrator has joined.

    Enrolment over SSH changes none of them, only `taken_by` and `signed`. Expiry and revocation are
    recorded in `until`.
    """

    # The public ID of the token.
    number: str
    secret_sha256: str
    # None if any cluster may claim the token.
    cluster: str | None
    # The times of creation and expiry.
    made: float
    until: float
    # Whether the cluster's older certificates are revoked once the node has joined.
    replace: bool = False
    # When the token was last used over HTTPS, and from which address.
    used: float | None = None
    used_by: str | None = None
    # The hash of the receipt, the secret with which the node keeps or gives back its certificate.
    # Set only while the certificate can still be given back.
    receipt_sha256: str | None = None
    # The serial number of the certificate that was issued over HTTPS.
    serial_number: str | None = None
    # The cluster that has claimed the token, directly or with its window's password.
    taken_by: str | None = None
    # The number of certificates signed so far.
    signed: int = 0
    # Whether this is a window.
    of_window: bool = False
    # Whether the token admits another arbitrator to the group, rather than a cluster.
    of_arbitrator: bool = False
    # Whether `replace` applies even if nodes lose quorum. The file has it in the list "forced".
    force: bool = False
    # Whether it was created in the dashboard or through its API, so that a new password closes it.
    # The file has it in the list "from_dashboard".
    from_dashboard: bool = False

    def is_valid(self, now: float) -> bool:
        """Return whether `now` is within the token's lifetime.

        A token from the future is invalid. The clock was wrong, so its real age is unknown.
        """
        return self.made <= now + MAX_CLOCK_SKEW_S and now < self.until

    def is_open(self, now: float) -> bool:
        """Return whether it still admits anyone. A window's password outlasts its spent token."""
        return self.is_valid(now) and (self.of_window or not self.is_spent)

    def has_secret(self, secret: bytes) -> bool:
        return compare_digest(self.secret_sha256, _hash_secret(secret))

    @property
    def owner(self) -> str | None:
        """The only cluster that may use the token, or None if it is unclaimed."""
        return self.cluster or self.taken_by

    @property
    def ownership_phrase(self) -> str:
        """A phrase for error messages that names the owner."""
        relation = "is for" if self.cluster else "was taken by"
        return f"{relation} the cluster {self.owner!a}"

    def is_joining(self, now: float) -> bool:
        """Return whether a node has recently received a certificate, and not yet kept it."""
        return (
            self.receipt_sha256 is not None
            and self.used is not None
            and now - self.used < JOIN_TIMEOUT_S
        )

    @property
    def is_spent(self) -> bool:
        """Whether a node has kept its certificate, or another arbitrator has joined."""
        return self.used is not None and self.receipt_sha256 is None

    @property
    def has_joined(self) -> bool:
        """Whether a node has kept its certificate."""
        return self.is_spent and self.serial_number is not None

    @property
    def reissue_command(self) -> str:
        """The command that creates another token of the same kind."""
        if self.of_arbitrator:
            return "thirdvote enroll arbitrator"
        if not self.of_window:
            arguments = ["token", self.owner or "CLUSTER"]
        elif self.cluster:
            arguments = ["open", "--cluster", self.cluster]
        else:
            arguments = ["open"]
        if self.replace:
            arguments.append("--replace")
        return format_command("thirdvote", "enroll", *arguments)

    def check_certificate_limit(self) -> None:
        """Raise `InvalidTokenError` if the token may not be used for another certificate."""
        if self.signed >= MAX_CERTIFICATES_PER_TOKEN:
            scope = "in this window" if self.of_window else "with this token"
            raise _reissue_error(
                f"{MAX_CERTIFICATES_PER_TOKEN} certificates were signed {scope}", self
            )


# The flags that the file stores as lists of IDs, and the keys of these lists. After a rollback, an
# unknown field in an entry would invalidate all tokens.
_LISTED_FLAGS = {"force": "forced", "from_dashboard": "from_dashboard"}

_FIELD_DEFAULTS = [
    (field.name, field.default) for field in fields(IssuedToken) if field.name not in _LISTED_FLAGS
]

# The field values that undo the use of a token.
_UNUSED: Mapping[str, Any] = {
    "used": None,
    "used_by": None,
    "receipt_sha256": None,
    "serial_number": None,
}


@dataclass(frozen=True, slots=True)
class TokenList:
    """An immutable list of all retained tokens, oldest first. `with_` methods return a copy.

    A `Token` is what a client presents, including the secret. An `IssuedToken` is our record of it.
    A cluster's join calls `check`, `with_use` and `with_certificate` in its first phase. In the
    second, it calls `verify_receipt`, and then `with_use_final` or `with_use_undone`.
    """

    issued: tuple[IssuedToken, ...] = ()
    # The CA that the tokens belong to, stored as "authority". Earlier versions did not record it.
    ca_fingerprint: str = ""

    def unspent(self) -> list[IssuedToken]:
        """Return the tokens that are neither spent nor revoked.

        Expired tokens are included, because the clock may be wrong.
        """
        return [
            token for token in self.issued if not token.is_spent and token.until != REVOKED_EXPIRY
        ]

    def list_active(self, now: float) -> list[IssuedToken]:
        """Return the tokens that are unspent, not revoked, and within their lifetime."""
        return [token for token in self.unspent() if token.is_valid(now)]

    def list_owned(self, cluster: str) -> list[IssuedToken]:
        """Return the tokens that were issued for a cluster, or claimed by it.

        Expired tokens are included, because the clock may be wrong.
        """
        return [token for token in self.issued if token.owner == cluster]

    def with_new(
        self,
        tokens: Sequence[tuple[Token, str | None]],
        now: float,
        ttl_s: float,
        replaces: bool = False,
        *,
        of_window: bool = False,
        of_arbitrator: bool = False,
        force: bool = False,
        from_dashboard: bool = False,
    ) -> TokenList:
        """Add tokens, each paired with its cluster. See `IssuedToken` for the flags.

        Tokens past their retention time are dropped. If the list is still too long, so are the
        oldest ones that are spent or expired.

        Raises:
            UserError: If too many tokens would be active.
        """
        if len(self.list_active(now)) + len(tokens) > MAX_ACTIVE_TOKENS:
            raise UserError(
                f"no more than {MAX_ACTIVE_TOKENS} tokens can be open",
                "wait until some are used or expired",
            )
        new = [
            IssuedToken(
                number=token.number.hex(),
                secret_sha256=_hash_secret(token.secret),
                cluster=cluster,
                made=now,
                until=now + ttl_s,
                replace=replaces,
                of_window=of_window,
                of_arbitrator=of_arbitrator,
                force=force,
                from_dashboard=from_dashboard,
            )
            for token, cluster in tokens
        ]
        retained = [old for old in self.issued if now - old.made < RETENTION_S]
        ended = [old.number for old in retained if old.is_spent or not old.is_valid(now)]
        excess = max(0, len(retained) + len(new) - MAX_STORED_TOKENS)
        dropped = set(ended[:excess])
        retained = [old for old in retained if old.number not in dropped]
        return replace(self, issued=(*retained, *new))

    def check(self, token: Token, cluster: str | None, now: float) -> IssuedToken:
        """Return the token's stored state if `cluster` may use it now.

        `cluster` is None if the client is another arbitrator.

        Raises:
            InvalidTokenError: If it may not. Without the correct secret, the error reveals nothing
                about the token.
        """
        issued = self._authenticate(token)
        if issued is None:
            hint = (
                "copy the whole command, or print another one on the arbitrator: thirdvote "
                "enroll open"
            )
            raise InvalidTokenError("the arbitrator does not know this token", hint)
        _check_unspent(issued, cluster)
        _check_lifetime(issued, now)
        _check_recipient(issued, cluster)
        issued.check_certificate_limit()
        return issued

    def contains(self, text: str) -> bool:
        """Return whether `text` is a token in this list, even a spent or expired one."""
        try:
            return self._authenticate(parse_token(text)) is not None
        except UserError:
            return False

    def verify_receipt(self, token: Token, cluster: str, receipt: str) -> tuple[IssuedToken, str]:
        """Return the token's stored state and the serial number of its pending certificate.

        Raises:
            InvalidTokenError: Unless the token, the cluster and the receipt all match.
        """
        issued = self._authenticate(token)
        receipt_hash = hash_receipt(receipt)
        if (
            issued is None
            or issued.owner != cluster
            or issued.serial_number is None
            or not compare_digest(issued.receipt_sha256 or "", receipt_hash)
        ):
            raise InvalidTokenError(
                "this token has no certificate that could be given back or kept",
                f"make another one: {format_command('thirdvote', 'enroll', 'token', cluster)}",
            )
        return issued, issued.serial_number

    def with_use(self, issued: IssuedToken, now: float, address: str) -> TokenList:
        """Record a use from `address`, which leaves the token spent.

        This forgets any earlier certificate, which the caller must revoke.
        """
        return self._with_fields(
            issued.number, used=now, used_by=address, receipt_sha256=None, serial_number=None
        )

    def with_certificate(
        self, issued: IssuedToken, cluster: str, serial_number: str, receipt_sha256: str
    ) -> TokenList:
        """Attach a pending certificate after `with_use`.

        The token then counts as unspent until the node keeps the certificate (`with_use_final`).
        """
        counted = self.with_signed(issued.number, cluster)
        return counted._with_fields(
            issued.number, serial_number=serial_number, receipt_sha256=receipt_sha256
        )

    def with_signed(self, number: str, cluster: str) -> TokenList:
        """Count a signed certificate, and claim the token for its cluster."""
        issued = self.find(number)
        if issued is None:
            return self
        return self._with_fields(number, taken_by=cluster, signed=issued.signed + 1)

    def with_use_undone(self, issued: IssuedToken) -> TokenList:
        """Mark the token as unused. Its claim and its count of certificates remain."""
        return self._with_fields(issued.number, **_UNUSED)

    def with_use_final(self, issued: IssuedToken) -> TokenList:
        """Spend the token for good, because the node keeps its certificate."""
        return self._with_fields(issued.number, receipt_sha256=None)

    def with_expired(self, numbers: Collection[str], now: float) -> TokenList:
        """Expire these tokens now. A node that already has a certificate can still keep it."""
        return replace(
            self,
            issued=tuple(
                replace(old, until=min(old.until, now)) if old.number in numbers else old
                for old in self.issued
            ),
        )

    def with_revoked(self, tokens: Iterable[IssuedToken]) -> TokenList:
        """Revoke tokens. Spent ones stay spent, and pending certificates can no longer be kept."""
        revoked = {}
        for issued in tokens:
            changes = {} if issued.is_spent else _UNUSED
            revoked[issued.number] = replace(issued, until=REVOKED_EXPIRY, **changes)
        return replace(self, issued=tuple(revoked.get(old.number, old) for old in self.issued))

    def _authenticate(self, token: Token) -> IssuedToken | None:
        """Return the token's stored state, or None if its ID is unknown or its secret is wrong."""
        issued = self.find(token.number.hex())
        return issued if issued is not None and issued.has_secret(token.secret) else None

    def find(self, number: str) -> IssuedToken | None:
        return next((issued for issued in self.issued if issued.number == number), None)

    def _with_fields(self, number: str, **changes: Any) -> TokenList:
        return replace(
            self,
            issued=tuple(
                replace(old, **changes) if old.number == number else old for old in self.issued
            ),
        )

    def to_text(self) -> str:
        """Return the contents of the token file."""
        entries = [_to_entry(token) for token in self.issued]
        document: dict[str, Any] = {"authority": self.ca_fingerprint, "tokens": entries}
        for flag, key in _LISTED_FLAGS.items():
            if numbers := [token.number for token in self.issued if getattr(token, flag)]:
                document[key] = numbers
        return json.dumps(document) + "\n"


def describe_token(issued: IssuedToken) -> dict[str, Any]:
    """Describe a token for a response, without anything that would allow using it."""
    return {
        "id": issued.number,
        "cluster": issued.owner,
        "arbitrator": issued.of_arbitrator,
        "until": format_iso(issued.until),
        "replace": issued.replace,
    }


def describe_cluster_close(
    before: TokenList, cluster: str, now: float, *, always_open: bool
) -> dict[str, Any]:
    """Return the response to `close-cluster`, given the list from before that request."""
    return {
        "count": sum(issued.is_open(now) for issued in before.list_owned(cluster)),
        "unclaimed": [
            describe_token(issued)
            for issued in before.list_active(now)
            if issued.owner is None and not issued.of_arbitrator
        ],
        "always_open": always_open,
    }


def _check_unspent(issued: IssuedToken, cluster: str | None) -> None:
    if not issued.is_spent:
        return
    address = issued.used_by or "an unknown address"
    message = f"the token was used at {_format_time(issued.used or 0)} from {address}"
    if issued.serial_number is None or issued.owner != cluster:
        raise _reissue_error(message, issued)
    # The cluster's certificate now reserves its name, so a new token needs --replace.
    raise _reissue_error(
        f"{message}, and the cluster {quoted(str(cluster))} has joined with it",
        replace(issued, replace=True),
        opening="if it has the vote, nothing is left to do. To connect it once more, ",
        instruction="run on the arbitrator",
    )


def _check_lifetime(issued: IssuedToken, now: float) -> None:
    if issued.until == REVOKED_EXPIRY:
        raise _reissue_error("the token was revoked", issued)
    if now >= issued.until:
        raise _reissue_error(f"the token expired at {_format_time(issued.until)}", issued)
    if not issued.is_valid(now):
        raise _reissue_error(
            f"the token was made at {_format_time(issued.made)}, by a clock that was wrong", issued
        )


def _check_recipient(issued: IssuedToken, cluster: str | None) -> None:
    client_is_arbitrator = cluster is None
    if issued.of_arbitrator != client_is_arbitrator:
        if issued.of_arbitrator:
            recipient = "another arbitrator"
            command = "thirdvote enroll open"
        else:
            recipient = "a cluster"
            command = "thirdvote enroll arbitrator"
        raise InvalidTokenError(
            f"the token is for {recipient}", f"make the right one on the arbitrator: {command}"
        )
    if issued.owner not in (None, cluster):
        raise _reissue_error(
            f"the token {issued.ownership_phrase}, but the corosync.conf of the node says "
            f"{cluster!a}",
            replace(issued, cluster=cluster),
            opening="join there, or ",
            instruction="make one for this cluster",
        )


def _reissue_error(
    message: str,
    like: IssuedToken,
    *,
    opening: str = "",
    instruction: str = "make another one on the arbitrator",
) -> InvalidTokenError:
    """Return an error whose hint ends with the command that creates a token like this one."""
    instruction += f": {like.reissue_command}"
    action = RECONNECT if like.replace else OPEN_ENROLMENT
    hint, offer = hint_with_offer(action, instruction, like.owner, before=opening)
    return InvalidTokenError(message, hint, None if like.of_arbitrator else offer)


def _to_entry(issued: IssuedToken) -> dict[str, Any]:
    """Return a token's entry in the file, which omits the fields that have their default."""
    return {
        name: value
        for name, default in _FIELD_DEFAULTS
        if (value := getattr(issued, name)) != default
    }


def parse_token_file(text: str) -> TokenList:
    """Parse the token file. Raise `UserError` if it is corrupt."""
    try:
        document = json.loads(text)
        issued = _parse_entries(document)
        return TokenList(tuple(issued), str(document.get("authority", "")))
    except (AttributeError, ValueError, KeyError, TypeError, RecursionError):
        hint = "make new ones for nodes that still have to join"
        raise UserError("the list of tokens is damaged", hint) from None


def _parse_entries(document: Mapping[str, Any]) -> Iterable[IssuedToken]:
    flagged = {flag: frozenset(document.get(key, ())) for flag, key in _LISTED_FLAGS.items()}
    for token in document["tokens"]:
        flags = {flag: token["number"] in numbers for flag, numbers in flagged.items()}
        issued = IssuedToken(**(token | flags))
        if (
            not isinstance(issued.until, int | float)
            or not isinstance(issued.number, str)
            or not isinstance(issued.secret_sha256, str)
        ):
            raise TypeError
        yield issued


def validate_ttl(ttl_s: object, max_ttl_s: float = MAX_TTL_S) -> float:
    """Return `ttl_s` if it is a valid lifetime for a token. Otherwise raise `UserError`."""
    # bool is a subclass of int, so JSON's true and false would pass as numbers.
    if (
        isinstance(ttl_s, int | float)
        and not isinstance(ttl_s, bool)
        and MIN_TTL_S <= ttl_s <= max_ttl_s
    ):
        return ttl_s
    hint = (
        f"choose from {MIN_TTL_S:.0f} seconds to {max_ttl_s / 3_600:.0f} hours, for example --for "
        "1h"
    )
    raise UserError(f"a window or token cannot be valid for {ttl_s!a} s", hint)


def hash_receipt(receipt: str) -> str:
    """Return the SHA-256 of a receipt in hexadecimal, as a node sends it with its request."""
    return hashlib.sha256(receipt.encode()).hexdigest()


def _hash_secret(secret: bytes) -> str:
    return hashlib.sha256(secret).hexdigest()


def _format_time(timestamp: float) -> str:
    return f"{datetime.fromtimestamp(timestamp, UTC):%Y-%m-%d %H:%M} UTC"
