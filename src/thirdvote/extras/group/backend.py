"""The group's implementation of `GroupBackend`, through which the rest of thirdvote calls it.

Each method imports what it needs. The arbitrator loads this module before it opens its port, and
would otherwise keep click and the code of every command in memory.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from thirdvote.common.group_backend import GroupBackend
from thirdvote.core.settings import GROUP_KEY_FILE, Settings

if TYPE_CHECKING:
    from thirdvote.api.group import Group
    from thirdvote.control_client import ControlClient
    from thirdvote.core.settings.sources import ResolvedSettings
    from thirdvote.explain.status_response import StatusResponse


class EtcdGroup(GroupBackend):
    """The backend of an arbitrator that shares its vote through etcd, or used to."""

    def serve(
        self,
        settings: Settings,
        reload: Callable[[], Settings] | None,
        serve_alone: Callable[[], None],
    ) -> bool:
        from thirdvote.extras.group import start

        return start.serve(settings, reload)

    def join(self, resolved: ResolvedSettings, url: str) -> bool:
        from thirdvote.extras.group import join_command

        return join_command.join(resolved, url)

    def resolve_ledger(self, resolved: ResolvedSettings) -> ResolvedSettings:
        from thirdvote.extras.group import membership

        return membership.with_stored_ledger(resolved)

    def resolve_shared_settings(self, resolved: ResolvedSettings) -> ResolvedSettings:
        from thirdvote.extras.group import shared_settings

        return shared_settings.resolve_with_origins(resolved)

    def check_leads(self, status: Mapping[str, Any]) -> None:
        from thirdvote.extras.group import for_commands

        if not status["group"]["leads"]:
            raise for_commands.NotLeaderError(status["group"])

    def wait_for_leader(
        self, control: str | Path, data_dirs: Sequence[Path]
    ) -> ControlClient | None:
        from thirdvote.extras.group import for_commands

        return for_commands.wait_for_leader(control, data_dirs)

    def list_status_rows(self, status: StatusResponse) -> list[tuple[str, str]]:
        from thirdvote.extras.group import for_commands

        return for_commands.list_status_rows(status["group"])

    def show_members(self, status: StatusResponse) -> None:
        from thirdvote.extras.group import for_commands

        for_commands.show_members(status["group"])

    def get_members(self, data: Path, control: Path) -> Group | None:
        from thirdvote.extras.group import for_commands

        return for_commands.read_group_status(data, control)

    def generate_key_files(self, data: Path) -> dict[Path, bytes]:
        from thirdvote.extras.group import encryption

        key_file = data / GROUP_KEY_FILE
        return {key_file: encryption.rotated_key_file(key_file)}

    def share_files(self, data: Path, ledger: str, term: int) -> None:
        from thirdvote.extras.group.shared_files import SharedFiles

        SharedFiles(data, ledger).share(term)

    def create_invitation(self, data: Path, ledger: str, ca_fingerprint: str) -> dict[str, Any]:
        from thirdvote.extras.group import group_join

        return group_join.create_invitation(data, ledger, ca_fingerprint)
