"""Store and verify the dashboard's tokens, password and login sessions.

The secrets are small files in the subdirectory `dashboard` of the data directory. They are read on
every use, because CLI commands may change them while the dashboard runs.

    token         The read token, created at the first start.
    act-token     The hash of the write token for programs, if one was created.
    password      The hash of the login password, if one was set.
    logins        The hash and start time of each login's read cookie, which outlives the session.
    first-link    The hash and expiry time of the setup link, which sets the first password.
    had-password  Exists once there was a password. If that is lost, no link can set another.

A *password ID* is a digest that changes with the password. Sessions and read cookies are tied to
it, so that changing the password invalidates them. Sessions are kept only in memory.

Functions raise `UserError` if a file cannot be read or written, unless they say otherwise.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from thirdvote.certificates import files
from thirdvote.common.storage.hangs import get_disk_watch
from thirdvote.common.system.deployment import format_host_command
from thirdvote.common.system.wall_clock import EARLIEST_PLAUSIBLE_DATE
from thirdvote.core.portable.quoting import format_command
from thirdvote.core.settings.text import NotUtf8Error, reject_control_characters
from thirdvote.dashboard.state.enrolment_progress import EnrolmentProgress
from thirdvote.errors import UserError

DIRECTORY_NAME = "dashboard"

READ_TOKEN_FILE = "token"
WRITE_TOKEN_FILE = "act-token"
PASSWORD_FILE = "password"
LOGINS_FILE = "logins"
SETUP_LINK_FILE = "first-link"
PASSWORD_MARKER_FILE = "had-password"

# The page that the setup link opens.
SETUP_PATH = "/password"

SETUP_LINK_TTL_S = 3_600

# Long enough that the link in a notification rarely leads to the login form.
READ_COOKIE_TTL_S = 90 * 86_400

# A clock that is further behind a stored time is wrong. This much covers a wrong time zone.
MAX_CLOCK_LAG_S = 86_400

# Beyond this many read cookies, the oldest is revoked. Expired ones are not deleted earlier,
# because the clock may be wrong.
MAX_LOGINS = 500

# A hash and an optional Unix time. In stored files, the time can also be on the next line.
_LOGIN_PATTERN = re.compile(r"([0-9a-f]{64})(?:\s+([0-9]{1,12})\b)?")

# 192 bits cannot be guessed, and still make a link that is short enough to copy.
TOKEN_BYTES = 24

SET_PASSWORD_HINT = "set a password on the arbitrator's host: thirdvote dashboard password"

# Argon2id parameters. Of the equivalent choices that OWASP recommends, this one needs only 12 MiB,
# which a single-board computer can spare.
TIME_COST = 3
MEMORY_COST_KIB = 12 * 1_024


@dataclass(frozen=True, slots=True)
class TextFile:
    """A small credential file, with the texts for its error messages."""

    path: Path
    description: str
    repair_hint: str
    repair_command: str = ""

    def read(self) -> str:
        """Return the stripped content, or "" if the file does not exist.

        Raises:
            UserError: If the file is unreadable or corrupt.
        """
        if not files.exists(self.path):
            return ""
        try:
            return files.read_text(self.path, self.description).strip()
        except NotUtf8Error as error:
            raise UserError(str(error), self.repair_hint, self.repair_command) from None


class Credentials:
    """The credential files in the data directory `data`.

    `password_file` optionally names a file with a plaintext password, such as a container secret.
    It takes precedence over the stored hash. All methods raise `UserError` if a file cannot be
    read.
    """

    def __init__(self, data: Path, password_file: str = "") -> None:
        self._data = data
        directory = data / DIRECTORY_NAME
        delete_logins = format_host_command(format_command("rm", directory / LOGINS_FILE))
        self._logins = TextFile(
            directory / LOGINS_FILE,
            "list of logins to the dashboard",
            f"delete it: {delete_logins}",
        )
        self._read_token = TextFile(
            directory / READ_TOKEN_FILE,
            "token of the dashboard",
            "create a new one, and with it a new link: `thirdvote dashboard token --new`",
            "thirdvote dashboard token --new",
        )
        self._write_token = TextFile(
            directory / WRITE_TOKEN_FILE,
            "token of the dashboard",
            "create a new one: `thirdvote dashboard token --act`",
        )
        self._password = TextFile(
            directory / PASSWORD_FILE, "password of the dashboard", SET_PASSWORD_HINT
        )
        self._setup_link = TextFile(
            directory / SETUP_LINK_FILE,
            "link for the first password",
            "create a new one: `thirdvote dashboard`",
        )
        self._plaintext_password: TextFile | None = None
        if password_file:
            self._plaintext_password = TextFile(
                Path(password_file), "password of the dashboard", "save it as UTF-8"
            )
        # The Argon2 hash of the plaintext password, and the ID of the password that was hashed.
        self._cached_hash = ""
        self._cached_password_id = ""

    @property
    def token(self) -> str:
        return self._read_token.read()

    @property
    def has_write_token(self) -> bool:
        return files.exists(self._write_token.path)

    def is_write_token(self, presented: str) -> bool:
        expected = self._write_token.read()
        return bool(expected) and secrets.compare_digest(expected, digest(presented))

    @property
    def password_id(self) -> str:
        """The ID of the current password, or "" if none is set."""
        file = self._plaintext_password or self._password
        text = file.read()
        return digest(text) if text else ""

    def issue_read_cookie(self, password_id: str, now: float) -> str:
        """Create and record the read cookie for a login. `now` is a Unix time.

        It is valid until it expires, the user logs out, or the read token or the password changes.
        """
        cookie = secrets.token_urlsafe(TOKEN_BYTES)
        logins = self._read_logins()
        logins[self._cookie_digest(cookie, password_id)] = int(now) if _is_plausible(now) else None
        self._write_logins(logins)
        return cookie

    def is_login_cookie(self, cookie: str, now: float) -> bool:
        """Return whether the cookie is from a login that is known not to have expired."""
        password_id = self.password_id
        if not password_id:
            return False
        started_at = self._read_logins().get(self._cookie_digest(cookie, password_id))
        return started_at is not None and -MAX_CLOCK_LAG_S <= now - started_at < READ_COOKIE_TTL_S

    def revoke_read_cookie(self, cookie: str) -> None:
        revoked = self._cookie_digest(cookie, self.password_id)
        logins = self._read_logins()
        if revoked in logins:
            del logins[revoked]
            self._write_logins(logins)

    def date_logins(self, now: float) -> None:
        """Store `now` as the start of each login that has none, unless the clock is behind.

        Such a login is from an earlier release, or was made while the clock was wrong.
        """
        logins = self._read_logins()
        undated = [key for key, started_at in logins.items() if started_at is None]
        if not undated:
            return
        with files.translate_errors(self._logins.path, self._logins.description):
            written_at = self._logins.path.stat().st_mtime
        if _is_plausible(now) and now >= written_at - MAX_CLOCK_LAG_S:
            self._write_logins(logins | dict.fromkeys(undated, int(now)))

    def _read_logins(self) -> dict[str, int | None]:
        """Return the start of each login, if known, by the digest of its cookie. Oldest first."""
        entries = _LOGIN_PATTERN.findall(self._logins.read())
        return {key: int(started_at) if started_at else None for key, started_at in entries}

    def _write_logins(self, logins: dict[str, int | None]) -> None:
        lines = [f"{key} {started_at}" if started_at else key for key, started_at in logins.items()]
        text = "\n".join(lines[-MAX_LOGINS:])
        # This runs in the event loop, which also has to send the alert about a disk that hangs.
        get_disk_watch(self._data).run_blocking(_write, self._data, LOGINS_FILE, text)

    def _cookie_digest(self, cookie: str, password_id: str) -> str:
        return digest(f"{self.token} {password_id} {cookie}")

    @property
    def had_password(self) -> bool:
        """Whether a password was ever set, even if its file is now lost, corrupt or not mounted."""
        if self._plaintext_password is not None:
            return True
        directory = self._data / DIRECTORY_NAME
        return any(files.exists(directory / name) for name in (PASSWORD_FILE, PASSWORD_MARKER_FILE))

    def create_setup_link(self, now: float) -> str:
        """Replace the setup link, and return its secret. `now` is a Unix time."""
        secret = secrets.token_urlsafe(TOKEN_BYTES)
        expires_at = int(now) + SETUP_LINK_TTL_S
        _write(self._data, SETUP_LINK_FILE, f"{self._link_digest(secret)} {expires_at}")
        return secret

    def is_valid_setup_link(self, secret: str, now: float) -> bool:
        """Return whether `secret` may set the first password. `now` is a Unix time."""
        expected, _, expires_at = self._setup_link.read().partition(" ")
        # The upper bound limits the link's lifetime if the clock was set back.
        if not (expires_at.isdecimal() and now < int(expires_at) <= now + SETUP_LINK_TTL_S):
            return False
        return secrets_match(expected, self._link_digest(secret)) and not self.had_password

    def set_first_password(self, secret: str, password: str, now: float) -> bool:
        """Set the password if the setup link is valid, and return whether it was.

        Setting a password invalidates the link. Hashing is slow, so call this in a thread.
        """
        if not self.is_valid_setup_link(secret, now):
            return False
        set_password(self._data, password)
        return True

    def _link_digest(self, secret: str) -> str:
        # Including the read token means that replacing it also invalidates the setup link.
        return digest(f"{self.token} {secret}")

    def check_password(self, presented: str) -> bool:
        """Check a password. This is deliberately slow, so call it in a thread."""
        password_hash = (
            self._hash_plaintext_password() if self._plaintext_password else self._password.read()
        )
        return bool(password_hash) and verify_password(password_hash, presented)

    def _hash_plaintext_password(self) -> str:
        """Hash the plaintext password, so that checking it takes as long as with a stored hash."""
        assert self._plaintext_password is not None
        password = self._plaintext_password.read()
        if not password:
            return ""
        reject_control_characters(password, str(self._plaintext_password.path))
        password_id = digest(password)
        if password_id != self._cached_password_id:
            self._cached_hash = hash_password(password)
            self._cached_password_id = password_id
        return self._cached_hash


def create_read_token(data: Path) -> str:
    """Create and return a new read token, which revokes the previous one."""
    token = secrets.token_urlsafe(TOKEN_BYTES)
    _write(data, READ_TOKEN_FILE, token)
    return token


def format_read_link(url: str, token: str) -> str:
    """Return the read-only link to the dashboard at `url`."""
    return f"{url.rstrip('/')}/?{urlencode({'token': token})}"


def ensure_token(data: Path) -> str:
    """Return the read token, creating it if there is none."""
    return Credentials(data).token or create_read_token(data)


def create_write_token(data: Path) -> str:
    """Create and return a new write token. Only its hash is stored, so it is shown just once."""
    token = secrets.token_urlsafe(TOKEN_BYTES)
    _write(data, WRITE_TOKEN_FILE, digest(token))
    return token


def set_password(data: Path, password: str) -> None:
    """Store the hash of a new login password."""
    _write(data, PASSWORD_FILE, hash_password(password))
    remember_password(data)


def remember_password(data: Path) -> None:
    """Record that a password exists or existed.

    Errors such as a full disk are ignored, because the next start tries again.
    """
    with suppress(UserError):
        if not files.exists(data / DIRECTORY_NAME / PASSWORD_MARKER_FILE):
            _write(data, PASSWORD_MARKER_FILE, "yes")


def _is_plausible(now: float) -> bool:
    return now >= EARLIEST_PLAUSIBLE_DATE.timestamp()


def _write(data: Path, name: str, text: str) -> None:
    directory = data / DIRECTORY_NAME
    files.ensure_private_directory(directory)
    files.write(directory / name, f"{text}\n".encode(), files.KEY_MODE, f"{name} of the dashboard")


def digest(text: str) -> str:
    """Return the SHA-256 of `text` in hexadecimal."""
    return hashlib.sha256(text.encode("utf-8", "surrogatepass")).hexdigest()


def hash_password(password: str) -> str:
    """Return a salted Argon2id hash of the password."""
    # Imported on demand, to save memory until a password is used.
    from argon2 import PasswordHasher

    hasher = PasswordHasher(time_cost=TIME_COST, memory_cost=MEMORY_COST_KIB, parallelism=1)
    return hasher.hash(password)


def verify_password(password_hash: str, password: str) -> bool:
    """Return whether `password` matches the hash.

    Raises:
        UserError: If the hash is malformed.
    """
    from argon2 import PasswordHasher
    from argon2.exceptions import InvalidHash, VerificationError

    try:
        return PasswordHasher().verify(password_hash, password)
    except InvalidHash:
        raise UserError(
            "the file with the dashboard's password is damaged", SET_PASSWORD_HINT
        ) from None
    except VerificationError:
        return False


def secrets_match(expected: str, presented: str) -> bool:
    """Compare two secrets in constant time. Nothing matches an empty `expected`."""
    return bool(expected) and hmac.compare_digest(
        expected.encode("utf-8", "surrogatepass"), presented.encode("utf-8", "surrogatepass")
    )


# A session expires after this long without navigation. Live updates do not count, or a wall display
# would stay logged in.
SESSION_IDLE_TIMEOUT_S = 3_600.0

# Even an active session expires after a working day.
MAX_SESSION_AGE_S = 12 * 3_600.0

# Beyond this many sessions, the one that has been idle longest is evicted.
MAX_SESSIONS = 64


@dataclass(slots=True)
class Session:
    """A login. Times are in seconds on a monotonic clock."""

    name: str
    # The password that was used to log in. Changing it ends the session.
    password_id: str
    csrf: str
    started_at: float
    last_active_at: float
    # Form results that have not been displayed yet.
    notices: list[Any] = field(default_factory=list)
    enrolment: EnrolmentProgress | None = None
    # The password from an email form that has failed, keyed by its server. It has at most one item.
    mail_passwords: dict[str, str] = field(default_factory=dict, repr=False)

    def has_expired(self, now: float) -> bool:
        is_idle = now - self.last_active_at >= SESSION_IDLE_TIMEOUT_S
        return is_idle or now - self.started_at >= MAX_SESSION_AGE_S


class SessionStore:
    """The active sessions, keyed by the digest of the secret in the session cookie."""

    def __init__(self) -> None:
        self._sessions: dict[str, Session] = {}

    def start(self, name: str, password_id: str, now: float, *notices: Any) -> str:
        """Start a session, and return its new secret. The next page displays `notices`."""
        self._sessions = {
            key: session for key, session in self._sessions.items() if not session.has_expired(now)
        }
        if len(self._sessions) >= MAX_SESSIONS:
            longest_idle = min(self._sessions, key=lambda key: self._sessions[key].last_active_at)
            del self._sessions[longest_idle]
        secret = secrets.token_urlsafe(32)
        self._sessions[digest(secret)] = Session(
            name,
            password_id,
            csrf=secrets.token_urlsafe(32),
            started_at=now,
            last_active_at=now,
            notices=list(notices),
        )
        return secret

    def resume(
        self, secret: str, password_id: str, now: float, *, is_navigation: bool
    ) -> Session | None:
        """Return the session for a secret, or None if there is no valid one.

        A session that has expired, or that predates the current password, is deleted. If
        `is_navigation` is true, the request counts as activity and resets the idle timeout.
        """
        session = self._sessions.get(digest(secret)) if secret else None
        if session is None:
            return None
        if session.has_expired(now) or session.password_id != password_id:
            self.end(secret)
            return None
        if is_navigation:
            session.last_active_at = now
        return session

    def end(self, secret: str) -> None:
        self._sessions.pop(digest(secret), None)
