"""Send one message through apprise, and explain why that failed.

The rest of the package uses apprise only through this module. URLs contain secrets, so they are
removed from the errors that it returns.

This module imports apprise, so only the sending process (`delivery.py`) may import it.
"""

from __future__ import annotations

import re
from typing import Any

try:
    import apprise

    from thirdvote.dashboard.notify.targets import url_policy
    from thirdvote.dashboard.notify.transport import responses, smtp
except ImportError:  # Debian's package only recommends apprise.
    apprise = None  # type: ignore[assignment]

from thirdvote.dashboard.notify.alerting.messages import NotifyType, RenderedMessage
from thirdvote.dashboard.notify.queue.failures import Cause, Failure
from thirdvote.dashboard.notify.queue.outbox import SERVICE_TIMEOUT_S
from thirdvote.dashboard.notify.targets.apprise_urls import add_options
from thirdvote.dashboard.notify.targets.email_form import is_from_email_form
from thirdvote.dashboard.notify.targets.foreign_addresses import find_remedy
from thirdvote.dashboard.notify.targets.recipients import find_recipient_error
from thirdvote.dashboard.notify.targets.url_hints import UNPARSABLE_TEXT, suggest_url_format
from thirdvote.dashboard.notify.transport.apprise_fixes import correct_service, correct_url
from thirdvote.dashboard.notify.transport.error_details import as_clause, find_reason, redact
from thirdvote.dashboard.notify.transport.library_tls import enforce_trust_rules

# The limit in characters for apprise's warning, and for the service's reason.
MAX_DETAIL_LENGTH = 300

PARTLY_SENT_TEXT = "only some recipients got the message"
DENIED_TEXT = (
    "the server's response says that the request failed. Check its log, and that it accepts this "
    "format"
)
INVALID_SENDER_TEXT = (
    "the sender is not valid. Under From, enter an address with a full domain, such as me@nas.lan"
)
NOT_INSTALLED_TEXT = (
    "apprise, which sends all messages, is not installed. On Debian, run `apt install apprise`"
)

# apprise 2.5 has renamed a service, which `responses.py` knows by its former name.
FORMER_SERVICE_NAMES = {"Apprise Server": "Apprise API"}

# Default options for push services, by apprise's name for the service. Gotify and Pushover show no
# notification at all for "low", and Pushover repeats "emergency" until it is acknowledged.
_PRIORITIES = {
    NotifyType.FAILURE: {"priority": "high"},
    NotifyType.SUCCESS: {"priority": "moderate"},
}
_PUSH_OPTIONS = {
    "ntfy": {
        NotifyType.FAILURE: {"priority": "max", "tags": "rotating_light"},
        NotifyType.WARNING: {"tags": "warning"},
        NotifyType.SUCCESS: {"priority": "low", "tags": "white_check_mark"},
    },
    "Gotify": _PRIORITIES,
    "Pushover": _PRIORITIES,
}

# The option for the page that a tap opens. apprise has none for Gotify.
_LINK_OPTIONS = {"ntfy": "click", "Pushover": "url"}

# Some versions of apprise garble any other link, such as one with an IPv6 address.
_PLAIN_LINK_RE = re.compile(r"[\w:/.~-]+", re.ASCII)

# apprise accepts a URL with an invalid recipient, and only logs a warning with one of these words.
_SKIPPED_RE = re.compile(r"dropp|ignor|skipp", re.IGNORECASE)

# Matches a login with an unescaped @, as in mailto://user:pass@word@host. apprise would take the
# rest of such a password for the host name, and show it in errors.
_AT_IN_PASSWORD_RE = re.compile(r"[^:]+://(?=[^/?]*:[^/?]*@)[^/?]*@[^/?]*@")


def send(url: str, message: RenderedMessage) -> Failure | None:
    """Send a message through apprise, and return None on success."""
    client, error = _create_client(url)
    if error is not None:
        return Failure(Cause.INVALID_URL, error)
    # The scheme does not identify the service, because apprise also accepts https://ntfy.sh/TOPIC.
    service_name = str(client[0].service_name)
    if options := _choose_push_options(service_name, message):
        push_client, error = _create_client(add_options(url, options))
        if error is None:
            client = push_client

    attempt = responses.get_attempt()
    attempt.service_name = FORMER_SERVICE_NAMES.get(service_name, service_name)
    attempt.is_for = message.is_for
    attempt.message_id = message.id
    attempt.verifies_certificate = all(service.verify_certificate for service in client)
    if url.lower().startswith("mailto"):
        smtp.patch_smtplib()
        for service in client:
            # This keeps mail programs from sending an out-of-office reply (RFC 3834).
            service.headers.setdefault("Auto-Submitted", "auto-generated")
            # apprise 1 would add HTML in which every space is a no-break space, so no line wraps.
            if "format=" not in url.lower():
                service.notify_format = apprise.NotifyFormat.TEXT
            sender_name, sender_address = service.from_addr
            service.from_addr = [sender_name or "thirdvote", sender_address]
    for service in client:
        # With `optional=yes` in the URL, apprise would report a failure as a success.
        service.optional = False
        service.socket_connect_timeout = max(service.socket_connect_timeout, SERVICE_TIMEOUT_S)
        service.socket_read_timeout = max(service.socket_read_timeout, SERVICE_TIMEOUT_S)

    with enforce_trust_rules():
        is_sent = client.notify(
            body=message.body,
            title=message.title,
            notify_type=message.tone.value,
            body_format=apprise.NotifyFormat.TEXT,
        )
    if attempt.false_success is not None:
        return attempt.false_success
    # Only a test has this tone. Alerts still go to an address that is already saved.
    if message.tone is NotifyType.INFO and (remedy := _find_webhook_remedy(attempt)):
        # An owner's own webhook can fail in the same way, and then its reason is what helps.
        details = "" if is_sent else f". Otherwise: {_explain_failure(attempt, url).text}"
        return Failure(Cause.INVALID_URL, remedy + details)
    # apprise recovers from some errors, such as a rate limit, but overlooks a refused recipient.
    if is_sent and all(attempt.is_reached.values()):
        return _find_denial(attempt, url)
    return _explain_failure(attempt, url)


def _find_webhook_remedy(attempt: responses.Attempt) -> str:
    """Return what to enter instead of a webhook whose response reveals another service, or ""."""
    response = attempt.last_response
    if attempt.service_name != "JSON" or response is None:
        return ""
    body = response.content.decode(errors="replace")
    return find_remedy(response.url, f"{response.status_code} {body}")


def _find_denial(attempt: responses.Attempt, url: str) -> Failure | None:
    """Return a failure if the body of the last response contradicts its successful status."""
    response = attempt.last_response
    if response is None or not responses.is_denial(response):
        return None
    text = DENIED_TEXT
    if reason := redact(find_reason(response.content), url)[:MAX_DETAIL_LENGTH]:
        text += f". Details: {as_clause(reason)}"
    # A webhook may give this response to every message, and still forward it. Retries would then
    # repeat each alert without end, and delay the later ones.
    return Failure(Cause.MAY_HAVE_ARRIVED, text)


def _explain_failure(attempt: responses.Attempt, url: str) -> Failure:
    """Combine the hint, apprise's last warning and the error behind it, without any secrets."""
    errors = attempt.errors or [Failure(Cause.UNKNOWN)]
    cause, detail, *_ = max(reversed(errors), key=lambda error: error.cause.retry)
    warning = "".join(attempt.warnings[-1:])
    # For some services, the warning already quotes the reason.
    parts = [warning] if detail in warning else [warning, detail]
    if detail and (cause is Cause.RECIPIENT_REFUSED or any(attempt.is_reached.values())):
        # The warning would blame the main recipient for a copy that was refused.
        parts = [detail]
    parts = [redact(part, url).rstrip(".")[:MAX_DETAIL_LENGTH] for part in parts if part]
    text = as_clause(": ".join(parts)) or "the service did not accept the message"
    if hint := (cause.form_hint if is_from_email_form(url) else cause.hint):
        text = f"{hint}. Details: {text}"
    if any(attempt.is_reached.values()):
        missed = frozenset(key for key, is_reached in attempt.is_reached.items() if not is_reached)
        return Failure(Cause.MAY_HAVE_ARRIVED, f"{PARTLY_SENT_TEXT}: {text}", 0.0, missed)
    # apprise also logs a mail as sent if `smtp.py` has skipped its recipient.
    if attempt.has_reached_somebody and not attempt.is_reached:
        return Failure(Cause.MAY_HAVE_ARRIVED, f"{PARTLY_SENT_TEXT}: {text}")
    return Failure(cause, text, attempt.retry_after_s)


def _choose_push_options(service_name: str, message: RenderedMessage) -> dict[str, str]:
    """Return the URL options that set a push notification's priority and link."""
    options = dict(_PUSH_OPTIONS.get(service_name, {}).get(message.tone, {}))
    if service_name in _LINK_OPTIONS and _PLAIN_LINK_RE.fullmatch(message.link):
        options[_LINK_OPTIONS[service_name]] = message.link
    return options


def check_url_policy(url: str) -> None:
    """Raise `UsageError` if `url` may not be entered in the browser."""
    # Without apprise, `send` reports that it is missing.
    if apprise is not None:
        responses.start_attempt()
        url_policy.check_url(url)


def find_url_error(url: str, *, is_public: bool = False) -> str | None:
    """Return why a URL will not reach all of its recipients, or None. Nothing is sent.

    `send` still sends to the recipients that are valid. Pass `is_public` if read-only visitors will
    see the error. It then omits apprise's own words, in which `redact` can miss a recipient.
    """
    client, error = _create_client(url, is_public=is_public)
    if error := error or find_recipient_error(url, client[0], is_public=is_public):
        return error
    for warning in responses.get_attempt().warnings:
        if _SKIPPED_RE.search(warning):
            reason = "a part of the URL would be ignored" if is_public else redact(warning, url)
            return f"correct the URL: {as_clause(reason)}"
    return None


def _create_client(url: str, *, is_public: bool = False) -> tuple[Any, str | None]:
    """Return an `Apprise` object for a URL, and an error message if the URL is unusable.

    This also starts a new `Attempt` for the current thread.
    """
    if apprise is None:
        return None, NOT_INSTALLED_TEXT
    if _AT_IN_PASSWORD_RE.match(url):
        error = "the user name or the password has an @ in it, which has to be written as %40"
        return None, f"{error}. {suggest_url_format(url)}"

    responses.start_attempt()
    asset = apprise.AppriseAsset(
        app_id="thirdvote",
        app_desc="thirdvote",
        # Without these, ntfy and chat services would show apprise's icons, loaded from GitHub.
        image_url_mask="",
        image_url_logo="",
        image_path_mask="",
        async_mode=False,
    )
    client = apprise.Apprise(asset=asset)
    if client.add(correct_url(url)):
        correct_service(client[0], url)
        return client, None

    # The last warning only says that the URL was not loaded. If apprise knows the service, an
    # earlier one says what is wrong.
    warnings = responses.get_attempt().warnings
    error = f"{as_clause(UNPARSABLE_TEXT)}. {suggest_url_format(url)}"
    if is_from_email_form(url):
        # The form has checked the server, and apprise skips an invalid recipient.
        error = INVALID_SENDER_TEXT
    if len(warnings) > 1 and not is_public:
        error += f". Details: {as_clause(redact(warnings[0], url))}"
    return client, error
