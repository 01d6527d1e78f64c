"""Detect SBD, Pacemaker's watchdog daemon, and the limit that it puts on the device's timeouts.

SBD resets a node that has lost quorum. It also treats quorum as lost if
`quorum.device.sync_timeout` exceeds its own watchdog timeout (see `sbd-cluster.c`). With the
defaults, 30 s and 5 s, adding a device would therefore reset all nodes. A node with a shared disk
is reset only if it loses that disk too.

SBD reacts as soon as Corosync loads such a file, so `guard_hint` has to precede any advice to copy
or load a corosync.conf.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from thirdvote.core.portable.quorum_device import DEFAULT_SYNC_TIMEOUT_MS
from thirdvote.node_setup.conf.conf_edit import DEVICE_KEY, VERSION_KEY
from thirdvote.node_setup.conf.corosync_conf import ConfigDocument
from thirdvote.node_setup.execution.host import Host, map_hosts, try_script

# SBD's watchdog timeout if its settings have none.
DEFAULT_WATCHDOG_TIMEOUT_S = 5

_PID_PATH = "/run/sbd.pid"
_WATCHDOGS_DIRECTORY = "/sys/class/watchdog"
_DEBIAN_CONF_PATH = "/etc/default/sbd"
_OTHER_CONF_PATH = "/etc/sysconfig/sbd"

# The arguments of `INSPECT_SCRIPT`.
INSPECT_PATHS = (_PID_PATH, _WATCHDOGS_DIRECTORY, _DEBIAN_CONF_PATH, _OTHER_CONF_PATH)

# Prints nothing if SBD is neither running nor enabled. Otherwise it prints "on", followed by:
#   conf=PATH   for each settings file, and then that file's SBD_* lines
#   edited      if that file has changed since SBD started
#   disk=N      for each shared disk, with the watchdog timeout in its header
#   kernel=N    with the timeout of the active watchdog device, if SBD is running
INSPECT_SCRIPT = r"""
exec 2> /dev/null
pid_file=$1
watchdogs=$2
shift 2  # The remaining arguments are the settings files.

# read_setting NAME FILE...: print the last value of NAME, without quotes and blanks.
read_setting() {
    name=$1
    shift
    cat "$@" | sed -n "s/^[[:blank:]]*$name[[:blank:]]*=//p" | tail -n 1 | tr -d "\"' \t\r"
}

unit=$(systemctl show -p Id -p ActiveState -p UnitFileState -p EnvironmentFiles sbd)
case $unit in
    *Id=sbd.service*) ;;
    *) unit= ;;  # Ignore output that is not about this unit.
esac

is_running=false
is_enabled=false
case $unit in
    *State=activ*) is_running=true ;;  # The state is "active" or "activating".
esac
case $unit in
    *State=enabled*) is_enabled=true ;;
esac
# SBD may have been started without systemd.
if kill -0 "$(cat "$pid_file")"; then
    is_running=true
fi
if ! $is_running && ! $is_enabled; then
    exit 0
fi
echo on

# If the unit names its settings files, use those instead of the arguments.
unit_files=$(echo "$unit" | sed -n 's/^EnvironmentFiles=\(.*\) (ignore_errors=.*/\1/p')
if [ -n "$unit_files" ]; then
    set -- $unit_files
fi
for conf in "$@"; do
    if [ -f "$conf" ]; then
        echo "conf=$conf"
        grep -a '^[[:blank:]]*SBD_' "$conf"
        if $is_running && [ "$conf" -nt "$pid_file" ]; then
            echo edited
        fi
    fi
done

for disk in $(read_setting SBD_DEVICE "$@" | tr ';' ' '); do
    echo "disk=$(timeout 10 sbd -d "$disk" dump | sed -n 's/^Timeout (watchdog) *: *//p')"
done

device_path=$(read_setting SBD_WATCHDOG_DEV "$@")
device_path=$(readlink -f "${device_path:-/dev/watchdog}")
device=${device_path##*/}
if [ "$device" = watchdog ]; then
    device=watchdog0  # The name of /dev/watchdog in sysfs.
fi
if $is_running && grep -q '^active' "$watchdogs/$device/state"; then
    echo "kernel=$(cat "$watchdogs/$device/timeout")"
fi
"""

_SETTING_RE = re.compile(r"^\s*([a-zA-Z_]+)\s*=\s*(.*?)\s*$")
_TIMEOUT_OPTION_RE = re.compile(r"(?:^|\s)-1\s*([0-9]+)")
_DURATION_RE = re.compile(r"([0-9]+)[0-9.]*\s*([a-z]*)", re.IGNORECASE)
_SECONDS_BY_UNIT = {
    "": 1.0,
    "s": 1.0,
    "sec": 1.0,
    "ms": 0.001,
    "msec": 0.001,
    "m": 60.0,
    "min": 60.0,
    "h": 3600.0,
    "hr": 3600.0,
}


@dataclass(frozen=True, slots=True)
class SbdConfig:
    """The SBD settings of one node."""

    node: str
    # If a changed timeout is waiting for a restart, this is the shorter of the two.
    watchdog_s: int
    # The path of the settings file.
    conf_path: str = _DEBIAN_CONF_PATH
    has_disk: bool = False

    @property
    def sync_timeout_ms(self) -> int:
        """The quorum.device.sync_timeout to use: as long as the watchdog timeout."""
        return self.watchdog_s * 1000

    def conflicts_with(self, sync_timeout_ms: int) -> bool:
        """Return whether SBD would treat quorum as lost. It compares whole seconds."""
        return sync_timeout_ms // 1000 > self.watchdog_s


def parse_sbd_config(node: str, output: str) -> SbdConfig | None:
    """Parse the output of `INSPECT_SCRIPT`. Return None if SBD is off."""
    lines = output.split("\n")
    if lines[0] != "on":
        return None
    matches = map(_SETTING_RE.match, lines)
    # The key "disk" can occur several times, and `settings` has only the last value of each key.
    pairs = [(match[1], match[2].strip("\"'").strip()) for match in matches if match]
    settings = dict(pairs)

    disk_timeouts = [int(value) for key, value in pairs if key == "disk" and value.isdigit()]
    configured_s = _select_configured_timeout_s(settings, disk_timeouts)
    kernel_timeout = settings.get("kernel", "")
    if kernel_timeout.isdigit():
        running_s = int(kernel_timeout)
    elif "edited" in lines and not disk_timeouts:
        # We cannot know what the file said when SBD started, so assume the default.
        running_s = DEFAULT_WATCHDOG_TIMEOUT_S
    else:
        running_s = configured_s

    return SbdConfig(
        node,
        watchdog_s=min(running_s, configured_s),
        conf_path=settings.get("conf", _DEBIAN_CONF_PATH),
        has_disk="disk" in settings,
    )


def _select_configured_timeout_s(settings: dict[str, str], disk_timeouts: Sequence[int]) -> int:
    """Return the watchdog timeout that SBD would use if it started now.

    Disk headers take precedence over `-1` in SBD_OPTS, and that over SBD_WATCHDOG_TIMEOUT.
    """
    if disk_timeouts:
        return min(disk_timeouts)
    option = _TIMEOUT_OPTION_RE.search(settings.get("SBD_OPTS", ""))
    if option:
        return int(option[1])
    return _parse_timeout(settings.get("SBD_WATCHDOG_TIMEOUT", ""))


def _parse_timeout(text: str) -> int:
    """Parse a duration into seconds as SBD does: the default if empty, and 0 if invalid."""
    if not text:
        return DEFAULT_WATCHDOG_TIMEOUT_S
    match = _DURATION_RE.match(text)
    if not match:
        return 0
    number, unit = match.groups()
    return int(int(number) * _SECONDS_BY_UNIT.get(unit.lower(), 0.0))


def find_configs(hosts: Sequence[Host]) -> list[SbdConfig]:
    """Return the settings of the nodes that use SBD, strictest first."""

    def inspect(host: Host) -> SbdConfig | None:
        return parse_sbd_config(host.name, try_script(host, INSPECT_SCRIPT, *INSPECT_PATHS).text)

    configs = [config for config in map_hosts(hosts, inspect) if config]
    return sorted(configs, key=lambda config: config.watchdog_s)


def read_sync_timeout_ms(*documents: ConfigDocument) -> int:
    """Return the longest sync_timeout of the newest files, or 0 if they have no device."""
    newest = max((document.number(VERSION_KEY) or 0 for document in documents), default=0)
    timeouts_ms = [
        document.number(f"{DEVICE_KEY}.sync_timeout") or DEFAULT_SYNC_TIMEOUT_MS
        for document in documents
        if document.has_section(DEVICE_KEY) and (document.number(VERSION_KEY) or 0) == newest
    ]
    return max(timeouts_ms, default=0)


def describe_conflict(configs: Sequence[SbdConfig], sync_timeout_ms: int) -> tuple[str, str] | None:
    """Return the danger and its remedy, if SBD would fence a node that loads this sync_timeout."""
    diskless = [config for config in configs if not config.has_disk]
    strictest = min(diskless, key=lambda config: config.watchdog_s, default=None)
    if strictest is None or not strictest.conflicts_with(sync_timeout_ms):
        return None
    return (
        f"SBD would fence {strictest.node}: its watchdog waits {strictest.watchdog_s} s, "
        f"and quorum.device.sync_timeout is {sync_timeout_ms} ms",
        f"set quorum.device.sync_timeout: {strictest.sync_timeout_ms} and quorum.two_node: 0 in "
        'each corosync.conf that has a device, or follow "Wait longer for the vote" in '
        "docs/pacemaker.md",
    )


def guard_hint(
    hint: str, configs: Sequence[SbdConfig], sync_timeout_ms: int, manual_nodes: str = ""
) -> str:
    """Precede a hint that loads a file with this sync_timeout by what keeps SBD from fencing.

    `manual_nodes` names the nodes that load the file, but whose SBD cannot be inspected.
    """
    conflict = describe_conflict(configs, sync_timeout_ms)
    if conflict:
        danger, remedy = conflict
        return f"{danger}. First {remedy}. Then {hint}"
    has_diskless_sbd = any(not config.has_disk for config in configs)
    if manual_nodes and sync_timeout_ms and has_diskless_sbd:
        return (
            f"make sure that SBD's watchdog timeout on {manual_nodes} is at least "
            f"{sync_timeout_ms // 1000} s, or this file makes SBD fence that node. Then {hint}"
        )
    return hint


def guard_cluster_hint(
    hint: str, hosts: Sequence[Host], *conf_texts: str, manual_nodes: str = ""
) -> str:
    """Apply `guard_hint` to a hint that makes the hosts load the newest of these files."""
    sync_timeout_ms = read_sync_timeout_ms(*map(ConfigDocument, conf_texts))
    configs = find_configs(hosts) if sync_timeout_ms else []
    return guard_hint(hint, configs, sync_timeout_ms, manual_nodes)
