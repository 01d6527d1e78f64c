"""Tests that the CA key is protected: by file permissions, and by never being in server memory."""

import os
import stat
import subprocess
import sys
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.rights import needs_other_users
from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.arbitrator_process import ArbitratorProcess
from thirdvote.certificates import stock

pytestmark = pytest.mark.slow

CHUNK_BYTES = 1 << 20
OWNER = 12_345


@pytest.fixture
def arbitrator(tmp_path):
    arbitrator = ArbitratorProcess(tmp_path)
    arbitrator.start()
    yield arbitrator
    arbitrator.stop()


def run_ca(data, control, *arguments):
    command = [sys.executable, "-m", "thirdvote", "ca", *map(str, arguments)]
    command += ["--data", str(data), "--control", str(control)]
    return subprocess.run(command, check=True, capture_output=True, text=True, timeout=60).stdout


def has_in_memory(pid, secrets):
    """Search a process's memory. The kernel allows this for root and for the parent process."""
    longest = max(map(len, secrets))
    with (
        Path(f"/proc/{pid}/maps").open() as maps,
        Path(f"/proc/{pid}/mem").open("rb", buffering=0) as memory,
    ):
        for line in maps:
            address_range, permissions, *_ = line.split()
            # "[v" marks the kernel's own regions, such as [vvar].
            if not permissions.startswith("r") or "[v" in line:
                continue
            start, end = (int(address, 16) for address in address_range.split("-"))
            for offset in range(start, end, CHUNK_BYTES):
                try:
                    memory.seek(offset)
                    chunk = memory.read(min(CHUNK_BYTES + longest, end - offset))
                except OSError:
                    # The region was unmapped in the meantime, or belongs to a device.
                    break
                if any(secret in chunk for secret in secrets):
                    return True
    return False


def key_encodings(path):
    """Return the forms a key may have in memory: big-endian (as in DER), little-endian and PEM."""
    text = path.read_bytes()
    key = serialization.load_pem_private_key(text, None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    number = key.private_numbers().private_value
    first_pem_line = text.splitlines()[1]
    return [number.to_bytes(32, "big"), number.to_bytes(32, "little"), first_pem_line]


def test_ca_key_is_never_in_arbitrator_memory(arbitrator, tmp_path):
    """The server key is in memory, which shows that the search works."""
    pki = arbitrator.data / "pki"
    request_path = tmp_path / "web.crq"
    ca_key = key_encodings(pki / "ca.key")
    server_key = key_encodings(pki / "server.key")
    request_path.write_bytes(make_csr("web"))

    for arguments in (
        ("sign", request_path, "--name", "web", "--replace"),
        ("revoke", "web"),
        ("renew",),
        ("renew", "--authority"),
    ):
        run_ca(arbitrator.data, arbitrator.control_path, *arguments)

    assert has_in_memory(arbitrator.pid, server_key)
    assert not has_in_memory(arbitrator.pid, ca_key)
    assert not has_in_memory(arbitrator.pid, key_encodings(pki / "ca.key"))


def test_keys_stay_private_after_every_ca_command(arbitrator, tmp_path):
    stock.initialize(tmp_path / "nssdb", stock.GROUP_WRITABLE_MODES, report=lambda text: None)
    for arguments in (
        ("renew",),
        ("renew", "--authority"),
        ("renew", "--finish"),
        ("import-nss", tmp_path / "nssdb", "--force"),
    ):
        run_ca(arbitrator.data, arbitrator.control_path, *arguments)
        keys = list(arbitrator.data.glob("pki*/*.key"))
        assert {stat.S_IMODE(path.stat().st_mode) for path in keys} == {0o600}
        assert {stat.S_IMODE(path.parent.stat().st_mode) for path in keys} == {0o700}

    # import-nss keeps the previous directory as a backup, so both were checked.
    assert len(list(arbitrator.data.glob("pki*/ca.key"))) == 2


@needs_other_users
def test_root_preserves_the_owner_of_the_data_directory(tmp_path):
    data = tmp_path / "data"
    unused_socket = tmp_path / "s"
    stock.initialize(tmp_path / "nssdb", stock.GROUP_WRITABLE_MODES, report=lambda text: None)
    stock.sign(tmp_path / "nssdb", make_csr("db"), "db", report=lambda text: None)
    run_ca(data, unused_socket, "import-nss", tmp_path / "nssdb")
    for path in (data, data / "pki", *(data / "pki").iterdir()):
        os.chown(path, OWNER, OWNER)
    request = tmp_path / "web.crq"
    request.write_bytes(make_csr("web"))

    run_ca(data, unused_socket, "sign", request, "--name", "web", "--out", tmp_path / "web.crt")
    run_ca(data, unused_socket, "revoke", "db")
    for arguments in (
        ("renew",),
        ("renew", "--authority"),
        ("renew", "--finish", "--force"),
        ("import-nss", tmp_path / "nssdb", "--force"),
    ):
        run_ca(data, unused_socket, *arguments)
        wrong_owner = [
            path
            for path in data.rglob("*")
            if (path.stat().st_uid, path.stat().st_gid) != (OWNER, OWNER)
        ]
        assert wrong_owner == []
