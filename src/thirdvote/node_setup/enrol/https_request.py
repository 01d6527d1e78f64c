"""A minimal HTTPS client for the arbitrator's enrolment port, with helpful error messages."""

from __future__ import annotations

import http.client
import socket
import ssl
import time
from dataclasses import dataclass
from typing import Any

from thirdvote.core.portable.join_url import format_url_host
from thirdvote.core.portable.quorum_device import SERVER_NAME
from thirdvote.errors import UserError, describe_error
from thirdvote.node_setup.nodes.network_path import unreachable_hint

# This applies to each socket operation. The arbitrator may first have to start the process that
# handles the request, which takes half a minute on the slowest boards.
TIMEOUT_S = 60.0

# A certificate and two CAs take about 5 KB. But an arbitrator that joins a group also receives
# files for etcd, and one of them may contain all the CAs of a host.
MAX_RESPONSE_BYTES = 4 << 20

_OPENSSL_VERIFY_FAILED = "CERTIFICATE_VERIFY_FAILED"

# Longer messages from the arbitrator are truncated.
MAX_TEXT_LENGTH = 500


class ArbitratorUnreachableError(UserError):
    """The arbitrator cannot be reached over HTTPS, or the server cannot prove its identity."""


class UntrustedServerError(ArbitratorUnreachableError):
    """The server has no valid certificate from the expected CA."""


@dataclass(frozen=True)
class Response:
    status: int
    body: bytes
    headers: http.client.HTTPMessage


def send_request(
    host: str,
    port: int,
    context: ssl.SSLContext,
    method: str,
    path: str,
    body: bytes | None = None,
    server_name: str | None = None,
) -> Response:
    """Send a request, and return the response.

    If `context` verifies the server, the certificate must also have the name `SERVER_NAME`.
    `server_name` replaces `host` in the TLS handshake.

    Raises:
        UserError: If the connection, the verification or the HTTP exchange fails.
    """
    endpoint = f"{format_url_host(host)}:{port}"
    is_connected = False
    connection = http.client.HTTPSConnection(host, port, timeout=TIMEOUT_S, context=context)
    try:
        # `HTTPSConnection.connect` would always send `host` as the server name.
        http.client.HTTPConnection.connect(connection)
        connection.sock = context.wrap_socket(connection.sock, server_hostname=server_name or host)
        is_connected = True
        if context.verify_mode is ssl.CERT_REQUIRED:
            _check_server_name(connection, endpoint)
        headers = {} if body is None else {"Content-Type": "application/json"}
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return Response(response.status, response.read(MAX_RESPONSE_BYTES), response.headers)
    except OSError as error:
        raise _connection_error(error, host, port, is_connected) from None
    except (http.client.HTTPException, ValueError):
        raise not_an_arbitrator_error(endpoint) from None
    finally:
        connection.close()


def not_an_arbitrator_error(endpoint: str, detail: str = "") -> UserError:
    """Return the error for a server whose response makes no sense."""
    return ArbitratorUnreachableError(
        f"{endpoint} answered, but it is not an arbitrator{detail}",
        "check the address and port of the URL",
    )


def _check_server_name(connection: http.client.HTTPSConnection, endpoint: str) -> None:
    sock = connection.sock
    certificate = sock.getpeercert() if isinstance(sock, ssl.SSLSocket) else None
    subject: Any = (certificate or {}).get("subject", ())
    names = [value for pairs in subject for key, value in pairs if key == "commonName"]
    if [name.lower() for name in names] != [SERVER_NAME.lower()]:
        raise UserError(
            f"{endpoint} has a certificate for {names!a}, not for an arbitrator",
            "nothing secret was sent. Check the URL",
        )


def _connection_error(error: OSError, host: str, port: int, is_connected: bool) -> UserError:
    endpoint = f"{format_url_host(host)}:{port}"
    if isinstance(error, ssl.SSLError) and error.reason == _OPENSSL_VERIFY_FAILED:
        return _verification_error(error, endpoint)
    if is_connected and isinstance(error, socket.timeout):
        return ArbitratorUnreachableError(
            f"{endpoint} takes connections, but its answer has not arrived",
            "does a tunnel or a firewall between the hosts drop large packets (MTU)?",
        )
    reason = str(error) if isinstance(error, ssl.SSLError) else describe_error(error)
    if isinstance(error, socket.gaierror):
        return ArbitratorUnreachableError(
            f"this host finds no address for {host} ({reason})",
            "add the arbitrator's name to /etc/hosts here, or put its address into the URL",
        )
    host_answered = isinstance(error, (ConnectionError, ssl.SSLError))
    return ArbitratorUnreachableError(
        f"{endpoint} cannot be reached ({reason or 'no answer'})",
        unreachable_hint(port, host_answered=host_answered),
    )


def _verification_error(error: ssl.SSLError, endpoint: str) -> UserError:
    # Python 3.6 does not have `verify_message`.
    reason = getattr(error, "verify_message", "it cannot be verified")
    now = time.strftime("%Y-%m-%d %H:%M", time.gmtime())
    return UntrustedServerError(
        f"{endpoint} has no server certificate from the token's authority ({reason})",
        f"nothing secret was sent. Is it the arbitrator, and is {now} UTC the right time? "
        "`timedatectl` shows whether it is synchronised",
    )


def sanitize(value: object) -> str:
    """Make a value from the network safe to print on a terminal. Non-strings become ""."""
    if not isinstance(value, str):
        return ""
    text = value[:MAX_TEXT_LENGTH]
    return "".join(character if character.isprintable() else "?" for character in text)
