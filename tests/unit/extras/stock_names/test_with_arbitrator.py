"""`corosync-qnetd-tool` against an arbitrator that runs in the test process."""

import re
from dataclasses import replace

from tests.support.servers import arbitrator_main
from tests.support.servers.arbitrator_main import serve_until
from thirdvote.extras.stock_names.stock_tool import run_query_tool

# Fixtures are shared by assignment.
_restored_process = arbitrator_main.restored_process
settings = arbitrator_main.settings


def test_stock_tool_reports_external_port(settings, capfd):
    """crmsh writes this port to corosync.conf. The port inside a container may differ."""
    tool = ["-s", "-p", settings.qnetd_socket]
    serve_until(
        replace(settings, listen_outside=5500),
        lambda arbitrator: run_query_tool("corosync-qnetd-tool", tool),
    )
    assert re.search(r"QNetd address:\s+127\.0\.0\.1:5500\n", capfd.readouterr().out)
