"""Edit the text of corosync.conf: add the quorum device, change its timeouts, or remove it.

An edit returns the new text, and raises `ConfError` if the file is unusable. Only the affected
lines change. Comments, order, whitespace and line endings are preserved.
"""

from __future__ import annotations

import difflib
import re
from dataclasses import dataclass

from thirdvote.core.portable.quorum_device import (
    DEFAULT_TIMEOUT_MS,
    RECOMMENDED_TIMEOUT_MS,
    VOTE_PORT,
)
from thirdvote.node_setup.conf.cluster import (
    ConfiguredCluster,
    DeviceChoice,
    find_differing_keys,
    parse_cluster,
)
from thirdvote.node_setup.conf.corosync_conf import (
    BLANKS,
    ConfError,
    ConfigDocument,
    Entry,
    Section,
)

# Corosync cannot use a device while `two_node` is 1, so adding one sets it to 0 and leaves this
# comment. Removal restores `two_node: 1` only if the comment is there: in a cluster without
# fencing, that option lets both nodes keep running alone.
TWO_NODE_MARKER_COMMENT = "was 1 before thirdvote put the device in"

# `tune` keeps a timeout that the user has chosen. A timeout above the recommended one counts as the
# user's, and any other as ours, unless one of these comments says otherwise. Each contains the
# value, so that it does not apply to a line that was edited since.
_CALCULATED_COMMENT = "thirdvote calculated {} ms, and may change it"
_CHOSEN_COMMENT = "{} ms was chosen with --timeout"

VERSION_KEY = "totem.config_version"
EXPECTED_VOTES_KEY = "quorum.expected_votes"
TWO_NODE_KEY = "quorum.two_node"
DEVICE_KEY = "quorum.device"
TIMEOUT_KEY = f"{DEVICE_KEY}.timeout"
CONNECT_TIMEOUT_KEY = f"{DEVICE_KEY}.net.connect_timeout"

# The keys that change when a device is added, tuned or removed.
_DEVICE_KEY_RE = re.compile(r"quorum\.(?:device\..*|two_node|expected_votes)|totem\.config_version")

_DEFAULT_INDENT = "  "


@dataclass(frozen=True, slots=True)
class Timeouts:
    """New timeouts for the device. None leaves a setting unchanged."""

    # quorum.device.timeout
    timeout_ms: int | None = None
    # quorum.device.sync_timeout
    sync_ms: int | None = None
    # quorum.device.net.connect_timeout
    connect_ms: int | None = None
    # Whether the vote can arrive too late for SBD if several nodes fail at once.
    is_late_for_sbd: bool = False
    # Whether `timeout_ms` is the user's choice, which the file must show for later runs.
    is_chosen: bool = False


def unchanged(text: str) -> str:
    """Return the text as it is. This is the edit for a run that only rewrites the file."""
    return text


def with_device(
    text: str,
    host: str,
    choice: DeviceChoice,
    port: int = VOTE_PORT,
    timeouts: Timeouts = Timeouts(),
) -> str:
    """Add or update the device. Its other keys, such as heuristics and tie-breaker, are kept."""
    original = parse_cluster(text)
    if original.two_node:
        text = set_value(text, TWO_NODE_KEY, "0")
        text = _add_comment_above(text, TWO_NODE_KEY, TWO_NODE_MARKER_COMMENT)
    # With "on", the nodes would also accept an arbitrator that offers no TLS.
    requires_tls = (ConfigDocument(text).value(f"{DEVICE_KEY}.net.tls") or "").lower() == "required"
    # None removes a key, so that Corosync's default applies.
    device_values = {
        "model": "net",
        "votes": str(choice.votes) if choice.writes_votes else None,
        "net.tls": "required" if requires_tls else "on",
        "net.host": host,
        "net.algorithm": choice.algorithm,
        "net.port": None if port == VOTE_PORT else str(port),
    }
    for key, value in device_values.items():
        text = _set_device_value(text, key, value)
    text = _set_timeouts(text, timeouts)
    text = _update_expected_votes(text, original, choice.votes)
    return _bump_version_and_validate(text, original)


def with_timeouts(text: str, timeouts: Timeouts) -> str:
    """Change the device's timeouts."""
    return _bump_version_and_validate(_set_timeouts(text, timeouts), parse_cluster(text))


def find_chosen_timeout_ms(text: str) -> int | None:
    """Return the device's timeout if it counts as the user's choice."""
    timeout_ms = ConfigDocument(text).number(TIMEOUT_KEY)
    if not timeout_ms:
        return None
    comment = _get_comment_above(text, TIMEOUT_KEY)
    if timeout_ms > RECOMMENDED_TIMEOUT_MS:
        return None if comment == _CALCULATED_COMMENT.format(timeout_ms) else timeout_ms
    return timeout_ms if comment == _CHOSEN_COMMENT.format(timeout_ms) else None


def _set_timeout(text: str, timeout_ms: int, *, is_chosen: bool) -> str:
    """Set the device's timeout, so that `find_chosen_timeout_ms` can tell who chose it."""
    old_comment = re.sub(r"\d+", "{}", _get_comment_above(text, TIMEOUT_KEY) or "")
    if old_comment in (_CALCULATED_COMMENT, _CHOSEN_COMMENT):
        text = _remove_comment_above(text, TIMEOUT_KEY)
    if timeout_ms == DEFAULT_TIMEOUT_MS and not is_chosen:
        return _set_device_value(text, "timeout", None)

    text = _set_device_value(text, "timeout", str(timeout_ms))
    if is_chosen and timeout_ms <= RECOMMENDED_TIMEOUT_MS:
        return _add_comment_above(text, TIMEOUT_KEY, _CHOSEN_COMMENT.format(timeout_ms))
    if not is_chosen and timeout_ms > RECOMMENDED_TIMEOUT_MS:
        return _add_comment_above(text, TIMEOUT_KEY, _CALCULATED_COMMENT.format(timeout_ms))
    return text


def _set_timeouts(text: str, timeouts: Timeouts) -> str:
    if timeouts.timeout_ms is not None:
        text = _set_timeout(text, timeouts.timeout_ms, is_chosen=timeouts.is_chosen)
    if timeouts.connect_ms is not None:
        text = set_value(text, CONNECT_TIMEOUT_KEY, str(timeouts.connect_ms))
    if timeouts.sync_ms is not None:
        text = _set_device_value(text, "sync_timeout", str(timeouts.sync_ms))
        # We set sync_timeout for SBD. A running SBD does not notice that `two_node: 1` was
        # deleted, and would reset the surviving node when the other one fails.
        if ConfigDocument(text).value(TWO_NODE_KEY) is None:
            text = set_value(text, TWO_NODE_KEY, "0")
    return text


def without_device(text: str) -> str:
    """Remove the device. Raise `ConfError` if there is none."""
    original = parse_cluster(text)
    if original.device is None:
        raise ConfError("corosync.conf has no device", "there is nothing to remove")
    edited = remove_section(text, DEVICE_KEY)
    if will_restore_two_node(text):
        edited = set_value(edited, TWO_NODE_KEY, "1")
    if _get_comment_above(edited, TWO_NODE_KEY) == TWO_NODE_MARKER_COMMENT:
        edited = _remove_comment_above(edited, TWO_NODE_KEY)
    edited = _update_expected_votes(edited, original, device_votes=0)
    return _bump_version_and_validate(edited, original)


def differs_only_by_device(first_text: str, second_text: str) -> bool:
    """Return whether two files differ at most in the keys that change with the device."""
    return all(
        _DEVICE_KEY_RE.fullmatch(key) for key in find_differing_keys(first_text, second_text)
    )


def will_restore_two_node(text: str) -> bool:
    """Return whether removing the device will restore `two_node: 1`."""
    has_two_nodes = len(parse_cluster(text).nodes) == 2
    return has_two_nodes and _get_comment_above(text, TWO_NODE_KEY) == TWO_NODE_MARKER_COMMENT


def with_version_after(text: str, latest: int | None) -> str:
    """Set config_version to `latest` + 1. None leaves the text unchanged.

    Corosync and Proxmox VE's cluster file system accept only a higher version.
    """
    return text if latest is None else with_version(text, latest + 1)


def with_version(text: str, version: int | None) -> str:
    """Set config_version. None, for a cluster without versions, leaves the text unchanged."""
    return text if version is None else set_value(text, VERSION_KEY, str(version))


def unified_diff(before: str, after: str, path: str) -> list[str]:
    """Return the lines of a unified diff."""
    lines = difflib.unified_diff(
        before.splitlines(), after.splitlines(), path, f"{path} (new)", lineterm=""
    )
    return list(lines)


def _set_device_value(text: str, key: str, value: str | None) -> str:
    """Set a key in the device's section, or remove it if `value` is None."""
    path = f"{DEVICE_KEY}.{key}"
    return remove_value(text, path) if value is None else set_value(text, path, value)


def _update_expected_votes(text: str, original: ConfiguredCluster, device_votes: int) -> str:
    """Set expected_votes to the sum of all votes, if the file has that key.

    If it is too low, Corosync ignores the device, or both partitions can be quorate.
    """
    if original.expected_votes is None:
        return text
    return set_value(text, EXPECTED_VOTES_KEY, str(original.node_votes + device_votes))


def _bump_version_and_validate(text: str, original: ConfiguredCluster) -> str:
    text = with_version_after(text, original.version)
    parse_cluster(text)  # Raises ConfError if the result is unusable.
    return text


def set_value(text: str, path: str, value: str) -> str:
    """Set the key at a dotted path. A missing section is added at the end of its parent."""
    has_syntax_characters = any(character in value for character in "{}\n\r")
    if not value or has_syntax_characters or value != value.strip(BLANKS):
        raise ConfError(
            f"{value!r} cannot be a value in corosync.conf",
            "leave out braces, line breaks and surrounding spaces",
        )

    document = ConfigDocument(text)
    lines = list(document.lines)
    existing = _find_entry(document, path)
    if existing is not None:
        if document.value(path) == value:
            return text
        lines[existing.line] = _replace_value(lines[existing.line], value)
        return "".join(lines)

    section_path, _, key = path.rpartition(".")
    section = _find_section(document, section_path)
    if section is None:
        return set_value(_add_section(document, section_path), path, value)

    last_line = max(_entry_lines(document, section), default=section.start_line)
    indent = _indent_within(document, section)
    lines.insert(last_line + 1, f"{indent}{key}: {value}{_line_ending(document, section)}")
    return "".join(lines)


def remove_value(text: str, path: str) -> str:
    """Remove all lines that set `path`."""
    document = ConfigDocument(text)
    return _remove_lines(document, {entry.line for entry in document.entries if entry.path == path})


def remove_section(text: str, path: str) -> str:
    """Remove all sections at `path`, with their contents."""
    document = ConfigDocument(text)
    prefix = f"{path}."
    indexes = {entry.line for entry in document.entries if entry.path.startswith(prefix)}
    for section in document.sections:
        if section.path == path or section.path.startswith(prefix):
            indexes.update(range(section.start_line, section.end_line + 1))
    return _remove_lines(document, indexes)


def _get_comment_above(text: str, path: str) -> str | None:
    """Return the comment on the line above a key, without the `#`, or None."""
    document = ConfigDocument(text)
    entry = _find_entry(document, path)
    if entry is None or entry.line == 0:
        return None
    line = document.lines[entry.line - 1].strip()
    return line[1:].strip() if line.startswith("#") else None


def _add_comment_above(text: str, path: str, comment: str) -> str:
    """Insert a comment line above a key, if the key is set."""
    document = ConfigDocument(text)
    entry = _find_entry(document, path)
    if entry is None:
        return text
    lines = list(document.lines)
    line = lines[entry.line]
    ending = "\r\n" if line.endswith("\r\n") else "\n"
    lines.insert(entry.line, f"{_leading_blanks(line)}# {comment}{ending}")
    return "".join(lines)


def _remove_comment_above(text: str, path: str) -> str:
    """Remove the comment line above a key, if there is one."""
    document = ConfigDocument(text)
    entry = _find_entry(document, path)
    if entry is None or _get_comment_above(text, path) is None:
        return text
    return _remove_lines(document, {entry.line - 1})


def _find_entry(document: ConfigDocument, path: str) -> Entry | None:
    """Return the last line that sets `path`, which is the one that Corosync uses."""
    return next((entry for entry in reversed(document.entries) if entry.path == path), None)


def _find_section(document: ConfigDocument, path: str) -> Section | None:
    """Return the last section at `path`."""
    return next((section for section in reversed(document.sections) if section.path == path), None)


def _entry_lines(document: ConfigDocument, section: Section) -> list[int]:
    return [entry.line for entry in document.entries if entry.section is section]


def _add_section(document: ConfigDocument, path: str) -> str:
    """Add an empty section, and any missing parents."""
    parent_path, _, name = path.rpartition(".")
    parent = _find_section(document, parent_path)
    if parent is None:
        with_parent = ConfigDocument(_add_section(document, parent_path))
        return _add_section(with_parent, path)

    indent = _indent_within(document, parent)
    ending = _line_ending(document, parent)
    lines = list(document.lines)
    if not parent_path and lines and not lines[-1].endswith("\n"):
        # A top-level section is appended to the file, whose last line is unterminated.
        lines[-1] += ending
    lines.insert(parent.end_line, f"{indent}{name} {{{ending}{indent}}}{ending}")
    return "".join(lines)


def _remove_lines(document: ConfigDocument, indexes: set[int]) -> str:
    if not indexes:
        return document.text
    return "".join(line for index, line in enumerate(document.lines) if index not in indexes)


def _replace_value(line: str, value: str) -> str:
    """Replace the value in a `key: value` line, preserving the whitespace around it."""
    key, colon, rest = line.partition(":")
    old_value = rest.rstrip("\r\n")
    ending = rest[len(old_value) :]
    leading = _leading_blanks(old_value) or " "
    trailing = old_value[len(old_value.rstrip(BLANKS)) :] if old_value.strip(BLANKS) else ""
    return f"{key}{colon}{leading}{value}{trailing}{ending}"


def _indent_within(document: ConfigDocument, section: Section) -> str:
    """Return the indentation for a new line in a section, following the file's style."""
    if not section.path:
        return ""
    content_lines = _entry_lines(document, section)
    for child in document.sections:
        if section.start_line < child.start_line < section.end_line:
            content_lines.append(child.start_line)
    if content_lines:
        return _leading_blanks(document.lines[min(content_lines)])

    # The section is empty. Take the file's first indented entry as one level.
    indents = (_leading_blanks(document.lines[entry.line]) for entry in document.entries)
    level = next(filter(None, indents), _DEFAULT_INDENT)
    return _leading_blanks(document.lines[section.start_line]) + level


def _leading_blanks(line: str) -> str:
    return line[: len(line) - len(line.lstrip(BLANKS))]


def _line_ending(document: ConfigDocument, section: Section) -> str:
    line = document.lines[max(section.start_line, 0)] if document.lines else ""
    return "\r\n" if line.endswith("\r\n") else "\n"
