"""Convert an address, as its service shows it, to an Apprise URL.

The owner says which service it belongs to. A self-hosted service can have any host and path, so
the address itself does not tell. Errors never quote it, because they are logged.
"""

from __future__ import annotations

import re
from base64 import b64decode
from urllib.parse import SplitResult, parse_qsl, quote, unquote, urlencode, urlsplit

from thirdvote.dashboard.notify.targets.apprise_urls import (
    EXACT_PATH,
    EXACT_QUERY,
    PUBLIC_NTFY_HOST,
    add_options,
    make_explicit,
)
from thirdvote.dashboard.notify.targets.foreign_addresses import find_remedy
from thirdvote.dashboard.notify.targets.labels import WEB_SCHEMES, find_service
from thirdvote.errors import UsageError

EXAMPLES = {
    "ntfy": "https://HOST/TOPIC",
    "gotify": "https://HOST/message?token=TOKEN",
    "webhook": "https://HOST/PATH",
}

# These call their addresses webhooks, but need their own format. Apprise knows them by their hosts.
_CHAT_SERVICES = ("Discord", "Slack", "Google Chat", "Microsoft Teams", "Webex", "Matrix")

# ntfy's documentation also shows a topic with the endpoints for publishing and subscribing.
_NTFY_PATH_RE = re.compile(r"/([\w-]{1,64})(/(publish|send|trigger|json|sse|raw|ws))?/?", re.ASCII)

# Apprise's names for ntfy's options. Unlike the priority, these are translated only in a new
# address: a server that cannot send email would start to refuse the alerts of a saved target.
_NTFY_OPTION_NAMES = {
    **dict.fromkeys(("x-tags", "tag", "ta"), "tags"),
    **dict.fromkeys(("x-email", "x-e-mail", "e-mail", "mail", "e"), "email"),
    "x-click": "click",
}


def build_url(service: str, text: str) -> str:
    """Return the URL for a `service` in `EXAMPLES`. For any other, `text` is an Apprise URL.

    Raises:
        UsageError: If the text is neither an address of this service nor an Apprise URL, or
            is an address at which no alert can arrive.
    """
    if not re.search(r"^[^/]*://", text):
        # Apps often omit the scheme.
        text = f"https://{text}"
    if remedy := find_remedy(text):
        raise UsageError("no alert would arrive at this address", remedy)
    is_web_address = text.partition("://")[0].lower() in WEB_SCHEMES
    is_chat = service == "webhook" and find_service(text) in _CHAT_SERVICES
    if service not in EXAMPLES or not is_web_address or is_chat:
        return make_explicit(text)

    convert = {"ntfy": _convert_ntfy, "gotify": _convert_gotify, "webhook": _convert_webhook}
    try:
        if " " in text or not text.isprintable():
            raise ValueError("several addresses")
        return convert[service](urlsplit(text))
    except ValueError:
        hint = f"enter one address like {EXAMPLES[service]}"
        if "@" in text:
            hint += ". In a password, write / as %2F, ? as %3F and # as %23"
        raise UsageError("this address is incomplete or invalid", hint) from None


def _convert_ntfy(address: SplitResult) -> str:
    topic = _NTFY_PATH_RE.fullmatch(address.path)
    if topic is None and "/" in address.path.strip("/"):
        raise UsageError(
            "this address has more than a topic in its path",
            f"ntfy does not support a sub-path, so enter {EXAMPLES['ntfy']} with ntfy's own host "
            "and port",
        )
    if topic is None:
        raise ValueError("no topic")
    if address.hostname == PUBLIC_NTFY_HOST:
        address = address._replace(scheme="https")
    options = {
        _NTFY_OPTION_NAMES.get(name.lower(), name): value
        for name, value in parse_qsl(address.query)
    }
    login = _get_login(address)
    if encoded := options.pop("auth", ""):
        # This is an Authorization header in base64. `parse_qsl` has turned each + into a space.
        method, credentials = _decode_base64(encoded.replace(" ", "+")).split()
        login = _decode_base64(credentials) if method.lower() == "basic" else credentials
    # ntfy takes a password without a user name for a token.
    server = _format_server("ntfy", address, options.pop("token", login).removeprefix(":"))
    return make_explicit(add_options(f"{server}/{topic[1]}", options | {"mode": "private"}))


def _convert_gotify(address: SplitResult) -> str:
    options = dict(parse_qsl(address.query))
    token = options.pop("token", "")
    if not token:
        raise ValueError("no token")
    server = _format_server("gotify", address, _get_login(address))
    directory = address.path.rstrip("/").removesuffix("/message")
    return add_options(f"{server}{directory}/{quote(token, safe='')}", options)


def _convert_webhook(address: SplitResult) -> str:
    url = _format_server("json", address, _get_login(address)) + quote(address.path, safe="/%:@")
    if not address.query and re.fullmatch(r"(/[\w.~-]+)*/?", address.path, re.ASCII):
        return url
    # Without its minus sign, a parameter such as `user` or `format` would be an option of Apprise.
    parameters = [(f"-{name}", value) for name, value in parse_qsl(address.query, True)]
    # The path comes last, because Apprise keeps its final slash only if the whole URL ends in one.
    exact = f"{EXACT_QUERY}={quote(address.query, safe='')}&{EXACT_PATH}={quote(address.path)}"
    return f"{url}?" + "&".join(filter(None, (urlencode(parameters, quote_via=quote), exact)))


def _get_login(address: SplitResult) -> str:
    return unquote(address.netloc.rpartition("@")[0])


def _format_server(scheme: str, address: SplitResult, login: str) -> str:
    """Return a URL up to its port. `login` is `USER:PASSWORD`, a token, or empty."""
    if not address.hostname:
        raise ValueError("no host")
    host = address.hostname.encode("idna").decode()
    if ":" in host:
        host = f"[{host}]"
    if address.port is not None:
        host += f":{address.port}"
    if login:
        host = ":".join(quote(part, safe="") for part in login.split(":", 1)) + f"@{host}"
    return f"{scheme}s://{host}" if address.scheme == "https" else f"{scheme}://{host}"


def _decode_base64(text: str) -> str:
    """Decode the standard or the URL-safe alphabet, with or without padding."""
    return b64decode(text.replace("-", "+").replace("_", "/") + "==").decode()
