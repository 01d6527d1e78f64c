"""Tests for tokens, the password and sessions."""

import os
import stat

import pytest

from thirdvote.dashboard.access.credentials import (
    MAX_SESSION_AGE_S,
    MAX_SESSIONS,
    READ_COOKIE_TTL_S,
    SESSION_IDLE_TIMEOUT_S,
    Credentials,
    SessionStore,
    create_read_token,
    create_write_token,
    ensure_token,
    set_password,
)
from thirdvote.errors import UserError

PASSWORD = "correct horse battery"

# A session is tied to the ID of the password with which it began.
PASSWORD_ID = "p"
NOW = 1_800_000_000.0


def test_token_is_created_once_and_private(tmp_path):
    token = ensure_token(tmp_path)

    assert len(token) >= 32
    assert ensure_token(tmp_path) == token
    path = tmp_path / "dashboard" / "token"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert stat.S_IMODE(path.parent.stat().st_mode) == 0o700


def test_new_token_applies_immediately(tmp_path):
    credentials = Credentials(tmp_path)
    assert credentials.token == ""

    first = create_read_token(tmp_path)
    assert credentials.token == first

    second = create_read_token(tmp_path)
    assert credentials.token == second
    assert second != first


def test_new_password_applies_immediately(tmp_path):
    credentials = Credentials(tmp_path)
    assert credentials.password_id == ""
    assert not credentials.check_password("")

    set_password(tmp_path, PASSWORD)
    first_id = credentials.password_id
    assert credentials.check_password(PASSWORD)
    assert not credentials.check_password("correct horse")
    assert not credentials.check_password("")

    set_password(tmp_path, PASSWORD)
    assert credentials.password_id != first_id


def test_act_token_is_stored_as_hash(tmp_path):
    credentials = Credentials(tmp_path)
    assert not credentials.is_write_token("")

    token = create_write_token(tmp_path)

    assert credentials.is_write_token(token)
    for invalid in (token[:-1], "", "\udcff"):
        assert not credentials.is_write_token(invalid)
    assert token not in (tmp_path / "dashboard" / "act-token").read_text()


def test_password_can_be_read_from_plaintext_file(tmp_path):
    file = tmp_path / "secret"
    credentials = Credentials(tmp_path, str(file))
    assert credentials.password_id == ""
    assert not credentials.check_password("")

    file.write_text(f"{PASSWORD}\n")

    assert credentials.password_id
    assert credentials.check_password(PASSWORD)
    assert not credentials.check_password("other")


def test_corrupt_token_hint_names_command(tmp_path):
    create_read_token(tmp_path)
    (tmp_path / "dashboard" / "token").write_bytes(b"\xff\xfe\xfd")
    with pytest.raises(UserError, match="token, is not UTF-8") as caught:
        ensure_token(tmp_path)

    assert caught.value.command == "thirdvote dashboard token --new"
    assert caught.value.hint.endswith(f": `{caught.value.command}`")


def test_corrupt_password_hint_names_command(tmp_path):
    create_read_token(tmp_path)
    (tmp_path / "dashboard" / "password").write_text("clear text")
    with pytest.raises(UserError, match="damaged") as caught:
        Credentials(tmp_path).check_password("clear text")

    assert "thirdvote dashboard password" in (caught.value.hint or "")


@pytest.fixture
def credentials(tmp_path):
    """Return the credentials of a dashboard that has a token, but no password yet."""
    ensure_token(tmp_path)
    return Credentials(tmp_path)


def test_only_the_newest_setup_link_is_valid(credentials, tmp_path):
    old_link = credentials.create_setup_link(NOW - 1)
    link = credentials.create_setup_link(NOW)

    assert link not in (tmp_path / "dashboard" / "first-link").read_text()
    assert credentials.is_valid_setup_link(link, NOW + 1)
    for invalid in (old_link, "", "\udcff"):
        assert not credentials.is_valid_setup_link(invalid, NOW + 1)
    assert not credentials.set_first_password(old_link, "other words here", NOW)


@pytest.mark.parametrize(("age_minutes", "is_valid"), [(59, True), (60, False), (-1, False)])
def test_setup_link_is_valid_for_an_hour(credentials, age_minutes, is_valid):
    link = credentials.create_setup_link(NOW)
    assert credentials.is_valid_setup_link(link, NOW + age_minutes * 60) is is_valid


def test_setup_link_works_once(credentials):
    link = credentials.create_setup_link(NOW)

    assert credentials.set_first_password(link, PASSWORD, NOW)
    assert not credentials.set_first_password(link, "other words here", NOW)
    assert credentials.check_password(PASSWORD)


@pytest.mark.parametrize(
    "invalidate", [create_read_token, lambda data: set_password(data, PASSWORD)]
)
def test_new_token_or_password_invalidates_first_link(tmp_path, invalidate):
    credentials = Credentials(tmp_path)
    ensure_token(tmp_path)
    link = credentials.create_setup_link(NOW)
    invalidate(tmp_path)

    assert not credentials.is_valid_setup_link(link, NOW)


def delete_file(file):
    file.unlink()


def corrupt_file(file):
    file.write_bytes(b"\xff\xfe\xfd")


@pytest.mark.parametrize("break_file", [delete_file, corrupt_file])
def test_lost_password_is_not_treated_as_unset(tmp_path, break_file):
    set_password(tmp_path, PASSWORD)
    break_file(tmp_path / "dashboard" / "password")
    credentials = Credentials(tmp_path)

    assert credentials.had_password
    assert not credentials.is_valid_setup_link(credentials.create_setup_link(NOW), NOW)


def test_missing_password_file_is_not_treated_as_unset(tmp_path):
    assert not Credentials(tmp_path, "").had_password
    assert Credentials(tmp_path, str(tmp_path / "nothing")).had_password


def has_session(sessions, secret, now, password_id=PASSWORD_ID, is_navigation=True):
    return sessions.resume(secret, password_id, now, is_navigation=is_navigation) is not None


def test_only_navigation_extends_an_idle_session():
    sessions = SessionStore()
    secret = sessions.start("alice", PASSWORD_ID, now=0)
    last_navigation = SESSION_IDLE_TIMEOUT_S - 1
    expires_at = last_navigation + SESSION_IDLE_TIMEOUT_S

    assert has_session(sessions, secret, now=last_navigation)
    assert has_session(sessions, secret, now=expires_at - 1, is_navigation=False)
    assert not has_session(sessions, secret, now=expires_at)
    assert not sessions._sessions


def test_active_session_expires_when_too_old():
    sessions = SessionStore()
    secret = sessions.start("alice", PASSWORD_ID, now=0)

    for step in range(1, 30):
        now = step * SESSION_IDLE_TIMEOUT_S / 2
        is_young_enough = now < MAX_SESSION_AGE_S
        assert has_session(sessions, secret, now) is is_young_enough
    assert not sessions._sessions


def test_changed_password_ends_the_session():
    sessions = SessionStore()
    secret = sessions.start("alice", PASSWORD_ID, now=0)
    assert not has_session(sessions, secret, now=1, password_id="q")
    assert not has_session(sessions, secret, now=1)


def test_sessions_have_distinct_secrets():
    sessions = SessionStore()
    first = sessions.start("alice", PASSWORD_ID, now=0)
    second = sessions.start("alice", PASSWORD_ID, now=0)

    first_session = sessions.resume(first, PASSWORD_ID, now=0, is_navigation=True)
    second_session = sessions.resume(second, PASSWORD_ID, now=0, is_navigation=True)
    assert first_session.csrf != second_session.csrf
    for invalid in ("", "chosen", "\udcff"):
        assert not has_session(sessions, invalid, now=0)

    sessions.end(first)
    assert not has_session(sessions, first, now=0)
    assert has_session(sessions, second, now=0)


def test_idlest_session_is_evicted_at_limit():
    sessions = SessionStore()
    first, second, third, *_ = [
        sessions.start("alice", PASSWORD_ID, started_at) for started_at in range(MAX_SESSIONS)
    ]
    now = MAX_SESSIONS
    assert has_session(sessions, first, now)  # This leaves the second as the idlest.

    sessions.start("alice", PASSWORD_ID, now)

    assert has_session(sessions, first, now)
    assert not has_session(sessions, second, now)
    assert has_session(sessions, third, now)


DAY_S = 86_400


@pytest.fixture
def stored(tmp_path):
    """Credentials with a token and a password."""
    ensure_token(tmp_path)
    (tmp_path / "dashboard" / "password").write_text("a hash")
    return Credentials(tmp_path)


def test_login_expires_but_survives_a_wrong_clock(stored):
    cookie = stored.issue_read_cookie(stored.password_id, NOW)

    for wrong_time in (0, NOW - 2 * DAY_S, NOW + READ_COOKIE_TTL_S):
        stored.issue_read_cookie(stored.password_id, wrong_time)
        stored.date_logins(wrong_time)
        assert not stored.is_login_cookie(cookie, wrong_time)

    assert stored.is_login_cookie(cookie, NOW + READ_COOKIE_TTL_S - 1)


def test_undated_login_starts_once_the_clock_is_right(stored, tmp_path):
    cookie = stored.issue_read_cookie(stored.password_id, 0)
    path = tmp_path / "dashboard" / "logins"
    assert len(path.read_text().split()) == 1, "this is also the format of 0.7.0"

    for written_at, wrong_time in ((0, 60), (NOW, NOW - 100 * DAY_S)):
        os.utime(path, (written_at, written_at))
        stored.date_logins(wrong_time)
        assert not stored.is_login_cookie(cookie, wrong_time)

    stored.date_logins(NOW)
    stored.date_logins(NOW + DAY_S)
    assert stored.is_login_cookie(cookie, NOW + READ_COOKIE_TTL_S - 1)
    assert not stored.is_login_cookie(cookie, NOW + READ_COOKIE_TTL_S)
