"""Tests for etcd authentication, against each etcd version."""

import time
from contextlib import contextmanager

import pytest

from tests.support.samples.tls_material import make_authority
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S
from tests.support.servers.etcd import INSTALLED, needs_etcd, run_etcd
from thirdvote.core.settings.etcd_url import parse_etcd_url
from thirdvote.extras.group import etcd_operations
from thirdvote.extras.group.etcd import EtcdClient, EtcdError
from thirdvote.extras.group.etcd_operations import Candidate, Group

VERSIONS = [
    pytest.param(INSTALLED, marks=pytest.mark.promise, id="installed"),
    pytest.param("trixie", marks=pytest.mark.versions),
    pytest.param("sid", marks=pytest.mark.versions),
]

pytestmark = [pytest.mark.slow, needs_etcd, pytest.mark.parametrize("version", VERSIONS)]

ROOT = ("--user", "root:root")
CANDIDATE = Candidate(Group("default"), lease=5, lease_s=3, name="a", since="")
ENABLE_AUTH_COMMANDS = """\
user add root:root
user grant-role root root
role add votes
role grant-permission votes --prefix=true readwrite /thirdvote/
user add arbiter:its-secret
user grant-role arbiter votes
auth enable"""


class RealPoller:
    """An arbitrator that polls for the leader, which requires write permission."""

    def __init__(self, url):
        self.client = EtcdClient(parse_etcd_url(url))

    def poll(self):
        return self.client.run(etcd_operations.confirm(CANDIDATE, term=1), WAIT_TIMEOUT_S)

    def poll_until_success(self):
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while True:
            try:
                return self.poll()
            except EtcdError:
                assert time.monotonic() < deadline


@pytest.fixture
def password(tmp_path):
    (tmp_path / "password").write_text("its-secret\n")
    return tmp_path / "password"


@contextmanager
def real_etcd_with_users(directory, version, *options, tls=(), ctl_options=()):
    """Run etcd with authentication enabled."""
    with run_etcd(directory, tls=tls, options=options, version=version) as etcd:
        for command in ENABLE_AUTH_COMMANDS.splitlines():
            etcd.ctl(*command.split(), options=ctl_options)
        yield etcd


@pytest.mark.slow
def test_expired_token_is_renewed(version, tmp_path, password):
    with real_etcd_with_users(tmp_path, version, "--auth-token-ttl", "1") as etcd:
        poller = RealPoller(f"etcd://arbiter@{etcd.hosts}?password-file={password}")
        poller.poll()
        time.sleep(2.5)  # etcd removes expired tokens every second
        poller.poll()


def test_changed_password_is_reloaded(version, tmp_path, password):
    with real_etcd_with_users(tmp_path, version) as etcd:
        poller = RealPoller(f"etcd://arbiter@{etcd.hosts}?password-file={password}")
        poller.poll()

        etcd.ctl("user", "passwd", "arbiter", "--interactive=false", options=ROOT, text="another\n")
        with pytest.raises(EtcdError, match="refuses the password of arbiter"):
            poller.poll()

        password.write_text("another")
        poller.poll()


def server_tls_options(authority, certificate):
    """Return the options that make etcd require client certificates."""
    identity = ("--cert-file", str(certificate), "--key-file", str(certificate))
    return (*identity, "--client-cert-auth", "--trusted-ca-file", str(authority.path))


def etcdctl_tls_options(certificate):
    return ("--insecure-skip-tls-verify", "--cert", str(certificate), "--key", str(certificate))


def test_client_certificate_works_with_password_and_jwt(version, tmp_path, password):
    authority = make_authority(tmp_path / "ca")
    server = authority.issue("127.0.0.1", hosts=("localhost",))
    client = authority.issue("an ordinary name")
    tls = server_tls_options(authority, server)
    (tmp_path / "sign").write_text("a secret of etcd")
    jwt = ("--auth-token", f"jwt,sign-method=HS256,priv-key={tmp_path / 'sign'},ttl=5m")
    ctl_options = etcdctl_tls_options(client)

    with real_etcd_with_users(tmp_path, version, *jwt, tls=tls, ctl_options=ctl_options) as etcd:
        files = f"ca={authority.path}&cert={client}&key={client}"
        poller = RealPoller(
            f"etcds://arbiter@{etcd.hosts.replace('127.0.0.1', 'localhost')}?{files}&"
            f"password-file={password}"
        )
        poller.poll()

        etcd.ctl(
            "user", "add", "somebody:else", options=(*ctl_options, *ROOT)
        )  # invalidates all tokens
        poller.poll()


def test_client_certificate_identifies_user(version, tmp_path):
    authority = make_authority(tmp_path / "ca")
    server = authority.issue("127.0.0.1", hosts=("localhost",))
    client = authority.issue("arbiter")
    unknown_user = authority.issue("stranger")
    tls = server_tls_options(authority, server)
    ctl_options = etcdctl_tls_options(client)

    with real_etcd_with_users(tmp_path, version, tls=tls, ctl_options=ctl_options) as etcd:
        url = f"etcds://{etcd.hosts.replace('127.0.0.1', 'localhost')}?ca={authority.path}"
        RealPoller(f"{url}&cert={client}&key={client}").poll()
        with pytest.raises(EtcdError, match="does not let this arbitrator write its keys"):
            RealPoller(f"{url}&cert={unknown_user}&key={unknown_user}").poll()


def test_client_recovers_after_snapshot_restore(version, tmp_path, password):
    with real_etcd_with_users(tmp_path, version) as etcd:
        url = f"etcd://arbiter@{etcd.hosts}?password-file={password}"
        etcd.ctl("snapshot", "save", str(tmp_path / "snapshot"), options=ROOT)
        earlier_poller = RealPoller(url)
        for _ in range(30):
            earlier_poller.poll()
        poller = RealPoller(url)
        poller.poll()  # its token is newer than the snapshot

        etcd.restore(tmp_path / "snapshot")
        poller.poll_until_success()


def test_status_and_compaction_as_unprivileged_user(version, tmp_path, password):
    """Newer etcd versions let only root read the version and compact revisions."""
    with real_etcd_with_users(tmp_path, version) as etcd:
        poller = RealPoller(f"etcd://arbiter@{etcd.hosts}?password-file={password}")
        poller.client.run(etcd_operations.campaign(CANDIDATE), WAIT_TIMEOUT_S)
        assert poller.client.read_member_state(WAIT_TIMEOUT_S).has_leader

        may_compact = poller.client.compact(poller.client.revision, WAIT_TIMEOUT_S)
        assert may_compact is (version != "sid")  # Debian sid has such a version
        assert poller.client.has_revision(1, WAIT_TIMEOUT_S) is not may_compact
