"""`corosync-qnetd-tool` and a stock database, with an arbitrator that runs in the test process."""

import re
from dataclasses import replace

import pytest

from tests.support.servers import arbitrator_main
from tests.support.servers.arbitrator_main import serve_until
from thirdvote.certificates import stock
from thirdvote.control_client import ControlClient
from thirdvote.extras.stock_names.stock_tool import run_query_tool
from thirdvote.types import TlsSupport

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


@pytest.mark.parametrize("tls", [TlsSupport.SUPPORTED, TlsSupport.UNSUPPORTED])
def test_status_names_database_in_use(settings, tmp_path, tls):
    database = tmp_path / "nssdb"
    stock.initialize(database, stock.GROUP_READABLE_MODES, lambda _: None)
    reported = {}

    def ask(arbitrator):
        with ControlClient(settings.control) as client:
            reported.update(client.request({"command": "status"})["status"]["settings"])

    serve_until(replace(settings, tls=tls, certificates=str(database)), ask)
    assert reported.get("certificates") == (str(database) if tls is TlsSupport.SUPPORTED else None)
