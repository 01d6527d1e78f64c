"""Monitor each member of etcd: whether it responds, and whether its disk delays all writes.

In this module, *member* and *leader* refer to the servers of the etcd cluster, not to arbitrators.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from thirdvote.common.net.tcp import format_listen_address
from thirdvote.core.settings.etcd_url import SLOW_HINT, EtcdUrl
from thirdvote.extras.group.etcd import EtcdClient, EtcdError, MemberState

STATUS_TIMEOUT_S = 1.0

# A write normally takes a few milliseconds. If it takes this long, etcd's disk is reported as slow.
SLOW_WRITE_S = 0.5


class EtcdMemberMonitor:
    """Polls the members from one thread. Other threads may read the public attributes."""

    def __init__(self, url: EtcdUrl) -> None:
        self._clients = {
            format_listen_address(*endpoint): EtcdClient(replace(url, endpoints=(endpoint,)))
            for endpoint in url.endpoints
        }
        # The state of each member, for the arbitrator's status.
        self.statuses: tuple[dict[str, Any], ...] = ()
        # How long the caller's last write to etcd took, as passed to `poll`.
        self.write_s = 0.0
        # Why etcd is slow, if it is. The message stays the same until etcd is fast again.
        self.slow_disk_error: EtcdError | None = None

    def poll(self, write_s: float) -> None:
        """Query every member. `write_s` is the duration of the caller's last write."""
        self.write_s = write_s
        states = {address: _read_state(client) for address, client in self._clients.items()}
        leader = None
        for address, state in states.items():
            if isinstance(state, MemberState) and state.is_leader:
                leader = address
                break
        if leader is None or write_s < SLOW_WRITE_S:
            self.slow_disk_error = None
        elif self.slow_disk_error is None:
            # Blame etcd's leader, because every write waits for its disk.
            text = (
                f"etcd needs {write_s:.1f} s for a write, "
                f"because the disk of its member at {leader} is slow"
            )
            self.slow_disk_error = EtcdError(text, SLOW_HINT)
        self.statuses = tuple(
            _member_status(address, state, self.slow_disk_error if address == leader else None)
            for address, state in states.items()
        )

    def close(self) -> None:
        for client in self._clients.values():
            client.close()


def _read_state(client: EtcdClient) -> MemberState | EtcdError:
    try:
        return client.read_member_state(STATUS_TIMEOUT_S)
    except EtcdError as error:
        return error


def _member_status(
    address: str, state: MemberState | EtcdError, slow: EtcdError | None
) -> dict[str, Any]:
    if isinstance(state, EtcdError):
        return {
            "address": address,
            "answers": False,
            "has_leader": False,
            "version": None,
            "problem": str(state),
        }
    problem = None if slow is None else str(slow)
    return {
        "address": address,
        "answers": True,
        "has_leader": state.has_leader,
        "version": state.version or None,
        "problem": problem,
    }
