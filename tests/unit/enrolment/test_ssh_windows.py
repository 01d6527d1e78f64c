"""Tests for `SshWindows`, which decides who may log in over SSH and get a certificate.

Windows are numbered from 1. A login returns its *access*: the set of windows that it may use.
"""

import asyncssh
import pytest

from thirdvote.certificates.tokens import MAX_CERTIFICATES_PER_TOKEN, TokenList
from thirdvote.core.portable.join_url import TOKEN_ID_BYTES, Token
from thirdvote.enrolment.ssh_windows import (
    AUTH_BURST,
    GLOBAL_AUTH_BURST,
    GROUP_LENGTH,
    KEY_TTL_S,
    MAX_KEYS,
    MAX_SIGNED_PER_HOUR,
    PASSWORD_ALPHABET,
    PASSWORD_GROUPS,
    SshWindows,
    compute_fingerprint,
    derive_secret,
    new_password,
    normalize_password,
    parse_fingerprints,
)
from thirdvote.errors import UserError

PASSWORD = "abcd-efgh-jkmn-pqrs"
WRONG_PASSWORD = "wrong"
HOST = "192.0.2.1"
ANY_CLUSTER = None
FIRST_WINDOW = {1}

# How long the harness's windows stay open.
WINDOW_S = 900.0

# How long an address takes to regain one attempt.
LOCKOUT_S = 60.0


class Harness:
    """SSH windows with an in-memory token list and a single manual clock.

    It opens one window for each of `clusters`. All windows have the same `PASSWORD`.
    """

    def __init__(self, *clusters, has_permanent_window=False):
        self.now = 0.0
        self.token_list = TokenList()
        self.windows = SshWindows(lambda: self.token_list, lambda: self.now, lambda: self.now)
        if has_permanent_window:
            self.windows.has_permanent_window = True
            self.windows.configured_password = PASSWORD
        for index, cluster in enumerate(clusters):
            token = Token(index.to_bytes(TOKEN_ID_BYTES), derive_secret(PASSWORD), bytes(32))
            self.token_list = self.token_list.with_new(
                [(token, cluster)], self.now, WINDOW_S, of_window=True
            )

    def sign(self, access, cluster):
        """Record a signed certificate and return the number of the window used."""
        issued = self.windows.acquire_window(access, cluster)
        self.token_list = self.token_list.with_signed(issued.number, cluster)
        return self.windows.ensure_window(issued).number


def public_key_line(key):
    return key.export_public_key().decode().strip()


def test_password_can_open_several_windows():
    harness = Harness("a", "b")
    access = harness.windows.authenticate_password(PASSWORD, HOST)
    assert access == {1, 2}
    assert [harness.sign(access, cluster) for cluster in ("a", "b")] == [1, 2]


def test_expired_window_rejects_logins():
    harness = Harness(ANY_CLUSTER)
    access = harness.windows.authenticate_password(PASSWORD, HOST)
    harness.windows.add_keys(access, ["SHA256:a"])
    harness.now = WINDOW_S - 0.1
    assert harness.windows.authenticate_key("SHA256:a") == access

    harness.now = WINDOW_S
    assert harness.windows.authenticate_key("SHA256:a") == frozenset()
    assert harness.windows.authenticate_password(PASSWORD, HOST) == frozenset()
    assert harness.windows.list_open() == []

    with pytest.raises(UserError, match="window has ended"):
        harness.windows.acquire_window(access, "a")


def test_address_waits_after_five_wrong_passwords():
    harness = Harness(ANY_CLUSTER)
    windows = harness.windows

    for failures in range(AUTH_BURST):
        assert windows.get_lockout_s(HOST) == 0
        assert windows.tries_left(HOST) == AUTH_BURST - failures
        assert not windows.authenticate_password(WRONG_PASSWORD, HOST)
    assert windows.get_lockout_s(HOST) == LOCKOUT_S
    assert windows.get_lockout_s("192.0.2.2") == 0

    harness.now = LOCKOUT_S + 1
    assert windows.get_lockout_s(HOST) == 0
    assert windows.tries_left(HOST) == 1


def test_wrong_passwords_do_not_lock_out_other_hosts():
    windows = Harness(ANY_CLUSTER).windows
    for number in range(2 * GLOBAL_AUTH_BURST):
        windows.authenticate_password(WRONG_PASSWORD, f"198.51.100.{number}")

    assert windows.get_lockout_s(HOST) == 0
    assert windows.authenticate_password(PASSWORD, HOST) == {1}


def test_distributed_guessing_pauses_chosen_password():
    harness = Harness(ANY_CLUSTER)
    harness.windows.configured_password = "a password of ours"
    for number in range(GLOBAL_AUTH_BURST):
        assert harness.windows.get_lockout_s(HOST) == 0

        harness.windows.authenticate_password(WRONG_PASSWORD, f"198.51.100.{number}")
    assert harness.windows.get_lockout_s(HOST) == 10

    harness.now = 11.0
    assert harness.windows.get_lockout_s(HOST) == 0


def test_key_expires_in_permanent_window():
    harness = Harness(has_permanent_window=True)
    harness.windows.add_keys(harness.windows.authenticate_password(PASSWORD, HOST), ["SHA256:a"])
    harness.now = KEY_TTL_S - 1
    assert harness.windows.authenticate_key("SHA256:a") == {1}

    harness.now = KEY_TTL_S
    assert harness.windows.authenticate_key("SHA256:a") == frozenset()


def test_key_in_the_wrong_window_is_forgotten():
    windows = Harness("a").windows
    access = windows.authenticate_password(PASSWORD, HOST)
    windows.add_keys(access, ["SHA256:a", "SHA256:b"])
    windows.forget_key(access, "SHA256:a")
    windows.forget_key(access, "")

    assert windows.authenticate_key("SHA256:a") == frozenset()
    assert windows.authenticate_key("SHA256:b") == access


def test_keys_of_a_window_are_limited():
    windows = Harness(ANY_CLUSTER).windows
    access = windows.authenticate_password(PASSWORD, HOST)
    windows.add_keys(access, [str(number) for number in range(MAX_KEYS)])
    windows.add_keys(access, ["0"])
    with pytest.raises(UserError, match="keys in one window"):
        windows.add_keys(access, ["one more"])


def test_cluster_can_sign_again_until_its_window_closes():
    harness = Harness(ANY_CLUSTER)
    access = harness.windows.authenticate_password(PASSWORD, HOST)
    harness.windows.add_keys(access, ["SHA256:a"])
    assert harness.sign(access, "a") == 1

    harness.now = WINDOW_S - 1
    # Another node of the cluster may try.
    assert harness.windows.authenticate_password(PASSWORD, HOST) == access
    assert harness.windows.authenticate_key("SHA256:a") == access
    assert harness.sign(access, "a") == 1

    with pytest.raises(UserError, match="was taken by the cluster 'a', not for 'b'"):
        harness.sign(access, "b")


def test_permanent_window_admits_many_clusters():
    harness = Harness(has_permanent_window=True)
    access = harness.windows.authenticate_password(PASSWORD, HOST)
    assert [harness.sign(access, cluster) for cluster in ("a", "b")] == [1, 1]

    harness.now = 1e9
    assert harness.windows.authenticate_password(PASSWORD, HOST) == access


def test_certificates_of_a_window_are_limited():
    harness = Harness("a")
    for _ in range(MAX_CERTIFICATES_PER_TOKEN):
        harness.sign(FIRST_WINDOW, "a")
    with pytest.raises(UserError, match="certificates were signed in this window"):
        harness.sign(FIRST_WINDOW, "a")


def test_permanent_window_has_hourly_certificate_limit():
    harness = Harness(has_permanent_window=True)
    for number in range(MAX_SIGNED_PER_HOUR):
        harness.sign(FIRST_WINDOW, str(number))
    with pytest.raises(UserError, match="are signed in an hour"):
        harness.sign(FIRST_WINDOW, "a")
    harness.now = 3_600 / MAX_SIGNED_PER_HOUR

    assert harness.sign(FIRST_WINDOW, "a")


def test_new_passwords_have_no_confusing_letters():
    passwords = {new_password() for _ in range(200)}
    assert len(passwords) == 200

    for password in passwords:
        groups = password.split("-")
        assert [len(group) for group in groups] == [GROUP_LENGTH] * PASSWORD_GROUPS
        assert set("".join(groups)) <= set(PASSWORD_ALPHABET)
    assert not set(PASSWORD_ALPHABET) & set("ilo01ILO")


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ("abcd-efgh-jkmn-pqrs", "abcd-efgh-jkmn-pqrs"),
        ("ABCD EFGH JKMN PQRS", "abcd-efgh-jkmn-pqrs"),
        (" abcdefghjkmnpqrs", "abcd-efgh-jkmn-pqrs"),
        ("Some Other-Password!", "Some Other-Password!"),
        ('"Some Other-Password!"', "Some Other-Password!"),
        ("abcd-efgh-jkmn-pqrs\r", "abcd-efgh-jkmn-pqrs"),
        ("Some Other-Password!\r", "Some Other-Password!"),
        ("abcd-efgh-jkmn-pqr", "abcd-efgh-jkmn-pqr"),
        ("", ""),
    ],
)
def test_typed_password_is_normalized(typed, expected):
    assert normalize_password(typed) == expected


@pytest.mark.parametrize(
    "text", ["a long password! \n", '"a long password! "', '"a long password!" \r']
)
def test_space_around_a_password_does_not_count(text):
    assert normalize_password(text) == "a long password!"


@pytest.mark.parametrize(
    "kind",
    ["ssh-ed25519", "ssh-rsa", "ecdsa-sha2-nistp256", "ecdsa-sha2-nistp384", "ecdsa-sha2-nistp521"],
)
def test_fingerprint_of_a_public_key(kind):
    key = asyncssh.generate_private_key(kind)

    assert parse_fingerprints(public_key_line(key)) == [key.get_fingerprint()]
    assert compute_fingerprint(key.public_data) == key.get_fingerprint()


def test_keys_can_have_comments_and_options():
    key = asyncssh.generate_private_key("ssh-ed25519")
    other = asyncssh.generate_private_key("ssh-ed25519")
    text = (
        f"# nodes\n\n{public_key_line(key)} root@pve1 and more\r\n"
        f'from="192.0.2.*",no-pty {public_key_line(other)}\n'
    )
    assert parse_fingerprints(text) == [key.get_fingerprint(), other.get_fingerprint()]


@pytest.mark.parametrize(
    "line",
    [
        "hello",
        "ssh-ed25519",
        "ssh-ed25519 !!!!",
        "ssh-ed25519 AAAA",
        "ssh-rsa AAAAC3NzaC1lZDI1NTE5AAAAIJ2bJ0Qe8bqRrYq3g0Qe8bqRrYq3g0Qe8bqRrYq3g0Qe",
        "ssh-dss AAAAB3NzaC1kc3MAAACB",
        "\0",
    ],
)
def test_invalid_key_is_rejected(line):
    with pytest.raises(UserError, match="this is not a public key"):
        parse_fingerprints(line)


@pytest.mark.parametrize("text", ["", "\n\n", "# nothing"])
def test_text_without_keys_is_refused(text):
    with pytest.raises(UserError, match="there is no public key"):
        parse_fingerprints(text)


def test_open_window_keeps_process_alive():
    harness = Harness(ANY_CLUSTER)
    harness.now = WINDOW_S - 1
    assert harness.windows.is_needed()

    harness.now = WINDOW_S
    assert not harness.windows.is_needed()


def test_idle_permanent_window_lets_process_exit():
    harness = Harness(has_permanent_window=True)
    assert not harness.windows.is_needed()

    harness.windows.authenticate_password(PASSWORD, HOST)
    harness.now = KEY_TTL_S - 1
    assert harness.windows.is_needed()

    harness.now = KEY_TTL_S
    assert not harness.windows.is_needed()


def test_wrong_password_keeps_process_alive():
    harness = Harness(has_permanent_window=True)
    harness.windows.authenticate_password(WRONG_PASSWORD, HOST)
    harness.now = LOCKOUT_S * AUTH_BURST - 1
    assert harness.windows.is_needed()

    harness.now = LOCKOUT_S * AUTH_BURST
    assert not harness.windows.is_needed()
