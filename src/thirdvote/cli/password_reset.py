"""Close the enrolments that were opened with an earlier dashboard password."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from thirdvote.certificates.token_store import close_dashboard_tokens
from thirdvote.cli import options, output
from thirdvote.control_client import ControlClient
from thirdvote.core.settings import ENROLMENT_SOCKET, ENROLMENT_TIMEOUT_S
from thirdvote.errors import UserError
from thirdvote.explain.phrases import password_reset


def close_dashboard_enrolments(data: Path) -> None:
    """Close the windows and tokens from the dashboard and its API, and name the others."""
    try:
        response = _request_close(data)
    except UserError as error:
        output.warning(
            f"{password_reset.MAY_BE_OPEN_TEXT}: {error}", "close all: `thirdvote enroll close`"
        )
        return
    if closed := password_reset.describe_closed(response):
        output.line(closed)
    for warning in response["warnings"]:
        output.warning(warning)
    if remaining := password_reset.describe_remaining(response):
        output.line(remaining)
        output.line(
            "`thirdvote enroll status` lists them, and `thirdvote enroll close` closes them"
        )


def _request_close(data: Path) -> dict[str, Any]:
    socket = data / ENROLMENT_SOCKET
    if not options.is_listening(socket):
        # The arbitrator is stopped, or enrolment is off. The tokens would work again later.
        return close_dashboard_tokens(data)
    with ControlClient(socket, ENROLMENT_TIMEOUT_S) as client:
        return client.request(password_reset.CLOSE_REQUEST)
