"""The messages that the arbitrator logs when it starts. `process.py` decides which apply."""

from __future__ import annotations

from pathlib import Path

from thirdvote import __version__
from thirdvote.arbitrator.certificate_watch import EVENT_NAME as CERTIFICATE_EVENT
from thirdvote.arbitrator.ledger.file import LedgerError, LedgerLoadResult
from thirdvote.arbitrator.ledger.link import ledger_status_event
from thirdvote.arbitrator.resources import Resources
from thirdvote.arbitrator.server import Server
from thirdvote.common.children.enrolment_settings import ADDRESS_PLACEHOLDER, guess_host_address
from thirdvote.common.net.tcp import format_listen_address
from thirdvote.common.system.deployment import format_host_command
from thirdvote.core.model.event_details import EventDetails
from thirdvote.core.model.events import EventKind, LogEvent
from thirdvote.core.model.reasons import INCOMPLETE_LEDGER_TEXT
from thirdvote.core.settings import OFF
from thirdvote.core.settings.options import parse_listen, specific_address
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
    if not result.incomplete_reason or result.already_reported or result.is_first_start:
        return
    text = f"{result.incomplete_reason}; {INCOMPLETE_LEDGER_TEXT}"
    server.emit(LogEvent(LogLevel.WARNING, "ledger", text))


def report_lost_certificates(server: Server) -> None:
    """Warn that new certificates were created, although this is not the first start."""
    text = (
        "there were no certificates, so new ones were created. "
        "Clusters with earlier certificates cannot connect"
    )
    hint = "restore the earlier certificates from a backup, or connect these clusters again"
    server.emit(LogEvent(LogLevel.WARNING, CERTIFICATE_EVENT, f"{text} (hint: {hint})"))


def log_next_steps(resources: Resources) -> None:
    """Log where the dashboard is and how to connect a cluster, at the first start."""
    steps = []
    if resources.settings.dashboard != OFF:
        listen_host, port = parse_listen(resources.settings.dashboard)
        host = specific_address(listen_host) or resources.enroll_settings.enroll_address
        host = (host or guess_host_address(None)).replace(ADDRESS_PLACEHOLDER, "YOUR-IP")
        scheme = "https" if resources.dashboard_settings.uses_tls else "http"
        url = resources.settings.dashboard_url or f"{scheme}://{format_listen_address(host, port)}"
        steps.append(f"Open the dashboard at {url} (if it asks for a setup code, reload this log)")
    if resources.enroll_settings.is_enabled:
        steps.append(f"To connect a cluster, run `{format_host_command('thirdvote')} enroll open`")
    if steps:
        resources.log.info("first-start", ". ".join(steps))
