"""Tests for an arbitrator whose address changes while the nodes still use the old one."""

import pytest

from tests.e2e.lab.joining import joining_lab
from tests.e2e.lab.pasting import paste

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

NEW_ADDRESS = "10.91.0.137"


def test_status_reports_old_and_new_address(real_nodes, tmp_path):
    with joining_lab(tmp_path) as lab:
        result = paste(lab, lab.token(), "--yes")
        assert result.status == 0, result.output
        arbitrator = lab.arbitrator
        warning = (
            f"office: the nodes were connected to {arbitrator.address}, "
            f"which this host no longer has. The host now has {NEW_ADDRESS}"
        )

        def status_has_warning():
            _, output = lab.on(arbitrator, "status")
            return warning in output

        arbitrator.run("ip", "address", "flush", "dev", "lan")
        arbitrator.run("ip", "address", "add", f"{NEW_ADDRESS}/24", "dev", "lan")

        lab.wait(status_has_warning, "the status reports the new address")
