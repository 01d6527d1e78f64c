"""The rules for the form of a notification about one cluster, or one problem of the arbitrator."""

import re

from thirdvote.dashboard.notify.alerting.messages import render

DASHBOARD_URL = "https://192.0.2.20:5480"

MAX_LENGTH = 500
MAX_WORDS = 70

# The bare name of a program is not a command line, and survives Markdown.
COMMAND_RE = re.compile(r"\*|`\w\S* [^`]*`|\b(thirdvote|systemctl|pvesr) [a-z]")


def render_text(item, dashboard_url=DASHBOARD_URL):
    """Return the title and the body of the message for one item."""
    message = render([item], dashboard_url)
    return f"{message.title}\n{message.body}"


def find_form_errors(text):
    errors = []
    if len(text) > MAX_LENGTH or len(text.split()) > MAX_WORDS:
        errors.append("is too long")
    # Without a link, the last line names a command.
    if COMMAND_RE.search(text.rpartition("\n")[0]):
        errors.append("has a command")
    return errors
