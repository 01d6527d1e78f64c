"""Ask the running arbitrator whether the certificates in its data directory have any effect.

Under the name corosync-qnetd, it uses that program's database instead, which `ca` does not change
and `backup` does not save. An arbitrator that is stopped or does not answer gets no such check.
"""

from __future__ import annotations

from typing import NamedTuple

from thirdvote.cli.options import fetch_running_settings
from thirdvote.cli.settings import control_path
from thirdvote.control_client import CONTROL_TIMEOUT_S
from thirdvote.core.settings.sources import ResolvedSettings
from thirdvote.errors import UserError


class CertificateMode(NamedTuple):
    """How the running arbitrator uses certificates."""

    # The database of corosync-qnetd, or "" if the arbitrator uses its own certificates, or none.
    stock_database: str = ""
    # Whether it uses TLS, but does not ask nodes for their certificates.
    skips_client_check: bool = False


def query_mode(resolved: ResolvedSettings, timeout_s: float = CONTROL_TIMEOUT_S) -> CertificateMode:
    """Ask the arbitrator that the settings name, or else the one in a standard location."""
    running = fetch_running_settings(control_path(resolved), timeout_s)
    skips_client_check = running.get("client-cert") == "off" and running.get("tls") != "off"
    return CertificateMode(running.get("certificates", ""), skips_client_check)


def check_uses_own_certificates(mode: CertificateMode, outcome: str) -> None:
    """Raise `UserError`, starting with `outcome`, if the arbitrator runs as corosync-qnetd."""
    if mode.stock_database:
        raise UserError(
            f"{outcome}: the arbitrator runs as corosync-qnetd, and this command cannot change "
            f"its certificates in {mode.stock_database}",
            "while all nodes are up, import them, and run thirdvote under its own name. "
            "See 'Many clusters: keep the certificates' in the manual",
        )
