"""The JSON that the enrolment process sends on its control socket.

The types list only the keys that the commands read, and are not checked at run time. Times are in
ISO 8601 format.
"""

from __future__ import annotations

from typing import TypedDict


class Window(TypedDict):
    """An enrolment window."""

    # The window's number.
    window: int
    # The only cluster that may connect, or None for the first one that does.
    cluster: str | None
    # The cluster that has claimed the window, if any, and whether it has its certificate.
    taken_by: str | None
    done: bool
    # Whether the cluster's earlier certificates are revoked once it has the new one.
    replace: bool
    # Whether this is the permanent window of `enroll-always`, for which `until` is None.
    lasting: bool
    until: str | None
    # How many certificates were signed in this window.
    signed: int


class TokenSummary(TypedDict):
    """A token, without its secret."""

    # Whether the token admits another arbitrator, in which case it names no cluster.
    arbitrator: bool
    cluster: str | None
    until: str
    replace: bool


class OpenedWindow(TypedDict):
    """The response to `open`."""

    window: Window
    # The commands are None if the HTTPS endpoint is unavailable.
    join_command: str | None
    join_command_without_curl: str | None
    tune_command: str | None
    # Whether the arbitrator's address in the commands was guessed, rather than configured.
    address_guessed: bool
    # The SSH endpoint. The port is 0 if it is unavailable.
    address: str
    port: int
    # The fingerprints of the SSH host keys, by key type.
    host_keys: dict[str, str]
    # None if the password is the one in the settings, or if the SSH endpoint is unavailable.
    password: str | None
    # The port on which the arbitrator serves nodes.
    vote_port: int


class NewToken(TypedDict):
    """One of the tokens in the response to `tokens`."""

    cluster: str
    until: str
    join_command: str
    address_guessed: bool


class SshStatus(TypedDict):
    """The "ssh" section of the response to `status`."""

    # None until the endpoint listens. If it has failed to start, `problem` says why.
    listen: str | None
    problem: str | None
    host_keys: dict[str, str]


class HttpsStatus(TypedDict):
    """The "https" section of the response to `status`."""

    listen: str | None
    problem: str | None
    open_tokens: int
