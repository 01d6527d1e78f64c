"""Validate, choose and display the names of nodes.

The voting code uses only node IDs, and names are added when text is formatted. A node can have
names from several `SOURCES`. Users can select a node only by an *authoritative* name, one from an
administrator or the current corosync.conf. A name from DNS or an earlier corosync.conf might refer
to a different machine.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol, TypeGuard

from thirdvote.core.portable.quoting import escape_unprintable

# Every command loads this module through the settings, and importing `cluster` would take as long
# as all the settings code.
if TYPE_CHECKING:
    from thirdvote.core.model.cluster import NodeName

# Names by node ID. Nodes without a name are omitted.
NodeNames = Mapping[int, str]

SOURCE_ADMINISTRATOR = "administrator"
# The cluster's current corosync.conf.
SOURCE_CLUSTER = "cluster"
# Its corosync.conf before the last change.
SOURCE_PREVIOUS_CONFIG = "earlier"
# DNS, or the hosts file on the arbitrator's host.
SOURCE_DNS = "host"

# In order of precedence.
SOURCES = (SOURCE_ADMINISTRATOR, SOURCE_CLUSTER, SOURCE_PREVIOUS_CONFIG, SOURCE_DNS)

AUTHORITATIVE_SOURCES = (SOURCE_ADMINISTRATOR, SOURCE_CLUSTER)

# The last name of a node that has been removed. Only events use this source.
SOURCE_REMOVED_NODE = "former"

# The maximum length of a host name on Linux.
MAX_NAME_LENGTH = 64

# Corosync's node IDs have 32 bits.
MAX_NODE_ID = 2**32 - 1

# Longer lists are truncated for display. A single network message can list about 2,700 nodes.
MAX_LISTED_NODES = 8

# In a sentence, longer lists of nodes are replaced by their count.
MAX_SUMMARIZED_NODES = 4

_LEARNED_NAME_RE = re.compile(rf"[\w.-]{{1,{MAX_NAME_LENGTH}}}")
# These are special in messages, HTML or commands, and no name needs them. This is a second line of
# defence: code that displays names also escapes them.
_FORBIDDEN_CHARS = frozenset('"<>\\`')

_NODE_ID_LOOKALIKE_RE = re.compile(r"\bnodes? +\d", re.IGNORECASE)


def validate_name(text: str, source: str = SOURCE_ADMINISTRATOR) -> str:
    """Return a name that is safe to display, or raise a `ValueError` that says what is allowed.

    Names learned from other machines must look like host names, and may be numeric. An
    administrator may also use spaces, but nothing that could be mistaken for a node ID.
    """
    if source in (SOURCE_CLUSTER, SOURCE_PREVIOUS_CONFIG, SOURCE_DNS):
        # Limit the bytes too, because nodes send all names in one message of limited size.
        if not _LEARNED_NAME_RE.fullmatch(text) or len(text.encode()) > MAX_NAME_LENGTH:
            raise ValueError(
                f"a name of 1 to {MAX_NAME_LENGTH} letters, digits, dots, dashes and underscores"
            )
        return text

    name = text.strip(" ")
    has_safe_chars = name.isprintable() and _FORBIDDEN_CHARS.isdisjoint(name)
    if not 1 <= len(name) <= MAX_NAME_LENGTH or not has_safe_chars:
        raise ValueError(f'a name of 1 to {MAX_NAME_LENGTH} characters without " < > \\ and `')
    if not _has_letter(name):
        raise ValueError("a name with a letter in it, as numbers are node ids")
    if _NODE_ID_LOOKALIKE_RE.search(name):
        raise ValueError('a name without "node" and a number, which would mean a node id')
    return name


def _has_letter(name: str) -> bool:
    return any(character.isalpha() for character in name)


def parse_name_list(entries: object, max_count: int) -> dict[int, str]:
    """Parse an untrusted JSON list of objects with `node` and `name`, or raise `ValueError`.

    Only the structure is checked, not whether the names are allowed.
    """
    if not isinstance(entries, list) or len(entries) > max_count:
        raise ValueError(f"names is not a list of at most {max_count} names")
    names = {}
    for entry in entries:
        fields = entry if isinstance(entry, dict) else {}
        node = fields.get("node")
        name = fields.get("name")
        if not _is_node_id(node) or not isinstance(name, str):
            raise ValueError("a name has no node id, or no text")
        names[node] = name
    return names


def _is_node_id(value: object) -> TypeGuard[int]:
    return isinstance(value, int) and not isinstance(value, bool) and 1 <= value <= MAX_NODE_ID


def filter_valid_names(names: NodeNames, source: str) -> dict[int, str]:
    """Return the valid names, silently dropping the others."""
    accepted = {}
    for node, text in names.items():
        with suppress(ValueError):
            accepted[node] = validate_name(text, source)
    return accepted


def choose_names(by_source: Mapping[str, NodeNames]) -> tuple[NodeName, ...]:
    """Choose at most one name for each node, taking the sources in order of precedence.

    The chosen names are unique, ignoring case. If one source gives the same name to several nodes,
    none of them gets it.
    """
    # Imported late to keep the startup fast. See the top of this module.
    from thirdvote.core.model.cluster import NodeName

    chosen: dict[int, NodeName] = {}
    taken: set[str] = set()
    for source in SOURCES:
        candidates = _get_candidates(by_source, source)
        uses = Counter(name.casefold() for name in candidates.values())
        taken |= {name for name, count in uses.items() if count > 1}
        for node, name in candidates.items():
            if node not in chosen and name.casefold() not in taken:
                chosen[node] = NodeName(node=node, name=name, source=source)
                taken.add(name.casefold())
    return tuple(chosen[node] for node in sorted(chosen))


def _get_candidates(by_source: Mapping[str, NodeNames], source: str) -> dict[int, str]:
    # A name without letters would look like a node ID.
    names = {node: name for node, name in by_source.get(source, {}).items() if _has_letter(name)}
    if source == SOURCE_DNS:
        return strip_domains(names)
    if source == SOURCE_ADMINISTRATOR:
        # If corosync.conf now gives the name to a different node, the administrator's is outdated.
        owners = {name.casefold(): node for node, name in by_source.get(SOURCE_CLUSTER, {}).items()}
        return {
            node: name for node, name in names.items() if owners.get(name.casefold(), node) == node
        }
    return names


def strip_domains(names: dict[int, str]) -> dict[int, str]:
    """Strip the domains from host names, unless that would make two of them equal."""
    shortened = {node: name.partition(".")[0] for node, name in names.items()}
    are_unique = len({name.casefold() for name in shortened.values()}) == len(names)
    return shortened if are_unique else names


def authoritative_names(names: Iterable[NodeName]) -> dict[int, str]:
    """Return the authoritative names by node ID."""
    return {name.node: name.name for name in names if name.source in AUTHORITATIVE_SOURCES}


def find_nodes(text: str, names: Iterable[NodeName]) -> list[int]:
    """Return the nodes that match a node ID or name entered by a user.

    Several can match if two hosts share a name, or if a host's name is another node's ID.
    """
    nodes = {name.node for name in names if name.name.casefold() == text.casefold()}
    if text.isascii() and text.isdigit():
        nodes.add(int(text))
    return sorted(nodes)


def get_node_confirmation(node_id: int, names: NodeNames) -> str:
    """Return what to type to release a node. `names` has the authoritative names."""
    return names.get(node_id, str(node_id))


def format_node(node: int, names: NodeNames) -> str:
    """Return the node's name, or a label such as "node 2" if it has none."""
    return names.get(node) or f"node {node}"


def format_count(count: int, singular: str, plural: str | None = None) -> str:
    """Format a count with its noun: "1 node", "1,000 nodes"."""
    noun = singular if count == 1 else (plural or singular + "s")
    return f"{count:,} {noun}"


def join_words(words: Iterable[str], conjunction: str = "and") -> str:
    """Join words as in a sentence: "a, b and c"."""
    all_words = list(words)
    if not all_words:
        return ""
    *leading, last = all_words
    return f"{', '.join(leading)} {conjunction} {last}" if leading else last


def format_name(name: str) -> str:
    """Format a cluster's name on one line, without control characters. An empty name is `""`."""
    return escape_unprintable(name) or '""'


def join_truncated(names: Sequence[str], limit: int) -> str:
    """Join up to `limit` names, and count the rest: "a, b and 3 more"."""
    words = list(names[:limit])
    if len(names) > limit:
        words.append(f"{len(names) - limit} more")
    return join_words(words)


def format_nodes(nodes: Collection[int], names: NodeNames) -> str:
    """Format nodes as "pve1, pve2", or as "nodes 1, 2" unless all those listed have names."""
    if not nodes:
        return "no node"
    listed_nodes = sorted(nodes)[:MAX_LISTED_NODES]
    more = f" and {len(nodes) - MAX_LISTED_NODES} more" if len(nodes) > MAX_LISTED_NODES else ""
    if all(node in names for node in listed_nodes):
        return f"{', '.join(names[node] for node in listed_nodes)}{more}"
    noun = "node" if len(nodes) == 1 else "nodes"
    return f"{noun} {', '.join(map(str, listed_nodes))}{more}"


def names_by_id(names: Iterable[NodeName]) -> dict[int, str]:
    """Convert the API's list of names into a mapping by node ID."""
    return {name.node: name.name for name in names}


class HasNames(Protocol):
    """A connected or an offline cluster, or the dashboard's view of one."""

    @property
    def names(self) -> tuple[NodeName, ...]: ...


def summarize_nodes(node_ids: Collection[int], names: NodeNames, conjunction: str = "and") -> str:
    """List nodes by name, such as "pve1 and pve2", or count them if there are many."""
    if len(node_ids) > MAX_SUMMARIZED_NODES:
        return f"{len(node_ids)} nodes"
    return join_words((format_node(node_id, names) for node_id in sorted(node_ids)), conjunction)


def format_nodes_of(cluster: HasNames, node_ids: Iterable[int], conjunction: str = "and") -> str:
    """List some of the cluster's nodes by name."""
    return summarize_nodes(list(node_ids), names_by_id(cluster.names), conjunction)
