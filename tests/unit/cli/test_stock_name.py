"""Commands for keys and backups, beside an arbitrator that runs as corosync-qnetd."""

import gzip
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.command_line import run_thirdvote
from tests.support.fakes.control_socket import fake_control_socket
from thirdvote.certificates import paths, server_certificates, stock
from thirdvote.errors import UserError

STOCK = {"settings": {"certificates": "/srv/nssdb"}, "absent": []}


@pytest.fixture
def data(tmp_path):
    server_certificates.ensure(tmp_path / "data")
    return tmp_path / "data"


@pytest.fixture
def run(data):
    return lambda *arguments: run_thirdvote(*map(str, arguments), "--data", data)


@pytest.mark.parametrize(
    "command", ["revoke lab", "renew", "renew --all", "sign request --name lab --replace"]
)
def test_change_is_refused(run, data, command):
    before = {path: path.read_bytes() for path in (data / "pki").iterdir()}
    with (
        fake_control_socket(data / "control.sock", status=STOCK) as requests,
        pytest.raises(UserError, match=r"nothing was .* /srv/nssdb") as raised,
    ):
        run("ca", *command.split())
    assert "while all nodes are up" in raised.value.hint
    assert {path: path.read_bytes() for path in (data / "pki").iterdir()} == before
    assert {request["command"] for request in requests} <= {"status", "snapshot"}


def test_revoke_still_forgets_offline_cluster(run, data):
    status = STOCK | {"absent": [{"name": "lab"}]}
    with (
        fake_control_socket(data / "control.sock", status=status) as requests,
        pytest.raises(UserError, match="nothing was revoked"),
    ):
        run("ca", "revoke", "lab")
    assert requests[-1] == {"command": "forget-names", "cluster": "lab"}


@pytest.mark.parametrize(
    ("status", "warns"),
    [
        ({"settings": {"tls": "required", "client-cert": "off"}}, True),
        ({"settings": {"tls": "required", "client-cert": "on"}}, False),
        ({"settings": {"tls": "off", "client-cert": "off"}}, False),
        ({}, False),
    ],
)
def test_revoke_warns_without_client_certificates(run, data, capsys, status, warns):
    with fake_control_socket(data / "control.sock", status=status):
        assert run("ca", "revoke", "lab") == 0
    assert ("client-cert off" in capsys.readouterr().err) is warns


def test_backup_succeeds_and_names_what_it_omits(run, data, tmp_path, capsys):
    with fake_control_socket(data / "control.sock", status=STOCK):
        assert run("backup", tmp_path / "file") == 0
    assert "omits /srv/nssdb" in capsys.readouterr().err


def test_warning_does_not_corrupt_backup(data):
    command = [sys.executable, "-m", "thirdvote", "backup", "-", "--data", data]
    with fake_control_socket(data / "control.sock", status=STOCK):
        backup = subprocess.check_output(command, stderr=subprocess.STDOUT)
    assert gzip.decompress(backup)


def test_full_log_disk_does_not_fail_backup(data, tmp_path):
    command = [sys.executable, "-m", "thirdvote", "backup", tmp_path / "file", "--data", data]
    with (
        fake_control_socket(data / "control.sock", status=STOCK),
        Path("/dev/full").open("wb") as full_disk,
    ):
        assert subprocess.run(command, stderr=full_disk, check=False).returncode == 0


@pytest.mark.parametrize("state", ["stale", "hung"])
def test_backup_needs_no_answer(run, data, tmp_path, capsys, monkeypatch, state):
    monkeypatch.setattr("thirdvote.cli.backup.STATUS_TIMEOUT_S", 0.05)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(data / "control.sock"))
        if state == "hung":
            listener.listen()
        assert run("backup", tmp_path / "file") == 0
    assert not capsys.readouterr().err


@pytest.mark.parametrize("has_revoked", [False, True])
def test_extracted_copies_do_not_block_import(tmp_path, has_revoked):
    stock.initialize(tmp_path / "nssdb", stock.GROUP_READABLE_MODES, lambda _: None)
    pki = tmp_path / "data/pki"
    pki.mkdir(parents=True)
    paths.extracted_server_paths(pki).ca_certificate.write_text("a copy")
    if has_revoked:
        assert run_thirdvote("ca", "revoke", "lab", "--data", pki.parent) == 0
    assert run_thirdvote("ca", "import-nss", tmp_path / "nssdb", "--data", pki.parent) == 0


def test_import_does_not_claim_to_be_in_use(run, data, tmp_path, capsys):
    stock.initialize(tmp_path / "nssdb", stock.GROUP_READABLE_MODES, lambda _: None)
    with fake_control_socket(data / "control.sock", status=STOCK):
        assert run("ca", "import-nss", "--force", tmp_path / "nssdb") == 0
    assert "uses these certificates" not in capsys.readouterr().out


def test_extracted_copies_do_not_hide_real_ca(run, data, tmp_path):
    stock.initialize(tmp_path / "nssdb", stock.GROUP_READABLE_MODES, lambda _: None)
    paths.extracted_server_paths(data / "pki").ca_certificate.write_text("a copy")
    with pytest.raises(UserError, match="another certificate authority"):
        run("ca", "import-nss", tmp_path / "nssdb")
