"""The type of the arbitrator's response to the control socket's `status` request.

`thirdvote status --json` prints it, so its keys are public. `Status` in `api/shapes.py` is the part
that the dashboard's read-only visitors may see, which excludes the settings.
"""

from __future__ import annotations

from typing import Any, NotRequired, TypedDict


class InvalidSetting(TypedDict):
    """A `WrongSetting` as JSON."""

    effect: str
    text: str
    hint: str
    # The ID of a `FindingKind`. The default is `SETTING_WRONG`.
    kind: NotRequired[str]
    # See `ArbitratorProblem.key`.
    key: NotRequired[str]


class StatusResponse(TypedDict, total=False):
    """The complete status. A standby sends only the keys up to `group`."""

    version: str
    pid: int
    uptime_s: float
    started_at: str
    listen: str
    data: str
    wrong_settings: list[InvalidSetting]
    # Only in a group.
    group: dict[str, Any]
    vote_port: int
    tls: str
    client_certificate: bool
    handover: str
    test_algorithm: bool
    connections: int
    connections_before_init: int
    connections_max: int
    refused_connections: int
    tls_failures: int
    clusters: int
    has_had_clusters: bool
    ledger: dict[str, Any]
    # Only if the data directory is not on a disk.
    data_in_memory: dict[str, str]
    # The type of the ledger's file system, only if its inode numbers can change.
    unstable_inodes: str
    history: dict[str, Any]
    control: str
    qnetd_socket: str | None
    certificates: dict[str, Any]
    # These two are None if the child process is disabled.
    enrolment: dict[str, Any] | None
    dashboard: dict[str, Any] | None
    # The command that tunes a cluster from one of its nodes. None without enrolment over HTTPS.
    tune_command: str | None
    log_level: str
    limits: dict[str, float]
    settings: dict[str, str]
    refused: list[dict[str, Any]]
    strangers: dict[str, Any] | None
