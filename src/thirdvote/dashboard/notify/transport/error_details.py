"""Turn the words of apprise and of a service into the details of an error.

The details have no secrets, but they name recipients and quote the service. So they are only for
the terminal and for administrators, and never for read-only pages, the log or other targets.
"""

from __future__ import annotations

import json
import re
from base64 import b64decode
from urllib.parse import quote, unquote

from thirdvote.core.portable.quoting import escape_unprintable
from thirdvote.dashboard.notify.targets.apprise_urls import get_options, make_explicit
from thirdvote.dashboard.notify.targets.email_form import find_recipients

# Shorter parts of a URL are ports or ordinary words, and are not redacted.
MIN_SECRET_LENGTH = 4

# Longer words that are common in URLs, and are not redacted either.
NOT_SECRET = frozenset(
    {"true", "false", "https", "http", "html", "text", "localhost", "private", "webhook"}
)

# A longer reply is a document, not a reason.
MAX_REPLY_BYTES = 4_000

# The fields in which services give their reason, with the most specific first.
_REASON_FIELDS = ("errors", "errorDescription", "description", "message", "detail", "error")

_PASSWORD_RE = re.compile(r"[^:]+://[^:/?@]*:(?P<password>[^/?@]+)@")
_PASSWORD_OPTION_RE = re.compile(r"[?&;]pass(?:word)?=([^&;]+)", re.IGNORECASE)
_BASE64_RE = re.compile(r"[A-Za-z0-9+/]{4,}=*")
_URL_DELIMITER_RE = re.compile(r"[/:@?&;=,\s]+")


def find_reason(reply: bytes) -> str:
    """Return the reason in the body of an HTTP error, or "". It may contain secrets."""
    text = reply.decode(errors="replace").strip()
    if len(reply) > MAX_REPLY_BYTES or text.startswith("<"):
        return ""
    try:
        reason = json.loads(text)
    except (ValueError, RecursionError):
        return text
    while isinstance(reason, dict):
        reason = next(filter(None, map(reason.get, _REASON_FIELDS)), "")
    reasons = reason if isinstance(reason, list) else [reason]
    return ", ".join(part for part in reasons if isinstance(part, str))


def as_clause(line: str) -> str:
    """Convert a sentence to a clause: one line, with a lower-case start and no full stop."""
    line = escape_unprintable(" ".join(line.split())).rstrip(".")
    return f"{line[:1].lower()}{line[1:]}"


def redact(line: str, url: str) -> str:
    """Hide the parts of a URL in a line, except for the recipients of email."""
    _, _, rest = url.partition("://")
    encoded_parts = _URL_DELIMITER_RE.split(rest)
    # A decoded password may contain delimiters, so it is hidden both as a whole and in pieces.
    parts = [*encoded_parts, *map(unquote, encoded_parts), *_URL_DELIMITER_RE.split(unquote(rest))]
    secrets = {part for part in parts if len(part) >= MIN_SECRET_LENGTH} - NOT_SECRET
    options = get_options(make_explicit(url))
    # "Invalid token" must stay readable. A name before the "=" of base64 would be a secret, though.
    secrets -= {name.lstrip("-+:") for name, value in options.items() if value.strip("=")}
    # apprise decodes the option twice, but a password before the host only once.
    passwords = [unquote(unquote(value)) for value in _PASSWORD_OPTION_RE.findall(url)]
    if login := _PASSWORD_RE.match(url):
        passwords.append(unquote(login["password"]))
    for password in passwords:
        # A password is hidden however short it is, and also as it appears in a repr or a URL.
        escaped = repr(password)[1:-1]
        secrets |= {password, escaped, escaped.replace("'", r"\'"), quote(password, safe="")}
    # SMTP and HTTP send a login in base64, and a server may quote that in its refusal.
    line = _BASE64_RE.sub(lambda word: "…" if _encodes_any(word[0], secrets) else word[0], line)
    patterns = {secret: re.escape(secret) for secret in secrets}
    for name, value in options.items():
        if name.startswith(("-", "+")):
            # A webhook's token may be short. It is then hidden only as a whole word.
            patterns.setdefault(value, rf"\b{re.escape(value)}\b")
    recipients = {address.lower() for address in find_recipients(url)} - set(passwords)
    patterns |= {address: f"(?i:{re.escape(address)})" for address in recipients}
    # Longer parts come first, because they may contain shorter ones.
    pattern = "|".join(patterns[part] for part in sorted(patterns, key=len, reverse=True))
    if not pattern:
        return line
    return re.sub(pattern, lambda part: part[0] if part[0].lower() in recipients else "…", line)


def _encodes_any(word: str, secrets: set[str]) -> bool:
    """Return whether `word` contains a piece of a secret in base64. It may be cut at either end."""
    pieces = {
        secret[start : start + MIN_SECRET_LENGTH].encode(errors="replace")
        for secret in secrets
        for start in range(max(1, len(secret) - MIN_SECRET_LENGTH + 1))
    }
    # Four characters encode three bytes, so there are four ways to align the word.
    for offset in range(4):
        digits = "A" * offset + word.rstrip("=")
        decoded = b64decode(digits + "A" * (-len(digits) % 4))
        if any(piece in decoded for piece in pieces):
            return True
    return False
