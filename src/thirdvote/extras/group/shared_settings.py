"""The file in which a group shares the settings that decide when a vote moves.

`shared_values.py` says which settings these are, and how they are merged. The file is one of the
shared files: the leader writes it, and the others download it before they lead.

Besides the group's values, it records each arbitrator's *local* settings as last reported, so that
a later change can be recognized. A standby reports its local settings to the leader.

From an arbitrator that joins, the group adopts only the settings that make a vote wait longer. To
recognize a change that is made soon afterwards, a new arbitrator stores the settings of its first
start until it has reported them.

The file still applies after leaving the group: a vote must not move sooner just because the
arbitrator is now alone.
"""

from __future__ import annotations

import json
import socket
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from thirdvote.certificates import files
from thirdvote.common.system.formatting import format_datetime, format_iso
from thirdvote.core.settings import (
    GROUP_ID_FILE,
    SHARED_DIRECTORIES,
    SHARED_SETTINGS_FILE,
    Settings,
)
from thirdvote.core.settings.sources import ResolvedSettings
from thirdvote.extras.group.shared_values import (
    DEFAULTS,
    Values,
    display_name,
    extract_values,
    merge_values,
    with_values,
)

# In the data directory: the local settings at the first start in the group.
INITIAL_SETTINGS_FILE = "group.settings"

# Beyond this number, the arbitrators with the oldest reports are forgotten.
MAX_ARBITRATORS = 32


@dataclass(frozen=True, slots=True)
class LocalSettings:
    """A report: one arbitrator's local values of the shared settings."""

    arbitrator_id: str
    # The arbitrator's host name.
    name: str
    values: Values

    def to_json(self) -> dict[str, Any]:
        """Return the report as it is stored and sent. The ID's key is `number`."""
        return {"number": self.arbitrator_id, "name": self.name, "values": dict(self.values)}

    @classmethod
    def from_json(cls, *, number: str, name: str, values: Values) -> LocalSettings:
        """Build a report from the keys that `to_json` returns."""
        return cls(arbitrator_id=number, name=name, values=values)


@dataclass(frozen=True, slots=True)
class ChangeRecord:
    """The host on which a setting was last changed, and when."""

    by: str
    at: str


@dataclass(frozen=True, slots=True)
class GroupSettings:
    """The contents of the shared file. The field names are its JSON keys."""

    values: Values = field(default_factory=dict)
    # The reports: the local settings that each arbitrator last reported, by ID, latest last.
    said: Mapping[str, Values] = field(default_factory=dict)
    # The last change of each setting, including settings that were removed.
    changed: Mapping[str, ChangeRecord] = field(default_factory=dict)

    def is_up_to_date(self, local: LocalSettings) -> bool:
        """Return whether `local` has the values that its arbitrator last reported."""
        return self.said.get(local.arbitrator_id) == local.values

    def with_report(self, local: LocalSettings, now: str) -> GroupSettings:
        """Return the group's settings after an arbitrator has reported `local`."""
        # The first arbitrator's settings become the group's.
        values = local.values
        if self.said:
            values = merge_values(self.values, self.said.get(local.arbitrator_id), local.values)
        changes = {
            name: ChangeRecord(local.name, now)
            for name in values.keys() | self.values.keys()
            if values.get(name) != self.values.get(name)
        }
        reports = {key: report for key, report in self.said.items() if key != local.arbitrator_id}
        reports[local.arbitrator_id] = local.values
        latest_reports = list(reports.items())[-MAX_ARBITRATORS:]
        return GroupSettings(values, dict(latest_reports), {**self.changed, **changes})


def local_settings(settings: Settings) -> LocalSettings:
    """Return this arbitrator's report. Its ID is empty if it has none yet."""
    arbitrator_id = ""
    with suppress(OSError, ValueError):
        arbitrator_id = (Path(settings.data) / GROUP_ID_FILE).read_text(encoding="ascii").strip()
    return LocalSettings(arbitrator_id, socket.gethostname(), extract_values(settings))


def read(data_dir: str) -> GroupSettings | None:
    """Read the shared file. Return None if it is missing, unreadable or invalid."""
    try:
        fields = json.loads((Path(data_dir) / SHARED_SETTINGS_FILE).read_bytes())
        changes = {
            str(name): ChangeRecord(str(change["by"]), str(change["at"]))
            for name, change in fields["changed"].items()
        }
        reports = {str(key): _string_dict(report) for key, report in fields["said"].items()}
        return GroupSettings(_string_dict(fields["values"]), reports, changes)
    except (OSError, ValueError, KeyError, TypeError, AttributeError):
        return None


def _string_dict(fields: Mapping[str, object]) -> dict[str, str]:
    return {str(key): str(text) for key, text in fields.items()}


def can_share(data_dir: str) -> bool:
    """Return whether files can be shared. Without TLS, a group has no certificates and no key."""
    return (Path(data_dir) / SHARED_DIRECTORIES[0]).is_dir()


def merge_report(data_dir: str, local: LocalSettings) -> None:
    """Merge an arbitrator's report into the shared file. Leader only; may raise `UserError`."""
    if not can_share(data_dir):
        return
    path = Path(data_dir) / SHARED_SETTINGS_FILE
    files.ensure_private_directory(path.parent)
    with files.locked(path.parent):
        shared = read(data_dir) or GroupSettings()
        if not shared.is_up_to_date(local):
            text = json.dumps(asdict(shared.with_report(local, format_iso(time.time()))))
            files.write(path, text.encode(), files.KEY_MODE, "file with shared settings")


def overridden_names(settings: Settings, shared: GroupSettings | None) -> tuple[str, ...]:
    """Return the local settings that a later change on another arbitrator has overridden."""
    local = local_settings(settings)
    if shared is None or not shared.is_up_to_date(local):
        # There are unreported local changes, which will become the latest ones.
        return ()
    return tuple(
        display_name(name)
        for name, text in local.values.items()
        if shared.values.get(name, DEFAULTS.get(name)) != text
    )


def store_initial(settings: Settings) -> None:
    """Store the initial settings if the group has no report from us. Call this at each start."""
    local = local_settings(settings)
    path = Path(settings.data) / INITIAL_SETTINGS_FILE
    if _has_ever_reported(local, read(settings.data)):
        path.unlink(missing_ok=True)
    elif _read_initial_settings(local, settings.data) is None:
        files.write(
            path,
            json.dumps(local.to_json()).encode(),
            files.KEY_MODE,
            "file with this arbitrator's first settings",
        )


def _has_ever_reported(local: LocalSettings, shared: GroupSettings | None) -> bool:
    return shared is not None and local.arbitrator_id in shared.said


def _read_initial_settings(local: LocalSettings, data_dir: str) -> LocalSettings | None:
    with suppress(OSError, ValueError, KeyError, TypeError, AttributeError):
        fields = json.loads((Path(data_dir) / INITIAL_SETTINGS_FILE).read_bytes())
        if fields["number"] == local.arbitrator_id:
            return replace(local, values=_string_dict(fields["values"]))
    return None


def pending_reports(settings: Settings) -> tuple[LocalSettings, ...]:
    """Return the reports that the group lacks, in order. Call `mark_reported` after each."""
    shared = read(settings.data)
    local = local_settings(settings)
    if shared is not None and shared.is_up_to_date(local):
        return ()
    if _has_ever_reported(local, shared):
        return (local,)
    initial = _read_initial_settings(local, settings.data)
    # Reporting the initial settings first makes the difference count as a deliberate change.
    return (local,) if initial in (None, local) else (initial, local)


def mark_reported(data_dir: str) -> None:
    """Delete the initial settings. Reporting them again would undo later changes."""
    (Path(data_dir) / INITIAL_SETTINGS_FILE).unlink(missing_ok=True)


def merge_local(settings: Settings) -> None:
    """Merge the leader's local changes into the shared file. May raise `UserError`."""
    for local in pending_reports(settings):
        merge_report(settings.data, local)
        mark_reported(settings.data)


def resolve_with_origins(resolved: ResolvedSettings) -> ResolvedSettings:
    """Return the effective settings for `thirdvote config`, with the origins of shared values."""
    local = local_settings(resolved.settings)
    now = format_iso(time.time())
    shared = read(resolved.settings.data)
    if shared is None:
        return resolved
    for report in pending_reports(resolved.settings):
        shared = shared.with_report(report, now)
    origins = dict(resolved.origins)
    for name in shared.values.keys() | local.values.keys():
        local_value = local.values.get(name)
        origin_key = display_name(name)
        if shared.values.get(name, DEFAULTS.get(name)) == local_value:
            continue
        origin = "the group"
        if change := shared.changed.get(name):
            origin = f"the group, changed on {change.by} at {format_datetime(change.at)}"
        if local_value is not None:
            origin += f"; {local_value} in {origins[origin_key]} is older"
        origins[origin_key] = origin
    return ResolvedSettings(with_values(resolved.settings, shared.values), origins)


def effective_settings(settings: Settings) -> Settings:
    """Return the settings to vote with: the local ones, overridden by the group's."""
    shared = read(settings.data)
    return settings if shared is None else with_values(settings, shared.values)
