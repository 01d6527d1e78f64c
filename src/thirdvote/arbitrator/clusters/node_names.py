"""Track the display names of nodes, and insert them into events and snapshots.

Internally and in the history, nodes are identified by ID. Names are inserted on output, so a new
name applies everywhere at once, even to old events.

Names come from several *sources*. In order of priority, these are an administrator, the cluster's
corosync.conf, a previous version of that file, and reverse DNS. The last names of removed nodes are
kept as a further source, which is left out of the lists of current names.

For example, corosync.conf calls node 2 "pve2", so that name is stored under `SOURCE_CLUSTER`. If
the cluster reports a newer version of the file without names, "pve2" moves to
`SOURCE_PREVIOUS_CONFIG`: it is still shown, but is no longer *authoritative*, because it may belong
to another node by now. If the cluster then reports names without node 2, "pve2" moves to
`SOURCE_REMOVED_NODE`, so that old events keep it.

Clusters are identified by their escaped names here, as in the history and in JSON.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from thirdvote.arbitrator.clusters.rejected_peers import RejectedPeer
from thirdvote.common.system.deployment import reload_settings_hint
from thirdvote.common.system.formatting import format_time
from thirdvote.core.model import cluster as models
from thirdvote.core.model.events import LogEvent
from thirdvote.core.model.node_names import (
    SOURCE_ADMINISTRATOR,
    SOURCE_CLUSTER,
    SOURCE_DNS,
    SOURCE_PREVIOUS_CONFIG,
    SOURCE_REMOVED_NODE,
    SOURCES,
    NodeNames,
    choose_names,
    filter_valid_names,
    names_by_id,
    parse_name_list,
    validate_name,
)
from thirdvote.core.model.reasons import ReasonCode, convert_times
from thirdvote.core.settings import Settings
from thirdvote.core.voting.interface import EmitEvent
from thirdvote.errors import UserError
from thirdvote.explain.phrases.reasons import format_reason, names_without_node, render_event
from thirdvote.types import format_cluster_name

# The event that announces new names.
NAMED_EVENT = "named"

SOURCE_LABELS = {SOURCE_CLUSTER: "corosync.conf", SOURCE_DNS: "DNS and the hosts file of this host"}

MAX_NAMES_PER_EVENT = 8

# The limit across all clusters: three names for each node that can connect, or about 20 MB.
MAX_NAMES = 50_000

REQUEST_EXAMPLE = (
    'for example {"command": "name-nodes", "cluster": "c", "names": [{"node": 1, "name": "pve1"}]}'
)


@dataclass(frozen=True, slots=True)
class LearnedNames:
    """The names of one cluster's nodes that were learned at runtime, rather than from settings."""

    by_source: Mapping[str, NodeNames]
    # The version of the corosync.conf that the names of `SOURCE_CLUSTER` come from.
    config_version: int | None = None


@dataclass(frozen=True, slots=True)
class ClusterNames:
    """The names that are in effect for one cluster, at most one for each node."""

    # For the text of events and reasons, and for listings of certificates.
    # This includes removed nodes.
    by_node: NodeNames
    # For snapshots, with the source of each name. This excludes removed nodes.
    current: tuple[models.NodeName, ...]


NO_NAMES = ClusterNames({}, ())
NO_LEARNED_NAMES = LearnedNames({})


class NodeNameRegistry:
    """The node names of all clusters. The `annotate_*` methods may be called from any thread.

    `on_changed` is called when there is something new to save.
    """

    def __init__(self, settings: Settings, on_changed: Callable[[], object] = lambda: None) -> None:
        self._on_changed = on_changed
        self._limits = settings.limits
        # Names from the settings file.
        self._configured: dict[str, NodeNames] = {}
        # Ordered by the time of the last update, oldest first.
        self._learned: dict[str, LearnedNames] = {}
        self._learned_name_count = 0
        # The result of merging `_configured` and `_learned`.
        self._effective: dict[str, ClusterNames] = {}
        self.configure(settings)

    def get(self, cluster: str | None) -> ClusterNames:
        return NO_NAMES if cluster is None else self._effective.get(cluster, NO_NAMES)

    def configure(self, settings: Settings) -> None:
        previous = self._configured
        self._limits = settings.limits
        self._configured = {
            format_cluster_name(cluster): cluster_settings.names
            for cluster, cluster_settings in settings.clusters.items()
            if cluster_settings.names
        }
        for cluster in previous.keys() | self._configured.keys():
            self._rebuild(cluster)

    def update(
        self, cluster: str, source: str, names: NodeNames, config_version: int | None = None
    ) -> NodeNames:
        """Store names from one source, and return the changes. Invalid names are dropped.

        In both `names` and the result, an empty string removes a node's name. corosync.conf lists
        every node, so its names replace the previous set. With other sources, unlisted nodes keep
        their names. If there are too many names or clusters, the clusters that were updated longest
        ago lose their learned names.
        """
        previous = self._get_learned(cluster)
        by_source = dict(previous.by_source)
        old_names = by_source.get(source, {})
        valid_names = filter_valid_names(
            {node: name for node, name in names.items() if name}, source
        )

        if source == SOURCE_CLUSTER:
            outdated_names = by_source.pop(SOURCE_PREVIOUS_CONFIG, {})
            old_names = old_names or outdated_names
            new_names = self._merge_within_limit({}, valid_names)
            removed = {node: name for node, name in old_names.items() if node not in new_names}
            removed_earlier = by_source.get(SOURCE_REMOVED_NODE, {})
            by_source[SOURCE_REMOVED_NODE] = self._merge_within_limit(removed_earlier, removed)
        else:
            unlisted = {node: name for node, name in old_names.items() if node not in names}
            new_names = self._merge_within_limit(unlisted, valid_names)
            config_version = previous.config_version
        by_source[source] = dict(sorted(new_names.items()))

        stored = self._store(cluster, LearnedNames(by_source, config_version))
        self._evict_oldest_clusters()
        if stored != previous:
            self._on_changed()
        return _diff_names(old_names, new_names)

    def _merge_within_limit(self, older: NodeNames, newer: NodeNames) -> dict[int, str]:
        """Merge two sets of names, dropping the oldest if there are too many for one cluster."""
        entries = [*older.items(), *newer.items()]
        return dict(entries[-self._limits.nodes_per_cluster :])

    def _evict_oldest_clusters(self) -> None:
        while len(self._learned) > self._limits.clusters or self._learned_name_count > MAX_NAMES:
            oldest_cluster = next(iter(self._learned))
            self._store(oldest_cluster, NO_LEARNED_NAMES)

    def on_config_version(self, cluster: str, version: int | None) -> None:
        """Demote the names from corosync.conf if that file may have changed.

        After a change, a name may belong to a different node.
        """
        learned = self._get_learned(cluster)
        may_have_changed = version is None or version > (learned.config_version or 0)
        if SOURCE_CLUSTER in learned.by_source and may_have_changed:
            by_source = dict(learned.by_source)
            by_source[SOURCE_PREVIOUS_CONFIG] = by_source.pop(SOURCE_CLUSTER)
            self._store(cluster, LearnedNames(by_source))
            self._on_changed()

    def parse_request(self, cluster: str, request: Mapping[str, Any]) -> tuple[str, NodeNames]:
        """Return the source and the names in a `name-nodes` request.

        Only an administrator's names are validated here. Those of a cluster come from another
        machine, and `update` silently drops any that are invalid.

        Raises:
            UserError: If the request is invalid.
        """
        source = request.get("source", SOURCE_ADMINISTRATOR)
        if source not in (SOURCE_ADMINISTRATOR, SOURCE_CLUSTER):
            raise UserError(
                f"unknown source {json.dumps(source)[:80]}",
                f"known are {SOURCE_ADMINISTRATOR} and {SOURCE_CLUSTER}",
            )
        names = _parse_names(request.get("names", []), self._limits.nodes_per_cluster)
        if source == SOURCE_CLUSTER:
            return source, names

        configured = self._configured.get(cluster, {})
        for node in names:
            if node in configured:
                raise UserError(
                    f'node {node} is called "{configured[node]}" by the settings file',
                    f"change it there, and {reload_settings_hint()}",
                )
        return source, _validate_names(names, self.get(cluster).by_node)

    def get_authoritative_names(self, cluster: str) -> tuple[models.NodeName, ...]:
        """Return the names from an administrator and from corosync.conf. A node may have both."""
        by_source = {
            SOURCE_ADMINISTRATOR: self._get_manual_names(cluster),
            SOURCE_CLUSTER: self._get_learned(cluster).by_source.get(SOURCE_CLUSTER, {}),
        }
        return tuple(
            models.NodeName(node=node, name=name, source=source)
            for source, names in by_source.items()
            for node, name in names.items()
        )

    def forget(self, cluster: str) -> None:
        """Treat a cluster's learned names as those of removed nodes, so its events keep them."""
        if cluster not in self._learned:
            return
        removed_earlier = self._learned[cluster].by_source.get(SOURCE_REMOVED_NODE, {})
        removed = {**removed_earlier, **names_by_id(self.get(cluster).current)}
        self._store(cluster, LearnedNames({SOURCE_REMOVED_NODE: removed}))
        self._on_changed()

    def export(self) -> dict[str, LearnedNames]:
        """Return the names to save, by cluster."""
        return dict(self._learned)

    def restore(self, cluster: str, learned: LearnedNames) -> None:
        """Apply an entry of `export` from before a restart."""
        for source, names in learned.by_source.items():
            self.update(cluster, source, names, learned.config_version)

    def annotate_event(self, event: LogEvent) -> LogEvent:
        """Return the event with node names, for the log and for clients."""
        cluster_names = self.get(event.cluster)
        if cluster_names is NO_NAMES:
            return event
        return render_event(event, cluster_names.by_node, format_time)

    def annotate_rejected_peer(
        self, peer: RejectedPeer, format_timestamp: Callable[[float], str]
    ) -> models.Refused:
        """Return the public model of a peer. `format_timestamp` formats a monotonic time."""
        # The peer has only claimed its node ID, so it is not called by that node's name.
        names = names_without_node(peer.event.node, self.get(peer.event.cluster).by_node)
        describe_reason = partial(format_reason, names=names, format_time=format_time)
        return peer.to_model(format_timestamp, describe_reason)

    def _get_learned(self, cluster: str) -> LearnedNames:
        return self._learned.get(cluster, NO_LEARNED_NAMES)

    def _get_manual_names(self, cluster: str) -> NodeNames:
        """Return the administrator's names. Those in the settings file take precedence."""
        learned = self._get_learned(cluster).by_source.get(SOURCE_ADMINISTRATOR, {})
        return {**learned, **self._configured.get(cluster, {})}

    def _store(self, cluster: str, learned: LearnedNames) -> LearnedNames:
        """Replace a cluster's learned names, and return them without their empty sources."""
        previous = self._learned.pop(cluster, NO_LEARNED_NAMES)
        self._learned_name_count -= _count_names(previous)
        by_source = {
            source: learned.by_source[source]
            for source in (*SOURCES, SOURCE_REMOVED_NODE)
            if learned.by_source.get(source)
        }
        learned = replace(learned, by_source=by_source)
        if by_source:
            self._learned[cluster] = learned
            self._learned_name_count += _count_names(learned)
        self._rebuild(cluster)
        return learned

    def _rebuild(self, cluster: str) -> None:
        """Recompute the names that are in effect for a cluster."""
        by_source = self._get_learned(cluster).by_source
        current = choose_names({**by_source, SOURCE_ADMINISTRATOR: self._get_manual_names(cluster)})
        names = names_by_id(current)
        for node, name in by_source.get(SOURCE_REMOVED_NODE, {}).items():
            is_reused = name in names.values()
            names.setdefault(node, f"{name} (node {node})" if is_reused else name)
        if names:
            self._effective[cluster] = ClusterNames(names, current)
        else:
            self._effective.pop(cluster, None)


def _count_names(learned: LearnedNames) -> int:
    return sum(len(names) for names in learned.by_source.values())


def _diff_names(old: NodeNames, new: NodeNames) -> NodeNames:
    """Return the new name of each node whose name differs, or "" if it was removed."""
    nodes = sorted(old.keys() | new.keys())
    return {node: new.get(node, "") for node in nodes if old.get(node) != new.get(node)}


def to_log_event(effect: EmitEvent, to_unix_time: Callable[[float], float]) -> LogEvent:
    """Convert an event from the state machine to its stored form, which has no node names."""
    cluster = None if effect.cluster is None else format_cluster_name(effect.cluster)
    create_event = partial(
        LogEvent,
        effect.level,
        effect.kind,
        cluster=cluster,
        node=effect.node,
        connection=effect.connection,
        address=effect.address,
        rival=effect.rival,
    )
    # A reason without a specific code is free text, and needs no formatting.
    if effect.why.code is ReasonCode.OTHER:
        return create_event(text=effect.why.detail, details=effect.fact)

    details = replace(effect.fact, reason=convert_times(effect.why, to_unix_time))
    return render_event(create_event(text="", details=details), {}, format_time)


def format_name_changes(changes: NodeNames) -> str:
    """Format the result of `NodeNameRegistry.update` for an event."""
    phrases = [
        f"{node} is {name}" if name else f"{node} has no name" for node, name in changes.items()
    ]
    text = ", ".join(phrases[:MAX_NAMES_PER_EVENT])
    if len(phrases) > MAX_NAMES_PER_EVENT:
        text += f", and {len(phrases) - MAX_NAMES_PER_EVENT} more"
    return text


def _parse_names(value: object, max_count: int) -> dict[int, str]:
    try:
        return parse_name_list(value, max_count)
    except ValueError as error:
        raise UserError(str(error), REQUEST_EXAMPLE) from None


def _validate_names(names: NodeNames, existing: NodeNames) -> dict[int, str]:
    """Return the parsed names, or raise `UserError` if one is invalid or would be a duplicate."""
    validated = {}
    for node, text in names.items():
        try:
            validated[node] = validate_name(text) if text else ""
        except ValueError as error:
            excerpt = json.dumps(text, ensure_ascii=True)[:80]
            message = f"the name of node {node} is {excerpt}, but must be {error}"
            raise UserError(message, REQUEST_EXAMPLE) from None

    node_by_name: dict[str, int] = {}
    for node, name in {**existing, **validated}.items():
        first_node = node_by_name.setdefault(name.casefold(), node)
        if name and first_node != node:
            raise UserError(
                f'nodes {first_node} and {node} would both be called "{name}"',
                "give each node a name of its own",
            )
    return validated
