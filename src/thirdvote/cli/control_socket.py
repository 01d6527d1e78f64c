"""Find the arbitrator's control socket without loading the settings."""

from __future__ import annotations

import os
from collections.abc import Mapping

from thirdvote.control_client import SERVICE_SOCKET_PATH


def get_explicit_control_socket(
    flags: Mapping[str, str], environment: Mapping[str, str]
) -> str | None:
    """Return the socket's path if options and environment variables alone determine it."""
    if "config" in flags or environment.get("THIRDVOTE_CONFIG"):
        return None
    if control := flags.get("control") or environment.get("THIRDVOTE_CONTROL"):
        return control
    if data := flags.get("data") or environment.get("THIRDVOTE_DATA"):
        return f"{data.rstrip('/')}/control.sock"
    return None


def service_control_socket(environment: Mapping[str, str]) -> str | None:
    """Return the system service's socket if it exists and root has named no other arbitrator."""
    names_another = any(
        environment.get(f"THIRDVOTE_{name}") for name in ("CONFIG", "DATA", "CONTROL")
    )
    if os.geteuid() != 0 or names_another or not os.path.lexists(SERVICE_SOCKET_PATH):
        return None
    return SERVICE_SOCKET_PATH
