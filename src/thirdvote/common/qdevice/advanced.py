"""The advanced settings of corosync-qdevice, which are given as `-S NAME=VALUE`.

The names, defaults and bounds are those of corosync-qdevice. Sizes are in bytes. Times are in
milliseconds, except for `max_cs_try_again`, which is in seconds.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields, replace

from thirdvote.core.portable.parsing import parse_int_in_range
from thirdvote.core.portable.quorum_device import SERVER_NAME
from thirdvote.core.protocol.stock_text import (
    BOOLEAN_WORDS,
    INT_MAX,
    SIZE_MAX,
    UINT_MAX,
    parse_permissions,
)
from thirdvote.errors import UserError


@dataclass(frozen=True, slots=True)
class AdvancedSettings:
    """The advanced settings that affect thirdvote. The field names are the option names."""

    lock_file: str = "/var/run/corosync-qdevice/corosync-qdevice.pid"
    local_socket_file: str = "/var/run/corosync-qdevice/corosync-qdevice.sock"
    # None means the umask of the process.
    local_socket_umask: int | None = None
    # "-1" means the group of the process.
    local_socket_gid: str = "-1"
    local_socket_backlog: int = 10
    max_cs_try_again: int = 10
    votequorum_device_name: str = "Qdevice"
    ipc_max_clients: int = 10
    ipc_max_receive_size: int = 4_096
    ipc_max_send_size: int = 65_536
    heuristics_min_timeout: int = 1_000
    heuristics_max_timeout: int = 120_000
    heuristics_min_interval: int = 1_000
    heuristics_max_interval: int = 3_600_000
    heuristics_max_execs: int = 32
    heuristics_use_execvp: bool = False
    heuristics_max_processes: int = 160
    heuristics_kill_list_interval: int = 5_000
    net_nss_db_dir: str = "/etc/corosync/qdevice/net/nssdb"
    net_nss_qnetd_cn: str = SERVER_NAME
    net_nss_client_cert_nickname: str = "Cluster Cert"
    net_heartbeat_interval_min: int = 1_000
    net_heartbeat_interval_max: int = 120_000
    net_min_connect_timeout: int = 1_000
    net_max_connect_timeout: int = 120_000
    net_test_algorithm_enabled: bool = False
    # "on", "off", or "model" to leave the choice to the device model.
    master_wins: str = "model"


# The minimum and maximum of each integer option. Options that have no field in `AdvancedSettings`
# are validated, but otherwise ignored.
INTEGER_RANGES: Mapping[str, tuple[int, int]] = {
    "local_socket_backlog": (1, INT_MAX),
    "max_cs_try_again": (1, INT_MAX),
    "ipc_max_clients": (0, SIZE_MAX),
    "ipc_max_receive_size": (1_024, SIZE_MAX),
    "ipc_max_send_size": (1_024, SIZE_MAX),
    "heuristics_ipc_max_send_buffers": (10, SIZE_MAX),
    "heuristics_ipc_max_send_receive_size": (1_024, SIZE_MAX),
    "heuristics_min_timeout": (250, UINT_MAX),
    "heuristics_max_timeout": (250, UINT_MAX),
    "heuristics_min_interval": (250, UINT_MAX),
    "heuristics_max_interval": (250, UINT_MAX),
    "heuristics_max_execs": (1, SIZE_MAX),
    "heuristics_max_processes": (1, SIZE_MAX),
    "heuristics_kill_list_interval": (250, UINT_MAX),
    "net_initial_msg_receive_size": (16, SIZE_MAX),
    "net_initial_msg_send_size": (16, SIZE_MAX),
    "net_min_msg_send_size": (16, SIZE_MAX),
    "net_max_msg_receive_size": (16, SIZE_MAX),
    "net_max_send_buffers": (2, SIZE_MAX),
    "net_heartbeat_interval_min": (1, UINT_MAX),
    "net_heartbeat_interval_max": (1, UINT_MAX),
    "net_min_connect_timeout": (1, UINT_MAX),
    "net_max_connect_timeout": (1, UINT_MAX),
}

_MASTER_WINS_BY_WORD = {word: "on" if is_on else "off" for word, is_on in BOOLEAN_WORDS.items()}
_MASTER_WINS_BY_WORD["model"] = "model"


def with_setting(advanced: AdvancedSettings, name: str, value: str) -> AdvancedSettings:
    """Return the settings with one option changed. The name is case-insensitive.

    Raises:
        UserError: If the name or the value is invalid. The message is that of corosync-qdevice.
    """
    key = name.lower()
    # Handle this case first, because None means "invalid" below.
    if key == "local_socket_umask" and not value:
        return replace(advanced, local_socket_umask=None)

    parsed: object
    if key in INTEGER_RANGES:
        parsed = parse_int_in_range(value, *INTEGER_RANGES[key])
    elif isinstance(getattr(advanced, key, None), bool):
        parsed = BOOLEAN_WORDS.get(value.lower())
    elif key == "master_wins":
        parsed = _MASTER_WINS_BY_WORD.get(value.lower())
    elif key == "local_socket_gid":
        parsed = value or "-1"
    elif key == "local_socket_umask":
        parsed = parse_permissions(value)
    elif key in {field.name for field in fields(advanced)}:
        parsed = value
    else:
        raise UserError(f"Unknown option '{name}'")

    if parsed is None:
        raise UserError(f"Invalid value '{value}' for option '{name}'")
    if not hasattr(advanced, key):
        return advanced
    # The branches above ensure that the value has the field's type.
    return replace(advanced, **{key: parsed})  # type: ignore[arg-type]
