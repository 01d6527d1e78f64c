"""Enrolment over SSH under a cluster name that is already taken."""

from __future__ import annotations

import pytest

from tests.support.fakes.survivor import fake_survivor
from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.enrolment_ssh import assert_enrolls, request_certificate, run_ssh_service
from thirdvote.certificates import cluster_certificates, server_certificates


# Fixtures are shared by assignment.
@pytest.fixture
def data(tmp_path):
    server_certificates.ensure(tmp_path / "data")
    return tmp_path / "data"


async def test_window_needs_replace_for_a_taken_name(data):
    """The request comes from an address of this host, as it does through a forwarder."""
    cluster_certificates.sign(data, make_csr("story"), "story")
    async with run_ssh_service(data.parent) as server:
        async with server.connect(await server.open()) as connection:
            rejected = await request_certificate(connection, "story")
            assert rejected.exit_status == 1
            assert (
                "the cluster name 'story' is taken: it has a valid certificate" in rejected.stderr
            )
            assert "hint: every cluster needs a name of its own" in rejected.stderr

            for _ in range(2):  # a failed setup is retried
                await assert_enrolls(connection, "new")

        password = await server.open(cluster="story", replace=True)
        async with server.connect(password) as connection:
            await assert_enrolls(connection, "story")


async def test_replacing_a_needed_certificate_takes_force(data, monkeypatch):
    cluster_certificates.sign(data, make_csr("story"), "story")
    fake_survivor(monkeypatch)
    async with run_ssh_service(data.parent) as server:
        async with server.connect(await server.open(replace=True)) as connection:
            rejected = await request_certificate(connection, "story")
            assert rejected.exit_status == 1
            assert "quorum" in rejected.stderr

        async with server.connect(await server.open(replace=True, force=True)) as connection:
            await assert_enrolls(connection, "story")
