"""Tests for the files that a group shares, with real arbitrator processes and a real etcd.

The tests share one etcd, so each uses a group name of its own.
"""

import hashlib
import json
import os
import re
import signal
import ssl
from contextlib import ExitStack, suppress
from dataclasses import replace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID

from tests.e2e.lab.settled_group import wait_until_settled
from tests.support.ports import free_port
from tests.support.rights import needs_other_users
from tests.support.servers.arbitrator_process import (
    arbitrator_process,
    ring,
    run_failing_arbitrator,
)
from tests.support.servers.etcd import needs_etcd, run_etcd
from tests.support.servers.group_members import (
    copy_group_key,
    is_leader,
    run_on_member,
    wait_for_group,
    wait_until_leader,
)
from thirdvote.certificates import cluster_certificates, server_certificates
from thirdvote.control_client import ControlClient
from thirdvote.core.portable.join_url import parse
from thirdvote.core.protocol.messages import InitReply
from thirdvote.errors import UserError
from thirdvote.node_setup.enrol.token_enrolment import TokenEnrolment

pytestmark = [pytest.mark.slow, needs_etcd]

OTHER_USER = 65_534


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    with run_etcd(tmp_path_factory.mktemp("etcd")) as server:
        yield server


@pytest.fixture
def start(tmp_path):
    """A function that starts an arbitrator, which is stopped at the end of the test."""
    with ExitStack() as stack:

        def start_arbitrator(name, url, *options):
            return stack.enter_context(
                arbitrator_process(tmp_path / name, "--ledger", url, *options)
            )

        yield start_arbitrator


def kill_leader(first, second):
    """Kill the leader once the standby has seen it prove that it has the group's new key.

    Without that proof, the standby would wait for a minute.
    """
    assert wait_until_settled(first, second) is first
    first.stop(signal.SIGKILL)


def wait_for_ca_key(arbitrator):
    wait_for_group(lambda: (arbitrator.data / "pki" / "ca.key").exists())


def test_second_arbitrator_accepts_nodes_of_the_first(start, etcd, tmp_path):
    first = wait_until_leader(start("a", etcd.url("nodes")))
    copy_group_key(first, tmp_path / "b")
    second = start("b", etcd.url("nodes"))
    context = first.client_context("pair")
    wait_for_ca_key(second)

    kill_leader(first, second)
    wait_until_leader(second)

    with second.node() as node:
        assert isinstance(node.join(b"pair", 1, context), InitReply)
        assert isinstance(node.socket, ssl.SSLSocket)
    for name in ("ca.key", "server.key", "inventory.db"):
        original = first.data / "pki" / name
        copy = second.data / "pki" / name
        if original.exists():
            assert copy.read_bytes() == original.read_bytes()
            assert copy.stat().st_mode & 0o777 == 0o600


def test_timeouts_and_switches_survive_a_leader_change(start, etcd, tmp_path):
    first = wait_until_leader(start("a", etcd.url("times")))
    copy_group_key(first, tmp_path / "b")
    second = start("b", etcd.url("times"))
    context = first.client_context("pair")
    with first.node() as node, ControlClient(first.control_path) as client:
        node.join(b"pair", 1, context)
        node.send_node_lists(ring(1, 1), configured=(1, 2), members=(1,))
        client.request({"command": "may-be-off", "cluster": "pair", "node": 2})
        times = {"token": 5000, "timeout": 2000, "sync_timeout": 30_000, "wait_for_all": False}
        client.request({"command": "tell-times", "cluster": "pair", "times": times})
    names_file = second.data / "names.jsonl"
    wait_for_group(lambda: names_file.exists() and '"token": 5000' in names_file.read_text())

    kill_leader(first, second)
    wait_until_leader(second)

    with second.node() as node:
        node.join(b"pair", 1, context)
        assert second.clusters()["pair"]["times"]["token_ms"] == 5000
        assert second.clusters()["pair"]["may_be_off"] == [2]


def test_stopping_leader_shares_its_last_report(start, etcd, tmp_path):
    first = wait_until_leader(start("a", etcd.url("last")))
    copy_group_key(first, tmp_path / "b")
    second = start("b", etcd.url("last"))
    wait_for_group(lambda: (second.data / "group.files").exists())
    with ControlClient(first.control_path) as client:
        times = {"token": 5000, "timeout": 2000, "sync_timeout": 30_000}
        client.request({"command": "tell-times", "cluster": "pair", "times": times})
        client.request({"command": "shutdown"})

    wait_until_leader(second)

    assert '"token": 5000' in (second.data / "names.jsonl").read_text()


def test_arbitrator_with_another_ca_is_rejected(start, etcd, tmp_path):
    first = wait_until_leader(start("a", etcd.url("other")))
    wait_for_group(lambda: (first.data / "group.files").exists())

    other = run_failing_arbitrator(tmp_path / "b", "--ledger", etcd.url("other"))

    assert "thirdvote enroll arbitrator" in other.log()
    assert "begin another group" in other.log()
    assert not (other.data / "pki").exists()
    # The rejected arbitrator counts as stopped, not as missing.
    wait_for_group(lambda: get_member_states(first) == {"leads", "stopped"})


def get_member_states(arbitrator):
    return {member["state"] for member in arbitrator.status()["group"]["members"]}


def test_standby_logs_files_that_it_moves_aside(start, etcd, tmp_path):
    first = wait_until_leader(start("a", etcd.url("put-aside")))
    copy_group_key(first, tmp_path / "b")
    second = start("b", etcd.url("put-aside"))
    wait_for_ca_key(second)

    (second.data / "pki" / "note").write_text("b")
    (first.data / "pki" / "note").write_text("a")

    second.wait_for_log("The files that only this arbitrator had are in", "pki/note")


def test_killed_leader_leaves_no_enrolment_socket(start, etcd, tmp_path):
    first = wait_until_leader(start_with_https(start, "a", etcd.url("killed")))
    copy_group_key(first, tmp_path / "b")
    second = start_with_https(start, "b", etcd.url("killed"))
    wait_for_group(lambda: (first.data / "enroll.sock").exists())
    wait_for_ca_key(second)

    kill_leader(first, second)
    wait_until_leader(second)
    first.start()
    wait_for_group(lambda: is_leader(first) is False)

    # A command would otherwise connect to a socket on which nothing listens.
    assert not (first.data / "enroll.sock").exists()


def start_with_https(start, name, url, *options):
    return start(name, url, "--enroll-https", f"127.0.0.1:{free_port()}", *options)


def create_join_url(leader):
    """Return a URL with which another arbitrator can join the group."""
    result = run_on_member(leader, "enroll", "arbitrator", "--json")
    return json.loads(result.stdout)["url"]


def test_arbitrator_joins_with_one_command(start, etcd, tmp_path):
    first = wait_until_leader(start_with_https(start, "a", etcd.url("joined")))
    result = run_on_member(first, "enroll", "arbitrator")
    assert result.returncode == 0, result.stderr
    url = re.search(r"echo (\S+) \| thirdvote serve --join -", result.stdout)[1]
    assert "other hosts cannot reach etcd" in result.stdout

    (tmp_path / "url").write_text(f"{url}\n")
    with arbitrator_process(tmp_path / "b", "--join", str(tmp_path / "url")) as second:
        wait_for_group(lambda: is_leader(second) is False)
        wait_for_ca_key(second)
        assert (second.data / "group.key").stat().st_mode & 0o777 == 0o600

    # A service would restart with the same command line.
    with arbitrator_process(tmp_path / "b", "--join", url) as second:
        wait_for_group(lambda: is_leader(second) is False)

    # The option is no longer needed.
    with arbitrator_process(tmp_path / "b") as second:
        wait_for_group(lambda: is_leader(second) is False)

        rejected = run_on_member(first, "serve", "--join", url, data=tmp_path / "c")
        assert "the token was used" in rejected.stderr
        kill_leader(first, second)
        wait_until_leader(second)


def test_enroll_commands_work_on_a_standby(start, etcd, tmp_path):
    """The command runs on the leader, and prints the leader's addresses."""
    first = wait_until_leader(
        start_with_https(start, "a", etcd.url("anywhere"), "--enroll-address", "192.0.2.77")
    )
    copy_group_key(first, tmp_path / "b")
    second = start_with_https(start, "b", etcd.url("anywhere"))
    assert wait_until_settled(first, second) is first

    opened = run_on_member(second, "enroll", "open", "--cluster", "office", "--json")
    assert opened.returncode == 0, opened.stderr
    assert "leads, so this command runs there" in opened.stderr
    https = json.loads(run_on_member(first, "enroll", "status", "--json").stdout)["https"]
    assert https["windows"] == [json.loads(opened.stdout)["window"]]

    token = run_on_member(second, "enroll", "token", "office")
    _, _, leader_port = https["listen"].rpartition(":")
    assert re.search(rf"echo https://\S+:{leader_port}/", token.stdout), token.stderr

    reopened = run_on_member(second, "enroll", "open", "--cluster", "office", "--replace")
    assert "//192.0.2.77:" in reopened.stdout
    assert "warning" not in reopened.stdout + reopened.stderr

    rejected = run_on_member(second, "enroll", "open", "--cluster", "no\nname")
    assert rejected.returncode != 0
    assert rejected.stderr.count("error:") == 1

    closed = run_on_member(second, "enroll", "close")
    assert "closed: window 2" in closed.stdout


def test_old_tokens_are_rejected_after_a_leader_change(start, etcd, tmp_path):
    """A used token stays invalid. A new CA ends the group's join URL, which gives out all keys."""
    first = wait_until_leader(start_with_https(start, "a", etcd.url("spent")))
    url = json.loads(run_on_member(first, "enroll", "token", "pair", "--json").stdout)["url"]
    copy_group_key(first, tmp_path / "b")
    second = start_with_https(start, "b", etcd.url("spent"))

    # Use up the cluster's token.
    node = TokenEnrolment(parse(url))
    node.fetch_authority()
    signed = node.request_certificate("pair", make_request("pair"))
    assert "BEGIN CERTIFICATE" in signed
    node.confirm_certificate("pair")

    # Create the group's URL, and then a new CA.
    group_url = create_join_url(first)
    assert run_on_member(first, "ca", "renew", "--authority").returncode == 0
    new_ca_pem = (first.data / "pki" / "ca.crt").read_text()
    fingerprint = hashlib.sha256(ssl.PEM_cert_to_DER_cert(new_ca_pem)).digest()

    kill_leader(first, second)
    wait_until_leader(second)

    def enrolment_with_new_ca(old_url):
        """Point a URL at the new leader and its CA, so that only the old secret is tested."""
        https_address = second.command[second.command.index("--enroll-https") + 1]
        _, _, port = https_address.rpartition(":")
        parsed = parse(old_url)
        token = replace(parsed.token, fingerprint=fingerprint)
        return TokenEnrolment(replace(parsed, port=int(port), token=token))

    spent_enrolment = enrolment_with_new_ca(url)
    wait_for_group(lambda: try_fetch_authority(spent_enrolment))
    with pytest.raises(UserError, match="the arbitrator does not know this token"):
        spent_enrolment.request_certificate("pair", make_request("pair"))

    group_enrolment = enrolment_with_new_ca(group_url)
    group_enrolment.fetch_authority()
    with pytest.raises(UserError, match="the arbitrator does not know this token"):
        group_enrolment.join_group()


def try_fetch_authority(enrolment):
    """Return the CA certificate, or None while the port is closed."""
    with suppress(UserError):
        return enrolment.fetch_authority()


def make_request(cluster):
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, cluster)])
    return (
        x509.CertificateSigningRequestBuilder()
        .subject_name(name)
        .sign(key, hashes.SHA256())
        .public_bytes(Encoding.DER)
    )


def test_unused_arbitrator_can_join_a_group(start, etcd, tmp_path):
    """Installing the package starts a standalone arbitrator."""
    first = wait_until_leader(start_with_https(start, "a", etcd.url("unused")))
    url = create_join_url(first)
    with arbitrator_process(tmp_path / "b") as alone:
        alone.wait_for_log("started")

    with arbitrator_process(tmp_path / "b", "--join", url) as second:
        wait_for_group(lambda: is_leader(second) is False)
        kill_leader(first, second)
        wait_until_leader(second)

        group_ca = (first.data / "pki" / "ca.crt").read_bytes()
        assert (second.data / "pki" / "ca.crt").read_bytes() == group_ca
        assert not second.has_logged("a ledger of its own")


@needs_other_users
def test_root_joins_on_behalf_of_the_service_user(start, etcd, tmp_path):
    first = wait_until_leader(start_with_https(start, "a", etcd.url("service")))
    url = create_join_url(first)
    data = tmp_path / "b"
    data.mkdir()
    os.chown(data, OTHER_USER, OTHER_USER)

    joined = run_on_member(first, "serve", "--join", url, data=data)

    assert joined.returncode == 0, joined.stderr
    assert f"start it as user {OTHER_USER}" in joined.stdout, joined.stderr
    assert {path.stat().st_uid for path in data.iterdir()} == {OTHER_USER}


def test_directory_with_other_certificates_cannot_join(start, etcd, tmp_path):
    first = wait_until_leader(start_with_https(start, "a", etcd.url("aside")))
    url = create_join_url(first)
    server_certificates.ensure(tmp_path / "b")
    cluster_certificates.sign(tmp_path / "b", make_request("pair"), "pair")

    rejected = run_on_member(first, "serve", "--join", url, data=tmp_path / "b")

    assert rejected.returncode != 0
    assert f"mv {tmp_path / 'b'} {tmp_path / 'b'}.old" in rejected.stderr
    assert not (tmp_path / "b" / "group.key").exists()
