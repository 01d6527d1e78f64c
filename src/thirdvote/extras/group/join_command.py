"""`thirdvote serve --join URL`: make this arbitrator a member of a group.

`thirdvote enroll arbitrator` on the group's leader prints the URL, which contains a secret token.
With that token, this arbitrator fetches an *invitation* from the leader: the etcd URL, its
credentials and the group key (see `group_join.py`). There are three cases:

- The URL was used here before. Nothing is fetched, so a service can pass `--join` at every start.
- The arbitrator is already a member, and may be running. It fetches the group's keys again.
- The arbitrator is new to the group. It must be stopped, and no cluster may rely on a different CA
  in its data directory.
"""

from __future__ import annotations

import os
from pathlib import Path

from thirdvote.cli import output, secret_url
from thirdvote.cli.options import is_listening
from thirdvote.cli.serve import JOIN_FLAG
from thirdvote.common.storage.data_lock import find_lock_owner, lock_data_directory
from thirdvote.common.system.deployment import runs_on_host
from thirdvote.core.portable import join_url
from thirdvote.core.settings import CONTROL_SOCKET, GROUP_FILE, SYSTEM_DATA_DIRECTORY
from thirdvote.core.settings.etcd_url import is_etcd
from thirdvote.core.settings.sources import ResolvedSettings
from thirdvote.errors import UserError
from thirdvote.extras.group import group_join, membership
from thirdvote.node_setup.enrol.token_enrolment import TokenEnrolment


def join(resolved: ResolvedSettings, argument: str) -> bool:
    """Join the group, and return whether this process should go on to serve.

    It should not if an arbitrator is already running here, or if the service must be started as
    another user. `argument` is the URL, a file that contains it, or `-` for standard input.

    Raises:
        UserError: If joining fails.
    """
    data = Path(resolved.settings.data)
    origin = resolved.origins["ledger"]
    url_text = secret_url.read_url(argument)
    state = membership.read(data)
    if not url_text and state is not None and state.token_hash:
        # The URL may come from standard input, which is empty when a service starts.
        return _handle_already_joined(data)
    try:
        url = join_url.parse(url_text)
    except UserError as error:
        error.hint = "run `thirdvote enroll arbitrator` on the leader, and copy the whole URL"
        raise
    if group_join.has_joined(data, url):
        return _handle_already_joined(data)
    secret_url.warn_if_url_exposed(argument, f"thirdvote serve {JOIN_FLAG}")
    enrolment = TokenEnrolment(url)
    # The setting `ledger` holds the etcd URL. `local_ledger` is the administrator's own value, or
    # empty. A value that was stored by an earlier join does not count.
    is_configured = origin not in ("default", f"file {data / GROUP_FILE}")
    local_ledger = resolved.settings.ledger if is_configured else ""
    if group_join.is_member(data):
        enrolment.fetch_authority()
        group_join.accept_keys(data, url, enrolment.join_group(), local_ledger)
        # Only the socket reveals an arbitrator that runs in another container.
        if find_lock_owner(data) is not None or is_listening(data / CONTROL_SOCKET):
            output.line(
                "this arbitrator has the keys of the group again, and can take over within a minute"
            )
            return False
    else:
        if local_ledger and not is_etcd(local_ledger):
            raise UserError(
                f"the setting ledger is set here ({origin})",
                "remove it, because an arbitrator that joins gets it from the group",
            )
        with lock_data_directory(data):
            group_join.check_no_foreign_ca(data, url)
            enrolment.fetch_authority()
            group_join.accept(data, url, enrolment.join_group(), local_ledger)
    if _belongs_to_service_user(data):
        output.line(f"joined the arbitrators of {url.host}")
        _print_start_hint(data)
        return False
    output.line(
        f"joined the arbitrators of {url.host}. From now on, "
        "`thirdvote serve` joins them without --join"
    )
    return True


def _handle_already_joined(data: Path) -> bool:
    """Serve as if `--join` was not given, unless the service must be started as another user."""
    if not _belongs_to_service_user(data):
        return True
    output.line("this arbitrator has joined already")
    if find_lock_owner(data) is None:
        _print_start_hint(data)
    return False


def _belongs_to_service_user(data: Path) -> bool:
    """Return whether we are root, and the arbitrator normally runs as another user.

    Serving as root would create files that this user cannot use.
    """
    return not os.geteuid() and data.stat().st_uid != 0 and runs_on_host()


def _print_start_hint(data: Path) -> None:
    if str(data) == SYSTEM_DATA_DIRECTORY:
        hint = "systemctl start thirdvote"
    else:
        hint = f"start it as user {data.stat().st_uid}, who owns {data}"
    output.line(f"next: {hint}")
