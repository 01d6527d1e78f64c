"""Tests for the token with which another arbitrator joins the group.

The HTTPS service is real. The group's backend, which would need etcd, is a fake.
"""

import pytest

from tests.support.enrolment_client import Response, post_json, request_certificate
from tests.support.servers.enrolment_https import run_https_service
from thirdvote.core.portable import join_url
from thirdvote.enrolment import context
from thirdvote.errors import UserError

INVITATION = {"ledger": "etcd://192.0.2.5:2379"}


class FakeGroupBackend:
    """Returns `INVITATION`, and fails to share files while `error` is set."""

    def __init__(self):
        self.error = None

    def share_files(self, data, ledger, term):
        if self.error is not None:
            raise self.error

    def create_invitation(self, data, ledger, ca_fingerprint):
        return INVITATION


@pytest.fixture
def backend(monkeypatch):
    backend = FakeGroupBackend()
    monkeypatch.setattr(context, "get_group_backend", lambda in_group: backend)
    return backend


@pytest.fixture
def leader(tmp_path, backend):
    with run_https_service(tmp_path, term=1, ledger=INVITATION["ledger"]) as running:
        yield running


def invite(harness):
    """Run `thirdvote enroll arbitrator`, and return the URL that it prints."""
    response = harness.run(harness.service.commands()["arbitrator"]({}))
    return join_url.parse(response["url"])


def join_group(harness, token):
    return post_json(harness, {"token": token.text}, "/arbitrator")


def test_invitation_admits_one_arbitrator(leader):
    url = invite(leader)
    assert (url.host, url.port) == ("127.0.0.1", leader.port)

    assert join_group(leader, url.token) == Response(200, INVITATION)

    repeated = join_group(leader, url.token)
    assert repeated.status == 403
    assert repeated.body["error"].startswith("the token was used at ")
    assert repeated.body["remedy"].endswith("thirdvote enroll arbitrator")


def test_invitation_stays_usable_if_replication_fails(leader, backend):
    token = invite(leader).token
    backend.error = UserError("etcd does not respond", "try again")

    failed = join_group(leader, token)
    assert failed == Response(403, {"error": "etcd does not respond", "remedy": "try again"})

    backend.error = None
    assert join_group(leader, token) == Response(200, INVITATION)


def test_token_of_a_cluster_admits_no_arbitrator(leader):
    response = join_group(leader, leader.token().token)

    assert response.status == 403
    assert response.body["error"] == "the token is for a cluster"
    assert response.body["remedy"].endswith("thirdvote enroll arbitrator")


def test_invitation_admits_no_cluster(leader):
    response = request_certificate(leader, invite(leader).token)

    assert response.status == 403
    assert response.body["error"] == "the token is for another arbitrator"
    assert response.body["remedy"].endswith("thirdvote enroll open")


def test_single_arbitrator_cannot_invite(tmp_path):
    with run_https_service(tmp_path) as harness:
        with pytest.raises(UserError, match="no other can join"):
            invite(harness)
        assert harness.service.status()["tokens"] == []
