"""Convert and merge the settings that decide when a vote moves.

A group shares these settings, and the latest change wins, on whichever arbitrator it was made.

Here they are strings, under names such as `handover`, `limits.dead-peer-coefficient`, and
`clusters.token.web` for a setting of the cluster "web". Settings that are not set are omitted. This
module does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace

from thirdvote.core.portable.quorum_device import DEFAULT_SYNC_TIMEOUT_MS, DEFAULT_TOKEN_MS
from thirdvote.core.settings import ClusterSettings, Settings
from thirdvote.core.settings.options import (
    CLUSTER_OPTIONS_BY_NAME,
    GLOBAL_OPTIONS_BY_NAME,
    with_parsed_values,
)
from thirdvote.core.settings.sources import cluster_key
from thirdvote.types import ClusterName, Handover

Values = Mapping[str, str]

MIN_HEARTBEAT_SETTING = "limits.heartbeat-ms-min"
MAX_HEARTBEAT_SETTING = "limits.heartbeat-ms-max"
# The shared settings that are not specific to a cluster.
GLOBAL_SETTINGS = tuple(name for name, option in GLOBAL_OPTIONS_BY_NAME.items() if option.shared)

_LIMITS_PREFIX = "limits."
_CLUSTER_PREFIX = "clusters."
_DEFAULT_SETTINGS = Settings()


DEFAULTS: Values = {
    name: GLOBAL_OPTIONS_BY_NAME[name].format_value(_DEFAULT_SETTINGS) for name in GLOBAL_SETTINGS
}


def extract_values(settings: Settings) -> dict[str, str]:
    """Return the shared settings that differ from their default or were set explicitly."""
    values = {}
    for name in GLOBAL_SETTINGS:
        text = GLOBAL_OPTIONS_BY_NAME[name].format_value(settings)
        if text != DEFAULTS[name] or name in settings.given:
            values[name] = text
    for cluster, cluster_settings in settings.clusters.items():
        cluster_name = cluster.decode(errors="surrogateescape")
        for option in CLUSTER_OPTIONS_BY_NAME.values():
            if option.shared and (text := option.format_value(cluster_settings)):
                values[f"{_CLUSTER_PREFIX}{option.name}.{cluster_name}"] = text
    return values


def with_values(settings: Settings, values: Values) -> Settings:
    """Return the settings with all shared ones taken from `values`, or else from the defaults."""
    defaults = {
        name: GLOBAL_OPTIONS_BY_NAME[name].get_value(_DEFAULT_SETTINGS) for name in GLOBAL_SETTINGS
    }
    global_values = dict(defaults)
    clusters = _unshared_cluster_settings(settings)
    for name, text in values.items():
        # Ignore what another version has written and this one cannot parse.
        with suppress(ValueError, KeyError):
            if name.startswith(_CLUSTER_PREFIX):
                option_name, _, cluster_name = name.removeprefix(_CLUSTER_PREFIX).partition(".")
                cluster = ClusterName(cluster_name.encode(errors="surrogateescape"))
                option = CLUSTER_OPTIONS_BY_NAME[option_name]
                current = clusters.get(cluster, ClusterSettings())
                clusters[cluster] = replace(current, **{option.field_name: option.parse(text)})
            else:
                global_values[name] = GLOBAL_OPTIONS_BY_NAME[name].parse(text)
    if global_values[MIN_HEARTBEAT_SETTING] > global_values[MAX_HEARTBEAT_SETTING]:
        # The limits were changed on different arbitrators, and together would reject every node.
        for name in (MIN_HEARTBEAT_SETTING, MAX_HEARTBEAT_SETTING):
            global_values[name] = defaults[name]
    return replace(with_parsed_values(settings, global_values), clusters=clusters)


def _unshared_cluster_settings(settings: Settings) -> dict[ClusterName, ClusterSettings]:
    """Return the per-cluster settings that are not shared, for the clusters that have any."""
    unshared = [option for option in CLUSTER_OPTIONS_BY_NAME.values() if not option.shared]
    clusters = {}
    for cluster, cluster_settings in settings.clusters.items():
        values = {option.field_name: option.get_value(cluster_settings) for option in unshared}
        if any(value not in (None, {}) for value in values.values()):
            clusters[cluster] = ClusterSettings(**values)
    return clusters


def display_name(name: str) -> str:
    """Return the name under which `ResolvedSettings.origins` lists a shared setting."""
    if not name.startswith(_CLUSTER_PREFIX):
        return name
    option_name, _, cluster_name = name.removeprefix(_CLUSTER_PREFIX).partition(".")
    if option_name not in CLUSTER_OPTIONS_BY_NAME:
        return name
    cluster = ClusterName(cluster_name.encode(errors="surrogateescape"))
    return cluster_key(cluster, CLUSTER_OPTIONS_BY_NAME[option_name])


def merge_values(group: Values, before: Values | None, local: Values) -> dict[str, str]:
    """Return the group's values after an arbitrator has reported `local`.

    A *report* has an arbitrator's own values of the shared settings. Only the differences from
    `before`, its previous report, are applied. `before` is None for its first report.

    For example, suppose that the group has `handover = "fast"`, because that was set on another
    arbitrator. If `before` and `local` both have `safe`, nothing was changed here, and `fast`
    stays. If only `local` has `safe`, that is the latest change, and the group adopts it.
    """
    if before is None:
        # We cannot tell which values are newer. A vote must not move sooner than any arbitrator has
        # promised, so the longer wait wins.
        return {**group, **_slower_values(group, local)}
    values = dict(group)
    for name in before.keys() | local.keys():
        if before.get(name) != local.get(name):
            values[name] = local.get(name, "")
    return {name: text for name, text in values.items() if text}


# The values of `handover`, from the shortest wait to the longest.
_HANDOVERS_BY_DELAY = tuple(
    handover.value for handover in (Handover.STOCK, Handover.FAST, Handover.SAFE)
)

# For each setting that delays a vote: a sort key that is larger for longer waits, and the default.
_SAFETY_ORDER: Mapping[str, tuple[Callable[[str], float], str]] = {
    "handover": (_HANDOVERS_BY_DELAY.index, Handover.SAFE.value),
    "timeout": (int, "0"),
    "sync-timeout": (int, str(DEFAULT_SYNC_TIMEOUT_MS)),
    "token": (int, str(DEFAULT_TOKEN_MS)),
    "wait-for-all": (("off", "on").index, "off"),
    "ha-guests": (("off", "on").index, "off"),
    "dead-peer-coefficient": (float, str(_DEFAULT_SETTINGS.limits.dead_peer_coefficient)),
}


def _slower_values(group: Values, local: Values) -> dict[str, str]:
    """Return the local values that make a vote wait longer than the group's do."""
    slower = {}
    for name, text in local.items():
        # The bare name of the setting: "clusters.token.web" becomes "token".
        setting = name.removeprefix(_LIMITS_PREFIX).removeprefix(_CLUSTER_PREFIX).partition(".")[0]
        if setting in _SAFETY_ORDER:
            sort_key, default = _SAFETY_ORDER[setting]
            # A cluster's setting falls back to the global one, and then to the default.
            group_text = group.get(name, group.get(setting, default))
            if sort_key(text) > sort_key(group_text):
                slower[name] = text
    return slower
