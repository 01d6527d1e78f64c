"""Tests that revoking a whole cluster closes its enrolment windows and tokens, and no others."""

import time

import pytest

from tests.support.command_line import run_thirdvote
from tests.support.ports import free_port
from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.arbitrator_process import arbitrator_process
from tests.support.waiting import poll_until
from thirdvote.certificates import (
    cluster_certificates,
    inventory,
    revocation_list,
    server_certificates,
)
from thirdvote.certificates.token_store import TokenStore
from thirdvote.control_client import ControlClient
from thirdvote.core.portable.join_url import Token
from thirdvote.core.settings import ENROLMENT_SOCKET, ENROLMENT_TIMEOUT_S, TOKENS_FILE


@pytest.fixture
def data(tmp_path):
    """Return a data directory with windows for shed, office and any cluster, and a claimed one."""
    server_certificates.ensure(tmp_path)
    cluster_certificates.sign(tmp_path, make_csr("shed"), "shed")
    new = [
        (Token(bytes([number] * 8), bytes(16), bytes(32)), cluster)
        for number, cluster in enumerate(["shed", "office", None, None])
    ]
    store = TokenStore(tmp_path)
    tokens = store.current.with_new(new, time.time(), 900, of_window=True)
    store.save(tokens.with_signed(tokens.issued[-1].number, "shed"))
    return tmp_path


def list_open(data):
    return [token.owner for token in TokenStore(data).current.issued if token.is_open(time.time())]


def test_stopped_arbitrator_loses_the_clusters_windows(data, capsys):
    assert run_thirdvote("ca", "revoke", "shed", "--data", data) == 0

    out, err = capsys.readouterr()
    assert list_open(data) == ["office", None]
    assert "closed 2 enrolments or tokens" in out
    assert err.count("an enrolment for any cluster is still open") == 1


def test_warning_does_not_advise_closing_everything(data, capsys):
    assert run_thirdvote("ca", "revoke", "shed", "--data", data) == 0

    err = " ".join(capsys.readouterr().err.split())
    assert f"`thirdvote enroll status --data {data}`" in err
    assert f"`thirdvote enroll close --data {data} NUMBER`" in err


def test_revoking_one_certificate_closes_nothing(data):
    (entry,) = inventory.load(data / "pki")
    assert run_thirdvote("ca", "revoke", entry.serial_number, "--data", data) == 0
    assert list_open(data) == ["shed", "office", None, "shed"]


def test_damaged_tokens_do_not_prevent_a_revocation(data, capsys):
    (data / TOKENS_FILE).write_text("{")
    assert run_thirdvote("ca", "revoke", "shed", "--data", data) == 0
    assert "may still be open" in capsys.readouterr().err
    assert revocation_list.read(data / "pki").is_revoked(1, [b"shed"])


@pytest.mark.slow
def test_running_arbitrator_closes_windows_and_tokens(tmp_path):
    options = ["--enroll-ssh", f"127.0.0.1:{free_port()}"]
    options += ["--enroll-https", f"127.0.0.1:{free_port()}"]
    with (
        arbitrator_process(tmp_path, *options) as arbitrator,
        ControlClient(arbitrator.data / ENROLMENT_SOCKET, ENROLMENT_TIMEOUT_S) as enrolment,
        ControlClient(arbitrator.control_path, ENROLMENT_TIMEOUT_S) as control,
    ):
        poll_until((arbitrator.data / ENROLMENT_SOCKET).exists, "enrolment is available")
        for command, cluster in [("open", "shed"), ("token", "shed"), ("token", "office")]:
            enrolment.request({"command": command, "cluster": cluster})
        enrolment.request({"command": "open"})

        with pytest.warns(UserWarning, match="for any cluster is still open"):
            response = control.request({"command": "revoke", "certificate": "shed", "force": True})
        status = enrolment.request({"command": "status"})["status"]

    assert response["closed_enrolments"] == 2
    assert [window["cluster"] for window in status["ssh"]["windows"]] == [None]
    assert list_open(arbitrator.data) == ["office", None]
