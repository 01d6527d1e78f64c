"""Tests for revoking and removing a cluster, on a real arbitrator without enrolment or history."""

from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from datetime import date

import pytest
from starlette.testclient import TestClient

from tests.support.command_line import run_thirdvote
from tests.support.servers.arbitrator_process import arbitrator_process, ring
from tests.support.servers.dashboard import NOW, create_dashboard, log_in
from tests.support.waiting import poll_until
from thirdvote.certificates.arbitrator_client import (
    disconnect_revoked,
    fetch_and_record_certificates,
)
from thirdvote.common.snapshot import Snapshot
from thirdvote.control_client import ControlClient
from thirdvote.dashboard.notify.alerting.alerts import find_arbitrator_alerts
from thirdvote.dashboard.web.app import make_app

pytestmark = pytest.mark.slow

OPTIONS = ("--enroll-ssh", "off", "--enroll-https", "off", "--history", "off")


class Office:
    """The cluster "office", its arbitrator, and a browser that is logged in."""

    def __init__(self, start_arbitrator):
        self._start_arbitrator = start_arbitrator
        self.arbitrator = arbitrator = start_arbitrator()
        self.tls = arbitrator.client_context("office")
        dashboard = create_dashboard(arbitrator.data)
        settings = replace(dashboard.context.settings, control=str(arbitrator.control_path))
        dashboard.context = replace(dashboard.context, settings=settings)
        self.state = dashboard.context.live_state
        self.browser = TestClient(make_app(dashboard.context), headers={"Accept": "text/html"})
        self.csrf = log_in(self.browser, dashboard)

    def request(self, command, **fields):
        with ControlClient(self.arbitrator.control_path) as client:
            return client.request({"command": command, "cluster": "office", **fields})

    def poll(self):
        """Update the dashboard, and return the cluster's view if it is listed as offline."""
        offline = Snapshot(self.request("snapshot")["snapshot"]).offline
        self.state.clusters.clear()
        self.state.set_clusters((), NOW, offline)
        self.state.set_status(self.arbitrator.status())
        return self.state.all_clusters.get("office")

    def submit(self, action, **fields):
        return self.browser.post(f"/act/{action}", data={"csrf": self.csrf, **fields}).text

    def revoke(self, certificate="office"):
        return self.submit("revoke", certificate=certificate, confirmation=certificate)

    def restart(self):
        self.arbitrator.stop()
        self.arbitrator = self._start_arbitrator()

    @contextmanager
    def connected(self):
        with self.arbitrator.node() as one, self.arbitrator.node() as two:
            for node_id, node in enumerate((one, two), start=1):
                node.join(b"office", node_id, self.tls)
                node.send_node_lists(ring(1, 1), (1, 2), (1, 2))
            for node in (one, two):
                while type(node.receive()).__name__ != "VoteInfo":
                    pass
            self.request("name-nodes", names=[{"node": 2, "name": "pve2"}])
            self.request("may-be-off", node=2)
            yield

    def retry(self):
        """Let a node present its revoked certificate often enough for an alert."""
        for _ in range(3):
            with self.arbitrator.node() as node, suppress(OSError, EOFError, AssertionError):
                node.join(b"office", 1, self.tls)
        poll_until(lambda: self.arbitrator.status()["refused"], "the node is refused")
        self.poll()

    def has_warning(self):
        is_shown = 'id="refused"' in self.browser.get("/").text
        assert is_shown == bool(find_arbitrator_alerts(self.state.status, (), date.min))
        return is_shown


@pytest.fixture
def office(tmp_path):
    with ExitStack() as stack:
        yield Office(lambda: stack.enter_context(arbitrator_process(tmp_path, *OPTIONS)))


def test_revoked_cluster_is_listed_until_it_is_removed(office, capsys):
    with office.connected():
        assert "The certificate is revoked" in office.revoke()
        poll_until(office.poll, "the cluster is offline")
    assert "No valid certificate was left" in office.revoke()
    office.restart()

    view = office.poll()
    assert (view.revoked, view.condition.health, view.may_be_off) == (True, "odd", (2,))
    assert [entry.name for entry in view.names] == ["pve2"]
    assert "Remove the cluster" in office.browser.get("/").text
    office.retry()
    assert not office.has_warning()

    assert "stay valid" not in office.submit("forget", cluster="office")
    assert office.poll() is None
    assert not office.has_warning()
    office.restart()
    office.retry()
    assert office.poll() is None
    assert not office.has_warning()
    assert run_thirdvote("status", "--control", office.arbitrator.control_path) == 0
    assert "is refused" not in capsys.readouterr().out


def test_cluster_that_was_revoked_while_off_is_reported(office):
    with office.connected():
        pass
    poll_until(office.poll, "the cluster is offline")
    office.submit("revoke", certificate="office", confirmation="office", force="on")
    office.retry()
    assert office.has_warning()
    office.submit("dismiss", cluster="office")
    assert not office.has_warning()


def test_cluster_that_is_removed_while_off_is_silent(office):
    with office.connected():
        pass
    poll_until(office.poll, "the cluster is offline")
    command = ["ca", "revoke", "office", "--remove", "--force", "--data", office.arbitrator.data]
    assert run_thirdvote(*command, "--control", office.arbitrator.control_path) == 0
    office.retry()
    assert not office.has_warning()


def test_revoking_one_certificate_removes_no_cluster(office):
    with office.connected():
        serial = office.request("certificates")["certificates"][0]["serial_number"]
        office.revoke(serial)
        assert poll_until(office.poll, "the cluster is offline").revoked


def test_only_remove_forgets_a_revoked_cluster(office):
    arbitrator = office.arbitrator
    command = ["ca", "revoke", "office", "--data", arbitrator.data]
    command += ["--control", arbitrator.control_path]
    with office.connected():
        assert run_thirdvote(*command) == 0
        poll_until(office.poll, "the cluster is offline")
    assert run_thirdvote(*command) == 0
    # Enrolment does this when a node gives its certificate back, after a failed reconnection.
    disconnect_revoked(arbitrator.control_path, "office")

    view = office.poll()
    assert view is not None
    assert (view.revoked, view.may_be_off) == (True, (2,))

    assert view.condition.steps[-1].command == "thirdvote ca revoke office --remove"
    assert run_thirdvote(*command, "--remove") == 0
    assert office.poll() is None


def test_removed_cluster_can_still_be_revoked(office):
    with office.connected():
        fetch_and_record_certificates(office.arbitrator.data, office.arbitrator.control_path)
        assert "still uses this arbitrator" in office.submit("dismiss", cluster="office")
    poll_until(office.poll, "the cluster is offline")
    page = office.submit("forget", cluster="office", next="/certificates")
    assert "stay valid" in page
    assert 'name="certificate" value="office"' in page
    office.restart()
    assert office.poll() is None

    with office.connected():
        pass
    assert not poll_until(office.poll, "the cluster is offline").revoked
    office.submit("revoke", certificate="office", confirmation="office", force="on")
    assert office.poll() is None
    assert '"value">revoked<' in office.browser.get("/certificates").text
