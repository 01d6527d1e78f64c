"""Parse corosync.conf, keeping line numbers so that it can be edited.

A line opens a section, closes one, or has the form `key: value`. Blank lines and lines that start
with `#` are ignored. Sections with the same name are merged, and the last duplicate key wins.

Values are not validated here. `running_cluster.CONF_TEST_COMMAND` lets Corosync do that. Callers
decode the file as UTF-8 with `surrogateescape`, so that other bytes survive an edit.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from io import StringIO
from types import MappingProxyType

from thirdvote.core.portable.parsing import parse_int
from thirdvote.errors import UserError

BLANKS = " \t"

# A crash can leave NUL bytes at the end of the file, and Corosync ignores them.
_STRIP_CHARS = f"{BLANKS}\r\n\0"

_NUMERIC_KEY_RE = re.compile(
    r"totem\.(?:config_version|consensus|token|token_coefficient)"
    r"|nodelist\.node\.\d+\.(?:nodeid|quorum_votes)"
    r"|quorum\.(?:expected_votes|two_node|wait_for_all"
    r"|last_man_standing|auto_tie_breaker|allow_downscale)"
    r"|quorum\.device\.(?:votes|timeout|sync_timeout)"
)

# These sections are numbered instead of merged, because each describes one node or link.
_REPEATED_SECTIONS = ("nodelist.node", "totem.interface")

_NODE_KEY_RE = re.compile(r"nodelist\.node\.(\d+)\.")
_CMAP_LINE_RE = re.compile(r"^(\S+) \(([iu]\d+|str)\) = (.*)$", re.MULTILINE)


class ConfError(UserError):
    """Corosync cannot use the file, or a quorum device cannot work with it."""


@dataclass(slots=True)
class Section:
    """A block in braces, or the whole file, whose path is empty."""

    # The dotted name, such as `nodelist.node`.
    path: str
    # The same with nodes and links numbered, such as `nodelist.node.0`.
    map_path: str
    # The indexes of the lines with the braces. For the whole file, they are just outside it.
    start_line: int
    end_line: int


@dataclass(frozen=True, slots=True)
class Entry:
    """A `key: value` line. `line` counts from 0, and `path` is like `quorum.device.votes`."""

    line: int
    path: str
    section: Section


class ConfigMap:
    """Corosync's configuration map (cmap), a flat mapping from dotted paths to values.

    Nodes and links are numbered, as in `nodelist.node.0.nodeid` and `totem.interface.0.mcastport`.
    """

    def __init__(self, keys: Mapping[str, int | str]) -> None:
        self.keys = keys

    def value(self, path: str) -> str | None:
        """Return a value as text, or None if it is missing."""
        value = self.keys.get(path)
        return None if value is None else str(value)

    def number(self, path: str) -> int | None:
        """Return a numeric value, or None if it is missing or was not parsed as a number."""
        value = self.keys.get(path)
        return value if isinstance(value, int) else None

    def has_section(self, path: str) -> bool:
        """Return whether the section at `path` contains any key."""
        return any(key.startswith(f"{path}.") for key in self.keys)

    def node_positions(self) -> list[int]:
        """Return the sorted indexes in the node list. These are not node IDs."""
        matches = map(_NODE_KEY_RE.match, self.keys)
        return sorted({int(match[1]) for match in matches if match})


def parse_cmap(output: str) -> ConfigMap:
    """Parse the output of `corosync-cmapctl`: the settings of a running Corosync."""
    keys = {
        key: int(value) if value_type[0] in "iu" else value
        for key, value_type, value in _CMAP_LINE_RE.findall(output)
    }
    return ConfigMap(MappingProxyType(keys))


class ConfigDocument(ConfigMap):
    """A parsed corosync.conf, with the positions of its entries and sections.

    Raises:
        ConfError: If the text has a syntax error.
    """

    def __init__(self, text: str) -> None:
        if text.startswith("\ufeff"):
            raise ConfError(
                "corosync.conf begins with an invisible character (a byte order mark), "
                "so Corosync does not start with it",
                r"remove it, in the folder of the file: sed -i '1s/^\xEF\xBB\xBF//' corosync.conf",
            )
        if "\r" in text.strip() and "\n" not in text.strip():
            raise ConfError(
                "the lines of corosync.conf end with CR instead of LF, so Corosync cannot read it",
                r"convert them, in the folder of the file: sed -i 's/\r/\n/g' corosync.conf",
            )
        self._keys: dict[str, int | str] = {}
        super().__init__(MappingProxyType(self._keys))
        self.text = text
        # Unlike `str.splitlines`, this splits only at line feeds. The lines keep their endings.
        self.lines = list(StringIO(text))
        self.entries: list[Entry] = []
        self.sections: list[Section] = []
        self._parse()

    def _parse(self) -> None:
        root = Section(path="", map_path="", start_line=-1, end_line=len(self.lines))
        self.sections.append(root)
        stack = [root]
        repeat_counts = dict.fromkeys(_REPEATED_SECTIONS, 0)
        for index, line in enumerate(self.lines):
            statement = line.strip(_STRIP_CHARS)
            if not statement or statement.startswith("#"):
                continue
            current = stack[-1]
            if statement.endswith("{"):
                section = _open_section(index, statement, current, repeat_counts)
                self.sections.append(section)
                stack.append(section)
            elif statement == "}" and current is not root:
                current.end_line = index
                stack.pop()
            elif ":" in statement:
                key, _, value = statement.partition(":")
                self._add_entry(index, key.rstrip(BLANKS), value.lstrip(BLANKS), current)
            else:
                raise _syntax_error(
                    index, "it is neither the start or end of a section nor `key: value`"
                )

        if stack[-1] is not root:
            unclosed = stack[-1]
            reason = f"the section {unclosed.path!r} that begins here is never closed"
            raise _syntax_error(unclosed.start_line, reason)

    def _add_entry(self, index: int, key: str, value: str, section: Section) -> None:
        self.entries.append(Entry(index, _join_path(section.path, key), section))
        map_path = _join_path(section.map_path, key)
        number = parse_int(value)
        if number is not None and _NUMERIC_KEY_RE.fullmatch(map_path):
            self._keys[map_path] = number
        else:
            self._keys[map_path] = value


def _open_section(
    index: int, statement: str, parent: Section, repeat_counts: dict[str, int]
) -> Section:
    """Create the section that starts at line `index`, and count it if it is a numbered one."""
    name = statement.rstrip(f"{BLANKS}:{{")  # Corosync also accepts `quorum: {`.
    path = _join_path(parent.path, name)
    map_path = _join_path(parent.map_path, name)
    if path in repeat_counts:
        map_path = f"{map_path}.{repeat_counts[path]}"
        repeat_counts[path] += 1
    return Section(path, map_path, start_line=index, end_line=index)


def _join_path(parent: str, name: str) -> str:
    return f"{parent}.{name}" if parent else name


def _syntax_error(index: int, reason: str) -> ConfError:
    return ConfError(
        f"corosync.conf cannot be read, line {index + 1}: {reason}",
        "correct that line: Corosync does not start with it",
    )
