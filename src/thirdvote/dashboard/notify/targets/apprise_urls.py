"""Read and amend Apprise URLs. The dashboard's process cannot afford to import Apprise for that."""

from __future__ import annotations

import re
from collections.abc import Mapping
from urllib.parse import parse_qsl, quote, unquote, urlencode

PUBLIC_NTFY_HOST = "ntfy.sh"

# Our own options, with a webhook's path and query as they were pasted. Apprise would re-encode
# both, and drop repeated parameters. It ignores these options.
EXACT_PATH = "exact-path"
EXACT_QUERY = "exact-query"

# The options that Apprise, or we, read in a webhook's URL.
WEBHOOK_OPTIONS_RE = re.compile(
    r"[-+: ].*|method|format|overflow|verify|redirect|[cr]to|user|pass|password|port|tag|emojis"
    rf"|store|tz|retry|wait|optional|attach[-_]as|{EXACT_PATH}|{EXACT_QUERY}",
    re.IGNORECASE,
)

_NTFY_RE = re.compile(
    r"(?:ntfys?://|https?://(?=ntfy\.sh/))(?:([^/?]*)@)?([^/?]*)([^?]*).*", re.IGNORECASE
)

# ntfy has more names for this option than Apprise, and calls its highest value "urgent" too.
_NTFY_PRIORITY_RE = re.compile(r"(?<![^&;])(?:x-priority|priority|prio|p)=([^&;]*)", re.IGNORECASE)

# Apprise knows neither the hosts of Discord's preview apps, nor a version in the path.
_DISCORD_RE = re.compile(
    r"https?://(?:(?:canary|ptb)\.)?discord(?:app)?\.com/api(?:/v\d+)?(?=/webhooks/)", re.IGNORECASE
)


def get_options(url: str) -> dict[str, str]:
    """Return a URL's options. Like Apprise, split at ";" too, and keep each "+"."""
    query = url.partition("?")[2].replace(";", "&").replace("+", "%2B")
    return {name.lower(): value for name, value in parse_qsl(query)}


def add_options(url: str, options: Mapping[str, str]) -> str:
    """Return `url` with default options. Apprise uses the last value of a repeated option."""
    address, _, query = url.partition("?")
    query = "&".join(filter(None, (urlencode(options, quote_via=quote), query)))
    return f"{address}?{query}" if query else address


def make_explicit(url: str) -> str:
    """Return a URL that Apprise cannot mistake, with the meaning that its author had in mind."""
    address, separator, query = url.partition("?")
    if re.match(r"(json|xml|form)s?://", url, re.IGNORECASE):
        # Apprise silently drops a webhook's parameters that lack the minus sign.
        return address + separator + re.sub(r"(?<![^&;])[^=&;]+", _mark_parameter, query)
    if _DISCORD_RE.match(url):
        # Discord's `wait=true` only changes its response, whereas Apprise expects a duration.
        options = (part for part in query.split("&") if not re.fullmatch("wait=(true|false)", part))
        query = re.sub(r"(?<![^&])thread_id=", "thread=", "&".join(options))
        return f"{_DISCORD_RE.sub('https://discord.com/api', address)}?{query}".removesuffix("?")
    if ntfy := _NTFY_RE.fullmatch(url):
        url = address + separator + _NTFY_PRIORITY_RE.sub(_translate_priority, query)
        login, host, path = ntfy.groups()
        # Only in ntfy://TOPIC is the first word a topic. If Apprise finds a server's name invalid,
        # or sees no topic in the path, it would send to the public server instead.
        has_topic = path.strip("/") or "to" in get_options(url)
        is_server = login or has_topic or re.search(r"[.:]", host)
        is_own_server = is_server and host.lower() not in ("", PUBLIC_NTFY_HOST)
        if is_own_server and "mode" not in get_options(url):
            return f"{url}{'&' if separator else '?'}mode=private"
    return url


def _translate_priority(option: re.Match[str]) -> str:
    return f"priority={'max' if option[1].lower() == 'urgent' else option[1]}"


def _mark_parameter(name: re.Match[str]) -> str:
    return name[0] if WEBHOOK_OPTIONS_RE.fullmatch(unquote(name[0])) else f"-{name[0]}"


def identify(url: str) -> object:
    """Return a value that is equal for the spellings of one target.

    A different login makes a new target, because the owner adds that before removing the old one.
    """
    url = make_explicit(url)
    options = get_options(url)
    if ntfy := _NTFY_RE.fullmatch(url):
        login, host, path = ntfy.groups("")
        topics = set(re.findall(r"[^/,]+", f"{path}/{options.get('to', '')}"))
        if options.get("mode") != "private":
            topics |= {host} - {"", PUBLIC_NTFY_HOST}
            host = PUBLIC_NTFY_HOST
        server = re.sub(r":(80|443)$", "", host.lower())
        return server, topics, options.get("token", unquote(login))
    return url.partition("?")[0], {
        name: value for name, value in options.items() if name not in (EXACT_PATH, EXACT_QUERY)
    }
