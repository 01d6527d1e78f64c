"""Convert the email form of the Settings page to an Apprise URL."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import quote, urlencode

from thirdvote.core.portable.parsing import parse_ip_address
from thirdvote.core.settings.options import parse_port
from thirdvote.dashboard.notify.targets.apprise_urls import get_options
from thirdvote.errors import UsageError


class Encryption(NamedTuple):
    """One choice in the form's "Encryption" menu."""

    label: str
    default_port: int
    scheme: str
    # The value of Apprise's `mode` option. Older versions have no value for "unencrypted".
    mode: str


ENCRYPTIONS = {
    "starttls": Encryption("STARTTLS", 587, "mailtos", "starttls"),
    "ssl": Encryption("SSL/TLS", 465, "mailtos", "ssl"),
    "none": Encryption("None", 25, "mailto", ""),
}

_LABEL_PATTERN = r"[A-Za-z0-9](?:[A-Za-z0-9-]{0,61}[A-Za-z0-9])?"
_DOMAIN_PATTERN = rf"{_LABEL_PATTERN}(?:\.{_LABEL_PATTERN}){{0,20}}"

# This omits "%", because Apprise decodes addresses twice.
_ADDRESS_RE = re.compile(rf"[A-Za-z0-9_][A-Za-z0-9._+='-]{{0,63}}@{_DOMAIN_PATTERN}")

# The options that `build_email_url` writes, in its order.
_FORM_URL_RE = re.compile(r"mailtos?://[^?]+\?to=[^&]+&from=thirdvote%20%3C[^&]+&smtp=")


def build_email_url(fields: Mapping[str, str]) -> str:
    """Return the URL for a submitted form.

    Raises:
        UsageError: If a field is invalid. The message does not contain the password.
    """
    server = fields.get("server", "").strip().strip("[]")
    if not re.fullmatch(_DOMAIN_PATTERN, server) and not _is_ipv6_address(server):
        raise UsageError(
            "the server is not a host name or an IP address",
            "enter it without a port, for example smtp.example.com",
        )
    encryption = ENCRYPTIONS.get(fields.get("encryption", ""))
    if encryption is None:
        raise UsageError("no encryption is selected", "choose one from the list")
    port = _parse_port(fields.get("port", "").strip(), encryption)
    user = fields.get("user", "").strip()
    # Spaces at either end may be part of the password.
    login = _format_login(user, fields.get("password", ""))

    recipients = _parse_addresses(fields.get("recipients", ""), "To")
    if not recipients:
        raise UsageError("the To field is empty", "enter the address that gets the notifications")
    senders = _parse_addresses(fields.get("sender", ""), "From")
    if len(senders) > 1:
        raise UsageError("the From field has several addresses", "enter only one")
    # Most providers accept only the account's own address as the sender.
    default_sender = user if _ADDRESS_RE.fullmatch(user) else recipients[0]
    sender = senders[0] if senders else default_sender

    options = {
        # apprise 1 cuts a bare address at an apostrophe. `correct_url` hides only one in a word.
        "to": ",".join(f"<{address}>" if "'" in address else address for address in recipients),
        "from": f"thirdvote <{sender}>",
        # Otherwise, Apprise substitutes its own settings for the domains of well-known providers.
        "smtp": server,
    }
    if encryption.mode:
        options["mode"] = encryption.mode
    if "accept_any_certificate" in fields:
        options["verify"] = "no"
    host = f"[{server}]" if _is_ipv6_address(server) else server
    return f"{encryption.scheme}://{login}{host}:{port}?{urlencode(options, quote_via=quote)}"


def is_from_email_form(url: str) -> bool:
    """Return whether `build_email_url` has made `url`, so that its owner has never seen it."""
    return _FORM_URL_RE.match(url) is not None


def find_recipients(url: str) -> list[str]:
    """Return the addresses to which an email URL sends, or [] for another service."""
    if not url.lower().startswith("mailto"):
        return []
    options = get_options(url)
    # The path is left out, because it has the rest of a password with an unescaped slash.
    text = ",".join(options.get(name, "") for name in ("to", "cc", "bcc"))
    return [word for word in re.split(r"[\s,<>]+", text) if _ADDRESS_RE.fullmatch(word)]


def _is_ipv6_address(text: str) -> bool:
    # An address with a zone, such as fe80::1%eth0, cannot be written in an Apprise URL.
    return ":" in text and "%" not in text and parse_ip_address(text) is not None


def _parse_port(text: str, encryption: Encryption) -> int:
    if not text:
        return encryption.default_port
    try:
        return parse_port(text)
    except ValueError:
        raise UsageError(
            "the port is not a number from 1 to 65535",
            f"leave it empty to use {encryption.default_port}",
        ) from None


def _format_login(user: str, password: str) -> str:
    """Return `USER:PASSWORD@`, or "" if the server needs no login."""
    if not user and not password:
        return ""
    if not user or not password:
        raise UsageError(
            "the login is incomplete",
            "enter both a user name and a password, or neither if the server needs no login",
        )
    # Python's smtplib encodes the login as ASCII.
    if not user.isascii():
        raise UsageError("the user name can contain only ASCII characters", "check it for a typo")
    if not password.isascii():
        raise UsageError(
            "the password can contain only ASCII characters",
            "change the password, or create an app password for thirdvote",
        )
    # Apprise decodes a password here once, but one in the option `pass` twice.
    return f"{quote(user, safe='')}:{quote(password, safe='')}@"


def _parse_addresses(text: str, field_label: str) -> list[str]:
    addresses = re.findall(r"[^\s,;]+", text)
    if not all(_ADDRESS_RE.fullmatch(address) for address in addresses):
        raise UsageError(
            f"the {field_label} field contains something that is not an email address",
            "enter it without a name, for example admin@example.com",
        )
    return addresses
