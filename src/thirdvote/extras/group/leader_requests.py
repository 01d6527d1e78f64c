"""Forward requests from a standby to the leader, through etcd.

This is how an enrolment command on a standby, or a change of its settings, reaches the leader. A
request has a random ID, and two keys under `/thirdvote/GROUP/`:

* `errands/ID`: the request.
* `answers/ID`: the leader's response.

The ID also names an etcd lease, which deletes both keys if the standby abandons the request. An
exchange takes these steps:

1. The standby calls `submit`, and then polls with `read_response`.
2. `run` notices the request on the leader, and starts a child process.
3. The child calls `read_pending` and `claim`, executes the request, and calls `write_response`.
4. The standby calls `withdraw`.

Except for `run`, these functions are generators of etcd requests, which `EtcdClient.run` executes.
`leader_client.py` calls them, and encrypts the values.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from thirdvote.common.children.child_process import call_in_subprocess_async
from thirdvote.core.settings import Settings
from thirdvote.errors import UserError
from thirdvote.extras.group.etcd_operations import (
    CreateRevisionIs,
    Delete,
    GrantLease,
    Group,
    KeyValue,
    Put,
    Range,
    RequestGenerator,
    RevokeLease,
    Transaction,
    as_result,
)

# How long a request waits for the leader.
REQUEST_TTL_S = 30

# How often the leader checks for requests. This costs etcd nothing, because the election's own
# requests already return them.
POLL_INTERVAL_S = 0.2


def request_key(group: Group, request_id: int) -> bytes:
    """Return the key that holds a request."""
    return group.key(f"errands/{request_id:016x}")


def response_key(group: Group, request_id: int) -> bytes:
    """Return the key that holds the response to a request."""
    return group.key(f"answers/{request_id:016x}")


def submit(group: Group, request_id: int, request: bytes) -> RequestGenerator[None]:
    """Store a request. Call `withdraw` when done with it."""
    yield GrantLease(request_id, REQUEST_TTL_S)
    yield Transaction((), (Put(request_key(group, request_id), request, request_id),))


def read_response(group: Group, request_id: int) -> RequestGenerator[bytes | None]:
    """Return the response to a request, or None if there is none yet."""
    read = Range(response_key(group, request_id))
    responses = as_result((yield Transaction((), (read,)))).ranges[0]
    return responses[0].value if responses else None


def withdraw(request_id: int) -> RequestGenerator[None]:
    """Delete a request and its response."""
    yield RevokeLease(request_id)


def read_pending(group: Group) -> RequestGenerator[tuple[KeyValue, ...]]:
    """Return all requests that have not been claimed."""
    read = Range(group.key("errands/"), is_prefix=True)
    return as_result((yield Transaction((), (read,)))).ranges[0]


def claim(group: Group, term: int, request: KeyValue) -> RequestGenerator[bool]:
    """Delete a request, and return whether the caller is the one to execute it.

    The result is False if the request is already gone, or if the term is over.
    """
    conditions = (
        CreateRevisionIs(group.key("leader"), term),
        CreateRevisionIs(request.key, request.create_revision),
    )
    return as_result((yield Transaction(conditions, (Delete(request.key),)))).succeeded


def write_response(group: Group, request: KeyValue, value: bytes) -> RequestGenerator[None]:
    """Store the response to a request, under the same lease. `request.lease` is also its ID."""
    yield Transaction((), (Put(response_key(group, request.lease), value, request.lease),))


async def run(
    settings: Settings, term: int, get_pending: Callable[[], tuple[KeyValue, ...] | None]
) -> None:
    """Have a child process execute the pending requests, for as long as this arbitrator leads.

    `get_pending` returns the requests that the election last read, or None once the term is over.
    Its result may be slightly stale, and still include requests that were handled.
    """
    # The creation revision of each request that was handled, by key.
    handled: dict[bytes, int] = {}
    while (requests := get_pending()) is not None:
        new = [
            request for request in requests if handled.get(request.key) != request.create_revision
        ]
        if new:
            # IDs are not reused. A known key with a new revision is therefore a copy of an old
            # request that was put back into etcd, and must not run again.
            replayed = {request.key for request in new} & handled.keys()
            # If the child keeps failing, the sender reports a timeout.
            with suppress(UserError):
                await call_in_subprocess_async(
                    "thirdvote.extras.group.leader_client:handle_pending",
                    Path(settings.data),
                    settings.ledger,
                    term,
                    replayed,
                    timeout_s=REQUEST_TTL_S,
                )
                handled |= {request.key: request.create_revision for request in new}
        await asyncio.sleep(POLL_INTERVAL_S)
