"""The interface between thirdvote and a group of arbitrators.

A *group* is several arbitrators that share one vote through etcd. One of them is the leader, and
the others are standbys. Groups are optional: `get_group_backend` returns the implementation in
`extras/group` for a member, and the base class for a single arbitrator, which therefore never
imports the extra.

The group's commands print through `cli/`, so `GroupBackend` closes a cycle between packages. It
does not exist at import time. Avoiding it would mean passing a backend from each process's entry
point to every command that behaves differently in a group.

This module is loaded before the arbitrator opens its port, so its imports must stay small.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from thirdvote.common.optional import optional_import
from thirdvote.core.settings import GROUP_FILE, SHARED_SETTINGS_FILE, Settings
from thirdvote.errors import UserError

if TYPE_CHECKING:
    from thirdvote.api.group import Group
    from thirdvote.control_client import ControlClient
    from thirdvote.core.settings.sources import ResolvedSettings
    from thirdvote.explain.status_response import StatusResponse


class GroupBackend:
    """The operations that depend on whether the arbitrator belongs to a group.

    This class implements them for a single arbitrator, which always leads and shares nothing. The
    group's subclass overrides every method.

    All methods block and may raise `UserError`. `status` is the control socket's response to the
    request of that name, `data` is the data directory, and `control` is the control socket's path.

    The *ledger* is the record of which nodes hold the vote. The parameter `ledger` is the setting
    that says where it is kept: "sqlite" for a local file, or else the URL of etcd. A *term* is one
    period of leadership.
    """

    def serve(
        self,
        settings: Settings,
        reload: Callable[[], Settings] | None,
        serve_alone: Callable[[], None],
    ) -> bool:
        """Run the arbitrator, and return whether it must restart as a standby.

        `serve_alone` runs a single arbitrator. A group runs its own process instead.
        """
        serve_alone()
        return False

    def join(self, resolved: ResolvedSettings, url: str) -> bool:
        """Join the group that issued `url`, and return whether this process should now serve."""
        # An arbitrator that joins is not a member yet, but needs the group's code to become one.
        return get_group_backend(in_group=True).join(resolved, url)

    def resolve_ledger(self, resolved: ResolvedSettings) -> ResolvedSettings:
        """Return the settings with the ledger URL that was stored on joining, if any."""
        return resolved

    def resolve_shared_settings(self, resolved: ResolvedSettings) -> ResolvedSettings:
        """Return the settings with the values that other members have changed."""
        return resolved

    def check_leads(self, status: Mapping[str, Any]) -> None:
        """Raise `UserError` if the arbitrator is a standby."""

    def wait_for_leader(
        self, control: str | Path, data_dirs: Sequence[Path]
    ) -> ControlClient | None:
        """Return a client for the leader's enrolment, or None once the local arbitrator leads."""
        return None

    def list_status_rows(self, status: StatusResponse) -> list[tuple[str, str]]:
        """Return the (label, text) rows that the group adds to `thirdvote status --verbose`."""
        return []

    def show_members(self, status: StatusResponse) -> None:
        """Print a line for each arbitrator of the group."""

    def get_members(self, data: Path, control: Path) -> Group | None:
        """Return the group as the running arbitrator sees it, or None if it is not a member."""
        return None

    def generate_key_files(self, data: Path) -> dict[Path, bytes]:
        """Return new contents for the files with the group's keys, without writing them."""
        return {}

    def share_files(self, data: Path, ledger: str, term: int) -> None:
        """Store changed certificates and tokens where the next leader will find them."""

    def create_invitation(self, data: Path, ledger: str, ca_fingerprint: str) -> dict[str, Any]:
        """Return the ledger URL and the keys for an arbitrator that joins.

        The call fails if the CA with the fingerprint `ca_fingerprint` has been replaced.
        """
        raise UserError(
            "this arbitrator has its ledger for itself, so no other can join",
            "run `thirdvote enroll arbitrator` on the leader of a group",
        )


def get_group_backend(*, in_group: bool) -> GroupBackend:
    """Return the backend for a member of a group or for a single arbitrator.

    Raises:
        NotInstalledError: If `in_group` is true and `extras/group` is missing.
    """
    if not in_group:
        return GroupBackend()
    with optional_import():
        from thirdvote.extras.group.backend import EtcdGroup
    return EtcdGroup()


def backend_for_settings(settings: Settings) -> GroupBackend:
    """Return the backend for the arbitrator with these settings."""
    # A former member needs the group's code, too: its ledger may still be in etcd, and the shared
    # settings still apply.
    paths = [f"{settings.data}/{name}" for name in (GROUP_FILE, SHARED_SETTINGS_FILE)]
    in_group = settings.uses_etcd or any(map(os.path.lexists, paths))
    return get_group_backend(in_group=in_group)


def backend_for_status(status: Mapping[str, Any]) -> GroupBackend:
    """Return the backend for the running arbitrator that reported `status`."""
    return get_group_backend(in_group=status.get("group") is not None)
