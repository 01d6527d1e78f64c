"""Recognize addresses that look like a webhook, but whose service shows none of our messages.

The result is only advice. An owner's own webhook can have any path, so an address counts by itself
only if it is unmistakable. Otherwise, the response to a test has to be that service's too.
"""

from __future__ import annotations

import re
from typing import NamedTuple

_SYNOLOGY_HINT = (
    'for Synology Chat, enter synology{s}://HOST:PORT/TOKEN under "Add another service". Leave out '
    "the %22 at both ends of the token"
)
_ROCKET_CHAT_HINT = (
    'for Rocket.Chat, enter rocket{s}://WEBHOOK-ID/TOKEN@HOST:PORT under "Add another service". '
    "The ID and the token follow /hooks/ in this address"
)
_MATTERMOST_HINT = (
    'for Mattermost, enter mmost{s}://HOST:PORT/TOKEN under "Add another service". The token '
    "follows /hooks/ in this address"
)
_MONITOR_HINT = (
    'a heartbeat monitor does not forward messages, so enter its address under "Add a heartbeat"'
)
_N8N_HINT = (
    "n8n's test URL works only once. Activate the workflow, and enter its production URL, which "
    "has /webhook/ instead of /webhook-test/"
)

_UUID = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"

# Unlike a word that an owner has chosen, a generated token mixes cases and digits.
_GENERATED = r"(?=\w*[A-Z])(?=\w*[a-z])(?=\w*\d)"


class _Signature(NamedTuple):
    # Matches the start of HOST/PATH?QUERY, up to the end of a path or a parameter.
    address: str
    hint: str
    # Matches the response's status and body. It is empty if the address is unmistakable.
    response: str = ""


_SIGNATURES = (
    _Signature(r"[^?]+/webapi/entry\.cgi\?(.*&)?api=SYNO\.Chat\.External", _SYNOLOGY_HINT),
    _Signature(r"[^?]+/hooks/([0-9a-f]{24}|[^\W_]{17})/[^\W_]{48}", _ROCKET_CHAT_HINT),
    _Signature(r"[^?]+/hooks/[a-z0-9]{26}", _MATTERMOST_HINT, r"(400|500) .*"),
    # These belong to Uptime Kuma.
    _Signature(r"[^?]+/api/push/\w+\?status=(up|down)&(msg|ping)=[^&]*", _MONITOR_HINT),
    _Signature(
        rf"[^?]+/api/push/{_GENERATED}(\w{{10}}|\w{{32}})", _MONITOR_HINT, r'200 \{"ok": ?true\}'
    ),
    # These belong to Healthchecks.
    _Signature(r"hc-ping\.com/[^?]+", _MONITOR_HINT),
    _Signature(rf"[^?]+/ping/({_UUID}|[\w-]{{22}}/[\w-]+)", _MONITOR_HINT, "200 OK"),
    # These belong to UptimeRobot and Better Stack.
    _Signature(r"heartbeat\.uptimerobot\.com/[^?]+", _MONITOR_HINT),
    _Signature(r"uptime\.betterstack\.com/api/v1/heartbeat/[^?]+", _MONITOR_HINT),
    # These belong to n8n, which generates the path unless the owner chooses one.
    _Signature(rf"[^?]+/webhook-test/{_UUID}", _N8N_HINT),
    _Signature(r"[^/]+(:5678|\.n8n\.cloud)/webhook-test/[^?]+", _N8N_HINT),
    _Signature(
        r"[^?]+/webhook-test/[^?]+",
        _N8N_HINT,
        r'200 .*"Workflow was started".*|404 .*is not registered.*',
    ),
)

_ADDRESS_RE = re.compile(r"http(s?)://(?:[^/?#]*@)?([^/?#]+)([^#]*)", re.IGNORECASE)


def find_remedy(address: str, response: str = "") -> str:
    """Return what to enter instead of a web address, or "". The text has no part of the address.

    `response` is the status and the body with which the address has answered, as in "200 OK".
    """
    parts = _ADDRESS_RE.match(address)
    if parts is None:
        return ""
    tls, host, rest = parts.groups()
    for signature in _SIGNATURES:
        is_similar = re.match(rf"({signature.address})/?($|[?&])", host.lower() + rest)
        if is_similar and re.fullmatch(signature.response, response.strip(), re.DOTALL):
            return signature.hint.format(s=tls.lower())
    return ""
