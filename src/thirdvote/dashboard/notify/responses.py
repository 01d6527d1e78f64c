"""Recognise the responses that apprise takes for a success, although nothing was delivered.

apprise returns only whether a message was sent, and mostly judges by the HTTP status. This module
wraps the libraries that apprise uses, in order to see the responses too. It changes no request.

It imports requests, which comes with apprise, so only the sending process may import it.
"""

from __future__ import annotations

import re
import smtplib
from contextvars import ContextVar
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any
from urllib.parse import urlsplit

from requests import PreparedRequest, Response
from requests.adapters import HTTPAdapter

from thirdvote.dashboard.notify.failures import FinalFailure

REDIRECT_TO_HTTPS_TEXT = (
    "the server redirects to HTTPS, which loses the message. Add an s to the URL's scheme, as in "
    "ntfys://"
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


@dataclass(slots=True)
class Responses:
    """What the servers have responded while one message was sent to one URL."""

    service_name: str
    # Set if an HTTP response shows that the message was lost, or may have been.
    error: str | None = None
    # The replies for the recipients that a mail server refused while it accepted others.
    refusals: list[str] = field(default_factory=list)
    # Whether a mail server accepted the login and a recipient, but then refused the message.
    is_content_refused: bool = False


# Each URL is used in a thread of its own, and so has its own context.
_current: ContextVar[Responses] = ContextVar("responses")

_original_send = HTTPAdapter.send
_original_sendmail = smtplib.SMTP.sendmail
# `smtp_tls` may replace the module's attribute with a subclass.
_SMTP = smtplib.SMTP


def watch(service_name: str) -> Responses:
    """Start to record this thread's responses in the returned object."""
    HTTPAdapter.send = _send  # type: ignore[method-assign]
    _SMTP.sendmail = _sendmail  # type: ignore[method-assign]
    responses = Responses(service_name)
    _current.set(responses)
    return responses


def _send(self: HTTPAdapter, request: PreparedRequest, *args: Any, **kwargs: Any) -> Response:
    response = _original_send(self, request, *args, **kwargs)
    responses = _current.get(None)
    # A request without a body only looks something up, or follows a redirect.
    if responses is not None and request.body and responses.error is None:
        responses.error = _find_error(responses.service_name, response)
    return response


def _find_error(service_name: str, response: Response) -> str | None:
    address = urlsplit(response.url)
    if address.hostname == _EXEMPT_HOST:
        return None
    # A webhook may have processed the message before it responded, so each retry could repeat it.
    failure_type = str if service_name in API_SERVICES else FinalFailure
    if response.status_code in _LOSSY_REDIRECTS:
        location = response.headers.get("Location", "").lower()
        is_upgrade = address.scheme == "http" and location.startswith(f"https://{address.hostname}")
        return REDIRECT_TO_HTTPS_TEXT if is_upgrade else failure_type(REDIRECT_TEXT)
    if not HTTPStatus.OK <= response.status_code < HTTPStatus.MULTIPLE_CHOICES:
        return None

    # A JSON response may quote the message, and so contain anything.
    if response.content.lstrip().startswith(b"{"):
        has_no_device = service_name == "Pushover" and _PUSHOVER_NO_DEVICE in response.content
        return NO_DEVICE_TEXT if has_no_device else None
    if _WEB_PAGE_RE.search(response.content):
        return failure_type(WEB_PAGE_TEXT)
    # A program that only imitates the service may have delivered the message, so do not repeat it.
    return FinalFailure(UNCONFIRMED_TEXT) if service_name in _JSON_SERVICES else None


def _sendmail(self: smtplib.SMTP, *args: Any, **kwargs: Any) -> dict[str, tuple[int, bytes]]:
    responses = _current.get(None)
    try:
        refused = _original_sendmail(self, *args, **kwargs)
    except smtplib.SMTPDataError:
        if responses is not None:
            responses.is_content_refused = True
        raise
    # smtplib raises an exception only if all recipients are refused. apprise 1 ignores the others.
    if responses is not None:
        for code, reply in refused.values():
            responses.refusals.append(f"{code} {reply.decode(errors='replace')}")
    return refused
