"""Tests for admitting one cluster per window, by password or by token.

They run the real enrolment process with SSH and HTTPS clients. A "node" is the HTTPS client that
the join command runs. Its `vote_port` checks the token, so it raises if the token is not valid.

`enrolment.ask` sends a command to the control socket. Tests that need a fake clock or a fault use
`run_https_service`, which runs the service in this process.
"""

from __future__ import annotations

import asyncio
import time

import pytest

from tests.support.openssh_client import OpenSshClient, needs_openssh
from tests.support.ports import free_port
from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.enrolment_https import extract_join_url, run_https_service
from tests.support.servers.enrolment_process import enrolment_process
from thirdvote.certificates import files, inventory, paths
from thirdvote.common.children.enrolment_settings import EnrolmentSettings
from thirdvote.core.portable import join_url
from thirdvote.core.portable.quoting import format_command
from thirdvote.core.settings import OFF
from thirdvote.enrolment.context import EnrolmentContext
from thirdvote.enrolment.window_manager import WindowManager
from thirdvote.errors import UserError
from thirdvote.node_setup.enrol.token_enrolment import TokenEnrolment

pytestmark = pytest.mark.slow

DAY_S = 86_400


@pytest.fixture
def enrolment(tmp_path):
    with enrolment_process(tmp_path, enroll_https=f"127.0.0.1:{free_port()}") as process:
        process.wait_for("https listens on")
        yield process


def node_from_reply(reply):
    """Return a node that has the join command and has fetched the CA certificate."""
    return node_from_url(join_url.parse(extract_join_url(reply["join_command"])))


def node_from_url(url):
    """Return a node that has fetched the CA certificate from this join URL."""
    client = TokenEnrolment(url)
    client.fetch_authority()
    return client


def enroll_by_password(directory, enrolment, reply, cluster):
    """Do what `pvecm qdevice setup` does over SSH, and return the result of signing."""
    client = OpenSshClient(directory / cluster, "127.0.0.1", enrolment.port, reply["password"])
    crq = directory / "qdevice-net-node.crq"
    crq.write_bytes(make_csr(cluster))
    assert client.copy_id().returncode == 0
    assert client.scp(crq, client.remote_path("/tmp")).returncode == 0
    return client.batch(
        "corosync-qnetd-certutil", "-s", "-c", "/tmp/qdevice-net-node.crq", "-n", cluster
    )


def run_command(harness, command, **fields):
    """Run a control command of an in-process service, and return its reply."""
    return harness.run(harness.service.commands()[command](fields))


def unrevoked_clusters(data):
    """Return the cluster name of each certificate that is not revoked."""
    return [
        entry.cluster
        for entry in inventory.load(paths.pki_layout(data).path)
        if entry.revoked_at is None
    ]


@needs_openssh
def test_using_token_binds_window_to_cluster(tmp_path, enrolment):
    reply = enrolment.ask("open")
    node = node_from_reply(reply)
    assert node.vote_port("web") == 5403

    node.request_certificate("web", make_csr("web"))
    other_cluster = enroll_by_password(tmp_path, enrolment, reply, "db")
    assert "was taken by the cluster 'web', not for 'db'" in other_cluster.stderr

    same_cluster = enroll_by_password(tmp_path, enrolment, reply, "web")
    assert same_cluster.returncode == 0

    node.confirm_certificate("web")
    (window,) = enrolment.windows()
    assert window["taken_by"] == "web"
    assert window["done"] is True
    assert window["signed"] == 2


@needs_openssh
def test_using_password_binds_token_to_cluster(tmp_path, enrolment):
    reply = enrolment.ask("open")
    signing = enroll_by_password(tmp_path, enrolment, reply, "web")
    assert signing.returncode == 0

    taken = "was taken by the cluster 'web', but the corosync"
    with pytest.raises(UserError, match=taken):
        node_from_reply(reply).vote_port("db")
    with pytest.raises(UserError, match=taken):
        node_from_reply(reply).request_certificate("db", make_csr("db"))

    node_from_reply(reply).request_certificate("web", make_csr("web"))
    assert unrevoked_clusters(enrolment.data) == ["web", "web"]


def test_closing_a_window_ends_its_token(enrolment):
    """Spaces around the cluster's name are ignored, and the hint quotes the name for a shell."""
    reply = enrolment.ask("open", cluster=" bob's lab ")
    with pytest.raises(UserError, match='is for the cluster "bob\'s lab"'):
        node_from_reply(reply).vote_port("db")

    enrolment.ask("close", cluster="bob's lab ")

    with pytest.raises(UserError, match="was revoked") as caught:
        node_from_reply(reply).vote_port("bob's lab")
    open_command = format_command("thirdvote", "enroll", "open", "--cluster", "bob's lab")
    assert caught.value.hint == f"make another one on the arbitrator: {open_command}"


def invite_two_nodes(enrolment):
    """Return a node invited through a window and one invited with a token."""
    replies = {
        "web": enrolment.ask("open", cluster="web"),
        "db": enrolment.ask("token", cluster="db"),
    }
    return [(node_from_reply(reply), cluster) for cluster, reply in replies.items()]


def test_close_revokes_all_windows_and_tokens(enrolment):
    """A node in the middle of joining also loses its certificate."""
    waiting = invite_two_nodes(enrolment)
    in_progress = invite_two_nodes(enrolment)
    for node, cluster in in_progress:
        node.request_certificate(cluster, make_csr(cluster))

    enrolment.ask("close")

    assert unrevoked_clusters(enrolment.data) == []
    for node, cluster in waiting + in_progress:
        with pytest.raises(UserError, match="was revoked"):
            node.vote_port(cluster)
    for node, cluster in in_progress:
        with pytest.raises(UserError, match="has no certificate that could be given back or kept"):
            node.confirm_certificate(cluster)
    assert enrolment.windows() == []
    assert enrolment.ask("status")["status"]["https"]["tokens"] == []


def fail_disk_full(*_):
    raise UserError("no space left on device")


@pytest.mark.parametrize(
    ("is_disk_full", "error"),
    [(False, "was revoked"), (True, "does not know this token")],
    ids=["fast clock", "fast clock and full disk"],
)
def test_close_revokes_despite_full_disk_or_fast_clock(tmp_path, monkeypatch, is_disk_full, error):
    """A token that seems to have expired must not become valid when the clock is corrected."""
    with run_https_service(tmp_path) as harness:
        node = node_from_url(harness.token("web"))

        with monkeypatch.context() as patch:
            if is_disk_full:
                patch.setattr(files, "write", fail_disk_full)
            harness.clock.now += DAY_S
            run_command(harness, "close")
            harness.clock.now -= DAY_S

        with pytest.raises(UserError, match=error):
            node.vote_port("web")


def test_close_revokes_tokens_while_https_is_off(tmp_path):
    with run_https_service(tmp_path) as harness:
        node = node_from_url(harness.token("web"))
        settings = EnrolmentSettings(data=str(tmp_path), enroll_https=OFF)
        context_without_https = EnrolmentContext(settings, harness.service._context.report)
        close_windows = WindowManager(context_without_https).commands()["close"]

        asyncio.run(close_windows({}))

        with pytest.raises(UserError, match="was revoked"):
            node.vote_port("web")


def test_close_keeps_certificate_of_joined_cluster(enrolment):
    node = node_from_reply(enrolment.ask("open"))
    node.request_certificate("web", make_csr("web"))
    node.confirm_certificate("web")
    enrolment.ask("close")

    assert unrevoked_clusters(enrolment.data) == ["web"]


def test_cluster_name_with_slash_joins_by_token(enrolment):
    """The stock tools cannot enroll it, because they name a file after the cluster."""
    reply = enrolment.ask("open", cluster="office/2", replace=True)
    assert reply["password"] is None
    assert reply["port"] == 0
    first_warning = reply["warnings"][0]
    assert "has a slash" in first_warning

    node_from_reply(reply).request_certificate("office/2", make_csr("office/2"))
    assert unrevoked_clusters(enrolment.data) == ["office/2"]


def test_older_certificates_are_replaced(enrolment):
    first = node_from_reply(enrolment.ask("open", replace=False))
    first.request_certificate("web", make_csr("web"))
    assert unrevoked_clusters(enrolment.data) == ["web"]
    first.confirm_certificate("web")

    # The old certificate stays valid until the new one is confirmed.
    second = node_from_reply(enrolment.ask("open", replace=True))
    second.request_certificate("web", make_csr("web"))
    assert unrevoked_clusters(enrolment.data) == ["web", "web"]
    second.confirm_certificate("web")
    assert unrevoked_clusters(enrolment.data) == ["web"]


def test_certificate_can_be_kept_after_window_expires(tmp_path):
    with run_https_service(tmp_path) as harness:
        reply = run_command(harness, "open", for_s=60)
        node = node_from_reply(reply)
        node.request_certificate("web", make_csr("web"))
        harness.clock.now += 60

        with pytest.raises(UserError, match="expired"):
            node_from_reply(reply).vote_port("web")

        node.confirm_certificate("web")
        with pytest.raises(UserError, match="was used at"):
            node_from_reply(reply).vote_port("web")


def test_closing_time_is_in_utc(tmp_path, monkeypatch):
    with monkeypatch.context() as patch, run_https_service(tmp_path) as harness:
        patch.setenv("TZ", "CET-1")
        time.tzset()
        reply = run_command(harness, "open")
    time.tzset()

    assert reply["window"]["until"].endswith("+00:00")


def test_window_is_open_again_after_a_restart(tmp_path):
    with run_https_service(tmp_path) as harness:
        reply = run_command(harness, "open", replace=True)
        node_from_reply(reply).request_certificate("web", make_csr("web"))
        address = harness.service.status()["listen"]

    with run_https_service(tmp_path, address) as harness:
        (window,) = harness.service.status()["windows"]
        assert window["taken_by"] == "web"
        assert window["replace"] is True
        assert window["signed"] == 1
        assert window["until"] == reply["window"]["until"]

        # The token still works, and the new certificate replaces the unconfirmed one.
        node = node_from_reply(reply)
        node.request_certificate("web", make_csr("web"))
        assert unrevoked_clusters(tmp_path) == ["web"]

        run_command(harness, "close")
        with pytest.raises(UserError, match="was revoked"):
            node.vote_port("web")


def test_window_needs_at_least_one_endpoint(tmp_path):
    with run_https_service(tmp_path) as harness:
        harness.run(harness.service.stop())

        with pytest.raises(UserError, match="not listening"):
            run_command(harness, "open")
        assert harness.service.status()["windows"] == []


def test_password_is_offered_while_https_does_not_listen(tmp_path):
    """If one endpoint fails, the reply has a warning and offers the other endpoint."""

    def open_fake_ssh_endpoint(*window):
        return {"password": "a password", "port": 22}

    with run_https_service(tmp_path) as harness:
        harness.service._windows.open_hooks.append(open_fake_ssh_endpoint)
        harness.run(harness.service.stop())

        reply = run_command(harness, "open")

    assert reply["password"] == "a password"
    assert reply["join_command"] is None
    assert "not listening" in reply["warnings"][0]
