"""The API operations that change state.

They require a token with write access, or a dashboard session. The `about` texts are published in
the OpenAPI document and the manual.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from thirdvote.api import shapes
from thirdvote.api.operations import NAME, NO_ARBITRATOR, NO_CLUSTER, Operation, Parameter, Place, T

# Error responses that these operations share, by HTTP status.
MAY_NOT = {403: "the token is read-only, or this is a cross-site request"}
NOT_DONE = {
    **MAY_NOT,
    **NO_ARBITRATOR,
    409: "the operation failed; `detail` says why, and `hint` says what to do",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Act(Operation[T]):
    """An operation that changes state. It uses POST by default."""

    method: str = "POST"
    problems: Mapping[int, str] = field(default_factory=lambda: NOT_DONE)


OPEN_WINDOW = Act(
    name="open-window",
    path="/enrolment/windows",
    about="Opens a window in which one cluster can connect, as `thirdvote enroll open` does",
    body=shapes.OpenWindow,
    answer=shapes.OpenedWindow,
)

CLOSE_WINDOWS = Act(
    name="close-windows",
    method="DELETE",
    path="/enrolment/windows",
    about="Closes one enrolment window, or all windows and join tokens, and ends their sessions",
    parameters=(Parameter(name="window", about="The number of the window", kind=int, least=1),),
    answer=shapes.ClosedWindows,
)

MAKE_TOKEN = Act(
    name="make-token",
    path="/enrolment/tokens",
    about="Creates a token with which `thirdvote join` can connect one cluster, once, as "
    "`thirdvote enroll token` does",
    body=shapes.MakeToken,
    answer=shapes.JoinToken,
)

RELEASE = Act(
    name="release",
    path="/clusters/{cluster}/release",
    about="Confirms that lost nodes are powered off, so that the vote moves sooner, as `thirdvote "
    "release` does. With Proxmox VE, prefer `thirdvote-take-over` on the waiting node",
    parameters=(NAME,),
    body=shapes.Release,
    answer=shapes.Released,
    problems={**NOT_DONE, **NO_CLUSTER},
)

NAME_NODE = Act(
    name="name-node",
    path="/clusters/{cluster}/names",
    about="Sets a node's display name, as `thirdvote name` does",
    parameters=(NAME,),
    body=shapes.NameNode,
    answer=shapes.Named,
    problems={**NOT_DONE, **NO_CLUSTER},
)

MAY_BE_OFF = Act(
    name="may-be-off",
    path="/clusters/{cluster}/may-be-off",
    about="Sets whether a node may be shut down without an alert, as `thirdvote may-be-off` does",
    parameters=(NAME,),
    body=shapes.SetMayBeOff,
    answer=shapes.MayBeOff,
    problems={**NOT_DONE, **NO_CLUSTER},
)

FORGET: Act[dict[str, Any]] = Act(
    name="forget",
    method="DELETE",
    path="/clusters/{cluster}",
    about="Removes a cluster without connected nodes from the list, and forgets its node "
    "names, reported timeouts and `may_be_off`. It is listed again when a node connects",
    parameters=(NAME,),
    problems={**NOT_DONE, **NO_CLUSTER},
)

FORGET_ARBITRATOR: Act[dict[str, Any]] = Act(
    name="forget-arbitrator",
    method="DELETE",
    path="/arbitrators/{arbitrator}",
    about="Removes an arbitrator that is no longer used from the list of the group. It is listed "
    "again when it is started",
    parameters=(Parameter(name="arbitrator", place=Place.PATH, about="Its `id` in the status"),),
)

REVOKE = Act(
    name="revoke",
    path="/certificates/revoke",
    about="Revokes a certificate, or all certificates of a cluster, as `thirdvote ca revoke` "
    "does, and disconnects their nodes at once. Enrolment must be on",
    body=shapes.Revoke,
    answer=shapes.Revoked,
)

TEST_NOTIFICATIONS = Act(
    name="test-notifications",
    path="/notifications/test",
    about="Sends a test message to every notification service, as `thirdvote notify test` does. "
    "`problem` says which ones failed",
    answer=tuple[shapes.Notified, ...],
)
