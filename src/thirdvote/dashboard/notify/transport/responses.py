"""Record what happens while apprise sends a message.

apprise returns only whether a message was sent, and mostly judges by the HTTP status. This module
reads its log and wraps requests, in order to see the errors and the responses too. It only adds the
message's ID. `smtp.py` does the same for email.

It imports apprise and requests, so only the sending process may import it.
"""

from __future__ import annotations

import errno
import json
import logging
import re
import socket
import ssl
import sys
import time
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass, field
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Any
from urllib.parse import urlsplit

import apprise
from requests import ConnectTimeout, PreparedRequest, RequestException, Response
from requests.adapters import HTTPAdapter
from urllib3.util.ssl_match_hostname import CertificateError

from thirdvote.dashboard.notify.queue.failures import Cause, Failure
from thirdvote.dashboard.notify.transport.error_details import find_reason

REDIRECT_TO_HTTPS_TEXT = (
    "the server redirects to HTTPS, which loses the message. Write https:// before its host. In "
    "an Apprise URL, use the scheme with s, such as ntfys://"
)
REDIRECT_TEXT = (
    "the server redirects to another address, which loses the message. Use the service's own "
    "address, or exempt it from the proxy's login"
)
WEB_PAGE_TEXT = (
    "the server responded with a web page instead of a confirmation. Check the URL's host, port "
    "and path, and that no login page is in front of the service"
)
UNCONFIRMED_TEXT = (
    "the server did not confirm the message. Check the URL's host and port, and that any proxy "
    "forwards this host name to the service"
)
NO_DEVICE_TEXT = "the Pushover account has no active device. Log in to the Pushover app"

# Services that never confirm a message with a web page or a redirect, by apprise's name.
API_SERVICES = frozenset({"ntfy", "Gotify", "HomeAssistant", "Mattermost", "Apprise API"})

# Services that confirm each message with a JSON object. A proxy that does not know the host name
# may respond with status 200 and an empty body instead.
_JSON_SERVICES = frozenset({"ntfy", "Gotify"})

# After these redirects, the request is repeated as a GET without the message.
_LOSSY_REDIRECTS = (HTTPStatus.MOVED_PERMANENTLY, HTTPStatus.FOUND, HTTPStatus.SEE_OTHER)

# A webhook of Google Apps Script confirms each message with a redirect or a web page.
_EXEMPT_HOST = "script.google.com"

# The content type proves nothing, because PHP and other frameworks label any text as HTML.
_WEB_PAGE_RE = re.compile(rb"<(!doctype html|html|head|body|meta|script|form)[\s>]", re.IGNORECASE)

# Pushover has no error code for this, and responds with status 200.
_PUSHOVER_NO_DEVICE = b"no active devices"

# Pushover asks for this pause after a server error, and for no retry at all after a client error.
PUSHOVER_PAUSE_S = 5.0

_CAUSES_BY_STATUS = {
    401: Cause.TOKEN_REFUSED,
    403: Cause.FORBIDDEN,
    404: Cause.NOT_FOUND,
    # These are a rate limit, and Cloudflare's status for a tunnel that is down.
    **dict.fromkeys((429, 530), Cause.UNAVAILABLE),
    **dict.fromkeys((400, 406, 413, 414, 415, 422, 431, 451), Cause.TEXT_REFUSED),
}

_UNREACHABLE_ERRNOS = (errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH)


@dataclass(slots=True)
class Attempt:
    """What has happened while apprise used one URL."""

    service_name: str = ""
    message_id: str = ""
    verifies_certificate: bool = True
    # apprise's warnings, and the errors behind them. Their texts may contain secrets.
    warnings: list[str] = field(default_factory=list)
    errors: list[Failure] = field(default_factory=list)
    # Set if apprise may take a response for a success, although it does not confirm the message.
    false_success: Failure | None = None
    last_response: Response | None = None
    has_reached_somebody: bool = False
    retry_after_s: float = 0.0
    # Which mail recipients are to get the message, and which of them have. Both use their IDs.
    is_for: Callable[[str], bool] = bool
    is_reached: dict[str, bool] = field(default_factory=dict)


class _RateLimitError(RequestException):
    """Ends a request, because apprise would sleep and repeat it, which looks like a hang."""


class _LogHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        attempt = get_attempt()
        message = record.getMessage()
        if record.levelno < logging.WARNING:
            attempt.has_reached_somebody |= message.startswith("Sent ")
            return
        if isinstance(sys.exception(), _RateLimitError):
            attempt.warnings.append("too many requests (status 429)")
            return
        if attempt.warnings and record.exc_info:
            # apprise 1 reuses a failed connection, which raises a second, misleading exception.
            return
        # apprise 1.2 appends the raw exception.
        attempt.warnings.append(message.partition(" Reason: ")[0])
        # apprise warns while it handles the exception. `smtp.py` has already recorded its own.
        error = sys.exception()
        if isinstance(error, OSError) and attempt.service_name != "E-Mail":
            attempt.errors.append(_classify_connection_error(error))


# Each URL is used in a thread of its own. If apprise starts another, that inherits the context.
_attempt: ContextVar[Attempt] = ContextVar("attempt")

_log_handler = _LogHandler()
_original_send = HTTPAdapter.send


def start_attempt() -> None:
    """Start a new record for this thread, and keep apprise's log out of ours."""
    HTTPAdapter.send = _send  # type: ignore[method-assign]
    logger = logging.getLogger("apprise")
    logger.addHandler(_log_handler)
    logger.setLevel(logging.INFO)
    logger.propagate = False
    _attempt.set(Attempt())


def get_attempt() -> Attempt:
    return _attempt.get(Attempt())


def _classify_connection_error(error: OSError) -> Failure:
    # requests and urllib3 wrap the socket's error in several of their own.
    origin = error
    wrapped: BaseException = error
    while wrapped.__context__ is not None:
        wrapped = wrapped.__context__
        if isinstance(wrapped, OSError):
            origin = wrapped

    if isinstance(wrapped, CertificateError):
        # urllib3 1, as in Debian 12, compares the host name itself.
        return Failure(Cause.UNTRUSTED_CERTIFICATE, "the certificate is for another host name")
    cause = Cause.NO_RESPONSE if isinstance(origin, TimeoutError) else Cause.UNKNOWN
    if isinstance(origin, ssl.SSLCertVerificationError):
        cause = Cause.UNTRUSTED_CERTIFICATE
    elif type(origin) is ssl.SSLError:
        cause = Cause.NO_TLS
    elif isinstance(origin, socket.gaierror):
        cause = Cause.UNKNOWN_HOST
    elif isinstance(error, ConnectTimeout) or origin.errno in _UNREACHABLE_ERRNOS:
        cause = Cause.NO_CONNECTION
    return Failure(cause, describe_connection_error(origin))


def describe_connection_error(error: OSError) -> str:
    """Return the words of the operating system or of OpenSSL. Any others could contain the URL."""
    if isinstance(error.errno, int):
        return re.sub(r"^\[SSL.*?\] | \(_ssl\.c:\d+\)$", "", error.strerror or "")
    return "timed out" if isinstance(error, TimeoutError) else ""


def _send(self: HTTPAdapter, request: PreparedRequest, *args: Any, **kwargs: Any) -> Response:
    attempt = get_attempt()
    if attempt.message_id and attempt.service_name == "ntfy":
        # ntfy's apps replace an earlier message with this ID. Older servers ignore it.
        request.headers["X-Sequence-ID"] = attempt.message_id
    response = _original_send(self, request, *args, **kwargs)
    attempt.last_response = response
    if response.status_code != HTTPStatus.OK and not response.is_redirect:
        cause = _classify_status(attempt.service_name, response)
        attempt.errors.append(Failure(cause, find_reason(response.content)))
        min_pause_s = PUSHOVER_PAUSE_S if attempt.service_name == "Pushover" else 0.0
        attempt.retry_after_s = max(attempt.retry_after_s, min_pause_s, _read_retry_after(response))
    if response.status_code == HTTPStatus.TOO_MANY_REQUESTS:
        raise _RateLimitError
    # A request without a body only looks something up, or follows a redirect.
    if request.body and attempt.false_success is None:
        attempt.false_success = _find_false_success(attempt.service_name, response)
    is_slack_confirmation = attempt.service_name == "Slack" and response.content == b"ok"
    if is_slack_confirmation and apprise.__version__ == "1.2.0":
        # Debian 12's version compares these bytes with a string, and so would report a failure.
        response._content = "ok"  # type: ignore[assignment]
    return response


def _read_retry_after(response: Response) -> float:
    """Return the seconds in the header, which may also have a date, or 0 if it is invalid."""
    value = response.headers.get("Retry-After", "").strip()
    if re.fullmatch(r"[0-9]+(\.[0-9]+)?", value):
        return float(value)
    try:
        return max(0.0, parsedate_to_datetime(value).timestamp() - time.time())
    except (ValueError, OverflowError):
        return 0.0


def _classify_status(service_name: str, response: Response) -> Cause:
    status = response.status_code
    is_json = response.content.startswith(b"{")
    is_client_error = HTTPStatus.BAD_REQUEST <= status < HTTPStatus.INTERNAL_SERVER_ERROR
    if service_name == "Pushover" and is_json and is_client_error:
        return Cause.REQUEST_REFUSED
    if service_name == "Apprise API" and status == HTTPStatus.FAILED_DEPENDENCY:
        return Cause.RELAY_FAILED
    if _read_retry_after(response):
        return Cause.UNAVAILABLE
    if service_name == "ntfy" and is_json and status == HTTPStatus.FORBIDDEN:
        return Cause.TOKEN_REFUSED
    # apprise 2 sends the key in this header instead of the path, and older servers do not read it.
    needs_new_relay = "X-Apprise-Config-ID" in response.request.headers
    if needs_new_relay and status in (HTTPStatus.NO_CONTENT, HTTPStatus.BAD_REQUEST):
        return Cause.OLD_RELAY
    return _CAUSES_BY_STATUS.get(status, Cause.UNKNOWN)


def is_denial(response: Response) -> bool:
    """Return whether the body says `"success": false` or `"ok": false` about the whole request."""
    try:
        fields = json.loads(response.content)
    except (ValueError, RecursionError):
        return False
    return isinstance(fields, dict) and any(fields.get(name) is False for name in ("success", "ok"))


def _find_false_success(service_name: str, response: Response) -> Failure | None:
    address = urlsplit(response.url)
    if address.hostname == _EXEMPT_HOST:
        return None
    if response.status_code in _LOSSY_REDIRECTS:
        location = response.headers.get("Location", "").lower()
        if address.scheme == "http" and location.startswith(f"https://{address.hostname}"):
            return Failure(Cause.UNKNOWN, REDIRECT_TO_HTTPS_TEXT)
        # A webhook may have processed the message first, so each retry could repeat it.
        cause = Cause.UNKNOWN if service_name in API_SERVICES else Cause.MAY_HAVE_ARRIVED
        return Failure(cause, REDIRECT_TEXT)
    if not HTTPStatus.OK <= response.status_code < HTTPStatus.MULTIPLE_CHOICES:
        return None

    # A JSON response may quote the message, and so contain anything.
    if response.content.lstrip().startswith(b"{"):
        has_no_device = service_name == "Pushover" and _PUSHOVER_NO_DEVICE in response.content
        return Failure(Cause.UNKNOWN, NO_DEVICE_TEXT) if has_no_device else None
    if _WEB_PAGE_RE.search(response.content):
        # This is a proxy's maintenance page, or the way in which a webhook confirms each message.
        cause = Cause.UNKNOWN if service_name in API_SERVICES else Cause.WEB_PAGE
        return Failure(cause, WEB_PAGE_TEXT)
    # A program that only imitates the service may have delivered the message, so do not repeat it.
    if service_name in _JSON_SERVICES:
        return Failure(Cause.MAY_HAVE_ARRIVED, UNCONFIRMED_TEXT)
    return None
