"""Suggest the right format for a notification URL that apprise rejects."""

from __future__ import annotations

import re

from thirdvote.dashboard.notify.targets.labels import find_service

UNPARSABLE_TEXT = "Apprise does not know this URL, or it is incomplete"

ALL_SERVICES_HINT = "https://appriseit.com/services/ lists the URLs of all services"

_OLD_APPRISE_HINT = (
    "If it is complete, the installed Apprise is too old for this service, as in Debian 12. Use "
    "email instead, or thirdvote's container image"
)

# The keys match schemes, also those of other programs.
URL_HINTS = {
    r"smtps?|e?mail(to)?s?": "Write mailtos://USER:PASSWORD@HOST:587?to=ADDRESS&from=ADDRESS",
    r"telegram|tgram": "Write tgram://BOT-TOKEN/CHAT-ID",
    r"discord": "Write discord://WEBHOOK-ID/WEBHOOK-TOKEN",
    r"slack": "Write slack://TOKEN-A/TOKEN-B/TOKEN-C",
    r"pushover": "Write pover://USER-KEY@TOKEN",
    r"gotifys?": "Write gotifys://HOST/TOKEN",
    r"ntfys?": "Write ntfys://HOST/TOPIC",
    r"synologys?": f"The format is synologys://HOST:PORT/TOKEN. {_OLD_APPRISE_HINT}",
    r"jsons?|generic(\+https?)?|webhooks?": "Write jsons://HOST/PATH",
    r"https?": (
        "Add the address of ntfy, Gotify or a webhook with its own form under Settings. For other "
        f"services, {ALL_SERVICES_HINT}"
    ),
}


def suggest_url_format(url: str) -> str:
    """Suggest the format for a URL that apprise rejects, without quoting the secret URL itself."""
    if find_service(url) == "Microsoft Teams":
        return f"Teams needs the whole address of a workflow, not a connector. {_OLD_APPRISE_HINT}"
    scheme = url.partition("://")[0].lower()
    hints = (hint for pattern, hint in URL_HINTS.items() if re.fullmatch(pattern, scheme))
    return next(hints, ALL_SERVICES_HINT)
