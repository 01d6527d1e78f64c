"""Find the recipients in a URL that apprise would skip without an error."""

from __future__ import annotations

import re
from typing import Any
from urllib.parse import unquote

_TO_OPTION_RE = re.compile(r"[?&;]to=", re.IGNORECASE)

# The value of an option that lists addresses. It ends where the next option starts.
_ADDRESS_LIST_RE = re.compile(r"[?&;](?:to|cc|bcc)=(.*?)(?=&|;\w+=|$)", re.IGNORECASE)
_QUOTED_NAME_RE = re.compile(r'"[^"]*"')
_ADDRESS_RE = re.compile(r"[^\s<>:]+@[^\s<>]*")


def find_recipient_error(url: str, service: Any, *, is_public: bool) -> str | None:
    """Return why a recipient will get no messages, or None. `service` is apprise's plugin."""
    if len(_TO_OPTION_RE.findall(url)) > 1:
        return "only the last to= in the URL counts. Write it once, with commas between recipients"
    if service.service_name == "E-Mail":
        return _find_skipped_address(url, service, is_public=is_public)
    if service.service_name == "Telegram" and not service.targets:
        # apprise would look for a chat among the bot's updates, which Telegram keeps for a day.
        return "the URL has no valid chat ID. Write tgram://BOT-TOKEN/CHAT-ID"
    if service.service_name == "ntfy" and not service.topics:
        return "the URL has no topic. Write ntfy://HOST:PORT/TOPIC, or ntfys:// for HTTPS"
    return None


def _find_skipped_address(url: str, service: Any, *, is_public: bool) -> str | None:
    recipients = [*(address for _name, address in service.targets), *service.cc, *service.bcc]
    # apprise 2.5 converts the domain to lower case.
    accepted = {address.lower() for address in recipients}
    text = ",".join(unquote(addresses) for addresses in _ADDRESS_LIST_RE.findall(url))
    written: list[str] = []
    for entry in re.split(r"[,;]", _QUOTED_NAME_RE.sub("", text)):
        # An entry may have a name before its address, or several addresses with spaces between.
        written += _ADDRESS_RE.findall(entry) or entry.split()[:1]
    for position, address in enumerate(written, 1):
        if address.lower() not in accepted:
            # Read-only visitors get no address, and any other word could be a misplaced password.
            name = address if "@" in address and not is_public else position
            return (
                f"recipient {name} would be skipped. Use addresses with a full domain, such "
                "as admin@example.com, and separate them with commas"
            )
    return None
