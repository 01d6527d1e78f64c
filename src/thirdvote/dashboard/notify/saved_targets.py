"""Add and remove the notification targets that the Settings page saves.

The file has the syntax of `notify-file`, and `targets.load_targets` reads it together with the
settings. All functions may block on the disk, and raise `UserError` if they fail.
"""

from __future__ import annotations

from thirdvote.core.settings import SAVED_TARGETS_FILE, Settings
from thirdvote.dashboard.access.saved_urls import read_saved, write_saved
from thirdvote.dashboard.notify.targets import (
    Target,
    collect_targets,
    is_single_url,
    parse_saved_targets,
    split_words,
)
from thirdvote.errors import UsageError

# The longest URLs, those of Microsoft Teams workflows, have a few hundred characters.
MAX_URL_LENGTH = 4_000


def check_new_url(settings: Settings, url: str) -> None:
    """Check that `url` could be saved, so that no test message is sent in vain."""
    if _is_listed(settings, url):
        raise UsageError("this target is already in the list", "send a test message to check it")
    _build_text_with(settings, url)


def add_target(settings: Settings, url: str) -> None:
    """Append `url` to the saved targets, unless a repeated click has saved it during its test."""
    if not _is_listed(settings, url):
        write_saved(settings, SAVED_TARGETS_FILE, _build_text_with(settings, url))


def remove_target(settings: Settings, target: Target) -> None:
    """Remove a saved target. Comments, filters and other URLs that were added by hand are kept."""
    kept_lines = []
    for line in read_saved(settings, SAVED_TARGETS_FILE).splitlines():
        words = split_words(line)
        is_comment = line.lstrip().startswith("#")
        if is_comment or target.url not in words:
            kept_lines.append(line)
            continue
        other_words = [word for word in words if word != target.url]
        if any(is_single_url(word) for word in other_words):
            kept_lines.append(" ".join(other_words))
    write_saved(settings, SAVED_TARGETS_FILE, "".join(f"{line}\n" for line in kept_lines))


def _is_listed(settings: Settings, url: str) -> bool:
    # The errors are ignored here: the dashboard already reports invalid lines and settings.
    return any(target.url == url for target in collect_targets(settings, errors=[]))


def _build_text_with(settings: Settings, url: str) -> str:
    """Return the text of the file with `url` as its last line."""
    if len(url) > MAX_URL_LENGTH:
        raise UsageError(f"this URL has more than {MAX_URL_LENGTH} characters")
    if not is_single_url(url):
        raise UsageError(
            "this is not a single complete URL",
            "add one service at a time, for example ntfys://ntfy.sh/my-topic. Write a space as %20",
        )

    lines = [*read_saved(settings, SAVED_TARGETS_FILE).splitlines(), url]
    text = "".join(f"{line}\n" for line in lines)
    # This enforces the limits on the number and the length of URLs.
    parse_saved_targets(text, errors=[])
    return text
