"""SSH authentication and signing rules for enrolment windows.

A *window* is a period in which one cluster may enroll. It is stored as a token (see `tokens.py`)
whose secret is the hash of the window's password. This module adds the state that is kept only in
memory: authorised SSH keys, signed certificates and rate limits.

A window admits the cluster that it names, or else the first one that asks. That cluster may have
certificates signed until the window closes, because a node's setup can fail long after it has
fetched one. The *permanent window* (the `enroll-always` setting) is not stored, never closes, and
admits any number of clusters.

A client first logs in with a password. It can then send public keys, as `ssh-copy-id` does, and
those keys can log in to the same windows without the password.

The settings can also contain a password for all windows. A login therefore gives access to a set of
windows, the `WindowIds`. A wrong password cannot be attributed to a window, so failures are limited
per address, and also globally if a password is configured.
"""

from __future__ import annotations

import binascii
import hashlib
import math
import secrets
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from hmac import compare_digest
from itertools import pairwise
from typing import NamedTuple

from thirdvote.certificates.tokens import IssuedToken, TokenList
from thirdvote.common.system.rate_limit import RateLimiter, get_source_key
from thirdvote.core.model.offers import OPEN_ENROLMENT, OfferError, hint_with_offer
from thirdvote.core.portable.join_url import SECRET_BYTES
from thirdvote.core.settings.text import strip_quotes
from thirdvote.errors import UserError

# Each address may try five wrong passwords at once, and then one per minute.
AUTH_BURST = 5
AUTH_RATE_PER_S = 1 / 60

# The limit on wrong passwords from all addresses together. It applies only if a password is
# configured. Generated ones cannot be guessed, so there it would only let attackers lock users out.
GLOBAL_AUTH_BURST = 100
GLOBAL_AUTH_RATE_PER_S = 1 / 10

# The key for a `RateLimiter` that counts all clients together.
_ALL_CLIENTS = ""

# The limit per window. It allows one key for each node of a large cluster.
MAX_KEYS = 32

# How long a key stays authorised for the permanent window.
KEY_TTL_S = 3_600.0

# The limit on certificates that are signed through the permanent window.
MAX_SIGNED_PER_HOUR = 240

# A stand-in token for the permanent window, which is not in the token file.
PERMANENT_WINDOW = IssuedToken(
    number="", secret_sha256="", cluster=None, made=-math.inf, until=math.inf, of_window=True
)

# The numbers of the windows that a login has access to.
WindowIds = frozenset[int]


@dataclass(slots=True)
class Window:
    """The in-memory state of a window."""

    # The number that users see. It is assigned when this process first sees the window.
    number: int
    is_permanent: bool
    # For each serial number signed over SSH, the login's key fingerprint, or "" for a password.
    certificates: dict[str, str] = field(default_factory=dict)
    # The expiry time of each authorised key, by fingerprint.
    keys: dict[str, float] = field(default_factory=dict)

    @property
    def name(self) -> str:
        return "lasting" if self.is_permanent else str(self.number)


class OpenWindow(NamedTuple):
    """Both parts of an open window: its in-memory state, and its stored token."""

    window: Window
    issued: IssuedToken


class SshWindows:
    """Decides which windows an SSH client may use, and for what.

    Args:
        get_tokens: Returns the stored tokens.
        now: A monotonic clock.
        wall: The wall clock, in seconds since the epoch.
    """

    def __init__(
        self,
        get_tokens: Callable[[], TokenList],
        now: Callable[[], float],
        wall: Callable[[], float],
    ) -> None:
        # The password from the settings, which opens all windows. Empty if there is none.
        self.configured_password = ""
        self.has_permanent_window = False
        self._get_tokens = get_tokens
        self._now = now
        self._wall = wall
        # By `IssuedToken.number`, the token's ID, which is not the window's number.
        self._windows: dict[str, Window] = {}
        self._permanent_limiter = RateLimiter(MAX_SIGNED_PER_HOUR, MAX_SIGNED_PER_HOUR / 3_600)
        self._address_limiter = RateLimiter(AUTH_BURST, AUTH_RATE_PER_S)
        self._global_limiter = RateLimiter(GLOBAL_AUTH_BURST, GLOBAL_AUTH_RATE_PER_S)
        # The monotonic time until which `is_needed` is true even without an open window.
        self._needed_until = -math.inf

    def list_open(self) -> list[OpenWindow]:
        """Return each open window with its token, numbering any that are new."""
        now = self._wall()
        tokens = [PERMANENT_WINDOW] if self.has_permanent_window else []
        tokens += [
            issued
            for issued in self._get_tokens().issued
            if issued.of_window and issued.is_valid(now)
        ]
        return [OpenWindow(self.ensure_window(issued), issued) for issued in tokens]

    def ensure_window(self, issued: IssuedToken) -> Window:
        """Return the in-memory state for a window's token, creating it on first use."""
        return self._windows.setdefault(
            issued.number, Window(len(self._windows) + 1, is_permanent=issued is PERMANENT_WINDOW)
        )

    def get_number(self, issued: IssuedToken) -> int | None:
        """Return the window's number, or None if this process has never seen it open."""
        return self._windows[issued.number].number if issued.number in self._windows else None

    def is_needed(self) -> bool:
        """Return whether exiting now would lose state that still matters.

        That is an open window, or a count of wrong passwords. The permanent window reopens at the
        next start, so it matters only while its keys and files may still be in use.
        """
        if self._now() < self._needed_until:
            return True
        return any(not window.is_permanent for window, _ in self.list_open())

    def _keep_running_until(self, until: float) -> None:
        self._needed_until = max(self._needed_until, until)

    def get_lockout_s(self, address: str) -> float:
        """Return for how many seconds passwords from this address are rejected unchecked."""
        # The tries refill continuously, so they can be fractions. The wait lasts until both
        # limiters have a whole try again.
        global_tries = self._global_limiter.get_remaining(_ALL_CLIENTS, self._now())
        address_tries = self._address_limiter.get_remaining(get_source_key(address), self._now())
        global_wait_s = (1 - global_tries) / GLOBAL_AUTH_RATE_PER_S
        address_wait_s = (1 - address_tries) / AUTH_RATE_PER_S
        return max(0.0, global_wait_s, address_wait_s)

    def tries_left(self, address: str) -> int:
        return int(self._address_limiter.get_remaining(get_source_key(address), self._now()))

    def authenticate_password(self, password: str, address: str) -> WindowIds:
        """Return the windows that this password opens. If there are none, count a failure."""
        secret = derive_secret(password)
        is_configured = bool(self.configured_password) and compare_digest(
            secret, derive_secret(self.configured_password)
        )
        windows = [
            window
            for window, issued in self.list_open()
            if is_configured or issued.has_secret(secret)
        ]
        if not windows:
            # The process exits when it is idle, which would reset the rate limits. So keep it
            # running for as long as an address needs to regain all of its tries.
            self._keep_running_until(self._now() + AUTH_BURST / AUTH_RATE_PER_S)
            self._address_limiter.try_acquire(get_source_key(address), self._now())
            if self.configured_password:
                self._global_limiter.try_acquire(_ALL_CLIENTS, self._now())
        elif any(window.is_permanent for window in windows):
            self._keep_running_until(self._now() + KEY_TTL_S)
        return frozenset(window.number for window in windows)

    def authenticate_key(self, fingerprint: str) -> WindowIds:
        """Return the windows for which this key is authorised."""
        return frozenset(
            window.number
            for window, _ in self.list_open()
            if window.keys.get(fingerprint, -math.inf) > self._now()
        )

    def add_keys(self, window_ids: WindowIds, fingerprints: Iterable[str]) -> None:
        """Authorise keys for these windows. Raise `UserError` if one would have too many."""
        now = self._now()
        for window, _ in self.select_open(window_ids):
            keys = {key: until for key, until in window.keys.items() if until > now}
            expires_at = now + KEY_TTL_S if window.is_permanent else math.inf
            keys |= dict.fromkeys(fingerprints, expires_at)
            if len(keys) > MAX_KEYS:
                raise UserError(
                    f"more than {MAX_KEYS} keys in one window",
                    "send only the keys of the cluster's nodes",
                )
            window.keys = keys

    def forget_key(self, window_ids: WindowIds, fingerprint: str) -> None:
        """Remove a key. Its next login then needs a password, which can open the right window."""
        for window, _ in self.select_open(window_ids):
            window.keys.pop(fingerprint, None)

    def acquire_window(self, window_ids: WindowIds, cluster: str) -> IssuedToken:
        """Choose the window through which to sign a certificate for `cluster`.

        If that is the permanent window, the call counts against its hourly limit.

        Raises:
            UserError: If no window admits the cluster, or a limit has been reached.
        """
        tokens = [issued for _, issued in self.select_open(window_ids)]
        if not tokens:
            hint = "on the arbitrator, open another one: thirdvote enroll open"
            message = "the enrolment window has ended"
            raise OfferError(message, *hint_with_offer(OPEN_ENROLMENT, hint))
        eligible = [issued for issued in tokens if issued.owner in (cluster, None)]
        if not eligible:
            hint = "on the arbitrator, open one more: thirdvote enroll open"
            message = f"this window {tokens[0].ownership_phrase}, not for {cluster!a}"
            raise OfferError(message, *hint_with_offer(OPEN_ENROLMENT, hint))
        # Prefer a window that already belongs to the cluster, and leave the unclaimed ones free.
        issued = max(
            eligible, key=lambda issued: (issued.cluster is not None, issued.taken_by is not None)
        )
        if issued is not PERMANENT_WINDOW:
            issued.check_certificate_limit()
        elif not self._permanent_limiter.try_acquire(_ALL_CLIENTS, self._now()):
            raise UserError(
                f"no more than {MAX_SIGNED_PER_HOUR} certificates are signed in an hour",
                "wait, or use thirdvote ca sign",
            )
        return issued

    def get_own_serials(self, issued: IssuedToken, key: str) -> set[str]:
        """Return the serial numbers that this client has already obtained through the window.

        Several clusters share the permanent window, so there the client is identified by its key.
        """
        window = self._windows.get(issued.number)
        if window is None:
            return set()
        if not window.is_permanent:
            return set(window.certificates)
        if not key:
            return set()
        return {serial for serial, login_key in window.certificates.items() if login_key == key}

    def select_open(self, window_ids: WindowIds) -> list[OpenWindow]:
        """Return those of these windows that are still open."""
        return [entry for entry in self.list_open() if entry.window.number in window_ids]


# Lower-case letters and digits, without the easily confused i, l, o, 0 and 1.
PASSWORD_ALPHABET = "abcdefghjkmnpqrstuvwxyz23456789"

# 16 characters from an alphabet of 31 give 79 bits.
PASSWORD_GROUPS = 4
GROUP_LENGTH = 4


def new_password() -> str:
    """Generate a password for a window, in the form xxxx-xxxx-xxxx-xxxx."""
    return "-".join(
        "".join(secrets.choice(PASSWORD_ALPHABET) for _ in range(GROUP_LENGTH))
        for _ in range(PASSWORD_GROUPS)
    )


def derive_secret(password: str) -> bytes:
    """Derive a window's token secret from its password.

    The hash is one-way, so the token, which is good for one certificate, does not reveal the
    password.
    """
    encoded = normalize_password(password).encode("utf-8", "surrogatepass")
    return hashlib.sha256(encoded).digest()[:SECRET_BYTES]


def normalize_password(text: str) -> str:
    """Return the canonical form of a password that a user entered.

    A generated password gets its dashes and lower case back. Any other loses its surrounding
    whitespace and quotes, which some ways of setting it pass on.
    """
    # A password file may end in a space, and sshpass passes on a line ending from Windows.
    text = text.strip()
    letters = "".join(char for char in text.lower() if char not in "- \t")
    has_generated_length = len(letters) == PASSWORD_GROUPS * GROUP_LENGTH
    if not has_generated_length or any(char not in PASSWORD_ALPHABET for char in letters):
        return strip_quotes(text).strip()
    return "-".join(
        letters[start : start + GROUP_LENGTH] for start in range(0, len(letters), GROUP_LENGTH)
    )


# Enough for the public keys of a large cluster. An RSA 4096 key takes about 750 bytes.
MAX_TEXT_BYTES = 32_768

KEY_TYPES = (
    "ssh-ed25519",
    "ssh-rsa",
    "ecdsa-sha2-nistp256",
    "ecdsa-sha2-nistp384",
    "ecdsa-sha2-nistp521",
    "sk-ssh-ed25519@openssh.com",
    "sk-ecdsa-sha2-nistp256@openssh.com",
)


def parse_fingerprints(text: str) -> list[str]:
    """Return the fingerprints of the keys in `text`, which has the format of authorized_keys.

    Raises:
        UserError: If the text is too long, has an invalid line, or has no key.
    """
    if len(text) > MAX_TEXT_BYTES:
        raise UserError(
            f"more than {MAX_TEXT_BYTES} bytes of public keys",
            "send only the keys of the cluster's nodes",
        )
    lines = [line.strip() for line in text.splitlines()]
    result = [_parse_fingerprint(line) for line in lines if line and not line.startswith("#")]
    if not result:
        raise UserError(
            "there is no public key in the input",
            "make one with ssh-keygen, then run ssh-copy-id again",
        )
    return result


def compute_fingerprint(blob: bytes) -> str:
    """Return the fingerprint of a key in SSH wire format, as ssh prints it: "SHA256:…"."""
    digest = hashlib.sha256(blob).digest()
    return "SHA256:" + binascii.b2a_base64(digest, newline=False).decode().rstrip("=")


def _parse_fingerprint(line: str) -> str:
    # Options may precede the key type, so search for it.
    words = line.split()
    for key_type, blob in pairwise(words):
        if key_type not in KEY_TYPES:
            continue
        with suppress(ValueError):
            data = binascii.a2b_base64(blob.encode(), strict_mode=True)
            # The blob starts with the key type again, prefixed by its length.
            type_length = int.from_bytes(data[:4], "big")
            if len(data) >= 8 and data[4 : 4 + type_length] == key_type.encode():
                return compute_fingerprint(data)
        break
    raise UserError(
        f"this is not a public key: {line[:40]!a}",
        f"known types are {', '.join(KEY_TYPES[:3])} and similar ones",
    )
