"""Add and remove the notification targets that the Settings page saves.

The file has the syntax of `notify-file`, and `targets.load_targets` reads it together with the
settings. All functions may block on the disk, and raise `UserError` if they fail.
"""

from __future__ import annotations

import re

from thirdvote.core.settings import SAVED_TARGETS_FILE, Settings
from thirdvote.dashboard.access.saved_urls import read_saved, write_saved
from thirdvote.dashboard.notify.targets.apprise_urls import identify
from thirdvote.dashboard.notify.targets.parsing import (
    MAX_TEXT_LENGTH,
    NAME_LINE_RE,
    Target,
    collect_targets,
    is_single_url,
    parse_saved_targets,
    split_words,
)
from thirdvote.errors import UsageError

# The longest URLs, those of Microsoft Teams workflows, have a few hundred characters.
MAX_URL_LENGTH = 4_000

# Read-only visitors see a name, so it has no room for an address that was pasted by mistake.
# Backticks and angle brackets would be markup in the messages that name a target.
_NAME_RE = re.compile(r"[\w '’.,&+#!()-]{1,40}")


def check_new_target(settings: Settings, url: str, name: str) -> None:
    """Check that a target could be saved, so that no test message is sent in vain."""
    if listed := _find_listed(settings, url):
        hint = "to change its options, remove it first"
        raise UsageError(f"this target is already in the list, as {listed.name}", hint)
    _build_text_with(settings, url, name)


def add_target(settings: Settings, url: str, name: str = "") -> None:
    """Append `url` to the saved targets, unless a repeated click has saved it during its test."""
    if _find_listed(settings, url) is None:
        write_saved(settings, SAVED_TARGETS_FILE, _build_text_with(settings, url, name))


def remove_target(settings: Settings, target: Target) -> None:
    """Remove a saved target. Comments, filters and other URLs that were added by hand are kept."""
    lines, targets = _read(settings)
    kept_lines = []
    for line in lines:
        words = split_words(line)
        is_comment = line.lstrip().startswith("#")
        if is_comment or target.url not in words:
            kept_lines.append(line)
            continue
        other_words = [word for word in words if word != target.url]
        if any(is_single_url(word) for word in other_words):
            kept_lines.append(" ".join(other_words))
    text = _format(kept_lines, [other for other in targets if other.url != target.url])
    if len(text) > MAX_TEXT_LENGTH:
        # An older release has filled the file, and the names would make it unusable.
        text = _format(kept_lines, [])
    write_saved(settings, SAVED_TARGETS_FILE, text)


def _find_listed(settings: Settings, url: str) -> Target | None:
    # The errors are ignored here: the dashboard already reports invalid lines and settings.
    targets = collect_targets(settings, errors=[])
    return next((target for target in targets if identify(target.url) == identify(url)), None)


def _build_text_with(settings: Settings, url: str, name: str) -> str:
    """Return the text of the file with one more target. An empty `name` selects the default."""
    if len(url) > MAX_URL_LENGTH:
        raise UsageError(f"this URL has more than {MAX_URL_LENGTH} characters")
    if not is_single_url(url):
        raise UsageError(
            "this is not a single complete URL",
            "add one service at a time, for example ntfys://ntfy.sh/my-topic. Write a space as %20",
        )
    if name and not _NAME_RE.fullmatch(name):
        hint = "enter up to 40 letters, digits, spaces, parentheses and signs such as & or +"
        raise UsageError("this name cannot be used", hint)
    lines, targets = _read(settings)
    if name.casefold() in (target.name.casefold() for target in targets):
        raise UsageError("another target has this name", "choose a different one")

    # A target without a stored name gets the default, until the next change stores that too.
    text = _format([*lines, url], [*targets, Target(name, url)] if name else targets)
    # This enforces the limits on the number and the length of URLs.
    parse_saved_targets(text, errors=[])
    return text


def _read(settings: Settings) -> tuple[list[str], list[Target]]:
    """Return the file's lines without the names, and its targets."""
    text = read_saved(settings, SAVED_TARGETS_FILE)
    lines = [line for line in text.splitlines() if not NAME_LINE_RE.fullmatch(line)]
    return lines, parse_saved_targets(text, errors=[])


def _format(lines: list[str], targets: list[Target]) -> str:
    names = [f"# name {target.key} {target.name}" for target in targets]
    return "".join(f"{line}\n" for line in (*lines, *names))
