"""Parse the files in Proxmox VE's /etc/pve that say how guests run, for `guest_check`."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from thirdvote.errors import UserError

_GUEST_PATH_RE = re.compile(r"nodes/([^/]+)/(qemu-server|lxc)/(\d+)\.conf")
_PENDING_HEADINGS = ("pending", "pve:pending")

DISK_KEY_RE = re.compile(r"rootfs|(?:mp|ide|sata|scsi|virtio|efidisk|tpmstate)\d+")
# The further settings that name a volume.
OTHER_VOLUME_KEYS = r"unused\d+|vmstate"

_HEADING_RE = re.compile(r"\n[^\S\n]*\[([\w:-]+)\][^\S\n]*(?=\n|$)")
_SETTING_RE = re.compile(r"([\w-]+):\s*(.*)")
_VOLUME_LINE_RE = re.compile(rf"\n[^\S\n]*((?:{DISK_KEY_RE.pattern}|{OTHER_VOLUME_KEYS}):.*)")


@dataclass(frozen=True, slots=True)
class Guest:
    """A virtual machine or container, as it is configured for its next start."""

    # The name that HA uses, such as "vm:100" or "ct:101".
    service: str
    vmid: int
    node: str
    settings: dict[str, str]
    # A container's `lxc.*` lines, whose keys can repeat, and any lines that make no sense.
    raw_lines: list[str]
    # The settings without pending changes, and the volumes of each snapshot by its name.
    active_settings: dict[str, str]
    snapshots: dict[str, dict[str, str]]

    @property
    def is_vm(self) -> bool:
        return self.service.startswith("vm:")

    @property
    def is_protected(self) -> bool:
        return is_true(self.settings.get("protection"))

    @property
    def is_template(self) -> bool:
        return is_true(self.settings.get("template"))

    @property
    def name(self) -> str:
        return self.settings.get("name" if self.is_vm else "hostname", "")

    @property
    def label(self) -> str:
        return f"{self.vmid} {self.name}".strip()

    @property
    def resource_id(self) -> str:
        """Its ID in Proxmox VE's list of resources."""
        return f"{'qemu' if self.is_vm else 'lxc'}/{self.vmid}"


@dataclass(frozen=True, slots=True)
class Section:
    """An entry of a file such as storage.cfg: the line `kind: name`, and indented settings."""

    kind: str
    name: str
    # A setting can repeat, like a device's `map`. A flag without a value is "1".
    values: dict[str, list[str]]

    def get(self, key: str, default: str = "") -> str:
        return self.values.get(key, [default])[-1]

    def is_on(self, key: str) -> bool:
        return is_true(self.get(key))

    def get_list(self, key: str) -> list[str]:
        return re.findall(r"[^,;\s]+", self.get(key))

    def lists_node(self, node: str) -> bool:
        """Return whether `nodes`, such as "pve1:2,pve2", has the node with any priority."""
        return any(entry.partition(":")[0] == node for entry in self.get_list("nodes"))


def is_true(value: object) -> bool:
    return str(value).lower() in ("1", "on", "yes", "true")


def parse_guests(files: Mapping[str, str]) -> list[Guest]:
    """Return the guests among `files`, which are texts by their path in /etc/pve."""
    guests = []
    for path, text in files.items():
        match = _GUEST_PATH_RE.fullmatch(path)
        if match:
            node, directory, vmid = match.groups()
            kind = "ct" if directory == "lxc" else "vm"
            guests.append(_parse_guest(kind, int(vmid), node, text))
    return sorted(guests, key=lambda guest: guest.vmid)


def _parse_guest(kind: str, vmid: int, node: str, text: str) -> Guest:
    active_text, *sections = _HEADING_RE.split(f"\n{text}")
    active, raw_lines = _parse_settings(active_text)
    pending: dict[str, str] = {}
    snapshots: dict[str, dict[str, str]] = {}
    # A guest can have many snapshots, and most have the same volumes. These share one result.
    parsed_volumes: dict[str, dict[str, str]] = {}
    for name, body in zip(sections[::2], sections[1::2]):
        if name.lower() in _PENDING_HEADINGS:
            changes, lines = _parse_settings(body)
            pending.update(changes)
            raw_lines += lines
            continue
        volumes = "\n".join(_VOLUME_LINE_RE.findall(body))
        if volumes not in parsed_volumes:
            parsed_volumes[volumes], _ = _parse_settings(volumes)
        snapshots[name] = parsed_volumes[volumes]

    # A start applies the pending changes.
    settings = {**active, **pending}
    for key in re.findall(r"[\w-]+", settings.pop("delete", "")):
        settings.pop(key, None)
    return Guest(f"{kind}:{vmid}", vmid, node, settings, raw_lines, active, snapshots)


def _parse_settings(text: str) -> tuple[dict[str, str], list[str]]:
    """Return the settings in a section of a guest's file, and its other lines except comments."""
    settings = {}
    raw_lines = []
    for line in filter(None, map(str.strip, text.split("\n"))):
        setting = _SETTING_RE.fullmatch(line)
        if setting:
            settings[setting[1]] = setting[2]
        elif not line.startswith("#"):
            raw_lines.append(line)
    return settings, raw_lines


def list_disks(
    settings: Mapping[str, str], other_keys: str = ""
) -> Iterator[tuple[str, str, dict[str, str]]]:
    """Yield the key, the volume or path, and the options of each disk and mount point.

    CD drives are left out. `other_keys` is a pattern for further settings that name a volume.
    """
    for key, value in settings.items():
        if DISK_KEY_RE.fullmatch(key) or (other_keys and re.fullmatch(other_keys, key)):
            options = parse_options(value)
            if options.get("media") != "cdrom":
                yield key, get_volume(options), options


def find_volume_users(guests: list[Guest]) -> dict[str, set[int]]:
    """Return the IDs of the guests that use each volume: now, after a start, or in a snapshot."""
    users: dict[str, set[int]] = {}
    for guest in guests:
        for settings in (guest.active_settings, guest.settings, *guest.snapshots.values()):
            for _, volume, _ in list_disks(settings):
                if not is_new_disk(volume):
                    users.setdefault(volume, set()).add(guest.vmid)
    return users


def is_new_disk(volume: str) -> bool:
    """Return whether this is a bare size, such as "tank:32". The next start creates that disk."""
    return re.fullmatch(r"[\w.-]+:[\d.]+", volume) is not None


def is_replicated(options: Mapping[str, str]) -> bool:
    """Return whether a disk with these options is part of its guest's replication."""
    return is_true(options.get("replicate", "1"))


def get_volume(options: Mapping[str, str]) -> str:
    return options.get("file") or options.get("volume") or options.get("", "")


def parse_sections(files: Mapping[str, str], path: str) -> list[Section]:
    """Return the sections of one of `files`. Raise `UserError` if it is damaged."""
    sections: list[Section] = []
    is_in_section = False
    for line in map(str.rstrip, files.get(path, "").split("\n")):
        heading = re.fullmatch(r"(?:([\w-]+):\s*)?([\w.-]+)", line)
        if not line:
            # Proxmox VE ends a section at an empty line, and would ignore further settings.
            is_in_section = False
        elif line.lstrip().startswith("#"):
            continue
        elif heading and (heading[1] or path.startswith("mapping/")):
            sections.append(Section(heading[1] or "", heading[2], {}))
            is_in_section = True
        elif is_in_section and line[0].isspace():
            key, *value = line.split(maxsplit=1)
            sections[-1].values.setdefault(key, []).extend(value or ["1"])
        else:
            raise UserError(
                f"/etc/pve/{path} has a line that this check does not understand: {line[:40]!a}",
                "correct or remove the line, and run the check again",
            )
    return sections


def parse_options(value: str, default_key: str = "") -> dict[str, str]:
    """Parse a value such as "local:iso/a.iso,media=cdrom". `default_key` names its bare part."""
    options = {}
    for part in value.split(","):
        key, separator, option = part.partition("=")
        options[key if separator else default_key] = option if separator else part
    return options
