"""Test that a joining arbitrator receives the files named in the leader's etcd URL."""

import re
from contextlib import contextmanager

import pytest

from tests.e2e.lab.settled_group import wait_until_settled
from tests.support.ports import free_port
from tests.support.samples.tls_material import make_authority
from tests.support.servers.arbitrator_process import arbitrator_process
from tests.support.servers.etcd import needs_etcd, run_etcd
from tests.support.servers.group_members import is_leader, run_on_member, wait_for_group

pytestmark = [pytest.mark.slow, needs_etcd]


@contextmanager
def etcd_with_client_certificates(directory):
    """Yield the URL of an etcd that requires client certificates, and the files it names.

    The CA is in a large bundle, like the one in /etc/ssl/certs.
    """
    authority = make_authority(directory / "ca")
    bundle = directory / "bundle.pem"
    bundle.write_bytes("# Müller\n".encode("latin-1") * 40_000 + authority.path.read_bytes())
    server = authority.issue("127.0.0.1", hosts=("localhost",))
    client = authority.issue("arbiter")
    tls = ("--cert-file", str(server), "--key-file", str(server))
    tls += ("--client-cert-auth", "--trusted-ca-file", str(authority.path))
    with run_etcd(directory, tls=tls) as etcd:
        hosts = ",".join(f"localhost:{port}" for port in etcd.ports)
        yield f"etcds://{hosts}/joined?ca={bundle}&cert={client}&key={client}", (bundle, client)


@contextmanager
def etcd_with_password(directory):
    """Yield the URL of an etcd that requires a password, and the file it names."""
    password = directory / "password"
    password.write_text("secret word\n")
    with run_etcd(directory) as etcd:
        etcd.ctl("user", "add", "root:root")
        etcd.ctl("user", "add", "arbiter:secret word")
        etcd.ctl("role", "add", "thirdvote")
        etcd.ctl(
            "role", "grant-permission", "thirdvote", "--prefix=true", "readwrite", "/thirdvote/"
        )
        etcd.ctl("user", "grant-role", "arbiter", "thirdvote")
        etcd.ctl("user", "grant-role", "root", "root")
        etcd.ctl("auth", "enable")
        yield f"etcd://arbiter@{etcd.hosts}/joined?password-file={password}", (password,)


@pytest.mark.parametrize("etcd", [etcd_with_client_certificates, etcd_with_password])
def test_second_arbitrator_gets_the_files_for_etcd(tmp_path, etcd):
    with (
        etcd(tmp_path) as (url, credential_files),
        arbitrator_process(
            tmp_path / "a", "--ledger", url, "--enroll-https", f"127.0.0.1:{free_port()}"
        ) as first,
    ):
        wait_for_group(lambda: is_leader(first))
        result = run_on_member(first, "enroll", "arbitrator")
        assert result.returncode == 0, result.stderr
        join_url = re.search(r"echo (\S+) \| thirdvote serve --join -", result.stdout)[1]

        with arbitrator_process(tmp_path / "b", "--join", join_url) as second:
            assert wait_until_settled(first, second) is first
            first.stop()
            for path in credential_files:
                # A real second host would never have had these files.
                path.unlink()
            wait_for_group(lambda: is_leader(second))
            wait_for_group(lambda: (second.data / "pki" / "ca.key").exists())

        copies = sorted((second.data / "etcd").iterdir())
        assert {copy.stat().st_mode & 0o777 for copy in copies} == {0o600}

        # The copies are enough for a restart.
        with arbitrator_process(tmp_path / "b") as second:
            wait_for_group(lambda: is_leader(second))
