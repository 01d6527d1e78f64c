"""Tests for the setup code with a real arbitrator and its dashboard process."""

from __future__ import annotations

import re
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlencode

import pytest

from tests.support.ports import free_port
from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.arbitrator_process import WAIT_TIMEOUT_S, arbitrator_process
from tests.support.servers.dashboard import DASHBOARD_PASSWORD
from thirdvote.certificates import cluster_certificates, server_certificates

pytestmark = pytest.mark.slow

CODE_FIELD = 'name="code"'


def request_login(port, form=None):
    """Get the login page, or post a form to it. Return the status and the body."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=WAIT_TIMEOUT_S)) as connection:
        if form is None:
            connection.request("GET", "/login")
        else:
            connection.request("POST", "/login", urlencode(form))
        response = connection.getresponse()
        return response.status, response.read().decode()


def fetch_code(arbitrator, port):
    _, page = request_login(port)
    assert CODE_FIELD in page
    arbitrator.wait_for_log("setup code: ")
    (code,) = re.findall(r"setup code: (\S+)", arbitrator.log())
    return code


def submit_code(port, code):
    form = {"code": code, "password": DASHBOARD_PASSWORD, "again": DASHBOARD_PASSWORD}
    status, _ = request_login(port, form)
    return status


def test_setup_code_is_logged_but_never_stored(tmp_path):
    port = free_port()
    with arbitrator_process(tmp_path, "--dashboard", f"127.0.0.1:{port}") as arbitrator:
        code = fetch_code(arbitrator, port)
        assert submit_code(port, code) == 303
        arbitrator.wait_for_log("has logged in")

    for path in arbitrator.data.rglob("*"):
        assert not path.is_file() or code.encode() not in path.read_bytes(), path


def test_connecting_a_node_invalidates_the_code(tmp_path):
    port = free_port()
    with arbitrator_process(tmp_path, "--dashboard", f"127.0.0.1:{port}") as arbitrator:
        code = fetch_code(arbitrator, port)
        with arbitrator.node() as node:
            node.join(b"office", 1, arbitrator.client_context("office"))
        assert submit_code(port, code) == 403


def test_arbitrator_with_a_cluster_cannot_be_claimed(tmp_path):
    server_certificates.ensure(tmp_path / "data")
    cluster_certificates.sign(tmp_path / "data", make_csr("office"), "office")
    port = free_port()
    with arbitrator_process(tmp_path, "--dashboard", f"127.0.0.1:{port}") as arbitrator:
        _, page = request_login(port)
        assert CODE_FIELD not in page
        assert submit_code(port, "") == 403
        assert not arbitrator.has_logged("setup code: ")
