"""Stateful test that revoked credentials never work again.

It also checks that no legitimate cluster is dropped silently, after any sequence of commands and
clock errors. Commands are killed at any step, and old copies of files reappear, as they might from
another member of the group.
"""

import io
import secrets
import shutil
import tempfile
from contextlib import redirect_stderr, redirect_stdout, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest import mock

import pytest
from cryptography import x509
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from tests.support.crash_injection import run_until_crash
from tests.support.etcd_model import run_operation
from tests.support.hypothesis_examples import scale_examples
from tests.support.samples.certificate_requests import make_csr
from thirdvote.backup import archive, restore
from thirdvote.certificates import (
    arbitrator_client,
    cluster_certificates,
    inventory,
    paths,
    revocation,
    revocation_list,
    rollover,
    server_certificates,
    signing,
    unknown_certificates,
    x509_utils,
)
from thirdvote.certificates.token_store import TokenStore
from thirdvote.cli import rotate_keys
from thirdvote.core.portable.join_url import JoinUrl, Token
from thirdvote.core.settings import TOKENS_FILE
from thirdvote.dashboard.access import credentials
from thirdvote.dashboard.access.credentials import Credentials
from thirdvote.errors import UserError
from thirdvote.extras.group import group_join, shared_files
from thirdvote.extras.group.etcd_operations import Group, Put, Transaction
from thirdvote.extras.group.shared_files import SharedFiles
from thirdvote.sim.etcd import Store

NAMES = st.sampled_from(["office", "branch"])
COPIED_FILES = (TOKENS_FILE, "pki/revoked")
LEDGER = "etcd://192.0.2.30:2379"
# A fixed Unix time, so that logins end only by revocation.
LOGIN_TIME = 1_800_000_000
JOIN_URL = JoinUrl("192.0.2.1", 5443, Token(bytes(8), bytes(16), bytes(32)))
MAX_ARBITRATORS = 3
TOKEN_TTL_S = 3_600.0


def serial_hex(certificate):
    return f"{certificate.serial_number:x}"


def common_name(certificate):
    return x509_utils.common_name(certificate.subject)


class FakeEtcdClient:
    """An in-memory etcd client that all arbitrators of the group share."""

    def __init__(self):
        self.reset()

    def reset(self):
        self.store = Store()
        leader = Put(Group("default").key("leader"), b"{}")
        self.term = self.store.execute(Transaction((), (leader,))).revision

    def run(self, operation, timeout_s=None):
        return run_operation(self.store, operation)

    def close(self):
        pass


class RevocationMachine(RuleBasedStateMachine):
    """Operations on an arbitrator's certificates, tokens and dashboard logins.

    No rule has a precondition: a killed command does not always get equally far, and Hypothesis
    would report that as an error.
    """

    def __init__(self):
        super().__init__()
        self.directory = Path(tempfile.mkdtemp())
        self.now = datetime.now(UTC)
        self.data = self.create_data_directory()
        server_certificates.ensure(self.data, self.now)
        # The current certificate of each cluster.
        self.legitimate = {}
        # Certificates that must never be accepted again.
        self.revoked = []
        self.stolen_authorities = []
        # Certificates from stolen CA keys that the arbitrator has accepted.
        self.forged = []
        # Tuples of (archive, certificates that were revoked at the time).
        self.backups = []
        # Tuples of (file name, old content).
        self.copies = []
        # Tuples of (token, creation time, whether it was invalidated).
        self.tokens = []
        self.token_stores = []
        # Tuples of (dashboard cookie, whether it was invalidated).
        self.cookies = []
        self.etcd = FakeEtcdClient()
        # Data directories of the arbitrators that are standbys, are off or have left the group. The
        # leader's is `data`.
        self.other_members = []
        self.patch = mock.patch.object(shared_files, "EtcdClient", return_value=self.etcd)
        self.patch.start()
        self.start_enrolment()

    def teardown(self):
        self.patch.stop()
        shutil.rmtree(self.directory)

    def create_data_directory(self):
        data = self.directory / secrets.token_hex(4)
        data.mkdir()
        return data

    def accepts(self, certificate):
        """Return whether the arbitrator would accept the certificate, given its files."""
        pki = paths.pki_layout(self.data)
        names = [common_name(certificate).encode()]
        if revocation_list.read(pki.path).is_revoked(
            certificate.serial_number, names, x509_utils.valid_from(certificate).timestamp()
        ):
            return False
        current_ca, *previous_cas = [
            x509_utils.read_certificate(path, "authority")
            for path in rollover.list_trusted_ca_paths(pki)
        ]
        if x509_utils.is_issued_by(certificate, current_ca):
            return True
        listed = pki.accepted_fingerprints.read_text().splitlines() if previous_cas else []
        fingerprint = x509_utils.describe("", certificate, Path()).fingerprint_sha256
        return fingerprint in listed and any(
            x509_utils.is_issued_by(certificate, authority) for authority in previous_cas
        )

    def record_connection(self, certificate):
        """Simulate a node that connects with this certificate."""
        signed = x509_utils.to_inventory_entry(
            certificate, common_name(certificate), "seen", "", None
        )
        fields = {
            name: str(getattr(signed, name))
            for name in ("serial_number", "authority", "cluster", "fingerprint_sha256")
        }
        times = {
            "valid_from": signed.valid_from.isoformat(),
            "valid_until": signed.valid_until.isoformat(),
        }
        arbitrator_client.record_certificates(
            self.data, [], self.now, [{**fields, **times, "subject": signed.cluster}]
        )

    def mark_revoked(self, name):
        if name in self.legitimate:
            self.revoked.append(self.legitimate.pop(name))

    @rule(name=NAMES)
    def enroll_cluster(self, name):
        der = cluster_certificates.sign(self.data, make_csr(name), name, self.now, replace=True)
        self.mark_revoked(name)
        self.legitimate[name] = x509.load_der_x509_certificate(der)

    @rule(name=NAMES)
    def revoke(self, name):
        revocation.revoke(self.data, revocation.resolve_target(self.data, name), "", self.now)
        self.mark_revoked(name)

    @rule()
    def nodes_connect(self):
        for certificate in self.legitimate.values():
            self.record_connection(certificate)

    @rule()
    def steal_ca_key(self):
        self.stolen_authorities.append(server_certificates.load_authority(self.data))

    @rule(name=NAMES)
    def thief_connects(self, name):
        """Forged certificates are valid until the CA is replaced."""
        if not self.stolen_authorities:
            return
        forged = signing.sign_cluster_certificate(
            signing.new_key().public_key(), name, self.stolen_authorities[-1], self.now
        )
        if self.accepts(forged):
            self.record_connection(forged)
            self.forged.append(forged)

    @rule(steps=st.integers(1, 60))
    def replace_all_keys(self, steps):
        """Renew all keys, but kill the command after `steps` steps."""
        old_fingerprint = server_certificates.read_ca_fingerprint(self.data)

        def renew():
            with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):
                rotate_keys.renew_all(self.data, self.data / "control.sock")

        run_until_crash(renew, steps)
        server_certificates.ensure(self.data, self.now)
        if server_certificates.read_ca_fingerprint(self.data) == old_fingerprint:
            return

        # The CA was replaced. Forged certificates last only while they await a review.
        undecided = {
            cert.serial_number
            for cert in unknown_certificates.list_undecided(paths.pki_layout(self.data), self.now)
        }
        self.revoked += [cert for cert in self.forged if serial_hex(cert) not in undecided]
        self.forged = [cert for cert in self.forged if serial_hex(cert) in undecided]
        self.revoked += [
            signing.sign_cluster_certificate(signing.new_key().public_key(), "new", cert, self.now)
            for cert in self.stolen_authorities
        ]
        on_record = {cert.serial_number for cert in inventory.load_raw(self.data / "pki")}
        # A cluster that has been offline since a restore is rejected when it returns, and `status`
        # reports it.
        self.legitimate = {
            name: cert for name, cert in self.legitimate.items() if serial_hex(cert) in on_record
        }
        self.invalidate_tokens()
        self.invalidate_cookies()

    @rule()
    def review_unknown_certificates(self):
        """The operator accepts only the certificates of legitimate clusters."""
        pki = paths.pki_layout(self.data)
        undecided = unknown_certificates.list_undecided(pki, self.now)
        numbers = {serial_hex(certificate) for certificate in self.legitimate.values()}
        legitimate = [
            certificate.serial_number
            for certificate in undecided
            if certificate.serial_number in numbers
        ]
        if not undecided:
            return
        unknown_certificates.apply_decision(
            self.data,
            legitimate or [unknown_certificates.NONE_ANSWER],
            "a person",
            self.now,
            undecided,
        )
        self.revoked += self.forged
        self.forged = []

    @rule()
    def back_up(self):
        target = io.BytesIO()
        archive.write(target, archive.collect_members(self.data), None, self.now)
        self.backups.append((target.getvalue(), [*self.revoked]))

    def restore_backup(self, index):
        """Restore a backup, and return the certificates that were revoked when it was made."""
        content, revoked = self.backups[index % len(self.backups)]
        result = restore.restore(
            io.BytesIO(content), self.data, ask_passphrase=str, force=True, now=self.now
        )
        self.legitimate = {
            name: certificate
            for name, certificate in self.legitimate.items()
            if name not in result.foreign_clusters
        }
        self.invalidate_tokens()
        if result.key_source is not restore.KeySource.LOCAL:
            # The dashboard's password and link come from the backup.
            self.cookies = []
        self.token_stores = []  # nothing runs during a restore
        # The CA may still be the same, so an old token file would be valid.
        self.copies = [(name, content) for name, content in self.copies if name != TOKENS_FILE]
        self.start_enrolment()
        return [*revoked]

    @rule(index=st.integers(0, 9))
    def restore_on_same_host(self, index):
        if self.backups:
            self.restore_backup(index)

    @rule(index=st.integers(0, 9))
    def restore_on_new_host(self, index):
        """Later revocations may be undone; `restore` warns of this and prints the fix."""
        if not self.backups:
            return
        self.data = self.create_data_directory()
        self.etcd.reset()
        self.other_members = []
        self.revoked = self.restore_backup(index)
        self.legitimate = {
            name: certificate
            for name, certificate in self.legitimate.items()
            if self.accepts(certificate)
        }
        self.forged = []
        self.copies = []

    @rule(name=st.sampled_from(COPIED_FILES))
    def copy_file(self, name):
        if (self.data / name).exists():
            self.copies.append((name, (self.data / name).read_bytes()))

    @rule(index=st.integers(0, 9))
    def old_file_comes_back(self, index):
        if not self.copies:
            return
        name, content = self.copies[index % len(self.copies)]
        (self.data / name).write_bytes(content)
        server_certificates.ensure(self.data, self.now)  # the arbitrator checks its files

    @rule()
    def corrupt_revocation_list(self):
        (self.data / "pki" / "revoked").write_text("serial 5d3c")
        server_certificates.ensure(self.data, self.now)

    @rule(days=st.integers(-300, 300))
    def set_clock(self, days):
        self.now = datetime.now(UTC) + timedelta(days=days)

    def invalidate_tokens(self):
        self.tokens = [(token, created_at, True) for token, created_at, _ in self.tokens]

    @rule()
    def start_enrolment(self):
        """The previous enrolment process may still be running."""
        store = TokenStore(self.data)
        self.token_stores = [*self.token_stores[-1:], store]

    @rule(index=st.integers(0, 1))
    def create_token(self, index):
        store = self.token_stores[index % len(self.token_stores)]
        token = Token(secrets.token_bytes(8), secrets.token_bytes(16), bytes(32))
        with suppress(UserError):  # its authority was replaced
            store.save(
                store.current.with_new([(token, "office")], self.now.timestamp(), TOKEN_TTL_S)
            )
            self.tokens.append((token, self.now, False))

    def invalidate_cookies(self, *cookies):
        """Mark the given cookies as invalidated, or all cookies if none is given."""
        self.cookies = [
            (cookie, is_invalid or not cookies or cookie in cookies)
            for cookie, is_invalid in self.cookies
        ]

    @rule()
    def open_link(self):
        self.cookies.append((credentials.ensure_token(self.data), False))

    @rule()
    def log_in(self):
        if password := Credentials(self.data).password_id:
            credentials.ensure_token(self.data)
            cookie = Credentials(self.data).issue_read_cookie(password, LOGIN_TIME)
            self.cookies.append((cookie, False))

    @rule(index=st.integers(0, 9))
    def log_out(self, index):
        """Users who logged in through the link keep read access."""
        if self.cookies:
            cookie, _ = self.cookies[index % len(self.cookies)]
            Credentials(self.data).revoke_read_cookie(cookie)
            if cookie != Credentials(self.data).token:
                self.invalidate_cookies(cookie)

    @rule()
    def replace_link(self):
        credentials.create_read_token(self.data)
        self.invalidate_cookies()

    @rule()
    def replace_password(self):
        """Write the file directly, because hashing would dominate the run time."""
        (self.data / "dashboard").mkdir(mode=0o700, exist_ok=True)
        (self.data / "dashboard" / "password").write_text(secrets.token_hex(8))
        link = Credentials(self.data).token
        if logins := [cookie for cookie, _ in self.cookies if cookie != link]:
            self.invalidate_cookies(*logins)

    @rule()
    def invite_arbitrator(self):
        """A former member rejoins with its old files."""
        SharedFiles(self.data, LEDGER).share(self.etcd.term)
        other = (
            self.other_members.pop(0)
            if len(self.other_members) == MAX_ARBITRATORS - 1
            else self.create_data_directory()
        )
        group_join.accept(other, JOIN_URL, group_join.create_invitation(self.data, LEDGER))
        SharedFiles(other, LEDGER).fetch()
        self.other_members.append(other)

    @rule(index=st.integers(0, 9))
    def change_leader(self, index):
        """The new leader may have been off for long, and must rejoin if it lacks the new key."""
        if not self.other_members:
            return
        SharedFiles(self.data, LEDGER).share(self.etcd.term)
        other = self.other_members[index % len(self.other_members)]
        try:
            SharedFiles(other, LEDGER).fetch()
        except UserError:
            group_join.accept(other, JOIN_URL, group_join.create_invitation(self.data, LEDGER))
            SharedFiles(other, LEDGER).fetch()
        self.other_members[self.other_members.index(other)] = self.data
        self.data = other
        server_certificates.ensure(self.data, self.now)
        self.token_stores = []
        self.start_enrolment()

    @invariant()
    def invalidated_cookies_are_rejected(self):
        dashboard_credentials = Credentials(self.data)
        may_read = [
            cookie == dashboard_credentials.token
            or dashboard_credentials.is_login_cookie(cookie, LOGIN_TIME)
            for cookie, _ in self.cookies
        ]
        assert may_read == [not is_invalid for _, is_invalid in self.cookies]

    @invariant()
    def revoked_certificates_are_rejected(self):
        accepted = [
            certificate.subject for certificate in self.revoked if self.accepts(certificate)
        ]
        assert accepted == []

    @invariant()
    def legitimate_clusters_are_served(self):
        rejected = [
            name for name, certificate in self.legitimate.items() if not self.accepts(certificate)
        ]
        assert rejected == []

    @invariant()
    def invalidated_tokens_are_rejected(self):
        store = TokenStore(self.data)
        for token, created_at, is_invalid in self.tokens:
            if is_invalid or abs(self.now - created_at) > timedelta(seconds=TOKEN_TTL_S):
                with pytest.raises(UserError):
                    store.current.check(token, "office", self.now.timestamp())


TestRevocation = pytest.mark.slow(RevocationMachine.TestCase)
TestRevocation.settings = settings(
    max_examples=scale_examples(200),
    stateful_step_count=15,
    deadline=None,
    suppress_health_check=list(HealthCheck),
)
