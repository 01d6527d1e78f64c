"""Describe a notification URL by its service and a shortened address, without its secrets.

apprise knows all services, but the dashboard's process cannot afford to import it.
"""

from __future__ import annotations

import re
from urllib.parse import unquote

from thirdvote.dashboard.notify.targets.email_form import find_recipients

# The names of common services. Each key matches a scheme, or the host and path of a web address
# that apprise accepts as the service displays it.
_SERVICES = {
    r"mailtos?": "Email",
    r"ntfys?|ntfy\.sh/.*": "ntfy",
    r"gotifys?": "Gotify",
    r"pover": "Pushover",
    r"tgram": "Telegram",
    r"discord|((canary|ptb)\.)?discord(app)?\.com/.*": "Discord",
    r"slack|hooks\.slack\.com/.*": "Slack",
    r"gchat|chat\.googleapis\.com/.*": "Google Chat",
    r"msteams|workflows?|[^/]+\.(office|logic\.azure|powerplatform)\.com[:/].*": "Microsoft Teams",
    r"wxteams|webex|(api\.ciscospark|webexapis)\.com/.*": "Webex",
    r"ifttt|maker\.ifttt\.com/.*": "IFTTT",
    r"matrixs?|webhooks\.t2bot\.io/.*": "Matrix",
    r"mmosts?|mattermost\.[^/]+/hooks/.*": "Mattermost",
    r"hassios?": "Home Assistant",
    r"apprises?|[^/]+/(.+/)?notify/[^/]+/?": "Apprise API",
    r"jsons?|xmls?|forms?": "Webhook",
}

# These services have a server's name where many others have a token.
_SERVICES_WITH_HOST = ("Gotify", "Mattermost", "Home Assistant", "Apprise API", "Webhook")

# A login with an unescaped delimiter does not match, so that no part of it is taken for the host.
_ADDRESS_RE = re.compile(r"(?:[^/?#@]*@)?(?P<host>[^/?#@]+)(?P<path>[^?#@]*)(?:\?[^@]*)?")
_TELEGRAM_CHAT_RE = re.compile(r"[^/?]+/(?P<chat>[^/?]+)")

# How much of a topic is displayed. Anyone who knows a whole topic can read its messages.
MAX_VISIBLE_CHARS = 3

WEB_SCHEMES = ("http", "https")


def find_service(url: str) -> str:
    """Return the name of a URL's service, or else its scheme. Anyone may see the result."""
    scheme, _, rest = url.lower().partition("://")
    lookup_key = rest.partition("?")[0] if scheme in WEB_SCHEMES else scheme
    names = (name for pattern, name in _SERVICES.items() if re.fullmatch(pattern, lookup_key))
    return next(names, scheme)


def shorten_address(url: str) -> str:
    """Return what distinguishes a URL from others of its service, or "" if that is all secret.

    The result has recipients, hosts or the start of a topic, so only an administrator may see it.
    """
    service = find_service(url)
    scheme, _, rest = url.partition("://")
    if service == "Email":
        return ", ".join(find_recipients(url))
    if service == "Telegram":
        chat_match = _TELEGRAM_CHAT_RE.match(rest)
        return f"chat {_shorten(chat_match['chat'])}" if chat_match else ""

    match = _ADDRESS_RE.fullmatch(rest)
    if match is None:
        return ""
    host = match["host"]
    if service == "ntfy":
        topic = match["path"].strip("/")
        # A topic has no dot or colon. In ntfy://TOPIC, the server is ntfy.sh.
        if not re.search(r"[.:]", host):
            return f"…/{_shorten(host)}" if topic else f"ntfy.sh/{_shorten(host)}"
        return f"{host}/{_shorten(topic)}" if topic else host
    has_host = service in _SERVICES_WITH_HOST or scheme.lower() in WEB_SCHEMES
    return host if has_host else ""


def _shorten(secret: str) -> str:
    text = unquote(secret)
    return f"{text[: min(MAX_VISIBLE_CHARS, len(text) // 2)]}…"
