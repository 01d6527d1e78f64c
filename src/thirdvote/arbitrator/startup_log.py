"""The messages that the arbitrator logs when it starts. `process.py` decides which apply."""

from __future__ import annotations

from pathlib import Path

from thirdvote import __version__
from thirdvote.arbitrator.certificate_watch import EVENT_NAME as CERTIFICATE_EVENT
from thirdvote.arbitrator.ledger_file import LedgerError, LedgerLoadResult
from thirdvote.arbitrator.ledger_link import ledger_status_event
from thirdvote.arbitrator.resources import Resources
from thirdvote.arbitrator.server import Server
from thirdvote.common.children.enrolment_settings import ADDRESS_PLACEHOLDER
from thirdvote.common.system.deployment import format_host_command
from thirdvote.core.model.event_details import EventDetails
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.model.reasons import INCOMPLETE_LEDGER_TEXT
from thirdvote.core.portable.parsing import is_loopback
from thirdvote.core.settings import OFF
from thirdvote.core.settings.options import parse_listen
from thirdvote.types import TLS_NAMES, LogLevel


def report_listening(
    server: Server, resources: Resources, address: str, details: EventDetails
) -> None:
    """Emit the `started` event, and log if the limit on open files restricts connections."""
    settings = resources.settings
    text = (
        f"thirdvote {__version__} listens on {address}, "
        f"{_describe_tls(resources)}, data in {Path(settings.data).absolute()}"
    )
    server.emit(LogEvent(LogLevel.INFO, EventKind.STARTED, text, details=details))

    max_connections = server.admission.max_connections
    if max_connections < settings.limits.connections and not settings.max_clients:
        resources.log.info(
            "limit",
            f"at most {max_connections} nodes can be connected: "
            f"this process may open only {resources.max_descriptors} files",
        )


def _describe_tls(resources: Resources) -> str:
    if resources.certificates.context is None:
        return "no TLS"
    mode = TLS_NAMES[resources.settings.tls]
    if resources.settings.client_certificate:
        return f"TLS {mode}, client certificates required"
    return f"TLS {mode}, no client certificates"


def report_ledger_state(
    server: Server, result: LedgerLoadResult, error: LedgerError | None
) -> None:
    """Report the ledger's error, any message from loading it, and whether it may lack votes."""
    if error is not None:
        server.emit(ledger_status_event(error))
    if result.log_message:
        server.emit(LogEvent(LogLevel.INFO, "ledger", result.log_message))
    if not result.incomplete_reason or result.already_reported:
        return

    text = f"{result.incomplete_reason}; {INCOMPLETE_LEDGER_TEXT}"
    if result.is_first_start:
        server.emit(LogEvent(LogLevel.INFO, "ledger", f"first start: {text}"))
    else:
        server.emit(LogEvent(LogLevel.WARNING, "ledger", text))


def report_lost_certificates(server: Server) -> None:
    """Warn that new certificates were created, although this is not the first start."""
    text = (
        "there were no certificates, so new ones were created. "
        "Clusters with earlier certificates cannot connect"
    )
    hint = "restore the earlier certificates from a backup, or connect these clusters again"
    server.emit(LogEvent(LogLevel.WARNING, CERTIFICATE_EVENT, f"{text} (hint: {hint})"))


def log_next_steps(resources: Resources, enroll_address: str | None) -> None:
    """Log how to connect a cluster and open the dashboard, after the first start.

    `enroll_address` is None if enrolment is disabled.
    """
    program = format_host_command("thirdvote")
    steps = []
    if enroll_address is not None:
        if enroll_address != ADDRESS_PLACEHOLDER and not is_loopback(enroll_address):
            port = resources.settings.vote_port
            steps.append(f"Nodes reach the arbitrator at {enroll_address}, port {port}")
        steps.append(f"To connect a cluster, run `{program} enroll open`")
    if resources.settings.dashboard != OFF:
        host, dashboard_port = parse_listen(resources.settings.dashboard)
        if host is not None and is_loopback(host):
            steps.append(f"For the link to the dashboard, run `{program} dashboard`")
        else:
            steps.append(
                "You can also set up everything in a browser: open the dashboard on port "
                f"{dashboard_port}. If it asks for a setup code, reload this log to see the code"
            )
    if steps:
        resources.log.info("first-start", f"this is the first start. {'. '.join(steps)}")
