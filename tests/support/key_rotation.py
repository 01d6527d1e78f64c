"""Fixtures and helpers for tests that replace all keys in a data directory."""

import pytest

from tests.support.command_line import run_thirdvote
from tests.support.samples.certificate_requests import make_csr
from thirdvote.certificates import cluster_certificates, server_certificates
from thirdvote.dashboard.access import credentials

SECRET_FILES = (
    "enroll/ssh_host_ed25519_key",
    "dashboard/token",
    "dashboard/act-token",
    "dashboard/password",
    "enroll-tokens.json",
)


@pytest.fixture
def data_with_secrets(tmp_path):
    """Return a data directory with two clusters and every kind of secret."""
    data = tmp_path / "data"
    server_certificates.ensure(data)
    for name in ("office", "lab"):
        cluster_certificates.sign(data, make_csr(name), name)
    (data / "enroll").mkdir()
    credentials.create_read_token(data)
    for name in SECRET_FILES:
        (data / name).write_text("stolen\n")
    return data


@pytest.fixture
def renew_all(capsys):
    """Return a function that runs `thirdvote ca renew --all` and returns stdout."""

    def renew(data):
        exit_code = run_thirdvote("ca", "renew", "--all", "--data", data)
        assert exit_code == 0
        return capsys.readouterr().out.replace(f" --data {data}", "")

    return renew


def read_data_files(data):
    """Return the content of all files except databases. The inventory records each use."""
    return {
        str(path.relative_to(data)): path.read_bytes()
        for path in sorted(data.rglob("*"))
        if path.is_file() and path.suffix != ".db"
    }
