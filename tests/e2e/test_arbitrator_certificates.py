"""Tests for how the arbitrator handles expiring certificates at startup."""

import subprocess
import sys
from datetime import UTC, datetime, timedelta

import pytest

from tests.support.samples.certificate_requests import make_csr
from tests.support.servers.arbitrator_process import ArbitratorProcess
from thirdvote.certificates import (
    cluster_certificates,
    files,
    paths,
    rollover,
    server_certificates,
    signing,
    x509_utils,
)

pytestmark = pytest.mark.slow

NOW = datetime.now(UTC)
SOON = NOW + timedelta(days=30)


def write_ca_expiring_at(expiry, layout):
    key = signing.new_key()
    authority = signing.new_authority(key, expiry - signing.VALIDITY)
    files.ensure_private_directory(layout.path)
    rollover.write_key(layout.ca_key, key, "key")
    rollover.write_certificates(layout.ca_certificate, [authority.certificate], "authority")
    return authority


def test_expiring_certificates_appear_in_log_and_status(tmp_path):
    arbitrator = ArbitratorProcess(tmp_path)
    write_ca_expiring_at(SOON, paths.pki_layout(arbitrator.data))
    server_certificates.ensure(arbitrator.data)
    cluster_certificates.sign(arbitrator.data, make_csr("web"), "web")

    arbitrator.start()
    try:
        ca_warning = arbitrator.wait_for_log("warning", "certificate", "ca.crt expires on")
        assert "thirdvote ca renew --authority" in ca_warning
        arbitrator.wait_for_log(
            "warning", "certificate", 'cluster "web"', "thirdvote enroll open --cluster web"
        )

        command = [sys.executable, "-m", "thirdvote", "status"]
        command += ["--control", str(arbitrator.control_path)]
        result = subprocess.run(command, check=False, capture_output=True, text=True, timeout=60)
        assert result.returncode == 1, "the status should report problems"
        assert f"ca.crt expires on {SOON:%Y-%m-%d}" in result.stdout
        cluster_warning = (
            f"the certificate of 'web' expires on {SOON:%Y-%m-%d}\n"
            "    what to do: when a new CA has taken over, run `"
        )
        assert cluster_warning in result.stdout

        # The warnings about the CA and the server certificate belong to no cluster.
        warnings = arbitrator.status()["certificates"]["warnings"]
        assert [warning["cluster"] for warning in warnings] == [None, None, "web"]
    finally:
        arbitrator.stop()


def test_expiring_server_certificate_is_renewed_at_startup(tmp_path):
    arbitrator = ArbitratorProcess(tmp_path)
    layout = paths.pki_layout(arbitrator.data)
    server_certificates.ensure(arbitrator.data)
    authority = server_certificates.load_authority(arbitrator.data)
    # A certificate expires no later than its issuer, so sign with an expiring copy of the CA.
    expiring_ca = signing.new_authority(authority.key, SOON - signing.VALIDITY)
    issuer = signing.Authority(expiring_ca.certificate, authority.key)
    server_key = x509_utils.read_key(layout.server_key, "key")
    expiring_certificate = signing.sign_server_certificate(server_key.public_key(), issuer, NOW)
    rollover.write_certificates(layout.server_certificate, [expiring_certificate], "server")

    arbitrator.start()
    try:
        arbitrator.wait_for_log("info", "certificate", "the server certificate was renewed")
        status = arbitrator.status()["certificates"]
        assert status["server"]["valid_until"] == status["authority"]["valid_until"]
        assert status["warnings"] == []
    finally:
        arbitrator.stop()
