"""Parse the recipients of notifications.

They come from the settings `notify` and `notify-file`, and from the dashboard's Settings page.

A *target* is one apprise URL, with filters for the messages that it gets:

    # comment
    mailto://user:password@mail.example.org?to=admin@example.org
    only=urgent clusters=office,branch-* ntfys://ntfy.sh/my-secret-topic

A filter applies to the URLs that follow it on the same line. URLs contain secrets, so error
messages do not quote them.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path

from thirdvote.common.children.dashboard_settings import read_setting_file
from thirdvote.core.settings import SAVED_TARGETS_FILE, Settings
from thirdvote.dashboard.access.saved_urls import read_saved
from thirdvote.dashboard.notify.targets.files import read_or_recall
from thirdvote.dashboard.notify.targets.labels import find_service
from thirdvote.errors import UserError

# Each target needs a thread while messages are sent.
MAX_TARGETS = 50

# The limit in characters for the setting, and for each file.
MAX_TEXT_LENGTH = 16_384

URGENT = "urgent"

# Only the local log needs no address. Any other bare scheme is the remains of a broken URL.
_URL_RE = re.compile(r"[A-Za-z][A-Za-z0-9+.-]{0,31}://\S+|syslog://")

# Like apprise, accept commas between URLs as well as whitespace.
_SEPARATOR_RE = re.compile(r",?\s+|,(?=[A-Za-z][A-Za-z0-9+.-]{0,31}://)")

# A misspelt filter, which is safe to quote. Any other word could be part of a secret URL.
_FILTER_RE = re.compile(r"(only|clusters)(=[\w*?.,-]{0,40})?")

# The Settings page stores a name in a comment. The line has the target's key, so that it never
# names another target after the file was edited by hand.
NAME_LINE_RE = re.compile(r"^# name ([0-9a-f]{16}) (.+)$", re.MULTILINE)

EXAMPLE_HINT = "example of a line: only=urgent clusters=office,branch-* ntfys://ntfy.sh/my-topic"

NO_TARGETS_TEXT = "nobody gets notifications, because none are set up"
NO_TARGETS_HINT = "open the dashboard, and add email or another service under Settings"


@dataclass(frozen=True, slots=True)
class Target:
    """A recipient of notifications."""

    # The name is safe to display, whereas the URL contains secrets.
    name: str
    url: str
    only_urgent: bool = False
    # Glob patterns for the names of clusters. If there are none, all subjects match.
    clusters: tuple[str, ...] = ()
    # Whether it comes from the Settings page, and can be removed there.
    is_saved: bool = False
    # If set, this stands for one mail recipient of the URL, who has a queue of their own.
    recipient_id: str = ""

    @property
    def key(self) -> str:
        """An identifier for the URL that does not reveal it."""
        return hashlib.sha256(self.url.encode()).hexdigest()[:16] + self.recipient_id

    def wants(self, cluster: str, is_urgent: bool) -> bool:
        """Return whether an item passes the filters. `cluster` is "" for the arbitrator."""
        if self.only_urgent and not is_urgent:
            return False
        return not self.clusters or any(fnmatchcase(cluster, pattern) for pattern in self.clusters)


def load_targets(settings: Settings) -> tuple[Target, ...]:
    """Return the configured targets, reading the files anew. A repeated URL is used only once.

    A file that has become unreadable keeps the targets that this process last read from it.

    Raises:
        UserError: Only if no valid URL is left, so that one typo does not silence all targets.
    """
    errors: list[UserError] = []
    targets = collect_targets(settings, errors)
    if errors and not targets:
        raise errors[0]
    return targets


def collect_targets(settings: Settings, errors: list[UserError]) -> tuple[Target, ...]:
    """Return the valid targets from all sources, and append any errors to `errors`."""
    targets: list[Target] = []
    with _collect_error(errors):
        targets += parse_targets(settings.notify, "notify", errors=errors)
    if settings.notify_file:
        with _collect_error(errors):
            read = partial(read_setting_file, settings.notify_file, "notify-file")
            text = read_or_recall(Path(settings.notify_file), read, errors)
            targets += parse_targets(text, "notify-file", settings.notify_file, errors)
    with _collect_error(errors):
        read = partial(read_saved, settings, SAVED_TARGETS_FILE)
        text = read_or_recall(Path(settings.data, SAVED_TARGETS_FILE), read, errors)
        targets += parse_saved_targets(text, errors)
    # A repeated URL keeps the name and filters of its first occurrence.
    unique = {target.key: target for target in reversed(targets)}
    return tuple(reversed(unique.values()))


def parse_saved_targets(text: str, errors: list[UserError]) -> list[Target]:
    """Parse the file of the Settings page. Default names are like "Email" and "Email 2"."""
    targets = parse_targets(text, "Settings page", f"({SAVED_TARGETS_FILE})", errors)
    stored = dict(NAME_LINE_RE.findall(text))
    names = {target.key: stored.get(target.key, "").strip() for target in targets}
    for target in targets:
        if not names[target.key]:
            names[target.key] = _choose_name(find_service(target.url), names.values())
    return [replace(target, name=names[target.key], is_saved=True) for target in targets]


def _choose_name(service: str, names: Iterable[str]) -> str:
    """Number a target above the others of its service. A gap is the name of a removed target."""
    matches = (re.fullmatch(rf"{re.escape(service)}(?: (\d+))?", name) for name in names)
    highest = max((int(match[1] or 1) for match in matches if match), default=0)
    return f"{service} {highest + 1}" if highest else service


def split_words(line: str) -> list[str]:
    """Split a line into its filters and URLs."""
    return _SEPARATOR_RE.split(line.strip().rstrip(","))


def is_single_url(text: str) -> bool:
    """Return whether `text`, as a line of a file, would be read as this one URL."""
    is_url = text.isprintable() and _URL_RE.fullmatch(text) is not None
    return is_url and split_words(text) == [text]


def parse_targets(
    text: str, setting: str, path: str = "", errors: list[UserError] | None = None
) -> tuple[Target, ...]:
    """Parse the value of a setting, or the content of the file at `path` that it names.

    If `errors` is given, invalid lines are skipped, and their errors are appended to it.

    Raises:
        UserError: If the text is too long, has too many URLs, or has an invalid line.
    """
    source = f"{setting} {path}".rstrip()
    if len(text) > MAX_TEXT_LENGTH:
        raise UserError(f"{source} has more than {MAX_TEXT_LENGTH} characters", EXAMPLE_HINT)

    targets: list[Target] = []
    for line_number, raw_line in enumerate(text.splitlines(), 1):
        line = raw_line.strip()
        if not line or line.startswith("#"):
            continue
        with _collect_error(errors):
            suffix = f", line {line_number}"
            targets += _parse_line(line, origin=setting + suffix, location=source + suffix)
    if len(targets) > MAX_TARGETS:
        hint = "use a mailing list, or a group of the service"
        raise UserError(f"{source} has more than {MAX_TARGETS} URLs", hint)
    return tuple(targets)


@contextmanager
def _collect_error(errors: list[UserError] | None) -> Iterator[None]:
    """Append a `UserError` to `errors` instead of raising it, unless `errors` is None."""
    try:
        yield
    except UserError as error:
        if errors is None:
            raise
        errors.append(error)


def _parse_line(line: str, origin: str, location: str) -> list[Target]:
    """Parse one line. `origin` identifies it in the targets' names, and `location` in errors."""
    targets: list[Target] = []
    only_urgent = False
    clusters: tuple[str, ...] = ()
    for position, word in enumerate(split_words(line), 1):
        key, _, value = word.partition("=")
        if _URL_RE.fullmatch(word):
            label = f"{origin}, URL {len(targets) + 1}" if targets else origin
            targets.append(Target(f"{find_service(word)} ({label})", word, only_urgent, clusters))
        elif word == f"only={URGENT}":
            only_urgent = True
        elif key == "clusters" and value.strip(","):
            clusters = tuple(pattern for pattern in value.split(",") if pattern)
        else:
            culprit = f"'{word}'" if _FILTER_RE.fullmatch(word) else f"word {position}"
            raise UserError(
                f"{location}: {culprit} is neither a URL nor only={URGENT} nor clusters=NAME,NAME",
                EXAMPLE_HINT,
            )
    if not targets:
        raise UserError(f"{location} has no URL", EXAMPLE_HINT)
    return targets
