"""Convert the web addresses of self-hosted services to Apprise URLs.

These services can run on any host, so only the path suggests which one an address belongs to.
"""

from __future__ import annotations

import re
from typing import NamedTuple

# Apps may omit the scheme, and a dot must then show that the first part is a host, and not another
# service's token. Apprise loads a match before `url_policy` has checked it, so a match must not
# have room for a second URL or for other options.
_ADDRESS_RE = re.compile(
    r"(?:https?://|(?=[^/]*\.))(?P<host>(?:[\w.-]+|\[[\da-f:]+\])(?::\d+)?)"
    r"(?P<path>/[\w./~%+=-]+)(?:\?token=(?P<token>[\w.-]+))?",
    re.ASCII | re.IGNORECASE,
)

# The addresses of Healthchecks and Bark look like ntfy topics, but have hints of their own.
_OTHER_HOSTS = ("hc-ping.com", "api.day.app")


class Conversion(NamedTuple):
    """A guess at the Apprise URL for a web address."""

    # Completes "the address was taken for ...".
    description: str
    url: str


def convert_address(text: str) -> Conversion | None:
    """Return the conversion for an address of Gotify, ntfy or a webhook, or else None."""
    match = _ADDRESS_RE.fullmatch(text)
    if match is None or match["host"].lower() in _OTHER_HOSTS:
        return None
    host, path, token = match.group("host", "path", "token")
    tls = "" if text.lower().startswith("http://") else "s"
    if token and path.endswith("/message"):
        server = host + path.removesuffix("/message")
        return Conversion("a Gotify server", f"gotify{tls}://{server}/{token}")
    if token:
        return None
    if topic := re.fullmatch(r"/([\w-]{1,64})/?", path):
        return Conversion(
            f"an ntfy topic (for a webhook, write json{tls}://HOST/PATH)",
            # Without the mode, Apprise would send to ntfy.sh if it finds the host name invalid.
            f"ntfy{tls}://{host}/{topic[1]}?mode=private",
        )
    # Home Assistant uses /api/webhook/ID, and n8n uses /webhook/PATH.
    if re.search(r"/webhook/[^/]", path):
        return Conversion("a webhook", f"json{tls}://{host}{path}")
    return None
