"""Make each version of apprise send to the address that a URL names, with its login."""

from __future__ import annotations

import re
from typing import Any
from urllib.parse import quote, unquote, unquote_plus

from thirdvote.dashboard.notify.targets.apprise_urls import (
    EXACT_PATH,
    EXACT_QUERY,
    get_options,
    make_explicit,
)

_BASIC_AUTH_SERVICES = ("JSON", "XML", "Form", "Apprise API", "HomeAssistant")

_MAIL_LOGIN_RE = re.compile(r"mailtos?://([^:/?@]+%40[^:/?@]+)[:@]", re.IGNORECASE)
_MAIL_SENDER_RE = re.compile(r"[?&]from=([^&]*)", re.IGNORECASE)

# apprise 1 takes o'brien@ for the name "o" and the address brien@, so it gets a placeholder.
_ADDRESS_OPTION_RE = re.compile(r"[?&](?:to|from|cc|bcc)=[^&]*", re.IGNORECASE)
_APOSTROPHE_RE = re.compile(r"(?<=\w)(?<!%20)(?:'|%27)(?=(?:[\w.+'=-]|%2[7B])*(?:@|%40))")
_APOSTROPHE = "~apostrophe~"


def correct_url(url: str) -> str:
    """Return the URL to give to apprise. Pass the resulting plugin to `correct_service`."""
    if not url.lower().startswith("mailto"):
        return make_explicit(url)
    url = _add_default_sender(url)
    return _ADDRESS_OPTION_RE.sub(lambda option: _APOSTROPHE_RE.sub(_APOSTROPHE, option[0]), url)


def correct_service(service: Any, url: str) -> None:
    """Give apprise's plugin the parts of `url` that it has changed or would not use."""
    options = get_options(url)
    if service.service_name in _BASIC_AUTH_SERVICES and service.user:
        # Up to version 2.0.1, apprise sends a missing password as the word "None".
        service.password = service.password or ""
    if service.service_name == "E-Mail":
        service.targets = [(name, _restore(address)) for name, address in service.targets]
        service.from_addr = [service.from_addr[0], _restore(service.from_addr[1])]
        service.cc = set(map(_restore, service.cc))
        service.bcc = set(map(_restore, service.bcc))
    elif service.service_name == "JSON" and options.keys() & {EXACT_PATH, EXACT_QUERY}:
        path = "/" + options.get(EXACT_PATH, "").removeprefix("/")
        service.fullpath = f"{path}?{options.get(EXACT_QUERY, '')}"
        service.params = {}
    elif service.service_name == "Discord" and service.thread_id:
        # Debian 12's version puts the thread into the body, where Discord ignores it.
        service.webhook_token += f"?thread_id={quote(service.thread_id, safe='')}"
        service.thread_id = None
    elif service.service_name == "Gotify" and service.password:
        _move_login_to_host(service, service.user, service.password)
    elif service.service_name == "ntfy" and not hasattr(service, "token"):
        # Debian 12's version knows no tokens. ntfy accepts one as the password of an empty user.
        is_token = service.user and not service.password
        if token := options.get("token", service.user if is_token else ""):
            _move_login_to_host(service, "", token)


def _move_login_to_host(service: Any, user: str | None, password: str) -> None:
    """Put a login into the web address, where requests finds it."""
    service.host = f"{quote(user or '', safe='')}:{quote(password, safe='')}@{service.host}"
    service.user = None


def _restore(address: str) -> str:
    return address.replace(_APOSTROPHE, "'")


def _add_default_sender(url: str) -> str:
    """Use a login that is an email address as the sender, unless the URL names another address.

    apprise would use the mail server's name as the sender's domain, which most providers reject.
    """
    login_match = _MAIL_LOGIN_RE.match(url)
    sender_match = _MAIL_SENDER_RE.search(url)
    sender_name = unquote_plus(sender_match[1]) if sender_match else ""
    if login_match is None or "@" in sender_name:
        return url
    sender = f"{sender_name or 'thirdvote'} <{unquote(login_match[1])}>"
    separator = "&" if "?" in url else "?"
    return f"{url}{separator}from={quote(sender)}"
