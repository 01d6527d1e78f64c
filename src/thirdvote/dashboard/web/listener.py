"""Open the dashboard's port, and load the web server on the first connection.

The web UI often goes unused for weeks, and the web server would take half of this process's memory.
"""

from __future__ import annotations

import asyncio
import math
import socket
import ssl
import time
from contextlib import suppress
from pathlib import Path

from thirdvote.certificates import files, paths
from thirdvote.common.children.dashboard_settings import open_dashboard_socket
from thirdvote.common.net.accept_queue import AcceptQueue
from thirdvote.common.net.tcp import format_listen_address
from thirdvote.common.system.log import WarnOnce
from thirdvote.common.system.tasks import wait_readable
from thirdvote.core.settings.options import parse_listen
from thirdvote.dashboard.access import credentials
from thirdvote.dashboard.context import DashboardContext
from thirdvote.dashboard.web.certificate import TlsContextLoader, reload_periodically
from thirdvote.errors import UserError

# Each browser tab with live updates holds one connection, which takes about 60 KB.
MAX_CONNECTIONS = 400

# After this long without a connection all sessions have expired, so exiting loses nothing.
IDLE_SHUTDOWN_S = credentials.SESSION_IDLE_TIMEOUT_S

# The delay between attempts to open the port, and between checks for the arbitrator's certificate,
# which another process creates.
LISTEN_RETRY_S = 2.0


async def serve(context: DashboardContext, inherited: socket.socket | None = None) -> None:
    """Serve HTTP requests, and return once the server has been idle for an hour.

    It does not return with MQTT, or on a standby. `inherited` is the listening socket,
    if the arbitrator has already opened it.
    """
    report = context.report
    try:
        listening, tls_loader = await _open_port(context, inherited)
    except Exception as error:
        # The caller logs the error and retries. Until then, browsers would hang on the open port.
        if inherited is not None:
            inherited.close()
        report.set_problem(
            f"unexpected {type(error).__name__}: {error}",
            "see the arbitrator's log, and report this as a bug",
        )
        raise

    tls = None
    reload_task = None
    if tls_loader is not None:
        tls = tls_loader.context
        reload_task = asyncio.create_task(reload_periodically(tls_loader, report))
    try:
        with listening:
            await _run_server(context, listening, tls)
    finally:
        if reload_task is not None:
            reload_task.cancel()


async def _run_server(
    context: DashboardContext, listening: socket.socket, tls: ssl.SSLContext | None
) -> None:
    """Wait for the first connection, then load the web server and run it until it is idle."""
    settings = context.settings
    report = context.report
    if not (settings.is_restart or settings.stands_by):
        scheme = "http" if tls is None else "https"
        address = format_listen_address(*parse_listen(settings.dashboard))
        report.info(
            f"the dashboard listens on {address} ({scheme}). `thirdvote dashboard` prints the link"
        )

    # `thirdvote dashboard` connects once, so the server is loaded before its link is opened.
    await wait_readable(listening)
    from thirdvote.common.http.http_server import HttpServer
    from thirdvote.dashboard.web.app import make_app

    accept_queue = AcceptQueue(
        listening,
        on_exhausted=lambda reason: report.warning(
            f"connections to the dashboard have to wait: {reason}"
        ),
    )
    server = HttpServer(make_app(context), lambda: tls, report, MAX_CONNECTIONS)
    # With MQTT, exiting would briefly make every entity unavailable in Home Assistant.
    idle_timeout_s = math.inf if settings.mqtt or settings.stands_by else IDLE_SHUTDOWN_S
    await server.run(accept_queue, idle_timeout_s)


async def _open_port(
    context: DashboardContext, inherited: socket.socket | None
) -> tuple[socket.socket, TlsContextLoader | None]:
    """Retry until the token, the certificate and the port are all usable.

    Returns:
        The listening socket, which is `inherited` unless that was closed, and the TLS loader,
        which is None if TLS is off.
    """
    settings = context.settings
    warnings = WarnOnce(context.report.warning)
    server_certificate = paths.server_paths(Path(settings.data)).server_certificate
    uses_server_certificate = settings.uses_tls and not settings.dashboard_certificate
    # The loop below reports an inaccessible certificate.
    with suppress(UserError):
        while uses_server_certificate and not files.exists(server_certificate):  # noqa: ASYNC110
            await asyncio.sleep(LISTEN_RETRY_S)

    while True:
        try:
            # A standby creates no token, because the group uses the leader's.
            if not settings.stands_by:
                _prepare_credentials(context)
            tls_loader = TlsContextLoader(settings) if settings.uses_tls else None
            if inherited is None or inherited.fileno() < 0:
                listening = open_dashboard_socket(settings)
            else:
                listening = inherited
            # This also clears a problem that the arbitrator detected before starting us.
            context.report.set_problem("")
            return listening, tls_loader
        except UserError as error:
            if inherited is not None:
                # Refuse connections at once, instead of letting them wait in the backlog.
                inherited.close()
            context.report.set_problem(str(error), error.hint or "", error.command)
            warnings.warn(
                f"the dashboard cannot be served, but votes are not affected: {error.with_hint}"
            )
        await asyncio.sleep(LISTEN_RETRY_S)


def _prepare_credentials(context: DashboardContext) -> None:
    """Create the read token if it is missing, and bring the other credentials up to date."""
    credentials.ensure_token(context.data)
    stored = credentials.Credentials(context.data, context.settings.dashboard_password_file)
    if stored.had_password:
        credentials.remember_password(context.data)
    # `Authenticator` tries again when a browser sends a cookie, and reports the error.
    with suppress(UserError):
        stored.date_logins(time.time())
